//! `--storage-config`, in Clusterpedia's format.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

use crate::{Error, mysql, postgres};

const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_CONNECTIONS: u64 = 40;
/// Keys of the file, their environment variables, and their names in a PostgreSQL connection string.
const CONNECTION_KEYS: [(&str, Option<&str>, &str); 9] = [
    ("host", Some("DB_HOST"), "host"),
    ("port", Some("DB_PORT"), "port"),
    ("user", Some("DB_USER"), "user"),
    ("password", Some("DB_PASSWORD"), "password"),
    ("database", Some("DB_DATABASE"), "dbname"),
    ("sslMode", None, "sslmode"),
    ("sslCertFile", None, "sslcert"),
    ("sslKeyFile", None, "sslkey"),
    ("sslRootCertFile", None, "sslrootcert"),
];
/// The keys below `mysql` that have an effect, and their names in a DSN.
const MYSQL_KEYS: [(&str, &str); 3] = [
    ("allowCleartextPasswords", "allowCleartextPasswords"),
    ("dialTimeout", "timeout"),
    ("serverPubKey", "serverPubKey"),
];
const OTHER_KEYS: [&str; 10] = [
    "type",
    "dsn",
    "network",
    "connPool",
    "mysql",
    "postgres",
    "params",
    "log",
    "metrics",
    "queryTimeout",
];

/// Which database holds the catalog. `Debug` shows no secret.
#[derive(Clone)]
pub struct StorageConfig {
    pub(crate) database: Database,
    pub(crate) query_timeout: Duration,
}

#[derive(Clone)]
pub(crate) enum Database {
    Sqlite(PathBuf),
    Postgres(Box<postgres::Server>),
    Mysql(Box<mysql::Server>),
}

impl fmt::Debug for StorageConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.database {
            Database::Sqlite(path) => write!(f, "SQLite {}", path.display()),
            Database::Postgres(server) => server.fmt(f),
            Database::Mysql(server) => server.fmt(f),
        }
    }
}

impl StorageConfig {
    /// Returns a description of the database and troubleshooting advice, without secrets.
    pub fn advice(&self) -> String {
        match &self.database {
            Database::Sqlite(path) => format!(
                "check the SQLite database {} and its disk; if it is corrupt, delete it with its -wal and -shm files and \
                 restart, and it is filled again from the clusters",
                path.display()
            ),
            Database::Postgres(server) => format!(
                "check that the PostgreSQL database {} is running and reachable; search reconnects by itself",
                server.address()
            ),
            Database::Mysql(server) => format!(
                "check that the MySQL database {} is running and reachable; search reconnects by itself",
                server.address()
            ),
        }
    }

    /// Configures SQLite in this file, which is created if it is missing.
    pub fn sqlite(path: impl Into<PathBuf>) -> Self {
        Self {
            database: Database::Sqlite(path.into()),
            query_timeout: QUERY_TIMEOUT,
        }
    }

    /// Parses the file's YAML. The variables `DB_*`, which `env` looks up, override it.
    ///
    /// # Errors
    /// [`Error::Config`], which names the key and never shows a password.
    pub fn parse(yaml: &str, env: &dyn Fn(&str) -> Option<String>) -> Result<Self, Error> {
        Self::parse_document(yaml, env).map_err(Error::Config)
    }

