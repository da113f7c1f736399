//! The controller that approves the certificate requests of edge components.

use edge_api::Rule;
use edge_api::builtin::{CSRS, NODES, SERVICES};
use edge_api::raven::{self, GATEWAYS};
use k8s_client::controller::{Index, Plan};
use k8s_client::{Change, Error, ListOptions, ObjectKey};
use pools_plan::csr::{self, CLIENT_SIGNER, SERVING_SIGNER, Snapshot};
use serde_json::Value;

use super::{ControllerHost, ControllerRegistration};

const GROUP: &str = "certificates.k8s.io";

pub(super) const REGISTRATION: ControllerRegistration = ControllerRegistration {
    alias: "csrapprover",
    name: "csr-approver-controller",
    rules: &[
        Rule::new(GROUP, &["certificatesigningrequests"], &["list", "watch"]),
        Rule::new(GROUP, &["certificatesigningrequests/approval"], &["patch"]),
        Rule::new(GROUP, &["signers"], &["approve"]).named(&[CLIENT_SIGNER, SERVING_SIGNER]),
        Rule::new("", &["nodes"], &["get", "list", "watch"]),
        Rule::new("", &["services"], &["get"]).named(&["kubernetes"]),
        Rule::new(raven::GROUP, &["gateways"], &["list", "watch"]),
    ],
    run: |host| Box::pin(run(host)),
};

async fn run(host: ControllerHost) {
    let (requests, nodes) = (host.projected_informer(CSRS, csr::project), host.nodes());
    let by_node = Index::new(&requests, |request| {
        Vec::from_iter(csr::requesting_node(request).map(str::to_owned))
    });
    let address_changes = |change: &Change| {
        let [old, new] =
            [&change.old, &change.new].map(|node| node.as_deref().map(|it| &it["status"]["addresses"]));
        if old == new {
            return Vec::new();
        }
        Vec::from_iter(by_node.keys(std::slice::from_ref(&change.key.name)))
    };
    let plan = async |key: ObjectKey| -> Result<Plan, Error> {
        by_node.catch_up();
        let Some(request) = requests.get_key(&key).filter(|it| csr::is_pending(it)) else {
            return Ok(Plan::default());
        };
        let client = host.context.client();
        // The Node informer's projection omits host names.
        let node: Option<Value> = match csr::requesting_node(&request) {
            Some(name) => client.get_opt(&NODES, None, name).await?,
            None => None,
        };
        let api_service = client.get_opt(&SERVICES, Some("default"), "kubernetes").await?;
        let gateways = match csr::agent_node(&request) {
            Some(_) => {
                client
                    .list_all(&GATEWAYS, None, &ListOptions::default())
                    .await?
                    .items
            }
            None => Vec::new(),
        };
        let snapshot = Snapshot {
            gateways: &gateways,
            node: node.as_ref(),
            nodes: &nodes.list(),
            api_service: api_service.as_ref(),
            working_namespace: &host.config.working_namespace,
            now: host.context.env().now(),
        };
        Ok(csr::plan(&request, &snapshot))
    };
    host.controller()
        .reconciles(&requests)
        .watches_changes(&nodes, address_changes)
        .run(plan)
        .await;
}
