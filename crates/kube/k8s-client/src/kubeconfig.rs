//! Loads kubeconfigs as kubectl does: merges several files and selects a context. `reload` handles later changes to the
//! files.

use std::fmt::Display;
use std::io::ErrorKind;
use std::path::{MAIN_SEPARATOR, Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kube::config::{AuthInfo, Cluster, Context, KubeConfigOptions, KubeconfigError};
use secrecy::ExposeSecret as _;

use crate::client::Client;
use crate::error::{BoxError, Error};
use crate::https::{Https, Proxy, Variables, process_variable, server_url};

const DEFAULT_NAMESPACE: &str = "default";

/// One or more merged kubeconfig files.
#[derive(Debug, Clone)]
pub struct Kubeconfig(pub(crate) kube::config::Kubeconfig);

/// Overrides of a kubeconfig's current context.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigOverrides {
    pub context: Option<String>,
    /// Replaces the context's user.
    pub user: Option<String>,
}

/// A resolved kubeconfig context.
#[derive(Debug, Clone)]
pub struct Target {
    pub client: Client,
    /// The default namespace.
    pub namespace: String,
    /// The cluster's URL, as written.
    pub server: String,
    /// The cluster's CA, if the kubeconfig has one.
    pub ca_pem: Option<Vec<u8>>,
    /// The connection's settings, without the user.
    anonymous: Box<kube::Config>,
}

impl Target {
    /// Returns a client whose only credentials are tokens of a ServiceAccount. The context's user requests and renews them.
    ///
    /// # Errors
    /// [`Error::Config`] if no token is issued.
    pub async fn service_account_client(&self, namespace: &str, name: &str) -> Result<Client, Error> {
        let https = Https::new((*self.anonymous).clone(), Proxy::from_config(&self.anonymous)?)?;
        let https = https.with_account_tokens(self.client.clone(), namespace, name);
        https.log_in().await?;
        Client::from_https(https)
    }
}

impl Kubeconfig {
    /// Sets `disable-compression` for all clusters.
    pub fn disable_compression(&mut self) {
        for cluster in self.0.clusters.iter_mut().filter_map(|it| it.cluster.as_mut()) {
            cluster.disable_compression = Some(true);
        }
    }

