//! Tests specific to MySQL and MariaDB: logins, TLS, their limits and settings, outages.

use std::sync::Arc;

use crate::testdb::{DatabaseServer, Engine};
use catalog::{Batch, Catalog, Error, HistoryContext, SCHEMA_VERSION, StorageConfig, SyncPhase};
use serde_json::{Value, json};

use crate::harness::{
    Server, await_health, batch, list_all, names, object, open, put, query, replay, stored_objects, stream,
};
use crate::writes::cursor;

fn batch_at_version(n: u32) -> Batch {
    Batch {
        cursor: Some(cursor(&n.to_string())),
        ..batch(
            "a",
            "nodes",
            ["a", "b"].map(|name| put(&object("", name, json!({"n": n})))),
        )
    }
}

async fn connection_result(config: &StorageConfig) -> String {
    let debug_text = format!("{:?}", catalog::open(config, clock::Env::system()).await);
    assert!(!debug_text.contains("hunter2"), "{debug_text}");
    debug_text
}

#[tokio::test]
async fn a_watch_misses_no_concurrent_write() {
    let Some(server) = Server::shared(Engine::Mysql) else {
        return;
    };
    crate::postgres::check_concurrent_writers(&server).await;
}

#[tokio::test]
async fn a_slow_query_times_out() {
    let Some(server) = Server::shared(Engine::Mysql) else {
        return;
    };
    server.database("slow").await;
    crate::sqlite::check_timeout(&*open(&server.config("slow", &json!({"queryTimeout": "1ms"}))).await).await;
}

#[tokio::test]
async fn finishes_an_interrupted_migration_beside_clusterpedias_table_and_refuses_a_newer_schema() {
    let Some(server) = Server::shared(Engine::Mysql) else {
        return;
    };
    let config = server.database("schema_1").await;
    server.sql("USE schema_1; CREATE TABLE resources (name text); INSERT resources VALUES ('legacy')");
    drop(open(&config).await);
    server
        .sql("USE schema_1; DELETE FROM search_state; DROP TABLE search_journal; DROP VIEW search_resources");
    let catalog = open(&config).await;
    let web = json!({"metadata": {"creationTimestamp": "2022-03-04T00:00:00Z", "labels": {"app": "web"}}});
    catalog
        .write(batch("a", "pods", [put(&object("x", "web", web))]))
        .await
        .unwrap();
    let both = "USE schema_1; SELECT name FROM resources; SELECT name FROM search_resources
        WHERE json_unquote(json_extract(object, '$.metadata.labels.app')) = 'web' AND created_at = '2022-03-04'";
    assert_eq!(server.sql(both), "legacy\nweb");
    server.sql("UPDATE schema_1.search_state SET version = 99");
    let newer = Error::UnsupportedSchema {
        found: 99,
        supported: SCHEMA_VERSION,
    };
    assert_eq!(catalog.write(batch_at_version(1)).await.unwrap_err(), newer);
    assert_eq!(
        catalog::open(&config, clock::Env::system()).await.unwrap_err(),
        newer
    );
}

