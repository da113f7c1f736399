//! `--storage-config`.

use catalog::{Error, StorageConfig};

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
        ("", &[("DB_TYPE", "sqlite"), ("DB_DSN", "s.db")], "SQLite s.db"),
    ] {
        let shown = format!("{:?}", parse(yaml, variables).unwrap());
        assert!(shown.contains(expected) && !shown.contains("hunter2"), "{shown}");
    }
}

#[test]
fn names_the_key_at_fault() {
    for (yaml, fault) in [
        ("", "type (or DB_TYPE) is required"),
        ("[1]", "must be a mapping"),
        ("type: mysql", "\"mysql\" is not supported"),
        ("type: oracle", "\"oracle\" is unknown"),
        ("type: sqlite", "dsn (or DB_DSN) is required"),
        ("{type: sqlite, dsn: ':memory:'}", "in-memory"),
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
            error.contains(fault) && !error.contains("hunter2"),
            "{yaml}: {error}"
        );
    }
}

#[test]
fn any_file_is_read_or_refused() {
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
