//! Waits until the scheduler's division matches the current spec and templates.
//!
//! A template, its FeedInventory and the scheduler's result change one after another. In between, a cluster would get
//! the new template with the old division, so its Description is left unchanged until the result arrives, for at most
//! [`TIMEOUT`]. For example, when a template goes from 10 to 5 replicas, the shares 5 + 5 are stale, and the
//! Descriptions wait for 3 + 2. Before the first delivery no state can be inconsistent, so only a missing share is
//! waited for.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use fleet_api::apps::Manifest;
use fleet_api::apps::{FeedInventory, Subscription};
use fleet_api::spec_hash;
use serde_json::{Value, json};

use crate::feed::Feed;

/// How long to wait for the scheduler. It is longer than a scheduler's leader failover.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Looks up a feed's template.
pub type Lookup<'a> = dyn Fn(&Feed) -> Option<Arc<Value>> + 'a;

/// The inputs of one check of a Subscription.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub subscription: &'a Value,
    /// The FeedInventory with the Subscription's namespace and name.
    pub inventory: Option<&'a Value>,
    /// Looks up a feed's template, or `None` if another controller writes the FeedInventories by its own rules.
    pub template: Option<&'a Lookup<'a>>,
}

/// Why a division is not current yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitReason {
    /// A divisible feed has no shares.
    Undivided(String),
    /// The status does not match the current inputs.
    Stale(String),
    /// Fewer replicas are scheduled than desired, which may be final if capacity is short.
    Partial(String),
}

impl WaitReason {
    pub fn message(&self) -> &str {
        match self {
            Self::Undivided(message) | Self::Stale(message) | Self::Partial(message) => message,
        }
    }
}

/// Returns why the division does not match the current inventory and templates.
fn wait_reason(view: &View<'_>) -> Option<WaitReason> {
    let subscription = Subscription::view(view.subscription);
    let replicas = subscription.status().replicas();
    if replicas.is_empty() || !subscription.is_dividing() {
        return None;
    }
    let is_dynamic =
        subscription.spec().dividing_scheduling().r#type() == fleet_api::apps::DividingType::Dynamic;
    for entry in FeedInventory::view(view.inventory?).spec().feeds() {
        let feed = entry.feed();
        let Some(desired) = entry.desired() else {
            continue;
        };
        if let Some(template) = view.template.and_then(|template| template(&feed)) {
            let path = entry.replica_json_path().unwrap_or_default();
            let in_template = crate::dividing::replicas::count(Manifest::view(&template).template(), path);
            if in_template.is_some_and(|in_template| in_template != desired) {
                let message = format!("the FeedInventory still has {desired} replica(s) of {feed}");
                return Some(WaitReason::Stale(message));
            }
        }
        let list = replicas.at(&feed.key()).json().as_array();
        let Some(list) = list.filter(|list| !list.is_empty()) else {
            return Some(WaitReason::Undivided(format!("{feed} is not divided yet")));
        };
        let placed: u64 = list.iter().filter_map(Value::as_u64).fold(0, u64::saturating_add);
        let message = || format!("{placed} of {desired} replica(s) of {feed} are scheduled");
        if is_dynamic && placed < desired {
            return Some(WaitReason::Partial(message()));
        }
        if placed != desired {
            return Some(WaitReason::Stale(message()));
        }
    }
    None
}

/// The scheduler's current inputs, when they were first seen, and its result at that time.
#[derive(Debug, Clone, PartialEq)]
struct Request {
    /// A fast hash of the spec, which saves computing the scheduler's for each Base.
    fingerprint: u64,
    inputs: Value,
    result: [Value; 3],
    since: Duration,
    /// Whether nothing had been delivered at that time.
    is_first: bool,
    hashes: HashTracker,
}

/// Tracks which spec a scheduler has observed. Schedulers may hash a spec differently: one that uses Tombolo's hash is
/// recognized by the matching value, and for any other each new value counts as a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct HashTracker {
    /// Tombolo's hash of the current spec.
    spec: u64,
    /// The hash in the status before the spec changed, or `None` once the current spec counts as observed.
    old: Option<u64>,
    /// Whether the scheduler has ever reported a matching hash.
    is_compatible: bool,
}

impl HashTracker {
    /// Records the current spec's hash and the reported one, and returns whether the scheduler has observed the spec.
    fn observe(&mut self, spec: u64, reported: Option<u64>) -> bool {
        if self.spec != spec {
            (self.spec, self.old) = (spec, reported);
        }
        self.is_compatible |= reported == Some(spec);
        // A scheduler that reports no hash cannot be waited for.
        let has_observed =
            reported.is_none() || reported == Some(spec) || (!self.is_compatible && reported != self.old);
        if has_observed {
            self.old = None;
        }
        has_observed
    }
}

