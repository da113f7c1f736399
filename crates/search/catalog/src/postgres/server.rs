//! PostgreSQL connection settings, from libpq's connection strings.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use percent_encoding::percent_decode_str;

use crate::remote::tls::{Tls, TlsVerification};

/// Parameters that the driver accepts; any other parameter is a setting of the session, such as `search_path`.
const DRIVER_KEYS: [&str; 19] = [
    "host",
    "hostaddr",
    "port",
    "user",
    "password",
    "dbname",
    "options",
    "application_name",
    "sslmode",
    "sslnegotiation",
    "connect_timeout",
    "tcp_user_timeout",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_retries",
    "target_session_attrs",
    "channel_binding",
    "load_balance_hosts",
];
/// Parameters of libpq and pgx that are safe to ignore.
const IGNORED_PARAMETERS: [&str; 17] = [
    "client_encoding",
    "default_query_exec_mode",
    "description_cache_capacity",
    "gssdelegation",
    "gssencmode",
    "gsslib",
    "krbspn",
    "krbsrvname",
    "max_protocol_version",
    "min_protocol_version",
    "prefer_simple_protocol",
    "replication",
    "servicefile",
    "ssl_max_protocol_version",
    "sslcompression",
    "statement_cache_capacity",
    "statement_cache_mode",
];
/// Parameters that are ignored with a warning, because they ask for a check or a credential.
const UNSUPPORTED_PARAMETERS: [&str; 14] = [
    "oauth_client_id",
    "oauth_client_secret",
    "oauth_issuer",
    "oauth_scope",
    "require_auth",
    "requirepeer",
    "scram_client_key",
    "scram_server_key",
    "service",
    "sslcertmode",
    "sslcrl",
    "sslcrldir",
    "sslkeylogfile",
    "sslpassword",
];
const MALFORMED_DSN: &str = "dsn is neither a postgres:// URL nor a list of key=value";

type ConnectionParams = BTreeMap<String, String>;

#[derive(Clone)]
pub(crate) struct Server {
    pub(super) config: tokio_postgres::Config,
    pub(super) tls: Tls,
    /// The statements that start each transaction.
    pub(super) settings: Arc<str>,
    pub(crate) max_connections: usize,
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let config = &self.config;
        let mut server = f.debug_struct("PostgreSQL");
        server
            .field("hosts", &config.get_hosts())
            .field("ports", &config.get_ports());
        server
            .field("database", &config.get_dbname())
            .field("user", &config.get_user())
            .finish_non_exhaustive()
    }
}

impl Server {
    /// `HOST:PORT/DATABASE` of the first host.
    pub(crate) fn address(&self) -> String {
        let host = match self.config.get_hosts().first() {
            Some(tokio_postgres::config::Host::Tcp(name)) => name.clone(),
            Some(socket) => format!("{socket:?}"),
            None => String::new(),
        };
        let port = self.config.get_ports().first().unwrap_or(&5432);
        format!("{host}:{port}/{}", self.config.get_dbname().unwrap_or_default())
    }

