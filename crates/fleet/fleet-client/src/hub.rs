//! Locates the hub and connects to it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use fleet_api::kubernetes::SELF_SUBJECT_ACCESS_REVIEWS;
use fleet_api::shadow_url::{COMMAND_PARAMETER, SUBSCRIPTION_PARAMETER, VERSION_PARAMETER};
use hub::shadow::split_endpoint_url;
use k8s_client::{Client, ConfigOverrides, FieldValidation, Kubeconfig};
use machinery::ApiResource;
use machinery::selector::LabelSelector;
use serde_json::{Value, json};

use crate::Error;
use crate::SubscriptionName;
use crate::resolve::ApiDiscovery;
use crate::sanitize;
use crate::scope::{Namespaces, Scope};
use crate::teams::Views;

const DEFAULT_DATA_DIR: &str = ".tombolo";
/// Proxies commonly limit a URL to 8 KiB.
const MAX_PARAMETER_BYTES: usize = 3_000;

/// The flags and environment variables that select the hub.
#[derive(Debug, Clone, Default)]
pub struct HubLocation {
    /// `--kubeconfig`, one file.
    pub kubeconfig: Option<PathBuf>,
    /// `--data-dir` or `$TOMBOLO_DATA_DIR`, which contains a kubeconfig.
    pub data_dir: Option<PathBuf>,
    /// `$KUBECONFIG`, a list of files that are merged.
    pub kubeconfig_env: Option<String>,
    /// `$HOME`, which contains kubectl's default kubeconfig.
    pub home: Option<PathBuf>,
    /// `--context`, `--user`.
    pub choice: ConfigOverrides,
}

impl HubLocation {
    /// Returns the kubeconfig files to merge. The first of these wins: `--kubeconfig`, the data directory's,
    /// `$KUBECONFIG`, `.tombolo/kubeconfig`, kubectl's default.
    ///
    /// # Errors
    /// Returns [`Error::NoHub`] if none is specified and the last two do not exist.
    pub fn files(&self) -> Result<Vec<PathBuf>, Error> {
        if let Some(path) = &self.kubeconfig {
            return Ok(vec![path.clone()]);
        }
        if let Some(dir) = &self.data_dir {
            return Ok(vec![dir.join("kubeconfig")]);
        }
        let list = self.kubeconfig_env.as_deref().unwrap_or_default();
        let files: Vec<PathBuf> = std::env::split_paths(list)
            .filter(|path| !path.as_os_str().is_empty())
            .collect();
        if !files.is_empty() {
            return Ok(files);
        }
        let kubectl_config = self.home.as_ref().map(|home| home.join(".kube/config"));
        let defaults = [
            Some(Path::new(DEFAULT_DATA_DIR).join("kubeconfig")),
            kubectl_config,
        ];
        let found = defaults.into_iter().flatten().find(|path| path.is_file());
        found.map(|path| vec![path]).ok_or(Error::NoHub)
    }
}

/// A connection to a hub, with the options that all commands share.
#[derive(Debug, Clone)]
pub struct Hub {
    /// A client of the hub's API server.
    pub client: Client,
    /// The client that impersonates this connection's user, if one does.
    pub impersonator: Option<Client>,
    pub(crate) views: Arc<Views>,
    pub scope: Scope,
    pub endpoint: Endpoint,
    /// The kubeconfig and context of this connection.
    source: Option<(Kubeconfig, ConfigOverrides)>,
    pub validation: FieldValidation,
    /// Selects which objects from files are used.
    pub selector: LabelSelector,
    /// `NAMESPACE/NAME` of the Subscription that the kubeconfig is scoped to. Only edits of its feeds use that scope.
    pub scoped_to: Option<String>,
    application: Option<SubscriptionName>,
    warn: Option<Warnings>,
    /// A controller's informers.
    pub cached: Option<crate::informers::Cached>,
}

/// Prints each distinct warning once, as kubectl does.
#[derive(Debug, Clone)]
struct Warnings {
    print: fn(&str),
    seen: Arc<Mutex<BTreeSet<String>>>,
}

impl Warnings {
    fn warn(&self, text: &str) {
        let mut seen = self.seen.locked();
        if seen.insert(text.to_owned()) {
            (self.print)(&sanitize(text));
        }
    }
}

