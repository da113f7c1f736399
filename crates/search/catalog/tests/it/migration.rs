//! Tests migration from schema 1, using databases in `tests/data` that a released version wrote.

use catalog::{Catalog, Error, StorageConfig};
use serde_json::json;

use crate::harness::{Server, batch, delete, list_all, names, object, open, put, query, stream};

/// Inserts more schema 1 rows than one backfill transaction processes.
const INSERT_COPIES: &str = "WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 2100)
    INSERT INTO search_objects (sequence, type, cluster, namespace, name, digest, kind, resource_version, synced_at, labels, object)
    SELECT n, type, 'copies', '', 'copy' || n, 0, kind, '', 0, labels, object FROM search_objects, numbers
    WHERE cluster = 'a' AND name = 'node'";
const COUNT_INTERRUPTED_BACKFILLS: &str =
    "SELECT count(*) FROM search_state WHERE version > 1 AND backfill > 0";

async fn open_fails(config: &StorageConfig) {
    let error = catalog::open(config, clock::Env::system()).await.unwrap_err();
    assert!(
        matches!(&error, Error::Unavailable(text) if text.contains("interrupted")),
        "{error}"
    );
}

async fn assert_migrated(catalog: &dyn Catalog, sequence: u64) {
    // The cursors and the sequence number are preserved: nothing is listed again, and watches resume.
    let streams = catalog.streams(Some("a")).await.unwrap();
    assert_eq!(streams.len(), 3);
    for (_, cursor) in streams {
        assert_eq!(cursor.resource_version, "7");
        assert_eq!(
            cursor.fingerprint,
            "\"2978680A819EDBFC871B73A784E47EF4A0E05708B65A8B6FBA53808DE2062309\""
        );
    }
    assert_eq!(*catalog.sequence().borrow(), sequence);
    assert_eq!(
        catalog.events(&[], sequence - 5, 9).await.unwrap().events.len(),
        5
    );

    let find = async |terms: &str| names(&list_all(catalog, query(&format!("clusters=a&q={terms}"))).await);
    for (terms, expected) in [
        ("", "node config crash evicted web"),
        ("label:app=web", "crash evicted web"),
        ("image:nginx", "crash web"),
        ("-image:nginx", "node config evicted"),
        ("status:CrashLoopBackOff", "crash"),
        ("status:Evicted,NotReady", "node evicted"),
        ("status:Run* label:app=web", "web"),
        ("is:unhealthy", "node crash evicted"),
    ] {
        assert_eq!(find(terms).await, expected, "{terms}");
    }
    for terms in ["status:NotReady", "is:unhealthy"] {
        let copies = query(&format!(
            "clusters=copies&q={terms}&limit=1&withRemainingCount=true"
        ));
        assert_eq!(
            catalog.list(&copies).await.unwrap().remaining,
            Some(2_099),
            "{terms}"
        );
    }

    // Writes find and replace the rows that the backfill indexed.
    let web = catalog
        .get(&stream("a", "pods"), "ns", "web")
        .await
        .unwrap()
        .unwrap();
    let changes = [
        put(&serde_json::from_slice(&web.json).unwrap()),
        put(&object("ns", "crash", json!({}))),
        delete("ns", "evicted"),
    ];
    let written = catalog.write(batch("a", "pods", changes)).await.unwrap();
    assert_eq!((written.added, written.updated, written.deleted), (0, 1, 1));
    assert_eq!(find("(is:unhealthy OR image:*)").await, "node web");
}

#[tokio::test]
async fn sqlite_recovers_from_an_interrupted_migration() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("search.db");
    let (raw_client, config) = (
        rusqlite::Connection::open(&path).unwrap(),
        StorageConfig::sqlite(&path),
    );
    let run = |text: &str| raw_client.execute_batch(text).unwrap();
    let number = |text: &str| {
        raw_client
            .query_row(text, [], |row| row.get::<_, i64>(0))
            .unwrap()
    };
    run(include_str!("../data/sqlite-1-synced.sql"));
    run(INSERT_COPIES);
    let sequence = number("SELECT sequence FROM search_state");
    run(
        "CREATE TRIGGER stop BEFORE UPDATE ON search_objects WHEN new.name = 'copy2100' BEGIN SELECT raise(FAIL, 'interrupted'); END",
    );
    open_fails(&config).await;
    assert_eq!(number(COUNT_INTERRUPTED_BACKFILLS), 1);
    run("DROP TRIGGER stop");
    assert_migrated(&*open(&config).await, sequence.cast_unsigned()).await;
    // Expect one posting per object, plus one for the label of `web`. No unused summary may remain.
    assert_eq!(number("SELECT count(*) FROM search_postings"), 2_104 + 1);
    assert_eq!(number("SELECT count(*) FROM search_summaries"), 4);
}

#[tokio::test]
async fn postgres_recovers_from_an_interrupted_migration() {
    let Some(server) = Server::shared_postgres() else {
        return;
    };
    let config = server.database("migration").await;
    let raw_client = server.client("migration").await;
    let run = async |text: &str| raw_client.batch_execute(text).await.unwrap();
    let number = async |text: &str| raw_client.query_one(text, &[]).await.unwrap().get::<_, i64>(0);
    run(include_str!("../data/postgres-1-synced.sql")).await;
    run(INSERT_COPIES).await;
    let sequence = number("SELECT sequence FROM search_state").await;
    run("CREATE FUNCTION stop() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'interrupted'; END $$;
        CREATE TRIGGER stop BEFORE UPDATE ON search_objects FOR EACH ROW WHEN (new.name = 'copy2100') EXECUTE FUNCTION stop()")
    .await;
    open_fails(&config).await;
    assert_eq!(number(COUNT_INTERRUPTED_BACKFILLS).await, 1);

    // An older replica fails the schema version check. Its rows would be refused even if it did not.
    let refused = raw_client.batch_execute(INSERT_COPIES).await.unwrap_err();
    assert_eq!(refused.as_db_error().unwrap().column(), Some("unhealthy"));

    run("DROP TRIGGER stop ON search_objects").await;
    let (first, _second) = tokio::join!(open(&config), open(&config));
    assert_migrated(&*first, sequence.cast_unsigned()).await;
}
