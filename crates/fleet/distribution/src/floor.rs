//! Safe moves: while replicas of a divided feed move between clusters, no fewer are ready than a Subscription declares.
//!
//! What grows, grows at once. A cluster that is to have fewer keeps so many of what it has that, with those that are
//! ready elsewhere as far as they are wanted there, the floor holds; one that is to have none keeps its Base until then,
//! also if what it has is whole.
//! What a cluster that is not ready said last counts for nothing. Without the annotation nothing is held.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use api::annotations::{MIN_AVAILABLE, VERSION};
use api::stateful;
use machinery::{meta, resource};
use serde_json::Value;

use crate::division::Division;
use crate::feed::Feed;
use crate::moves::{self, REPLICAS, Situation, Tally, by_home, delivered};
use crate::replicas::OwnKinds;

/// How many replicas of a feed are to be ready at any time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Floor {
    /// So many.
    Count(u64),
    /// So many of a hundred that are wanted, rounded up.
    Percent(u64),
}

/// Text that is no floor.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "annotation {MIN_AVAILABLE}: {0:?} is neither a number of replicas, such as 3, nor a percentage, such as 80%"
)]
pub struct InvalidFloor(String);

impl FromStr for Floor {
    type Err = InvalidFloor;

    fn from_str(text: &str) -> Result<Self, InvalidFloor> {
        let bad = || InvalidFloor(text.to_owned());
        match text.strip_suffix('%') {
            Some(share) => match share.parse() {
                Ok(share) if share <= 100 => Ok(Self::Percent(share)),
                Ok(_) | Err(_) => Err(bad()),
            },
            None => text.parse().map(Self::Count).map_err(|_| bad()),
        }
    }
}

impl Floor {
    /// Of a Subscription that declares one. One that declares nonsense moves nothing before all is ready elsewhere.
    pub fn of(subscription: &Value) -> Option<Self> {
        let text = meta::annotation(subscription, MIN_AVAILABLE)?;
        Some(text.parse().unwrap_or(Self::Percent(100)))
    }

    /// What is wrong with what a Subscription declares.
    pub fn fault(subscription: &Value) -> Option<InvalidFloor> {
        meta::annotation(subscription, MIN_AVAILABLE)?
            .parse::<Self>()
            .err()
    }

    /// How many of so many that are wanted.
    fn among(self, wanted: u64) -> u64 {
        match self {
            Self::Count(count) => count.min(wanted),
            Self::Percent(share) => wanted.saturating_mul(share).div_ceil(100),
        }
    }
}

/// Why a cluster keeps replicas that it is to lose.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// Whose.
    pub feed: Feed,
    /// The dedicated namespace of the cluster.
    pub namespace: String,
    /// How many it keeps.
    pub keeps: u64,
    /// How many it is to have.
    pub wanted: u64,
    /// How many are ready elsewhere, as far as they are wanted there.
    pub ready: u64,
    /// How many have to be ready at any time.
    pub floor: u64,
}

impl fmt::Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the cluster of namespace {} keeps {} replica(s) of {} instead of {}: {} are ready elsewhere, \
             and min-available requires {}",
            self.namespace, self.keeps, self.feed, self.wanted, self.ready, self.floor
        )
    }
}

/// What the cluster gets while others are not ready yet: its share, or more of what it has.
pub fn hold(situation: &Situation<'_>, division: Division) -> (Division, Vec<Held>) {
    let Some(floor) = Floor::of(situation.subscription) else {
        return (division, Vec::new());
    };
    let Division::Shares(mut shares) = division else {
        return (division, Vec::new());
    };
    let mut held = Vec::new();
    for share in &mut shares {
        let Some(has) = delivered(situation.own, &share.feed, &share.path) else {
            continue;
        };
        if let Some(kept) = keep(situation, &share.feed, (share.replicas, has), floor) {
            share.replicas = kept.keeps;
            held.push(kept);
        }
    }
    (Division::Shares(shares), held)
}

