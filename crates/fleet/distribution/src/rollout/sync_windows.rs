//! The windows for what a deployer does by itself: the repair of drift under Argo CD's sync windows, and an upgrade for values
//! that have changed in the member. They reach it outside any revision, which they would hold back.

use std::sync::Arc;

use fleet_api::annotations::TIME_ZONE;
use fleet_api::apps::{DESCRIPTIONS, Description};
use fleet_api::helm_values::layers;
use fleet_api::rollouts::Rollout;
use fleet_api::secret;
use jiff::Timestamp;
use machinery::meta;
use serde_json::{Value, json};

use super::window::{Closed, ClusterGate, time_zone};
use crate::action::Action;

/// On a Description: its cluster's gates that have windows.
pub const ANNOTATION: &str = "apps.tombolo.io/sync-windows";

fn gates_of(rollouts: &[Arc<Value>], cluster: &str) -> Vec<Value> {
    let gates = rollouts
        .iter()
        .flat_map(|it| Rollout::view(it).spec().cluster_gates().iter());
    let own = gates.filter(|it| {
        it.clusters().contains(cluster) && !(it.windows().is_empty() && it.deny_windows().is_empty())
    });
    own.map(|it| json!({"windows": it.windows().json(), "denyWindows": it.deny_windows().json()}))
        .collect()
}

fn of_cluster(rollouts: &[Arc<Value>], cluster: &str) -> Option<String> {
    Some(gates_of(rollouts, cluster))
        .filter(|it| !it.is_empty())
        .map(|it| json!(it).to_string())
}

/// Returns all windows of a ManagedCluster in its own time zone. One without a wave counts as in the last.
fn of_wave(rollouts: &[Arc<Value>], cluster: &Value, wave: Option<usize>) -> Option<String> {
    let spec = Rollout::view(super::active(rollouts)?).spec();
    let own = spec
        .waves()
        .iter()
        .take(wave.unwrap_or(usize::MAX))
        .next_back()
        .map(|it| it.windows());
    let windows = own.filter(|it| !it.is_empty()).unwrap_or(spec.windows());
    let mut gates = gates_of(rollouts, meta::name(cluster));
    gates.extend((!windows.is_empty()).then(|| json!({"windows": windows.json()})));
    let lists = gates
        .iter_mut()
        .filter_map(Value::as_object_mut)
        .flat_map(|it| it.values_mut());
    for window in lists
        .filter_map(Value::as_array_mut)
        .flatten()
        .filter(|it| it["timeZone"] == "Cluster")
    {
        window["timeZone"] = json!(
            meta::annotation(cluster, TIME_ZONE)
                .filter(|it| time_zone(it).is_some())
                .unwrap_or("Cluster")
        );
    }
    (!gates.is_empty()).then(|| json!(gates).to_string())
}

/// Returns whether a Description's deployer may need its windows.
pub fn applies_to(description: &Value) -> bool {
    let reads_cluster = |raw: &Value| {
        secret::decode(raw).is_some_and(|it| String::from_utf8_lossy(&it).contains(layers::KEY))
    };
    let view = Description::view(description);
    fleet_api::terms::replaces_argocd(description)
        || view.is_helm() && view.spec().raw().as_slice().iter().any(reads_cluster)
}

/// Returns the patch that brings a Description up to date with the Rollouts of its Subscription, if it needs one. `wave` is that
/// of its ManagedCluster, starting at 1.
pub fn patch(
    description: &Value,
    rollouts: &[Arc<Value>],
    cluster: &Value,
    wave: Option<usize>,
) -> Option<Action> {
    let own = if Description::view(description).is_helm() {
        of_wave(rollouts, cluster, wave)
    } else {
        of_cluster(rollouts, meta::name(cluster))
    };
    (meta::annotation(description, ANNOTATION) != own.as_deref()).then(|| {
        Action::patch(
            &DESCRIPTIONS,
            description,
            json!({"metadata": {"annotations": {ANNOTATION: own}}}),
        )
    })
}

pub fn are_closed(description: &Value, now: Timestamp) -> bool {
    closed_until(description, now).is_some()
}

/// Returns the earliest time at which a Description's windows may be open, unless they are.
pub fn closed_until(description: &Value, now: Timestamp) -> Option<Timestamp> {
    let gates: Value = serde_json::from_str(meta::annotation(description, ANNOTATION)?).ok()?;
    let gates = ClusterGate::parse_all(&json!({"spec": {"clusterGates": gates}})).ok()?;
    let opening = |it| match it {
        Closed::Until(time) => time,
        Closed::NoTimeZone => Timestamp::MAX,
    };
    gates
        .iter()
        .filter_map(|it| it.closed("", now))
        .map(opening)
        .max()
}

#[test]
fn a_release_has_the_windows_of_its_wave_in_its_time_zone() {
    let at =
        |hour: u8| json!([{"schedule": format!("0 {hour} * * *"), "duration": "1h", "timeZone": "Cluster"}]);
    let rollouts = [json!({"spec": {"windows": at(12), "waves": [{"windows": at(10)}, {}]}}).into()];
    let cluster = json!({"metadata": {"annotations": {TIME_ZONE: "Asia/Tokyo"}}});
    for (wave, hour) in [(Some(1), 1), (Some(2), 3), (None, 3)] {
        let description =
            json!({"metadata": {"annotations": {ANNOTATION: of_wave(&rollouts, &cluster, wave)}}});
        let opens = Timestamp::from_second(hour * 3600).unwrap();
        assert_eq!(
            [Timestamp::UNIX_EPOCH, opens].map(|it| closed_until(&description, it)),
            [Some(opens), None]
        );
    }
}

#[test]
fn a_deployer_sees_the_windows_of_its_cluster() {
    let noon = json!([{"schedule": "0 12 * * *", "duration": "1h"}]);
    let gates = json!([{"clusters": ["a"], "denyWindows": noon}, {"clusters": ["b"], "windows": noon}, {"clusters": ["c"], "approval": true}]);
    let rollouts = [json!({"spec": {"clusterGates": gates}}).into()];
    for (cluster, expected) in [("a", [false, true]), ("b", [true, false]), ("c", [false, false])] {
        let description = json!({"metadata": {"annotations": {ANNOTATION: of_cluster(&rollouts, cluster)}}});
        assert_eq!(
            [11, 12].map(|hour| are_closed(&description, Timestamp::from_second(hour * 3600).unwrap())),
            expected
        );
    }
}
