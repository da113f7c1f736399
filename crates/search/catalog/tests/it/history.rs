//! Tests of recording, querying and trimming history.

use std::time::Duration;

use catalog::{Catalog, Change, History, HistoryContext, HistoryEntry, Retention, SyncPhase};
use clock::Env;
use jiff::{SignedDuration, Timestamp};
use query::{Grant, Period, Query};
use serde_json::{Value, json};

use crate::harness::{batch, delete, key_of, object, put, query, stream};

pub(crate) const ALL_TIME: Period = Period {
    since: 0,
    before: i64::MAX,
    with_status: false,
    after: None,
};
const WITH_STATUS: Period = Period {
    with_status: true,
    ..ALL_TIME
};
/// Retention limits high enough that nothing is trimmed.
const GENEROUS_RETENTION: Retention = Retention {
    age: Duration::from_hours(24),
    bytes: 1 << 30,
};

fn history_context(phase: SyncPhase) -> HistoryContext {
    HistoryContext {
        rules_fingerprint: "rules".into(),
        phase,
        is_partial: false,
    }
}

/// Writes to `CLUSTER/RESOURCE`.
async fn write_with_context(
    catalog: &dyn Catalog,
    stream_path: &str,
    context: HistoryContext,
    changes: Vec<Change>,
) {
    let (cluster, resource) = stream_path.split_once('/').unwrap();
    let mut batch = batch(cluster, resource, changes);
    batch.history = Some(context);
    catalog.write(batch).await.unwrap();
}

async fn write(catalog: &dyn Catalog, stream_path: &str, phase: SyncPhase, changes: Vec<Change>) {
    write_with_context(catalog, stream_path, history_context(phase), changes).await;
}

fn put_in_web(name: &str, rest: Value) -> Change {
    put(&object("web", name, rest))
}

/// Reads and concatenates all pages.
async fn read(catalog: &dyn Catalog, query: &Query, mut period: Period) -> History {
    let mut entries = Vec::new();
    loop {
        let mut page = catalog.history(query, &period).await.unwrap();
        assert!(page.entries.len() <= query.limit.unwrap_or(usize::MAX));
        entries.append(&mut page.entries);
        let Some(token) = page.continue_token.take() else {
            return History { entries, ..page };
        };
        let parameters = [("changedSince".into(), "1h".into()), ("continue".into(), token)];
        period.after = Period::parse(&parameters, Env::system().now())
            .unwrap()
            .unwrap()
            .after;
    }
}

fn describe(history: &History) -> String {
    let line = |entry: &HistoryEntry| {
        let (_, name) = key_of(entry.new.as_ref().or(entry.old.as_ref()).unwrap());
        format!("{} {name}", entry.action)
    };
    Vec::from_iter(history.entries.iter().map(line)).join(", ")
}

async fn changes(catalog: &dyn Catalog, url: &str, period: Period) -> String {
    describe(&read(catalog, &query(url), period).await)
}

/// Returns the clusters whose history was dropped, and asserts that no history is left.
async fn dropped_clusters(catalog: &dyn Catalog) -> Vec<String> {
    let history = read(catalog, &query(""), ALL_TIME).await;
    assert!(
        history.entries.is_empty() && history.started_at.is_empty(),
        "{history:?}"
    );
    history
        .dropped_at
        .into_keys()
        .map(|stream| stream.cluster)
        .collect()
}

async fn trim(catalog: &dyn Catalog, retention: Retention, now: Timestamp) -> usize {
    let mut steps = 1;
    while catalog.trim_history(retention, now).await.unwrap() {
        steps += 1;
    }
    steps
}

