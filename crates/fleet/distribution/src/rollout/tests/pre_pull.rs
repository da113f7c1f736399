//! Pulling in advance. The tests stand in for the controller that renders requests, and for the deployers.

use fleet_api::pre_pull::{self, Request, Workload};

use super::*;

impl Fleet {
    /// Returns a fleet that runs version `1` with `prePull`. The agents of all clusters but `old` support it.
    fn pulling(names: &str, old: &str, spec: &Value) -> Self {
        let mut spec = spec.clone();
        spec["prePull"] = json!(true);
        let mut fleet = stable(names, &spec);
        for cluster in fleet.world.list(&clusters::MANAGED_CLUSTERS) {
            let mut cluster = Value::clone(&cluster);
            if meta::name(&cluster) != old {
                cluster["status"]["features"] = json!([fleet_api::proxies::DEMAND_FEATURE]);
            }
            fleet.world.put(&clusters::MANAGED_CLUSTERS, cluster);
        }
        fleet
    }

    /// Returns the clusters that are asked to pull.
    fn asked(&mut self) -> String {
        self.converge();
        let bases = self.world.list(&apps::BASES);
        let asked = bases
            .iter()
            .filter(|it| BaseState::of(it).progress().pre_pull.is_some());
        asked.map(|it| &meta::namespace(it)[3..]).collect()
    }

    /// Reports a phase for what these clusters are asked to pull.
    fn answer(&mut self, names: &str, phase: &str) {
        self.converge();
        for namespace in names.chars().map(|it| format!("ns-{it}")) {
            let base = self.world.get(&apps::BASES, &namespace, "app-x").unwrap();
            let request = Request {
                attempt: BaseState::of(base).progress().pre_pull.unwrap().to_owned(),
                workloads: vec![Workload::default()],
                ..Request::default()
            };
            let description = self.world.get(&apps::DESCRIPTIONS, &namespace, "app-x-generic");
            let mut description = Value::clone(description.unwrap());
            meta::set_annotation(&mut description, pre_pull::REQUEST, &json!(request).to_string());
            description["status"]["prePull"] = json!({
                "request": Request::of(&description).unwrap().1, "phase": phase, "nodes": 2, "pulled": 1,
                "message": (phase != "Pulled").then_some("node x"),
            });
            self.world.put(&apps::DESCRIPTIONS, description);
        }
    }

    /// Returns the warnings of the next reconcile.
    fn warnings(&self) -> String {
        let notes = self.plan().actions.into_iter().filter_map(|action| match action {
            Action::Event { reason, note, .. } => (reason == reasons::IMAGES_NOT_PULLED).then_some(note),
            Action::Create { .. } | Action::Apply { .. } | Action::Patch { .. } | Action::Delete { .. } => {
                None
            }
        });
        notes.collect()
    }
}

#[test]
fn a_cluster_pulls_once_the_wave_before_has_started_and_is_updated_once_it_has_the_images() {
    let mut fleet = Fleet::pulling(
        "abc",
        "",
        &json!({"waves": [{"count": 1}, {"count": 1, "approval": true}]}),
    );
    fleet.set_image("2");
    assert_eq!(fleet.asked(), "ab");
    fleet.answer("a", "Pulling");
    fleet.answer("b", "Pulled");
    fleet.converge();
    fleet.pass_time(86_400);
    fleet.check("Progressing 1/3 0/3 a=1 b=1 c=1");
    assert!(fleet.condition("Progressing").ends_with("waiting for images (a)"));
    let status = fleet.rollout()["status"].clone();
    assert_eq!(
        status["pulls"],
        json!([{"cluster": "a", "nodes": 2, "pulled": 1, "message": "node x"}])
    );
    assert_eq!([0, 1, 2].map(|it| &status["waves"][it]["pulled"]), [0, 1, 0]);
    fleet.answer("a", "Pulled");
    assert_eq!(fleet.warnings(), "");
    fleet.check("Progressing 2/3 1/3 a=2 b=1 c=1");
    assert_eq!(fleet.asked(), "b");
}

#[test]
fn a_report_counts_only_for_its_version_and_attempt() {
    let mut fleet = Fleet::pulling("ab", "", &json!({"waves": [{"count": 1}]}));
    fleet.set_image("2");
    fleet.answer("b", "Failed");
    fleet.check("RolledBack 1/2 0/2 a=1 b=1");
    assert!(fleet.condition("Healthy").ends_with("b: node x"));
    assert_eq!(fleet.asked(), "");
    fleet.pass_time(1);
    fleet.annotate(annotations::RETRY);
    fleet.check("Progressing 1/2 0/2 a=1 b=1");
    fleet.answer("ab", "Pulled");
    fleet.set_image("3");
    fleet.check("Progressing 1/2 0/2 a=1 b=1");
    fleet.set_image("1");
    fleet.check("Complete 2/2 2/2 a=1 b=1");
    assert_eq!(fleet.asked(), "");
}

#[test]
fn a_stalled_pull_delays_its_cluster_only_until_the_deadline() {
    let mut fleet = Fleet::pulling("ab", "", &json!({"progressDeadline": "5m"}));
    fleet.set_image("2");
    fleet.answer("a", "Pulling");
    fleet.converge();
    fleet.pass_time(200);
    fleet.answer("a", "Stalled");
    fleet.check("Progressing 1/1 0/2 a=1 b=1");
    fleet.pass_time(100);
    fleet.check("Progressing 1/1 1/2 a=1 b=2");
    assert_eq!(fleet.plan().next, Next::RequeueAfter(Duration::from_secs(200)));
    fleet.pass_time(200);
    assert_eq!(
        fleet.warnings(),
        "updating a without all images pulled; a: node x"
    );
    for _ in 0..2 {
        fleet.reconcile_rollout();
        assert_eq!(fleet.rollout()["status"]["waves"][0]["pulled"], 1);
    }
    fleet.check("Complete 1/1 2/2 a=2 b=2");
    assert_eq!(fleet.rollout()["status"]["waves"][0]["pulled"], 2);
}

#[test]
fn a_cluster_that_has_missed_its_wave_pulls_when_it_returns() {
    let mut fleet = Fleet::pulling("ab", "", &json!({}));
    fleet.set_ready('b', false);
    fleet.set_image("2");
    fleet.answer("a", "Pulled");
    fleet.converge();
    fleet.pass_time(3_600);
    fleet.check("Complete 1/1 1/2 a=2 b=1");
    fleet.set_ready('b', true);
    fleet.check("Complete 1/1 1/2 a=2 b=1");
    fleet.answer("b", "Pulled");
    fleet.check("Complete 1/1 2/2 a=2 b=2");
}

#[test]
fn an_older_agent_is_updated_at_once_with_a_warning() {
    let mut fleet = Fleet::pulling("ab", "b", &json!({}));
    fleet.set_image("2");
    assert!(
        fleet
            .warnings()
            .ends_with("b: its agent cannot pull in advance; upgrade it")
    );
    fleet.check("Progressing 1/1 1/2 a=1 b=2");
    assert_eq!(fleet.rollout()["status"]["pulls"][0]["cluster"], "b");
}

#[test]
fn a_new_rollout_neither_pulls_nor_warns_for_what_already_runs() {
    let mut fleet = Fleet::pulling("ab", "b", &json!({}));
    fleet.world.delete(&rollouts::ROLLOUTS, "default", "ro");
    fleet.check("gone a=1 b=1");
    fleet.set_rollout("ro", &json!({"prePull": true}));
    assert_eq!(fleet.warnings(), "");
    fleet.check("Complete 1/1 2/2 a=1 b=1");
    assert_eq!(fleet.asked(), "");
}