/// Why the Base of the cluster, which is not bound any more, is to stay for now; nothing if it may go. `version` are
/// the feeds with their templates that a Rollout has given it.
pub fn stays(situation: &Situation<'_>, version: &[(&Feed, &Value)], own_kinds: &OwnKinds) -> Vec<Held> {
    let Some(floor) = Floor::of(situation.subscription) else {
        return Vec::new();
    };
    let entries = situation.inventory.and_then(|it| it["spec"]["feeds"].as_array());
    let divided = entries
        .into_iter()
        .flatten()
        .filter(|entry| !entry["desiredReplicas"].is_null());
    let divided = divided.filter_map(|entry| {
        let feed = Feed::from_value(entry);
        let path = entry["replicaJsonPath"].as_str()?;
        let has = delivered(situation.own, &feed, path)?;
        let held = keep(situation, &feed, (0, has), floor)?;
        // While its Base stays, so does all that it has.
        Some(Held { keeps: has, ..held })
    });
    let objects = situation.own.iter().flat_map(|it| moves::objects(it));
    let others = objects.filter_map(|object| {
        let path = own_kinds.places(&Feed::from_object(&object), &object)?.replicas;
        keep_undivided(situation, (&object, &path), version, floor)
    });
    divided.chain(others).collect()
}

/// What the cluster keeps of an object that the scheduler does not divide, as it is whole or a feed of an earlier version
/// only: all, until enough of it is ready in the bound clusters.
fn keep_undivided(
    situation: &Situation<'_>,
    (object, path): (&Value, &str),
    version: &[(&Feed, &Value)],
    floor: Floor,
) -> Option<Held> {
    let feed = &Feed::from_object(object);
    let feeds = Feed::all_from_spec(situation.subscription);
    let listed = feeds.iter().find(|it| it.is_same(feed));
    let counts = match listed {
        Some(feed) => shares(situation, feed).is_none(),
        None => situation
            .own
            .iter()
            .any(|it| meta::annotation(it, VERSION).is_some()),
    };
    if !counts || !can_wait_for(situation, feed) {
        return None;
    }
    let all = (situation.all)();
    let of = by_home(&all);
    let tallies = |home: &str| of.get(home).into_iter().flatten();
    let is_dividing = situation.subscription["spec"]["schedulingStrategy"] == "Dividing";
    let lacks = |home: &str| !tallies(home).any(|it| moves::brings(it.description(), feed));
    // Whoever is to take over what may not run twice waits for this cluster.
    if stateful::is_stateful_object(object) && (is_dividing || situation.bound().any(lacks)) {
        return None;
    }
    let is_up = |tally: &&Tally| {
        let mut workloads = feeds.iter().filter(|it| tells_readiness(it));
        workloads.all(|it| tally.ready(it) >= tally.delivers(it, REPLICAS).unwrap_or(0))
    };
    let has_replaced = |home: &str| of.contains_key(home) && lacks(home) && tallies(home).all(is_up);
    let mut heard = situation
        .bound()
        .filter(|home| situation.is_ready(home))
        .peekable();
    if listed.is_none() && heard.peek().is_some() && heard.all(has_replaced) {
        return None;
    }
    let has = object.pointer(path).and_then(Value::as_u64).unwrap_or(1);
    let given = |home: &str| tallies(home).find_map(|it| it.delivers(feed, path));
    let bound = situation.bound().map(|home| (home, given(home).unwrap_or(has)));
    let shares: Vec<(&str, u64)> = bound.collect();
    // Where nobody is to have any, nobody takes over.
    let sum = shares
        .iter()
        .map(|(_, share)| *share)
        .reduce(u64::saturating_add)
        .unwrap_or(has);
    let wanted = match version.iter().find(|(it, _)| it.is_same(feed)) {
        _ if listed.is_some() || !is_dividing => sum,
        Some((_, it)) => crate::replicas::count(&it["template"], path).unwrap_or(sum),
        // While the version cannot be read, nothing says that the others have taken over.
        None => sum.saturating_add(has),
    };
    let ready = ready_elsewhere(situation, feed, shares, &of);
    let held = hold_back(situation, feed, (0, has), (floor.among(wanted), ready))?;
    Some(Held { keeps: has, ..held })
}

/// How many of a feed each bound cluster is to have; `None` if it is not divided.
fn shares<'a>(situation: &Situation<'a>, feed: &Feed) -> Option<Vec<(&'a str, u64)>> {
    moves::shares(situation.subscription, feed).filter(|shares| !shares.is_empty())
}

/// What the cluster keeps of a feed of which it is to have `wanted` and has `has`; `None` if it may shrink at once.
fn keep(situation: &Situation<'_>, feed: &Feed, (wanted, has): (u64, u64), floor: Floor) -> Option<Held> {
    // What may not run twice moves the other way round.
    if has <= wanted
        || !can_wait_for(situation, feed)
        || stateful::is_stateful_feed(situation.inventory?, feed)
    {
        return None;
    }
    let floor = floor.among(situation.desired(feed)?);
    let (shares, all) = (shares(situation, feed)?, (situation.all)());
    let ready = ready_elsewhere(situation, feed, shares, &by_home(&all));
    hold_back(situation, feed, (wanted, has), (floor, ready))
}

