//! The catalog in a database server, which several processes may write at once: the code shared by PostgreSQL and
//! MySQL. Both modules provide the functions that `dispatch!` calls.

pub(crate) mod plan;
pub(crate) mod tls;

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use query::{Period, Query, ResourceFilter};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use crate::{
    Batch, Catalog, Counts, Cursor, Error, Events, History, MAX_TRANSACTION_ROWS, ObjectRow, Page,
    ResourceStream, Retention, WriteCounts, mysql, postgres, to_signed,
};

/// The interval for polling other processes' commits.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// While connected to a standby, the number of polls between attempts to reconnect to the primary.
const POLLS_PER_RECONNECT: u64 = 20;
/// The timeout of a write or a poll on an unresponsive server.
pub(crate) const SERVER_TIMEOUT: Duration = Duration::from_secs(60);

type ClientFuture<'a, T> = BoxFuture<'a, Result<T, Error>>;
type WriteJob = (Batch, oneshot::Sender<Result<WriteCounts, Error>>);

#[derive(Clone)]
pub(crate) enum Pool {
    Postgres(postgres::Pool),
    Mysql(mysql::Pool),
}

enum Client {
    Postgres(Box<postgres::Client>),
    Mysql(Box<mysql::Client>),
}

/// Builds a closure that dispatches to the named function of the client's database module.
macro_rules! dispatch {
    ($($name:ident)::+($($argument:expr),*)) => {
        move |client| match client {
            Client::Postgres(client) => Box::pin(async move { postgres::$($name)::+(client, $($argument),*).await }),
            Client::Mysql(client) => Box::pin(async move { mysql::$($name)::+(client, $($argument),*).await }),
        }
    };
}

impl Pool {
    fn disconnect(&self) {
        match self {
            Self::Postgres(pool) => pool.disconnect(),
            Self::Mysql(pool) => pool.disconnect(),
        }
    }

    async fn get(&self, timeout: Duration) -> Result<Client, Error> {
        let get = async {
            Ok(match self {
                Self::Postgres(pool) => Client::Postgres(Box::new(pool.get().await?)),
                Self::Mysql(pool) => Client::Mysql(Box::new(pool.get().await?)),
            })
        };
        tokio::time::timeout(timeout, get)
            .await
            .map_err(|_| unresponsive_error(timeout))?
    }
}

impl Client {
    fn run<T>(&mut self, work: impl FnOnce(&mut Self) -> ClientFuture<'_, T>) -> ClientFuture<'_, T> {
        work(self)
    }

    /// Returns the connection to its pool, or closes it.
    fn finish(self, is_reusable: bool) {
        match (self, is_reusable) {
            (Self::Postgres(client), false) => client.close(),
            (Self::Mysql(client), true) => client.release(),
            (Self::Postgres(_), true) | (Self::Mysql(_), false) => {}
        }
    }
}

pub(crate) struct ServerCatalog {
    pool: Pool,
    timeout: Duration,
    writes: mpsc::UnboundedSender<WriteJob>,
    sequence: watch::Receiver<u64>,
    health: watch::Receiver<Result<(), Error>>,
    /// The writer and the poller, which end with the catalog.
    _tasks: JoinSet<()>,
}

/// Omits the pool, whose `Debug` would print the connection options.
impl fmt::Debug for ServerCatalog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerCatalog").finish_non_exhaustive()
    }
}

impl ServerCatalog {
    /// `new_pool` creates a connection pool of the given size.
    pub(crate) async fn open(
        new_pool: impl Fn(usize) -> Result<Pool, String>,
        max_connections: usize,
        timeout: Duration,
        env: clock::Env,
    ) -> Result<Self, Error> {
        // The writer and the poller have connections of their own, so that slow queries delay neither.
        let background_pool = new_pool(2).map_err(Error::Config)?;
        let pool = new_pool(max_connections.saturating_sub(2).max(1)).map_err(Error::Config)?;
        let (mut client, migration_env) = (background_pool.get(SERVER_TIMEOUT).await?, env.clone());
        let (sender, sequence) = watch::channel(client.run(dispatch!(migrate(&migration_env))).await?);
        client.finish(true);
        let (writes, queue) = mpsc::unbounded_channel();
        let mut tasks = JoinSet::new();
        tasks.spawn(write(background_pool.clone(), queue, sender.clone(), env.clone()));
        let (health_sender, health) = watch::channel(Ok(()));
        tasks.spawn(poll(background_pool, pool.clone(), sender, health_sender, env));
        Ok(Self {
            pool,
            timeout,
            writes,
            sequence,
            health,
            _tasks: tasks,
        })
    }

