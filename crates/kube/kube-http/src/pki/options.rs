//! The operator's TLS settings of a listener, with the meaning of kube-apiserver's `--tls-*` flags: certificates of their
//! own, which follow their files, and the protocol versions and cipher suites.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use jiff::{SignedDuration, Timestamp};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{CipherSuite, ConfigBuilder, ServerConfig, SupportedCipherSuite, WantsVerifier};
use tokio::time::Instant;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::tls::{self, ServingCertificate, certified_key, provider};
use super::{Identity, PkiError, Secret};

/// The files are read again when they are needed, at most this often.
const RELOAD_PERIOD: Duration = Duration::from_secs(5);
/// How long before its expiry a certificate is reported, as by the alert `TomboloCertificateExpiring`.
const EXPIRY_NOTICE: SignedDuration = SignedDuration::from_hours(14 * 24);

/// The values of the flags. An empty one is not set.
#[derive(Debug, Clone, Default)]
pub struct TlsFlags {
    pub cert_file: String,
    pub private_key_file: String,
    /// Each is `CERT,KEY` or `CERT,KEY:NAME,…`.
    pub sni_cert_keys: Vec<String>,
    pub min_version: String,
    pub cipher_suites: Vec<String>,
}

/// The settings in effect. A value that cannot be used is left out, and listed in [`Self::problems`]. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct TlsOptions(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// Those of `--tls-sni-cert-key`, and then the default one.
    pairs: Vec<Pair>,
    /// `None` for all. As in Go, the suites of TLS 1.3 cannot be chosen.
    tls12_suites: Option<Vec<CipherSuite>>,
    invalid: Vec<String>,
}

#[derive(Debug)]
struct Pair {
    flag: &'static str,
    files: [PathBuf; 2],
    /// If empty, those of the certificate.
    names: Vec<String>,
    state: Mutex<PairState>,
}

#[derive(Debug, Default)]
struct PairState {
    read_at: Option<Instant>,
    /// The last pair that was usable.
    loaded: Option<Arc<Loaded>>,
    problem: Option<String>,
}

#[derive(Debug)]
struct Loaded {
    key: Arc<CertifiedKey>,
    names: Vec<String>,
    expiry: Option<Expiry>,
}

/// The certificate of a chain that expires first.
#[derive(Debug)]
struct Expiry {
    subject: String,
    at: Timestamp,
    /// A short-lived certificate is reported only in the last quarter of its lifetime, when its renewal is overdue.
    notice: SignedDuration,
}

fn first_expiry(key: &CertifiedKey) -> Option<Expiry> {
    let all = key.cert.iter().filter_map(|der| {
        let certificate = X509Certificate::from_der(der).ok()?.1;
        let [from, until] =
            [certificate.validity.not_before, certificate.validity.not_after].map(|it| it.timestamp());
        Some(Expiry {
            subject: certificate.subject.to_string(),
            at: Timestamp::from_second(until).ok()?,
            notice: EXPIRY_NOTICE.min(SignedDuration::from_secs((until - from) / 4)),
        })
    });
    all.min_by_key(|it| it.at)
}

const DEFAULT_FLAG: &str = "--tls-cert-file";

impl Pair {
    fn new(flag: &'static str, certificate: &str, key: &str, names: &str) -> Self {
        let names = names.split(',').map(str::trim).filter(|it| !it.is_empty());
        Self {
            flag,
            files: [certificate, key].map(|it| it.trim().into()),
            names: names.map(str::to_ascii_lowercase).collect(),
            state: Mutex::default(),
        }
    }

    fn read(&self) -> Result<Loaded, String> {
        let text = |path: &Path| {
            machinery::encoding::decode(&std::fs::read(path).map_err(|it| format!("{path:?}: {it}"))?)
                .map_err(|_| format!("{path:?} is not PEM in UTF-8; convert it from DER or PKCS #12"))
        };
        let identity = Identity {
            certificate_pem: text(&self.files[0])?,
            key_pem: Secret::new(text(&self.files[1])?),
        };
        let key = certified_key(&identity).map_err(|error| match error {
            PkiError::Tls(rustls::Error::InconsistentKeys(_)) => {
                "the key is not the certificate's".to_owned()
            }
            PkiError::Tls(cause) => cause.to_string(),
            other @ (PkiError::Pem { .. }
            | PkiError::File { .. }
            | PkiError::Corrupt { .. }
            | PkiError::Issue(_)) => other.to_string(),
        })?;
        let names = if self.names.is_empty() {
            dns_names(&key)
        } else {
            self.names.clone()
        };
        Ok(Loaded {
            expiry: first_expiry(&key),
            key: Arc::new(key),
            names,
        })
    }

