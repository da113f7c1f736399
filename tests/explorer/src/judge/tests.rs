use super::*;
use crate::model::{KEEP, Namespace};

const MANIFESTS: Place = Place {
    app: App::A,
    chart: None,
};
const CHART: Place = Place {
    app: App::A,
    chart: Some(0),
};

/// A member's past, written down as steps and writes.
#[derive(Default)]
struct Trace {
    phases: Vec<Phase>,
    events: Vec<Event>,
    now: Duration,
    retention: Duration,
}

fn item(kind: Kind, place: Place) -> Item {
    let key = if kind == Kind::Namespace {
        Key::delivered_namespace()
    } else if kind == Kind::Crd {
        Key::crd()
    } else {
        Key::new(kind, Namespace::Delivered, "x")
    };
    Item::new(key, place)
}

fn object(item: &Item) -> Object {
    Object {
        key: item.key.clone(),
        uid: item.key.to_string(),
        owners: Vec::new(),
        marks: item.mark.into_iter().collect(),
        uses: item.uses.clone(),
        version: item.version,
        is_foreign: false,
        has_deadline: false,
        is_terminating: false,
    }
}

fn wanting(items: &[&Item]) -> Intent {
    Intent {
        wanted: items.iter().copied().cloned().collect(),
        ..Intent::default()
    }
}

fn using(kind: Kind, used: &[&Item]) -> Item {
    Item {
        uses: used.iter().map(|it| it.key.clone()).collect(),
        ..item(kind, MANIFESTS)
    }
}

impl Trace {
    fn delivered(items: &[&Item]) -> Self {
        let mut trace = Self::default();
        trace.step(wanting(items), items);
        trace
    }

    /// A step that creates some objects, and settles.
    fn step(&mut self, intent: Intent, created: &[&Item]) -> &mut Self {
        let step = self.phases.len() / 2;
        self.after(10);
        for is_settled in [false, true] {
            let resource_version = self.events.len() as u64;
            self.phases.push(Phase {
                step,
                is_settled,
                start: self.now,
                resource_version,
                intent: intent.clone(),
            });
            for item in created.iter().filter(|_| !is_settled) {
                self.write(object(item), false);
            }
        }
        self
    }

    fn want(&mut self, items: &[&Item]) -> &mut Self {
        self.step(wanting(items), &[])
    }

    fn after(&mut self, seconds: u64) -> &mut Self {
        self.now += Duration::from_secs(seconds);
        self
    }

    fn write(&mut self, object: Object, is_gone: bool) -> &mut Self {
        self.events.push(Event {
            resource_version: self.events.len() as u64 + 1,
            time: self.now,
            object,
            is_gone,
        });
        self
    }

    fn foreign(&mut self, item: &Item) -> &mut Self {
        self.write(
            Object {
                is_foreign: true,
                ..object(item)
            },
            false,
        )
    }

    /// Checks how a deletion would be judged now: the start of its signature, or `allowed`.
    #[track_caller]
    fn check(&mut self, item: &Item, expected: &str) -> &mut Self {
        self.write(object(item), true);
        let found = judge(&self.phases, &self.events, self.retention)
            .deletion
            .map_or("allowed".to_owned(), |it| it.signature);
        assert!(found.starts_with(expected), "{found}");
        self.events.pop();
        self
    }

    fn leftovers(&self) -> Vec<Kind> {
        judge(&self.phases, &self.events, self.retention)
            .leftovers
            .iter()
            .map(|it| it.key.kind)
            .collect()
    }
}

#[test]
fn a_wanted_object_stays_and_a_dropped_one_must_go() {
    let config = item(Kind::ConfigMap, MANIFESTS);
    let mut trace = Trace::delivered(&[&config]);
    assert_eq!(trace.check(&config, "condition 3: wanted").leftovers(), []);
    assert_eq!(
        trace.want(&[]).check(&config, "allowed").leftovers(),
        [Kind::ConfigMap]
    );
}

#[test]
fn what_is_marked_or_existed_before_is_not_ours() {
    let marked = Item {
        mark: Some(KEEP),
        ..item(Kind::ConfigMap, MANIFESTS)
    };
    let intent = Intent {
        marks: vec![(marked.key.clone(), KEEP)],
        ..Intent::default()
    };
    assert_eq!(
        Trace::delivered(&[&marked])
            .step(intent, &[])
            .check(&marked, "condition 1: marked")
            .leftovers(),
        []
    );

    let config = item(Kind::ConfigMap, CHART);
    let mut trace = Trace::delivered(&[]);
    trace
        .foreign(&config)
        .want(&[&config])
        .want(&[])
        .check(&config, "condition 1: existed before");

    let intent = Intent {
        marked_chart: Some(CHART),
        ..wanting(&[&config])
    };
    Trace::default()
        .step(intent, &[&config])
        .want(&[])
        .check(&config, "condition 1: its chart");
}

