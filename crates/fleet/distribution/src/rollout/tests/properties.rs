//! Property tests with random events and controller crashes.

use proptest::prelude::*;

use super::*;

/// An event in a fleet.
#[derive(Debug, Clone)]
enum Step {
    Image(&'static str),
    Ready(char, bool),
    Bind(&'static str),
    Time(u64),
    Pause(bool),
    Annotate(&'static str),
    /// The controllers crash after this many writes of the next plan.
    Crash(usize),
    Reconcile,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        prop::sample::select(vec!["1", "2", "3", "bad", "bad-a", "bad-cd"]).prop_map(Step::Image),
        (prop::sample::select(vec!['a', 'c', 'd']), any::<bool>())
            .prop_map(|(name, up)| Step::Ready(name, up)),
        prop::sample::select(vec!["abcd", "abc", "bcde", "abcdef"]).prop_map(Step::Bind),
        prop::sample::select(vec![1_u64, 30, 60, 300, 1_000]).prop_map(Step::Time),
        any::<bool>().prop_map(Step::Pause),
        prop::sample::select(vec![annotations::UNDO, annotations::RETRY]).prop_map(Step::Annotate),
        (0_usize..8).prop_map(Step::Crash),
        Just(Step::Reconcile),
        Just(Step::Reconcile),
    ]
}

impl Fleet {
    /// Asserts that every referenced version can be loaded, which must hold after every write.
    fn assert_versions_stored(&self) {
        let subscription = self.subscription();
        let status = self
            .world
            .get(&rollouts::ROLLOUTS, "default", "ro")
            .map(|it| it["status"].clone());
        let status = status.unwrap_or_default();
        let named = ["targetVersion", "stableVersion"].map(|it| status[it].as_str().map(str::to_owned));
        let base_versions = self.world.list(&apps::BASES);
        let base_versions = base_versions
            .iter()
            .map(|it| meta::annotation(it, annotations::VERSION).map(str::to_owned));
        for version in named.into_iter().chain(base_versions).flatten() {
            let loaded = Version::load(&version, &subscription, &|name| self.secret(name));
            assert!(loaded.is_ok(), "{version}: {loaded:?}");
        }
    }

    /// Executes the first `limit` actions of a plan, one by one.
    fn execute(&mut self, plan: Plan, limit: usize) {
        for action in plan.actions.into_iter().take(limit) {
            if let Action::Patch {
                resource,
                target: base,
                patch,
                ..
            } = &action
                && *resource == apps::BASES
                && patch["metadata"]["annotations"]
                    .get(annotations::VERSION)
                    .is_some()
            {
                self.assert_in_order(&base.namespace, patch);
            }
            let next = Next::Done;
            self.world.apply(&Plan {
                actions: vec![action],
                next,
            });
            self.assert_versions_stored();
        }
    }

    /// Asserts that a cluster gets a new target only after all earlier waves have completed.
    fn assert_in_order(&self, namespace: &str, patch: &Value) {
        let rollout = self.rollout();
        let status = &rollout["status"];
        let version = &patch["metadata"]["annotations"][annotations::VERSION];
        if *version != status["targetVersion"] || *version == status["stableVersion"] {
            return;
        }
        assert_eq!(status["phase"], "Progressing", "{status}");
        let waves = status["waves"].as_array().unwrap();
        let started = waves.iter().filter(|it| it["startedAt"].is_string()).count();
        let earlier_completed = waves
            .iter()
            .take(started - 1)
            .all(|it| it["completedAt"].is_string());
        assert!(earlier_completed, "{status}");
        let canary = namespace == "ns-c";
        assert!(
            canary || started > 1 || waves.len() == 1,
            "{namespace} is not in the first wave: {status}"
        );
        let cluster = self
            .world
            .get(&clusters::MANAGED_CLUSTERS, namespace, &namespace[3..])
            .unwrap();
        assert_eq!(cluster["status"]["conditions"][0]["status"], "True");
    }

    /// Returns the number of clusters that have the target and are being waited for.
    fn in_flight(&self) -> usize {
        let rollout = self.rollout();
        let target = rollout["status"]["targetVersion"].as_str().unwrap_or_default();
        let bases = self.world.list(&apps::BASES);
        let waiting = bases.iter().filter(|it| {
            meta::annotation(it, annotations::VERSION) == Some(target)
                && meta::annotation(it, annotations::WAITING_SINCE).is_some()
        });
        waiting.count()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]

    /// For any events and crashes: executing a plan leaves nothing to write, referenced versions are stored, waves run
    /// in order, and all clusters end at the target or the stable version.
    #[test]
    fn always_completes_or_rolls_back(steps in proptest::collection::vec(step(), 1..30)) {
        let mut spec = three_waves();
        spec["maxConcurrent"] = json!(1);
        spec["failureThreshold"] = json!(1);
        // A wave whose only cluster has failed would hold.
        let waves = spec["waves"].as_array_mut().unwrap();
        waves.push(json!({"name": "last", "count": "100%"}));
        for wave in waves {
            wave["optional"] = json!(true);
        }
        let mut fleet = stable("abcd", &json!({}));
        fleet.join('e');
        fleet.join('f');
        fleet.set_rollout("ro", &spec);
        for step in steps {
            match step {
                Step::Image(image) => fleet.set_image(image),
                Step::Ready(name, up) => fleet.set_ready(name, up),
                Step::Bind(names) => fleet.bind(names),
                Step::Time(seconds) => fleet.pass_time(seconds),
                Step::Pause(paused) => {
                    spec["paused"] = json!(paused);
                    fleet.set_rollout("ro", &spec);
                }
                Step::Annotate(key) => fleet.annotate(key),
                Step::Crash(writes) => {
                    let plan = fleet.plan();
                    fleet.execute(plan, writes);
                }
                Step::Reconcile => {
                    let plan = fleet.plan();
                    fleet.execute(plan, usize::MAX);
                    let again = fleet.plan();
                    prop_assert!(!again.has_writes(), "{}", writes_of(&again));
                    fleet.reconcile_bases();
                    fleet.report();
                }
            }
        }
        spec["paused"] = json!(false);
        fleet.set_rollout("ro", &spec);
        "acd".chars().for_each(|name| fleet.set_ready(name, true));
        for _ in 0..12 {
            fleet.converge();
            fleet.pass_time(400);
        }
        fleet.converge();
        let status = fleet.rollout()["status"].clone();
        let phase = status["phase"].as_str().unwrap_or_default();
        let expected = match phase {
            "Complete" => &status["targetVersion"],
            "RolledBack" => &status["stableVersion"],
            other => panic!("unexpected phase {other}: {}", fleet.summary()),
        };
        for base in fleet.world.list(&apps::BASES) {
            prop_assert_eq!(meta::annotation(&base, annotations::VERSION), expected.as_str());
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3, ..ProptestConfig::default() })]

    /// The number of updating clusters never exceeds `maxConcurrent`, wherever a plan is interrupted.
    #[test]
    fn max_concurrent_holds_after_every_write(images in proptest::collection::vec(prop::sample::select(vec!["1", "2", "bad-a", "3"]), 1..4), crash in 0_usize..12) {
        let mut fleet = stable("abcdefgh", &json!({"maxConcurrent": 2, "progressDeadline": "5m"}));
        for image in images {
            fleet.set_image(image);
            for _ in 0..20 {
                let plan = fleet.plan();
                fleet.execute(plan, crash + 1);
                let is_rolling_back = fleet.summary().starts_with("Roll");
                let is_reverted = fleet.rollout()["status"]["targetVersion"] == fleet.rollout()["status"]["stableVersion"];
                prop_assert!(is_rolling_back || is_reverted || fleet.in_flight() <= 2, "{}", fleet.summary());
                fleet.reconcile_bases();
                fleet.report();
                fleet.pass_time(20);
            }
        }
    }
}
