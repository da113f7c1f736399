//! Evictions: pod deletions that respect PodDisruptionBudgets.

use std::sync::Arc;

use bytes::Bytes;
use http::{Response, StatusCode, header};
use kube_http::body::Body;
use kube_http::decode::{self, BodyFormat};
use kube_http::options::DeleteOptions;
use kube_http::respond;
use machinery::selector::LabelSelector;
use machinery::{ApiError, Cause, Reason, meta};
use serde_json::{Value, json};
use storage_api::{Change, Error, Expect, ListRequest, Object, Write};

use super::binding::update_pod;
use super::delete::{check_preconditions, delete_object};
use super::{ApiCall, admit, metadata, update};
use crate::registry::ServedResource;
use crate::{error, object};

/// The maximum number of evictions that the disruption controller has not yet observed.
const MAX_DISRUPTED_PODS: usize = 2_000;
/// The `Retry-After` value, in seconds, when an eviction is refused because the budget's status is outdated. A refusal
/// for an exhausted budget has no `Retry-After`, because clients would wait and retry instead of reporting it.
const RETRY_AFTER: u32 = 10;

/// Evicts a pod: deletes it with the eviction's `deleteOptions`, if its budget allows it.
pub(super) async fn evict(call: &mut ApiCall<'_>, body: Bytes) -> Result<Response<Body>, ApiError> {
    let format = BodyFormat::from_content_type(call.header(header::CONTENT_TYPE))?;
    let (mut eviction, _) = decode::decode(format, &body)?;
    let name = call.info.name.clone();
    // The older version has the same fields.
    let version = match meta::api_version(&eviction) {
        older @ "policy/v1beta1" => older.to_owned(),
        _ => "policy/v1".to_owned(),
    };
    metadata::check_subresource_identity(call, &mut eviction, &version, "Eviction")?;
    eviction["apiVersion"] = "policy/v1".into();
    admit::unstored_create(call, &mut eviction).await?;
    // The nested `deleteOptions` need no type metadata.
    if let Some(options) = eviction.get_mut("deleteOptions") {
        builtin_kinds::set_field(options, "kind", Value::Null);
    }
    let mut options = DeleteOptions::from_body(&eviction["deleteOptions"])?;
    options.dry_run |= call.options.dry_run;
    if meta::name(&eviction) != name {
        return Err(ApiError::bad_request(
            "name in URL does not match name in Eviction object",
        ));
    }
    // An empty UID precondition is ignored by the eviction's own checks, but applies to the final delete. Set it aside
    // until then.
    let empty_uid = options.uid.take_if(|uid| uid.is_empty());
    let stored = call.read_existing().await?;
    check_preconditions(call, &name, &stored, &options)?;
    let pod = object::parse(&call.served, &stored.json)?;
    let snapshot = call.server.registry.snapshot();
    if let Some(budgets) = snapshot.find("policy", "v1", "poddisruptionbudgets") {
        decrement_budget(call, budgets, &pod, options.dry_run).await?;
    }
    // Delete only the pod that was checked, not a replacement with the same name.
    options.uid.get_or_insert_with(|| meta::uid(&pod).to_owned());
    if !options.dry_run {
        update_pod(call, &name, |pod, stored| {
            builtin_kinds::pod_subresources::mark_evicted(pod, &call.now());
            check_preconditions(call, &name, stored, &options)
        })
        .await?;
        options.revision = None;
    }
    options.uid = empty_uid.or(options.uid);
    delete_object(call, &name, &options).await?;
    Ok(respond::json(
        StatusCode::CREATED,
        &json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201}),
    ))
}

/// Takes one disruption from the budget of a pod, if it has one.
async fn decrement_budget(
    call: &ApiCall<'_>,
    served: &ServedResource,
    pod: &Value,
    dry_run: bool,
) -> Result<(), ApiError> {
    loop {
        let stored = call
            .server
            .source()
            .list(&ListRequest {
                resource: &served.storage,
                namespace: Some(call.namespace()),
                filter: &|_: &Object| true,
                at: None,
                after: None,
                limit: 0,
            })
            .await
            .map_err(error::from_source)?
            .objects;
        let budgets = stored.iter().map(|budget| {
            let value = object::parse(served, &budget.json)?;
            Ok((budget, value))
        });
        let budgets: Vec<(&Arc<Object>, Value)> = budgets.collect::<Result<_, ApiError>>()?;
        let values: Vec<&Value> = budgets.iter().map(|(_, value)| value).collect();
        let Some((index, decremented)) = check_budgets(pod, &values, &call.now())? else {
            return Ok(());
        };
        if dry_run {
            return Ok(());
        }
        let (budget, _) = budgets[index];
        let write = Write {
            key: budget.key.clone(),
            expect: Expect::Revision(budget.revision),
            change: Change::Put(object::draft(served, &update::to_storage(served, &decremented))),
        };
        match call.write(write).await {
            Ok(_) => return Ok(()),
            Err(Error::Conflict { .. } | Error::NotFound(_)) => {}
            Err(error) => return Err(error::for_object(served, &budget.key.name, error)),
        }
    }
}