/// The hub's address and CA from the kubeconfig.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// The URL, without a trailing slash.
    pub server: String,
    /// The CA certificate (PEM), if the kubeconfig has one.
    pub ca: Option<Vec<u8>>,
}

fn is_template<M>(_: &M, path: &str) -> bool {
    path.contains("/apis/shadow/v1alpha1/")
}

impl Hub {
    /// Reads the kubeconfig and creates a client, without sending a request. `namespaces` sets the scope of commands.
    ///
    /// # Errors
    /// Returns [`Error::NoHub`], or [`Error::Hub`] for an unusable kubeconfig.
    pub async fn connect(location: &HubLocation, namespaces: Namespaces) -> Result<Self, Error> {
        let files = location.files()?;
        let names: Vec<String> = files.iter().map(|path| path.display().to_string()).collect();
        let failed = || Error::hub(format!("cannot use kubeconfig {}", names.join(":")));
        let kubeconfig = Kubeconfig::read(&files).map_err(failed())?;
        let (kubeconfig, choice, scoped_to) = hub_kubeconfig(kubeconfig, &location.choice);
        let mut own = kubeconfig.clone();
        // The hub of a data directory is on this machine, where compression only costs time.
        if files
            == [location
                .data_dir
                .as_deref()
                .unwrap_or(Path::new(DEFAULT_DATA_DIR))
                .join("kubeconfig")]
        {
            own.disable_compression();
        }
        let target = own.resolve(&choice).await.map_err(failed())?;
        Ok(Self {
            scope: Scope::new(namespaces, target.namespace),
            endpoint: Endpoint {
                server: target.server.trim_end_matches('/').to_owned(),
                ca: target.ca_pem,
            },
            source: Some((kubeconfig, choice)),
            scoped_to,
            ..Self::from_client(target.client)
        })
    }

    /// Wraps the client of a controller.
    pub fn from_client(client: Client) -> Self {
        let (views, client) = Views::new(client);
        Self {
            endpoint: Endpoint {
                server: client.server().to_owned(),
                ca: None,
            },
            client,
            impersonator: None,
            views,
            scope: Scope::new(Namespaces::FromContext, "default".to_owned()),
            source: None,
            selector: LabelSelector::everything(),
            scoped_to: None,
            application: None,
            validation: FieldValidation::Warn,
            warn: None,
            cached: None,
        }
    }

    #[must_use]
    pub fn in_all_namespaces(self) -> Self {
        Self {
            scope: Scope::new(Namespaces::All, "default".to_owned()),
            ..self
        }
    }

    /// Returns a connection that reads and writes the templates of one application, which may be its
    /// [private content](fleet_api::resolver::Slot).
    #[must_use]
    pub fn for_application(&self, name: &SubscriptionName) -> Self {
        Self {
            client: self.client.clone().with_parameter(
                SUBSCRIPTION_PARAMETER,
                &name.to_string(),
                is_template,
            ),
            application: Some(name.clone()),
            ..self.clone()
        }
    }

    /// Returns the connection for one command of the application, which has just read these Subscriptions. The hub
    /// answers its reads and dry runs from a state that is not older, so they include its own Subscription if that exists.
    #[must_use]
    pub fn for_command(&self, subscriptions: &[Value]) -> Self {
        let versions = subscriptions.iter().map(machinery::meta::resource_version);
        let newest = versions
            .clone()
            .filter_map(|it| it.parse().ok())
            .fold(0, u64::max);
        let id = clock::fnv1a(versions.flat_map(|it| it.bytes().chain(*b" ")));
        Self {
            client: self
                .client
                .clone()
                .with_parameter(COMMAND_PARAMETER, &format!("{id:x}"), is_template)
                .with_parameter(VERSION_PARAMETER, &newest.to_string(), is_template),
            ..self.clone()
        }
    }

    /// Returns a connection whose templates are validated for the clusters of a Subscription that is about to be written.
    #[must_use]
    pub fn for_planned(&self, subscription: &Value) -> Self {
        let (key, value) = hub::shadow::planned_parameter(subscription);
        if value.len() > MAX_PARAMETER_BYTES {
            return self.clone();
        }
        let is_write = |method: &http::Method, path: &str| !method.is_safe() && is_template(method, path);
        Self {
            client: self.client.clone().with_parameter(key, &value, is_write),
            ..self.clone()
        }
    }

