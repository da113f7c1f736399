//! Runs a request through admission webhooks and policies.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use admission::{Attributes, Diagnostics, EquivalentResource, Matcher, Operation, Request, Review};
use futures::future::join_all;
use kube_http::canonical;
use machinery::{ApiError, Gvk};
use serde_json::{Value, json};

use super::configuration::Configuration;
use super::evaluator::Evaluator;
use super::webhooks::WebhookClient;
use crate::handlers::{ApiCall, admit};
use crate::registry::{RegistrySnapshot, ServedResource};
use crate::{audit, error};

/// The maximum number of warnings per request. Each is a response header, and some clients accept at most 100 headers.
const WARNINGS_LIMIT: usize = 50;

/// The reviews built so far for one request, keyed by the index of the equivalent resource. They are cached so that
/// the request's objects are converted to each version only once.
type ReviewsByVersion<'a> = BTreeMap<usize, Review<'a>>;

/// Runs the mutating or the validating phase of one request.
pub(super) struct DynamicAdmission<'a, 'c> {
    call: &'a mut ApiCall<'c>,
    attributes: Attributes<'a>,
    /// The served resource for each entry of `attributes.equivalent_resources`, in the same order.
    versions: Vec<&'a ServedResource>,
    evaluator: Evaluator<'a>,
}

impl<'a, 'c> DynamicAdmission<'a, 'c> {
    /// Creates the admission run for a request. `served` is the resource in the requested API version, and the
    /// registry snapshot supplies its other versions.
    pub(super) fn new(
        call: &'a mut ApiCall<'c>,
        served: &'a ServedResource,
        snapshot: &'a RegistrySnapshot,
        request: Request<'a>,
        options: impl Fn(&ApiCall<'_>, Operation) -> Value,
    ) -> Self {
        let others = snapshot.resources().iter().map(AsRef::as_ref);
        let others = others.filter(|other: &&ServedResource| {
            other.storage == served.storage && other.api_version != served.api_version
        });
        let all = std::iter::once(served).chain(others);
        let (versions, equivalent_resources) = all
            .filter_map(|version| Some((version, equivalent_resource(version, request.subresource)?)))
            .unzip();
        Self {
            attributes: Attributes {
                request,
                equivalent_resources,
                user: json!(call.user),
                options: options(call, request.operation),
            },
            versions,
            evaluator: Evaluator::new(call.server, call.user),
            call,
        }
    }

    /// Calls the mutating webhooks one after the other. If any of them changes the object, a second round follows. The
    /// built-in plugins run again first. Then each webhook that requests reinvocation is called again if the object
    /// has changed since its first call.
    pub(super) async fn mutate(
        mut self,
        configuration: &Configuration,
        object: &mut Value,
    ) -> Result<(), ApiError> {
        let mut changes = 0;
        let mut called = Vec::new();
        for (index, hook) in configuration.mutating_webhooks().into_iter().enumerate() {
            if let Some(changed) = self
                .call_mutating(hook, &format!("round_0_index_{index}"), object)
                .await?
            {
                changes += usize::from(changed);
                called.push((index, hook, changes));
            }
        }
        if changes == 0 {
            return Ok(());
        }
        let before = object.clone();
        self.evaluator
            .run_mutators(&self.attributes.request, object)
            .await?;
        changes += usize::from(*object != before);
        for (index, hook, changes_seen) in called {
            if hook.webhook.is_reinvoked && changes_seen < changes {
                let changed = self
                    .call_mutating(hook, &format!("round_1_index_{index}"), object)
                    .await?;
                changes += usize::from(changed == Some(true));
            }
        }
        Ok(())
    }

    /// Calls a webhook and returns whether it changed the object; `None` if it was not called.
    async fn call_mutating(
        &mut self,
        hook: &WebhookClient,
        invocation: &str,
        object: &mut Value,
    ) -> Result<Option<bool>, ApiError> {
        let (webhook, request) = (&hook.webhook, self.attributes.request);
        let mut reviews = ReviewsByVersion::new();
        let Some(resource_index) = self
            .match_resource(&webhook.matcher, object, &mut reviews)
            .await?
        else {
            return Ok(None);
        };
        let review = &reviews[&resource_index];
        if !self
            .evaluator
            .evaluate(|lookups| webhook.should_call(&request, review, lookups))
            .await?
        {
            return Ok(None);
        }
        let (patch, diagnostics) = hook
            .call(self.call.server, request.operation, review, invocation)
            .await;
        self.record_diagnostics(diagnostics);
        let outcome = patch.and_then(|patch| Ok((webhook.apply_patch(&review.object, &patch)?, patch)));
        let mutated = matches!(outcome, Ok((Some(_), _)));
        drop(reviews);
        let (configuration, name) = (&webhook.configuration, &webhook.name);
        let annotation = json!({"configuration": configuration, "webhook": name, "mutated": mutated});
        audit::annotate(
            &format!("mutation.webhook.admission.k8s.io/{invocation}"),
            &annotation.to_string(),
        );
        let (Some(mut patched), patch) = outcome? else {
            return Ok(Some(false));
        };
        let annotation = json!({
            "configuration": configuration, "webhook": name, "patch": patch, "patchType": "JSONPatch",
        });
        let key = format!("patch.webhook.admission.k8s.io/{invocation}");
        audit::annotate_at_level(audit::Level::Request, &key, &annotation.to_string());
        admit::normalize_mutated(self.call, self.versions[resource_index], object, &mut patched)?;
        *object = self
            .convert_version(Cow::Owned(patched), resource_index, 0)
            .await?
            .into_owned();
        Ok(Some(true))
    }

    /// Evaluates all policies, and if they allow the request, calls all validating webhooks concurrently.
    pub(super) async fn validate(
        mut self,
        configuration: &Configuration,
        object: &'a Value,
    ) -> Result<(), ApiError> {
        let (server, request) = (self.call.server, self.attributes.request);
        let mut reviews = ReviewsByVersion::new();
        let mut denial = None;
        for (policy, bindings) in configuration.policies(&request) {
            let Some(index) = self.match_resource(&policy.matcher, object, &mut reviews).await? else {
                continue;
            };
            let bindings = Vec::from_iter(bindings.iter().map(AsRef::as_ref));
            let evaluation = self
                .evaluator
                .evaluate(|lookups| policy.evaluate(&bindings, &self.attributes, &reviews[&index], lookups))
                .await?;
            for (binding, action) in &evaluation.enforced {
                super::metrics(server).record_enforcement(&policy.name, binding, action);
            }
            self.record_diagnostics(evaluation.diagnostics);
            denial = denial.or(evaluation.denial);
        }
        denial.map_or(Ok(()), Err)?;
        let mut matched = Vec::new();
        for hook in configuration.validating_webhooks() {
            if let Some(index) = self
                .match_resource(&hook.webhook.matcher, object, &mut reviews)
                .await?
                && self
                    .evaluator
                    .evaluate(|lookups| hook.webhook.should_call(&request, &reviews[&index], lookups))
                    .await?
            {
                matched.push((hook, index, format!("round_0_index_{}", matched.len())));
            }
        }
        let calls = Vec::from_iter(matched.iter().map(|(hook, index, invocation)| {
            hook.call(server, request.operation, &reviews[index], invocation)
        }));
        let mut outcome = Ok(());
        for (verdict, diagnostics) in join_all(calls).await {
            self.record_diagnostics(diagnostics);
            outcome = outcome.and(verdict.map(drop));
        }
        outcome
    }

    /// Matches the request, and returns the index of the matching equivalent resource, if any. On a match, it also
    /// adds the review for that index to `reviews` if it is missing.
    async fn match_resource<'o>(
        &mut self,
        matcher: &Matcher,
        object: &'o Value,
        reviews: &mut ReviewsByVersion<'o>,
    ) -> Result<Option<usize>, ApiError>
    where
        'a: 'o,
    {
        let matched = self
            .evaluator
            .evaluate(|lookups| matcher.matches(&self.attributes, object, lookups))
            .await?;
        if let Some(index) = matched
            && let Entry::Vacant(entry) = reviews.entry(index)
        {
            let mut review = self.attributes.review(index, object);
            review.object = self.convert_version(review.object, 0, index).await?;
            review.old = self.convert_version(review.old, 0, index).await?;
            entry.insert(review);
        }
        Ok(matched)
    }