/// Checks whether the budgets allow the pod's eviction. Returns the index of the pod's budget and a copy of that
/// budget with one disruption used, or `None` if the eviction does not count against any budget.
fn check_budgets(pod: &Value, budgets: &[&Value], now: &str) -> Result<Option<(usize, Value)>, ApiError> {
    let phase = pod["status"]["phase"].as_str().unwrap_or_default();
    let is_terminating = !pod["metadata"]["deletionTimestamp"].is_null();
    if is_terminating || matches!(phase, "Pending" | "Succeeded" | "Failed") {
        return Ok(None);
    }
    let labels = &pod["metadata"]["labels"];
    let covers = |budget: &Value| {
        let selector = &budget["spec"]["selector"];
        // An invalid selector matches nothing.
        !selector.is_null()
            && LabelSelector::from_value(selector).is_ok_and(|parsed| parsed.matches_labels(labels))
    };
    let mut matching = budgets.iter().enumerate().filter(|(_, budget)| covers(budget));
    let (Some((index, budget)), None) = (matching.next(), matching.next()) else {
        return if budgets.iter().any(|budget| covers(budget)) {
            Err(ApiError::internal(
                "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
            ))
        } else {
            Ok(None)
        };
    };
    let status_number = |field: &str| budget["status"][field].as_i64().unwrap_or(0);
    if !is_ready(pod) {
        let healthy = status_number("currentHealthy") >= status_number("desiredHealthy")
            && status_number("desiredHealthy") > 0;
        if budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow" || healthy {
            return Ok(None);
        }
    }
    let budget_name = budget["metadata"]["name"].as_str().unwrap_or_default();
    let generation = budget["metadata"]["generation"].as_i64().unwrap_or(0);
    if status_number("observedGeneration") < generation {
        let why = format!("The disruption budget {budget_name} is still being processed by the server.");
        return Err(ApiError {
            retry_after_seconds: RETRY_AFTER,
            ..too_many_requests(why)
        });
    }
    let forbidden = |why: &str| {
        let pod_name = pod["metadata"]["name"].as_str().unwrap_or_default();
        let message = format!("poddisruptionbudgets.policy \"{budget_name}\" is forbidden: {why}");
        Err(ApiError::new(Reason::Forbidden, message).with_details(
            "policy",
            "poddisruptionbudgets",
            pod_name,
        ))
    };
    let disrupted = budget["status"]["disruptedPods"].as_object();
    match status_number("disruptionsAllowed") {
        ..0 => return forbidden("pdb disruptions allowed is negative"),
        _ if disrupted.is_some_and(|disrupted| disrupted.len() > MAX_DISRUPTED_PODS) => {
            return forbidden(
                "DisruptedPods map too big - too many evictions not confirmed by PDB controller",
            );
        }
        0 => {
            return Err(too_many_requests(format!(
                "The disruption budget {budget_name} needs {} healthy pods and has {} currently",
                status_number("desiredHealthy"),
                status_number("currentHealthy")
            )));
        }
        1.. => {}
    }
    let mut decremented = (*budget).clone();
    decremented["status"]["disruptionsAllowed"] = json!(status_number("disruptionsAllowed") - 1);
    if let Some(pod_name) = pod["metadata"]["name"].as_str() {
        decremented["status"]["disruptedPods"][pod_name] = json!(now);
    }
    if status_number("disruptionsAllowed") == 1 {
        mark_exhausted(&mut decremented["status"], now);
    }
    Ok(Some((index, decremented)))
}

/// Records in a budget's status that it allows no more disruptions.
fn mark_exhausted(status: &mut Value, now: &str) {
    let exhausted = json!({
        "type": "DisruptionAllowed", "status": "False", "reason": "InsufficientPods", "message": "",
        "observedGeneration": status["observedGeneration"], "lastTransitionTime": now,
    });
    if let Some(conditions) = builtin_kinds::list_mut(status, "conditions") {
        conditions.retain(|condition| condition["type"] != exhausted["type"]);
        conditions.push(exhausted);
    }
}

