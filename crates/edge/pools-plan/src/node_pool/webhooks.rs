//! Defaulting and validation of NodePools.

use std::collections::BTreeSet;

use builtin_kinds::formats::{label_value, qualified_name};
use builtin_kinds::{Field, Problems, list_mut};
use edge_api::builtin::NODES;
use edge_api::keys::{NODE_POOL_LABEL, POOL_TYPE_LABEL};
use edge_api::node_pool::Spec;
use edge_api::{NODE_POOLS, Rule};
use machinery::{ApiError, Reason, meta, names};
use serde_json::{Value, json};

use super::attributes::RESERVED_KEYS;
use crate::admission::{
    DisableFlag, FailurePolicy, Handler, Lookups, Operation, Request, Webhook, reject_if_invalid,
};

pub(crate) const MUTATE_POOL: Webhook = Webhook {
    name: "m.v1beta2.nodepool.kb.io",
    resource: NODE_POOLS,
    operations: &[Operation::Create, Operation::Update],
    failure_policy: FailurePolicy::Fail,
    disable_flag: DisableFlag::Controllers("nodepool"),
    match_condition: None,
    rules: &[],
    handler: Handler::Mutate(set_defaults),
};

pub(crate) const VALIDATE_POOL: Webhook = Webhook {
    name: "v.v1beta2.nodepool.kb.io",
    resource: NODE_POOLS,
    operations: &[Operation::Create, Operation::Update, Operation::Delete],
    failure_policy: FailurePolicy::Fail,
    disable_flag: DisableFlag::Controllers("nodepool"),
    match_condition: None,
    rules: &[Rule::new("", &["nodes"], &["list"])],
    handler: Handler::Validate(validate),
};

/// Applies defaults, on updates too: `kubectl replace` with the file that created a pool must not lose its defaults.
fn set_defaults(request: &Request, _: &Lookups, pool: &mut Value) -> Result<(), ApiError> {
    meta::ensure_map(pool, "spec");
    let spec = &mut pool["spec"];
    for (field, default) in [("type", "Edge"), ("leaderElectionStrategy", "random")] {
        if spec[field].as_str().is_none_or(str::is_empty) {
            spec[field] = json!(default);
        }
    }
    if Spec::view(spec).leader_replicas().unwrap_or(0) == 0 {
        spec["leaderReplicas"] = json!(1);
    }
    if (request.operation == Operation::Create || Spec::view(spec).pool_scope_metadata().json().is_null())
        && let Some(resources) = list_mut(spec, "poolScopeMetadata")
    {
        for (group, resource) in [("", "services"), ("discovery.k8s.io", "endpointslices")] {
            let entry = json!({"group": group, "version": "v1", "resource": resource});
            if !resources.contains(&entry) {
                resources.push(entry);
            }
        }
    }
    // An unsupported type is reported as such, not as an invalid label.
    let label = Spec::view(spec)
        .common()
        .r#type()
        .filter(|it| POOL_TYPES.contains(it))
        .map(str::to_lowercase);
    if let Some(label) = label {
        meta::set_label(pool, POOL_TYPE_LABEL, &label);
    }
    Ok(())
}

const POOL_TYPES: [&str; 2] = ["Edge", "Cloud"];

fn validate(request: &Request, lookups: &Lookups) -> Result<(), ApiError> {
    let (pool, old) = (&request.object, &request.old_object);
    let mut problems = Problems::default();
    match request.operation {
        Operation::Delete => return validate_delete(meta::name(old), lookups),
        Operation::Create => problems.check(pool, None, |pool| {
            // The name is used as a label value on the pool's nodes.
            pool.at("metadata.name").is(label_value);
            validate_spec(pool.at("spec"));
        }),
        // Allow removing finalizers from a pool that was stored before a rule existed.
        Operation::Update if pool["spec"] == old["spec"] => {}
        Operation::Update => {
            check_immutable_fields(&pool["spec"], &old["spec"])
                .map_err(|why| forbidden(meta::name(pool), &why))?;
            problems.check(pool, Some(old), |pool| validate_spec(pool.at("spec")));
        }
    }
    reject_if_invalid(&NODE_POOLS, pool, problems.into_causes())
}

fn validate_spec(spec: Field) {
    spec.at("type").one_of(&POOL_TYPES);
    if spec.text_at("type") == "Cloud" && spec.at("hostNetwork").is_true() {
        spec.at("hostNetwork")
            .invalid("a Cloud pool cannot be a host-network pool");
    }
    for map in [spec.at("labels").labels(), spec.at("annotations").annotations()] {
        for (_, entry) in map.entries().filter(|(key, _)| RESERVED_KEYS.contains(key)) {
            entry.forbidden("a pool cannot set this key on its nodes");
        }
    }
    let (taints, mut seen_taints) = (spec.at("taints"), BTreeSet::new());
    for taint in taints.items() {
        taint.at("key").or_empty().is(qualified_name);
        taint.at("value").is(label_value);
        taint
            .at("effect")
            .required()
            .one_of(&["NoSchedule", "PreferNoSchedule", "NoExecute"]);
        if !seen_taints.insert((taint.text_at("key"), taint.text_at("effect"))) {
            taint.duplicate();
        }
    }
    spec.at("leaderElectionStrategy").one_of(&["random", "mark"]);
    spec.at("leaderReplicas").not_negative();
    spec.at("leaderNodeLabelSelector").labels();
    for resource in spec.at("poolScopeMetadata").items() {
        resource
            .at("group")
            .optional()
            .is(names::dns1123_subdomain_problems);
        resource
            .at("version")
            .required()
            .is(names::dns1035_label_problems);
        resource
            .at("resource")
            .required()
            .is(names::dns1035_label_problems);
    }
}

fn check_immutable_fields(new: &Value, old: &Value) -> Result<(), String> {
    for (field, default) in [
        ("type", json!("Edge")),
        ("hostNetwork", json!(false)),
        ("interConnectivity", json!(false)),
    ] {
        let [new, old] =
            [new, old].map(|spec| Some(&spec[field]).filter(|it| !it.is_null()).unwrap_or(&default));
        if new != old {
            return Err(format!("spec.{field} is immutable: cannot change {old} to {new}"));
        }
    }
    Ok(())
}

fn validate_delete(name: &str, lookups: &Lookups) -> Result<(), ApiError> {
    // A pool whose name is not a valid label value cannot have nodes, so it can always be deleted.
    if names::validate_label_value(name).is_err() {
        return Ok(());
    }
    let nodes = lookups.list(&NODES, "", &format!("{NODE_POOL_LABEL}={name}"));
    match nodes.first() {
        None => Ok(()),
        Some(node) => Err(forbidden(
            name,
            &format!(
                "it still has nodes ({} in all, such as {:?}); remove their label {NODE_POOL_LABEL} first",
                nodes.len(),
                meta::name(node),
            ),
        )),
    }
}

fn forbidden(name: &str, why: &str) -> ApiError {
    let (group, plural) = (NODE_POOLS.group, NODE_POOLS.plural);
    ApiError::new(
        Reason::Forbidden,
        format!("{plural}.{group} {name:?} is forbidden: {why}"),
    )
    .with_details(&group, &plural, name)
}