pub(crate) async fn records_changes_but_no_first_sync_or_removal(catalog: &dyn Catalog) {
    let version = |uid: &str, spec: &str| json!({"metadata": {"uid": uid}, "spec": spec});
    let first = ["x", "y", "z"].map(|name| put_in_web(name, version(name, "1")));
    write(catalog, "a/pods", SyncPhase::Listing, first[..2].into()).await;
    assert_eq!(read(catalog, &query(""), ALL_TIME).await, History::default());
    write(catalog, "a/pods", SyncPhase::Listed, first[2..].into()).await;
    assert_eq!(changes(catalog, "", ALL_TIME).await, "");

    let live = [
        put_in_web("n", version("n", "1")),
        put_in_web("n", version("n", "\0")),
        delete("web", "n"),
    ];
    // Another cluster's first sync may share the commit.
    tokio::join!(
        write(catalog, "a/pods", SyncPhase::Watching, live[..1].into()),
        write(catalog, "b/pods", SyncPhase::Listed, first.to_vec()),
        write(catalog, "a/pods", SyncPhase::Watching, live[1..].into()),
    );
    let watched = read(catalog, &query(""), ALL_TIME).await;
    assert_eq!(describe(&watched), "Created n, Changed n, Deleted n");
    let spec = |json: &Option<bytes::Bytes>| {
        json.as_ref()
            .map(|it| serde_json::from_slice::<Value>(it).unwrap()["spec"].take())
    };
    let specs = Vec::from_iter(watched.entries.iter().map(|it| [spec(&it.old), spec(&it.new)]));
    assert_eq!(json!(specs), json!([[null, "1"], ["1", "\0"], ["\0", null]]));
    assert!(watched.entries.iter().all(|it| it.earliest_at == it.noticed_at));

    let relisted = vec![
        first[0].clone(),
        put_in_web("y", version("other", "1")),
        delete("web", "z"),
    ];
    write(catalog, "a/pods", SyncPhase::Listing, relisted).await;
    let history = read(catalog, &query(""), ALL_TIME).await;
    assert_eq!(
        describe(&history),
        "Created n, Changed n, Deleted n, Recreated y, Deleted z"
    );
    let late = &history.entries[3];
    assert!((history.started_at[&stream("a", "pods")]..late.noticed_at).contains(&late.earliest_at));
    // A change detected late belongs to every period that it may have happened in.
    let before = |before| Period { before, ..ALL_TIME };
    assert_eq!(
        changes(catalog, "q=name:z", before(late.earliest_at + 1)).await,
        "Deleted z"
    );
    assert_eq!(changes(catalog, "q=name:z", before(late.earliest_at)).await, "");
    let since = |since| Period { since, ..ALL_TIME };
    assert_eq!(
        changes(catalog, "", since(late.noticed_at)).await,
        "Recreated y, Deleted z"
    );
    assert_eq!(changes(catalog, "", since(late.noticed_at + 1)).await, "");

    let partial = HistoryContext {
        is_partial: true,
        ..history_context(SyncPhase::Watching)
    };
    write_with_context(
        catalog,
        "b/pods",
        partial,
        vec![live[0].clone(), delete("web", "x")],
    )
    .await;
    catalog.remove_stream(&stream("a", "pods")).await.unwrap();
    assert_eq!(changes(catalog, "", ALL_TIME).await, "Appeared n, Disappeared x");

    // New rules may prune fields that earlier entries contain.
    let write_with_new_rules = async |phase: SyncPhase, change: Change| {
        let context = HistoryContext {
            rules_fingerprint: "other".into(),
            ..history_context(phase)
        };
        write_with_context(catalog, "b/pods", context, vec![change]).await;
    };
    write_with_new_rules(SyncPhase::Listing, put_in_web("y", json!({}))).await;
    assert_eq!(dropped_clusters(catalog).await, ["a", "b"]);
    write_with_new_rules(SyncPhase::Listed, delete("web", "z")).await;
    write_with_new_rules(SyncPhase::Watching, delete("web", "y")).await;
    // The ended recordings no longer count towards the size.
    let small = Retention {
        bytes: 700,
        ..GENEROUS_RETENTION
    };
    trim(catalog, small, Env::system().now()).await;
    let restarted = read(catalog, &query(""), ALL_TIME).await;
    assert_eq!((&*describe(&restarted), restarted.trimmed_at), ("Deleted y", 0));
    assert!(restarted.started_at[&stream("b", "pods")] > late.noticed_at);

    catalog.write(batch("b", "pods", [])).await.unwrap();
    assert_eq!(dropped_clusters(catalog).await, ["a", "b"]);
    let age = Duration::ZERO;
    trim(
        catalog,
        Retention {
            age,
            ..GENEROUS_RETENTION
        },
        Timestamp::MAX,
    )
    .await;
    assert_eq!(read(catalog, &query(""), ALL_TIME).await, History::default());
}

pub(crate) async fn separates_content_from_status_and_heartbeats(catalog: &dyn Catalog) {
    let versions = |n: i64| {
        let lease = |spec| json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": spec});
        let replica_set = |is_owned: bool, status| {
            let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "1", "controller": is_owned});
            json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"ownerReferences": [owner]}, "status": status})
        };
        let objects = [
            ("observed", json!({"status": {"observedGeneration": n}})),
            ("counted", replica_set(true, json!({"replicas": n}))),
            (
                "failed",
                replica_set(true, json!({"conditions": [{"reason": n}]})),
            ),
            ("bare", replica_set(false, json!({"replicas": n}))),
            ("version", json!({"metadata": {"managedFields": [n]}})),
            ("renewed", lease(json!({"renewTime": n}))),
            (
                "beat",
                json!({"status": {"conditions": [{"lastHeartbeatTime": n}]}}),
            ),
            (
                "status",
                json!({"metadata": {"generation": n}, "status": {"phase": n}}),
            ),
            ("elected", lease(json!({"renewTime": n, "holderIdentity": n}))),
            ("both", json!({"spec": {"renewTime": n}, "status": {"phase": n}})),
            ("label", json!({"metadata": {"labels": {"n": n.to_string()}}})),
            ("pruned", json!({"metadata": {"generation": n}})),
            (
                "secret",
                json!({"apiVersion": "v1", "kind": "Secret", "data": {"key": ""}}),
            ),
        ];
        Vec::from(objects.map(|(name, mut rest)| {
            rest["metadata"]["resourceVersion"] = n.to_string().into();
            put_in_web(name, rest)
        }))
    };
    write(catalog, "a/things", SyncPhase::Listed, versions(1)).await;
    write(catalog, "a/things", SyncPhase::Watching, versions(2)).await;
    let content = "Changed elected, Changed both, Changed label, Changed pruned, Changed secret";
    assert_eq!(changes(catalog, "", ALL_TIME).await, content);
    assert_eq!(
        changes(catalog, "", WITH_STATUS).await,
        format!("Changed failed, Changed bare, Changed status, {content}")
    );
}

