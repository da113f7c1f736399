//! The cloud: a real API server, its objects, and certificates for edge nodes.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use anyhow::Context as _;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use kube_http::pki::CertificateAuthority;
use serde_json::{Value, json};

use super::{POOL, node};
use crate::client::Client;
use crate::servers::{Kind, Server};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
pub(super) const SECRETS: &str = "/api/v1/namespaces/default/secrets";
pub(super) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// Begins an annotation's value, which continues with the microseconds since [`Cloud::began`] and a `;`.
pub(super) const MARK: &str = "@sent:";
const ENDPOINTS: usize = 50;
/// Writes in flight at once.
const WRITERS: usize = 8;

pub(super) struct Cloud {
    pub(super) address: SocketAddr,
    pub(super) ca: CertificateAuthority,
    pub(super) began: Instant,
    admin: Client,
    _server: Server,
}

impl Cloud {
    /// Starts it with so many Nodes and one ConfigMap, `cm-0`.
    pub(super) async fn start(nodes: usize, realkube: &Path, scratch: &Path) -> anyhow::Result<Self> {
        let server = Server::start(Kind::Kubernetes, realkube, scratch).await?;
        let pki = server.kubeconfig.with_file_name("pki");
        let [certificate, key] = ["ca.crt", "ca.key"].map(|name| std::fs::read_to_string(pki.join(name)));
        let cloud = Self {
            address: server.target.authority.parse()?,
            ca: CertificateAuthority::from_pem(&certificate?, &key?)?,
            began: Instant::now(),
            admin: server.target.connect().await?,
            _server: server,
        };
        let rbac = "/apis/rbac.authorization.k8s.io/v1";
        let role = json!({"metadata": {"name": "edge"}, "rules": [{
            "apiGroups": ["", "discovery.k8s.io", "apps.openyurt.io"], "verbs": ["get", "list", "watch"],
            "resources": ["configmaps", "services", "endpointslices", "nodepools"],
        }]});
        let binding = json!({
            "metadata": {"name": "edge"}, "roleRef": {"kind": "ClusterRole", "name": "edge"},
            "subjects": [{"kind": "Group", "name": "system:nodes"}],
        });
        cloud.create(&format!("{rbac}/clusterroles"), [role]).await?;
        cloud
            .create(&format!("{rbac}/clusterrolebindings"), [binding])
            .await?;
        let nodes = (0..nodes).map(|index| json!({"metadata": {"name": node::name(index)}}));
        cloud.create("/api/v1/nodes", nodes).await?;
        cloud.create_config_maps(0..1).await?;
        Ok(cloud)
    }

    async fn create(&self, path: &str, objects: impl IntoIterator<Item = Value>) -> anyhow::Result<()> {
        let create = async |object: Value| {
            let (mut admin, body) = (self.admin.clone(), object.to_string().into());
            admin
                .drain(Method::POST, path, "application/json", body)
                .await
                .map(drop)
        };
        stream::iter(objects)
            .map(create)
            .buffer_unordered(WRITERS)
            .try_collect()
            .await
    }

    /// ConfigMaps of 1 KiB.
    pub(super) async fn create_config_maps(&self, indexes: std::ops::Range<usize>) -> anyhow::Result<()> {
        let object =
            |index| json!({"metadata": {"name": format!("cm-{index}")}, "data": {"fill": "x".repeat(1_024)}});
        self.create(CONFIG_MAPS, indexes.map(object)).await
    }

