//! MySQL connection settings, from Clusterpedia's keys or a DSN of Go's MySQL driver.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use percent_encoding::percent_decode_str;

use crate::config::parse_duration;
use crate::remote::tls::{Tls, TlsVerification};

/// Ignored parameters of Go's driver. As in that driver, any unknown parameter is a system variable.
const IGNORED_PARAMETERS: [&str; 20] = [
    "allowAllFiles",
    "allowNativePasswords",
    "allowOldPasswords",
    "charset",
    "checkConnLiveness",
    "clientFoundRows",
    "collation",
    "columnsWithAlias",
    "compress",
    "connectionAttributes",
    "interpolateParams",
    "loc",
    "maxAllowedPacket",
    "multiStatements",
    "parseTime",
    "readTimeout",
    "rejectReadOnly",
    "timeTruncate",
    "tinyInt1IsBool",
    "writeTimeout",
];
/// This error omits the DSN, because a misplaced part may be the password.
const MALFORMED_DSN: &str = "dsn must be USER:PASSWORD@tcp(HOST:PORT)/DATABASE?KEY=VALUE, or the same with unix(PATH), for type mysql";

type ConnectionParams = BTreeMap<String, String>;

#[derive(Clone)]
pub(super) enum Address {
    Tcp(String, u16),
    Unix(String),
}

#[derive(Clone)]
pub(crate) struct Server {
    pub(super) address: Address,
    pub(super) user: String,
    pub(super) password: String,
    pub(super) database: String,
    pub(super) tls: Option<Tls>,
    /// Whether a server without TLS is accepted although `tls` is set.
    pub(super) is_tls_optional: bool,
    pub(super) allows_cleartext_password: bool,
    pub(super) connect_timeout: Duration,
    /// System variables, and their values as SQL.
    pub(super) variables: ConnectionParams,
    pub(crate) max_connections: usize,
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MySQL {}@{}", self.user, self.address())
    }
}

impl Server {
    /// `HOST:PORT/DATABASE` or `SOCKET/DATABASE`.
    pub(crate) fn address(&self) -> String {
        match &self.address {
            Address::Tcp(host, port) => format!("{host}:{port}/{}", self.database),
            Address::Unix(path) => format!("{path}/{}", self.database),
        }
    }

    /// The DSN takes precedence over `fields`.
    pub(crate) fn new(
        dsn: Option<&str>,
        mut fields: ConnectionParams,
        max_connections: usize,
    ) -> Result<Self, String> {
        if let Some(dsn) = dsn {
            fields.extend(dsn_fields(dsn).ok_or(MALFORMED_DSN)?);
        }
        fields.retain(|key, _| !IGNORED_PARAMETERS.contains(&key.as_str()));
        let mut take = |key: &str| fields.remove(key);
        let mut flag = |key: &str| match take(key).map(|value| value.to_lowercase()).as_deref() {
            None | Some("0" | "false") => Ok(false),
            Some("1" | "true") => Ok(true),
            Some(other) => Err(format!("{key} {other:?} must be true or false")),
        };
        let (allows_cleartext_password, falls_back) = (
            flag("allowCleartextPasswords")?,
            flag("allowFallbackToPlaintext")?,
        );
        if take("serverPubKey").is_some() {
            return Err("serverPubKey is not supported: use sslMode verify-full".into());
        }
        let (tls, mode) = (take("tls").map(|value| value.to_lowercase()), take("sslmode"));
        let verify = verify_mode(tls.as_deref(), mode.as_deref())?;
        let (ca_file, certificate, key) = (take("sslrootcert"), take("sslcert"), take("sslkey"));
        let settings = Tls::new(
            verify.unwrap_or(TlsVerification::Nothing),
            ca_file,
            certificate,
            key,
        )?;
        let host = take("host").unwrap_or_else(|| "127.0.0.1".into());
        let port = take("port").unwrap_or_else(|| "3306".into());
        let port = port.parse().map_err(|_| "port must be a number up to 65535")?;
        let server = Self {
            address: take("socket").map_or(Address::Tcp(host, port), Address::Unix),
            user: take("user").unwrap_or_default(),
            password: take("password").unwrap_or_default(),
            database: take("dbname").ok_or("dsn names no database")?,
            tls: verify.map(|_| settings),
            is_tls_optional: falls_back || tls.as_deref() == Some("preferred"),
            allows_cleartext_password,
            connect_timeout: take("timeout")
                .filter(|text| text != "0" && text != "0s")
                .map_or(Ok(Duration::from_secs(10)), |text| {
                    parse_duration("timeout", &text)
                })?,
            variables: fields,
            max_connections,
        };
        let is_name = |key: &String| key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if !server.variables.keys().all(is_name) {
            return Err("a parameter's name must consist of letters, digits and _".into());
        }
        Ok(server)
    }
}

/// The TLS verification mode, from the DSN's `tls` or else `sslMode`; `None` is no TLS.
fn verify_mode(tls: Option<&str>, mode: Option<&str>) -> Result<Option<TlsVerification>, String> {
    match (tls, mode.unwrap_or("disable")) {
        (Some("false" | "0"), _) | (None, "disable" | "false") => Ok(None),
        (Some("skip-verify" | "preferred"), _) | (None, "skip-verify" | "allow" | "prefer") => {
            Ok(Some(TlsVerification::Nothing))
        }
        (None, "require" | "verify-ca") => Ok(Some(TlsVerification::Chain)),
        (Some("true" | "1"), _) | (None, "verify-full") => Ok(Some(TlsVerification::ChainAndName)),
        (Some(other), _) => Err(format!(
            "tls {other:?} must be true, false, skip-verify or preferred"
        )),
        (None, other) => Err(format!(
            "sslMode {other:?} must be disable, skip-verify, allow, prefer, require, verify-ca or verify-full"
        )),
    }
}

/// Parses `user:password@tcp(host:3306)/database?tls=true`. The password is not escaped, and may hold any character.
fn dsn_fields(dsn: &str) -> Option<ConnectionParams> {
    let decode = |text: &str| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned());
    let (server, rest) = dsn.trim().rsplit_once('/')?;
    let (account, endpoint) = server.rsplit_once('@').unwrap_or(("", server));
    let (user, password) = account.split_once(':').unwrap_or((account, ""));
    let (network, address) = match endpoint.split_once('(') {
        Some((network, address)) => (network, address.strip_suffix(')')?),
        None => (endpoint, ""),
    };
    let mut pairs = vec![("user", user), ("password", password)];
    match network {
        "unix" if address.is_empty() => pairs.push(("socket", "/tmp/mysql.sock")),
        "unix" => pairs.push(("socket", address)),
        "" | "tcp" | "tcp4" | "tcp6" => {
            let parts = address.rsplit_once(':').filter(|(_, port)| !port.ends_with(']'));
            let (host, port) = parts.unwrap_or((address, ""));
            pairs.extend([("host", host.trim_matches(['[', ']'])), ("port", port)]);
        }
        _ => return None,
    }
    let mut fields: ConnectionParams = pairs
        .into_iter()
        .map(|(key, value)| (key.into(), value.into()))
        .collect();
    let (database, query) = rest.split_once('?').unwrap_or((rest, ""));
    fields.insert("dbname".into(), decode(database)?);
    for pair in query.split_terminator('&') {
        let (key, value) = pair.split_once('=')?;
        fields.insert(key.into(), decode(&value.replace('+', " "))?);
    }
    fields.retain(|_, value| !value.is_empty());
    Some(fields)
}
