//! The columns, schema and scale of kinds, for servers that display and edit their objects. Entry: [`Kind`].

use std::sync::Arc;

use machinery::openapi::{CustomKind, v3_mirrored};
use machinery::schema::Schema;
use machinery::{ApiError, ApiResource, builtin};
use serde_json::{Value, json};

use crate::resource::{self, Descriptor, SchemaRef};
use crate::{openapi, scale, validation};

/// One kind in one version. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Kind(Arc<Descriptor>);

impl Kind {
    pub fn built_in(resource: &ApiResource) -> Option<Self> {
        resource::builtin::find(&resource.group, &resource.version, &resource.plural)
            .cloned()
            .map(Self)
    }

    /// Returns the kind that an established CRD serves in `version`.
    pub fn custom(crd: &Value, version: &str) -> Option<Self> {
        let mut served = resource::custom::versions(crd).into_iter();
        let descriptor = served.find(|served| served.version == version)?;
        descriptor
            .custom
            .as_ref()?
            .served
            .then(|| Self(Arc::new(descriptor)))
    }

    /// Returns a kind without a schema, with the columns Name and Age.
    pub fn plain(resource: &ApiResource) -> Self {
        Self::with_columns(resource, Value::Null)
    }

    /// Like [`Self::plain`], with `additionalPrinterColumns` instead of Age.
    pub fn with_columns(resource: &ApiResource, columns: Value) -> Self {
        let names = json!({
            "plural": resource.plural, "kind": resource.kind, "singular": resource.kind.to_lowercase(),
            "listKind": format!("{}List", resource.kind),
        });
        let scope = if resource.namespaced {
            "Namespaced"
        } else {
            "Cluster"
        };
        let crd = json!({
            "spec": {"group": resource.group, "scope": scope, "names": names, "versions": [
                {"name": resource.version, "served": true, "storage": true, "additionalPrinterColumns": columns},
            ]},
            "status": {"conditions": [{"type": "Established", "status": "True"}]},
        });
        Self::custom(&crd, &resource.version).expect("the CRD above is established")
    }

    pub fn has_protobuf(&self) -> bool {
        self.0.has_protobuf()
    }

    pub fn schema(&self) -> Option<&Schema> {
        self.0.schema.as_ref().map(SchemaRef::get)
    }

    pub fn descriptor(&self) -> &Arc<Descriptor> {
        &self.0
    }

    /// Returns the object with its defaults, or unchanged if it cannot be decoded.
    pub fn defaulted(&self, object: &Value) -> Value {
        validation::defaulted(&self.0, object)
    }

    /// Validates an object as on create, without admission or other objects, and returns the warnings.
    ///
    /// # Errors
    /// 400 if it cannot be decoded, 422 if it is invalid.
    pub fn validate(&self, object: &Value) -> Result<Vec<String>, ApiError> {
        validation::validate(&self.0, object.clone())
    }

    /// Returns an object's `autoscaling/v1` Scale, or `None` if the kind has none.
    pub fn scale(&self, object: &Value) -> Option<Value> {
        let paths = self.0.scale.as_ref()?;
        Some(scale::scale_of(paths, object))
    }

    /// Does nothing if the kind has no scale subresource.
    pub fn set_replicas(&self, object: &mut Value, replicas: u32) {
        if let Some(paths) = &self.0.scale {
            scale::set(object, &paths.replicas, json!(replicas));
        }
    }
}

/// Returns the OpenAPI v3 document of a group version that serves these kinds with all verbs.
pub fn openapi(group: &str, version: &str, kinds: &[Kind]) -> Value {
    let (mut built_in, mut custom) = (Vec::new(), Vec::new());
    for Kind(descriptor) in kinds {
        match openapi::custom_kind(descriptor) {
            Some(kind) => custom.push(CustomKind {
                status: false,
                ..kind
            }),
            None => built_in.extend(builtin::resource(
                &descriptor.group,
                &descriptor.version,
                &descriptor.plural,
            )),
        }
    }
    v3_mirrored(group, version, &built_in, &custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_and_scale_follow_the_kind() {
        let deployments = ApiResource::namespaced("apps", "v1", "deployments", "Deployment");
        let widgets = ApiResource::namespaced("example.io", "v1", "widgets", "Widget");
        let crd = json!({
            "spec": {"group": "example.io", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
                "versions": [{"name": "v1", "served": true, "storage": true,
                    "subresources": {"scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"}},
                    "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}]}]},
            "status": {"conditions": [{"type": "Established", "status": "True"}]},
        });
        let object = json!({"metadata": {"name": "w"}, "spec": {"size": 3}});
        let now = jiff::Timestamp::UNIX_EPOCH;
        let check = |kind: Kind, columns: &[&str], scale: Value| {
            let include = crate::table::IncludeObject::None;
            let table =
                crate::table::template_table(&kind.0, [object.clone()], json!({}), include, now, true);
            let visible = table["columnDefinitions"].as_array().unwrap().iter();
            let visible: Vec<&str> = visible
                .filter(|column| column["priority"] == 0)
                .map(|column| column["name"].as_str().unwrap())
                .collect();
            assert_eq!(visible, columns);
            let actual = kind.scale(&object);
            assert_eq!(
                actual.map_or(Value::Null, |scale| scale["spec"]["replicas"].clone()),
                scale
            );
        };
        let built_in = Kind::built_in(&deployments).unwrap();
        check(
            built_in,
            &["Name", "Ready", "Up-to-date", "Available", "Age"],
            json!(0),
        );
        check(Kind::custom(&crd, "v1").unwrap(), &["Name", "Size"], json!(3));
        check(Kind::plain(&widgets), &["Name", "Age"], Value::Null);
        assert!(Kind::built_in(&widgets).is_none() && Kind::custom(&crd, "v2").is_none());
    }
}