/// The history row exceeds 16 MiB, which is MariaDB's `max_allowed_packet` and the maximum frame size.
#[tokio::test]
async fn stores_objects_larger_than_a_packet() {
    let Some(server) = Server::shared(Engine::Mysql) else {
        return;
    };
    let catalog = open(&server.database("large").await).await;
    let large = |letter: &str, bytes| object("", "a", json!({"data": letter.repeat(bytes)}));
    let write = |object: &Value| {
        let history = Some(HistoryContext {
            rules_fingerprint: "r".into(),
            phase: SyncPhase::Watching,
            is_partial: false,
        });
        catalog.write(Batch {
            history,
            ..batch("a", "nodes", [put(object)])
        })
    };
    let versions = ["x", "y"].map(|letter| large(letter, (8 << 20) + 1));
    for version in &versions {
        write(version).await.unwrap();
    }
    let history = catalog
        .history(&query(""), &crate::history::ALL_TIME)
        .await
        .unwrap();
    let entry = &history.entries[0];
    let stored =
        [&entry.old, &entry.new].map(|json| serde_json::from_slice::<Value>(json.as_ref().unwrap()).unwrap());
    assert!(stored == versions);
    assert!(matches!(
        write(&large("z", 16 << 20)).await,
        Err(Error::Unstorable(_))
    ));
    // A full page leaves most of the result set unread. The next statement must not receive those rows.
    let more = (0..4).map(|n| put(&object("", &n.to_string(), json!({"data": "x".repeat(1 << 20)}))));
    catalog.write(batch("a", "nodes", more)).await.unwrap();
    assert_eq!(
        names(&catalog.list(&query("q=.data:*&limit=1")).await.unwrap().rows),
        "0"
    );
    assert_eq!(catalog.streams(None).await.unwrap().len(), 1);
}

/// These checks share one test, because they need a dedicated server, which is slow to start.
#[tokio::test]
async fn logins_settings_and_outages() {
    let server_certificate = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let started = DatabaseServer::start(Engine::Mysql, |folder| {
        let other = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        std::fs::write(folder.join("other.crt"), other.cert.pem()).unwrap();
        std::fs::write(folder.join("server.crt"), server_certificate.cert.pem()).unwrap();
        std::fs::write(
            folder.join("server.key"),
            server_certificate.signing_key.serialize_pem(),
        )
        .unwrap();
    });
    let Some(process) = started.map(Arc::new) else {
        return;
    };
    let (folder, server) = (process.folder.clone(), Server::from(process));
    let config = server.database("d").await;
    checks_certificates(&server, &folder).await;
    checks_logins(&server, &folder).await;
    // None of these defaults may change a result.
    server.sql(
        "SET GLOBAL sql_mode = 'NO_BACKSLASH_ESCAPES,PIPES_AS_CONCAT,HIGH_NOT_PRECEDENCE', GLOBAL autocommit = 0,
         GLOBAL sql_select_limit = 1, GLOBAL sql_safe_updates = 1, GLOBAL default_storage_engine = MyISAM,
         GLOBAL completion_type = 2, GLOBAL max_sort_length = 64",
    );
    // Grant only the privileges that the documentation lists.
    server.sql(
        "CREATE DATABASE s CHARACTER SET latin1; CREATE USER minimal IDENTIFIED BY 'tombolo';
         GRANT SELECT, INSERT, UPDATE, DELETE, CREATE, CREATE VIEW ON s.* TO minimal",
    );
    crate::lists::filters_by_metadata(&*open(&server.config("s", &json!({"user": "minimal"}))).await).await;
    let catalog = open(&config).await;
    survives_a_crash(&server, &*catalog).await;
    recovers_from_standby_restore_and_recreation(&server, &*catalog).await;
    server.sql("SET GLOBAL max_allowed_packet = 4194304");
    assert!(
        connection_result(&config)
            .await
            .contains("Config(\"MySQL's max_allowed_packet is 4194304")
    );
}

async fn checks_certificates(server: &Server, folder: &std::path::Path) {
    let (trusted_ca, other_ca) = (folder.join("server.crt"), folder.join("other.crt"));
    server.sql("CREATE USER secure IDENTIFIED BY 'hunter2' REQUIRE SSL; GRANT ALL ON d.* TO secure");
    let dsn = |tls: &str| json!(format!("secure@tcp(localhost:{})/d?tls={tls}", server.port));
    for (mut overrides, expected) in [
        (json!({"sslMode": "skip-verify"}), "Ok"),
        (json!({}), "Config(\"MySQL error: Access denied"),
        (
            json!({"sslMode": "verify-ca", "sslRootCertFile": trusted_ca}),
            "Ok",
        ),
        (
            json!({"sslMode": "verify-full", "sslRootCertFile": trusted_ca}),
            "not valid for name",
        ),
        (
            json!({"sslMode": "require", "sslRootCertFile": other_ca}),
            "invalid peer certificate",
        ),
        (json!({"dsn": dsn("true"), "sslRootCertFile": trusted_ca}), "Ok"),
        (json!({"dsn": dsn("true")}), "invalid peer certificate"),
        (json!({"dsn": dsn("preferred")}), "Ok"),
    ] {
        (overrides["user"], overrides["password"]) = ("secure".into(), "hunter2".into());
        let debug_text = connection_result(&server.config("d", &overrides)).await;
        assert!(debug_text.contains(expected), "{overrides}: {debug_text}");
    }
}