#[test]
fn a_claim_stays_while_it_is_mounted_and_its_period_begins_after_that() {
    let claim = item(Kind::Claim, MANIFESTS);
    let mut pod = using(Kind::Pod, &[&claim]);
    pod.key.namespace = Namespace::Existing;
    let mut trace = Trace {
        retention: Duration::from_secs(8),
        ..Trace::delivered(&[&claim])
    };
    assert_eq!(
        trace
            .foreign(&pod)
            .want(&[])
            .after(60)
            .check(&claim, "condition 3: in use")
            .leftovers(),
        []
    );
    trace
        .step(
            Intent {
                deleted_by_others: vec![pod.key.clone()],
                ..Intent::default()
            },
            &[],
        )
        .write(object(&pod), true);
    trace
        .after(4)
        .check(&claim, "condition 5: within the retention period");
    assert_eq!(trace.after(4).check(&claim, "allowed").leftovers(), [Kind::Claim]);
}

#[test]
fn an_operator_outlasts_its_dropped_custom_objects() {
    let (operator, widget) = (item(Kind::Deployment, MANIFESTS), item(Kind::Widget, MANIFESTS));
    let mut trace = Trace::delivered(&[&operator, &widget]);
    trace
        .want(&[])
        .check(&operator, "condition 3: may operate")
        .write(object(&widget), true)
        .check(&operator, "allowed");
}

#[test]
fn other_peoples_objects_protect_their_crd_but_not_their_namespace() {
    let (crd, namespace) = (item(Kind::Crd, MANIFESTS), item(Kind::Namespace, MANIFESTS));
    let mut trace = Trace::delivered(&[&crd, &namespace]);
    trace
        .foreign(&item(Kind::Widget, MANIFESTS))
        .want(&[&namespace])
        .check(&crd, "condition 4: contains");
    trace.want(&[]).check(&namespace, "allowed");
}

#[test]
fn an_owner_waits_for_its_retained_claim_unless_it_is_a_stateful_set() {
    for (kind, expected) in [
        (Kind::Widget, "condition 4: owns"),
        (Kind::StatefulSet, "allowed"),
    ] {
        let (owner, claim) = (item(kind, MANIFESTS), item(Kind::Claim, MANIFESTS));
        let mut trace = Trace {
            retention: Duration::from_secs(8),
            ..Trace::delivered(&[&owner])
        };
        trace.write(
            Object {
                owners: vec![owner.key.to_string()],
                ..object(&claim)
            },
            false,
        );
        trace
            .want(&[])
            .check(&owner, expected)
            .check(&claim, "condition 5: within")
            .after(8)
            .check(&owner, "allowed");
    }
}

#[test]
fn a_step_back_deletes_no_data_and_nothing_that_it_took_over() {
    let [claim, password, config, account] =
        [Kind::Claim, Kind::Secret, Kind::ConfigMap, Kind::ServiceAccount].map(|it| item(it, MANIFESTS));
    let database = using(Kind::Deployment, &[&claim, &password]);
    let revision = [&claim, &password, &database, &config, &account];
    for (cause, expected) in [
        (
            Cause::Undo,
            [
                "condition 5: data in a step back",
                "condition 5: the password",
                "condition 5: taken over",
            ],
        ),
        (Cause::ConfirmedUndo, ["allowed"; 3]),
    ] {
        let mut trace = Trace::delivered(&[&account]);
        trace.step(wanting(&revision), &revision[..4]);
        trace.step(
            Intent {
                cause,
                abandoned: wanting(&revision).wanted,
                abandoned_in_step: 1,
                ..Intent::default()
            },
            &[],
        );
        trace.check(&config, "allowed").write(object(&database), true);
        trace
            .check(&claim, expected[0])
            .check(&password, expected[1])
            .check(&account, expected[2]);
    }
}

#[test]
fn data_that_leaves_an_installed_chart_goes_only_with_a_purge() {
    let (claim, config) = (item(Kind::Claim, CHART), item(Kind::ConfigMap, CHART));
    let mut trace = Trace::delivered(&[&claim, &config]);
    assert_eq!(
        trace
            .want(&[&config])
            .check(&claim, "condition 5: left an installed chart")
            .leftovers(),
        []
    );
    trace.step(
        Intent {
            cause: Cause::Purge,
            ..wanting(&[&config])
        },
        &[],
    );
    assert_eq!(trace.check(&claim, "allowed").leftovers(), [Kind::Claim]);
}
