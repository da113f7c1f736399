//! The history [`Session`] for SQLite.

use futures::FutureExt as _;
use rusqlite::{Connection, TransactionBehavior, params_from_iter};

use super::read;
use crate::history::{Session, SqlRow};
use crate::sql::{Dialect, Statement};
use crate::{Error, Retention};

/// Returns the output of a session's future. SQLite calls block, so it is never pending.
pub(super) fn expect_ready<T>(work: impl Future<Output = T>) -> T {
    work.now_or_never().expect("SQLite futures are always ready")
}

pub(super) fn trim(
    connection: &mut Connection,
    retention: Retention,
    now: jiff::Timestamp,
) -> Result<bool, Error> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let has_more = expect_ready(crate::history::trim(&mut &*transaction, retention, now))?;
    transaction.commit()?;
    Ok(has_more)
}

impl SqlRow for rusqlite::Row<'_> {
    fn integer(&self, column: usize) -> Result<i64, Error> {
        Ok(self.get(column)?)
    }

    fn text(&self, column: usize) -> Result<&str, Error> {
        Ok(self.get_ref(column)?.as_str()?)
    }
}

impl Session for &Connection {
    const DIALECT: Dialect = Dialect::Sqlite;

    async fn each_row(
        &mut self,
        statement: Statement,
        mut on_row: impl FnMut(&dyn SqlRow) -> Result<bool, Error> + Send,
    ) -> Result<(), Error> {
        read::each_row(self, statement, |row| on_row(row))
    }

    async fn execute(&mut self, statement: Statement) -> Result<(), Error> {
        let (mut prepared, params) = read::prepare(self, statement)?;
        prepared.execute(params_from_iter(params))?;
        Ok(())
    }
}
