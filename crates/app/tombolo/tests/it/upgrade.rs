//! Opens the data directory of a released hub, which `tests/data/make-hub.sh` has made.

use e2e::Up;
use e2e::cli::{eventually, expect};
use fleet_api::kubernetes::{CONFIG_MAPS, JOBS, PERSISTENT_VOLUME_CLAIMS};
use machinery::meta;
use serde_json::Value;

use super::bench;
use super::revisions::{await_history, await_object, await_value, write};

const HISTORIES: &[u8] = include_bytes!("../data/hub-5eb59f08.tar.gz");
const APPLICATIONS: &[u8] = include_bytes!("../data/hub-05a4b817.tar.gz");
const ROOTS: &[u8] = include_bytes!("../data/hub-58d5a8c7.tar.gz");
const DROPS: &[u8] = include_bytes!("../data/hub-57f6d2f3.tar.gz");

fn start(archive: &[u8]) -> Up {
    let folder = tempfile::tempdir().unwrap();
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(archive));
    archive.unpack(folder.path().join("data")).unwrap();
    // Search would connect before the agents renew their expired tokens, and the hub would cache those for 30 s.
    let flags = [
        "--members",
        "2",
        "--without",
        "search",
        "--log",
        "warn,deployer=info",
    ];
    Up::start_in(&bench(), folder, &flags)
}

#[test]
fn a_released_hub_keeps_its_histories_and_its_rollout_and_applies_nothing_again() {
    let up = start(HISTORIES);
    await_history(&up, "web", &[1, 2, 3]);
    await_history(&up, "shop", &[1, 2]);
    for name in ["web", "api"] {
        let observed = format!("get subscription {name} -o jsonpath=[{{.status.observedRevision}}]");
        eventually(&up, &observed, 0, &[if name == "web" { "[3]" } else { "[1]" }]);
    }
    eventually(
        &up,
        "status",
        0,
        &[
            "4/4 available",
            "revision 2 is in wave second",
            "waiting for approval",
        ],
    );
    let log = up.process.output();
    assert!(!log.contains("object applied"), "{log}");
    // The Descriptions of `web` and of the first wave are the only ones that were ever edited.
    let generations = expect(
        &up,
        "get descriptions -A -o jsonpath={..metadata.generation}",
        0,
        &[],
    );
    let count = |rewritten: bool| {
        generations
            .split_whitespace()
            .filter(|it| (*it != "1") == rewritten)
            .count()
    };
    assert_eq!((count(false), count(true)), (3, 2), "{generations}");

    let approvals = "get rollout shop -o jsonpath={.status.wave}:{.status.waves[0].approvedAt}";
    expect(&up, approvals, 0, &["2/2:20"]);
    await_value(&up, "shop", ["2", "1"]);
    expect(&up, "rollout approve shop", 0, &["revision 2 for wave second"]);
    await_value(&up, "shop", ["2", "2"]);
    expect(&up, "rollout status shop", 0, &["Complete"]);
    expect(&up, "rollout undo shop", 0, &[]);
    eventually(
        &up,
        "status shop",
        0,
        &["rolled back from revision 2 to revision 1", "RolledBack   1"],
    );
    await_value(&up, "shop", ["1", "1"]);

    // The hand-written Subscription follows, and the Override that no revision has recorded stays.
    expect(
        &up,
        "rollout undo web",
        0,
        &["rolled back to revision 2", "Override default/by-hand"],
    );
    await_value(&up, "web", ["2", "2"]);
    expect(&up, "render web --cluster member-1", 0, &["by: hand"]);
    await_history(&up, "web", &[1, 2, 3, 4]);

    write(&up, "common.yaml", &[super::revisions::settings("common", "api")]);
    expect(
        &up,
        "apply -f common.yaml --subscription api --prune=false",
        0,
        &[],
    );
    await_value(&up, "common", ["same", "api"]);
}

