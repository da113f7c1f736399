//! The [order](fleet_api::run) of one Description's objects and releases: whose turn it is, and what the next waits for. Pure.

use std::collections::{BTreeMap, BTreeSet};

use distribution::status::{self, jobs};
use fleet_api::annotations::APPLIED_HASH;
use fleet_api::apps::Description;
use fleet_api::cause::{Cause, Message, Reason};
use fleet_api::feed::Feed;
use fleet_api::run::{Marks, Phase, Position, When};
use fleet_api::{reasons, secret};
use machinery::conditions::condition;
use serde_json::Value;

use crate::desired::Desired;
use crate::plan::ObjectId;
use crate::{finished, outcome, run};

/// What is applied at once. Within a step, the Jobs that run for each revision start when the rest is applied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn {
    pub(crate) position: Position,
    starts_jobs: bool,
}

impl Turn {
    /// Begins together with the last main step.
    pub(crate) const PRUNE: Self = Self {
        position: Position {
            phase: Phase::Main,
            step: i32::MAX,
        },
        starts_jobs: true,
    };

    pub(crate) fn start_of(position: Position) -> Self {
        Self {
            position,
            starts_jobs: false,
        }
    }
}

/// An object or release that keeps the steps after its own waiting.
#[derive(Debug)]
pub(crate) struct Obstacle {
    pub(crate) position: Position,
    cause: Cause,
    pub(crate) has_failed: bool,
}

impl Obstacle {
    fn new(position: Position, feed: Feed, state: &str, has_failed: bool) -> Self {
        Self {
            position,
            cause: Cause::about(feed, Reason::Unavailable(state.to_owned())),
            has_failed,
        }
    }

    /// Returns its cause, which names the step that waits.
    pub(crate) fn cause(&self, waiting: Option<Position>) -> Cause {
        let mut cause = self.cause.clone();
        if let (Reason::Unavailable(text) | Reason::Other(text), Some(step)) = (&mut cause.reason, waiting) {
            *text = format!("{text}, so {step} waits");
        }
        cause
    }
}

/// The turns of a Description.
pub(crate) struct Schedule<'a> {
    /// The objects that may need a write. All others have no marks.
    objects: &'a [&'a Desired],
    /// The Helm Description whose releases take part.
    helm: Option<&'a Value>,
    /// The positions of the objects with marks. `None` is outside the order.
    positions: BTreeMap<&'a ObjectId, Option<Position>>,
    /// The turns of those objects, and of what they need.
    turns: BTreeMap<&'a ObjectId, Turn>,
    sequence: BTreeSet<Turn>,
}