    /// Returns the last usable pair, and what is wrong with the files now.
    fn current(&self) -> (Option<Arc<Loaded>>, Option<String>) {
        let mut state = self.state.locked();
        if state.read_at.is_none_or(|it| it.elapsed() >= RELOAD_PERIOD) {
            let (flag, [certificate, key]) = (self.flag, &self.files);
            state.read_at = Some(Instant::now());
            state.problem = match self.read() {
                Ok(loaded) => {
                    state.loaded = Some(Arc::new(loaded));
                    None
                }
                Err(cause) => Some(format!(
                    "{flag}: cannot use the certificate {certificate:?} with the key {key:?}: {cause}{}",
                    state
                        .loaded
                        .as_ref()
                        .map_or("", |_| "; the previous pair is still served")
                )),
            };
        }
        (state.loaded.clone(), state.problem.clone())
    }
}

fn dns_names(key: &CertifiedKey) -> Vec<String> {
    let parsed = key.cert.first().and_then(|it| X509Certificate::from_der(it).ok());
    let extension = parsed
        .as_ref()
        .and_then(|it| it.1.subject_alternative_name().ok()?);
    let all = extension.iter().flat_map(|it| &it.value.general_names);
    all.filter_map(|it| {
        let GeneralName::DNSName(name) = it else {
            return None;
        };
        Some(name.to_ascii_lowercase())
    })
    .collect()
}

/// Returns whether a host name matches a name of a certificate, whose first label may be `*`.
fn is_match(pattern: &str, host: &str) -> bool {
    pattern == host
        || pattern
            .strip_prefix("*.")
            .is_some_and(|it| host.split_once('.').is_some_and(|(_, rest)| rest == it))
}

/// Returns the suites of TLS 1.2 that a list allows, and the names that Go does not know either.
fn parse_suites(names: &[&str]) -> (Vec<CipherSuite>, Vec<String>) {
    let (all, mut allowed, mut unknown) = (provider(), Vec::new(), Vec::new());
    for name in names {
        // Go has the ChaCha20 suites also without their hash.
        let spellings = [
            (*name).to_owned(),
            format!("{name}_SHA256"),
            name.replacen("TLS_", "TLS13_", 1),
        ];
        let mut suites = all.cipher_suites.iter().map(SupportedCipherSuite::suite);
        let is_obsolete =
            name.starts_with("TLS_RSA_WITH_") || name.contains("_CBC_") || name.contains("_RC4_");
        match suites.find(|it| {
            it.as_str()
                .is_some_and(|it| spellings.iter().any(|name| name == it))
        }) {
            Some(suite) => allowed.push(suite),
            None if is_obsolete => {}
            None => unknown.push((*name).to_owned()),
        }
    }
    (allowed, unknown)
}

impl TlsOptions {
    pub fn new(flags: &TlsFlags) -> Self {
        let mut inner = Inner::default();
        for value in flags.sni_cert_keys.iter().filter(|it| !it.is_empty()) {
            let (files, names) = value.split_once(':').unwrap_or((value, ""));
            match files.split_once(',') {
                Some((certificate, key)) => {
                    inner
                        .pairs
                        .push(Pair::new("--tls-sni-cert-key", certificate, key, names));
                }
                None => inner.invalid.push(format!(
                    "--tls-sni-cert-key {value:?}: expected CERT,KEY or CERT,KEY:NAME,…"
                )),
            }
        }
        match (&*flags.cert_file, &*flags.private_key_file) {
            ("", "") => {}
            ("", _) | (_, "") => inner
                .invalid
                .push("--tls-cert-file and --tls-private-key-file need each other".to_owned()),
            (certificate, key) => inner.pairs.push(Pair::new(DEFAULT_FLAG, certificate, key, "")),
        }
        let names = Vec::from_iter(
            flags
                .cipher_suites
                .iter()
                .map(|it| it.trim())
                .filter(|it| !it.is_empty()),
        );
        let (allowed, unknown) = parse_suites(&names);
        inner.tls12_suites = (unknown.len() < names.len()).then_some(allowed);
        inner.invalid.extend(
            unknown
                .iter()
                .map(|it| format!("--tls-cipher-suites: unknown cipher suite {it:?}")),
        );
        match &*flags.min_version {
            "" | "VersionTLS10" | "VersionTLS11" | "VersionTLS12" => {}
            "VersionTLS13" => inner.tls12_suites = Some(Vec::new()),
            other => inner.invalid.push(format!(
                "--tls-min-version {other:?}: expected VersionTLS12 or VersionTLS13"
            )),
        }
        Self(Arc::new(inner))
    }

    /// Lists the values and files that cannot be used now.
    pub fn problems(&self) -> Vec<String> {
        let of_files = self.0.pairs.iter().filter_map(|it| it.current().1);
        self.0.invalid.iter().cloned().chain(of_files).collect()
    }