    /// Runs `work` on a pooled connection. The server cancels slow queries first; this timeout covers an unresponsive
    /// server.
    fn with_connection<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Client) -> ClientFuture<'_, T> + Send + 'static,
    ) -> ClientFuture<'_, T> {
        Box::pin(with_client(
            &self.pool,
            self.timeout + Duration::from_secs(10),
            work,
        ))
    }
}

pub(crate) fn unresponsive_error(timeout: Duration) -> Error {
    Error::Unavailable(format!("no response within {} s", timeout.as_secs()))
}

async fn with_client<T>(
    pool: &Pool,
    timeout: Duration,
    work: impl FnOnce(&mut Client) -> ClientFuture<'_, T>,
) -> Result<T, Error> {
    // After startup, errors that would have been fatal are reported as an outage.
    let as_outage = |error| {
        if let Error::Config(text) = error {
            Error::Unavailable(text)
        } else {
            error
        }
    };
    let mut client = pool.get(timeout).await.map_err(as_outage)?;
    let result = tokio::time::timeout(timeout, client.run(work)).await;
    let result = result
        .unwrap_or_else(|_| Err(unresponsive_error(timeout)))
        .map_err(as_outage);
    // Close the connection if the server was unavailable or read-only. After a switchover, a new connection to the
    // same address may reach the new primary.
    client.finish(!matches!(result, Err(Error::Unavailable(_) | Error::ReadOnly)));
    result
}

/// The writer task. Batches queued during a commit are grouped into the next one.
async fn write(
    pool: Pool,
    mut queue: mpsc::UnboundedReceiver<WriteJob>,
    sequence: watch::Sender<u64>,
    env: clock::Env,
) {
    let mut last_commit = *sequence.borrow();
    while let Some((batch, reply)) = queue.recv().await {
        let mut changes = batch.changes.len();
        let mut jobs = vec![(batch, reply)];
        while changes.max(jobs.len()) < MAX_TRANSACTION_ROWS
            && let Ok((batch, reply)) = queue.try_recv()
        {
            changes += batch.changes.len();
            jobs.push((batch, reply));
        }
        let (batches, replies): (Vec<_>, Vec<_>) = jobs.into_iter().unzip();
        let now = env.now().as_microsecond();
        let result = with_client(
            &pool,
            SERVER_TIMEOUT,
            dispatch!(write::commit(batches, last_commit, now)),
        )
        .await;
        if let Ok((_, newest)) = result {
            last_commit = newest;
            sequence.send_if_modified(|current| {
                newest > *current && std::mem::replace(current, newest) != newest
            });
        }
        for (at, reply) in replies.into_iter().enumerate() {
            // The caller may have stopped waiting.
            let outcome = result.as_ref().map_err(Clone::clone);
            drop(reply.send(outcome.and_then(|(written, _)| written[at].ok_or(Error::Diverged))));
        }
    }
}

/// Polls the sequence number and the server's health, and recreates a missing schema.
async fn poll(
    background_pool: Pool,
    reader_pool: Pool,
    sequence: watch::Sender<u64>,
    health: watch::Sender<Result<(), Error>>,
    env: clock::Env,
) {
    for round in 1_u64..=u64::MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
        let before = *sequence.borrow();
        match with_client(&background_pool, SERVER_TIMEOUT, dispatch!(poll_state())).await {
            Ok((newest, is_read_only)) => {
                // Accept a lower sequence number only if it is below the one known before this poll began. That means
                // that the database was restored from a backup.
                sequence.send_if_modified(|current| {
                    (newest > *current || newest < before) && std::mem::replace(current, newest) != newest
                });
                let status = if is_read_only {
                    Err(Error::ReadOnly)
                } else {
                    Ok(())
                };
                if *health.borrow() != status {
                    reader_pool.disconnect();
                    health.send_modify(|health| *health = status);
                }
                if is_read_only && round.is_multiple_of(POLLS_PER_RECONNECT) {
                    background_pool.disconnect();
                }
            }
            Err(error) => {
                tracing::debug!(%error, "cannot poll the search database");
                health.send_modify(|health| *health = Err(error));
                tokio::time::sleep(POLL_INTERVAL * 4).await;
                let env = env.clone();
                let migrated = with_client(&background_pool, SERVER_TIMEOUT, dispatch!(migrate(&env)));
                if let Err(error) = migrated.await {
                    tracing::debug!(%error, "cannot check the schema of the search database");
                }
            }
        }
    }
}