    fn parse_document(yaml: &str, env: &dyn Fn(&str) -> Option<String>) -> Result<Self, String> {
        // The parser's own message may quote the file.
        let documents = codec::yaml::parse(yaml)
            .map_err(|error| format!("malformed YAML at line {}, column {}", error.line, error.column))?;
        let file = documents.into_iter().next().unwrap_or_default();
        let has_invalid_utf8 = |value: &Value| value.to_string().contains(char::REPLACEMENT_CHARACTER);
        if let Some((key, _)) = parse_mapping(&file, "the file")?.find(|(_, value)| has_invalid_utf8(value)) {
            return Err(format!("{key} is not valid UTF-8: save the file as UTF-8"));
        }
        for key in parse_mapping(&file, "the file")?.map(|(key, _)| key.as_str()) {
            let mut known_keys = OTHER_KEYS
                .into_iter()
                .chain(CONNECTION_KEYS.map(|(name, ..)| name));
            match known_keys.find(|name| name.eq_ignore_ascii_case(key)) {
                Some(spelling) if spelling == key => {}
                // Reject a known key in the wrong case instead of ignoring it. For example, ignoring `sslmode` (for
                // `sslMode`) would connect without TLS.
                Some(spelling) => return Err(format!("key {key:?} is unknown: write {spelling}")),
                None => tracing::warn!(key, "unknown key in the storage configuration"),
            }
        }
        let get = |key: &str, variable: Option<&str>| match variable
            .and_then(env)
            .filter(|value| !value.is_empty())
        {
            Some(value) => Ok(Some(value)),
            None => parse_scalar(&file[key], key),
        };
        let dsn = get("dsn", Some("DB_DSN"))?;
        let fields = |kind: &str| {
            let mut fields = BTreeMap::new();
            for (key, value) in parse_mapping(&file["params"], "params")? {
                fields
                    .extend(parse_scalar(value, &format!("params.{key}"))?.map(|value| (key.clone(), value)));
            }
            // With a DSN, the separate keys for the address and the account are ignored. The keys for the password and
            // TLS still apply.
            let applies = |name: &str| dsn.is_none() || name == "password" || name.starts_with("ssl");
            for (key, variable, name) in CONNECTION_KEYS.into_iter().filter(|(.., name)| applies(name)) {
                fields.extend(get(key, variable)?.map(|value| (name.to_owned(), value)));
            }
            if dsn.is_none() && !fields.contains_key("dbname") {
                return Err(format!("database (or DB_DATABASE) is required for {kind}"));
            }
            Ok(fields)
        };
        let (dsn, pool) = (dsn.as_deref(), &file["connPool"]);
        let database = match get("type", Some("DB_TYPE"))?.as_deref() {
            Some("sqlite" | "sqlite3") => Database::Sqlite(sqlite_path(dsn)?),
            Some(kind @ "postgres") => Database::Postgres(Box::new(postgres::Server::new(
                dsn,
                fields(kind)?,
                max_connections(pool)?,
            )?)),
            Some(kind @ "mysql") => {
                let mut fields = fields(kind)?;
                for (key, value) in parse_mapping(&file["mysql"], "mysql")? {
                    if let Some((_, name)) = MYSQL_KEYS.iter().find(|(supported, _)| supported == key) {
                        fields.extend(
                            parse_scalar(value, &format!("mysql.{key}"))?
                                .map(|value| ((*name).to_owned(), value)),
                        );
                    }
                }
                Database::Mysql(Box::new(mysql::Server::new(dsn, fields, max_connections(pool)?)?))
            }
            Some(other) => {
                return Err(format!(
                    "type {other:?} is unknown: use postgres, mysql or sqlite"
                ));
            }
            None => return Err("type (or DB_TYPE) is required: use postgres, mysql or sqlite".into()),
        };
        let query_timeout = get("queryTimeout", None)?
            .map_or(Ok(QUERY_TIMEOUT), |text| parse_duration("queryTimeout", &text))?;
        Ok(Self {
            database,
            query_timeout,
        })
    }
}

fn parse_mapping<'a>(
    value: &'a Value,
    name: &str,
) -> Result<impl Iterator<Item = (&'a String, &'a Value)> + use<'a>, String> {
    if !value.is_null() && !value.is_object() {
        return Err(format!("{name} must be a mapping"));
    }
    Ok(value.as_object().into_iter().flatten())
}

fn parse_scalar(value: &Value, key: &str) -> Result<Option<String>, String> {
    if value.is_array() || value.is_object() {
        return Err(format!("{key} must be a string"));
    }
    Ok(query::text_of(value)
        .filter(|text| !text.is_empty())
        .map(Into::into))
}

fn sqlite_path(dsn: Option<&str>) -> Result<PathBuf, String> {
    let dsn = dsn.ok_or("dsn (or DB_DSN) is required for sqlite: the path of the database file")?;
    let (path, options) = dsn.split_once('?').unwrap_or((dsn, ""));
    let path = path
        .strip_prefix("file://")
        .or(path.strip_prefix("file:"))
        .unwrap_or(path);
    if path.is_empty() || path == ":memory:" || options.contains("mode=memory") {
        return Err(format!(
            "dsn {path:?} must name a file: in-memory SQLite is not supported"
        ));
    }
    // The error omits the path, which may contain a password.
    if path.contains("://")
        || path.contains("password=")
        || path.starts_with("host=")
        || path.contains("@tcp(")
    {
        return Err(
            "dsn must be the path of the database file for type sqlite, not a connection string".into(),
        );
    }
    if path.starts_with(['~', '$']) || path.contains("${") {
        return Err(format!(
            "dsn {path:?} must be a plain path: ~ and variables are not expanded"
        ));
    }
    Ok(path.into())
}

fn max_connections(pool: &Value) -> Result<usize, String> {
    let count = |key: &str| match &pool[key] {
        value if value.is_null() => Ok(0),
        value => value
            .as_u64()
            .filter(|count| *count <= 10_000)
            .ok_or_else(|| format!("connPool.{key} {value} must be an integer from 0 to 10000")),
    };
    let open = Some(count("maxOpenConns")?)
        .filter(|open| *open > 0)
        .unwrap_or(MAX_CONNECTIONS);
    match count("maxIdleConns")? {
        idle if idle > open => Err(format!(
            "connPool.maxIdleConns {idle} exceeds connPool.maxOpenConns {open}"
        )),
        _ => Ok(open as usize),
    }
}

pub(crate) fn parse_duration(key: &str, text: &str) -> Result<Duration, String> {
    let parsed = text
        .parse::<jiff::SignedDuration>()
        .ok()
        .and_then(|duration| Duration::try_from(duration).ok());
    let allowed = Duration::from_millis(1)..=Duration::from_secs(3_600);
    parsed
        .filter(|duration| allowed.contains(duration))
        .ok_or_else(|| format!("{key} {text:?} must be a duration from 1ms to 1h"))
}