/// The scheduler results that are being waited for, by Subscription UID. Times are [`Duration`]s since any fixed
/// instant.
#[derive(Debug, Default)]
pub struct SchedulerWaits(BTreeMap<String, Request>);

impl SchedulerWaits {
    /// Returns what a Subscription waits for and the remaining timeout, which restarts only when the inputs change.
    /// `is_delivered` returns whether any cluster has the Subscription's objects.
    pub fn check(
        &mut self,
        uid: &str,
        view: &View<'_>,
        is_delivered: impl FnOnce() -> bool,
        now: Duration,
    ) -> Option<(WaitReason, Duration)> {
        let status = Subscription::view(view.subscription).status();
        let hash = json!(status.spec_hash());
        let result = || [status.binding_clusters().json(), status.replicas().json(), &hash];
        let last = self.0.remove(uid);
        let fingerprint = BuildHasherDefault::<DefaultHasher>::new().hash_one(&view.subscription["spec"]);
        let known = last.as_ref().filter(|it| it.fingerprint == fingerprint);
        let spec = known.map_or_else(
            || spec_hash::compute(&view.subscription["spec"]),
            |it| it.hashes.spec,
        );
        let (reported, inputs) = (
            fleet_api::view::unsigned(status.spec_hash()),
            scheduling_inputs(spec, view),
        );
        let mut request = match last {
            Some(request) if request.inputs == inputs => request,
            last => {
                let is_first = !is_delivered();
                let unknown = HashTracker {
                    spec,
                    old: reported.filter(|_| !is_first),
                    is_compatible: false,
                };
                Request {
                    fingerprint,
                    inputs,
                    result: result().map(Value::clone),
                    since: now,
                    is_first,
                    hashes: last.map_or(unknown, |last| last.hashes),
                }
            }
        };
        let has_observed = request.hashes.observe(spec, reported);
        let remaining = (request.since + TIMEOUT).checked_sub(now);
        let remaining = remaining.filter(|remaining| !remaining.is_zero());
        if remaining.is_none() {
            // After the timeout, the reported hash is accepted for this spec.
            request.hashes.old = None;
        }
        let request = self.0.entry(uid.to_owned()).or_insert(request);
        let reason = if has_observed {
            wait_reason(view)?
        } else {
            WaitReason::Stale("the scheduler has not observed the current spec yet".to_owned())
        };
        let is_final = match reason {
            WaitReason::Undivided(_) => false,
            WaitReason::Stale(_) => request.is_first,
            WaitReason::Partial(_) => request.is_first || !request.result.iter().eq(result()),
        };
        remaining
            .filter(|_| !is_final)
            .map(|remaining| (reason, remaining))
    }

    /// Forgets a deleted Subscription.
    pub fn forget(&mut self, uid: &str) {
        self.0.remove(uid);
    }
}

