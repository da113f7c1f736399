//! The catalog in PostgreSQL, which several processes may write at once. Settings are local to a transaction and no
//! prepared statement outlives one.

mod backfill;
pub(crate) mod history;
pub(crate) mod read;
mod server;
mod session;
pub(crate) mod write;

use deadpool_postgres::PoolError;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};

pub(crate) use server::Server;
pub(crate) use session::{Client, Pool};

use crate::error::format_with_sources;
use crate::remote::SERVER_TIMEOUT;
use crate::{Error, ResourceStream, SCHEMA_VERSION};

const MIGRATIONS: [&str; SCHEMA_VERSION] = [include_str!("schema-1.sql"), include_str!("schema-2.sql")];
/// Names the advisory lock that migrations take.
const MIGRATION_LOCK: i64 = 0x0074_6f6d_626f_6c6f;

type Params<'a> = Vec<(&'a (dyn ToSql + Sync), Type)>;

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) {
            return Self::ReadOnly;
        }
        // Omit the details of a server error, because they may quote a row.
        let text = error
            .as_db_error()
            .map_or_else(|| format_with_sources(&error), |error| error.message().to_owned());
        Self::Unavailable(text)
    }
}

impl From<PoolError> for Error {
    fn from(error: PoolError) -> Self {
        if let PoolError::Backend(error) = error {
            startup_error(error)
        } else {
            Self::Unavailable(format_with_sources(&error))
        }
    }
}

/// Classifies permanent startup errors: a refused login, a missing database or schema, a missing privilege.
fn startup_error(error: tokio_postgres::Error) -> Error {
    let permanent = [
        SqlState::INVALID_PASSWORD,
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION,
        SqlState::INVALID_CATALOG_NAME,
        SqlState::INVALID_SCHEMA_NAME,
        SqlState::INSUFFICIENT_PRIVILEGE,
        SqlState::UNDEFINED_OBJECT,
        SqlState::INVALID_PARAMETER_VALUE,
        SqlState::CANT_CHANGE_RUNTIME_PARAM,
    ];
    match error.as_db_error() {
        Some(db_error) if permanent.contains(db_error.code()) => {
            Error::Config(format!("PostgreSQL error: {}", db_error.message()))
        }
        _ => error.into(),
    }
}

/// Creates or migrates the schema, one process at a time; returns the newest sequence number.
pub(crate) async fn migrate(client: &mut Client, env: &clock::Env) -> Result<u64, Error> {
    let transaction = client.begin_write().await.map_err(startup_error)?;
    transaction
        .batch_execute(&format!("SELECT pg_advisory_xact_lock({MIGRATION_LOCK})"))
        .await?;
    let database_info = "SELECT current_setting('server_encoding'),
        EXISTS (SELECT FROM pg_tables WHERE tablename = 'search_state' AND schemaname = ANY(current_schemas(false)))";
    let database_info = transaction.query_typed_one(database_info, &[]).await?;
    let encoding: &str = database_info.try_get(0)?;
    if encoding != "UTF8" {
        return Err(Error::Config(format!(
            "the database's encoding is {encoding}: create it with ENCODING 'UTF8'"
        )));
    }
    let mut version = 0;
    if database_info.try_get(1)? {
        version = transaction
            .query_typed_one("SELECT version FROM search_state", &[])
            .await
            .map_err(startup_error)?
            .try_get(0)?;
    }
    for migration in crate::pending_migrations(&MIGRATIONS, version)? {
        transaction
            .batch_execute(migration)
            .await
            .map_err(startup_error)?;
    }
    if version == 0 {
        transaction
            .batch_execute(&crate::initial_sequence_sql(env))
            .await?;
    }
    let state = "SELECT sequence, backfill IS NOT NULL FROM search_state";
    let state = transaction.query_typed_one(state, &[]).await?;
    let sequence: i64 = state.try_get(0)?;
    transaction.commit().await?;
    if state.try_get(1)? {
        backfill::run(client).await?;
    }
    Ok(sequence.cast_unsigned())
}

/// Returns the newest sequence number, and whether the server is read-only. Fails if the schema needs [`migrate`], for
/// example after a backup was restored.
pub(crate) async fn poll_state(client: &mut Client) -> Result<(u64, bool), Error> {
    let text = "SELECT sequence, current_setting('transaction_read_only')::boolean FROM search_state WHERE backfill IS NULL";
    let row = client.query_typed(text, &[]).await?.pop();
    let row = row.ok_or_else(|| Error::Unavailable("its migration has not finished".into()))?;
    Ok((row.try_get::<_, i64>(0)?.cast_unsigned(), row.try_get(1)?))
}

/// The first four parameters of the statements that address a stream.
fn stream_params(stream: &ResourceStream) -> Params<'_> {
    let ResourceStream { cluster, gvr } = stream;
    vec![
        (&gvr.group, Type::TEXT),
        (&gvr.version, Type::TEXT),
        (&gvr.resource, Type::TEXT),
        (cluster, Type::TEXT),
    ]
}