    /// The DSN takes precedence over `fields`.
    pub(crate) fn new(
        dsn: Option<&str>,
        mut fields: ConnectionParams,
        max_connections: usize,
    ) -> Result<Self, String> {
        if let Some(dsn) = dsn {
            let url = dsn
                .strip_prefix("postgres://")
                .or(dsn.strip_prefix("postgresql://"));
            fields.extend(
                url.map_or_else(|| keyword_fields(dsn), url_fields)
                    .ok_or(MALFORMED_DSN)?,
            );
        }
        translate_parameters(&mut fields)?;
        let mut take = |key: &str| fields.remove(key);
        let sends_sni = take("sslsni").is_none_or(|value| value != "0");
        let needs_tls13 =
            take("ssl_min_protocol_version").is_some_and(|it| it.eq_ignore_ascii_case("TLSv1.3"));
        let (ca_file, certificate, key) = (take("sslrootcert"), take("sslcert"), take("sslkey"));
        let (mode, verify) = match take("sslmode").as_deref().unwrap_or("prefer") {
            "disable" | "false" => ("disable", TlsVerification::Nothing),
            "allow" | "prefer" => ("prefer", TlsVerification::Nothing),
            "require" if ca_file.is_none() => ("require", TlsVerification::Nothing),
            "require" | "verify-ca" => ("require", TlsVerification::Chain),
            "verify-full" => ("require", TlsVerification::ChainAndName),
            other => {
                return Err(format!(
                    "sslMode {other:?} must be disable, allow, prefer, require, verify-ca or verify-full"
                ));
            }
        };
        fields.insert("sslmode".into(), mode.into());
        if !fields.contains_key("hostaddr") {
            fields.entry("host".into()).or_insert_with(|| "localhost".into());
        }
        let tls = Tls {
            sends_sni,
            needs_tls13,
            ..Tls::new(verify, ca_file, certificate, key)?
        };
        let (driver_fields, settings) = fields
            .into_iter()
            .partition(|(key, _)| DRIVER_KEYS.contains(&key.as_str()));
        Ok(Self {
            config: driver_config(&driver_fields)?,
            settings: super::session::set_local_statements(&settings),
            tls,
            max_connections,
        })
    }
}

/// Translates libpq's parameters to the driver's, and removes those without an equivalent.
fn translate_parameters(fields: &mut ConnectionParams) -> Result<(), String> {
    if fields.get("gssencmode").is_some_and(|mode| mode == "require") {
        return Err("gssencmode \"require\" is not supported: use sslmode=verify-full".into());
    }
    if let Some(service) = fields.get("service")
        && !fields.contains_key("host")
        && !fields.contains_key("hostaddr")
    {
        return Err(format!(
            "service {service:?} cannot be looked up, as service files are not read: give host, user and dbname"
        ));
    }
    fields.retain(|key, _| !IGNORED_PARAMETERS.contains(&key.as_str()) && !key.starts_with("pool_"));
    for key in UNSUPPORTED_PARAMETERS {
        if fields.remove(key).is_some() {
            tracing::warn!(
                key,
                "a PostgreSQL connection parameter is not supported and is ignored"
            );
        }
    }
    for (from, to) in [
        ("keepalives_count", "keepalives_retries"),
        ("fallback_application_name", "application_name"),
    ] {
        if let Some(value) = fields.remove(from) {
            fields.entry(to.into()).or_insert(value);
        }
    }
    // Drop keepalive settings whose value is 0. In libpq, 0 selects the system default, but the kernel would reject it
    // as an actual value.
    for key in ["keepalives_retries", "keepalives_idle", "keepalives_interval"] {
        fields.retain(|name, value| name != key || value != "0");
    }
    if fields.remove("requiressl").is_some_and(|value| value == "1") {
        fields.entry("sslmode".into()).or_insert_with(|| "require".into());
    }
    if let Some(attributes) = fields.get_mut("target_session_attrs") {
        match attributes.as_str() {
            "primary" => "read-write".clone_into(attributes),
            "standby" => "read-only".clone_into(attributes),
            "prefer-standby" => "any".clone_into(attributes),
            _ => {}
        }
    }
    if let Some(file) = fields.remove("passfile")
        && !fields.contains_key("password")
    {
        match std::fs::read_to_string(&file) {
            Ok(text) => {
                fields.extend(password_from_file(&text, fields).map(|it| ("password".to_owned(), it)))
            }
            Err(error) => tracing::warn!(file, %error, "the passfile cannot be read and is ignored"),
        }
    }
    Ok(())
}