    /// Like [`Self::for_application`], if there is one.
    #[must_use]
    pub fn for_application_if(&self, name: Option<&SubscriptionName>) -> Self {
        name.map_or_else(|| self.clone(), |it| self.for_application(it))
    }

    /// Returns the application that this connection acts for.
    pub fn application(&self) -> Option<&SubscriptionName> {
        self.application.as_ref()
    }

    /// Returns a connection that acts as another user, in all namespaces.
    ///
    /// # Errors
    /// Returns an [`Error`] if the kubeconfig impersonates already, or a name is invalid.
    pub fn impersonating(&self, user: &str, groups: &[&str]) -> Result<Self, Error> {
        let own = &self.views.client;
        let client = own
            .impersonating(user, groups)
            .map_err(Error::hub("cannot connect to the hub"))?;
        Ok(Self {
            impersonator: Some(own.clone()),
            ..Self::from_client(client).in_all_namespaces()
        })
    }

    /// Returns whether the user may use a verb on a resource, whose plural may end in `/SUBRESOURCE`.
    ///
    /// # Errors
    /// Returns an [`Error`] if the hub does not respond.
    pub async fn can(
        &self,
        verb: &str,
        resource: &ApiResource,
        namespace: Option<&str>,
    ) -> Result<bool, Error> {
        let (plural, subresource) = resource.plural.split_once('/').unwrap_or((&resource.plural, ""));
        self.is_allowed(json!({
            "verb": verb, "group": resource.group, "resource": plural, "subresource": subresource,
            "namespace": namespace.unwrap_or_default(),
        }))
        .await
    }

    pub async fn is_allowed(&self, attributes: Value) -> Result<bool, Error> {
        let reviews = SELF_SUBJECT_ACCESS_REVIEWS;
        let review = json!({
            "apiVersion": reviews.api_version(), "kind": reviews.kind, "spec": {"resourceAttributes": attributes},
        });
        let review = self.client.create(&reviews, None, &review).await;
        Ok(review.map_err(Error::hub("cannot check the user's permissions"))?["status"]["allowed"] == true)
    }

    pub fn kubeconfig(&self) -> Result<&(Kubeconfig, ConfigOverrides), Error> {
        self.source.as_ref().ok_or(Error::NoHub)
    }

    /// Sends the warnings of the server and of commands to `print`.
    #[must_use]
    pub fn with_warnings(self, print: fn(&str)) -> Self {
        let warnings = Warnings {
            print,
            seen: Arc::default(),
        };
        Self {
            warn: Some(warnings.clone()),
            client: self.client.with_warning_handler(move |text| warnings.warn(text)),
            ..self
        }
    }

    /// Returns the distinct warnings since [`Hub::with_warnings`].
    pub fn warnings(&self) -> Vec<String> {
        self.warn.iter().flat_map(|it| it.seen.locked().clone()).collect()
    }

    /// Sets how unknown fields are treated in every write (`--validate`).
    #[must_use]
    pub fn with_validation(self, validation: FieldValidation) -> Self {
        Self {
            client: self.client.with_field_validation(validation),
            validation,
            ..self
        }
    }

    /// Restricts the objects from files to those that match a label selector (`--selector`).
    ///
    /// # Errors
    /// Returns [`Error::Usage`] if the selector is invalid.
    pub fn with_selector(self, selector: Option<&str>) -> Result<Self, Error> {
        let selector = selector
            .map(crate::parse_selector)
            .transpose()?
            .unwrap_or_default();
        Ok(Self { selector, ..self })
    }

    /// If not, a request that can only lead to a warning is wasted.
    pub fn shows_warnings(&self) -> bool {
        self.warn.is_some()
    }

    pub fn warn(&self, text: &str) {
        if let Some(warnings) = &self.warn {
            warnings.warn(text);
        }
    }

    pub async fn discover(&self) -> Result<ApiDiscovery, Error> {
        let discovery = self.client.discover().await;
        let discovery = discovery.map_err(Error::hub("API discovery failed"))?;
        Ok(ApiDiscovery::new(
            discovery.resources,
            self.shadow_resources().await,
        ))
    }

