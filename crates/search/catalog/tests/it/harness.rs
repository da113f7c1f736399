//! Test databases, and helpers for writing and querying.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use crate::testdb::{DatabaseServer, Engine};
use bytes::Bytes;
use catalog::{Batch, Catalog, Change, Error, ObjectRecord, ObjectRow, ResourceStream, StorageConfig};
use query::{Context, Gvr, Query, ResourceFilter};
use serde_json::Value;

pub(crate) async fn open(config: &StorageConfig) -> Arc<dyn Catalog> {
    catalog::open(config, clock::Env::system()).await.unwrap()
}

/// A database server on loopback.
pub(crate) struct Server {
    process: Arc<DatabaseServer>,
    pub(crate) port: u16,
}

impl From<Arc<DatabaseServer>> for Server {
    fn from(process: Arc<DatabaseServer>) -> Self {
        let port = process.port;
        Self { process, port }
    }
}

impl Server {
    /// The PostgreSQL server that the tests share.
    pub(crate) fn shared_postgres() -> Option<Self> {
        Self::shared(Engine::Postgres)
    }

    pub(crate) fn shared(engine: Engine) -> Option<Self> {
        DatabaseServer::shared(engine).map(Self::from)
    }

    /// A PostgreSQL server that stops when this is dropped.
    pub(crate) fn start(prepare: impl FnOnce(&Path)) -> Option<Self> {
        DatabaseServer::start(Engine::Postgres, prepare).map(|it| Arc::new(it).into())
    }

    pub(crate) fn run(&self, command: &str) -> Output {
        self.process.run(&[command])
    }

    pub(crate) fn sql(&self, text: &str) -> String {
        self.process.sql(text)
    }

    /// A configuration in which `overrides` may replace any key.
    pub(crate) fn config(&self, database: &str, overrides: &Value) -> StorageConfig {
        let mut file: Value = serde_json::from_str(&self.process.config(database)).unwrap();
        file.as_object_mut()
            .unwrap()
            .extend(overrides.as_object().cloned().unwrap_or_default());
        StorageConfig::parse(&file.to_string(), &|_| None).unwrap()
    }

    pub(crate) async fn database(&self, name: &str) -> StorageConfig {
        StorageConfig::parse(&self.process.create(name).await, &|_| None).unwrap()
    }

    pub(crate) async fn client(&self, database: &str) -> tokio_postgres::Client {
        let url = format!("postgres://postgres:postgres@127.0.0.1:{}/{database}", self.port);
        let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls)
            .await
            .unwrap();
        tokio::spawn(connection);
        client
    }
}

/// Waits until the catalog's health satisfies `condition`.
pub(crate) async fn await_health(catalog: &dyn Catalog, condition: fn(&Result<(), Error>) -> bool) {
    let polling = async {
        while !condition(&catalog.check_health()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), polling)
        .await
        .unwrap();
}

pub(crate) fn gvr(resource: &str) -> Gvr {
    let group = if ["deployments", "replicasets"].contains(&resource) {
        "apps"
    } else {
        ""
    };
    Gvr {
        group: group.into(),
        version: "v1".into(),
        resource: resource.into(),
    }
}

pub(crate) fn stream(cluster: &str, resource: &str) -> ResourceStream {
    ResourceStream {
        cluster: cluster.into(),
        gvr: gvr(resource),
    }
}

/// An object with a namespace, a name and the fields of `rest`.
pub(crate) fn object(namespace: &str, name: &str, mut rest: Value) -> Value {
    rest["metadata"]["name"] = name.into();
    if !namespace.is_empty() {
        rest["metadata"]["namespace"] = namespace.into();
    }
    rest
}

pub(crate) fn put(object: &Value) -> Change {
    Change::Put(ObjectRecord::new(object).unwrap())
}

pub(crate) fn delete(namespace: &str, name: &str) -> Change {
    Change::Delete {
        namespace: namespace.into(),
        name: name.into(),
    }
}

pub(crate) fn batch(cluster: &str, resource: &str, changes: impl IntoIterator<Item = Change>) -> Batch {
    let kind = resource.trim_end_matches('s').to_uppercase();
    Batch {
        stream: stream(cluster, resource),
        kind,
        changes: changes.into_iter().collect(),
        cursor: None,
        expected_cursor: None,
        history: None,
    }
}

/// Parses `name=value&...`, without percent-encoding, at noon on 15 March 2022.
pub(crate) fn query(url: &str) -> Query {
    let pairs = url.split('&').filter_map(|pair| pair.split_once('='));
    let parameters: Vec<_> = pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    let context = Context {
        now: "2022-03-15T12:00:00Z".parse().unwrap(),
        cluster: None,
        namespace: None,
        raw_sql: true,
        parameterized_sql: true,
        remaining_count_by_default: false,
        resolve_kind: &|word| vec![ResourceFilter::from(&gvr(word))],
        cluster_labels: &[],
    };
    Query::parse(&parameters, &context).unwrap_or_else(|error| panic!("{url}: {}", error.message))
}

/// The rows of every page.
pub(crate) async fn list_all(catalog: &dyn Catalog, mut query: Query) -> Vec<ObjectRow> {
    let mut rows = Vec::new();
    loop {
        let page = catalog
            .list(&query)
            .await
            .unwrap_or_else(|error| panic!("{error}: {query:?}"));
        rows.extend(page.rows);
        let Some(token) = page.continue_token else {
            return rows;
        };
        query.resume(&token).unwrap();
    }
}

/// The namespace and name in an object's JSON.
pub(crate) fn key_of(json: &[u8]) -> (String, String) {
    let object: Value = serde_json::from_slice(json).unwrap();
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default().to_owned();
    (text("namespace"), text("name"))
}

pub(crate) fn names(rows: &[ObjectRow]) -> String {
    rows.iter()
        .map(|row| key_of(&row.json).1)
        .collect::<Vec<_>>()
        .join(" ")
}

pub(crate) type ObjectsByKey = BTreeMap<(ResourceStream, (String, String)), Bytes>;

pub(crate) async fn stored_objects(catalog: &dyn Catalog) -> ObjectsByKey {
    let rows = list_all(catalog, Query::default()).await;
    rows.into_iter()
        .map(|row| (((*row.stream).clone(), key_of(&row.json)), row.json))
        .collect()
}

/// Applies the journal from `after` up to at least `until`, and checks that it has no gap and that each change starts
/// from the current value in `stored_objects`. Returns the sequence number reached.
pub(crate) async fn replay(
    catalog: &dyn Catalog,
    stored_objects: &mut ObjectsByKey,
    mut after: u64,
    until: u64,
) -> u64 {
    while after < until {
        catalog
            .sequence()
            .wait_for(|newest| *newest > after)
            .await
            .unwrap();
        let events = catalog.events(&[], after, 37).await.unwrap();
        for event in events.events {
            after += 1;
            assert_eq!(event.sequence, after);
            let key = (
                (*event.stream).clone(),
                key_of(event.new.as_ref().or(event.old.as_ref()).unwrap()),
            );
            assert_eq!(stored_objects.remove(&key), event.old);
            stored_objects.extend(event.new.map(|new| (key, new)));
        }
        assert_eq!(events.sequence, after);
    }
    after
}
