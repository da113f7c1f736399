//! The catalog in PostgreSQL, which several processes may write at once. Settings are local to a transaction and no
//! prepared statement outlives one.

mod backfill;
mod history;
mod read;
mod server;
mod session;
mod tls;
mod write;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use deadpool_postgres::PoolError;
use futures::future::BoxFuture;
use query::{Period, Query, ResourceFilter};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};

pub(crate) use server::Server;
use session::{Client, Pool};

use crate::error::chain;
use crate::{
    Batch, Catalog, Counts, Cursor, Error, Events, History, Page, Retention, Row, SCHEMA_VERSION, Stream,
    TRANSACTION_ROWS, Written, signed, sql,
};

const MIGRATIONS: [&str; SCHEMA_VERSION] = [include_str!("schema-1.sql"), include_str!("schema-2.sql")];
/// How often other processes' commits are looked for.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Polls of a standby between two attempts to reach a primary.
const STANDBY_POLLS: u64 = 20;
/// How long a write, or a poll, waits for a server that does not answer.
const SILENCE: Duration = Duration::from_secs(60);
/// Names the advisory lock that migrations take.
const MIGRATION_LOCK: i64 = 0x0074_6f6d_626f_6c6f;

type Work<'a, T> = BoxFuture<'a, Result<T, Error>>;
type Params<'a> = Vec<(&'a (dyn ToSql + Sync), Type)>;

impl From<tokio_postgres::Error> for Error {
    fn from(error: tokio_postgres::Error) -> Self {
        if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) {
            return Self::ReadOnly;
        }
        // The details of a server's error may quote a row.
        let text = error
            .as_db_error()
            .map_or_else(|| chain(&error), |error| error.message().to_owned());
        Self::Unavailable(text)
    }
}

impl From<PoolError> for Error {
    fn from(error: PoolError) -> Self {
        if let PoolError::Backend(error) = error {
            error.into()
        } else {
            Self::Unavailable(chain(&error))
        }
    }
}

pub(crate) struct Postgres {
    pool: Pool,
    timeout: Duration,
    writes: mpsc::UnboundedSender<write::Job>,
    sequence: watch::Receiver<u64>,
    health: watch::Receiver<Result<(), Error>>,
    /// The writer and the poller, which end with the catalog.
    _tasks: JoinSet<()>,
}

/// The pool's own would show the connection's options.
impl fmt::Debug for Postgres {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Postgres")
            .field("pool", &self.pool.status())
            .finish_non_exhaustive()
    }
}

impl Postgres {
    pub(crate) async fn open(server: &Server, timeout: Duration, env: clock::Env) -> Result<Self, Error> {
        let tls = server.tls.connector().map_err(Error::Config)?;
        let new_pool = |size| Pool::new(server, tls.clone(), size).map_err(Error::Config);
        // The writer and the poller have connections of their own, so that slow queries delay neither.
        let (own, pool) = (
            new_pool(2)?,
            new_pool(server.max_connections.saturating_sub(2).max(1))?,
        );
        let first = tokio::time::timeout(SILENCE, own.get())
            .await
            .map_err(|_| silent(SILENCE))?;
        let mut client = first.map_err(|error| {
            if let PoolError::Backend(error) = error {
                at_start(error)
            } else {
                error.into()
            }
        })?;
        let (sender, sequence) = watch::channel(migrate(&mut client, &env).await?);
        let (writes, queue) = mpsc::unbounded_channel();
        let mut tasks = JoinSet::new();
        tasks.spawn(write::run(own.clone(), queue, sender.clone(), env.clone()));
        let (polled, health) = watch::channel(Ok(()));
        tasks.spawn(poll(own, pool.clone(), sender, polled, env));
        Ok(Self {
            pool,
            timeout,
            writes,
            sequence,
            health,
            _tasks: tasks,
        })
    }

    /// Does work on a pooled connection. The server ends a slow query first; this limit is for a silent server.
    fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Client) -> Work<'_, T> + Send + 'static,
    ) -> Work<'_, T> {
        Box::pin(with_client(
            &self.pool,
            self.timeout + Duration::from_secs(10),
            work,
        ))
    }

    /// Runs a statement with one parameter, and counts the rows that it changed.
    fn execute(&self, text: &'static str, number: i64) -> Work<'_, u64> {
        self.with(move |client| {
            Box::pin(async move { Ok(client.execute_typed(text, &[(&number, Type::INT8)]).await?) })
        })
    }
}

