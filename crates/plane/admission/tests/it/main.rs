//! Table tests of admission decisions against a small fake cluster.

#![allow(clippy::unwrap_used, reason = "a test may fail by panicking")]

mod matching;
mod plugins;
mod policies;
mod webhooks;

use admission::{
    Attributes, EarlyExit, EquivalentResource, Lookup, LookupResults, ObjectFilter, Operation, Request,
};
use machinery::selector::LabelSelector;
use machinery::{ApiError, Gvk, builtin, meta};
use serde_json::{Value, json};

/// A fake API server that serves admission's lookups.
#[derive(Default)]
struct FakeCluster {
    objects: Vec<Value>,
    /// The allowed actions, as `[ACCOUNT] VERB (PATH | [GROUP] RESOURCE [NAMESPACE] [NAME])`.
    permissions: Vec<&'static str>,
}

impl FakeCluster {
    /// Creates a cluster with these objects and the namespace `shop`.
    fn new(objects: impl IntoIterator<Item = Value>) -> Self {
        let shop = json!({"kind": "Namespace", "metadata": {"name": "shop", "labels": {"env": "prod"}}});
        Self {
            objects: objects.into_iter().chain([shop]).collect(),
            permissions: Vec::new(),
        }
    }

    fn run_with_lookups<T>(
        &self,
        mut decision: impl FnMut(&LookupResults) -> Result<T, EarlyExit>,
    ) -> Result<T, ApiError> {
        let mut lookups = LookupResults::default();
        loop {
            match decision(&lookups) {
                Ok(decided) => return Ok(decided),
                Err(EarlyExit::Denied(error)) => return Err(*error),
                Err(EarlyExit::NeedsLookup(lookup)) => lookups.insert(lookup.clone(), self.look_up(lookup)),
            }
        }
    }

    fn look_up(&self, lookup: Lookup) -> Value {
        match lookup {
            Lookup::Objects {
                kind,
                namespace,
                filter,
                ..
            } => {
                let is_selected = |object: &&Value| match &filter {
                    ObjectFilter::Name(name) => meta::name(object) == name,
                    ObjectFilter::LabelSelector(selector) => LabelSelector::parse(selector)
                        .unwrap()
                        .matches_labels(&object["metadata"]["labels"]),
                    ObjectFilter::JsonSubstring(word) => object.to_string().contains(word),
                };
                let is_in_scope =
                    |object: &&Value| meta::kind(object) == kind && meta::namespace(object) == namespace;
                self.objects
                    .iter()
                    .filter(is_in_scope)
                    .filter(is_selected)
                    .cloned()
                    .collect()
            }
            Lookup::Resource { api_version, kind } => {
                builtin::resource_of_kind(&Gvk::new(&api_version, &kind))
                    .map(|resource| json!({"resource": resource.plural, "namespaced": resource.namespaced}))
                    .unwrap_or_default()
            }
            Lookup::AccessCheck(check) => {
                let account = check.service_account.unwrap_or_default().1;
                let mut words = vec![
                    account,
                    check.verb,
                    check.path,
                    check.group,
                    check.resource,
                    check.namespace,
                    check.name,
                ];
                words.retain(|word| !word.is_empty());
                json!({"allowed": self.permissions.contains(&&*words.join(" ")), "reason": "listed", "error": ""})
            }
            Lookup::RandomSuffix => json!("abcde"),
        }
    }
}

/// Builds a request by user `ann` for `shop/web`. `target` is `[GROUP ]RESOURCE[/SUBRESOURCE]`. The operation is an
/// update if there is an old object, and otherwise a create.
fn request<'a>(target: &'a str, old: &'a Value) -> Request<'a> {
    let (group, resource) = target.split_once(' ').unwrap_or(("", target));
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    let operation = if old.is_null() {
        Operation::Create
    } else {
        Operation::Update
    };
    Request {
        operation,
        group,
        resource,
        subresource,
        namespace: "shop",
        name: "web",
        user: "ann",
        old,
    }
}

/// A request in `v1` of a resource that has a `v2` as well.
fn attributes(request: Request<'_>) -> Attributes<'_> {
    let resource = |version| EquivalentResource {
        group: request.group,
        version,
        kind: Gvk::new(version, "Thing"),
    };
    Attributes {
        request,
        equivalent_resources: ["v1", "v2"].map(resource).into(),
        user: json!({"username": request.user}),
        options: json!({}),
    }
}

fn with_patch(mut base: Value, patch: &Value) -> Value {
    machinery::patch::merge_patch(&mut base, patch);
    base
}

/// Asserts a denial that contains `expected`, or no denial if `expected` is empty.
#[track_caller]
fn assert_denial(denial: Option<impl ToString>, expected: &str) {
    let message = denial.map(|denial| denial.to_string()).unwrap_or_default();
    assert!(
        message.contains(expected) && message.is_empty() == expected.is_empty(),
        "got {message:?}, expected {expected:?}"
    );
}
