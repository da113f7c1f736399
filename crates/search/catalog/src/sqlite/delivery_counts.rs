//! The number of objects with each [`query::delivery_uid`], so that a count by application reads one row for all pods
//! of a controller. An index of the objects would cost a first sync about 15 %.
//!
//! Every write keeps the counts current. They are built once, and used only from then on.

use std::collections::BTreeMap;

use rusqlite::{Connection, TransactionBehavior};

/// `search_delivery_built` has a row once the counts are built. `uid` is empty for an object that has none.
pub(super) const CREATE_TABLES: &str = "
    CREATE TABLE IF NOT EXISTS search_delivery_built (built INTEGER NOT NULL);
    CREATE TABLE IF NOT EXISTS search_delivery_counts (
        type INTEGER NOT NULL,
        cluster TEXT NOT NULL,
        namespace TEXT NOT NULL,
        uid TEXT NOT NULL,
        kind TEXT NOT NULL,
        objects INTEGER NOT NULL,
        PRIMARY KEY (type, cluster, namespace, uid, kind)
    ) WITHOUT ROWID";

const BUILD: &str = r#"
    DELETE FROM search_delivery_counts;
    INSERT INTO search_delivery_counts
        SELECT o.type, o.cluster, o.namespace,
            coalesce(iif(t."group" = '' AND t.resource = 'pods', o.owner_uid, NULL), o.uid, ''), o.kind, 1
        FROM search_objects o NOT INDEXED CROSS JOIN search_types t ON t.id = o.type WHERE true
        ON CONFLICT DO UPDATE SET objects = objects + 1;
    DROP TABLE IF EXISTS search_delivery_state;
    INSERT INTO search_delivery_built VALUES (1)"#;

pub(super) fn are_built(connection: &Connection) -> rusqlite::Result<bool> {
    const SELECT: &str = "SELECT count(*) > 0 FROM search_delivery_built";
    connection.query_row(SELECT, [], |row| row.get(0))
}

/// Reads every object if the counts are not built yet.
pub(super) fn ensure_built(connection: &mut Connection) -> rusqlite::Result<()> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    if !are_built(&transaction)? {
        transaction.execute_batch(BUILD)?;
    }
    transaction.commit()
}

/// The changes of one stream's counts, by namespace, UID and kind.
pub(super) struct Deltas<'a> {
    is_pods: bool,
    deltas: BTreeMap<(&'a str, String, String), i64>,
}

impl<'a> Deltas<'a> {
    pub(super) fn new(gvr: &query::Gvr) -> Self {
        Self {
            is_pods: gvr.is_pods(),
            deltas: BTreeMap::new(),
        }
    }

    pub(super) fn add(
        &mut self,
        namespace: &'a str,
        kind: &str,
        uid: Option<&str>,
        owner_uid: Option<&str>,
        delta: i64,
    ) {
        let uid = owner_uid.filter(|_| self.is_pods).or(uid).unwrap_or_default();
        let key = (namespace, uid.to_owned(), kind.to_owned());
        *self.deltas.entry(key).or_default() += delta;
    }

    pub(super) fn write(
        mut self,
        connection: &Connection,
        type_id: i64,
        cluster: &str,
    ) -> rusqlite::Result<()> {
        self.deltas.retain(|_, delta| *delta != 0);
        if self.deltas.is_empty() {
            return Ok(());
        }
        let mut add = connection.prepare(
            "INSERT INTO search_delivery_counts VALUES (?1, ?2, ?3, ?4, ?5, ?6)
             ON CONFLICT DO UPDATE SET objects = objects + ?6",
        )?;
        let mut delete_empty = connection.prepare(
            "DELETE FROM search_delivery_counts
             WHERE (type, cluster, namespace, uid, kind) = (?, ?, ?, ?, ?) AND objects = 0",
        )?;
        for ((namespace, uid, kind), delta) in &self.deltas {
            add.execute((type_id, cluster, namespace, uid, kind, delta))?;
            if *delta < 0 {
                delete_empty.execute((type_id, cluster, namespace, uid, kind))?;
            }
        }
        Ok(())
    }
}