impl Catalog for ServerCatalog {
    fn write(&self, batch: Batch) -> BoxFuture<'_, Result<WriteCounts, Error>> {
        Box::pin(async move {
            match self.pool {
                Pool::Postgres(_) => {}
                Pool::Mysql(_) => mysql::check_object_sizes(&batch)?,
            }
            let (reply, reply_receiver) = oneshot::channel();
            self.writes
                .send((batch.validate()?, reply))
                .map_err(|_| Error::writer_stopped())?;
            reply_receiver.await.map_err(|_| Error::writer_stopped())?
        })
    }

    fn max_object_bytes(&self) -> usize {
        match self.pool {
            Pool::Postgres(_) => usize::MAX,
            Pool::Mysql(_) => mysql::MAX_OBJECT_BYTES,
        }
    }

    fn streams(&self, cluster: Option<&str>) -> BoxFuture<'_, Result<Vec<(ResourceStream, Cursor)>, Error>> {
        let cluster = cluster.map(str::to_owned);
        self.with_connection(dispatch!(read::streams(cluster)))
    }

    fn keys(
        &self,
        stream: &ResourceStream,
        after: Option<&(String, String)>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<(String, String)>, Error>> {
        let (stream, after) = (stream.clone(), after.cloned().unwrap_or_default());
        self.with_connection(dispatch!(read::keys(stream, after, limit)))
    }

    fn remove_stream(&self, stream: &ResourceStream) -> BoxFuture<'_, Result<(), Error>> {
        let stream = stream.clone();
        Box::pin(async move {
            crate::clear_stream(self, &stream).await?;
            self.with_connection(dispatch!(write::delete_stream(stream)))
                .await
        })
    }

    fn get(
        &self,
        stream: &ResourceStream,
        namespace: &str,
        name: &str,
    ) -> BoxFuture<'_, Result<Option<ObjectRow>, Error>> {
        let (stream, namespace, name) = (Arc::new(stream.clone()), namespace.to_owned(), name.to_owned());
        self.with_connection(dispatch!(read::get(stream, namespace, name)))
    }

    fn list(&self, query: &Query) -> BoxFuture<'_, Result<Page, Error>> {
        let (query, timeout) = (query.clone(), self.timeout);
        self.with_connection(dispatch!(read::list(query, timeout)))
    }

    fn count(&self, query: &Query) -> BoxFuture<'_, Result<Counts, Error>> {
        let (query, timeout) = (query.clone(), self.timeout);
        self.with_connection(dispatch!(read::count(query, timeout)))
    }

    fn events(
        &self,
        resources: &[ResourceFilter],
        after: u64,
        limit: usize,
    ) -> BoxFuture<'_, Result<Events, Error>> {
        let (resources, timeout) = (resources.to_vec(), self.timeout);
        self.with_connection(dispatch!(read::events(resources, after, limit, timeout)))
    }

    fn journal_range(&self) -> BoxFuture<'_, Result<RangeInclusive<u64>, Error>> {
        self.with_connection(dispatch!(read::journal_range()))
    }

    fn compact(&self, keep: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.with_connection(dispatch!(write::advance_compaction_point(to_signed(keep))))
                .await?;
            while self.with_connection(dispatch!(write::trim_journal())).await? > 0 {}
            Ok(())
        })
    }

    fn history(&self, query: &Query, period: &Period) -> BoxFuture<'_, Result<History, Error>> {
        let (query, period, timeout) = (query.clone(), *period, self.timeout);
        self.with_connection(dispatch!(history::read(query, period, timeout)))
    }

    fn trim_history(&self, retention: Retention, now: jiff::Timestamp) -> BoxFuture<'_, Result<bool, Error>> {
        self.with_connection(dispatch!(history::trim(retention, now)))
    }

    fn sequence(&self) -> watch::Receiver<u64> {
        self.sequence.clone()
    }

    fn check_health(&self) -> Result<(), Error> {
        self.health.borrow().clone()
    }
}
