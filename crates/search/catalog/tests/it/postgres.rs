//! PostgreSQL-specific tests: several writers, logins, TLS, outages.

use catalog::{Batch, Error, SCHEMA_VERSION};
use clock::SplitMix;
use serde_json::{Value, json};

use crate::harness::{ObjectsByKey, Server, await_health, batch, object, open, put, replay, stored_objects};
use crate::writes::{cursor, random_batch};

#[tokio::test]
async fn a_watch_misses_no_concurrent_write() {
    let Some(server) = Server::shared_postgres() else {
        return;
    };
    check_concurrent_writers(&server).await;
}

pub(crate) async fn check_concurrent_writers(server: &Server) {
    let config = server.database("writers").await;
    // The writers also race to create the schema.
    let catalogs = futures::future::join_all([(); 4].map(|()| open(&config))).await;
    let (watcher, writers) = catalogs.split_first().unwrap();
    let start = *watcher.sequence().borrow();
    let writing = writers.iter().zip(1..).map(async |(writer, seed)| {
        let (mut random, mut changes) = (SplitMix::new(seed), 0);
        for _ in 0..40 {
            let written = writer.write(random_batch(&mut random)).await.unwrap();
            changes += written.added + written.updated + written.deleted;
        }
        changes
    });
    let mut replayed = ObjectsByKey::new();
    let watching = async {
        let mut after = start;
        while after < start + 200 {
            after = replay(&**watcher, &mut replayed, after, after + 1).await;
        }
        after
    };
    let (changes, after) = tokio::join!(futures::future::join_all(writing), watching);
    replay(
        &**watcher,
        &mut replayed,
        after,
        start + changes.iter().sum::<u64>(),
    )
    .await;
    assert_eq!(replayed, stored_objects(&**watcher).await);
}

#[tokio::test]
async fn a_crash_rolls_back_the_batch_and_the_catalog_recovers() {
    let Some(server) = Server::start(|_| ()) else {
        return;
    };
    let catalog = open(&server.database("crash").await).await;
    let batch_at_version = |n: u32| Batch {
        cursor: Some(cursor(&n.to_string())),
        ..batch(
            "a",
            "nodes",
            ["a", "b"].map(|name| put(&object("", name, json!({"n": n})))),
        )
    };
    catalog.write(batch_at_version(1)).await.unwrap();
    let (mut before, start) = (stored_objects(&*catalog).await, *catalog.sequence().borrow());

    // Stall the batch at its journal insert, after it has written its cursor.
    let raw_client = server.client("crash").await;
    raw_client
        .batch_execute("BEGIN; LOCK search_journal")
        .await
        .unwrap();
    let crash = async {
        while raw_client
            .query("SELECT FROM pg_locks WHERE NOT granted", &[])
            .await
            .unwrap()
            .is_empty()
        {}
        assert!(server.run("crash").status.success());
    };
    let (failed, ()) = tokio::join!(catalog.write(batch_at_version(2)), crash);
    assert!(matches!(failed, Err(Error::Unavailable(_))), "{failed:?}");
    assert!(matches!(catalog.streams(None).await, Err(Error::Unavailable(_))));

    assert!(server.run("up").status.success());
    assert_eq!(stored_objects(&*catalog).await, before);
    assert_eq!(catalog.streams(None).await.unwrap()[0].1, cursor("1"));
    // One more attempt may fail on a connection of the old server.
    let retried = match catalog.write(batch_at_version(2)).await {
        Err(_) => catalog.write(batch_at_version(2)).await,
        written => written,
    };
    assert_eq!(retried.unwrap().updated, 2);
    replay(&*catalog, &mut before, start, start + 2).await;
    assert_eq!(before, stored_objects(&*catalog).await);
}

#[tokio::test]
async fn recovers_from_a_read_only_server_and_from_a_database_that_was_created_again() {
    let Some(server) = Server::shared_postgres() else {
        return;
    };
    let catalog = open(&server.database("replaced").await).await;
    let admin = server.client("postgres").await;
    let run = async |text: &str| admin.batch_execute(text).await.unwrap();
    let first = Batch {
        cursor: Some(cursor("1")),
        ..batch("a", "pods", [])
    };
    // Each of the writer's two connections may be stale.
    let write = async |batch: &Batch| {
        for _ in 0..2 {
            drop(catalog.write(batch.clone()).await);
        }
        catalog.write(batch.clone()).await
    };

    // Existing connections keep this setting, which simulates connections to a demoted primary.
    run("ALTER DATABASE replaced SET default_transaction_read_only = on").await;
    run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'replaced'").await;
    await_health(&*catalog, |health| *health == Err(Error::ReadOnly)).await;
    assert_eq!(write(&first).await, Err(Error::ReadOnly));
    run("ALTER DATABASE replaced RESET default_transaction_read_only").await;
    write(&first).await.unwrap();
    await_health(&*catalog, Result::is_ok).await;

    run("DROP DATABASE replaced WITH (FORCE)").await;
    await_health(&*catalog, |health| matches!(health, Err(Error::Unavailable(_)))).await;
    server.database("replaced").await;
    await_health(&*catalog, Result::is_ok).await;
    let next = Batch {
        expected_cursor: Some(cursor("1")),
        ..first.clone()
    };
    assert_eq!(write(&next).await, Err(Error::Diverged));
    write(&first).await.unwrap();
    assert_eq!(catalog.streams(None).await.unwrap().len(), 1);
}

