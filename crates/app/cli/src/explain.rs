//! The `explain` command: shows why a Subscription is scheduled to its clusters, and what would change that.

use std::collections::BTreeMap;
use std::io::Write;

use application::explain::{ExplainError, Explanation, RolloutState, format_counts, replicas, strategy};
use fleet_api::revisions::Name;
use fleet_client::definitions::Access;
use fleet_client::sanitize;
use jiff::Timestamp;
use placement::explain::ClusterExplanation;
use placement::{Config, Subscription};
use serde_json::{Value, json};

use crate::output::{print_objects, print_table};
use crate::{Error, Format};
use fleet_client::Hub;

/// Prints for each cluster whether a scheduler with this configuration selects it for a Subscription, why, and what
/// would change that.
///
/// # Errors
/// Returns an [`Error`] if the hub does not respond or has no such Subscription.
pub async fn explain(
    hub: &Hub,
    name: &str,
    config: &Config,
    now: Timestamp,
    format: &Format,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let object = fleet_client::subscriptions::get(hub, name, Access::Read).await?;
    let Explanation {
        subscription,
        rows,
        rollout_states,
        conclusion,
        clusters,
    } = Explanation::read(hub, &hub.client, &object, config, now).await?;
    if !matches!(format, Format::Table | Format::Wide) {
        let mut document = document(&subscription, &rows, &rollout_states, &conclusion);
        document["revision"] = json!(Name::current(&object).map(|it| it.number));
        return print_objects(out, format, vec![document], true);
    }
    print_text(out, &subscription, &rows, &rollout_states, clusters)?;
    if let Some(newest) = Name::current(&object) {
        writeln!(out, "Its newest content is {}.", sanitize(&newest.to_string()))?;
    }
    writeln!(out, "{conclusion}")?;
    Ok(())
}

/// Words an error with the flag that remedies it.
pub(crate) fn message(error: &ExplainError) -> String {
    match error {
        ExplainError::UnknownProfile { .. } => format!("{error}: pass --scheduler-config"),
        ExplainError::InvalidSubscription { .. } => error.to_string(),
    }
}

fn print_text(
    out: &mut (dyn Write + Send),
    subscription: &Subscription,
    rows: &[ClusterExplanation],
    rollout_states: &BTreeMap<String, RolloutState>,
    clusters: usize,
) -> Result<(), Error> {
    let bound = subscription.bound.clusters.len();
    writeln!(
        out,
        "Subscription {}/{}: {}, bound to {bound} of {clusters} cluster(s)",
        subscription.namespace,
        subscription.name,
        strategy(subscription.strategy)
    )?;
    if rows.is_empty() {
        return Ok(());
    }
    let mut header = vec!["CLUSTER", "BOUND", "VERDICT", "SCORE", "REPLICAS"];
    let has_rollout = rollout_states
        .values()
        .any(|it| it.version.is_some() || it.wave.is_some());
    let has_revision = rollout_states.values().any(|it| it.revision.is_some());
    let has_waiting = rollout_states.values().any(|it| it.waiting.is_some());
    let has_capacity = rows.iter().any(|row| !row.capacity.is_empty());
    if has_capacity {
        header.push("CAPACITY");
    }
    if has_rollout {
        header.extend(has_revision.then_some("REVISION"));
        header.extend(["VERSION", "WAVE"]);
    }
    header.extend(has_waiting.then_some("DELIVERY"));
    let header: Vec<String> = header.into_iter().map(ToOwned::to_owned).collect();
    let cells: Vec<Vec<String>> = rows
        .iter()
        .map(|row| {
            let mut cells = vec![
                row.cluster.to_string(),
                if row.bound { "yes" } else { "no" }.to_owned(),
                row.verdict.to_owned(),
                row.total
                    .map_or_else(|| "-".to_owned(), |total| total.to_string()),
                format_counts(&replicas(subscription, &row.cluster)),
            ];
            if has_capacity {
                cells.push(format_counts(&row.capacity));
            }
            if has_rollout {
                let state = rollout_states.get(&row.cluster.namespace);
                let text = |field: fn(&RolloutState) -> &Option<String>| {
                    state.and_then(|it| field(it).as_deref()).unwrap_or("-")
                };
                let revision = state.and_then(|it| it.revision.as_ref());
                cells.extend(has_revision.then(|| revision.map_or("-".to_owned(), Name::short)));
                cells.extend([text(|it| &it.version), text(|it| &it.wave)].map(str::to_owned));
            }
            if has_waiting {
                let waiting = rollout_states
                    .get(&row.cluster.namespace)
                    .and_then(|it| it.waiting.as_deref());
                cells.push(waiting.unwrap_or("-").to_owned());
            }
            cells
        })
        .collect();
    print_table(out, &header, &cells)?;
    for row in rows.iter().filter(|row| !row.message.is_empty()) {
        writeln!(out, "\n{}: {}", row.cluster, sanitize(&row.message))?;
        if !row.remedy.is_empty() {
            writeln!(out, "  to change that: {}", sanitize(&row.remedy))?;
        }
    }
    writeln!(out)?;
    Ok(())
}

