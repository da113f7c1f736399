//! The catalog in one SQLite file: one thread writes, and reads borrow a connection from a small pool.

mod backfill;
mod callbacks;
mod delivery_counts;
mod history;
mod read;
mod write;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use clock::MutexExt as _;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use query::{Period, Query, ResourceFilter};
use rusqlite::{Connection, ErrorCode, OpenFlags, TransactionBehavior};
use tokio::sync::{Semaphore, oneshot, watch};

use crate::{
    Batch, Catalog, Counts, Cursor, Error, Events, History, MAX_TRANSACTION_ROWS, ObjectRow, Page,
    ResourceStream, Retention, SCHEMA_VERSION, WriteCounts, sql, to_signed,
};
use write::Job;

const MIGRATIONS: [&str; SCHEMA_VERSION] = [include_str!("schema-1.sql"), include_str!("schema-2.sql")];
const READERS: usize = 4;
/// Pages of 8 KiB hold three typical objects. A negative cache size is in KiB.
const WRITER_SETTINGS: &str = "PRAGMA page_size = 8192; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
    PRAGMA cache_size = -4096; PRAGMA wal_autocheckpoint = 4096; PRAGMA journal_size_limit = 67108864";
const READER_SETTINGS: &str =
    "PRAGMA query_only = true; PRAGMA cache_size = -512; PRAGMA case_sensitive_like = true";

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<rusqlite::types::FromSqlError> for Error {
    fn from(error: rusqlite::types::FromSqlError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

#[derive(Debug)]
pub(crate) struct Sqlite {
    jobs: mpsc::Sender<Job>,
    readers: Arc<Readers>,
    permits: Arc<Semaphore>,
    sequence: watch::Receiver<u64>,
}

#[derive(Debug)]
struct Readers {
    path: PathBuf,
    timeout: Duration,
    idle: Mutex<Vec<Connection>>,
}

impl Sqlite {
    pub(crate) async fn open(path: &Path, timeout: Duration, env: clock::Env) -> Result<Self, Error> {
        let (jobs, queue) = mpsc::channel();
        let (owned_path, start) = (path.to_owned(), crate::initial_sequence_sql(&env));
        let (connection, sequence) = run_blocking(move || open_and_migrate(&owned_path, &start)).await?;
        let (sender, sequence) = watch::channel(sequence);
        let thread = std::thread::Builder::new().name("search-writer".into());
        let started = thread.spawn(move || write::run(connection, &queue, &sender, &env));
        started.map_err(|error| Error::Unavailable(format!("cannot start its writer: {error}")))?;
        let readers = Arc::new(Readers {
            path: path.to_owned(),
            timeout,
            idle: Mutex::default(),
        });
        Ok(Self {
            jobs,
            readers,
            permits: Arc::new(Semaphore::new(READERS)),
            sequence,
        })
    }

    fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Connection) -> Result<T, Error> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, Error>> {
        Box::pin(async move {
            let permit = Arc::clone(&self.permits).acquire_owned().await;
            let readers = Arc::clone(&self.readers);
            run_blocking(move || {
                let _permit = permit;
                readers.read(read)
            })
            .await
        })
    }

    /// Queues a job for the writer thread and waits for its reply.
    async fn submit<T>(
        &self,
        job: impl FnOnce(oneshot::Sender<Result<T, Error>>) -> Job,
    ) -> Result<T, Error> {
        let (reply, reply_receiver) = oneshot::channel();
        self.jobs.send(job(reply)).map_err(|_| Error::writer_stopped())?;
        reply_receiver.await.map_err(|_| Error::writer_stopped())?
    }

    /// Runs one statement on the writer, and counts the rows that it changed.
    async fn execute(&self, text: &str, params: Vec<rusqlite::types::Value>) -> Result<usize, Error> {
        self.submit(|reply| Job::Execute(text.to_owned(), params, reply))
            .await
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| Error::Unavailable(error.to_string()))?
}

impl Readers {
    fn read<T>(&self, read: impl FnOnce(&Connection) -> Result<T, Error>) -> Result<T, Error> {
        let idle = || self.idle.locked();
        let pooled = idle().pop();
        let mut connection = pooled.map_or_else(|| connect(&self.path, READER_SETTINGS), Ok)?;
        let deadline = Instant::now() + self.timeout;
        connection.progress_handler(2_000, Some(move || Instant::now() >= deadline))?;
        let snapshot = connection.transaction()?;
        let result = read(&snapshot);
        let ended = snapshot.finish();
        if result.is_ok() && ended.is_ok() {
            idle().push(connection);
        }
        result.map_err(|error| {
            if Instant::now() >= deadline {
                Error::Timeout(self.timeout)
            } else {
                error
            }
        })
    }
}

fn connect(path: &Path, settings: &str) -> rusqlite::Result<Connection> {
    let connection = Connection::open_with_flags(
        path,
        OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX,
    )?;
    connection.busy_timeout(Duration::from_secs(10))?;
    connection.execute_batch(settings)?;
    Ok(connection)
}

/// Creates or migrates the file; returns the writer's connection and the newest sequence number.
fn open_and_migrate(path: &Path, initial_sequence_sql: &str) -> Result<(Connection, u64), Error> {
    let unusable =
        |error: &dyn std::fmt::Display| Error::Config(format!("cannot use {}: {error}", path.display()));
    create_private_file(path).map_err(|error| unusable(&error))?;
    let mut connection = connect(path, WRITER_SETTINGS).map_err(|error| match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseBusy) => error.into(),
        _ => unusable(&error),
    })?;
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let number = |text: &str| transaction.query_row(text, [], |row| row.get::<_, i64>(0));
    let exists = number("SELECT count(*) FROM sqlite_schema WHERE name = 'search_state'")? > 0;
    let version = if exists {
        number("SELECT version FROM search_state")?
    } else {
        0
    };
    for migration in crate::pending_migrations(&MIGRATIONS, version)? {
        transaction.execute_batch(migration)?;
    }
    transaction.execute_batch(delivery_counts::CREATE_TABLES)?;
    if !exists {
        transaction.execute_batch(initial_sequence_sql)?;
    }
    let sequence = number(sql::SELECT_STATE)?;
    transaction.commit()?;
    backfill::run(&mut connection)?;
    Ok((connection, sequence.cast_unsigned()))
}