#[tokio::test]
async fn opens_version_1_and_refuses_a_newer_one() {
    let Some(server) = Server::shared_postgres() else {
        return;
    };
    let config = server.database("fixture").await;
    server
        .client("fixture")
        .await
        .batch_execute(include_str!("../data/postgres-1.sql"))
        .await
        .unwrap();
    let catalog = open(&config).await;
    crate::sqlite::check_fixture(&*catalog).await;
    let raw_client = server.client("fixture").await;
    let view = "SELECT name FROM resources WHERE object @> '{\"metadata\":{\"labels\":{\"app\":\"web\"}}}' AND created_at = '2022-03-04Z'";
    assert_eq!(
        raw_client.query_one(view, &[]).await.unwrap().get::<_, &str>(0),
        "web"
    );
    raw_client
        .batch_execute("UPDATE search_state SET version = 99")
        .await
        .unwrap();
    let newer = Error::UnsupportedSchema {
        found: 99,
        supported: SCHEMA_VERSION,
    };
    assert_eq!(catalog.write(batch("a", "pods", [])).await.unwrap_err(), newer);
    assert_eq!(
        catalog::open(&config, clock::Env::system()).await.unwrap_err(),
        newer
    );
}

#[tokio::test]
async fn leaves_clusterpedias_table_alone() {
    let Some(server) = Server::shared_postgres() else {
        return;
    };
    let config = server.database("clusterpedia").await;
    let raw_client = server.client("clusterpedia").await;
    raw_client
        .batch_execute("CREATE TABLE resources (name text); INSERT INTO resources VALUES ('legacy')")
        .await
        .unwrap();
    crate::lists::evaluates_where_sql(&*open(&config).await).await;
    assert_eq!(
        raw_client
            .query_one("SELECT name FROM resources", &[])
            .await
            .unwrap()
            .get::<_, &str>(0),
        "legacy"
    );
}

#[tokio::test]
async fn a_slow_query_times_out() {
    let Some(server) = Server::shared_postgres() else {
        return;
    };
    server.database("slow").await;
    crate::sqlite::check_timeout(&*open(&server.config("slow", &json!({"queryTimeout": "1ms"}))).await).await;
}

#[tokio::test]
async fn checks_logins_and_certificates() {
    let certificate = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (server_certificate, files) = (certificate(), tempfile::tempdir().unwrap());
    let (trusted_ca, other_ca) = (files.path().join("right.crt"), files.path().join("wrong.crt"));
    std::fs::write(&trusted_ca, server_certificate.cert.pem()).unwrap();
    std::fs::write(&other_ca, certificate().cert.pem()).unwrap();
    let Some(server) = Server::start(|folder| {
        std::fs::write(folder.join("server.crt"), server_certificate.cert.pem()).unwrap();
        std::fs::write(
            folder.join("server.key"),
            server_certificate.signing_key.serialize_pem(),
        )
        .unwrap();
    }) else {
        return;
    };
    let cases: [(Value, &str); 9] = [
        (json!({"sslMode": "require"}), "Ok"),
        (
            json!({"sslMode": "verify-ca", "sslRootCertFile": trusted_ca}),
            "Ok",
        ),
        (
            json!({"sslMode": "verify-full", "sslRootCertFile": trusted_ca, "host": "localhost"}),
            "Ok",
        ),
        (
            json!({"sslMode": "verify-full", "sslRootCertFile": trusted_ca}),
            "not valid for name",
        ),
        (
            json!({"sslMode": "require", "sslRootCertFile": other_ca}),
            "invalid peer certificate",
        ),
        (
            json!({"sslMode": "verify-ca", "sslRootCertFile": files.path().join("absent")}),
            "Config(\"sslRootCertFile",
        ),
        (
            json!({"password": "hunter2"}),
            "Config(\"PostgreSQL error: password authentication failed",
        ),
        (
            json!({"database": "absent"}),
            "Config(\"PostgreSQL error: database",
        ),
        (
            json!({"params": {"search_path": "absent"}}),
            "Config(\"PostgreSQL error: no schema",
        ),
    ];
    for (overrides, expected) in cases {
        let debug_text = format!(
            "{:?}",
            catalog::open(&server.config("postgres", &overrides), clock::Env::system()).await
        );
        assert!(
            debug_text.contains(expected) && !debug_text.contains("hunter2"),
            "{overrides}: {debug_text}"
        );
    }
}

#[tokio::test]
async fn waiting_batches_share_a_commit() {
    let Some(server) = Server::shared_postgres() else {
        return;
    };
    let catalog = open(&server.database("shared").await).await;
    let write = |n: u32| catalog.write(batch(&n.to_string(), "nodes", [put(&object("", "a", json!({})))]));
    futures::future::try_join_all((0..20).map(write)).await.unwrap();
    let counts = "SELECT count(*), count(DISTINCT xmin::text) FROM search_objects";
    let row = server
        .client("shared")
        .await
        .query_one(counts, &[])
        .await
        .unwrap();
    assert_eq!((row.get::<_, i64>(0), row.get::<_, i64>(1)), (20, 1));
}