/// How many are ready in other clusters, as far as they are wanted there.
fn ready_elsewhere(
    situation: &Situation<'_>,
    feed: &Feed,
    shares: Vec<(&str, u64)>,
    reports: &BTreeMap<&str, Vec<&Tally>>,
) -> u64 {
    let elsewhere = shares
        .into_iter()
        .filter(|(home, _)| *home != situation.namespace);
    let ready = elsewhere.map(|(home, share)| {
        let said = reports.get(home).into_iter().flatten().map(|it| it.ready(feed));
        let counts = share.min(said.max().unwrap_or(0));
        if counts > 0 && situation.is_ready(home) {
            counts
        } else {
            0
        }
    });
    ready.sum()
}

/// What the cluster keeps so that the floor holds, given how many are ready elsewhere.
fn hold_back(
    situation: &Situation<'_>,
    feed: &Feed,
    (wanted, has): (u64, u64),
    (floor, ready): (u64, u64),
) -> Option<Held> {
    let keeps = wanted.max(has.min(floor.saturating_sub(ready)));
    (keeps > wanted).then(|| Held {
        feed: feed.clone(),
        namespace: situation.namespace.to_owned(),
        keeps,
        wanted,
        ready,
        floor,
    })
}

/// Whether other clusters will say how many replicas of a feed are ready: its kind is known to, or this cluster does.
fn can_wait_for(situation: &Situation<'_>, feed: &Feed) -> bool {
    tells_readiness(feed) || situation.own.iter().any(|it| Tally::of(it).ready(feed) > 0)
}