impl<'a> Schedule<'a> {
    pub(crate) fn new(
        objects: &'a [&'a Desired],
        helm: Option<&'a Value>,
        is_skipped: impl Fn(&ObjectId) -> bool,
    ) -> Self {
        let (mut positions, mut turns) = (BTreeMap::new(), BTreeMap::new());
        for Desired { id, object, .. } in objects.iter().copied() {
            let marks = Marks::of(object);
            if !marks.is_empty() {
                let position = marks.position().filter(|_| !is_skipped(id));
                let starts_jobs = When::of(object).is_some();
                positions.insert(id, position);
                turns.extend(position.map(|position| {
                    (
                        id,
                        Turn {
                            position,
                            starts_jobs,
                        },
                    )
                }));
            }
        }
        let releases = helm.into_iter().flat_map(charts).map(|it| Turn::start_of(it.1));
        let sequence = turns
            .values()
            .copied()
            .chain(releases)
            .chain([Turn::default()])
            .collect();
        let mut schedule = Self {
            objects,
            helm,
            positions,
            turns,
            sequence,
        };
        if schedule.has_order() {
            schedule.advance_dependencies();
        }
        schedule
    }

    pub(crate) fn has_order(&self) -> bool {
        self.sequence.len() > 1
    }

    /// Returns whether there is more to the order than its phases.
    pub(crate) fn has_steps(&self) -> bool {
        self.sequence.iter().any(|it| it.position.step != 0)
    }

    /// Moves objects to the first step that needs them. They still have to be available only at their own position.
    fn advance_dependencies(&mut self) {
        let (objects, first) = (self.objects, self.sequence.first().copied().unwrap_or_default());
        for desired in objects {
            match self.positions.get(&desired.id).copied() {
                None if run::AMBIENT_KINDS.contains(&&*desired.id.kind.kind) => {
                    self.advance(&desired.id, first.position)
                }
                Some(Some(position))
                    if position < Position::default() && desired.object["spec"]["template"].is_object() =>
                {
                    for id in self.needs(desired) {
                        self.advance(id, position);
                    }
                }
                Some(_) | None => {}
            }
        }
        // Nothing can precede its Namespace or CRD, whatever their marks say.
        for Desired { id, object, .. } in objects.iter().copied() {
            let is_namespace = id.is("", "Namespace");
            if is_namespace || id.is("apiextensions.k8s.io", "CustomResourceDefinition") {
                let contains = |it: &&&Desired| {
                    if is_namespace {
                        it.id.key.namespace == id.key.name
                    } else {
                        object["spec"]["group"] == it.id.kind.group
                            && object["spec"]["names"]["kind"] == it.id.kind.kind
                    }
                };
                if let Some(turn) = objects
                    .iter()
                    .filter(contains)
                    .filter_map(|it| self.turn(&it.id))
                    .min()
                {
                    self.advance(id, turn.position);
                }
            }
        }
    }

    fn advance(&mut self, id: &'a ObjectId, position: Position) {
        let turn = self.turns.entry(id).or_default();
        *turn = Turn::start_of(position).min(*turn);
        self.sequence.insert(*turn);
    }

    /// Returns the objects without marks that a Job or workload needs.
    pub(crate) fn needs(&self, desired: &Desired) -> Vec<&'a ObjectId> {
        let mut needs = run::needs(desired, self.objects);
        needs.retain(|it| !self.positions.contains_key(it));
        needs
    }

    fn position(&self, id: &ObjectId) -> Option<Position> {
        self.positions
            .get(id)
            .copied()
            .unwrap_or(Some(Position::default()))
    }

    /// Returns when an object is applied, or `None` for a skipped or `failure` Job.
    pub(crate) fn turn(&self, id: &ObjectId) -> Option<Turn> {
        self.position(id)
            .map(|_| self.turns.get(id).copied().unwrap_or_default())
    }

    pub(crate) fn next(&self, reached: Option<Turn>) -> Option<Turn> {
        self.sequence.iter().copied().find(|it| Some(*it) > reached)
    }

    /// Returns how far a Description has come once a turn begins.
    pub(crate) fn begin(&self, turn: Turn) -> Turn {
        if self.next(Some(turn)).is_none_or(|it| it > Turn::PRUNE) {
            turn.max(Turn::PRUNE)
        } else {
            turn
        }
    }

    /// Returns what is not done at the positions up to `reached`, failures first. `preview` is the Description with the
    /// current state of its objects.
    pub(crate) fn obstacles(&self, preview: &Value, reached: Turn) -> Vec<Obstacle> {
        let mut found = Vec::new();
        for desired in self.objects.iter().filter(|it| is_unfinished(it, preview)) {
            // An `after` Job may test an ordinary Job that is still running.
            if reached < Turn::PRUNE || self.positions.contains_key(&desired.id) {
                let obstacle =
                    |position| Obstacle::new(position, desired.id.to_feed(), "must complete first", false);
                found.extend(self.position(&desired.id).map(obstacle));
            }
        }
        for it in status::unavailable_objects(preview) {
            let position = self.position(&ObjectId::from_feed(&it.feed));
            found.extend(position.map(|position| Obstacle::new(position, it.feed, &it.state, it.has_failed)));
        }
        found.extend(self.helm.into_iter().flat_map(unavailable_releases));
        found.retain(|it| it.position <= reached.position);
        found.sort_by_key(|it| (!it.has_failed, it.position));
        found
    }
}

/// Returns whether an object is a Job, or a Pod that does not restart, and has yet to complete.
fn is_unfinished(desired: &Desired, preview: &Value) -> bool {
    if !finished::runs_once(&desired.id) {
        return false;
    }
    let status = outcome::last_seen(preview, &desired.id).unwrap_or_default();
    if desired.id.is("", "Pod") {
        let ends = desired.object["spec"]["restartPolicy"]
            .as_str()
            .is_some_and(|it| it != "Always");
        return ends && status["phase"] != "Succeeded" && status["phase"] != "Failed";
    }
    !jobs::is_done(status) || When::of(&desired.object).is_some() && status[APPLIED_HASH] != desired.hash
}

