//! The history [`Session`] for PostgreSQL.

use std::time::Duration;

use query::{Period, Query};

use super::read::TimedTransaction;
use super::{Client, SERVER_TIMEOUT, write};
use crate::history::{Session, SqlRow};
use crate::sql::{Dialect, Statement};
use crate::{Error, History, Retention};

pub(crate) async fn read(
    client: &mut Client,
    query: Query,
    period: Period,
    timeout: Duration,
) -> Result<History, Error> {
    let (mut session, _) = TimedTransaction::begin(client, timeout, "SET LOCAL enable_sort = off").await?;
    crate::history::read(&mut session, &query, &period).await
}

pub(crate) async fn trim(
    client: &mut Client,
    retention: Retention,
    now: jiff::Timestamp,
) -> Result<bool, Error> {
    let (transaction, _) = write::lock(client).await?;
    let mut session = TimedTransaction {
        transaction,
        timeout: SERVER_TIMEOUT,
    };
    let has_more = crate::history::trim(&mut session, retention, now).await?;
    session.transaction.commit().await?;
    Ok(has_more)
}

impl SqlRow for tokio_postgres::Row {
    fn integer(&self, column: usize) -> Result<i64, Error> {
        Ok(self
            .try_get(column)
            .or_else(|_| self.try_get::<_, bool>(column).map(i64::from))?)
    }

    fn text(&self, column: usize) -> Result<&str, Error> {
        Ok(self.try_get(column)?)
    }
}

impl Session for TimedTransaction<'_> {
    const DIALECT: Dialect = Dialect::Postgres;

    async fn each_row(
        &mut self,
        statement: Statement,
        mut on_row: impl FnMut(&dyn SqlRow) -> Result<bool, Error> + Send,
    ) -> Result<(), Error> {
        TimedTransaction::each_row(self, statement, |row| on_row(row)).await
    }

    async fn execute(&mut self, statement: Statement) -> Result<(), Error> {
        TimedTransaction::each_row(self, statement, |_| Ok(true)).await
    }
}