/// Creates the database file with owner-only permissions if it is missing. SQLite gives its other files the same mode.
/// An existing file is never opened here, because closing it would release the locks that this process holds on it.
fn create_private_file(path: &Path) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let mut options = std::fs::OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    match options.write(true).create_new(true).open(path) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

impl Catalog for Sqlite {
    fn write(&self, batch: Batch) -> BoxFuture<'_, Result<WriteCounts, Error>> {
        Box::pin(async move {
            let batch = batch.validate()?;
            self.submit(|reply| Job::Write(Box::new(batch), reply)).await
        })
    }

    fn streams(&self, cluster: Option<&str>) -> BoxFuture<'_, Result<Vec<(ResourceStream, Cursor)>, Error>> {
        let cluster = cluster.map(str::to_owned);
        self.read(move |connection| read::streams(connection, cluster))
    }

    fn keys(
        &self,
        stream: &ResourceStream,
        after: Option<&(String, String)>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<(String, String)>, Error>> {
        let (stream, after) = (stream.clone(), after.cloned().unwrap_or_default());
        self.read(move |connection| read::keys(connection, &stream, &after, limit))
    }

    fn remove_stream(&self, stream: &ResourceStream) -> BoxFuture<'_, Result<(), Error>> {
        let stream = stream.clone();
        Box::pin(async move {
            crate::clear_stream(self, &stream).await?;
            let ResourceStream { cluster, gvr } = stream;
            let params = [gvr.group, gvr.version, gvr.resource, cluster].map(Into::into);
            self.execute(&sql::delete_empty_stream(), params.into())
                .await
                .map(drop)
        })
    }

    fn get(
        &self,
        stream: &ResourceStream,
        namespace: &str,
        name: &str,
    ) -> BoxFuture<'_, Result<Option<ObjectRow>, Error>> {
        let (stream, namespace, name) = (Arc::new(stream.clone()), namespace.to_owned(), name.to_owned());
        self.read(move |connection| read::get(connection, &stream, &namespace, &name))
    }

    fn list(&self, query: &Query) -> BoxFuture<'_, Result<Page, Error>> {
        let query = query.clone();
        self.read(move |connection| read::list(connection, &query))
    }

    fn count(&self, query: &Query) -> BoxFuture<'_, Result<Counts, Error>> {
        let query = query.clone();
        self.read(move |connection| read::count(connection, &query))
    }

    fn events(
        &self,
        resources: &[ResourceFilter],
        after: u64,
        limit: usize,
    ) -> BoxFuture<'_, Result<Events, Error>> {
        let resources = resources.to_vec();
        self.read(move |connection| read::events(connection, &resources, after, limit))
    }

    fn journal_range(&self) -> BoxFuture<'_, Result<RangeInclusive<u64>, Error>> {
        self.read(read::journal_range)
    }

    fn compact(&self, keep: u64) -> BoxFuture<'_, Result<(), Error>> {
        async move {
            self.execute(sql::ADVANCE_COMPACTION_POINT, vec![to_signed(keep).into()])
                .await?;
            while self
                .execute(sql::TRIM_JOURNAL, vec![to_signed(MAX_TRANSACTION_ROWS).into()])
                .await?
                == MAX_TRANSACTION_ROWS
            {}
            Ok(())
        }
        .boxed()
    }

    fn history(&self, query: &Query, period: &Period) -> BoxFuture<'_, Result<History, Error>> {
        let (query, period) = (query.clone(), *period);
        self.read(move |mut session| {
            history::expect_ready(crate::history::read(&mut session, &query, &period))
        })
    }

    fn trim_history(&self, retention: Retention, now: jiff::Timestamp) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(self.submit(move |reply| Job::Trim(retention, now, reply)))
    }

    fn sequence(&self) -> watch::Receiver<u64> {
        self.sequence.clone()
    }

    /// Always succeeds, because SQLite is embedded.
    fn check_health(&self) -> Result<(), Error> {
        Ok(())
    }
}