/// Looks up the password in a password file, whose lines are `host:port:database:user:password`. The first matching
/// line wins. If several hosts are configured, only the first is looked up.
fn password_from_file(passfile: &str, fields: &ConnectionParams) -> Option<String> {
    let get = |key: &str| fields.get(key).map(String::as_str);
    let first = |key: &str| get(key)?.split(',').next();
    let host = first("host")
        .or(first("hostaddr"))
        .filter(|host| !host.starts_with('/'));
    let expected = [
        Some(host.unwrap_or("localhost")),
        Some(first("port").unwrap_or("5432")),
        get("dbname").or(get("user")),
        get("user"),
    ];
    passfile.lines().find_map(|line| {
        let (mut parts, mut part, mut chars) = (Vec::new(), String::new(), line.chars());
        while let Some(next) = chars.next() {
            match next {
                ':' => parts.push(std::mem::take(&mut part)),
                '\\' => part.push(chars.next().unwrap_or('\\')),
                other => part.push(other),
            }
        }
        parts.push(part);
        let matches = expected
            .iter()
            .zip(&parts)
            .all(|(expected, part)| part == "*" || *expected == Some(part));
        parts.into_iter().nth(4).filter(|_| matches)
    })
}

fn driver_config(fields: &ConnectionParams) -> Result<tokio_postgres::Config, String> {
    let quoted = |(key, value): (&String, &String)| {
        format!("{key}='{}' ", value.replace('\\', "\\\\").replace('\'', "\\'"))
    };
    let text: String = fields.iter().map(quoted).collect();
    let mut config: tokio_postgres::Config = text
        .parse()
        .map_err(|error| crate::error::format_with_sources(&error))?;
    let unset = |key: &str| !fields.contains_key(key);
    if unset("application_name") {
        config.application_name("tombolo");
    }
    if unset("connect_timeout") {
        config.connect_timeout(Duration::from_secs(10));
    }
    if unset("keepalives_idle") {
        config.keepalives_idle(Duration::from_secs(30));
    }
    Ok(config)
}

/// Parses a DSN such as `host=db password='a b'`.
fn keyword_fields(dsn: &str) -> Option<ConnectionParams> {
    let mut fields = ConnectionParams::new();
    let mut rest = dsn.trim();
    while !rest.is_empty() {
        let (key, after) = rest.split_once('=')?;
        let (key, after) = (key.trim_end(), after.trim_start());
        let is_quoted = after.starts_with('\'');
        let mut chars = after[usize::from(is_quoted)..].chars();
        let mut value = String::new();
        loop {
            match chars.next() {
                None if is_quoted => return None,
                None => break,
                Some('\'') if is_quoted => break,
                Some(c) if c.is_whitespace() && !is_quoted => break,
                Some('\\') => value.push(chars.next()?),
                Some(c) => value.push(c),
            }
        }
        if key.is_empty() || key.contains(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '.') {
            return None;
        }
        fields.insert(key.to_owned(), value);
        rest = chars.as_str().trim_start();
    }
    Some(fields)
}

/// Parses `user:password@host:5432,other/database?sslmode=require`
fn url_fields(url: &str) -> Option<ConnectionParams> {
    let (address, query) = url.split_once('?').unwrap_or((url, ""));
    let (account, address) = address.rsplit_once('@').unwrap_or(("", address));
    let (user, password) = account.split_once(':').unwrap_or((account, ""));
    let (hosts, database) = address.split_once('/').unwrap_or((address, ""));
    let endpoints = hosts.split_terminator(',').map(|host| {
        host.rsplit_once(':')
            .filter(|(_, port)| !port.ends_with(']'))
            .unwrap_or((host, "5432"))
    });
    let (hosts, ports): (Vec<&str>, Vec<&str>) = endpoints
        .map(|(host, port)| (host.trim_matches(['[', ']']), port))
        .unzip();
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    let mut pairs = vec![
        ("user", user),
        ("password", password),
        ("host", &hosts),
        ("port", &ports),
        ("dbname", database),
    ];
    for pair in query.split_terminator('&') {
        pairs.push(pair.split_once('=')?);
    }
    let given = pairs.into_iter().filter(|(_, value)| !value.is_empty());
    given
        .map(|(key, value)| Some((key.to_owned(), percent_decode(value)?)))
        .collect()
}

fn percent_decode(text: &str) -> Option<String> {
    Some(percent_decode_str(text).decode_utf8().ok()?.into_owned())
}
