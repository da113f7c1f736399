//! Prunes fields that a schema does not declare.

use std::sync::OnceLock;

use serde_json::Value;

use super::field_path::truncate;
use super::{Additional, Kind, ListType, PatchStrategy, Schema, Subschema};

/// The fields of `metadata`, used wherever a schema says no more than `type: object` about it.
pub fn object_meta() -> &'static Schema {
    static NODE: OnceLock<Schema> = OnceLock::new();
    NODE.get_or_init(|| {
        let string_map = || {
            let mut map = Schema::new(Kind::Object);
            map.additional = Additional::Values(Subschema::inline(Schema::new(Kind::String)));
            Subschema::inline(map)
        };
        let list = |item: Schema| {
            let mut list = Schema::new(Kind::Array);
            list.items = Some(Subschema::inline(item));
            list
        };
        let mut owner = Schema::new(Kind::Object);
        owner.atomic_map = true;
        for (field, kind) in [
            ("apiVersion", Kind::String),
            ("blockOwnerDeletion", Kind::Boolean),
            ("controller", Kind::Boolean),
            ("kind", Kind::String),
            ("name", Kind::String),
            ("uid", Kind::String),
        ] {
            owner
                .properties
                .insert(field.into(), Subschema::inline(Schema::new(kind)));
        }
        let mut fields = Schema::new(Kind::Object);
        fields.preserve_unknown = true;
        let mut managed_fields_entry = Schema::new(Kind::Object);
        for field in [
            "apiVersion",
            "fieldsType",
            "manager",
            "operation",
            "subresource",
            "time",
        ] {
            managed_fields_entry
                .properties
                .insert(field.into(), Subschema::inline(Schema::new(Kind::String)));
        }
        managed_fields_entry
            .properties
            .insert("fieldsV1".into(), Subschema::inline(fields));
        let mut meta = Schema::new(Kind::Object);
        for field in [
            "creationTimestamp",
            "deletionTimestamp",
            "generateName",
            "name",
            "namespace",
            "resourceVersion",
            "selfLink",
            "uid",
        ] {
            meta.properties
                .insert(field.into(), Subschema::inline(Schema::new(Kind::String)));
        }
        for field in ["deletionGracePeriodSeconds", "generation"] {
            meta.properties
                .insert(field.into(), Subschema::inline(Schema::new(Kind::Integer)));
        }
        meta.properties.insert("annotations".into(), string_map());
        meta.properties.insert("labels".into(), string_map());
        let mut finalizers = list(Schema::new(Kind::String));
        finalizers.list_type = Some(ListType::Set);
        finalizers.patch_strategy = PatchStrategy::Merge;
        meta.properties
            .insert("finalizers".into(), Subschema::inline(finalizers));
        let mut owners = list(owner);
        owners.list_type = Some(ListType::Map);
        owners.list_map_keys = vec!["uid".into()];
        owners.patch_strategy = PatchStrategy::Merge;
        owners.patch_merge_key = Some("uid".into());
        meta.properties
            .insert("ownerReferences".into(), Subschema::inline(owners));
        meta.properties.insert(
            "managedFields".into(),
            Subschema::inline(list(managed_fields_entry)),
        );
        meta
    })
}

impl Schema {
    /// Prunes a resource's undeclared fields, always keeping `apiVersion`, `kind` and `metadata`. Returns the sorted
    /// paths of up to 1,000 pruned fields, such as `spec.containers[0].foo`.
    pub fn prune(&self, object: &mut Value) -> Vec<String> {
        let mut pruner = Pruner::default();
        pruner.visit(object, Some(self), true);
        pruner.unknown.sort();
        pruner.unknown
    }

    /// The paths that [`Schema::prune`] would drop.
    pub fn unknown_fields(&self, object: &Value) -> Vec<String> {
        self.prune(&mut object.clone())
    }