/// Whether all clusters say how many of a kind's replicas are ready.
pub(crate) fn tells_readiness(feed: &Feed) -> bool {
    let (group, _) = resource::split_api_version(&feed.api_version);
    group == "apps" && ["Deployment", "ReplicaSet", "StatefulSet"].contains(&feed.kind.as_str())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use serde_json::json;

    use super::*;
    use crate::division;

    const WEB: &str = "apps/v1/Deployment/shop/web";

    /// Bound to a, b and c with these shares; `text` is what is declared.
    fn subscription(text: &str, shares: [u64; 3]) -> Value {
        json!({
            "metadata": {"annotations": {MIN_AVAILABLE: text}},
            "spec": {"schedulingStrategy": "Dividing"},
            "status": {
                "bindingClusters": ["ns-a/a", "ns-b/b", "ns-c/c"], "replicas": {WEB: shares},
            },
        })
    }

    /// What the three say of so many ready replicas.
    fn reports(ready: [u64; 3]) -> Vec<Arc<Tally>> {
        let report = |(home, ready): (&str, u64)| {
            let web = json!({"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web",
                "observedStatus": {"readyReplicas": ready}});
            let said = json!({"metadata": {"namespace": home}, "status": {"manifestStatuses": [web]}});
            Arc::new(Tally::of(&Arc::new(said)))
        };
        ["ns-a", "ns-b", "ns-c"]
            .into_iter()
            .zip(ready)
            .map(report)
            .collect()
    }

    fn inventory(wanted: u64) -> Value {
        json!({"spec": {"feeds": [
            {"apiVersion": "apps/v1", "kind": "Deployment", "namespace": "shop", "name": "web",
             "desiredReplicas": wanted, "replicaJsonPath": "/spec/replicas"},
            {"apiVersion": "v1", "kind": "ConfigMap", "namespace": "shop", "name": "x"},
        ]}})
    }

    fn description(replicas: u64) -> [Arc<Value>; 1] {
        let web = json!({"apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"namespace": "shop", "name": "web"}, "spec": {"replicas": replicas}});
        [Arc::new(
            json!({"spec": {"raw": ["%", BASE64.encode(web.to_string())]}}),
        )]
    }

    /// A cluster that is ready, but for the one that is lost.
    fn cluster(home: &str, lost: &str) -> Vec<Arc<Value>> {
        let ready = if home == lost { "Unknown" } else { "True" };
        let condition = json!({"type": "Ready", "status": ready});
        vec![Arc::new(json!({"status": {"conditions": [condition]}}))]
    }

    /// What a cluster gets, which has so many.
    fn gets(home: &str, subscription: &Value, ready: [u64; 3], has: Option<u64>, lost: &str) -> u64 {
        let inventory = inventory(10);
        let division = division::of(Some(subscription), Some(&inventory), home);
        let descriptions = has.map(description);
        let situation = Situation {
            subscription,
            inventory: Some(&inventory),
            namespace: home,
            own: descriptions.as_ref().map_or(&[][..], |it| it),
            all: &|| reports(ready),
            clusters: &|home| cluster(home, lost),
        };
        let (division, _) = hold(&situation, division);
        let Division::Shares(shares) = division else {
            panic!("{division:?}")
        };
        shares[0].replicas
    }

    fn of_a(subscription: &Value, ready: [u64; 3], has: Option<u64>) -> u64 {
        gets("ns-a", subscription, ready, has, "")
    }

    #[test]
    fn shrinks_as_others_become_ready() {
        for (case, text, has, shares, ready, expected) in [
            ("growing is never held", "100%", 2, [5, 5, 0], [0, 0, 0], 5),
            ("nothing is ready elsewhere", "100%", 8, [2, 8, 0], [8, 0, 0], 8),
            ("some are", "100%", 8, [2, 8, 0], [8, 5, 0], 5),
            ("enough are", "100%", 8, [2, 8, 0], [8, 8, 0], 2),
            ("a lower floor", "50%", 8, [2, 8, 0], [8, 0, 0], 5),
            ("a count", "3", 8, [2, 8, 0], [8, 0, 0], 3),
            ("a count that holds already", "1", 8, [2, 8, 0], [8, 0, 0], 2),
            ("more than is wanted", "99", 8, [2, 8, 0], [8, 0, 0], 8),
            (
                "what another is to lose does not count",
                "100%",
                5,
                [0, 0, 10],
                [5, 5, 0],
                5,
            ),
            ("nonsense holds all", "many", 8, [2, 8, 0], [8, 0, 0], 8),
            ("none", "0", 8, [2, 8, 0], [8, 0, 0], 2),
        ] {
            assert_eq!(
                of_a(&subscription(text, shares), ready, Some(has)),
                expected,
                "{case}"
            );
        }
        assert_eq!(
            of_a(&subscription("100%", [2, 8, 0]), [0, 0, 0], None),
            2,
            "what is new has nothing to keep"
        );
        let mut plain = subscription("100%", [2, 8, 0]);
        plain["metadata"] = json!({});
        assert_eq!(of_a(&plain, [8, 0, 0], Some(8)), 2, "nothing is declared");
    }

    /// However a move is carried out step by step, the ready replicas never fall under the floor, and it comes to its
    /// end.
    #[test]
    fn a_move_never_falls_under_its_floor() {
        for floor in [0_u64, 3, 7, 10] {
            for target in [[0_u64, 10, 0], [5, 5, 0], [1, 2, 7], [0, 0, 10]] {
                let mut has = [8_u64, 2, 0];
                let mut ready = has;
                let text = floor.to_string();
                let mut rounds = 0;
                while ready != target {
                    rounds += 1;
                    assert!(rounds < 100, "floor {floor}: {ready:?} never becomes {target:?}");
                    let subscription = subscription(&text, target);
                    for (has, home) in has.iter_mut().zip(["ns-a", "ns-b", "ns-c"]) {
                        *has = gets(home, &subscription, ready, Some(*has), "");
                    }
                    // Pods that are too many go at once, new ones become ready one by one.
                    for (ready, has) in ready.iter_mut().zip(has) {
                        *ready = if *ready > has { has } else { has.min(*ready + 1) };
                    }
                    let sum: u64 = ready.iter().sum();
                    assert!(sum >= floor, "floor {floor}: {ready:?} on the way to {target:?}");
                }
            }
        }
    }

    /// What a cluster said before it fell silent is no promise that its replicas are there.
    #[test]
    fn a_cluster_that_is_not_ready_holds_no_floor() {
        for (case, shares, ready, lost, expected) in [
            ("all are heard of", [2, 4, 4], [8, 4, 4], "", 2),
            ("one is not", [2, 4, 4], [8, 4, 4], "ns-c", 4),
            ("none is to have anything there", [2, 8, 0], [8, 8, 4], "ns-c", 2),
            ("the only other", [2, 8, 0], [8, 8, 0], "ns-b", 8),
            ("itself", [2, 8, 0], [8, 8, 0], "ns-a", 2),
        ] {
            let subscription = subscription("80%", shares);
            assert_eq!(
                gets("ns-a", &subscription, ready, Some(8), lost),
                expected,
                "{case}"
            );
        }
    }

    #[test]
    fn a_cluster_that_is_bound_no_more_waits_for_the_others() {
        let inventory = inventory(10);
        let mut moved = subscription("80%", [0, 10, 0]);
        moved["status"]["bindingClusters"] = json!(["ns-b/b"]);
        moved["status"]["replicas"] = json!({WEB: [10]});
        let held = |moved: &Value, inventory: Option<&Value>, ready: u64| {
            let situation = Situation {
                subscription: moved,
                inventory,
                namespace: "ns-a",
                own: &description(10),
                all: &|| reports([0, ready, 0]),
                clusters: &|home| cluster(home, ""),
            };
            stays(&situation, &[], &OwnKinds::default())
        };
        assert_eq!(
            held(&moved, Some(&inventory), 3)[0].to_string(),
            "the cluster of namespace ns-a keeps 10 replica(s) of Deployment shop/web instead of 0: 3 are \
             ready elsewhere, and min-available requires 8"
        );
        assert_eq!(held(&moved, Some(&inventory), 8), []);
        assert_eq!(held(&moved, None, 3), []);
        moved["metadata"] = json!({});
        assert_eq!(held(&moved, Some(&inventory), 3), []);
    }

    /// Under `Replication` a cluster goes when enough of what others have all of is ready there.
    #[test]
    fn whole_objects_stay_until_others_have_them() {
        for (case, text, kind, bound, ready, expected) in [
            (
                "not there yet",
                "1",
                "Deployment",
                &["ns-b/b"][..],
                0,
                Some((0, 1)),
            ),
            ("enough", "1", "Deployment", &["ns-b/b"], 1, None),
            (
                "a share of them",
                "50%",
                "Deployment",
                &["ns-b/b"],
                2,
                Some((2, 3)),
            ),
            (
                "of two",
                "50%",
                "Deployment",
                &["ns-b/b", "ns-c/c"],
                2,
                Some((4, 5)),
            ),
            ("all", "100%", "Deployment", &["ns-b/b"], 5, None),
            ("nobody takes over", "1", "Deployment", &[], 0, Some((0, 1))),
            ("nothing is declared", "0", "Deployment", &["ns-b/b"], 0, None),
            ("it may not run twice", "1", "StatefulSet", &["ns-b/b"], 0, None),
            ("no replicas", "1", "DaemonSet", &["ns-b/b"], 0, None),
        ] {
            let mut feed = json!({"apiVersion": "apps/v1", "kind": kind, "namespace": "shop", "name": "web"});
            let subscription = json!({"metadata": {"annotations": {MIN_AVAILABLE: text}},
                "spec": {"feeds": [feed.clone()]}, "status": {"bindingClusters": bound}});
            feed["metadata"] = json!({"namespace": "shop", "name": "web"});
            feed["spec"] = json!({"replicas": 5});
            let own = [Arc::new(
                json!({"spec": {"raw": [BASE64.encode(feed.to_string())]}}),
            )];
            let situation = Situation {
                subscription: &subscription,
                inventory: None,
                namespace: "ns-a",
                own: &own,
                all: &|| reports([5, ready, ready]),
                clusters: &|home| cluster(home, ""),
            };
            let held = stays(&situation, &[], &OwnKinds::default());
            let told = held.first().map(|it| (it.ready, it.floor));
            assert_eq!(told, expected, "{case}");
            assert!(held.iter().all(|it| (it.keeps, it.wanted) == (5, 0)), "{case}");
        }
    }

    /// The name of a workload, how many replicas of it a cluster is given, and how many are ready.
    type Runs<'a> = (&'a str, u64, u64);

    /// Whether a, which runs 2 of a version with 6 of `old`, stays when b alone is bound and the only feed is `listed`.
    fn is_kept(strategy: &str, kind: &str, listed: &str, ready: u64, b: Option<Runs<'_>>) -> bool {
        let (api_version, kind) = kind.rsplit_once('/').unwrap();
        let object = |name: &str, replicas: u64| json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": {"replicas": replicas}});
        let feed = |name: &str| Feed::from_object(&object(name, 0));
        let description = |home: &str, (name, given, ready): Runs<'_>| {
            let mut report = feed(name).to_value();
            report["observedStatus"] = json!({"readyReplicas": (ready > 0).then_some(ready)});
            Arc::new(
                json!({"metadata": {"namespace": home, "annotations": {VERSION: "1"}},
                "spec": {"raw": [BASE64.encode(object(name, given).to_string())]},
                "status": {"manifestStatuses": [report]}}),
            )
        };
        let mut all = vec![description("a", ("old", 2, ready))];
        all.extend(b.map(|runs| description("b", runs)));
        let mut entry = feed(listed).to_value();
        let mut subscription = json!({"metadata": {"annotations": {MIN_AVAILABLE: "100%"}},
            "spec": {"schedulingStrategy": strategy, "feeds": [entry]}, "status": {"bindingClusters": ["b/b"]}});
        if strategy == "Dividing" {
            subscription["status"]["replicas"] = json!({feed(listed).key(): [6]});
            entry["desiredReplicas"] = json!(6);
            entry["replicaJsonPath"] = json!(REPLICAS);
        }
        let inventory = json!({"spec": {"feeds": [entry]}});
        let situation = Situation {
            subscription: &subscription,
            inventory: Some(&inventory),
            namespace: "a",
            own: &all[..1],
            all: &|| all.iter().map(|it| Arc::new(Tally::of(it))).collect(),
            clusters: &|home| cluster(home, ""),
        };
        let own_kinds = OwnKinds::from_iter(["Shard.x.io=/spec/replicas".parse().unwrap()]);
        let template = json!({"template": object("old", 6)});
        !stays(&situation, &[(&feed("old"), &template)], &own_kinds).is_empty()
    }

    #[test]
    fn the_floor_holds_for_a_feed_of_an_earlier_version() {
        for (strategy, b, expected) in [
            ("Dividing", None, true),
            ("Dividing", Some(("old", 2, 2)), true),
            ("Dividing", Some(("old", 6, 5)), true),
            ("Dividing", Some(("old", 6, 6)), false),
            ("Dividing", Some(("new", 6, 0)), true),
            ("Dividing", Some(("new", 6, 6)), false),
            ("Replication", Some(("old", 2, 1)), true),
            ("Replication", Some(("old", 2, 2)), false),
        ] {
            let kept = is_kept(strategy, "apps/v1/Deployment", "new", 2, b);
            assert_eq!(kept, expected, "{strategy} {b:?}");
        }
    }

    #[test]
    fn what_may_not_run_twice_is_kept_only_if_nobody_waits_for_it() {
        for (strategy, listed, b, expected) in [
            ("Replication", "old", None, false),
            ("Replication", "old", Some(("old", 2, 0)), true),
            ("Replication", "old", Some(("old", 2, 2)), false),
            ("Dividing", "old", Some(("old", 2, 0)), false),
            ("Dividing", "new", Some(("old", 2, 0)), false),
        ] {
            let kept = is_kept(strategy, "apps/v1/StatefulSet", listed, 2, b);
            assert_eq!(kept, expected, "{strategy} {listed} {b:?}");
        }
    }

    #[test]
    fn kinds_are_waited_for_if_they_tell_readiness() {
        for (kind, here, there, expected) in [
            ("apps/v1/Deployment", 0, 0, true),
            ("batch/v1/Job", 0, 0, false),
            ("v1/ReplicationController", 2, 0, true),
            ("v1/ReplicationController", 2, 6, false),
            ("x.io/v1/Shard", 2, 0, true),
            ("x.io/v1/Shard", 0, 0, false),
        ] {
            for strategy in ["Dividing", "Replication"] {
                let kept = is_kept(strategy, kind, "old", here, Some(("old", 6, there)));
                assert_eq!(kept, expected, "{strategy} {kind} {here} {there}");
            }
        }
    }

    #[test]
    fn reads_what_is_declared() {
        for (text, expected) in [
            ("3", Some(Floor::Count(3))),
            ("0", Some(Floor::Count(0))),
            ("80%", Some(Floor::Percent(80))),
            ("100%", Some(Floor::Percent(100))),
            ("101%", None),
            ("-1", None),
            ("", None),
            ("%", None),
            ("a lot", None),
        ] {
            assert_eq!(text.parse::<Floor>().ok(), expected, "{text:?}");
        }
        let fault = Floor::fault(&subscription("x", [0; 3]));
        let fault = fault.expect("it is none").to_string();
        assert!(fault.contains(MIN_AVAILABLE) && fault.contains("\"x\"") && fault.contains("80%"));
    }
}
