//! Replicas that may not run twice move the other way round than those with a floor: the cluster that gives reports
//! fewer before the one that takes gets more, so that there are never more of them than are wanted. What the
//! scheduler does not divide neither begins nor grows while a cluster that is bound no more may run it.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use api::stateful;
use serde_json::Value;

use crate::division::{Division, Share};
use crate::feed::Feed;
use crate::moves::{self, REPLICAS, Situation, Tally, by_home, delivered};

/// Why a cluster does not get its share yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delayed {
    /// Whose.
    pub feed: Feed,
    /// The dedicated namespace of the cluster.
    pub namespace: String,
    /// How many it gets now.
    pub gets: u64,
    /// How many it is to have.
    pub wanted: u64,
    /// How many may still run elsewhere.
    pub elsewhere: u64,
}

impl fmt::Display for Delayed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            feed,
            namespace,
            gets,
            wanted,
            elsewhere,
        } = self;
        write!(
            f,
            "the cluster of namespace {namespace} gets {gets} replica(s) of {feed} instead of {wanted}, \
             while {elsewhere} may still be running elsewhere"
        )
    }
}

/// What a cluster gets while others may still run what it is to take over. `going` are the feeds with their templates;
/// those that are delayed and have no share are not to be delivered at all.
pub fn delay(
    situation: &Situation<'_>,
    going: &[(&Feed, &Value)],
    mut division: Division,
) -> (Division, Vec<Delayed>) {
    let shares: &mut [Share] = match &mut division {
        Division::Shares(shares) => shares,
        Division::Whole => &mut [],
        Division::Unknown { .. } => return (division, Vec::new()),
    };
    let mut delayed = Vec::new();
    for (feed, template) in going {
        let object = &template["template"];
        if !is_stateful(situation.inventory, feed, object) {
            continue;
        }
        if let Some(share) = shares.iter_mut().find(|it| it.feed.is_same(feed)) {
            if let Some(delay) = of_feed(situation, share) {
                share.replicas = delay.gets;
                delayed.push(delay);
            }
        } else if !situation.own.iter().any(|it| moves::brings(it, feed)) {
            let wanted = object.pointer(REPLICAS).and_then(Value::as_u64).unwrap_or(1);
            delayed.extend(after_unbound(situation, feed, REPLICAS, (0, wanted)));
        }
    }
    (division, delayed)
}

fn is_stateful(inventory: Option<&Value>, feed: &Feed, object: &Value) -> bool {
    stateful::is_stateful_object(object) || inventory.is_some_and(|it| stateful::is_stateful_feed(it, feed))
}

/// How many replicas of a feed a cluster may run; an object that names no number is one.
fn copies(tally: &Tally, feed: &Feed, path: &str) -> u64 {
    let is_one = tally.asks_for(feed, path).is_none() && moves::object(tally.description(), feed).is_some();
    tally.may_run(feed, path).max(u64::from(is_one))
}

/// The cluster stays at what it `gets` while one that is bound no more may run a feed.
fn after_unbound(
    situation: &Situation<'_>,
    feed: &Feed,
    path: &str,
    (gets, wanted): (u64, u64),
) -> Option<Delayed> {
    let bound: BTreeSet<&str> = situation.bound().collect();
    let all = (situation.all)();
    let unbound = all
        .iter()
        .filter(|it| !bound.contains(it.home()) && situation.may_run(it.home()));
    let elsewhere = unbound
        .map(|it| copies(it, feed, path))
        .fold(0, u64::saturating_add);
    (elsewhere > 0).then(|| Delayed {
        feed: feed.clone(),
        namespace: situation.namespace.to_owned(),
        gets,
        wanted,
        elsewhere,
    })
}