/// Log in twice, to cover both the full and the fast authentication of MySQL's `caching_sha2_password`.
async fn checks_logins(server: &Server, folder: &std::path::Path) {
    server.sql(
        "CREATE USER plain IDENTIFIED BY 'hunter2:@/', reader IDENTIFIED BY 'hunter2', nobody;
         GRANT ALL ON d.* TO plain, nobody; CREATE DATABASE e; GRANT SELECT ON e.* TO reader",
    );
    // MySQL 8.4 disables `mysql_native_password`, which is MariaDB's default method.
    if !server.sql("SELECT version()").contains("MariaDB") {
        server.sql("ALTER USER reader IDENTIFIED WITH sha256_password BY 'hunter2'");
    }
    let tcp = format!("tcp(127.0.0.1:{})", server.port);
    for (dsn, expected) in [
        (
            format!("plain:hunter2:@/@{tcp}/d?charset=latin1&time_zone=%27%2B01:00%27"),
            "Ok",
        ),
        (format!("plain:hunter2:@/@{tcp}/d"), "Ok"),
        (format!("nobody@{tcp}/d"), "Ok"),
        (
            format!("tombolo:tombolo@unix({}/socket)/d", folder.display()),
            "Ok",
        ),
        (
            format!("plain:hunter2@{tcp}/d"),
            "Config(\"MySQL error: Access denied",
        ),
        (
            format!("tombolo:tombolo@{tcp}/absent"),
            "Config(\"MySQL error: Unknown database",
        ),
        (
            format!("tombolo:tombolo@{tcp}/d?absent=1"),
            "Config(\"MySQL error: Unknown system variable",
        ),
        (
            format!("reader:hunter2@{tcp}/e"),
            "Config(\"MySQL error: CREATE command denied",
        ),
    ] {
        let debug_text = connection_result(&server.config("d", &json!({"dsn": dsn, "password": null}))).await;
        assert!(debug_text.contains(expected), "{dsn}: {debug_text}");
    }
}

async fn survives_a_crash(server: &Server, catalog: &dyn Catalog) {
    catalog.write(batch_at_version(1)).await.unwrap();
    let (mut before, start) = (stored_objects(catalog).await, *catalog.sequence().borrow());
    // Stall the batch at its journal insert, after it has written its cursor.
    server.sql("CREATE TRIGGER d.stall BEFORE INSERT ON d.search_journal FOR EACH ROW DO sleep(600)");
    let crash = async {
        let stalled = "SELECT 1 FROM information_schema.processlist WHERE state = 'User sleep'";
        while server.sql(stalled).is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        assert!(server.run("crash").status.success());
    };
    let (failed, ()) = tokio::join!(catalog.write(batch_at_version(2)), crash);
    assert!(matches!(failed, Err(Error::Unavailable(_))), "{failed:?}");
    assert!(matches!(catalog.streams(None).await, Err(Error::Unavailable(_))));

    assert!(server.run("up").status.success());
    server.sql("DROP TRIGGER d.stall");
    assert_eq!(stored_objects(catalog).await, before);
    assert_eq!(catalog.streams(None).await.unwrap()[0].1, cursor("1"));
    assert_eq!(catalog.write(batch_at_version(2)).await.unwrap().updated, 2);
    replay(catalog, &mut before, start, start + 2).await;
    assert_eq!(before, stored_objects(catalog).await);
}

