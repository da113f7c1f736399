//! `--storage-config`, and connecting to PostgreSQL as libpq does.

use std::path::Path;
use std::process::Command;

use catalog::{Error, StorageConfig};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{Server, batch, object, open, put, stored_objects, stream};

fn parse(yaml: &str, variables: &[(&str, &str)]) -> Result<StorageConfig, Error> {
    StorageConfig::parse(yaml, &|name| {
        variables
            .iter()
            .find(|(key, _)| *key == name)
            .map(|(_, value)| (*value).to_owned())
    })
}

#[test]
fn reads_clusterpedias_format_and_shows_no_password() {
    let fields = "type: postgres\nhost: db\nport: \"5433\"\nuser: u\npassword: hunter2\ndatabase: fleet\nlog: {level: Warn}";
    for (yaml, variables, expected) in [
        (
            fields,
            &[][..],
            r#"[Tcp("db")], ports: [5433], database: Some("fleet"), user: Some("u")"#,
        ),
        (
            fields,
            &[("DB_HOST", "other"), ("DB_PORT", "1")],
            r#"[Tcp("other")], ports: [1]"#,
        ),
        (
            fields,
            &[("DB_DSN", r"host=x password='hunter2 \'' dbname = 'a b'")],
            r#"[Tcp("x")], ports: [], database: Some("a b"), user: None"#,
        ),
        (
            "type: postgres\ndsn: postgresql://u%40x:hunter2@[::1]:9,b/d?sslmode=verify-full&TimeZone=UTC",
            &[],
            r#"[Tcp("::1"), Tcp("b")], ports: [9, 5432], database: Some("d"), user: Some("u@x")"#,
        ),
        (
            "type: sqlite3\ndsn: file:data/search.db?cache=shared",
            &[],
            "SQLite data/search.db",
        ),
        (fields, &[("DB_TYPE", "mysql")], "MySQL u@db:5433/fleet"),
        (
            "type: mysql\ndsn: root:hunter2:@/(x)@tcp([::1])/a%2Fb?parseTime=true&loc=Asia%2FTokyo",
            &[("DB_HOST", "other")],
            "MySQL root@::1:3306/a/b",
        ),
        ("type: mysql\ndsn: u@unix(/run/s)/d", &[], "MySQL u@/run/s/d"),
        (
            "type: mysql\ndatabase: d\nsslMode: false\nmysql: {dialTimeout: 5s, recoverableErrNumbers: [1205]}",
            &[],
            "MySQL @127.0.0.1:3306/d",
        ),
        ("", &[("DB_TYPE", "sqlite"), ("DB_DSN", "s.db")], "SQLite s.db"),
    ] {
        let debug_text = format!("{:?}", parse(yaml, variables).unwrap());
        assert!(
            debug_text.contains(expected) && !debug_text.contains("hunter2"),
            "{debug_text}"
        );
    }
}

#[test]
fn errors_name_the_invalid_key() {
    for (yaml, expected_error) in [
        ("", "type (or DB_TYPE) is required"),
        ("[1]", "must be a mapping"),
        ("type: mysql", "database (or DB_DATABASE) is required for mysql"),
        (
            "{type: mysql, dsn: 'mysql://u:hunter2@db/d'}",
            "dsn must be USER:",
        ),
        ("{type: mysql, dsn: 'u:hunter2@tcp(db)'}", "dsn must be USER:"),
        ("{type: mysql, dsn: 'u:hunter2@tcp(db)/'}", "names no database"),
        ("{type: mysql, dsn: 'tcp(u:hunter2)/d'}", "port must be"),
        ("{type: mysql, dsn: '/d?tls=custom'}", "tls \"custom\""),
        ("{type: mysql, dsn: '/d?a;b=1'}", "a parameter's name"),
        ("{type: mysql, database: d, sslMode: x}", "sslMode \"x\""),
        ("{type: mysql, database: d, sslKeyFile: k}", "together"),
        (
            "{type: mysql, database: d, mysql: {dialTimeout: soon}}",
            "timeout \"soon\"",
        ),
        (
            "{type: mysql, database: d, mysql: {serverPubKey: k}}",
            "serverPubKey",
        ),
        (
            "{type: sqlite, dsn: 'u:hunter2@tcp(db)/d'}",
            "not a connection string",
        ),
        ("type: oracle", "\"oracle\" is unknown"),
        ("type: sqlite", "dsn (or DB_DSN) is required"),
        ("{type: sqlite, dsn: ':memory:'}", "in-memory"),
        (
            "{type: sqlite, dsn: ~/s.db}",
            "dsn \"~/s.db\" must be a plain path",
        ),
        ("{type: sqlite, dsn: 'file:$HOME/s.db'}", "not expanded"),
        (
            "{type: sqlite, dsn: 'postgres://u:hunter2@db/d'}",
            "not a connection string",
        ),
        (
            "{type: postgres, dsn: 'host=db gssencmode=require'}",
            "gssencmode \"require\" is not supported",
        ),
        ("{type: postgres, dsn: service=fleet}", "service \"fleet\""),
        (
            "{type: postgres, database: d, password: hunter2\u{fffd}}",
            "password is not valid UTF-8",
        ),
        (
            "{type: sqlite, dsn: a, queryTimeout: soon}",
            "queryTimeout \"soon\"",
        ),
        ("type: postgres", "database (or DB_DATABASE) is required"),
        ("{type: postgres, database: d, port: x}", "port"),
        ("{type: postgres, database: d, sslMode: x}", "sslMode \"x\""),
        ("{type: postgres, database: d, sslKeyFile: k}", "together"),
        (
            "{type: postgres, database: d, password: [hunter2]}",
            "password must be a string",
        ),
        (
            "{type: postgres, database: d, connPool: {maxIdleConns: 9, maxOpenConns: 2}}",
            "maxIdleConns 9 exceeds",
        ),
        ("{type: postgres, dsn: \"password='hunter2\"}", "dsn is neither"),
        ("{type: postgres, database: d, sslmode: require}", "write sslMode"),
        ("password: \"hunter2", "malformed YAML at line"),
    ] {
        let error = parse(yaml, &[]).unwrap_err().to_string();
        assert!(
            error.contains(expected_error) && !error.contains("hunter2"),
            "{yaml}: {error}"
        );
    }
}