/// What a Description may still let its cluster run that others are to take over, and that may not run twice. As long as it
/// is there, they wait.
pub fn left(inventory: Option<&Value>, description: &Arc<Value>) -> Option<Feed> {
    let tally = Tally::of(description);
    let entries = inventory.and_then(|it| it["spec"]["feeds"].as_array());
    moves::objects(description).find_map(|object| {
        let feed = Feed::from_object(&object);
        let entry = entries
            .into_iter()
            .flatten()
            .find(|it| Feed::from_value(it).is_same(&feed));
        let path = entry
            .and_then(|it| it["replicaJsonPath"].as_str())
            .unwrap_or(REPLICAS);
        (is_stateful(inventory, &feed, &object) && copies(&tally, &feed, path) > 0).then_some(feed)
    })
}

/// Free replicas go to those that lack some, in the order of the binding: so every cluster's look comes to the same.
fn of_feed(situation: &Situation<'_>, share: &Share) -> Option<Delayed> {
    let Share {
        feed,
        path,
        replicas: wanted,
    } = share;
    let has = delivered(situation.own, feed, path).unwrap_or(0);
    if has >= *wanted {
        return None;
    }
    let shares = moves::shares(situation.subscription, feed).filter(|it| !it.is_empty());
    let Some((desired, shares)) = situation.desired(feed).zip(shares) else {
        return after_unbound(situation, feed, path, (has, *wanted));
    };
    let all = (situation.all)();
    let of = by_home(&all);
    let given = |home: &str| {
        let mut tallies = of.get(home).into_iter().flatten();
        tallies.find_map(|it| it.delivers(feed, path)).unwrap_or(0)
    };
    let taken = |but: Option<&str>| {
        let others = of.iter().filter(|(home, _)| Some(**home) != but);
        let running = others.map(|(home, tallies)| {
            let runs = tallies.iter().map(|it| it.may_run(feed, path)).max().unwrap_or(0);
            if runs > 0 && situation.may_run(home) {
                runs
            } else {
                0
            }
        });
        running.fold(0, u64::saturating_add)
    };
    let mut free = desired.saturating_sub(taken(None));
    for (home, wanted) in shares {
        let has = given(home);
        let gives = wanted.saturating_sub(has).min(free);
        free -= gives;
        if home == situation.namespace {
            let gets = has + gives;
            return (gets < wanted).then(|| Delayed {
                feed: feed.clone(),
                namespace: home.to_owned(),
                gets,
                wanted,
                elsewhere: taken(Some(home)),
            });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use api::annotations::{FENCED, STATEFUL};
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;
    use machinery::meta;
    use serde_json::json;

    use super::*;
    use crate::division;

    const KINDS: [&str; 2] = ["StatefulSet", "Deployment"];

    fn feed(kind: &str) -> Value {
        json!({"apiVersion": "apps/v1", "kind": kind, "namespace": "shop", "name": "db"})
    }

    /// What a cluster was given and says that it runs; nothing without a Description.
    type State = Option<(u64, u64)>;

    fn description((home, state): (&str, &State), kind: &str) -> Option<Arc<Value>> {
        let (given, runs) = (*state)?;
        let mut object = feed(kind);
        object["metadata"] = json!({"namespace": "shop", "name": "db"});
        object["spec"] = json!({"replicas": given});
        let mut report = feed(kind);
        report["observedStatus"] = json!({"replicas": runs});
        Some(Arc::new(
            json!({"metadata": {"namespace": home}, "spec": {"raw": [BASE64.encode(object.to_string())]},
            "status": {"manifestStatuses": [report]}}),
        ))
    }

    /// What each of three clusters gets.
    fn gets(
        kind: &str,
        listed: bool,
        desired: u64,
        shares: [u64; 3],
        states: &[State; 3],
        lost: &str,
    ) -> [u64; 3] {
        let key = format!("apps/v1/{kind}/shop/db");
        let mut entry = feed(kind);
        entry["desiredReplicas"] = json!(desired);
        entry["replicaJsonPath"] = json!("/spec/replicas");
        let mut inventory = json!({"metadata": {}, "spec": {"feeds": [entry]}});
        if listed {
            meta::set_annotation(&mut inventory, STATEFUL, &key);
        }
        let subscription = json!({"spec": {"schedulingStrategy": "Dividing"}, "status":
            {"bindingClusters": ["a/a", "b/b", "c/c"], "replicas": {key: shares}}});
        let homes = ["a", "b", "c"];
        let descriptions: Vec<_> = homes
            .into_iter()
            .zip(states)
            .filter_map(|it| description(it, kind))
            .collect();
        let clusters = |home: &str| {
            let fenced = json!({FENCED: (home == lost).to_string()});
            vec![Arc::new(json!({"metadata": {"labels": fenced}}))]
        };
        homes.map(|home| {
            let division = division::of(Some(&subscription), Some(&inventory), home);
            let own = descriptions.iter().filter(|it| meta::namespace(it) == home);
            let own: Vec<_> = own.cloned().collect();
            let situation = Situation {
                subscription: &subscription,
                inventory: Some(&inventory),
                namespace: home,
                own: &own,
                all: &|| descriptions.iter().map(|it| Arc::new(Tally::of(it))).collect(),
                clusters: &clusters,
            };
            let going = [(&Feed::from_value(&feed(kind)), &Value::Null)];
            let (Division::Shares(shares), _) = delay(&situation, &going, division) else {
                panic!("it is divided")
            };
            shares[0].replicas
        })
    }

    #[test]
    fn takes_what_others_no_longer_run() {
        let none = None;
        for (case, shares, states, lost, expected) in [
            ("first placement", [3, 3, 4], [none; 3], "", [3, 3, 4]),
            (
                "nothing changes",
                [5, 5, 0],
                [Some((5, 5)), Some((5, 5)), none],
                "",
                [5, 5, 0],
            ),
            (
                "the giver has not heard",
                [2, 8, 0],
                [Some((5, 5)), Some((5, 5)), none],
                "",
                [2, 5, 0],
            ),
            (
                "the giver was told",
                [2, 8, 0],
                [Some((2, 5)), Some((5, 5)), none],
                "",
                [2, 5, 0],
            ),
            (
                "the giver has begun",
                [2, 8, 0],
                [Some((2, 4)), Some((5, 5)), none],
                "",
                [2, 6, 0],
            ),
            (
                "the giver is done",
                [2, 8, 0],
                [Some((2, 2)), Some((5, 5)), none],
                "",
                [2, 8, 0],
            ),
            (
                "two take",
                [0, 6, 4],
                [Some((0, 6)), Some((4, 4)), none],
                "",
                [0, 4, 0],
            ),
            (
                "the first takes first",
                [0, 6, 4],
                [Some((0, 3)), Some((4, 4)), none],
                "",
                [0, 6, 1],
            ),
            (
                "what was taken is taken",
                [0, 6, 4],
                [Some((0, 3)), Some((6, 4)), none],
                "",
                [0, 6, 1],
            ),
            (
                "a cluster that is lost",
                [0, 10, 0],
                [Some((5, 5)), Some((5, 5)), none],
                "a",
                [0, 10, 0],
            ),
        ] {
            let got = gets("StatefulSet", false, 10, shares, &states, lost);
            assert_eq!(got, expected, "{case}");
        }
        let states = [Some((5, 5)), Some((5, 5)), None];
        for (kind, listed, expected) in [
            ("Deployment", false, 8),
            ("Deployment", true, 5),
            ("StatefulSet", false, 5),
        ] {
            let got = gets(kind, listed, 10, [2, 8, 0], &states, "");
            assert_eq!(got, [2, expected, 0], "{kind} {listed}");
        }
    }

    /// However a move is carried out step by step, there are never more than are wanted, and it comes to its end.
    #[test]
    fn a_move_never_runs_anything_twice() {
        for kind in KINDS {
            for target in [[0_u64, 10, 0], [5, 5, 0], [1, 2, 7], [0, 0, 10]] {
                let mut states: [State; 3] = [Some((8, 8)), Some((2, 2)), None];
                let mut rounds = 0;
                while states.map(|it| it.unwrap_or_default()) != target.map(|n| (n, n)) {
                    rounds += 1;
                    assert!(rounds < 100, "{states:?} never becomes {target:?}");
                    // All look at the same, and all of them act.
                    let wanted = gets(kind, true, 10, target, &states, "");
                    for (state, wanted) in states.iter_mut().zip(wanted) {
                        let (_, runs) = state.unwrap_or_default();
                        // What is too much ends one by one, what is new begins at once.
                        let runs = if runs > wanted { runs - 1 } else { wanted };
                        *state = Some((wanted, runs));
                    }
                    let sum: u64 = states.iter().flatten().map(|(_, runs)| runs).sum();
                    assert!(sum <= 10, "{states:?} on the way to {target:?}");
                }
            }
        }
    }

    #[test]
    fn says_why_a_share_is_late() {
        let delayed = Delayed {
            feed: Feed::from_value(&feed("StatefulSet")),
            namespace: "ns-b".into(),
            gets: 5,
            wanted: 8,
            elsewhere: 5,
        };
        assert_eq!(
            delayed.to_string(),
            "the cluster of namespace ns-b gets 5 replica(s) of StatefulSet shop/db instead of 8, while 5 may still be running elsewhere"
        );
    }

    #[test]
    fn what_the_scheduler_does_not_divide_waits_for_clusters_that_are_bound_no_more() {
        let (set, runs) = ("StatefulSet", Some((2, 2)));
        // How it is with a, what a and b have, b's part of a feed of an earlier version, and what b is held at.
        for (case, kind, states, part, expected) in [
            ("unbound", set, [runs, None], None, Some(0)),
            ("unbound", set, [runs, runs], None, None),
            ("unbound", set, [runs, runs], Some(4), Some(2)),
            ("unbound", set, [Some((0, 0)), None], None, None),
            ("unbound", set, [None, None], None, None),
            ("unbound", "Deployment", [runs, None], None, None),
            ("bound", set, [runs, None], None, None),
            ("fenced", set, [runs, None], None, None),
            ("fenced", set, [runs, runs], Some(4), None),
            ("deleted", set, [runs, None], None, None),
        ] {
            let [a, b] = [("a", &states[0]), ("b", &states[1])].map(|it| description(it, kind));
            let bound = ["b/b", if case == "bound" { "a/a" } else { "c/c" }];
            let cluster = Arc::new(json!({"metadata": {"labels": {FENCED: (case == "fenced").to_string()}}}));
            let situation = Situation {
                subscription: &json!({"status": {"bindingClusters": bound}}),
                inventory: None,
                namespace: "b",
                own: b.as_slice(),
                all: &|| a.iter().chain(&b).map(|it| Arc::new(Tally::of(it))).collect(),
                clusters: &|_| {
                    (case != "deleted")
                        .then(|| Arc::clone(&cluster))
                        .into_iter()
                        .collect()
                },
            };
            let (db, template) = (Feed::from_value(&feed(kind)), json!({"template": feed(kind)}));
            let share = |replicas| Share {
                feed: db.clone(),
                path: REPLICAS.into(),
                replicas,
            };
            let division = part.map_or(Division::Whole, |it| Division::Shares(vec![share(it)]));
            let (_, delayed) = delay(&situation, &[(&db, &template)], division);
            assert_eq!(
                delayed.first().map(|it| it.gets),
                expected,
                "{case} {kind} {states:?}"
            );
        }
    }

    #[test]
    fn a_description_is_needed_while_it_may_run_what_may_not_run_twice() {
        for (kind, says, replicas, expected) in [
            ("StatefulSet", "", Some(2), true),
            ("StatefulSet", "", None, true),
            ("StatefulSet", "", Some(0), false),
            ("Deployment", "", Some(2), false),
            ("DaemonSet", "true", None, true),
        ] {
            let object = json!({"apiVersion": "apps/v1", "kind": kind,
            "metadata": {"name": "db", "annotations": {STATEFUL: says}}, "spec": {"replicas": replicas}});
            let description = Arc::new(json!({"spec": {"raw": [BASE64.encode(object.to_string())]}}));
            assert_eq!(left(None, &description).is_some(), expected, "{object}");
        }
    }
}
