//! The catalog in MySQL or MariaDB. All text columns are binary, so that case and trailing spaces are significant. The
//! servers' JSON functions are not used: they limit nesting, and read paths and numbers differently from the other
//! databases. SQL prefilters the rows, and [`scan`] evaluates the remaining conditions.

mod evaluate;
pub(crate) mod history;
pub(crate) mod read;
pub(crate) mod scan;
mod server;
mod session;
mod wire;
pub(crate) mod write;

pub(crate) use evaluate::CANDIDATE_COLUMNS;
pub(crate) use server::Server;
pub(crate) use session::{Client, Pool};

use crate::sql::Param;
use crate::{Batch, Change, Error, ResourceStream, SCHEMA_VERSION, to_signed};

/// The migrations, one per schema version. The first is empty, because MySQL support starts at version 2. MySQL
/// commits DDL implicitly, so each statement must be safe to run again. A statement that fails because its table
/// already exists is skipped.
const MIGRATIONS: [&str; SCHEMA_VERSION] = ["", include_str!("schema-2.sql")];
/// The maximum size of an object. It equals MariaDB's default `max_allowed_packet`, which is also the smallest value
/// of that setting that the catalog accepts.
pub(crate) const MAX_OBJECT_BYTES: usize = 16 << 20;
/// Lock names are server-wide and limited to 64 characters.
const MIGRATION_LOCK: &str = "left(concat('tombolo.', database()), 64)";
/// An SQL expression that is true on a read-only server. Writers check it explicitly, because the server lets an
/// administrator's account write even to a read-only replica.
const IS_READ_ONLY: &str = "(concat(@@read_only) NOT IN ('0', 'OFF') OR @@innodb_read_only)";
const TABLE_EXISTS: u16 = 1050;
const NO_SUCH_TABLE: u16 = 1146;

/// Creates or migrates the schema, one process at a time; returns the newest sequence number.
pub(crate) async fn migrate(client: &mut Client, env: &clock::Env) -> Result<u64, Error> {
    client.holds_transaction_or_lock = true;
    let lock = format!("SELECT get_lock({MIGRATION_LOCK}, 50), {IS_READ_ONLY}");
    let (is_locked, is_read_only) = client
        .query_one(&lock, |row| Ok((row.integer(0)? == 1, row.integer(1)? == 1)))
        .await?;
    if !is_locked {
        return Err(Error::Unavailable("another process is migrating it".into()));
    }
    let version = match client
        .query_all("SELECT version FROM search_state", &[], |row| row.integer(0))
        .await
    {
        Err(_) if client.last_error() == NO_SUCH_TABLE => 0,
        result => result?.pop().unwrap_or(0),
    };
    let pending = crate::pending_migrations(&MIGRATIONS, version)?;
    if is_read_only && !pending.is_empty() {
        return Err(Error::ReadOnly);
    }
    for statement in pending
        .iter()
        .flat_map(|migration| migration.split_terminator(";\n"))
    {
        let result = client.run(statement, &[]).await;
        if client.last_error() != TABLE_EXISTS {
            result?;
        }
    }
    // Insert the state row last: without it the schema counts as missing.
    if version == 0 {
        let first = [to_signed(SCHEMA_VERSION), crate::first_sequence(env)].map(Param::Integer);
        client
            .run("INSERT INTO search_state VALUES (1, $1, $2, $2)", &first)
            .await?;
    }
    client
        .run(&format!("DO release_lock({MIGRATION_LOCK})"), &[])
        .await?;
    client.holds_transaction_or_lock = false;
    let (sequence, _) = poll_state(client).await?;
    Ok(sequence)
}

/// The newest sequence number, and whether the server is read-only.
pub(crate) async fn poll_state(client: &mut Client) -> Result<(u64, bool), Error> {
    let text = format!("SELECT sequence, {IS_READ_ONLY} FROM search_state");
    client
        .query_one(&text, |row| {
            Ok((row.integer(0)?.cast_unsigned(), row.integer(1)? == 1))
        })
        .await
}

/// Rejects an oversized object up front, because it would fail every batch in the same commit.
pub(crate) fn check_object_sizes(batch: &Batch) -> Result<(), Error> {
    batch.changes.iter().try_for_each(|change| match change {
        Change::Put(record) if record.len() > MAX_OBJECT_BYTES => Err(Error::Unstorable(format!(
            "{record:?}: the limit on MySQL is {MAX_OBJECT_BYTES} bytes"
        ))),
        Change::Put(_) | Change::Delete { .. } => Ok(()),
    })
}

/// The parameters of the statements that address a stream: its four key parts, then any extra strings.
fn stream_params(stream: &ResourceStream, extra: &[&str]) -> Vec<Param> {
    let ResourceStream { cluster, gvr } = stream;
    let key_parts = [&*gvr.group, &gvr.version, &gvr.resource, cluster];
    key_parts
        .iter()
        .chain(extra)
        .map(|text| Param::Text((*text).to_owned()))
        .collect()
}
