use std::collections::BTreeSet;

use fleet_api::apps::SUBSCRIPTIONS;
use fleet_api::kubernetes::SECRETS;
use fleet_api::revisions::{CURRENT, REVISIONS};
use serde_json::json;

use super::*;
use crate::action::{Action, Plan};
use crate::feed::Feed;
use crate::world::World;

const RESERVED: &str = "reserved";

/// A Subscription with the ConfigMaps `a` and `b`, of which only the first ever changes.
struct App {
    world: World,
    value: String,
    overrides: Vec<Value>,
    globalizations: Vec<Arc<Value>>,
    rollout_versions: Option<Vec<String>>,
    is_deliverable: bool,
}

fn config_map(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "n", "name": name, "uid": name}, "data": {"v": value}})
}

impl App {
    fn new() -> Self {
        let mut world = World::default();
        let feeds = ["a", "b"].map(|it| Feed::from_object(&config_map(it, "")).to_value());
        world.put(
            &SUBSCRIPTIONS,
            json!({"metadata": {"namespace": "n", "name": "app"}, "spec": {"feeds": feeds}}),
        );
        Self {
            world,
            value: "1".into(),
            overrides: Vec::new(),
            globalizations: Vec::new(),
            rollout_versions: None,
            is_deliverable: true,
        }
    }

    fn subscription(&self) -> Arc<Value> {
        self.world.list(&SUBSCRIPTIONS).remove(0)
    }

    fn secret(&self, name: &str) -> Option<Arc<Value>> {
        self.world.get(&SECRETS, RESERVED, name).cloned()
    }

    fn history(&self) -> Vec<Entry> {
        history(&self.world.list(&REVISIONS), &self.world.list(&SECRETS))
    }

    fn current(&self) -> Snapshot {
        let manifest = |name: &str| {
            let template = config_map(name, if name == "a" { &self.value } else { "same" });
            json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "Manifest", "template": template})
        };
        let version = Version::current(
            &self.subscription(),
            &|it| Some(Arc::new(manifest(&it.name))),
            &self.globalizations,
        );
        Snapshot {
            content: Content::new(
                &self.subscription(),
                ["a", "b"].map(manifest).into(),
                Vec::new(),
                self.overrides.clone(),
            ),
            version: self.is_deliverable.then_some(version.unwrap()),
        }
    }

    fn writes(&self) -> Vec<Action> {
        let recording = record::plan(&record::View {
            subscription: &self.subscription(),
            history: &self.history(),
            current: &self.current(),
            origin: None,
            writer: &|feed| Some(format!("writer-{}", feed.name)),
            rollout_versions: self.rollout_versions.as_deref(),
            secrets: &|name| self.secret(name),
            reserved_namespace: RESERVED,
            now: "2027-01-01T00:00:00Z".parse().unwrap(),
        });
        let create = |resource: machinery::ApiResource| {
            move |object| Action::Create {
                resource: resource.clone(),
                object,
            }
        };
        let secrets = recording.secrets.into_iter().map(create(SECRETS));
        secrets
            .chain(recording.records.into_iter().map(create(REVISIONS)))
            .chain(recording.actions)
            .collect()
    }

    fn record(&mut self, value: &str) {
        self.value = value.to_owned();
        self.world.apply(&Plan::from_iter(self.writes()));
        assert_eq!(self.writes(), [], "a second plan writes nothing");
    }

    fn numbers(&self) -> Vec<u64> {
        self.history().iter().map(|it| it.spec.number).collect()
    }

    fn load(&self, number: u64) -> Snapshot {
        let entry = self
            .history()
            .into_iter()
            .find(|it| it.spec.number == number)
            .unwrap();
        Snapshot::load(&entry.spec, &self.subscription(), &|it| self.secret(it)).unwrap()
    }

    /// Stores the content with this value as a command of an earlier release did, and returns its version.
    fn store_standalone(&mut self, number: u64, value: &str) -> Version {
        self.value = value.to_owned();
        let Snapshot { mut content, version } = self.current();
        content.other_overrides = None;
        let spec = RevisionSpec {
            number,
            commit: Some(format!("main@{value}: s (a)")),
            ..RevisionSpec::default()
        };
        self.world.put(
            &SECRETS,
            standalone::secret(&self.subscription(), &spec, &content),
        );
        version.unwrap()
    }

    fn store_version(&mut self, version: &Version) -> String {
        for secret in version
            .secrets(RESERVED, &self.subscription(), &|it| self.secret(it).is_some())
            .unwrap()
        {
            self.world.put(&SECRETS, secret);
        }
        version.name().to_owned()
    }
}

#[test]
fn revisions_share_pieces_with_each_other_and_with_their_versions() {
    let mut app = App::new();
    app.record("1");
    // Two templates, and the indexes of the content and the version.
    assert_eq!(app.world.list(&SECRETS).len(), 4);
    app.record("2");
    assert_eq!(app.world.list(&SECRETS).len(), 7);
    let second = app.history().remove(1).spec;
    assert_eq!(
        (second.changes, second.author),
        (
            vec!["changed ConfigMap n/a".to_owned()],
            Some("writer-a".to_owned())
        )
    );
    assert_eq!(
        app.history()[0].spec.author.as_deref(),
        Some("writer-a, writer-b")
    );
    assert_eq!(app.load(2), app.current());
    assert_eq!(meta::annotation(&app.subscription(), CURRENT), Some("2"));
    let names = record::secret_names(&app.subscription(), &app.history(), &|it| app.secret(it));
    assert_eq!(
        names,
        Some(
            app.world
                .list(&SECRETS)
                .iter()
                .map(|it| meta::name(it).to_owned())
                .collect()
        )
    );
}