    /// Is null if the shadow group is unavailable, since the fleet's own kinds are still usable.
    pub(crate) async fn shadow_resources(&self) -> Value {
        self.client
            .get_path("/apis/shadow/v1alpha1")
            .await
            .unwrap_or_default()
    }
}

/// Converts a kubeconfig that `tombolo kubeconfig --templates` printed back to the hub's, and returns its Subscription. Any
/// other kubeconfig is returned unchanged. This lets commands work while `KUBECONFIG` names a templates kubeconfig.
fn hub_kubeconfig(
    kubeconfig: Kubeconfig,
    overrides: &ConfigOverrides,
) -> (Kubeconfig, ConfigOverrides, Option<String>) {
    let strip_endpoint = || {
        let mut document = kubeconfig.with_server_path(overrides, "", "hub").ok()?;
        let server = &mut document["clusters"][0]["cluster"]["server"];
        let (hub, subscription) = split_endpoint_url(server.as_str()?)?;
        let subscription = subscription.map(|(namespace, name)| format!("{namespace}/{name}"));
        *server = json!(hub);
        Some((
            Kubeconfig::from_value(document).ok()?,
            ConfigOverrides::default(),
            subscription,
        ))
    };
    strip_endpoint().unwrap_or_else(|| (kubeconfig, overrides.clone(), None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefers_the_flag_then_the_data_dir_then_the_environment() {
        let files = |location: &HubLocation| {
            let files = location.files().expect("a kubeconfig is set");
            files
                .iter()
                .map(|file| file.display().to_string())
                .collect::<Vec<_>>()
        };
        let all = HubLocation {
            kubeconfig: Some("a:b".into()),
            data_dir: Some("b".into()),
            kubeconfig_env: Some(":c::d".into()),
            ..HubLocation::default()
        };
        assert_eq!(files(&all), ["a:b"], "--kubeconfig is not split at colons");
        let dir = HubLocation {
            kubeconfig: None,
            ..all
        };
        assert_eq!(files(&dir), ["b/kubeconfig"]);
        let kubeconfig_env = HubLocation {
            data_dir: None,
            ..dir
        };
        assert_eq!(files(&kubeconfig_env), ["c", "d"]);
        let home = tempfile::tempdir().unwrap();
        let kubectl_config = home.path().join(".kube/config");
        std::fs::create_dir(home.path().join(".kube")).unwrap();
        std::fs::write(&kubectl_config, "").unwrap();
        let kubectl = HubLocation {
            kubeconfig_env: Some(":".into()),
            home: Some(home.path().to_owned()),
            ..HubLocation::default()
        };
        assert_eq!(files(&kubectl), [kubectl_config.display().to_string()]);
    }

    #[tokio::test]
    async fn uses_the_context_and_resolves_paths_relative_to_the_kubeconfig() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config");
        let text = "
            current-context: here
            contexts:
            - {name: there, context: {cluster: a, user: u}}
            - {name: here, context: {cluster: b, user: u, namespace: shop}}
            clusters:
            - {name: a, cluster: {server: 'http://a'}}
            - {name: b, cluster: {server: 'http://b/', certificate-authority: keys/ca}}
            users: [{name: u, user: {}}]";
        std::fs::write(&path, text).unwrap();
        std::fs::create_dir(dir.path().join("keys")).unwrap();
        let pem = rcgen::generate_simple_self_signed(["b".to_owned()])
            .expect("a certificate")
            .cert
            .pem();
        std::fs::write(dir.path().join("keys/ca"), &pem).unwrap();
        let mut location = HubLocation {
            kubeconfig: Some(path),
            ..HubLocation::default()
        };
        let hub = Hub::connect(&location, Namespaces::FromContext).await.unwrap();
        assert_eq!(hub.endpoint.server, "http://b");
        assert_eq!(hub.endpoint.ca, Some(pem.into_bytes()));
        assert_eq!(hub.scope, Scope::new(Namespaces::FromContext, "shop".into()));
        location.choice.context = Some("there".into());
        let hub = Hub::connect(&location, Namespaces::FromContext).await.unwrap();
        assert_eq!(hub.endpoint.server, "http://a");
        assert_eq!(hub.endpoint.ca, None);
        assert_eq!(hub.scope, Scope::new(Namespaces::FromContext, "default".into()));
    }
}
