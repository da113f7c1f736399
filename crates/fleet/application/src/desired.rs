//! Pairs the objects from files with the hub resources that store them.

use std::sync::Arc;

use fleet_api::feed::Feed;
use fleet_api::resolver;
use k8s_client::FieldValidation;
use machinery::{ApiError, ApiResource, Gvk, meta};
use serde_json::{Value, json};

use crate::Error;
use fleet_client::Hub;
use fleet_client::Scope;
use fleet_client::resolve::{ApiDiscovery, ObjectRef, SHADOW, by_kind, correct_case, for_object};

/// Metadata that an API server sets. `kubectl get -o yaml` prints it; sent back, it would act as a precondition.
const SERVER_METADATA: [&str; 8] = [
    "creationTimestamp",
    "deletionGracePeriodSeconds",
    "deletionTimestamp",
    "generation",
    "managedFields",
    "resourceVersion",
    "selfLink",
    "uid",
];

/// The desired state of an object, from a file.
#[derive(Clone)]
pub struct DesiredObject {
    pub resource: ApiResource,
    pub namespace: Option<String>,
    pub object: Value,
    /// Its CRD, if that is in the same files.
    pub crd: Option<Arc<Value>>,
}

impl DesiredObject {
    fn new(
        discovery: &ApiDiscovery,
        scope: &Scope,
        crds: &[Arc<Value>],
        mut object: Value,
    ) -> Result<Self, Error> {
        let gvk = meta::gvk(&object);
        if let Some(kind) = correct_case(discovery, &gvk) {
            let problem = format!("kinds are case-sensitive; write {kind}");
            return Err(Error::invalid(&Feed::from_object(&object), problem));
        }
        let defined = crds
            .iter()
            .rev()
            .find_map(|crd| Some((defined_by(crd, &gvk)?, crd)));
        let resource = match (by_kind(discovery, &gvk), &defined) {
            (Err(_), Some((resource, _))) => resource.clone(),
            (Ok(served), Some((resource, _))) => ApiResource {
                namespaced: resource.namespaced,
                ..served
            },
            // With its own CRD in the files, the version or the kind's case is a typo.
            (Err(error), None)
                if !hub::shadow::skips_validation(&object) && crds.iter().any(|it| names_kind(it, &gvk)) =>
            {
                return Err(error.into());
            }
            (_, None) => {
                let has_namespace = !meta::namespace(&object).is_empty()
                    || scope.is_explicit() && !gvk.kind.starts_with("Cluster");
                for_object(discovery, &object, has_namespace)?
            }
        };
        fleet_api::run::name_job(&mut object);
        fleet_api::run::Marks::parse(&object)
            .map_err(|problem| Error::invalid(&Feed::from_object(&object), problem))?;
        if meta::name(&object).is_empty() {
            let kind = meta::kind(&object).to_owned();
            return Err(match object["metadata"]["generateName"].as_str() {
                Some(prefix) => Error::GeneratedName {
                    kind,
                    prefix: prefix.to_owned(),
                },
                None => Error::Unnamed { kind },
            });
        }
        let namespace = scope
            .namespace_for(&resource, meta::namespace(&object))?
            .map(ToOwned::to_owned);
        let is_template = resource.group == SHADOW;
        if is_template {
            // The hub does this too, but it sees only patches, and does not look into the last-applied annotation.
            fleet_api::exported::strip(&mut object);
        }
        resolver::strip_shown(&mut object);
        let metadata = meta::ensure_metadata(&mut object);
        metadata.retain(|field, _| !SERVER_METADATA.contains(&field.as_str()));
        match &namespace {
            Some(namespace) => metadata.insert("namespace".into(), json!(namespace)),
            None => metadata.remove("namespace"),
        };
        Ok(Self {
            resource,
            namespace,
            object,
            crd: defined.filter(|_| is_template).map(|(_, crd)| Arc::clone(crd)),
        })
    }

    pub fn name(&self) -> &str {
        meta::name(&self.object)
    }

    pub fn title(&self) -> String {
        let group = meta::gvk(&self.object).group;
        let dot = if group.is_empty() { "" } else { "." };
        let kind = meta::kind(&self.object).to_lowercase();
        format!("{kind}{dot}{group}/{}", self.name())
    }

    pub(crate) fn object_ref(&self) -> ObjectRef {
        ObjectRef {
            resource: self.resource.clone(),
            namespace: self.namespace.clone(),
            name: self.name().to_owned(),
        }
    }

    pub async fn live(&self, hub: &Hub) -> Result<Option<Value>, Error> {
        crate::applied::read_raw(hub, &self.object_ref())
            .await
            .map_err(Error::hub(format!("cannot get {}", self.title())))
    }