    /// Converts an object from one equivalent resource's version to another's.
    async fn convert_version<'o>(
        &self,
        object: Cow<'o, Value>,
        from: usize,
        to: usize,
    ) -> Result<Cow<'o, Value>, ApiError> {
        if object.is_null()
            || self.attributes.equivalent_resources[from].kind
                == self.attributes.equivalent_resources[to].kind
        {
            return Ok(object);
        }
        let (mut object, served) = (object.into_owned(), self.versions[to]);
        if let Some(view) = served.view() {
            let converted = view.convert(vec![object], &served.api_version).await;
            object = converted.map_err(error::from_source)?.pop().unwrap_or_default();
        } else if let Some(convert) = served.strategy.convert {
            convert(&mut object, &served.api_version);
        }
        builtin_kinds::set_field(&mut object, "apiVersion", served.api_version.as_str());
        canonical::normalize_stored(&mut object);
        Ok(Cow::Owned(object))
    }

    fn record_diagnostics(&mut self, diagnostics: Diagnostics) {
        for warning in diagnostics.warnings {
            // Skip duplicate warnings, because admission runs again when a write is retried.
            if self.call.warnings.len() < WARNINGS_LIMIT && !self.call.warnings.contains(&warning) {
                self.call.warnings.push(warning);
            }
        }
        for (key, value) in &diagnostics.annotations {
            audit::annotate(key, value);
        }
    }
}

/// Describes a subresource for matching, or the resource if `subresource` is empty; `None` if it is not served.
fn equivalent_resource<'a>(served: &'a ServedResource, subresource: &str) -> Option<EquivalentResource<'a>> {
    let mut kind = Gvk::new(&served.api_version, &served.kind);
    if !subresource.is_empty() {
        let subresource = served.subresource(subresource)?;
        kind.kind = subresource.kind.to_string();
        if let Some((group, version)) = &subresource.group_version {
            (kind.group, kind.version) = (group.to_string(), version.to_string());
        }
    }
    Some(EquivalentResource {
        group: &served.group,
        version: &served.version,
        kind,
    })
}
