//! The `DefaultStorageClass`, `DefaultIngressClass` and `PersistentVolumeClaimResize` plugins.

use std::cmp::Reverse;

use builtin_kinds::{default_field, field_mut};
use machinery::meta;
use machinery::quantity::Quantity;
use serde_json::Value;

use crate::{EarlyExit, LookupResults, ObjectFilter, Request};

/// A class kind, such as StorageClass, and how objects reference it.
struct ClassKind {
    kind: (&'static str, &'static str),
    /// The annotations that make a class the default.
    default_annotations: &'static [&'static str],
    /// The field of an object's `spec` that names its class.
    field: &'static str,
    /// The legacy annotation for the class name. It takes precedence over the field.
    annotation: &'static str,
}

const STORAGE_CLASS: ClassKind = ClassKind {
    kind: ("storage.k8s.io/v1", "StorageClass"),
    default_annotations: &[
        "storageclass.kubernetes.io/is-default-class",
        "storageclass.beta.kubernetes.io/is-default-class",
    ],
    field: "storageClassName",
    annotation: "volume.beta.kubernetes.io/storage-class",
};

const INGRESS_CLASS: ClassKind = ClassKind {
    kind: ("networking.k8s.io/v1", "IngressClass"),
    default_annotations: &["ingressclass.kubernetes.io/is-default-class"],
    field: "ingressClassName",
    annotation: "kubernetes.io/ingress.class",
};

impl ClassKind {
    fn class_name<'a>(&self, object: &'a Value) -> Option<&'a str> {
        meta::annotation(object, self.annotation).or(object["spec"][self.field].as_str())
    }

    /// Assigns the newest default class to an object without a class.
    fn assign_default_class(&self, object: &mut Value, lookups: &LookupResults) -> Result<(), EarlyExit> {
        if self.class_name(object).is_some() {
            return Ok(());
        }
        let newest = lookups
            .objects(self.kind, "", ObjectFilter::JsonSubstring("is-default-class"))?
            .iter()
            .filter(|class| {
                self.default_annotations
                    .iter()
                    .any(|key| meta::annotation(class, key) == Some("true"))
            })
            .min_by_key(|class| (Reverse(meta::creation_timestamp(class)), meta::name(class)));
        if let Some(class) = newest
            && let Some(spec) = field_mut(object, "spec")
        {
            default_field(spec, self.field, meta::name(class));
        }
        Ok(())
    }
}

pub(super) fn default_storage_class(
    _: &Request<'_>,
    claim: &mut Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    STORAGE_CLASS.assign_default_class(claim, lookups)
}

pub(super) fn default_ingress_class(
    _: &Request<'_>,
    ingress: &mut Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    INGRESS_CLASS.assign_default_class(ingress, lookups)
}

/// Allows a PVC to grow only if it is bound and its StorageClass allows expansion.
pub(super) fn check_resize(
    request: &Request<'_>,
    claim: &Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    let size = |claim: &Value| Quantity::from_json(&claim["spec"]["resources"]["requests"]["storage"]).ok();
    if size(claim) <= size(request.old) {
        return Ok(());
    }
    if request.old["status"]["phase"] != "Bound" {
        let why = "Only bound persistent volume claims can be expanded";
        return Err(request.forbidden(claim, why).into());
    }
    if let Some(name) = STORAGE_CLASS.class_name(claim)
        && STORAGE_CLASS.class_name(request.old) == Some(name)
        && let Some(class) = lookups.object(STORAGE_CLASS.kind, "", name)?
        && class["allowVolumeExpansion"] == true
    {
        return Ok(());
    }
    let why = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must \
               support resize";
    Err(request.forbidden(claim, why).into())
}
