//! One conformance suite for all databases, and database-specific tests.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod config;
mod counts;
mod deliveries;
mod harness;
mod history;
mod lists;
mod migration;
mod model;
mod mysql;
mod paging;
mod postgres;
mod properties;
mod queries;
mod sqlite;
mod testdb;
mod writes;

/// Runs each case on a new database of each kind. Databases of one kind share a server.
macro_rules! conformance {
    ($($module:ident::$case:ident),* $(,)?) => {
        mod on_sqlite {
            $(#[tokio::test]
            async fn $case() {
                let folder = tempfile::tempdir().unwrap();
                let config = catalog::StorageConfig::sqlite(folder.path().join("search.db"));
                crate::$module::$case(&*crate::harness::open(&config).await).await;
            })*
        }
        mod on_postgres {
            $(#[tokio::test]
            async fn $case() {
                let Some(server) = crate::harness::Server::shared_postgres() else { return };
                let config = server.database(stringify!($case)).await;
                crate::$module::$case(&*crate::harness::open(&config).await).await;
            })*
        }
        mod on_mysql {
            $(#[tokio::test]
            async fn $case() {
                let Some(server) = crate::harness::Server::shared(crate::testdb::Engine::Mysql) else { return };
                let config = server.database(stringify!($case)).await;
                crate::$module::$case(&*crate::harness::open(&config).await).await;
            })*
        }
    };
}

conformance!(
    counts::counts_agree_with_lists,
    counts::refuses_too_many_groups,
    deliveries::sql_agrees_with_the_deliveries,
    history::records_changes_but_no_first_sync_or_removal,
    history::separates_content_from_status_and_heartbeats,
    history::filters_and_pages_history,
    history::trims_each_class_by_size_and_by_age,
    lists::filters_by_metadata,
    lists::filters_by_labels_and_fields,
    lists::evaluates_find_queries,
    lists::sorts_by_orderby,
    lists::searches_owners,
    lists::evaluates_where_sql,
    lists::grants_restrict_every_query,
    model::agrees_with_a_naive_evaluation,
    paging::pages_by_offset,
    paging::pages_through_concurrent_writes,
    paging::ends_a_large_page_early,
    properties::sql_agrees_with_in_memory_matching,
    properties::executes_every_valid_query,
    queries::returns_matches_or_an_error,
    queries::pages_and_counts_by_health,
    writes::writes_gets_and_deletes,
    writes::stores_any_string,
    writes::replaying_the_journal_reproduces_the_table,
    writes::compacts_the_journal,
    writes::removes_a_stream,
    writes::refuses_a_batch_that_continues_from_another_cursor,
    writes::resource_versions_from_an_earlier_database_are_expired,
);