#[test]
fn a_crash_after_any_write_leaves_whole_revisions_and_no_second_one() {
    for done in 0.. {
        let mut app = App::new();
        app.record("1");
        app.value = "2".into();
        let writes = app.writes();
        app.world
            .apply(&Plan::from_iter(writes.iter().take(done).cloned()));
        let values = Vec::from_iter(
            app.numbers()
                .into_iter()
                .map(|it| app.load(it).content.templates[0]["data"]["v"].clone()),
        );
        assert!(values == ["1"] || values == ["1", "2"], "{values:?}");
        app.record("2");
        assert_eq!(app.numbers(), [1, 2]);
        if done == writes.len() {
            break;
        }
    }
}

#[test]
fn an_interrupted_plan_still_deletes_the_oldest_revision() {
    for done in 0.. {
        let mut app = App::new();
        (1..=10).for_each(|it| app.record(&it.to_string()));
        app.value = "11".into();
        let writes = app.writes();
        app.world
            .apply(&Plan::from_iter(writes.iter().take(done).cloned()));
        app.record("11");
        assert_eq!(app.numbers(), Vec::from_iter(2..=11), "after {done} writes");
        if done == writes.len() {
            break;
        }
    }
}

#[test]
fn any_override_makes_a_revision_and_only_the_applications_own_change_its_content() {
    let mut app = App::new();
    app.record("1");
    app.overrides = vec![
        json!({"apiVersion": "apps.tombolo.io/v1alpha1", "kind": "Override", "metadata": {"namespace": "n", "name": "own"}}),
    ];
    app.record("1");
    let feed = Feed::from_object(&config_map("a", "")).to_value();
    app.globalizations = vec![Arc::new(
        json!({"kind": "Globalization", "metadata": {"name": "other"}, "spec": {"feed": feed}}),
    )];
    app.record("1");
    let all = app.history();
    assert_eq!(
        [&all[1].spec.changes, &all[2].spec.changes],
        [&["added Override n/own"], &["added Globalization other"]]
    );
    assert_eq!(
        [all[1].has_content_of(&all[0]), all[2].has_content_of(&all[1])],
        [false, true]
    );
}

#[test]
fn content_that_cannot_be_delivered_yet_gets_its_version_later() {
    let mut app = App::new();
    for is_deliverable in [false, true, false, true] {
        app.is_deliverable = is_deliverable;
        app.record("1");
    }
    assert_eq!(app.numbers(), [1]);
    assert_eq!(app.load(1), app.current());
}

#[test]
fn ten_revisions_are_kept_and_those_of_a_rollout() {
    let mut app = App::new();
    app.store_standalone(1, "0");
    app.record("2");
    app.rollout_versions = Some(vec![app.history()[1].spec.version.clone().unwrap()]);
    (3..=14).for_each(|it| app.record(&it.to_string()));
    assert_eq!(app.numbers(), [2, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14]);
}

#[test]
fn both_released_formats_enter_the_history_under_their_numbers() {
    let mut app = App::new();
    let versions = Vec::from_iter((1..=10).map(|it| app.store_standalone(it, &it.to_string())));
    let names = Vec::from_iter(versions[7..].iter().map(|it| app.store_version(it)));
    app.rollout_versions = Some(names.clone());
    app.record("10");
    assert_eq!(app.numbers(), Vec::from_iter(1..=10));
    let adopted = app
        .history()
        .into_iter()
        .filter_map(|it| Some((it.spec.name().to_string(), it.spec.version?)));
    let expected = (8..)
        .zip(names)
        .map(|(number, name)| (format!("revision {number} (main@{number})"), name));
    assert_eq!(Vec::from_iter(adopted), Vec::from_iter(expected));
    assert_eq!(
        app.load(9).content.other_overrides,
        None,
        "an undo leaves the Overrides that were not recorded"
    );
}

#[test]
fn a_version_without_an_earlier_entry_gets_a_number_before_the_current_one() {
    let mut app = App::new();
    let stable = app.current().version.unwrap();
    app.rollout_versions = Some(vec![app.store_version(&stable)]);
    app.store_standalone(1, "2");
    app.record("2");
    let all = app.history();
    assert_eq!(all[1].spec.version.as_deref(), Some(stable.name()));
    assert_eq!(all[2].spec.name().to_string(), "revision 3 (main@2)");
    assert_eq!(BTreeSet::from_iter(app.numbers()), [1, 2, 3].into());
}

#[test]
fn a_long_list_of_changes_keeps_its_images_and_its_count() {
    let mut changes = Vec::from_iter((0..300).map(|it| format!("added ConfigMap {it}")));
    changes.push("changed Deployment web (nginx:2)".to_owned());
    abbreviate(&mut changes, MAX_CHANGES);
    abbreviate(&mut changes, 3);
    assert_eq!(
        changes,
        [
            "changed Deployment web (nginx:2)",
            "added ConfigMap 0",
            "299 more"
        ]
    );
}
