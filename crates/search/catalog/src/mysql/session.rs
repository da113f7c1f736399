//! Pooled connections, transactions, and statements with parameters.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use clock::MutexExt as _;
use data_encoding::HEXLOWER;
use rustls::ClientConfig;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::wire::{Connection, Row};
use super::{MAX_OBJECT_BYTES, Server};
use crate::Error;
use crate::sql::Param;

/// Session settings that override the server's defaults. Backslashes must escape in `LIKE`, and the shared SQL quotes
/// names with `"`. By default MariaDB converts a long `IN` list into a temporary table without an index.
const SESSION_SETTINGS: &str = "SET NAMES utf8mb4, sql_mode = 'STRICT_ALL_TABLES,ANSI_QUOTES,NO_ENGINE_SUBSTITUTION', autocommit = 1,
    completion_type = 0, max_sort_length = 1024, sql_safe_updates = 0, sql_big_selects = 1, sql_select_limit = 18446744073709551615
    /*M! , in_predicate_conversion_threshold = 0 */";
/// The approximate size limit of a statement, which keeps it well below `max_allowed_packet`.
pub(super) const STATEMENT_BYTES: usize = 1 << 20;
/// MariaDB's and MySQL's error codes for a statement timeout.
const TIMEOUT_ERROR_CODES: [u16; 2] = [1969, 3024];

#[derive(Clone)]
pub(crate) struct Pool(Arc<Shared>);

struct Shared {
    server: Server,
    tls: Option<Arc<ClientConfig>>,
    idle: Mutex<Vec<Connection>>,
    permits: Arc<Semaphore>,
}

impl Pool {
    pub(crate) fn new(server: &Server, size: usize) -> Result<Self, String> {
        Ok(Self(Arc::new(Shared {
            server: server.clone(),
            tls: server
                .tls
                .as_ref()
                .map(|tls| tls.config().map(Arc::new))
                .transpose()?,
            idle: Mutex::default(),
            permits: Arc::new(Semaphore::new(size)),
        })))
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.0.idle.locked()
    }

    pub(crate) async fn get(&self) -> Result<Client, Error> {
        let Shared {
            server, tls, permits, ..
        } = &*self.0;
        let permit = permits
            .clone()
            .acquire_owned()
            .await
            .expect("the semaphore is never closed");
        let client = |connection| Client {
            connection,
            pool: self.clone(),
            _permit: permit,
            holds_transaction_or_lock: false,
            read_timeout: None,
        };
        if let Some(idle) =
            std::iter::from_fn(|| self.idle().pop()).find_map(|mut it| it.is_idle().then_some(it))
        {
            return Ok(client(idle));
        }
        let opened =
            tokio::time::timeout(server.connect_timeout, Connection::open(server, tls.as_ref())).await;
        let mut client =
            client(opened.map_err(|_| crate::remote::unresponsive_error(server.connect_timeout))??);
        for (name, value) in &server.variables {
            client
                .connection
                .send_statement(&format!("SET {name} = {value}"))
                .await?;
        }
        client.run(SESSION_SETTINGS, &[]).await?;
        let max_packet_bytes = client
            .query_one("SELECT @@max_allowed_packet", |row| row.integer(0))
            .await?;
        if max_packet_bytes < crate::to_signed(MAX_OBJECT_BYTES) {
            return Err(Error::Config(format!(
                "MySQL's max_allowed_packet is {max_packet_bytes}: set it to at least 16M"
            )));
        }
        Ok(client)
    }

    pub(crate) fn disconnect(&self) {
        self.idle().clear();
    }
}

/// A pooled connection. Dropping it closes it, which rolls back its transaction and frees its locks.
pub(crate) struct Client {
    connection: Connection,
    pool: Pool,
    _permit: OwnedSemaphorePermit,
    /// Whether the connection holds a transaction or a lock.
    pub(super) holds_transaction_or_lock: bool,
    /// The timeout and deadline of the current read.
    read_timeout: Option<(Duration, Instant)>,
}

impl Client {
    /// Returns the connection to its pool if it is reusable.
    pub(crate) fn release(self) {
        if !self.holds_transaction_or_lock {
            self.pool.idle().push(self.connection);
        }
    }

    /// Starts a transaction that reads one snapshot.
    pub(super) async fn begin_read(&mut self, timeout: Duration) -> Result<(), Error> {
        self.begin("REPEATABLE READ, READ ONLY").await?;
        self.read_timeout = Some((timeout, Instant::now() + timeout));
        Ok(())
    }

    pub(super) async fn end_read(&mut self) -> Result<(), Error> {
        self.read_timeout = None;
        // Read the rest of the result set before committing. If too much remains, skip the commit and let the
        // connection be closed, which is the only way to cancel a result set.
        if self.connection.drain_result(STATEMENT_BYTES).await? {
            self.run("COMMIT", &[]).await?;
            self.holds_transaction_or_lock = false;
        }
        Ok(())
    }

    /// Starts a transaction in which each statement sees all earlier commits. If this process hangs during the
    /// transaction, the server closes the connection after 30 seconds, which releases its locks.
    pub(super) async fn begin_write(&mut self) -> Result<(), Error> {
        self.begin("READ COMMITTED").await?;
        self.run("SET wait_timeout = 30", &[]).await.map(drop)
    }

