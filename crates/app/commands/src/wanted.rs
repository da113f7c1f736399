//! The objects of files, each with the hub's resource that stores it.

use kubeio::FieldValidation;
use machinery::schema::Schema;
use machinery::{ApiError, ApiResource, Gvk, meta};
use serde_json::{Value, json};

use crate::resolve::{SHADOW, Served, by_kind};
use crate::scope::Scope;
use crate::{Error, Hub, Source};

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

/// An object as a file asks for it.
pub(crate) struct Wanted {
    pub(crate) resource: ApiResource,
    pub(crate) namespace: Option<String>,
    pub(crate) object: Value,
    /// The entry of `spec.versions` for this object, if its CRD is in the same files.
    pub(crate) crd_version: Option<Value>,
}

impl Wanted {
    fn new(discovery: &Served, scope: &Scope, crds: &[Value], mut object: Value) -> Result<Self, Error> {
        let gvk = meta::gvk(&object);
        let defined = crds.iter().rev().find_map(|crd| defined_by(crd, &gvk));
        let resource = match (by_kind(discovery, &gvk), &defined) {
            (Err(_), Some((resource, _))) => resource.clone(),
            (served, _) => served?,
        };
        if meta::name(&object).is_empty() {
            return Err(Error::Usage(format!(
                "an object of kind {} has no metadata.name",
                meta::kind(&object)
            )));
        }
        let namespace = scope
            .of(&resource, meta::namespace(&object))?
            .map(ToOwned::to_owned);
        let is_template = resource.group == SHADOW;
        if is_template {
            // The hub does this too, but it sees only patches, and does not look into the last-applied annotation.
            api::exported::strip(&mut object);
        }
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
            crd_version: defined
                .filter(|_| is_template)
                .map(|(_, version)| version.clone()),
        })
    }

    pub(crate) fn name(&self) -> &str {
        meta::name(&self.object)
    }

    pub(crate) fn title(&self) -> String {
        let group = meta::gvk(&self.object).group;
        let dot = if group.is_empty() { "" } else { "." };
        let kind = meta::kind(&self.object).to_lowercase();
        format!("{kind}{dot}{group}/{}", self.name())
    }

    pub(crate) async fn live(&self, hub: &Hub) -> Result<Option<Value>, Error> {
        hub.client
            .get_opt(&self.resource, self.namespace.as_deref(), self.name())
            .await
            .map_err(Error::hub(format!("cannot get {}", self.title())))
    }

    /// Validates the object against the CRD in its files, which the hub does not have during a dry run.
    pub(crate) fn validate_locally(&self, hub: &Hub) -> Result<(), Error> {
        let skipped = meta::annotation(&self.object, api::annotations::SKIP_VALIDATING) == Some("true");
        let Some(version) = self.crd_version.as_ref().filter(|_| !skipped) else {
            return Ok(());
        };
        // A schema that cannot be read is reported for the CRD.
        let Ok(schema) = Schema::from_openapi(&version["schema"]["openAPIV3Schema"]) else {
            return Ok(());
        };
        let mut object = self.object.clone();
        let unknown = schema.prune(&mut object);
        let unknown: Vec<String> = unknown
            .iter()
            .map(|path| format!("unknown field {path:?}"))
            .collect();
        let refused =
            |error: ApiError| Error::hub(format!("{} does not match its CRD", self.title()))(error.into());
        match hub.validation {
            FieldValidation::Strict if !unknown.is_empty() => {
                let message = format!("strict decoding error: {}", unknown.join(", "));
                return Err(refused(ApiError::bad_request(message)));
            }
            FieldValidation::Warn => unknown.iter().for_each(|warning| hub.warn(warning)),
            FieldValidation::Strict | FieldValidation::Ignore => {}
        }
        schema.drop_nulls(&mut object);
        schema.add_defaults(&mut object);
        let causes = schema.validate(&object);
        if causes.is_empty() {
            return Ok(());
        }
        let Gvk { group, kind, .. } = meta::gvk(&object);
        Err(refused(ApiError::invalid(&group, &kind, self.name(), causes)))
    }
}

fn is_crd(object: &Value) -> bool {
    meta::kind(object) == "CustomResourceDefinition" && meta::gvk(object).group == "apiextensions.k8s.io"
}

/// The shadow resource and the version entry of a kind, if `crd` serves it.
fn defined_by<'a>(crd: &'a Value, gvk: &Gvk) -> Option<(ApiResource, &'a Value)> {
    let spec = &crd["spec"];
    if spec["group"] != gvk.group || spec["names"]["kind"] != gvk.kind {
        return None;
    }
    let mut versions = spec["versions"].as_array()?.iter();
    let version = versions.find(|version| version["name"] == gvk.version && version["served"] == true)?;
    let resource = ApiResource {
        group: SHADOW.into(),
        version: hub::shadow::VERSION.into(),
        plural: format!("{}.{}", spec["names"]["plural"].as_str()?, gvk.group).into(),
        kind: gvk.kind.clone().into(),
        namespaced: spec["scope"] == "Namespaced",
    };
    Some((resource, version))
}

/// What the files ask for; see [`resolve`].
pub(crate) async fn wanted(hub: &Hub, sources: &[Source]) -> Result<Vec<Result<Wanted, Error>>, Error> {
    let objects = hub.read(sources)?;
    Ok(resolve(&hub.discover().await?, &hub.scope, objects))
}

/// CRDs come first, then the rest in the files' order. An object that makes no sense is an error of its own.
pub(crate) fn resolve(discovery: &Served, scope: &Scope, objects: Vec<Value>) -> Vec<Result<Wanted, Error>> {
    let (crds, rest): (Vec<Value>, Vec<Value>) = objects.into_iter().partition(is_crd);
    let objects = crds.iter().cloned().chain(rest);
    objects
        .map(|object| Wanted::new(discovery, scope, &crds, object))
        .collect()
}