    /// Merges files. The first to set a value or a named entry wins, and paths are relative to the file that contains
    /// them. Missing files are skipped
    /// (<https://kubernetes.io/docs/concepts/configuration/organize-cluster-access-kubeconfig/>).
    ///
    /// # Errors
    /// [`Error::Config`] if a file is unreadable or malformed, or if none exists.
    pub fn read(files: &[PathBuf]) -> Result<Self, Error> {
        let mut merged: Option<kube::config::Kubeconfig> = None;
        let mut first_missing_file = None;
        for file in files {
            let file_error = |problem: &dyn Display| config_error(format!("{}: {problem}", file.display()));
            let bytes = match std::fs::read(file) {
                Ok(bytes) => bytes,
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    first_missing_file = first_missing_file.or(Some(file));
                    continue;
                }
                Err(error) => return Err(file_error(&error)),
            };
            let parsed =
                parse(&bytes, file.parent().unwrap_or(Path::new(""))).map_err(|error| file_error(&error))?;
            merged = Some(match merged {
                None => parsed,
                Some(earlier) => earlier.merge(parsed).map_err(|error| file_error(&error))?,
            });
        }
        merged.map(Self).ok_or_else(|| match first_missing_file {
            Some(file) if files.len() == 1 => config_error(format!("{} does not exist", file.display())),
            _ => config_error("none of the kubeconfig files exists"),
        })
    }

    /// Wraps a parsed kubeconfig. Using it runs its plugins and reads its files, so validate one that comes from an API
    /// object first.
    ///
    /// # Errors
    /// [`Error::Config`] if it is not a kubeconfig.
    pub fn from_value(value: serde_json::Value) -> Result<Self, Error> {
        // The parser's message may quote a credential.
        let parsed = serde_json::from_value(value).map(Self);
        parsed.map_err(|_| config_error("a field of the kubeconfig has the wrong type"))
    }

    /// Resolves a context without contacting the cluster. Runs the user's exec plugin, if any.
    ///
    /// # Errors
    /// [`Error::Config`] if the context or user is missing or invalid.
    pub async fn resolve(&self, overrides: &ConfigOverrides) -> Result<Target, Error> {
        self.resolve_in(overrides, &process_variable).await
    }

    /// Like [`Kubeconfig::resolve`], but [`Target::client`] takes `HTTPS_PROXY` and `NO_PROXY` from `variable`.
    ///
    /// # Errors
    /// [`Error::Config`] if the context, the user or the proxy is missing or invalid.
    pub async fn resolve_in(
        &self,
        overrides: &ConfigOverrides,
        variable: Variables<'_>,
    ) -> Result<Target, Error> {
        let context = self.context(overrides)?;
        let cluster = self.cluster(context)?;
        if let Some(user) = &overrides.user
            && !self.0.auth_infos.iter().any(|entry| entry.name == *user)
        {
            let available = self.0.auth_infos.iter().map(|entry| entry.name.as_str());
            return Err(unknown_name_error("user", user, available));
        }
        let options = KubeConfigOptions {
            context: overrides.context.clone(),
            cluster: None,
            user: overrides.user.clone(),
        };
        server_url(cluster.server.as_deref().unwrap_or_default())?;
        let config = kube::Config::from_custom_kubeconfig(self.0.clone(), &options).await;
        let mut config = config.map_err(config_error)?;
        // `kube` falls back on HTTPS_PROXY without regard to NO_PROXY.
        config.proxy_url.take_if(|_| cluster.proxy_url.is_none());
        let proxy = Proxy::from_config_in(&config, variable)?;
        let mut anonymous = Box::new(config.clone());
        anonymous.auth_info = AuthInfo::default();
        let https = Https::new(config, proxy)?;
        https.log_in().await?;
        let namespace = context.namespace.as_deref().filter(|name| !name.is_empty());
        Ok(Target {
            client: Client::from_https(https)?,
            namespace: namespace.unwrap_or(DEFAULT_NAMESPACE).to_owned(),
            server: cluster.server.clone().unwrap_or_default(),
            ca_pem: read_ca(cluster)?,
            anonymous,
        })
    }

    /// Returns a kubeconfig with the single context `name`, which has the selected user and the selected server with
    /// `path` appended.
    ///
    /// # Errors
    /// [`Error::Config`] if there is no such context or cluster.
    pub fn with_server_path(
        &self,
        overrides: &ConfigOverrides,
        path: &str,
        name: &str,
    ) -> Result<serde_json::Value, Error> {
        let context = self.context(overrides)?;
        let mut cluster = self.cluster(context)?.clone();
        cluster.server = cluster
            .server
            .map(|server| format!("{}{path}", server.trim_end_matches('/')));
        let user = overrides.user.as_ref().or(context.user.as_ref());
        let user = self.0.auth_infos.iter().find(|entry| Some(&entry.name) == user);
        Ok(serde_json::json!({
            "apiVersion": "v1", "kind": "Config", "current-context": name,
            "clusters": [{"name": name, "cluster": cluster}],
            "users": [{"name": name, "user": user.and_then(|entry| entry.auth_info.clone()).unwrap_or_default()}],
            "contexts": [{"name": name, "context": {"cluster": name, "user": name, "namespace": context.namespace}}],
        }))
    }

    pub(crate) fn context(&self, overrides: &ConfigOverrides) -> Result<&Context, Error> {
        let available = || self.0.contexts.iter().map(|entry| entry.name.as_str());
        let selected = overrides.context.as_ref().or(self.0.current_context.as_ref());
        let name = selected.ok_or_else(|| {
            let available = quoted_list(available());
            config_error(format!(
                "the kubeconfig has no current-context: choose one of its contexts ({available})"
            ))
        })?;
        let context = self.0.contexts.iter().find(|entry| entry.name == *name);
        let context = context.and_then(|entry| entry.context.as_ref());
        context.ok_or_else(|| unknown_name_error("context", name, available()))
    }

    pub(crate) fn cluster(&self, context: &Context) -> Result<&Cluster, Error> {
        let name = &context.cluster;
        let cluster = self.0.clusters.iter().find(|entry| entry.name == *name);
        let cluster = cluster.and_then(|entry| entry.cluster.as_ref());
        cluster.ok_or_else(|| {
            let available = self.0.clusters.iter().map(|entry| entry.name.as_str());
            unknown_name_error("cluster", name, available)
        })
    }
}