    /// Validates the object against the CRD in its files, which the hub does not have during a dry run.
    pub fn validate_locally(&self, hub: &Hub) -> Result<(), Error> {
        let skipped = hub::shadow::skips_validation(&self.object);
        let crd = self.crd.as_ref().filter(|_| !skipped);
        // An unreadable CRD is reported separately.
        let kind = crd.and_then(|crd| hub::shadow::kind_of_template(crd, &meta::gvk(&self.object).version));
        let Some((kind, schema)) = kind.as_ref().and_then(|kind| Some((kind, kind.schema()?))) else {
            return Ok(());
        };
        let mut object = self.object.clone();
        let unknown = schema.prune(&mut object);
        let unknown: Vec<String> = unknown
            .iter()
            .map(|path| format!("unknown field {path:?}"))
            .collect();
        let rejected =
            |error: ApiError| Error::hub(format!("{} does not match its CRD", self.title()))(error.into());
        match hub.validation {
            FieldValidation::Strict if !unknown.is_empty() => {
                let message = format!("strict decoding error: {}", unknown.join(", "));
                return Err(rejected(ApiError::bad_request(message)));
            }
            FieldValidation::Warn => unknown.iter().for_each(|warning| hub.warn(warning)),
            FieldValidation::Strict | FieldValidation::Ignore => {}
        }
        schema.drop_nulls(&mut object);
        kind.validate(&object).map(drop).map_err(rejected)
    }
}

/// Rejects a [null in a selector](fleet_api::selectors) of one of our kinds.
pub fn reject_null_selectors(object: &Value) -> Result<(), Error> {
    let group = meta::gvk(object).group;
    if !fleet_api::is_own_group(&group) && !group.ends_with(".openyurt.io") {
        return Ok(());
    }
    fleet_api::selectors::check_within(&object["spec"], "spec").map_err(|problem| Error::NullInSelector {
        kind: meta::kind(object).to_owned(),
        name: meta::name(object).to_owned(),
        problem,
    })
}

fn is_crd(object: &Value) -> bool {
    meta::kind(object) == "CustomResourceDefinition" && meta::gvk(object).group == "apiextensions.k8s.io"
}

fn names_kind(crd: &Value, gvk: &Gvk) -> bool {
    let kind = machinery::json::text(&crd["spec"]["names"]["kind"]);
    crd["spec"]["group"] == gvk.group && kind.eq_ignore_ascii_case(&gvk.kind)
}

/// Returns the shadow resource of a kind, if `crd` serves it.
fn defined_by(crd: &Value, gvk: &Gvk) -> Option<ApiResource> {
    let spec = &crd["spec"];
    if spec["group"] != gvk.group || spec["names"]["kind"] != gvk.kind {
        return None;
    }
    let mut versions = spec["versions"].as_array()?.iter();
    versions.find(|version| version["name"] == gvk.version && version["served"] == true)?;
    Some(ApiResource {
        group: SHADOW.into(),
        version: hub::shadow::VERSION.into(),
        plural: format!("{}.{}", spec["names"]["plural"].as_str()?, gvk.group).into(),
        kind: gvk.kind.clone().into(),
        namespaced: spec["scope"] == "Namespaced",
    })
}

/// Resolves objects to their resources: CRDs first, then the rest in file order. Each invalid object yields its own
/// error.
pub fn resolve(
    discovery: &ApiDiscovery,
    scope: &Scope,
    objects: Vec<Value>,
) -> Vec<Result<DesiredObject, Error>> {
    let (crds, rest): (Vec<Value>, Vec<Value>) = objects.into_iter().partition(is_crd);
    resolve_in_order(discovery, scope, crds.into_iter().chain(rest).collect())
}

/// Like [`resolve`], in the order of the objects.
pub(crate) fn resolve_in_order(
    discovery: &ApiDiscovery,
    scope: &Scope,
    objects: Vec<Value>,
) -> Vec<Result<DesiredObject, Error>> {
    let crds = Vec::from_iter(objects.iter().filter(|it| is_crd(it)).cloned().map(Arc::new));
    objects
        .into_iter()
        .map(|object| {
            let about = Error::about(&object);
            DesiredObject::new(discovery, scope, &crds, object).map_err(about)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_a_null_anywhere_in_a_selector_of_our_kinds() {
        let (fleet, edge) = ("apps.clusternet.io", "apps.openyurt.io");
        for (group, spec, path) in [
            (
                fleet,
                "{subscribers: [{clusterAffinity: {matchLabels: {a: b, env: }}}]}",
                "spec.subscribers[0].clusterAffinity.matchLabels.env",
            ),
            (
                fleet,
                "{clusterAffinity: {matchLabels: }}",
                "spec.clusterAffinity.matchLabels",
            ),
            (fleet, "{clusterAffinity: }", "spec.clusterAffinity"),
            (
                "apps.tombolo.io",
                "{waves: [{clusterSelector: {matchExpressions: [{values: [null]}]}}]}",
                "spec.waves[0].clusterSelector.matchExpressions[0].values[0]",
            ),
            (
                edge,
                "{nodepoolSelector: {matchLabels: {env: }}}",
                "spec.nodepoolSelector.matchLabels.env",
            ),
            (
                fleet,
                "{clusterAffinity: {matchLabels: {env: ''}}, priority: }",
                "",
            ),
            (edge, "{workloadTemplate: {nodeSelector: }}", ""),
            ("apps", "{selector: }", ""),
        ] {
            let spec = codec::yaml::parse_one(spec).unwrap();
            let object = json!({"apiVersion": format!("{group}/v1"), "kind": "K", "metadata": {"name": "n"}, "spec": spec});
            let error = reject_null_selectors(&object).err().map(|it| it.to_string());
            let reported_path = error
                .as_deref()
                .and_then(|it| it.strip_prefix("K \"n\": ")?.split(' ').next());
            assert_eq!(reported_path.unwrap_or_default(), path, "{error:?}");
        }
    }
}