async fn recovers_from_standby_restore_and_recreation(server: &Server, catalog: &dyn Catalog) {
    // The administrator's account can write despite `read_only`.
    server.sql("SET GLOBAL read_only = 1");
    await_health(catalog, |health| *health == Err(Error::ReadOnly)).await;
    assert_eq!(catalog.write(batch_at_version(3)).await, Err(Error::ReadOnly));
    assert_eq!(catalog.compact(0).await, Err(Error::ReadOnly));
    let standby = open(&server.config("d", &Value::Null)).await;
    assert_eq!(names(&list_all(&*standby, query("")).await), "a b");
    server.sql("SET GLOBAL read_only = 0");
    await_health(catalog, Result::is_ok).await;

    let next = Batch {
        expected_cursor: Some(cursor("2")),
        ..batch_at_version(3)
    };
    let newest = *catalog.sequence().borrow();
    server.sql(&format!(
        "USE d; BEGIN; UPDATE search_streams SET resource_version = '1'; UPDATE search_state SET sequence = {newest} - 2; COMMIT"
    ));
    catalog.sequence().wait_for(|it| *it < newest).await.unwrap();
    assert_eq!(catalog.write(next.clone()).await, Err(Error::Diverged));
    assert!(matches!(
        catalog.events(&[], newest, 1).await,
        Err(Error::Expired { .. })
    ));

    server.sql("DROP DATABASE d");
    await_health(catalog, |health| matches!(health, Err(Error::Unavailable(_)))).await;
    server.database("d").await;
    await_health(catalog, Result::is_ok).await;
    assert_eq!(catalog.write(next).await, Err(Error::Diverged));
    catalog.write(batch_at_version(1)).await.unwrap();
    assert!(
        catalog
            .get(&stream("a", "nodes"), "", "a")
            .await
            .unwrap()
            .is_some()
    );
}

/// Uses a mock server to request authentication plugins that a stock server has no account for.
#[tokio::test]
async fn rejects_unknown_and_cleartext_auth_plugins() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let frame = |number: u8, body: &[u8]| [&[body.len() as u8, 0, 0, number], body].concat();
    let greeting = b"\x0a8.4.0\0\x01\0\0\0abcdefgh\0\x00\x82\x2d\x02\0\x08\0\x15\0\0\0\0\0\0\0\0\0\0ijklmnopqrst\0mysql_native_password\0";
    for (method, options, expected) in [
        ("dialog", "", "dialog"),
        ("mysql_clear_password", "", "exposes the password"),
        (
            "mysql_old_password",
            "allowCleartextPasswords=true",
            "exposes the password",
        ),
        (
            "mysql_clear_password",
            "allowCleartextPasswords=true",
            "closed the connection",
        ),
        ("dialog", "tls=skip-verify", "does not offer TLS"),
    ] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dsn = format!("u:hunter2@tcp({})/d?{options}", listener.local_addr().unwrap());
        let config =
            StorageConfig::parse(&json!({"type": "mysql", "dsn": dsn}).to_string(), &|_| None).unwrap();
        let serve = async {
            let (mut socket, mut sent) = (listener.accept().await.unwrap().0, Vec::new());
            let switch = [b"\xfe", method.as_bytes(), b"\0abcdefghijklmnopqrst\0"].concat();
            socket
                .write_all(&[frame(0, greeting), frame(2, &switch)].concat())
                .await
                .unwrap();
            socket.shutdown().await.unwrap();
            drop(socket.read_to_end(&mut sent).await);
            String::from_utf8_lossy(&sent).contains("hunter2")
        };
        let (debug_text, has_password) = tokio::join!(connection_result(&config), serve);
        assert!(debug_text.contains(expected), "{method} {options}: {debug_text}");
        assert_eq!(has_password, expected == "closed the connection");
    }
}
