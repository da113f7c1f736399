//! Keeps the tunnel to the hub open and restricts what may be dialed through it.

use std::sync::Arc;

use ::tunnel::client::{ClientConfig, run as run_client};
use ::tunnel::{AllowList, BoxIo, Dialer, DialerError};
use clock::Env;
use fleet_api::kubernetes;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, header};
use k8s_client::{CancellationToken, Client};
use serde_json::Value;
use tokio_util::task::AbortOnDropHandle;

use crate::config::Config;
use crate::error::{Error, chain};
use crate::hub::{Credential, HubConnector};
use crate::metered::{self, Metered};
use crate::run::MemberCluster;

/// A dialer that can be shared.
struct Shared(Arc<dyn Dialer>);

impl Dialer for Shared {
    fn dial(&self, proto: &str, address: &str) -> BoxFuture<'static, Result<BoxIo, DialerError>> {
        self.0.dial(proto, address)
    }
}

/// The names under which pods find the API server of their own cluster.
const API_SERVER_NAMES: [&str; 3] = [
    "kubernetes.default:443",
    "kubernetes.default.svc:443",
    "kubernetes.default.svc.cluster.local:443",
];

/// Dials the configured targets, and the member's API server under any of its addresses. A kubeconfig for
/// `…/proxy/https/HOST:PORT` may use whichever address its author knows.
#[derive(Clone)]
struct Targets {
    allow_list: Arc<AllowList<Shared>>,
    dialer: Arc<dyn Dialer>,
    member: Client,
}

impl Targets {
    fn new(config: &Config, member: Client, dialer: Arc<dyn Dialer>) -> Self {
        let targets = config.dial_targets().into_iter();
        let targets = targets.chain(API_SERVER_NAMES.map(str::to_owned));
        Self {
            allow_list: Arc::new(AllowList::new(targets, Shared(dialer.clone()))),
            dialer,
            member,
        }
    }

    /// Returns whether an address belongs to the `kubernetes` Service or its endpoints.
    async fn is_api_server(&self, address: &str) -> bool {
        for resource in [kubernetes::SERVICES, kubernetes::ENDPOINT_SLICES] {
            match self
                .member
                .get_opt(&resource, Some("default"), "kubernetes")
                .await
            {
                Ok(found) if found.iter().flat_map(addresses).any(|it| it == address) => return true,
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(error = %chain(&error), "cannot read the API server's addresses");
                }
            }
        }
        false
    }
}

impl Dialer for Targets {
    fn dial(&self, proto: &str, address: &str) -> BoxFuture<'static, Result<BoxIo, DialerError>> {
        if self.allow_list.allows(address) {
            return self.allow_list.dial(proto, address);
        }
        let (targets, proto, address) = (self.clone(), proto.to_owned(), address.to_owned());
        Box::pin(async move {
            if targets.is_api_server(&address).await {
                targets.dialer.dial(&proto, &address).await
            } else {
                targets.allow_list.dial(&proto, &address).await
            }
        })
    }
}

/// The `host:port`s of a Service, or of an EndpointSlice.
fn addresses(object: &Value) -> Vec<String> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let mut hosts = list(&object["spec"]["clusterIPs"]);
    for endpoint in list(&object["endpoints"]) {
        hosts.extend(list(&endpoint["addresses"]));
    }
    let ports = [list(&object["spec"]["ports"]), list(&object["ports"])].concat();
    let ports: Vec<u64> = ports.iter().filter_map(|port| port["port"].as_u64()).collect();
    let hosts = hosts.iter().filter_map(Value::as_str);
    hosts
        .flat_map(|host| {
            let host = if host.contains(':') {
                format!("[{host}]")
            } else {
                host.to_owned()
            };
            ports.iter().map(move |port| format!("{host}:{port}"))
        })
        .collect()
}

/// Keeps the tunnel open until the future is dropped. It reconnects when `metered` changes.
pub(crate) async fn run(
    config: &Config,
    cluster_id: &str,
    connector: &dyn HubConnector,
    credential: &Credential,
    member: MemberCluster,
    env: Env,
    mut metered: Metered,
) -> Result<(), Error> {
    let client = ClientConfig {
        headers: bearer(&credential.token),
        ..ClientConfig::new(url(&config.hub_url, cluster_id), cluster_id)
    };
    let dialer = Arc::new(Targets::new(config, member.client, member.dialer));
    loop {
        let mut client = client.clone();
        if *metered.borrow_and_update() {
            client.limits.ping_interval = metered::PING_INTERVAL;
        }
        let sockets = connector.tunnel(credential).map_err(Error::Tunnel)?;
        let running = run_client(
            client,
            sockets,
            dialer.clone(),
            env.clone(),
            CancellationToken::new(),
        );
        // Use a separate task. Otherwise every tunnel message would poll all of the session's futures and wait for them.
        let task = AbortOnDropHandle::new(tokio::spawn(running));
        tokio::select! {
            biased;
            Ok(()) = metered.changed() => {}
            joined = task => {
                let result = joined.map_err(|error| Error::Tunnel(error.into()))?;
                return result.map_err(|error| Error::Tunnel(error.into()));
            }
        }
    }
}