/// Returns the inputs of the scheduler's decision: the spec's hash and the replica counts.
fn scheduling_inputs(spec: u64, view: &View<'_>) -> Value {
    let entries = view
        .inventory
        .into_iter()
        .flat_map(|it| FeedInventory::view(it).spec().feeds());
    let replicas = entries.map(|entry| {
        let template = view.template.and_then(|template| template(&entry.feed()));
        let path = entry.replica_json_path();
        let in_template = template.and_then(|it| it["template"].pointer(path?).cloned());
        json!([entry.desired_replicas(), in_template])
    });
    json!([spec, replicas.collect::<Vec<_>>()])
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: &str = "apps/v1/Deployment/shop/web";

    /// Returns a Subscription with one Deployment in two clusters, whose spec the scheduler has observed.
    fn subscription(kind: &str, shares: &Value) -> Value {
        let spec = json!({"schedulingStrategy": "Dividing", "dividingScheduling": {"type": kind},
            "subscribers": [], "feeds": [feed()]});
        let hash = spec_hash::compute(&spec);
        json!({"metadata": {"uid": "u"}, "spec": spec, "status": {"specHash": hash,
            "bindingClusters": ["ns-a/a", "ns-b/b"], "replicas": {WEB: shares}}})
    }

    fn feed() -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web"})
    }

    fn inventory(desired: u64) -> Value {
        let mut entry = feed();
        entry["desiredReplicas"] = json!(desired);
        entry["replicaJsonPath"] = json!("/spec/replicas");
        json!({"spec": {"feeds": [entry, {"apiVersion": "v1", "kind": "ConfigMap", "name": "x"}]}})
    }

    fn wait_for(subscription: &Value, desired: u64, template: Option<u64>) -> Option<&'static str> {
        let inventory = inventory(desired);
        let lookup = |_: &Feed| Some(Arc::new(json!({"template": {"spec": {"replicas": template}}})));
        let view = View {
            subscription,
            inventory: Some(&inventory),
            template: template.is_some().then_some(&lookup as &Lookup<'_>),
        };
        let wait = SchedulerWaits::default().check("u", &view, || true, Duration::ZERO);
        wait.map(|(it, _)| match it {
            WaitReason::Undivided(_) => "undivided",
            WaitReason::Stale(_) => "stale",
            WaitReason::Partial(_) => "partial",
        })
    }

    #[test]
    fn waits_until_the_division_matches_its_inputs() {
        let stale = Some("stale");
        for (case, kind, shares, desired, template, expected) in [
            ("up to date", "Static", json!([5, 5]), 10, Some(10), None),
            (
                "the inventory is behind",
                "Static",
                json!([5, 5]),
                10,
                Some(5),
                stale,
            ),
            (
                "the division is behind",
                "Static",
                json!([5, 5]),
                5,
                Some(5),
                stale,
            ),
            ("all in one", "Static", json!([5, 0]), 5, Some(5), None),
            ("foreign inventory", "Static", json!([5, 5]), 10, None, None),
            ("too few", "Static", json!([5, 4]), 10, Some(10), stale),
            (
                "dynamic, too few",
                "Dynamic",
                json!([5, 4]),
                10,
                Some(10),
                Some("partial"),
            ),
            ("dynamic, too many", "Dynamic", json!([5, 6]), 10, Some(10), stale),
            (
                "a feed without shares",
                "Static",
                json!([]),
                10,
                Some(10),
                Some("undivided"),
            ),
        ] {
            assert_eq!(
                wait_for(&subscription(kind, &shares), desired, template),
                expected,
                "{case}"
            );
        }
        let mut edited = subscription("Static", &json!([5, 5]));
        edited["spec"]["priority"] = json!(7);
        assert_eq!(wait_for(&edited, 10, Some(10)), stale, "the spec was edited");
        edited["spec"]["schedulingStrategy"] = json!("Replication");
        assert_eq!(wait_for(&edited, 10, Some(10)), stale, "the strategy was edited");
        edited["status"]["specHash"] = json!(spec_hash::compute(&edited["spec"]));
        assert_eq!(wait_for(&edited, 7, Some(8)), None, "replication ignores counts");
        let mut without_hash = subscription("Static", &json!([5, 5]));
        without_hash["spec"]["priority"] = json!(7);
        without_hash["status"]["specHash"] = Value::Null;
        assert_eq!(
            wait_for(&without_hash, 10, Some(10)),
            None,
            "the scheduler reports no hash"
        );
        let mut undivided = subscription("Static", &json!([5, 5]));
        undivided["status"]["replicas"] = json!({});
        assert_eq!(wait_for(&undivided, 10, Some(9)), None, "all weights are 0");
    }

    #[test]
    fn stops_waiting_after_the_timeout() {
        let at = Duration::from_secs;
        let mut tracker = SchedulerWaits::default();
        let mut wait_for = |subscription: &Value, desired: u64, now: u64| {
            let inventory = inventory(desired);
            let view = View {
                subscription,
                inventory: Some(&inventory),
                template: None,
            };
            let wait = tracker.check("u", &view, || true, at(now));
            wait.map(|(_, remaining)| remaining.as_secs())
        };
        let even = subscription("Static", &json!([5, 5]));
        assert_eq!(wait_for(&even, 10, 0), None);
        assert_eq!(wait_for(&even, 5, 100), Some(30), "inputs changed");
        assert_eq!(wait_for(&even, 5, 110), Some(20));
        assert_eq!(wait_for(&even, 5, 130), None, "timed out");
        assert_eq!(wait_for(&even, 5, 1_000), None, "inputs unchanged");
        assert_eq!(wait_for(&even, 6, 1_000), Some(30));
        let short = subscription("Dynamic", &json!([5, 4]));
        assert_eq!(wait_for(&short, 12, 2_000), Some(30));
        let shorter = subscription("Dynamic", &json!([5, 5]));
        assert_eq!(
            wait_for(&shorter, 12, 2_001),
            None,
            "a new partial result is final"
        );
        let less = subscription("Static", &json!([5, 4]));
        assert_eq!(wait_for(&less, 12, 3_000), Some(30));
        let lesser = subscription("Static", &json!([5, 3]));
        assert_eq!(
            wait_for(&lesser, 12, 3_001),
            Some(29),
            "a new result that is still stale keeps waiting"
        );
    }

    #[test]
    fn the_first_placement_waits_only_for_a_share() {
        for (case, kind, shares, desired, expected) in [
            ("short of capacity", "Dynamic", json!([3, 2]), 6, None),
            ("scaled meanwhile", "Static", json!([3, 3]), 8, None),
            ("no share is known", "Static", json!([]), 6, Some(30)),
        ] {
            let (inventory, mut tracker) = (inventory(desired), SchedulerWaits::default());
            let mut wait_for = |subscription: &Value, is_delivered: bool, now: u64| {
                let view = View {
                    subscription,
                    inventory: Some(&inventory),
                    template: None,
                };
                let wait = tracker.check("u", &view, || is_delivered, Duration::from_secs(now));
                wait.map(|(_, remaining)| remaining.as_secs())
            };
            let mut subscription = subscription(kind, &shares);
            assert_eq!(wait_for(&subscription, false, 0), expected, "{case}");
            let last = expected.map(|remaining| remaining - 1);
            assert_eq!(
                wait_for(&subscription, true, 1),
                last,
                "{case}: also for the last cluster"
            );
            subscription["spec"]["priority"] = json!(7);
            assert_eq!(wait_for(&subscription, true, 100), Some(30), "{case}: an edit");
        }
    }

    /// A third-party scheduler may hash the spec in any way.
    #[test]
    fn supports_a_scheduler_with_a_different_hash() {
        let inventory = inventory(10);
        let mut template = 10;
        let mut subscription = subscription("Static", &json!([5, 5]));
        let mut tracker = SchedulerWaits::default();
        for (case, priority, hash, is_delivered, now, expected) in [
            ("the first placement", 1, 77, false, 0, None),
            ("an edit", 2, 77, true, 100, Some(30)),
            ("new hash", 2, 78, true, 101, None),
            ("another edit", 3, 78, true, 200, Some(30)),
            ("timed out", 3, 78, true, 230, None),
            ("after the timeout", 3, 78, true, 300, None),
        ] {
            subscription["spec"]["priority"] = json!(priority);
            subscription["status"]["specHash"] = json!(hash);
            let lookup = |_: &Feed| Some(Arc::new(json!({"template": {"spec": {"replicas": template}}})));
            let view = View {
                subscription: &subscription,
                inventory: Some(&inventory),
                template: Some(&lookup),
            };
            let wait = tracker.check("u", &view, || is_delivered, Duration::from_secs(now));
            assert_eq!(wait.map(|(_, remaining)| remaining.as_secs()), expected, "{case}");
        }
        template = 11;
        let lookup = |_: &Feed| Some(Arc::new(json!({"template": {"spec": {"replicas": template}}})));
        let mut after = inventory.clone();
        after["spec"]["feeds"][0]["desiredReplicas"] = json!(11);
        subscription["status"]["replicas"][WEB] = json!([6, 5]);
        let view = View {
            subscription: &subscription,
            inventory: Some(&after),
            template: Some(&lookup),
        };
        let wait = tracker.check("u", &view, || true, Duration::from_secs(400));
        assert_eq!(wait, None, "the spec is the same, and so is its hash");
    }

    /// The template goes from 10 to 5 replicas, and the weights from 1:1 to 1:0. In whatever order the two edits, the
    /// inventory and the scheduler's result are observed, only a division that matches its inputs is delivered.
    #[test]
    fn delivers_no_intermediate_state_of_two_edits() {
        let mut spec = subscription("Static", &json!([]))["spec"].clone();
        let spec = |weighted: bool| {
            spec["subscribers"] = json!([{"weight": u8::from(weighted)}]);
            spec.clone()
        };
        let specs = [false, true].map(spec);
        let totals = [10_u64, 5];
        let mut delivered = Vec::new();
        for state in 0..32_usize {
            let bit = |index: usize| state >> index & 1;
            let (template, total, divided) = (totals[bit(0)], totals[bit(1)], totals[bit(2)]);
            let (weighted, observed) = (bit(3), bit(4));
            let shares = match observed {
                0 => [divided - divided / 2, divided / 2],
                _ => [divided, 0],
            };
            let mut subscription = subscription("Static", &json!(shares));
            subscription["spec"] = specs[weighted].clone();
            subscription["status"]["specHash"] = json!(spec_hash::compute(&specs[observed]));
            if wait_for(&subscription, total, Some(template)).is_none() {
                delivered.push((template, weighted, shares));
            }
        }
        delivered.sort_unstable();
        let expected = [(5, 0, [3, 2]), (5, 1, [5, 0]), (10, 0, [5, 5]), (10, 1, [10, 0])];
        assert_eq!(delivered, expected);
    }
}
