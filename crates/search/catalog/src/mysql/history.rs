//! The history [`Session`] for MySQL.

use std::time::Duration;

use query::{Period, Query};

use super::wire::Row;
use super::{Client, write};
use crate::history::{Session, SqlRow};
use crate::sql::{Dialect, Statement};
use crate::{Error, History, Retention};

pub(crate) async fn read(
    client: &mut Client,
    query: Query,
    period: Period,
    timeout: Duration,
) -> Result<History, Error> {
    client.begin_read(timeout).await?;
    let history = crate::history::read(client, &query, &period).await?;
    client.end_read().await.map(|()| history)
}

pub(crate) async fn trim(
    client: &mut Client,
    retention: Retention,
    now: jiff::Timestamp,
) -> Result<bool, Error> {
    write::lock(client).await?;
    let has_more = crate::history::trim(client, retention, now).await?;
    client.commit().await.map(|()| has_more)
}

impl SqlRow for Row<'_> {
    fn integer(&self, column: usize) -> Result<i64, Error> {
        Row::integer(self, column)
    }

    fn text(&self, column: usize) -> Result<&str, Error> {
        Row::text(self, column)
    }
}

impl Session for Client {
    const DIALECT: Dialect = Dialect::Mysql;

    async fn each_row(
        &mut self,
        statement: Statement,
        mut on_row: impl FnMut(&dyn SqlRow) -> Result<bool, Error> + Send,
    ) -> Result<(), Error> {
        Client::each_row(self, &statement.text, &statement.params, |row| on_row(row)).await
    }

    async fn execute(&mut self, statement: Statement) -> Result<(), Error> {
        self.run(&statement.text, &statement.params).await.map(drop)
    }
}