#[test]
fn released_revisions_copies_attachments_and_payloads_open_and_nothing_is_deleted_or_run_again() {
    let up = start(APPLICATIONS);
    let job = |condition: fn(&Value) -> bool| {
        await_object(&up, "member-1", &JOBS, ("default", "migrate"), condition)
    };
    let claim = || {
        await_object(
            &up,
            "member-1",
            &PERSISTENT_VOLUME_CLAIMS,
            ("default", "data"),
            Value::is_object,
        )
    };
    let before = [job(Value::is_object), claim()];
    eventually(
        &up,
        "get mcls -A -o jsonpath={..agentVersion}",
        0,
        &[&format!("tombolo/{0} tombolo/{0}", env!("CARGO_PKG_VERSION"))],
    );
    eventually(&up, "status", 0, &["2/2 ready", "3/3 available"]);
    await_history(&up, "large", &[1, 2]);
    await_value(&up, "common", ["large", "other"]);
    expect(&up, "render sites --cluster member-2", 0, &["v: member-2"]);
    expect(&up, "render large --cluster member-1", 0, &["0004"]);
    let log = up.process.output();
    assert!(!log.contains("object applied"), "{log}");

    // The cluster has run the first revision, so its Job is not due.
    expect(&up, "rollout undo large", 0, &["rolled back to revision 1"]);
    await_object(&up, "member-1", &CONFIG_MAPS, ("default", "version"), |it| {
        it["data"]["v"] == "1"
    });
    eventually(&up, "status", 0, &["3/3 available"]);
    assert_eq!(
        [job(Value::is_object), claim()].each_ref().map(meta::uid),
        before.each_ref().map(meta::uid)
    );
}

#[test]
fn a_released_root_opens_with_its_index_its_retained_data_and_the_hubs_identity() {
    let up = start(ROOTS);
    let claim = |member| {
        await_object(
            &up,
            member,
            &PERSISTENT_VOLUME_CLAIMS,
            ("default", "data"),
            |claim| meta::has_finalizer(claim, "kubernetes.io/pvc-protection"),
        )
    };
    let before = ["member-1", "member-2"].map(claim);
    let deadline = meta::annotation(&before[0], "apps.tombolo.io/retained-until").unwrap();
    let versions = format!("tombolo/{0} tombolo/{0}", env!("CARGO_PKG_VERSION"));
    eventually(&up, "get mcls -A -o jsonpath={..agentVersion}", 0, &[&versions]);
    eventually(
        &up,
        "get subscriptions -o jsonpath={..completedReleases}",
        0,
        &["2 2"],
    );
    eventually(&up, "get mcls -A -o jsonpath={..retainedData}", 0, &[deadline]);
    expect(&up, "render fleet.shop --cluster member-2", 0, &["0014"]);
    expect(
        &up,
        "backup --identity identity.yaml",
        0,
        &["identity 0b4c0c602950d9fa", "recovers 2 of 2"],
    );
    let log = up.process.output();
    assert!(!log.contains("object applied"), "{log}");
    assert_eq!(["member-1", "member-2"].map(claim), before);

    // The first revision wants the claim again.
    expect(&up, "rollout undo fleet.shop", 0, &["rolled back to revision 1"]);
    await_value(&up, "version", ["1", "1"]);
    let is_wanted = |it: &Value| meta::annotation(it, "apps.tombolo.io/retained-until").is_none();
    let after = await_object(
        &up,
        "member-1",
        &PERSISTENT_VOLUME_CLAIMS,
        ("default", "data"),
        is_wanted,
    );
    assert_eq!(meta::uid(&after), meta::uid(&before[0]));
}

#[test]
fn a_released_drop_waits_for_its_receiver_and_a_released_exclusion_holds() {
    let up = start(DROPS);
    let map = |name: &str, condition: fn(&Value) -> bool| {
        await_object(&up, "member-1", &CONFIG_MAPS, ("default", name), condition)
    };
    let versions = format!("tombolo/{0} tombolo/{0}", env!("CARGO_PKG_VERSION"));
    eventually(&up, "get mcls -A -o jsonpath={..agentVersion}", 0, &[&versions]);
    eventually(
        &up,
        "status old",
        0,
        &["member-1, member-2: ConfigMap default/dropped stays until default/new is rolled out"],
    );
    eventually(&up, "status fleet", 1, &["3/3 available"]);
    let [moved, legacy, ..] =
        ["moved", "legacy", "dropped", "shop", "old", "new"].map(|it| map(it, |it| it["data"]["v"] == "1"));
    let log = up.process.output();
    assert!(!log.contains("object applied"), "{log}");

    expect(&up, "rollout approve new", 0, &["revision 2"]);
    map("dropped", Value::is_null);
    assert_eq!(
        meta::uid(&map("moved", |it| it["data"]["v"] == "2")),
        meta::uid(&moved)
    );

    // Deleting the root deletes only what it does not exclude.
    expect(&up, "delete source fleet", 0, &["deleted"]);
    map("shop", Value::is_null);
    assert_eq!(meta::uid(&map("legacy", Value::is_object)), meta::uid(&legacy));
}
