//! Looks up the objects and authorization decisions that admission needs.

use admission::{AccessCheck, EarlyExit, Lookup, LookupResults, ObjectFilter, Request, plugins};
use kube_http::user::UserInfo;
use machinery::selector::LabelSelector;
use machinery::{ApiError, Gvk};
use serde_json::{Value, json};
use storage_api::{Key, Object, ObjectSource};

use crate::authz::Attributes;
use crate::registry::ServedResource;
use crate::server::ApiServer;
use crate::{error, object, stored};

/// Runs admission functions for one request, and caches their lookups.
pub(super) struct Evaluator<'a> {
    server: &'a ApiServer,
    user: &'a UserInfo,
    lookups: LookupResults,
}

impl<'a> Evaluator<'a> {
    pub(super) fn new(server: &'a ApiServer, user: &'a UserInfo) -> Self {
        Self {
            server,
            user,
            lookups: LookupResults::default(),
        }
    }

    /// Runs `decision`, fetching each lookup that it requests and running it again, until it returns a result.
    pub(super) async fn evaluate<T>(
        &mut self,
        mut decision: impl FnMut(&LookupResults) -> Result<T, EarlyExit>,
    ) -> Result<T, ApiError> {
        loop {
            let lookup = match decision(&self.lookups) {
                Ok(result) => return Ok(result),
                Err(EarlyExit::Denied(error)) => return Err(*error),
                Err(EarlyExit::NeedsLookup(lookup)) => lookup,
            };
            let outcome = self.look_up(&lookup).await?;
            self.lookups.insert(lookup, outcome);
        }
    }

    pub(super) async fn run_mutators(
        &mut self,
        request: &Request<'_>,
        object: &mut Value,
    ) -> Result<(), ApiError> {
        for plugin in plugins::mutators(request) {
            self.evaluate(|lookups| plugin(request, object, lookups)).await?;
        }
        Ok(())
    }

    pub(super) async fn run_validators(
        &mut self,
        request: &Request<'_>,
        object: &Value,
    ) -> Result<(), ApiError> {
        for plugin in plugins::validators(request) {
            self.evaluate(|lookups| plugin(request, object, lookups)).await?;
        }
        Ok(())
    }

    async fn look_up(&self, lookup: &Lookup) -> Result<Value, ApiError> {
        let find_resource = |api_version, kind| {
            self.server
                .registry
                .snapshot()
                .find_kind(&Gvk::new(api_version, kind))
                .cloned()
        };
        Ok(match lookup {
            Lookup::Objects {
                api_version,
                kind,
                namespace,
                filter,
            } => match find_resource(api_version, kind) {
                Some(served) => self.list_objects(&served, namespace, filter).await?,
                None => json!([]),
            },
            Lookup::Resource { api_version, kind } => find_resource(api_version, kind)
                .map(|served| json!({"resource": *served.plural, "namespaced": served.namespaced}))
                .unwrap_or_default(),
            Lookup::AccessCheck(access) => self.authorize(access).await,
            Lookup::RandomSuffix => Value::from(self.server.env().suffix(5)),
        })
    }

    async fn list_objects(
        &self,
        served: &ServedResource,
        namespace: &str,
        filter: &ObjectFilter,
    ) -> Result<Value, ApiError> {
        let source: &dyn ObjectSource = match served.view() {
            Some(view) => view,
            None => self.server.source().as_ref(),
        };
        let (selector, substring) = match filter {
            ObjectFilter::Name(name) => {
                let result = source.get(&Key::new(&served.storage, namespace, name)).await;
                let found = result.map_err(error::from_source)?;
                return found
                    .iter()
                    .map(|stored| object::parse(served, &stored.json))
                    .collect();
            }
            ObjectFilter::LabelSelector(selector) => (selector.as_str(), ""),
            ObjectFilter::JsonSubstring(substring) => ("", *substring),
        };
        let selector =
            LabelSelector::parse(selector).map_err(|error| ApiError::internal(error.to_string()))?;
        let is_selected = |object: &Object| {
            selector.matches(|key| object.metadata.label(key))
                && memchr::memmem::find(&object.json, substring.as_bytes()).is_some()
        };
        let namespace = served.namespaced.then_some(namespace);
        let page = stored::list_matching(source, &served.storage, namespace, &is_selected).await;
        let found = page.map_err(error::from_source)?.objects;
        found
            .iter()
            .map(|stored| object::parse(served, &stored.json))
            .collect()
    }

    async fn authorize(&self, access: &AccessCheck) -> Value {
        let AccessCheck {
            service_account,
            verb,
            path,
            group,
            resource,
            namespace,
            name,
        } = access;
        let account = service_account
            .as_ref()
            .map(|(namespace, name)| UserInfo::service_account(namespace, name));
        let attributes = if path.is_empty() {
            Attributes::resource(verb, group, resource, namespace, name)
        } else {
            Attributes::path(verb, path)
        };
        let user = account.as_ref().unwrap_or(self.user);
        match self.server.auth.authorizer().authorize(user, &attributes).await {
            Ok(decision) => json!({"allowed": decision.is_allowed(), "reason": decision.reason, "error": ""}),
            Err(error) => json!({"allowed": false, "reason": "", "error": error.message}),
        }
    }
}
