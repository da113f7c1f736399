//! The TARGETS column of a HorizontalPodAutoscaler.

use machinery::json::list;
use serde_json::Value;

const MAX_SHOWN: usize = 2;

/// `cpu: 70%/60%, 900/1k + 1 more...`
pub(super) fn format_targets(autoscaler: &Value) -> String {
    let mut autoscaler = autoscaler.clone();
    if let Some(convert) = builtin_kinds::for_resource("autoscaling", "horizontalpodautoscalers").convert {
        convert(&mut autoscaler, "autoscaling/v2");
    }
    let metrics = list(&autoscaler["spec"]["metrics"]);
    let statuses = &autoscaler["status"]["currentMetrics"];
    let shown: Vec<String> = metrics
        .iter()
        .take(MAX_SHOWN)
        .enumerate()
        .map(|(index, metric)| format_target(metric, &statuses[index]))
        .collect();
    match metrics.len() {
        0 => "<none>".to_owned(),
        1..=MAX_SHOWN => shown.join(", "),
        count => format!("{} + {} more...", shown.join(", "), count - MAX_SHOWN),
    }
}

fn format_target(metric: &Value, metric_status: &Value) -> String {
    let sources = ["resource", "containerResource", "pods", "object", "external"];
    let Some(source) = sources.into_iter().find(|source| metric[source].is_object()) else {
        return "<unknown type>".to_owned();
    };
    let (target, current) = (&metric[source]["target"], &metric_status[source]["current"]);
    let pair = |field: &str| {
        let format_amount = |amount: &Value| match amount.as_i64() {
            Some(percent) => format!("{percent}%"),
            None => amount.as_str().unwrap_or("<unknown>").to_owned(),
        };
        format!(
            "{}/{}",
            format_amount(&current[field]),
            format_amount(&target[field])
        )
    };
    match (metric[source]["name"].as_str(), target["averageValue"].is_null()) {
        (Some(resource), true) => format!("{resource}: {}", pair("averageUtilization")),
        (Some(resource), false) => format!("{resource}: {}", pair("averageValue")),
        (None, true) => pair("value"),
        (None, false) if source == "pods" => pair("averageValue"),
        (None, false) => format!("{} (avg)", pair("averageValue")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn shows_two_targets_with_current_values() {
        let cpu = json!({"resource": {"name": "cpu", "target": {"averageUtilization": 60}}});
        let queue = json!({"external": {"target": {"averageValue": "3"}}});
        let status = json!({"currentMetrics": [{"resource": {"current": {"averageUtilization": 70}}}]});
        let shown = format_targets(&json!({"spec": {"metrics": [cpu, queue, queue]}, "status": status}));
        assert_eq!(shown, "cpu: 70%/60%, <unknown>/3 (avg) + 1 more...");
    }
}