    pub(super) async fn commit(&mut self) -> Result<(), Error> {
        self.run("COMMIT", &[]).await?;
        self.run("SET wait_timeout = DEFAULT", &[]).await?;
        self.holds_transaction_or_lock = false;
        Ok(())
    }

    async fn begin(&mut self, isolation: &str) -> Result<(), Error> {
        self.holds_transaction_or_lock = true;
        self.run(&format!("SET TRANSACTION ISOLATION LEVEL {isolation}"), &[])
            .await?;
        self.run("START TRANSACTION", &[]).await.map(drop)
    }

    /// Sends a statement and returns the number of changed rows. `$1` stands for the first parameter. Text parameters
    /// are sent as hexadecimal literals, so that no server setting allows SQL injection. An empty list is sent as
    /// NULL.
    pub(super) async fn run(&mut self, text: &str, params: &[Param]) -> Result<u64, Error> {
        let (mut literals, mut inline_bytes, mut variables) = (Vec::new(), 0, Vec::new());
        for param in params {
            let list = |values: Vec<String>| {
                if values.is_empty() {
                    "NULL".into()
                } else {
                    values.join(",")
                }
            };
            literals.push(match param {
                Param::Text(text)
                    if text.len() > 1_000 && inline_bytes + text.len() > 2 * STATEMENT_BYTES =>
                {
                    let name = format!("@p{}", variables.len());
                    self.upload_to_variable(&name, text).await?;
                    variables.push(format!("{name} = NULL"));
                    name
                }
                Param::Text(text) => {
                    inline_bytes += text.len();
                    hex(text.as_bytes())
                }
                Param::Integer(number) => number.to_string(),
                Param::Real(number) => format!("{number:e}"),
                Param::Texts(values) => list(values.iter().map(|text| hex(text.as_bytes())).collect()),
                Param::Integers(values) => list(values.iter().map(i64::to_string).collect()),
            });
        }
        let mut parts = text.split('$');
        let mut statement = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (number, rest) = part.split_at(part.bytes().take_while(u8::is_ascii_digit).count());
            let position: usize = number.parse().expect("$ only starts a parameter");
            statement.extend([&literals[position - 1], rest]);
        }
        let changed = self.connection.send_statement(&statement).await?;
        if !variables.is_empty() && !self.connection.is_busy {
            self.connection
                .send_statement(&format!("SET {}", variables.join(", ")))
                .await?;
        }
        Ok(changed)
    }

    /// Stores a long text in a user variable, in several statements.
    async fn upload_to_variable(&mut self, name: &str, text: &str) -> Result<(), Error> {
        let mut start = "_binary''";
        for piece in text.as_bytes().chunks(2 * STATEMENT_BYTES) {
            self.connection
                .send_statement(&format!("SET {name} = CONCAT({start}, {})", hex(piece)))
                .await?;
            start = name;
        }
        Ok(())
    }

    /// Passes each row to `on_row` until it returns false.
    pub(super) async fn each_row(
        &mut self,
        text: &str,
        params: &[Param],
        mut on_row: impl FnMut(&Row<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let read_timeout = self.read_timeout;
        let text = match read_timeout {
            None => text.to_owned(),
            Some((timeout, _)) if self.connection.is_mariadb => {
                format!(
                    "SET STATEMENT max_statement_time = {} FOR {text}",
                    timeout.as_secs_f64()
                )
            }
            Some((timeout, _)) => text.replacen(
                "SELECT",
                &format!("SELECT /*+ MAX_EXECUTION_TIME({}) */", timeout.as_millis()),
                1,
            ),
        };
        let read = async {
            self.run(&text, params).await?;
            while let Some(row) = self.connection.next_row().await?
                && on_row(&row)?
            {
                if let Some((timeout, _)) = read_timeout.filter(|(_, end)| *end < Instant::now()) {
                    return Err(Error::Timeout(timeout));
                }
            }
            Ok(())
        };
        read.await.map_err(|error| match read_timeout {
            Some((timeout, _)) if TIMEOUT_ERROR_CODES.contains(&self.last_error()) => Error::Timeout(timeout),
            Some(_) | None => error,
        })
    }

    /// Runs a query and maps each row with `read`.
    pub(super) async fn query_all<T>(
        &mut self,
        text: &str,
        params: &[Param],
        mut read: impl FnMut(&Row<'_>) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        let mut rows = Vec::new();
        let on_row = |row: &Row<'_>| read(row).map(|it| rows.push(it)).map(|()| true);
        self.each_row(text, params, on_row).await?;
        Ok(rows)
    }

    /// Runs a query that must return a row, and maps that row with `read`.
    pub(super) async fn query_one<T>(
        &mut self,
        text: &str,
        read: impl FnMut(&Row<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let row = self.query_all(text, &[], read).await?.pop();
        row.ok_or_else(|| Error::Unavailable("its schema is incomplete".into()))
    }

    /// The server's error code for the last statement, or 0.
    pub(super) fn last_error(&self) -> u16 {
        self.connection.last_error
    }
}

fn hex(bytes: &[u8]) -> String {
    format!("_binary x'{}'", HEXLOWER.encode(bytes))
}