    /// Pods on node 0, each with three Secrets of 1 KiB of its own. Returns the Secrets' names.
    pub(super) async fn create_pods(&self, count: usize) -> anyhow::Result<Vec<String>> {
        let names: Vec<_> = (0..3 * count).map(|index| format!("secret-{index}")).collect();
        let secret = |name| json!({"metadata": {"name": name}, "stringData": {"fill": "x".repeat(1_024)}});
        self.create(SECRETS, names.iter().map(secret)).await?;
        let account = json!({"metadata": {"name": "app"}});
        self.create("/api/v1/namespaces/default/serviceaccounts", [account])
            .await?;
        let pod = |(index, names): (usize, &[String])| {
            json!({"metadata": {"name": format!("pod-{index}")}, "spec": {
                "nodeName": node::name(0), "serviceAccountName": "app", "imagePullSecrets": [{"name": names[0]}],
                "containers": [{"name": "app", "image": "app", "envFrom": [{"secretRef": {"name": names[1]}}]}],
                "volumes": [{"name": "keys", "secret": {"secretName": names[2]}}],
            }})
        };
        self.create(
            "/api/v1/namespaces/default/pods",
            names.chunks(3).enumerate().map(pod),
        )
        .await?;
        Ok(names)
    }

    /// Services, each with one EndpointSlice like those that Kubernetes writes. All are marked as sent at 0.
    pub(super) async fn create_services(&self, count: usize) -> anyhow::Result<()> {
        let env = clock::Env::system();
        let metadata = |index| {
            json!({
                "name": format!("svc-{index}"), "annotations": {"bench": format!("{MARK}0;")},
                "labels": {"kubernetes.io/service-name": format!("svc-{index}")},
            })
        };
        let ports = json!([{"name": "http", "port": 80}]);
        let service = |index| json!({"metadata": metadata(index), "spec": {"ports": ports}});
        self.create(SERVICES, (0..count).map(service)).await?;
        let endpoint = |number: usize| {
            json!({
                "addresses": [std::net::Ipv4Addr::from(0x0a80_0001 + number as u32)],
                "conditions": {"ready": true, "serving": true, "terminating": false},
                "nodeName": node::name(number % 200),
                "targetRef": {"kind": "Pod", "namespace": "default", "name": format!("web-{}", env.suffix(15)), "uid": env.uuid()},
            })
        };
        let slice = |index| {
            json!({
                "metadata": metadata(index), "addressType": "IPv4", "ports": ports,
                "endpoints": (index * ENDPOINTS..(index + 1) * ENDPOINTS).map(endpoint).collect::<Vec<_>>(),
            })
        };
        self.create(SLICES, (0..count).map(slice)).await
    }

    /// Marks the first `count` EndpointSlices with the time at which each request is sent.
    pub(super) async fn update_slices(&self, count: usize) -> anyhow::Result<()> {
        let update = async |index: usize| {
            let mark = format!("{MARK}{};", self.began.elapsed().as_micros());
            let patch = json!({"metadata": {"annotations": {"bench": mark}}})
                .to_string()
                .into();
            let (mut admin, path) = (self.admin.clone(), format!("{SLICES}/svc-{index}"));
            admin
                .drain(Method::PATCH, &path, "application/merge-patch+json", patch)
                .await
                .map(drop)
        };
        stream::iter(0..count)
            .map(update)
            .buffer_unordered(WRITERS)
            .try_collect()
            .await
    }

    /// A watch of all EndpointSlices straight on the API server.
    pub(super) async fn watch_slices(&self) -> anyhow::Result<hyper::body::Incoming> {
        let (mut admin, path) = (self.admin.clone(), format!("{SLICES}?watch=true"));
        Ok(admin
            .send(Method::GET, &path, "application/json", bytes::Bytes::new())
            .await?
            .into_body())
    }

    /// Makes node 0 the leader of the pool, as Yurt-Manager would.
    pub(super) async fn elect_leader(&self) -> anyhow::Result<()> {
        let name = format!("leader-hub-{POOL}");
        let config_map = json!({"metadata": {"name": name, "labels": {"openyurt.io/configmap-name": name}}, "data": {
            "leaders": format!("{}/{}", node::name(0), node::ip(0)),
            "pool-scoped-metadata": "/v1/services,discovery.k8s.io/v1/endpointslices",
            "interconnectivity": "true", "enable-leader-election": "true",
        }});
        let created = self
            .create("/api/v1/namespaces/kube-system/configmaps", [config_map])
            .await;
        created.context("cannot name a leader")
    }
}