pub(crate) async fn filters_and_pages_history(catalog: &dyn Catalog) {
    let pod = |namespace, name, image: &str| {
        put(&object(
            namespace,
            name,
            json!({"kind": "Pod", "spec": {"containers": [{"image": image}]}}),
        ))
    };
    for stream_path in ["a/pods", "b/pods", "a/events"] {
        write(
            catalog,
            stream_path,
            SyncPhase::Listed,
            vec![pod("web", "old", "nginx:1")],
        )
        .await;
    }
    write(
        catalog,
        "a/pods",
        SyncPhase::Watching,
        vec![pod("web", "old", "redis"), pod("db", "new", "mysql")],
    )
    .await;
    write(catalog, "b/pods", SyncPhase::Watching, vec![delete("web", "old")]).await;
    write(
        catalog,
        "a/events",
        SyncPhase::Watching,
        vec![put_in_web("event", json!({}))],
    )
    .await;
    for (terms, expected) in [
        ("", "Changed old, Created new, Deleted old"),
        ("image:nginx", "Changed old, Deleted old"),
        ("image:redis", "Changed old"),
        ("image:redis image:nginx", ""),
        ("cluster:b", "Deleted old"),
        ("-ns:web", "Created new"),
        ("name:o* -cluster:b", "Changed old"),
        ("cluster:b OR ns:db", "Created new, Deleted old"),
        ("kind:events", "Created event"),
        (
            "kind:events,pods cluster:a",
            "Changed old, Created new, Created event",
        ),
    ] {
        for limit in [1, 2, 500] {
            let url = format!("q={terms}&limit={limit}");
            assert_eq!(changes(catalog, &url, ALL_TIME).await, expected, "{url}");
        }
    }
    let mut granted = query("limit=1");
    granted.grants = Some(vec![Grant {
        clusters: vec!["a".into()],
        namespaces: Some(vec!["db".into()]),
        ..Grant::default()
    }]);
    assert_eq!(describe(&read(catalog, &granted, ALL_TIME).await), "Created new");
}

pub(crate) async fn trims_each_class_by_size_and_by_age(catalog: &dyn Catalog) {
    for stream_path in ["a/pods", "a/events"] {
        write(catalog, stream_path, SyncPhase::Listed, Vec::new()).await;
    }
    write(
        catalog,
        "a/pods",
        SyncPhase::Watching,
        vec![put_in_web("real", json!({}))],
    )
    .await;
    let statuses = (0..50).map(|n| put_in_web("real", json!({"status": n})));
    write(catalog, "a/pods", SyncPhase::Watching, statuses.collect()).await;
    let events = (0..2_100).map(|n| put_in_web(&format!("e{n}"), json!({})));
    write(catalog, "a/events", SyncPhase::Watching, events.collect()).await;
    // The last Event is beyond the scan limit of one page.
    let last = "q=kind:events (name:e2099 OR label:absent)";
    assert_eq!(changes(catalog, last, ALL_TIME).await, "Created e2099");

    let now = Env::system().now();
    assert!(
        trim(
            catalog,
            Retention {
                bytes: 10_000,
                ..GENEROUS_RETENTION
            },
            now
        )
        .await
            > 3
    );
    let retained = read(catalog, &query(""), ALL_TIME).await;
    assert_eq!((&*describe(&retained), retained.trimmed_at), ("Created real", 0));
    let retained = read(catalog, &query(""), WITH_STATUS).await;
    assert!(
        (2..10).contains(&retained.entries.len()) && retained.trimmed_at > 0,
        "{retained:?}"
    );
    let events = changes(catalog, "q=kind:events", ALL_TIME).await;
    assert_eq!(events, "Created e2097, Created e2098, Created e2099");

    let hour = Retention {
        age: Duration::from_hours(1),
        ..GENEROUS_RETENTION
    };
    for clock_error_hours in [24 * 365, -24 * 365 * 50] {
        trim(catalog, hour, now + SignedDuration::from_hours(clock_error_hours)).await;
    }
    assert_eq!(changes(catalog, "", ALL_TIME).await, "Created real");
    for (minutes, expected) in [(50, "Created real"), (61, "")] {
        for _ in 0..12 {
            trim(catalog, hour, now + SignedDuration::from_mins(minutes)).await;
        }
        let retained = read(catalog, &query(""), ALL_TIME).await;
        assert_eq!(
            (&*describe(&retained), retained.trimmed_at > 0),
            (expected, expected.is_empty())
        );
    }
}