fn document(
    subscription: &Subscription,
    rows: &[ClusterExplanation],
    rollout_states: &BTreeMap<String, RolloutState>,
    conclusion: &str,
) -> Value {
    let clusters: Vec<Value> = rows
        .iter()
        .map(|row| {
            let state = rollout_states.get(&row.cluster.namespace);
            let scores: BTreeMap<&str, i64> = row
                .scores
                .iter()
                .map(|score| (score.name.as_str(), score.score))
                .collect();
            json!({
                "namespace": row.cluster.namespace, "name": row.cluster.name, "bound": row.bound,
                "verdict": row.verdict, "why": row.message, "remedy": row.remedy, "scores": scores, "total": row.total,
                "replicas": replicas(subscription, &row.cluster), "room": row.capacity,
                "version": state.and_then(|it| it.version.as_ref()), "wave": state.and_then(|it| it.wave.as_ref()),
                "waiting": state.and_then(|it| it.waiting.as_ref()), "revision": state.and_then(|it| it.revision.as_ref()).map(|it| it.number),
            })
        })
        .collect();
    json!({
        "namespace": subscription.namespace, "name": subscription.name,
        "strategy": strategy(subscription.strategy), "conclusion": conclusion, "clusters": clusters,
    })
}

#[cfg(test)]
mod tests {
    use placement::ClusterKey;

    use super::*;

    fn subscription() -> Value {
        json!({
            "metadata": {"namespace": "default", "name": "app"},
            "spec": {"subscribers": [{"clusterAffinity": {"matchLabels": {"a": "b"}}}]},
            "status": {"bindingClusters": ["ns/x"], "replicas": {"apps/v1/Deployment/shop/web": [3]}},
        })
    }

    #[test]
    fn prints_each_cluster_with_its_share_and_reason() {
        let subscription = Subscription::from_value(&subscription()).expect("valid");
        let row = |name: &str, bound, verdict, reason: &str, remedy: &str| ClusterExplanation {
            cluster: ClusterKey::new("ns", name),
            bound,
            verdict,
            message: reason.to_owned(),
            remedy: remedy.to_owned(),
            scores: Vec::new(),
            total: bound.then_some(100),
            capacity: BTreeMap::new(),
        };
        let rows = [
            row("x", true, "chosen", "", ""),
            row("y", false, "unmatched", "it has no a", "label it"),
        ];
        let mut out = Vec::new();
        let none = BTreeMap::new();
        print_text(&mut out, &subscription, &rows, &none, 2).unwrap();
        assert_eq!(
            String::from_utf8_lossy(&out),
            "Subscription default/app: replicated, bound to 1 of 2 cluster(s)\n\
             CLUSTER   BOUND   VERDICT     SCORE   REPLICAS\n\
             ns/x      yes     chosen      100     3 of web\n\
             ns/y      no      unmatched   -       -\n\
             \nns/y: it has no a\n  to change that: label it\n\n"
        );
        let state = RolloutState {
            waiting: None,
            version: Some("0d9e42c7".to_owned()),
            revision: Some(Name::new(4, Some("main@1a2b"))),
            wave: Some("canary".to_owned()),
        };
        let rollout_states = BTreeMap::from([("ns".to_owned(), state)]);
        let mut out = Vec::new();
        print_text(&mut out, &subscription, &rows, &rollout_states, 2).unwrap();
        let text = String::from_utf8_lossy(&out);
        assert!(
            text.contains("REPLICAS   REVISION        VERSION    WAVE\n")
                && text.contains("3 of web   4 (main@1a2b)   0d9e42c7   canary\n"),
            "{text}"
        );
        let mut rows = rows;
        rows[1]
            .capacity
            .insert("apps/v1/Deployment/shop/web".to_owned(), 7);
        let mut out = Vec::new();
        print_text(&mut out, &subscription, &rows, &none, 2).unwrap();
        let text = String::from_utf8_lossy(&out);
        assert!(
            text.contains("CAPACITY\n") && text.contains("7 of web\n"),
            "{text}"
        );
        let document = document(&subscription, &rows, &rollout_states, "Nothing.");
        assert_eq!(document["clusters"][0]["version"], "0d9e42c7");
        assert_eq!(document["clusters"][0]["wave"], "canary");
        assert_eq!(
            document["clusters"][0]["replicas"],
            json!({"apps/v1/Deployment/shop/web": 3})
        );
        assert_eq!(document["clusters"][1]["remedy"], "label it");
    }
}
