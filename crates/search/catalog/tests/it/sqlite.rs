//! SQLite-specific tests.

use catalog::{Catalog, Error, SCHEMA_VERSION, StorageConfig};
use rusqlite::Connection;
use serde_json::json;

use crate::harness::{
    ObjectsByKey, batch, list_all, names, object, open, put, query, replay, stored_objects, stream,
};
use crate::writes::cursor;

/// Checks a database loaded from a dump in `tests/data`, which a released version wrote.
pub(crate) async fn check_fixture(catalog: &dyn Catalog) {
    assert_eq!(
        catalog.streams(None).await.unwrap(),
        [(stream("a", "pods"), cursor("7"))]
    );
    for url in [
        "",
        "labelSelector=app=web",
        "q=image:nginx",
        "clusters=a&ownerUID=owner",
        "since=2022-03-01",
    ] {
        assert_eq!(names(&list_all(catalog, query(url)).await), "web", "{url}");
    }
    let stored = catalog
        .get(&stream("a", "pods"), "ns", "web")
        .await
        .unwrap()
        .unwrap();
    let changes = [
        put(&serde_json::from_slice(&stored.json).unwrap()),
        put(&object("ns", "new", json!({}))),
    ];
    let written = catalog.write(batch("a", "pods", changes)).await.unwrap();
    assert_eq!((written.added, written.updated), (1, 0));
    let mut replayed = ObjectsByKey::new();
    replay(catalog, &mut replayed, 2, 7).await;
    assert_eq!(replayed, stored_objects(catalog).await);
}

#[tokio::test]
async fn opens_version_1_and_refuses_a_newer_one() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("search.db");
    let raw_client = Connection::open(&path).unwrap();
    raw_client
        .execute_batch(include_str!("../data/sqlite-1.sql"))
        .unwrap();
    check_fixture(&*open(&StorageConfig::sqlite(&path)).await).await;
    let view = "SELECT \"group\" || resource || created_at FROM resources WHERE object ->> '$.metadata.labels.app' = 'web'";
    assert_eq!(
        raw_client
            .query_row(view, [], |row| row.get::<_, String>(0))
            .unwrap(),
        "pods2022-03-04 00:00:00"
    );
    assert_eq!(
        raw_client
            .query_row("SELECT version FROM search_state", [], |row| row.get::<_, i64>(0))
            .unwrap(),
        SCHEMA_VERSION as i64
    );
    raw_client
        .execute_batch("UPDATE search_state SET version = 99")
        .unwrap();
    let result = catalog::open(&StorageConfig::sqlite(&path), clock::Env::system()).await;
    assert_eq!(
        result.unwrap_err(),
        Error::UnsupportedSchema {
            found: 99,
            supported: SCHEMA_VERSION
        }
    );
}

#[tokio::test]
async fn leaves_clusterpedias_table_alone() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("search.db");
    let raw_client = Connection::open(&path).unwrap();
    raw_client
        .execute_batch("CREATE TABLE resources (name TEXT); INSERT INTO resources VALUES ('legacy')")
        .unwrap();
    crate::lists::evaluates_where_sql(&*open(&StorageConfig::sqlite(&path)).await).await;
    assert_eq!(
        raw_client
            .query_row("SELECT group_concat(name) FROM resources", [], |row| row
                .get::<_, String>(0))
            .unwrap(),
        "legacy"
    );
}

#[cfg(unix)]
#[tokio::test]
async fn only_the_owner_may_read_the_files() {
    use std::os::unix::fs::PermissionsExt as _;
    let folder = tempfile::tempdir().unwrap();
    let _catalog = open(&StorageConfig::sqlite(folder.path().join("new/search.db"))).await;
    let files = std::fs::read_dir(folder.path().join("new")).unwrap();
    let modes: Vec<_> = files
        .map(|file| file.unwrap().metadata().unwrap().permissions().mode() & 0o777)
        .collect();
    assert_eq!(modes, [0o600; 3]);
}

#[tokio::test]
async fn rejects_a_non_database_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "text ".repeat(100)).unwrap();
    let error = catalog::open(&StorageConfig::sqlite(file.path()), clock::Env::system())
        .await
        .unwrap_err();
    assert!(
        matches!(&error, Error::Config(text) if text.contains("not a database")),
        "{error}"
    );
}

#[tokio::test]
async fn a_failed_batch_is_rolled_back() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("search.db");
    let catalog = open(&StorageConfig::sqlite(&path)).await;
    let raw_client = Connection::open(&path).unwrap();
    raw_client.execute_batch("CREATE TRIGGER full BEFORE INSERT ON search_objects WHEN new.name = 'b' BEGIN SELECT raise(FAIL, 'full'); END").unwrap();
    let both = batch(
        "a",
        "nodes",
        ["a", "b"].map(|name| put(&object("", name, json!({})))),
    );
    assert!(matches!(
        catalog.write(both.clone()).await,
        Err(Error::Unavailable(_))
    ));
    assert!(stored_objects(&*catalog).await.is_empty() && catalog.streams(None).await.unwrap().is_empty());
    raw_client.execute_batch("DROP TRIGGER full").unwrap();
    assert_eq!(catalog.write(both).await.unwrap().added, 2);
}

/// Checks that a query that parses hundreds of megabytes exceeds the catalog's timeout of one millisecond.
pub(crate) async fn check_timeout(catalog: &dyn Catalog) {
    let objects = (0..2_000).map(|n| put(&object("", &n.to_string(), json!({"data": "x".repeat(2_000)}))));
    catalog.write(batch("a", "nodes", objects)).await.unwrap();
    let slow = query(&format!(
        "whereSQL={}false",
        "object->>'data' = '' OR ".repeat(200)
    ));
    assert!(matches!(catalog.list(&slow).await, Err(Error::Timeout(_))));
}

#[tokio::test]
async fn a_slow_query_times_out() {
    let folder = tempfile::tempdir().unwrap();
    let file = json!({"type": "sqlite", "dsn": folder.path().join("search.db"), "queryTimeout": "1ms"});
    check_timeout(&*open(&StorageConfig::parse(&file.to_string(), &|_| None).unwrap()).await).await;
}