#[test]
fn parsing_never_panics() {
    testkit::replay(
        concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/config"),
        3_000,
        |bytes| {
            assert!(matches!(
                parse(&String::from_utf8_lossy(bytes), &[]),
                Ok(_) | Err(Error::Config(_))
            ));
        },
    );
}

async fn connection_result(server: &Server, overrides: &Value) -> String {
    let opened = catalog::open(&server.config("postgres", overrides), clock::Env::system()).await;
    opened.map_or_else(|error| error.to_string(), |_| "connected".to_owned())
}

fn openssl(folder: &Path, arguments: &str) -> String {
    let mut command = Command::new("openssl");
    let output = command
        .args(arguments.split(' '))
        .current_dir(folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{arguments}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn certificates_without_extensions_work_only_without_verification() {
    if !testkit::requires(&["openssl"]) {
        return;
    }
    let files = tempfile::tempdir().unwrap();
    let file = |name: &str| files.path().join(name);
    let mut folder = None;
    let Some(server) = Server::start(|data| {
        for command in [
            "req -new -x509 -nodes -subj /CN=localhost -keyout server.key -out self-signed.crt",
            "req -new -x509 -nodes -subj /CN=root -keyout root.key -out root.crt",
            "req -new -subj /CN=localhost -key server.key -out server.csr",
            "x509 -req -in server.csr -CA root.crt -CAkey root.key -set_serial 1 -out server.crt",
        ] {
            openssl(files.path(), command);
        }
        for name in ["server.key", "server.crt"] {
            std::fs::copy(file(name), data.join(name)).unwrap();
        }
        folder = Some(data.to_owned());
    }) else {
        return;
    };
    std::fs::write(file("v3.cnf"), "basicConstraints=CA:FALSE").unwrap();
    openssl(
        files.path(),
        "x509 -req -in server.csr -CA root.crt -CAkey root.key -set_serial 2 -extfile v3.cnf -out no-san.crt",
    );
    // OpenSSL 3.2 and later no longer write X.509 version 1.
    let is_v1 = openssl(files.path(), "x509 -in server.crt -text").contains("Version: 1");
    let without_extensions = if is_v1 {
        ["X.509 version 1"; 2]
    } else {
        ["connected", "no subjectAltName"]
    };
    let installed = folder.unwrap().join("server.crt");
    for (certificate, root, protocol, verified) in [
        ("server.crt", "root.crt", "TLSv1.3", without_extensions),
        ("server.crt", "root.crt", "TLSv1.2", without_extensions),
        (
            "self-signed.crt",
            "self-signed.crt",
            "TLSv1.3",
            ["is a CA certificate"; 2],
        ),
        (
            "no-san.crt",
            "root.crt",
            "TLSv1.3",
            ["connected", "no subjectAltName"],
        ),
    ] {
        std::fs::write(&installed, std::fs::read(file(certificate)).unwrap()).unwrap();
        let setting = format!("ALTER SYSTEM SET ssl_max_protocol_version = '{protocol}'");
        server
            .client("postgres")
            .await
            .batch_execute(&setting)
            .await
            .unwrap();
        assert!(server.run("down").status.success() && server.run("up").status.success());
        let verifying =
            |mode: &str| json!({"sslMode": mode, "sslRootCertFile": file(root), "host": "localhost"});
        let tls13_only_outcome = if protocol == "TLSv1.3" {
            "connected"
        } else {
            "TLS handshake"
        };
        for (overrides, expected) in [
            (json!({"sslMode": "prefer"}), "connected"),
            (
                json!({"sslMode": "require", "params": {"channel_binding": "require"}}),
                "connected",
            ),
            (
                json!({"sslMode": "require", "params": {"ssl_min_protocol_version": "TLSv1.3"}}),
                tls13_only_outcome,
            ),
            (verifying("verify-ca"), verified[0]),
            (verifying("verify-full"), verified[1]),
        ] {
            let outcome = connection_result(&server, &overrides).await;
            assert!(
                outcome.contains(expected),
                "{certificate} {protocol} {overrides}: {outcome}"
            );
        }
    }
}

#[tokio::test]
async fn libpqs_parameters_are_honoured_or_ignored() {
    let Some(server) = Server::shared_postgres() else {
        return;
    };
    server.database("libpq").await;
    let (port, passfile) = (server.port, tempfile::NamedTempFile::new().unwrap());
    let lines = format!(
        "# comment\nother:*:*:*:wrong\n*:{port}:other:*:wrong\r\n127.0.0.1:{port}:*:postgres:post\\gres\r\n*:*:*:*:wrong"
    );
    std::fs::write(&passfile, lines).unwrap();
    let passfile = passfile.path().display();
    for (parameters, expected) in [
        (&*format!("passfile={passfile}"), "connected"),
        (
            &format!("passfile={passfile} password=wrong"),
            "password authentication failed",
        ),
        (
            "password=postgres passfile=/absent gssencmode=disable sslsni=0 keepalives_count=3 target_session_attrs=primary",
            "connected",
        ),
        (
            "password=postgres gssencmode=prefer krbsrvname=x sslcompression=0 sslcrl=x sslpassword=x service=x",
            "connected",
        ),
        (
            "password=postgres client_encoding=LATIN1 keepalives_count=0 fallback_application_name=x pool_max_conns=4",
            "connected",
        ),
        (
            "password=postgres target_session_attrs=prefer-standby TimeZone=UTC",
            "connected",
        ),
        ("password=postgres target_session_attrs=standby", "not read only"),
        ("password=postgres requiressl=1", "does not support TLS"),
        (
            "password=postgres serch_path=x",
            "invalid storage configuration: PostgreSQL error: unrecognized configuration parameter \"serch_path\"",
        ),
    ] {
        let dsn = format!("host=127.0.0.1 port={port} user=postgres dbname=libpq {parameters}");
        let outcome = connection_result(&server, &json!({"dsn": dsn, "password": null})).await;
        assert!(outcome.contains(expected), "{parameters}: {outcome}");
    }
}

/// The port of a proxy that, like PgBouncer, refuses settings at the start of a connection.
async fn start_mock_pooler(server: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let relay = move |mut client: TcpStream| async move {
        let length = client.read_u32().await?;
        let mut startup = vec![0; length as usize - 4];
        client.read_exact(&mut startup).await?;
        let text = String::from_utf8_lossy(&startup);
        if text.contains("options") || text.contains("search_path") {
            return Ok((0, 0));
        }
        let mut backend = TcpStream::connect(("127.0.0.1", server)).await?;
        backend.set_nodelay(true)?;
        client.set_nodelay(true)?;
        backend
            .write_all(&[&length.to_be_bytes()[..], &startup].concat())
            .await?;
        tokio::io::copy_bidirectional(&mut client, &mut backend).await
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client));
        }
    });
    port
}