/// Parses one file. Its paths are relative to `dir`, and an empty string is an unset field, as in Go.
pub(crate) fn parse(bytes: &[u8], dir: &Path) -> Result<kube::config::Kubeconfig, BoxError> {
    let text = machinery::encoding::decode(bytes)?;
    let mut config = kube::config::Kubeconfig::from_yaml(&text).map_err(redact_parse_error)?;
    config.current_context = config.current_context.filter(|name| !name.is_empty());
    let make_absolute = |path: &mut Option<String>| {
        if let Some(path) = path
            && let Some(joined) = dir.join(&path).to_str()
        {
            joined.clone_into(path);
        }
    };
    for cluster in config
        .clusters
        .iter_mut()
        .filter_map(|entry| entry.cluster.as_mut())
    {
        unset_empty([
            &mut cluster.certificate_authority,
            &mut cluster.certificate_authority_data,
            &mut cluster.proxy_url,
            &mut cluster.tls_server_name,
        ]);
        make_absolute(&mut cluster.certificate_authority);
    }
    for user in config
        .auth_infos
        .iter_mut()
        .filter_map(|entry| entry.auth_info.as_mut())
    {
        unset_empty([
            &mut user.client_certificate,
            &mut user.client_certificate_data,
            &mut user.client_key,
            &mut user.token_file,
            &mut user.username,
            &mut user.impersonate,
            &mut user.impersonate_uid,
        ]);
        for secret in [&mut user.token, &mut user.client_key_data] {
            secret.take_if(|secret| secret.expose_secret().is_empty());
        }
        make_absolute(&mut user.client_certificate);
        make_absolute(&mut user.client_key);
        make_absolute(&mut user.token_file);
        // A bare command name is looked up on PATH.
        if let Some(exec) = &mut user.exec
            && exec
                .command
                .as_ref()
                .is_some_and(|command| command.contains(MAIN_SEPARATOR))
        {
            make_absolute(&mut exec.command);
        }
    }
    Ok(config)
}

/// Keeps only the position of a parse error, because the parser's message quotes nearby lines, including credentials.
fn redact_parse_error(error: KubeconfigError) -> BoxError {
    let KubeconfigError::Parse(error) = error else {
        return error.into();
    };
    let position = error
        .location()
        .map(|at| format!(" at line {}, column {}", at.line(), at.column()));
    format!(
        "malformed YAML or a field of the wrong type{}",
        position.unwrap_or_default()
    )
    .into()
}

fn unset_empty<const N: usize>(fields: [&mut Option<String>; N]) {
    for field in fields {
        field.take_if(|text| text.is_empty());
    }
}

fn read_ca(cluster: &Cluster) -> Result<Option<Vec<u8>>, Error> {
    if let Some(data) = &cluster.certificate_authority_data {
        let decoded = STANDARD.decode(data);
        return decoded.map(Some).map_err(|error| {
            config_error(format!("certificate-authority-data is not valid base64: {error}"))
        });
    }
    let Some(file) = &cluster.certificate_authority else {
        return Ok(None);
    };
    let contents = std::fs::read(file);
    contents
        .map(Some)
        .map_err(|error| config_error(format!("the certificate-authority {file}: {error}")))
}

fn config_error(problem: impl Into<BoxError>) -> Error {
    Error::Config(problem.into())
}

fn quoted_list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<String> = names.map(|name| format!("{name:?}")).collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(", ")
    }
}