fn is_ready(pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions
        .into_iter()
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

fn too_many_requests(why: String) -> ApiError {
    let text = "Cannot evict pod as it would violate the pod's disruption budget.";
    ApiError {
        causes: vec![Cause {
            reason: "DisruptionBudget".to_owned(),
            message: why,
            field: String::new(),
        }],
        ..ApiError::new(Reason::TooManyRequests, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(phase: &str, ready: &str) -> Value {
        json!({
            "metadata": {"name": "p", "labels": {"a": "b"}},
            "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]},
        })
    }

    fn budget(policy: &str, allowed: i64, current: i64, desired: i64, observed: i64) -> Value {
        json!({
            "metadata": {"name": "w", "generation": 2},
            "spec": {"selector": {"matchLabels": {"a": "b"}}, "unhealthyPodEvictionPolicy": policy},
            "status": {"disruptionsAllowed": allowed, "currentHealthy": current, "desiredHealthy": desired,
                "observedGeneration": observed},
        })
    }

    /// Summarizes a budget check: `not decremented`, `N remaining` disruptions, or the status and the cause.
    fn summarize_check(pod: &Value, budgets: &[&Value]) -> String {
        match check_budgets(pod, budgets, "now") {
            Ok(None) => "not decremented".to_owned(),
            Ok(Some((_, decremented))) => {
                assert_eq!(decremented["status"]["disruptedPods"], json!({"p": "now"}));
                assert_eq!(
                    decremented["status"]["conditions"][0]["status"] == "False",
                    decremented["status"]["disruptionsAllowed"] == 0
                );
                format!("{} remaining", decremented["status"]["disruptionsAllowed"])
            }
            Err(error) => {
                let cause = error.causes.first().map(|cause| cause.message.as_str());
                format!("{} {}", error.code, cause.unwrap_or(&error.message))
            }
        }
    }

    #[test]
    fn respects_the_budget() {
        let ready = pod("Running", "True");
        let unready = pod("Running", "False");
        // The numbers are disruptionsAllowed, currentHealthy, desiredHealthy and observedGeneration.
        for (pod, policy, numbers, expected) in [
            (&ready, "", [1, 3, 2, 2], "0 remaining"),
            (&ready, "AlwaysAllow", [2, 4, 2, 2], "1 remaining"),
            (
                &ready,
                "",
                [0, 2, 2, 2],
                "429 The disruption budget w needs 2 healthy pods and has 2 currently",
            ),
            (
                &ready,
                "",
                [1, 3, 2, 1],
                "429 The disruption budget w is still being processed by the server.",
            ),
            (&ready, "", [-1, 3, 2, 2], "403 "),
            (&unready, "", [0, 2, 2, 2], "not decremented"),
            (
                &unready,
                "IfHealthyBudget",
                [0, 1, 2, 2],
                "429 The disruption budget w needs 2 healthy pods and has 1",
            ),
            (&unready, "AlwaysAllow", [0, 1, 2, 2], "not decremented"),
            (&unready, "", [0, 0, 0, 2], "429 "),
            (&pod("Pending", "False"), "", [0, 2, 2, 1], "not decremented"),
            (&pod("Succeeded", "False"), "", [0, 2, 2, 2], "not decremented"),
        ] {
            let [allowed, current, desired, observed] = numbers;
            let summary = summarize_check(pod, &[&budget(policy, allowed, current, desired, observed)]);
            assert!(summary.starts_with(expected), "{policy} {numbers:?}: {summary}");
        }
        let retry_after = |observed| {
            check_budgets(&ready, &[&budget("", 0, 2, 2, observed)], "now")
                .unwrap_err()
                .retry_after_seconds
        };
        assert_eq!([1, 2].map(retry_after), [RETRY_AFTER, 0]);
        let allows_one = budget("", 1, 3, 2, 2);
        assert!(
            summarize_check(&ready, &[&allows_one, &allows_one])
                .starts_with("500 This pod has more than one")
        );
        let mut selects_other_pods = allows_one.clone();
        selects_other_pods["spec"]["selector"] = json!({"matchLabels": {"a": "c"}});
        let mut selects_none = allows_one.clone();
        selects_none["spec"]["selector"] = Value::Null;
        assert_eq!(
            summarize_check(&ready, &[&selects_other_pods, &selects_none]),
            "not decremented"
        );
        assert_eq!(
            summarize_check(&ready, &[&selects_other_pods, &allows_one]),
            "0 remaining"
        );
        let mut selects_all = allows_one.clone();
        selects_all["spec"]["selector"] = json!({});
        assert_eq!(summarize_check(&ready, &[&selects_all]), "0 remaining");
        let mut terminating = ready.clone();
        terminating["metadata"]["deletionTimestamp"] = json!("now");
        assert_eq!(
            summarize_check(&terminating, &[&budget("", 0, 2, 2, 2)]),
            "not decremented"
        );
        let mut at_disruption_limit = allows_one;
        let names = (0..=MAX_DISRUPTED_PODS).map(|index| (index.to_string(), json!("now")));
        at_disruption_limit["status"]["disruptedPods"] = names.collect();
        assert!(summarize_check(&ready, &[&at_disruption_limit]).starts_with("403 "));
    }
}