#[tokio::test]
async fn session_settings_apply_to_every_statement_behind_a_pooler() {
    let Some(server) = Server::shared_postgres() else {
        return;
    };
    server.database("pooled").await;
    let raw_client = server.client("pooled").await;
    raw_client
        .batch_execute(r#"CREATE SCHEMA "it's\odd""#)
        .await
        .unwrap();
    let params = json!({"search_path": r#""it's\odd", absent"#, "TimeZone": "Asia/Shanghai"});
    let overrides =
        json!({"port": start_mock_pooler(server.port).await, "sslMode": "disable", "params": params});
    let catalog = open(&server.config("pooled", &overrides)).await;
    let nodes = stream("a", "nodes");
    catalog
        .write(batch("a", "nodes", [put(&object("", "n", json!({})))]))
        .await
        .unwrap();
    assert_eq!(stored_objects(&*catalog).await.len(), 1);
    assert_eq!(catalog.keys(&nodes, None, 9).await.unwrap().len(), 1);
    assert!(catalog.get(&nodes, "", "n").await.unwrap().is_some());
    catalog.compact(0).await.unwrap();
    catalog.remove_stream(&nodes).await.unwrap();
    assert!(catalog.streams(None).await.unwrap().is_empty());
    let schemas = "SELECT schemaname::text FROM pg_tables WHERE tablename = 'search_state'";
    assert_eq!(
        raw_client
            .query_one(schemas, &[])
            .await
            .unwrap()
            .get::<_, &str>(0),
        r"it's\odd"
    );
}