    /// As [`Schema::prune`], for a value that is not a complete resource.
    pub fn prune_value(&self, value: &mut Value) -> Vec<String> {
        let mut pruner = Pruner::default();
        pruner.visit(value, Some(self), false);
        pruner.unknown.sort();
        pruner.unknown
    }
}

/// The maximum number of unknown fields reported per object.
const MAX_UNKNOWN_FIELDS: usize = 1_000;

#[derive(Default)]
struct Pruner {
    path: String,
    unknown: Vec<String>,
}

impl Pruner {
    /// Calls `run` with `key` appended to the path.
    fn with_key(&mut self, key: &str, run: impl FnOnce(&mut Self)) {
        let length = self.path.len();
        if length > 0 {
            self.path.push('.');
        }
        self.path.push_str(truncate(key));
        run(self);
        self.path.truncate(length);
    }

    fn report(&mut self, key: &str) {
        if self.unknown.len() >= MAX_UNKNOWN_FIELDS {
            return;
        }
        self.with_key(key, |pruner| {
            let path = pruner.path.clone();
            pruner.unknown.push(path);
        });
    }

    fn for_each_item(&mut self, items: &mut [Value], mut run: impl FnMut(&mut Self, &mut Value)) {
        for (index, item) in items.iter_mut().enumerate() {
            let length = self.path.len();
            self.path.push_str(&format!("[{index}]"));
            run(self, item);
            self.path.truncate(length);
        }
    }

    /// Handles a top-level field of a resource: keeps `apiVersion` and `kind`, and prunes inside `metadata`. Returns
    /// `false` for any other key.
    fn handle_meta_field(&mut self, key: &str, value: &mut Value, schema: &Schema) -> bool {
        match key {
            "apiVersion" | "kind" => true,
            "metadata" => {
                // A CRD's `metadata` schema only adds constraints; it does not list the fields.
                let node = match schema.properties.get(key) {
                    Some(declared) if !schema.name.is_empty() && !declared.properties.is_empty() => declared,
                    Some(_) | None => object_meta(),
                };
                self.with_key(key, |pruner| pruner.visit(value, Some(node), false));
                true
            }
            _ => false,
        }
    }

    /// With no schema, every key of every map is unknown.
    fn visit(&mut self, value: &mut Value, schema: Option<&Schema>, is_resource: bool) {
        let preserve = schema.is_some_and(|schema| schema.preserve_unknown);
        match value {
            Value::Object(map) => {
                let Some(schema) = schema else {
                    for key in map.keys() {
                        self.report(key);
                    }
                    map.clear();
                    return;
                };
                let is_resource = is_resource || schema.embedded_resource;
                map.retain(|key, value| {
                    if is_resource && self.handle_meta_field(key, value, schema) {
                        return true;
                    }
                    match (schema.properties.get(key.as_str()), &schema.additional) {
                        (Some(subschema), _) | (None, Additional::Values(subschema)) => {
                            self.with_key(key, |pruner| pruner.visit(value, Some(subschema), false));
                            true
                        }
                        (None, Additional::Any) => {
                            self.with_key(key, |pruner| pruner.visit(value, None, false));
                            true
                        }
                        (None, Additional::Unset | Additional::Forbidden) => {
                            if !preserve {
                                self.report(key);
                            }
                            preserve
                        }
                    }
                });
            }
            Value::Array(items) => {
                let node = schema.and_then(Schema::item);
                // A list without an item schema passes `x-kubernetes-preserve-unknown-fields` on to its items.
                if preserve && node.is_none() {
                    return;
                }
                let preserving_node = preserve.then(|| node.map(with_preserve_unknown)).flatten();
                self.for_each_item(items, |pruner, item| {
                    pruner.visit(item, preserving_node.as_ref().or(node), false);
                });
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
}

fn with_preserve_unknown(node: &Schema) -> Schema {
    let mut node = node.clone();
    node.preserve_unknown = true;
    node
}