fn unknown_name_error<'a>(entry_type: &str, name: &str, available: impl Iterator<Item = &'a str>) -> Error {
    let available = quoted_list(available);
    config_error(format!(
        "there is no {entry_type} {name:?}; available: {available}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST_FILE: &str = "
        contexts:
        - {name: here, context: {cluster: a, user: u, namespace: shop}}
        clusters: [{name: a, cluster: {server: 'http://one:1/'}}]
        users: [{name: u, user: {token: one}}]";
    const SECOND_FILE: &str = "
        current-context: here
        contexts:
        - {name: here, context: {cluster: b, user: u, namespace: other}}
        - {name: there, context: {cluster: b, user: u}}
        clusters:
        - {name: a, cluster: {server: 'http://two:1', certificate-authority-data: bm8=}}
        - {name: b, cluster: {server: 'http://two:2', certificate-authority: keys/ca}}
        users: [{name: v, user: {token: two}}]";

    fn write(dir: &Path, name: &str, text: &str) -> PathBuf {
        let path = dir.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path
    }

    /// Returns the server and namespace, or the error.
    async fn resolve(files: &[PathBuf], context: Option<&str>) -> Result<String, String> {
        let overrides = ConfigOverrides {
            context: context.map(ToOwned::to_owned),
            user: None,
        };
        let cause = |error: Error| std::error::Error::source(&error).unwrap().to_string();
        let resolved = Kubeconfig::read(files).map_err(cause)?.resolve(&overrides).await;
        resolved
            .map(|target| format!("{} {}", target.server, target.namespace))
            .map_err(cause)
    }

    #[tokio::test]
    async fn merges_files_and_the_first_value_wins() {
        let dir = tempfile::tempdir().unwrap();
        let one = write(dir.path(), "one/config", FIRST_FILE);
        let two = write(dir.path(), "two/config", SECOND_FILE);
        write(dir.path(), "two/keys/ca", "# No certificate.\n");
        let empty = write(dir.path(), "empty", "");
        let blank = write(
            dir.path(),
            "blank",
            "current-context: ''\ncontexts: null\nclusters: null",
        );
        let missing = dir.path().join("gone");
        let list = |files: &[&PathBuf]| files.iter().copied().cloned().collect::<Vec<_>>();

        let both = list(&[&missing, &blank, &empty, &one, &two]);
        assert_eq!(resolve(&both, None).await.unwrap(), "http://one:1/ shop");
        assert_eq!(
            resolve(&both, Some("there")).await.unwrap(),
            "http://two:2 default",
            "the CA path is relative to its kubeconfig"
        );
        let reversed = list(&[&two, &one]);
        assert_eq!(resolve(&reversed, None).await.unwrap(), "http://two:2 other");
        let alone = list(&[&one]);
        for (files, context, message) in [
            (
                &alone,
                None,
                "the kubeconfig has no current-context: choose one of its contexts (\"here\")",
            ),
            (
                &alone,
                Some("there"),
                "there is no context \"there\"; available: \"here\"",
            ),
            (
                &list(&[&missing, &missing]),
                None,
                "none of the kubeconfig files exists",
            ),
            (
                &list(&[&missing]),
                None,
                &format!("{} does not exist", missing.display()),
            ),
            (
                &list(&[&empty]),
                Some("x"),
                "there is no context \"x\"; available: none",
            ),
        ] {
            assert_eq!(resolve(files, context).await.unwrap_err(), message);
        }
    }

    #[tokio::test]
    async fn error_names_the_malformed_file() {
        let dir = tempfile::tempdir().unwrap();
        let one = write(dir.path(), "one", FIRST_FILE);
        let malformed = write(dir.path(), "odd", "contexts: 7");
        let message = resolve(&[one, malformed.clone()], None).await.unwrap_err();
        assert!(message.starts_with(&malformed.display().to_string()), "{message}");
    }

    #[tokio::test]
    async fn overrides_the_user() {
        let dir = tempfile::tempdir().unwrap();
        let files = [
            write(dir.path(), "one", FIRST_FILE),
            write(dir.path(), "two", SECOND_FILE),
        ];
        let kubeconfig = Kubeconfig::read(&files).unwrap();
        let overrides = |user: &str| ConfigOverrides {
            context: Some("here".into()),
            user: Some(user.into()),
        };
        kubeconfig.resolve(&overrides("v")).await.unwrap();
        let message = kubeconfig.resolve(&overrides("w")).await.unwrap_err();
        let message = std::error::Error::source(&message).unwrap().to_string();
        assert_eq!(message, "there is no user \"w\"; available: \"u\", \"v\"");
    }

    #[test]
    fn a_parse_error_has_a_position_and_quotes_nothing() {
        for (user, line) in [
            ("\n    token: SECRET\n   username: x", 5),
            (" SECRET", 3),
            ("\n    token: !!int SECRET", 4),
            ("\n    token: *SECRET", 4),
            ("\n    token: SECRET\n    token: SECRET", 5),
            ("\n    exec: {interactiveMode: SECRET}", 4),
        ] {
            let error = parse(
                format!("users:\n- name: u\n  user:{user}\n").as_bytes(),
                Path::new(""),
            )
            .unwrap_err();
            let all = format!("{error} {error:?}");
            assert!(
                all.contains(&format!("at line {line}, column ")) && !all.contains("SECRET"),
                "{all}"
            );
        }
        let error = Kubeconfig::from_value(serde_json::json!({"users": "SECRET"})).unwrap_err();
        assert!(!format!("{error:?}").contains("SECRET"));
    }
}
