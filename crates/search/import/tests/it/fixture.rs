//! A host cluster with RBAC, on which the controllers run with only the permissions from the install manifests.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use apiserver::ApiServer;
use apiserver::authn::{self, Anonymous, Authenticator};
use apiserver::authz::Rbac;
use apiserver::tokens::{DEFAULT_ISSUER, TokenKeys};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clock::Env;
use k8s_client::controller::Manager;
use k8s_client::{CancellationToken, Client};
use kube_http::UserInfo;
use machinery::{ApiResource, meta};
use search_api::{IMPORT_POLICIES, LIFECYCLES, PEDIA_CLUSTERS};
use serde_json::{Value, json};
use testplane::TestPlane;

const RBAC: &str = "rbac.authorization.k8s.io";
const CRDS: ApiResource = ApiResource::cluster(
    "apiextensions.k8s.io",
    "v1",
    "customresourcedefinitions",
    "CustomResourceDefinition",
);
pub(crate) const ROLES: ApiResource = ApiResource::cluster(RBAC, "v1", "clusterroles", "ClusterRole");
pub(crate) const BINDINGS: ApiResource =
    ApiResource::cluster(RBAC, "v1", "clusterrolebindings", "ClusterRoleBinding");
pub(crate) const SECRETS: ApiResource = ApiResource::namespaced("", "v1", "secrets", "Secret");
pub(crate) const USER: &str = "system:serviceaccount:search:import";

/// A control plane with tokens, RBAC and garbage collection.
pub(crate) async fn start_plane(env: &Env) -> TestPlane {
    let disk = Arc::new(clock::disk::SimDisk::new(1));
    let store = store::Store::open(disk, store::Options::new(env.clone()), store::Mode::Inline).unwrap();
    let authenticator = Authenticator::new(authn::Config {
        source: store.clone(),
        env: env.clone(),
        tokens: Arc::new(TokenKeys::seeded(env, DEFAULT_ISSUER, &[DEFAULT_ISSUER.to_owned()]).unwrap()),
        client_cas_pem: None,
        front_proxy: None,
        anonymous: Anonymous::Allowed,
    });
    let config = apiserver::Config {
        authenticator: Some(Arc::new(authenticator.unwrap())),
        ..apiserver::Config::new(store.clone(), env.clone(), Arc::new(Rbac::new(store)))
    };
    let server = ApiServer::start(config).await.unwrap();
    let client = Client::from_service(server.client_service(UserInfo::loopback()));
    let plane = TestPlane { server, client };
    plane.start_controllers(&CancellationToken::new()).await;
    plane
}

pub(crate) async fn grant(plane: &TestPlane, user: &str, role: &str, rules: Value) {
    plane
        .create(&ROLES, None, &json!({"metadata": {"name": role}, "rules": rules}))
        .await;
    let binding = json!({
        "metadata": {"name": role}, "subjects": [{"apiGroup": RBAC, "kind": "User", "name": user}],
        "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": role},
    });
    plane.create(&BINDINGS, None, &binding).await;
}