fn bearer(token: &str) -> ::tunnel::client::HeaderProvider {
    let value = HeaderValue::try_from(format!("Bearer {token}"))
        .ok()
        .map(|mut value| {
            value.set_sensitive(true);
            value
        });
    Arc::new(move || {
        let value = value.clone();
        Box::pin(async move {
            let value = value.ok_or("the token is not a valid HTTP header value")?;
            Ok(HeaderMap::from_iter([(header::AUTHORIZATION, value)]))
        })
    })
}

/// Returns the hub's tunnel endpoint for a cluster.
fn url(hub_url: &str, cluster_id: &str) -> String {
    format!(
        "{}/apis/{}/{}/sockets/{cluster_id}",
        hub_url.trim_end_matches('/'),
        fleet_api::proxies::GROUP,
        fleet_api::proxies::VERSION
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a distinctive error to show that it was called.
    struct RecordingDialer;

    impl Dialer for RecordingDialer {
        fn dial(&self, proto: &str, _: &str) -> BoxFuture<'static, Result<BoxIo, DialerError>> {
            let proto = format!("{proto}, reached");
            Box::pin(async move { Err(DialerError::Protocol { proto }) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn allows_the_api_server_and_configured_targets_only() {
        let plane = testplane::TestPlane::start(&testplane::paused_env()).await;
        let service = json!({"metadata": {"name": "kubernetes"}, "spec": {"clusterIP": "10.96.0.1", "clusterIPs": ["10.96.0.1"],
            "ports": [{"name": "https", "port": 443, "targetPort": 6443}]}});
        let slice = json!({"metadata": {"name": "kubernetes"}, "addressType": "IPv4",
            "endpoints": [{"addresses": ["192.0.2.1"]}, {"addresses": ["192.0.2.2"]}], "ports": [{"name": "https", "port": 6443}]});
        plane.create_namespaces(&["default"]).await;
        for (resource, object) in [
            (&kubernetes::SERVICES, service),
            (&kubernetes::ENDPOINT_SLICES, slice),
        ] {
            plane
                .client
                .create(resource, Some("default"), &object)
                .await
                .unwrap();
        }
        let mut config = Config::new("https://parent:6443", "abcdef.0123456789abcdef", "host_1");
        config.member_url = "https://api.edge.example:6443".to_owned();
        config.gates.predictor = false;
        let allows = async |config: &Config, address: &str| {
            let targets = Targets::new(config, plane.client.clone(), Arc::new(RecordingDialer));
            match targets.dial("tcp", address).await {
                Err(DialerError::Protocol { .. }) => true,
                Err(DialerError::NotAllowed { .. }) => false,
                Ok(_) | Err(DialerError::Failed { .. }) => panic!("{address} was dialed"),
            }
        };
        for (targets, address, expected) in [
            ("", "api.edge.example:6443", true),
            ("", "kubernetes.default.svc:443", true),
            ("", "10.96.0.1:443", true),
            ("", "192.0.2.2:6443", true),
            ("", "10.96.0.1:6443", false),
            ("", "192.0.2.2:22", false),
            ("", "grafana.monitoring:3000", false),
            ("", "169.254.169.254:80", false),
            ("grafana.monitoring:3000", "grafana.monitoring:3000", true),
            ("grafana.monitoring:3000", "grafana.monitoring:3001", false),
            ("*", "169.254.169.254:80", true),
        ] {
            config.tunnel_targets = targets.split_terminator(',').map(str::to_owned).collect();
            assert_eq!(allows(&config, address).await, expected, "{targets:?} {address}");
        }
    }

    #[test]
    fn brackets_ipv6_addresses() {
        let slice =
            json!({"endpoints": [{"addresses": ["fd00::1"]}], "ports": [{"port": 6443}, {"port": null}]});
        assert_eq!(addresses(&slice), ["[fd00::1]:6443"]);
        assert!(addresses(&json!({"spec": {"clusterIPs": ["None"]}})).is_empty());
    }

    #[test]
    fn the_url_ignores_trailing_slashes() {
        let expected = "https://p:6443/x/apis/proxies.clusternet.io/v1alpha1/sockets/id-1";
        for hub_url in ["https://p:6443/x", "https://p:6443/x/", "https://p:6443/x//"] {
            assert_eq!(super::url(hub_url, "id-1"), expected);
        }
    }
}