    /// Lists the [problems](Self::problems), and the certificates that expire soon or have expired. Those are still served.
    pub fn warnings(&self, now: Timestamp) -> Vec<String> {
        let expiring = self.0.pairs.iter().filter_map(|pair| {
            let loaded = pair.current().0?;
            let Expiry { subject, at, notice } = loaded.expiry.as_ref()?;
            let verb = if *at < now { "expired" } else { "expires" };
            (at.duration_since(now) < *notice).then(|| {
                format!(
                    "{}: the certificate {subject:?} in {:?} {verb} at {at}; renew it",
                    pair.flag, pair.files[0]
                )
            })
        });
        self.problems().into_iter().chain(expiring).collect()
    }

    /// Returns the earliest expiry in each chain that is served, in Unix seconds and by its file.
    pub fn expiries(&self) -> BTreeMap<String, i64> {
        let all = self.0.pairs.iter().filter_map(|pair| {
            Some((
                pair.files[0].display().to_string(),
                pair.current().0?.expiry.as_ref()?.at.as_second(),
            ))
        });
        all.collect()
    }

    /// Returns whether one of the operator's certificates has a host name.
    pub fn has_certificate_for(&self, host: &str) -> bool {
        self.for_name(host).is_some()
    }

    /// An exact name wins over a wildcard.
    fn for_name(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let loaded = Vec::from_iter(self.0.pairs.iter().filter_map(|it| it.current().0));
        let exact = loaded.iter().find(|it| it.names.iter().any(|name| name == host));
        let any = || {
            loaded
                .iter()
                .find(|it| it.names.iter().any(|name| is_match(name, host)))
        };
        exact.or_else(any).map(|it| Arc::clone(&it.key))
    }

    fn default_certificate(&self) -> Option<Arc<CertifiedKey>> {
        let pair = self.0.pairs.last().filter(|it| it.flag == DEFAULT_FLAG)?;
        Some(Arc::clone(&pair.current().0?.key))
    }

    /// Starts a server configuration with the allowed versions and cipher suites.
    pub fn builder(&self) -> ConfigBuilder<ServerConfig, WantsVerifier> {
        let mut allowed = rustls::crypto::aws_lc_rs::default_provider();
        if let Some(suites) = &self.0.tls12_suites {
            allowed
                .cipher_suites
                .retain(|it| it.tls13().is_some() || suites.contains(&it.suite()));
        }
        let has_tls12 = allowed.cipher_suites.iter().any(|it| it.tls13().is_none());
        let versions = [&rustls::version::TLS13, &rustls::version::TLS12];
        ServerConfig::builder_with_provider(Arc::new(allowed))
            .with_protocol_versions(&versions[..=usize::from(has_tls12)])
            .expect("the suites of TLS 1.3 always remain")
    }

    /// Returns what chooses a connection's certificate.
    ///
    /// `pinned` are the host names, or `*` for all, whose clients trust only the CA of `generated`, which they therefore keep. If there are
    /// any, so do clients that connect to an address or to `localhost`.
    pub fn resolver(
        &self,
        generated: Option<Arc<ServingCertificate>>,
        pinned: Vec<String>,
    ) -> Arc<dyn ResolvesServerCert> {
        Arc::new(Resolver {
            options: self.clone(),
            generated,
            pinned,
        })
    }

    /// Like [`server_config`](super::server_config), with these settings. `pinned` is as for [`Self::resolver`].
    ///
    /// # Errors
    /// [`PkiError::Pem`] or [`PkiError::Tls`] for unusable CAs.
    pub fn server_config(
        &self,
        generated: Arc<ServingCertificate>,
        pinned: Vec<String>,
        client_cas_pem: &[&str],
    ) -> Result<Arc<ServerConfig>, PkiError> {
        let mut config = self
            .builder()
            .with_client_cert_verifier(tls::deferred_verifier(client_cas_pem)?)
            .with_cert_resolver(self.resolver(Some(generated), pinned));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }
}

#[derive(Debug)]
struct Resolver {
    options: TlsOptions,
    generated: Option<Arc<ServingCertificate>>,
    pinned: Vec<String>,
}

impl Resolver {
    fn own_certificate(&self, host: Option<&str>) -> Option<Arc<CertifiedKey>> {
        if host.is_some_and(|host| self.pinned.iter().any(|it| it == "*" || is_match(it, host))) {
            return None;
        }
        let is_internal = !self.pinned.is_empty() && host.is_none_or(|it| it == "localhost");
        host.and_then(|it| self.options.for_name(it))
            .or_else(|| self.options.default_certificate().filter(|_| !is_internal))
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.own_certificate(hello.server_name())
            .or_else(|| Some(self.generated.as_ref()?.current()))
    }
}

#[cfg(test)]
#[path = "options_tests.rs"]
mod tests;