/// Installs a CRD that preserves unknown fields and has no status subresource.
pub(crate) async fn install_crd(plane: &TestPlane, resource: &ApiResource) {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let crd = json!({
        "metadata": {
            "name": format!("{}.{}", resource.plural, resource.group),
            "annotations": {"api-approved.kubernetes.io": "unapproved"},
        },
        "spec": {
            "group": resource.group, "scope": if resource.namespaced { "Namespaced" } else { "Cluster" },
            "names": {"kind": resource.kind, "plural": resource.plural},
            "versions": [{"name": resource.version, "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        },
    });
    plane.create(&CRDS, None, &crd).await;
}

pub(crate) struct Fixture {
    plane: TestPlane,
    env: Env,
    stop: CancellationToken,
}

impl Deref for Fixture {
    type Target = TestPlane;

    fn deref(&self) -> &TestPlane {
        &self.plane
    }
}

impl Fixture {
    /// Starts the controllers with permission to read Secrets.
    pub(crate) async fn start() -> Self {
        let mut fixture = Self::new(testplane::paused_env()).await;
        fixture.grant_read_access(&SECRETS).await;
        fixture.run(import::Config::default());
        fixture
    }

    pub(crate) async fn new(env: Env) -> Self {
        let plane = start_plane(&env).await;
        for crd in search_api::crds() {
            plane.create(&CRDS, None, &crd).await;
        }
        grant(&plane, USER, "import", json!(search_api::rbac::import_rules())).await;
        Self {
            plane,
            env,
            stop: CancellationToken::new(),
        }
    }

    pub(crate) fn run(&mut self, config: import::Config) {
        self.stop = CancellationToken::new();
        let client = Client::from_service(
            self.server
                .client_service(UserInfo::service_account("search", "import")),
        );
        let (manager, stop) = (
            Manager::new(client, self.env.clone(), "import"),
            self.stop.clone(),
        );
        tokio::spawn(async move {
            manager
                .run(&stop, move |context| import::run(config, context))
                .await
        });
    }

    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        advance_past_resync().await;
    }

    pub(crate) async fn grant_read_access(&self, resource: &ApiResource) {
        let rules = json!([{"apiGroups": [resource.group], "resources": [resource.plural], "verbs": ["list", "watch"]}]);
        grant(self, USER, &format!("read-{}", resource.plural), rules).await;
    }

    pub(crate) async fn install_crd(&self, resource: &ApiResource) {
        install_crd(self, resource).await;
    }

    pub(crate) async fn add_policy(&self, policy: &Value) {
        self.create(&IMPORT_POLICIES, None, policy).await;
    }

    pub(crate) async fn edit_policy(&self, name: &str, spec: Value) {
        self.patch(&IMPORT_POLICIES, None, name, &json!({"spec": spec}))
            .await;
    }

    /// Creates a Secret in `default`.
    pub(crate) async fn add_secret(&self, name: &str, string_data: Value) {
        self.create(&SECRETS, Some("default"), &secret(name, string_data))
            .await;
    }

    pub(crate) async fn edit_secret(&self, name: &str, patch: Value) {
        self.patch(&SECRETS, Some("default"), name, &patch).await;
    }

    /// Waits for `TYPE=STATUS/REASON` on a policy, and returns the message.
    pub(crate) async fn await_policy_condition(&self, name: &str, expected: &str) -> String {
        self.await_condition(&IMPORT_POLICIES, name, expected).await
    }

    pub(crate) async fn await_lifecycle_condition(&self, name: &str, expected: &str) -> String {
        self.await_condition(&LIFECYCLES, name, expected).await
    }

    async fn await_condition(&self, resource: &ApiResource, name: &str, expected: &str) -> String {
        let message = |object: &Value| {
            let matching = object["status"]["conditions"]
                .as_array()?
                .iter()
                .find(|condition| {
                    let text = |field: &str| condition[field].as_str().unwrap();
                    format!("{}={}/{}", text("type"), text("status"), text("reason")) == expected
                        && condition["observedGeneration"] == meta::generation(object)
                });
            Some(matching?["message"].as_str()?.to_owned())
        };
        message(
            &self
                .await_object(resource, None, name, |it| message(it).is_some())
                .await,
        )
        .unwrap()
    }

    pub(crate) async fn cluster(&self, name: &str) -> Value {
        self.await_object(&PEDIA_CLUSTERS, None, name, |_| true).await
    }

    /// Waits until a field of a PediaCluster's spec has a value.
    pub(crate) async fn await_cluster_field(&self, name: &str, field: &str, value: &str) -> Value {
        self.await_object(&PEDIA_CLUSTERS, None, name, |it| it["spec"][field] == value)
            .await
    }

    /// The names of all objects of a resource, once the controllers are idle.
    pub(crate) async fn names(&self, resource: &ApiResource) -> Vec<String> {
        advance_past_resync().await;
        self.list(resource, None)
            .await
            .iter()
            .map(|it| meta::name(it).to_owned())
            .collect()
    }

    /// All policies, lifecycles and PediaClusters, once the controllers are idle.
    pub(crate) async fn all_objects(&self) -> Vec<Value> {
        advance_past_resync().await;
        let mut objects = Vec::new();
        for resource in [IMPORT_POLICIES, LIFECYCLES, PEDIA_CLUSTERS] {
            objects.extend(self.list(&resource, None).await);
        }
        objects
    }
}

/// Advances the paused clock past every retry and resync.
async fn advance_past_resync() {
    tokio::time::sleep(Duration::from_mins(6)).await;
}

pub(crate) fn base64(text: &str) -> String {
    STANDARD.encode(text)
}

pub(crate) fn secret(name: &str, string_data: Value) -> Value {
    let mut secret =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "default", "name": name}});
    secret["stringData"] = string_data;
    secret
}

pub(crate) const TEMPLATE: &str = "spec:\n  apiserver: https://a\n  tokenData: \"{{ .source.data.token }}\"\n  syncResources: [{resources: [pods]}]\n";

/// Builds a policy that imports each Secret that has a `token` key. The clusters are named
/// `<policy name>-<Secret name>`. `changes` is a merge patch for the policy's spec.
pub(crate) fn policy(name: &str, changes: Value) -> Value {
    let mut spec = json!({
        "source": {"group": "", "resource": "secrets", "selectorTemplate": "{{ if .source.data.token }}true{{ end }}"},
        "nameTemplate": format!("{name}-{{{{ .source.metadata.name }}}}"),
        "template": TEMPLATE,
        "creationCondition": "true",
    });
    machinery::patch::merge_patch(&mut spec, &changes);
    json!({"apiVersion": IMPORT_POLICIES.api_version(), "kind": IMPORT_POLICIES.kind, "metadata": {"name": name}, "spec": spec})
}

/// One of the policies that Clusterpedia ships, if they are on this machine.
pub(crate) fn shipped_policy(name: &str) -> Option<Value> {
    let folder = testkit::compat_data("examples/clusterpedia/import-policies")?;
    let text = std::fs::read_to_string(folder.join(format!("{name}.yaml"))).unwrap();
    Some(codec::yaml::parse_one(&text).unwrap())
}
