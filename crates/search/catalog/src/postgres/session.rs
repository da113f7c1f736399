//! Connections whose session settings, such as `search_path`, are applied in each transaction. PgBouncer rejects them
//! as startup parameters, and may run each transaction on a different server connection.

use std::collections::BTreeMap;
use std::sync::Arc;

use deadpool_postgres::{Manager, Object};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Error, IsolationLevel, Row, Transaction};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::Server;

type Params<'a> = &'a [(&'a (dyn ToSql + Sync), Type)];

/// The statements that apply these settings until the end of a transaction.
pub(super) fn set_local_statements(settings: &BTreeMap<String, String>) -> Arc<str> {
    let literal = |text: &str| format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"));
    let set = |(name, value): (&String, &String)| {
        format!("SELECT set_config({}, {}, true);", literal(name), literal(value))
    };
    settings.iter().map(set).collect::<String>().into()
}

#[derive(Clone)]
pub(crate) struct Pool {
    connections: deadpool_postgres::Pool,
    settings: Arc<str>,
}

impl Pool {
    pub(crate) fn new(server: &Server, size: usize) -> Result<Self, String> {
        let tls = MakeRustlsConnect::new(server.tls.config()?);
        let builder = deadpool_postgres::Pool::builder(Manager::new(server.config.clone(), tls));
        Ok(Self {
            connections: builder
                .max_size(size)
                .build()
                .map_err(|error| error.to_string())?,
            settings: server.settings.clone(),
        })
    }

    pub(crate) async fn get(&self) -> Result<Client, crate::Error> {
        Ok(Client {
            connection: self.connections.get().await?,
            settings: self.settings.clone(),
        })
    }

    pub(crate) fn disconnect(&self) {
        self.connections.retain(|_, _| false);
    }
}

/// A pooled connection. It does not expose the driver's client, so that no statement runs without the settings.
pub(crate) struct Client {
    connection: Object,
    settings: Arc<str>,
}

impl Client {
    /// Closes the connection instead of returning it to its pool.
    pub(crate) fn close(self) {
        drop(Object::take(self.connection));
    }

    /// A transaction that reads one snapshot.
    pub(super) async fn begin_read(&mut self) -> Result<Transaction<'_>, Error> {
        let builder = (**self.connection)
            .build_transaction()
            .isolation_level(IsolationLevel::RepeatableRead);
        configure(builder.read_only(true).start().await?, &self.settings).await
    }

    /// A transaction in which each statement sees all earlier commits.
    pub(super) async fn begin_write(&mut self) -> Result<Transaction<'_>, Error> {
        let builder = (**self.connection)
            .build_transaction()
            .isolation_level(IsolationLevel::ReadCommitted);
        configure(builder.start().await?, &self.settings).await
    }

    /// Runs one statement. An explicit transaction costs three more round trips, so it is used only if there are
    /// session settings.
    pub(super) async fn query_typed(&mut self, text: &str, params: Params<'_>) -> Result<Vec<Row>, Error> {
        if self.settings.is_empty() {
            return self.connection.query_typed(text, params).await;
        }
        let transaction = self.begin_write().await?;
        let rows = transaction.query_typed(text, params).await?;
        transaction.commit().await.map(|()| rows)
    }

    /// Like [`Self::query_typed`], but returns the number of affected rows.
    pub(super) async fn execute_typed(&mut self, text: &str, params: Params<'_>) -> Result<u64, Error> {
        let transaction = self.begin_write().await?;
        let count = transaction.execute_typed(text, params).await?;
        transaction.commit().await.map(|()| count)
    }
}

async fn configure<'a>(transaction: Transaction<'a>, settings: &str) -> Result<Transaction<'a>, Error> {
    if !settings.is_empty() {
        transaction.batch_execute(settings).await?;
    }
    Ok(transaction)
}