fn silent(limit: Duration) -> Error {
    Error::Unavailable(format!("no answer within {} s", limit.as_secs()))
}

async fn with_client<T>(
    pool: &Pool,
    limit: Duration,
    work: impl FnOnce(&mut Client) -> Work<'_, T>,
) -> Result<T, Error> {
    let mut client = tokio::time::timeout(limit, pool.get())
        .await
        .map_err(|_| silent(limit))??;
    let finished = tokio::time::timeout(limit, work(&mut client)).await;
    let finished = finished.unwrap_or_else(|_| Err(silent(limit)));
    // After a switchover the address may lead to another server.
    if matches!(finished, Err(Error::Unavailable(_) | Error::ReadOnly)) {
        client.close();
    }
    finished
}

/// Tells what waiting does not cure: a refused login, a missing database or schema, a missing privilege.
fn at_start(error: tokio_postgres::Error) -> Error {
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
        Some(refusal) if permanent.contains(refusal.code()) => {
            Error::Config(format!("PostgreSQL answers: {}", refusal.message()))
        }
        _ => error.into(),
    }
}

/// Creates or migrates the schema, one process at a time; gives the newest sequence number.
async fn migrate(client: &mut Client, env: &clock::Env) -> Result<u64, Error> {
    let transaction = client.begin_write().await.map_err(at_start)?;
    transaction
        .batch_execute(&format!("SELECT pg_advisory_xact_lock({MIGRATION_LOCK})"))
        .await?;
    let facts = "SELECT current_setting('server_encoding'),
        EXISTS (SELECT FROM pg_tables WHERE tablename = 'search_state' AND schemaname = ANY(current_schemas(false)))";
    let facts = transaction.query_typed_one(facts, &[]).await?;
    let encoding: &str = facts.try_get(0)?;
    if encoding != "UTF8" {
        return Err(Error::Config(format!(
            "the database's encoding is {encoding}: create it with ENCODING 'UTF8'"
        )));
    }
    let mut version = 0;
    if facts.try_get(1)? {
        version = transaction
            .query_typed_one("SELECT version FROM search_state", &[])
            .await
            .map_err(at_start)?
            .try_get(0)?;
    }
    for migration in crate::pending(&MIGRATIONS, version)? {
        transaction.batch_execute(migration).await.map_err(at_start)?;
    }
    if version == 0 {
        transaction.batch_execute(&crate::start_sequence(env)).await?;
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

/// The newest sequence number, and whether the server is read-only. It fails for a schema that needs [`migrate`], such
/// as that of a restored backup.
async fn state(client: &mut Client) -> Result<(u64, bool), Error> {
    let text = "SELECT sequence, current_setting('transaction_read_only')::boolean FROM search_state WHERE backfill IS NULL";
    let row = client.query_typed(text, &[]).await?.pop();
    let row = row.ok_or_else(|| Error::Unavailable("its migration has not finished".into()))?;
    Ok((row.try_get::<_, i64>(0)?.cast_unsigned(), row.try_get(1)?))
}

/// Follows the sequence number and the server's health, and creates the schema again if it is gone.
async fn poll(
    own: Pool,
    readers: Pool,
    sequence: watch::Sender<u64>,
    health: watch::Sender<Result<(), Error>>,
    env: clock::Env,
) {
    for round in 1_u64.. {
        tokio::time::sleep(POLL_INTERVAL).await;
        let before = *sequence.borrow();
        match with_client(&own, SILENCE, |client| Box::pin(state(client))).await {
            Ok((newest, is_read_only)) => {
                // A number below one that was known before the poll means that the database was restored from a backup.
                sequence.send_if_modified(|known| {
                    (newest > *known || newest < before) && std::mem::replace(known, newest) != newest
                });
                let found = if is_read_only {
                    Err(Error::ReadOnly)
                } else {
                    Ok(())
                };
                if *health.borrow() != found {
                    readers.disconnect();
                    health.send_modify(|health| *health = found);
                }
                if is_read_only && round.is_multiple_of(STANDBY_POLLS) {
                    own.disconnect();
                }
            }
            Err(error) => {
                tracing::debug!(%error, "cannot poll the search database");
                health.send_modify(|health| *health = Err(error));
                tokio::time::sleep(POLL_INTERVAL * 4).await;
                let env = env.clone();
                let migrated = with_client(&own, SILENCE, |client| {
                    Box::pin(async move { migrate(client, &env).await })
                });
                if let Err(error) = migrated.await {
                    tracing::debug!(%error, "cannot check the schema of the search database");
                }
            }
        }
    }
}

/// The first four parameters of the statements that address a stream.
fn stream_params(stream: &Stream) -> Params<'_> {
    let Stream { cluster, gvr } = stream;
    vec![
        (&gvr.group, Type::TEXT),
        (&gvr.version, Type::TEXT),
        (&gvr.resource, Type::TEXT),
        (cluster, Type::TEXT),
    ]
}

impl Catalog for Postgres {
    fn write(&self, batch: Batch) -> BoxFuture<'_, Result<Written, Error>> {
        Box::pin(async move {
            let (reply, answer) = oneshot::channel();
            self.writes
                .send((batch.checked()?, reply))
                .map_err(|_| Error::writer_stopped())?;
            answer.await.map_err(|_| Error::writer_stopped())?
        })
    }

    fn streams(&self, cluster: Option<&str>) -> BoxFuture<'_, Result<Vec<(Stream, Cursor)>, Error>> {
        let cluster = cluster.map(str::to_owned);
        self.with(move |client| Box::pin(read::streams(client, cluster)))
    }

    fn keys(
        &self,
        stream: &Stream,
        after: Option<&(String, String)>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<(String, String)>, Error>> {
        let (stream, after) = (stream.clone(), after.cloned().unwrap_or_default());
        self.with(move |client| Box::pin(read::keys(client, stream, after, limit)))
    }

    fn remove(&self, stream: &Stream) -> BoxFuture<'_, Result<(), Error>> {
        let stream = stream.clone();
        Box::pin(async move {
            crate::empty(self, &stream).await?;
            self.with(move |client| Box::pin(write::delete_stream(client, stream)))
                .await
        })
    }

    fn get(&self, stream: &Stream, namespace: &str, name: &str) -> BoxFuture<'_, Result<Option<Row>, Error>> {
        let (stream, namespace, name) = (Arc::new(stream.clone()), namespace.to_owned(), name.to_owned());
        self.with(move |client| Box::pin(read::get(client, stream, namespace, name)))
    }

    fn list(&self, query: &Query) -> BoxFuture<'_, Result<Page, Error>> {
        let (query, timeout) = (query.clone(), self.timeout);
        self.with(move |client| Box::pin(read::list(client, query, timeout)))
    }

    fn count(&self, query: &Query) -> BoxFuture<'_, Result<Counts, Error>> {
        let (query, timeout) = (query.clone(), self.timeout);
        self.with(move |client| Box::pin(read::count(client, query, timeout)))
    }

    fn events(
        &self,
        resources: &[ResourceFilter],
        after: u64,
        limit: usize,
    ) -> BoxFuture<'_, Result<Events, Error>> {
        let (resources, timeout) = (resources.to_vec(), self.timeout);
        self.with(move |client| Box::pin(read::events(client, resources, after, limit, timeout)))
    }

    fn compact(&self, keep: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.execute(sql::RAISE_COMPACTED, signed(keep)).await?;
            while self.execute(sql::TRIM_JOURNAL, signed(TRANSACTION_ROWS)).await? > 0 {}
            Ok(())
        })
    }

    fn history(&self, query: &Query, period: &Period) -> BoxFuture<'_, Result<History, Error>> {
        let (query, period, timeout) = (query.clone(), *period, self.timeout);
        self.with(move |client| Box::pin(history::read(client, query, period, timeout)))
    }

    fn trim_history(&self, retention: Retention, now: jiff::Timestamp) -> BoxFuture<'_, Result<bool, Error>> {
        self.with(move |client| Box::pin(history::trim(client, retention, now)))
    }

    fn sequence(&self) -> watch::Receiver<u64> {
        self.sequence.clone()
    }

    fn check(&self) -> Result<(), Error> {
        self.health.borrow().clone()
    }
}
