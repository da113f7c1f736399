//! [`TestCluster`]: an in-process control plane with RBAC and garbage collection. The selected controllers run with
//! only the RBAC permissions from the install manifests.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use apiserver::ApiServer;
use apiserver::authz::Rbac;
use clock::Env;
use edge_api::builtin::{CLUSTER_ROLES, CRDS, NODES};
use edge_api::keys::{EDGE_WORKER_LABEL, NODE_POOL_LABEL};
use edge_api::{NAMESPACE, NODE_POOLS, SERVICE_ACCOUNT};
use k8s_client::controller::Manager;
use k8s_client::{CancellationToken, Client, ListOptions, ObjectKey};
use kube_http::UserInfo;
use machinery::{ApiResource, meta};
use pools::Config;
use serde_json::{Value, json};
use testplane::TestPlane;

const RBAC: &str = "rbac.authorization.k8s.io";
const RBAC_RESOURCES: [ApiResource; 5] = [
    ApiResource::namespaced("", "v1", "serviceaccounts", "ServiceAccount"),
    CLUSTER_ROLES,
    ApiResource::cluster(RBAC, "v1", "clusterrolebindings", "ClusterRoleBinding"),
    ApiResource::namespaced(RBAC, "v1", "roles", "Role"),
    ApiResource::namespaced(RBAC, "v1", "rolebindings", "RoleBinding"),
];

pub(crate) struct TestCluster {
    plane: TestPlane,
    pub(crate) env: Env,
}

impl Deref for TestCluster {
    type Target = TestPlane;

    fn deref(&self) -> &TestPlane {
        &self.plane
    }
}

impl TestCluster {
    /// Starts the given controllers, named as in `--controllers`, without webhooks. Requires a runtime with paused
    /// time.
    pub(crate) async fn start(controllers: &[&str]) -> Self {
        let controllers = controllers.iter().map(|alias| (*alias).to_owned()).collect();
        Self::start_with(Config {
            controllers,
            ..Config::default()
        })
        .await
    }

    pub(crate) async fn start_with(config: Config) -> Self {
        let cluster = Self::install(&config, testplane::paused_env()).await;
        let (manager, config) = (
            Manager::new(cluster.controller_client(), cluster.env.clone(), SERVICE_ACCOUNT),
            Arc::new(config),
        );
        tokio::spawn(async move {
            manager
                .run(&CancellationToken::new(), |context| {
                    pools::run(config.clone(), context)
                })
                .await;
        });
        cluster
    }

    /// Installs the CRDs and the RBAC objects, without starting controllers.
    pub(crate) async fn install(config: &Config, env: Env) -> Self {
        config.validate().unwrap();
        let disk = Arc::new(clock::disk::SimDisk::new(1));
        let store = store::Store::open(disk, store::Options::new(env.clone()), store::Mode::Inline).unwrap();
        let server = ApiServer::start(apiserver::Config::new(
            store.clone(),
            env.clone(),
            Arc::new(Rbac::new(store)),
        ))
        .await
        .unwrap();
        let client = Client::from_service(server.client_service(UserInfo::loopback()));
        let plane = TestPlane { server, client };
        plane.start_controllers(&CancellationToken::new()).await;
        for crd in edge_api::crds() {
            plane.create(&CRDS, None, &crd).await;
        }
        for object in pools::install::controller_roles(config) {
            let resource = RBAC_RESOURCES
                .into_iter()
                .find(|it| it.kind == meta::kind(&object))
                .unwrap();
            plane
                .create(&resource, ObjectKey::from_object(&object).namespace(), &object)
                .await;
        }
        Self { plane, env }
    }

    /// A client with the identity of the controllers.
    pub(crate) fn controller_client(&self) -> Client {
        Client::from_service(
            self.server
                .client_service(UserInfo::service_account(NAMESPACE, SERVICE_ACCOUNT)),
        )
    }

    pub(crate) async fn add_pool(&self, name: &str, spec: Value) {
        self.create(
            &NODE_POOLS,
            None,
            &json!({"metadata": {"name": name}, "spec": spec}),
        )
        .await;
    }

    /// A ready edge node.
    pub(crate) async fn add_node(&self, name: &str, pool: &str, address: &str) {
        let node = json!({
            "metadata": {"name": name, "labels": {NODE_POOL_LABEL: pool, EDGE_WORKER_LABEL: "true"}},
            "status": {"addresses": [{"type": "InternalIP", "address": address}], "conditions": [{"type": "Ready", "status": "True"}]},
        });
        self.create(&NODES, None, &node).await;
    }

    pub(crate) async fn patch_pool(&self, name: &str, patch: &Value) {
        self.patch(&NODE_POOLS, None, name, patch).await;
    }

    /// Waits for the controllers to converge, and then asserts that nothing is written for five minutes.
    pub(crate) async fn assert_no_writes(&self) {
        let revision = async || {
            self.client
                .list_all(&NODES, None, &ListOptions::default())
                .await
                .unwrap()
                .resource_version
        };
        tokio::time::sleep(Duration::from_mins(1)).await;
        let before = revision().await;
        tokio::time::sleep(Duration::from_mins(5)).await;
        assert_eq!(revision().await, before, "{:#?}", self.events().await);
    }
}