/// Returns the charts of a Helm Description, with their positions.
pub(crate) fn charts(helm: &Value) -> impl Iterator<Item = (Feed, Position)> {
    let spec = Description::view(helm).spec();
    spec.charts().iter().zip(spec.chart_raw()).map(|(chart, raw)| {
        let object = secret::decode(raw).and_then(|it| serde_json::from_slice(&it).ok());
        (
            chart.feed(),
            Marks::of(&object.unwrap_or_default())
                .position()
                .unwrap_or_default(),
        )
    })
}

fn unavailable_releases(helm: &Value) -> Vec<Obstacle> {
    let (view, unavailable) = (Description::view(helm), status::unavailable_objects(helm));
    let causes = match Message::of_description(helm) {
        Some(Message::Causes(causes)) if view.is_observed() => causes,
        Some(_) | None => Vec::new(),
    };
    let has_helm_failed =
        condition(helm, reasons::APPLIED).is_some_and(|it| it["reason"] == reasons::HELM_RELEASE_FAILURE);
    let judge = |(feed, position): (Feed, Position)| {
        if let Some(index) = causes.iter().position(|it| it.object.as_ref() == Some(&feed)) {
            // The condition's reason is that of the first cause.
            return Some(Obstacle {
                position,
                cause: causes[index].clone(),
                has_failed: has_helm_failed && index == 0,
            });
        }
        if !view.is_observed()
            || !view
                .status()
                .manifest_statuses()
                .iter()
                .any(|it| it.feed() == feed)
        {
            return Some(Obstacle::new(position, feed, "is not deployed", false));
        }
        let found = unavailable.iter().find(|it| it.feed == feed)?;
        Some(Obstacle::new(position, feed, &found.state, found.has_failed))
    };
    charts(helm).filter_map(judge).collect()
}

#[test]
fn dependencies_go_with_the_first_step_that_needs_them() {
    use fleet_api::run::{RUN, STEP};
    use serde_json::json;
    let volumes = ["guessed", "marked"].map(|it| json!({"configMap": {"name": it}}));
    let spec = json!({"template": {"spec": {"volumes": volumes}}});
    let crd = json!({"group": "example.com", "names": {"kind": "Store"}});
    let objects = [
        ("v1", "Namespace", "shop", json!({STEP: "-1"}), json!({})),
        (
            "apiextensions.k8s.io/v1",
            "CustomResourceDefinition",
            "stores",
            json!({}),
            crd,
        ),
        (
            "example.com/v1",
            "Store",
            "store",
            json!({RUN: "before", STEP: "-1"}),
            json!({}),
        ),
        ("batch/v1", "Job", "migrate", json!({RUN: "before"}), spec),
        ("v1", "ConfigMap", "guessed", json!({}), json!({})),
        ("v1", "ConfigMap", "marked", json!({STEP: "2"}), json!({})),
        ("v1", "ConfigMap", "other", json!({}), json!({})),
        (
            "batch/v1",
            "Job",
            "smoke",
            json!({RUN: "after", STEP: "-5"}),
            json!({}),
        ),
        ("batch/v1", "Job", "alert", json!({RUN: "failure"}), json!({})),
    ]
    .map(|(api, kind, name, annotations, spec)| {
        let metadata = json!({"namespace": "shop", "name": name, "annotations": annotations});
        let object = json!({"apiVersion": api, "kind": kind, "metadata": metadata, "spec": spec});
        Desired::new(object, &k8s_client::ObjectKey::new("edge", "app"))
    });
    let objects = objects.each_ref();
    for (skipped, expected) in [
        ("", "shop stores store|guessed|migrate||other|marked|smoke"),
        ("migrate", "shop stores store||guessed other|marked|smoke"),
    ] {
        let schedule = Schedule::new(&objects, None, |it| it.key.name == skipped);
        let turns = schedule.sequence.iter().map(|turn| {
            let due = objects.iter().filter(|it| schedule.turn(&it.id) == Some(*turn));
            Vec::from_iter(due.map(|it| &*it.id.key.name)).join(" ")
        });
        assert_eq!(Vec::from_iter(turns).join("|"), expected);
    }
}
