//! The Node and its pods, reached directly with the kubelet's own credential. The entry type is [`Cluster`].

use std::collections::BTreeSet;

use edge_api::NODE_POOLS;
use edge_api::builtin::{NODES, PODS};
use edge_api::keys::{
    AUTONOMY_CONDITION, EDGE_WORKER_LABEL, NODE_POOL_LABEL, OFFLINE_READY_CONDITION, ZONE_LABEL,
};
use edge_api::proxy_upgrade::IMAGE_ANNOTATION;
use k8s_client::{Client, ConfigOverrides, Kubeconfig, ListOptions, Patch};
use machinery::json::text;
use machinery::{ApiResource, conditions, meta};
use serde_json::{Value, json};

use crate::{Error, ProxyVariables};

const SELF_REVIEWS: ApiResource = ApiResource::cluster(
    "authentication.k8s.io",
    "v1",
    "selfsubjectreviews",
    "SelfSubjectReview",
);

pub(crate) struct Cluster {
    client: Client,
    pub(crate) node: Value,
}

impl Cluster {
    /// Connects to the API server and reads the Node. This also proves that the API server is reachable, which is
    /// required because a kubelet that restarts without it would lose its pods.
    pub(crate) async fn connect(
        kubeconfig: &str,
        node_name: Option<&str>,
        variables: &ProxyVariables,
    ) -> Result<Self, Error> {
        let target = async {
            Kubeconfig::read(&[kubeconfig.into()])?
                .resolve_in(&ConfigOverrides::default(), &|name| variables.get(name))
                .await
        };
        let target = target.await.map_err(Error::api("connect"))?;
        let name = match node_name {
            Some(name) => name.to_owned(),
            None => node_name_from_credential(&target.client).await?,
        };
        let node = target.client.get(&NODES, None, &name).await;
        Ok(Self {
            node: node.map_err(Error::api(format!("get Node {name:?} from {}", target.server)))?,
            client: target.client,
        })
    }

    pub(crate) fn name(&self) -> &str {
        meta::name(&self.node)
    }

    pub(crate) async fn has_pool(&self, name: &str) -> Result<bool, Error> {
        let pool = self.client.get_opt(&NODE_POOLS, None, name).await;
        pool.map(|pool| pool.is_some())
            .map_err(Error::api(format!("get NodePool {name:?}")))
    }

    /// Whether the API server would accept [`Cluster::set_pool`].
    pub(crate) async fn dry_run_set_pool(&self, pool: Option<&str>) -> Result<(), Error> {
        let patch = labels(&self.node, pool);
        let dry_run_result = self
            .client
            .dry_run_patch(&NODES, None, self.name(), Patch::Merge, &patch)
            .await;
        dry_run_result
            .map(drop)
            .map_err(Error::api(format!("label Node {:?}", self.name())))
    }

    /// Sets or removes both the pool label and the edge worker label. They change in one write, so that the conversion
    /// controller never sees them disagree and starts a Job of its own.
    pub(crate) async fn set_pool(&self, pool: Option<&str>) -> Result<(), Error> {
        self.patch("label", &labels(&self.node, pool)).await
    }

    /// Records that the proxy is no longer the one that an upgrade installed, as [`Cluster::set_pool`] does.
    pub(crate) async fn forget_image(&self) -> Result<(), Error> {
        if meta::annotation(&self.node, IMAGE_ANNOTATION).is_none() {
            return Ok(());
        }
        let patch = json!({"metadata": {"annotations": {IMAGE_ANNOTATION: null}}});
        self.patch("annotate", &patch).await
    }

    /// Removes the conditions that the proxy has reported, and that nothing would update again.
    pub(crate) async fn remove_proxy_conditions(&self) -> Result<(), Error> {
        let types = [AUTONOMY_CONDITION, OFFLINE_READY_CONDITION];
        if types
            .iter()
            .all(|name| conditions::condition(&self.node, name).is_none())
        {
            return Ok(());
        }
        let patch =
            json!({"status": {"conditions": types.map(|name| json!({"type": name, "$patch": "delete"}))}});
        let patched = self
            .client
            .patch(
                &NODES,
                None,
                self.name(),
                Some("status"),
                Patch::Strategic,
                &patch,
            )
            .await;
        patched.map(drop).map_err(Error::api(format!(
            "remove the conditions of Node {:?}",
            self.name()
        )))
    }

    async fn patch(&self, action: &str, patch: &Value) -> Result<(), Error> {
        let patched = self
            .client
            .patch(&NODES, None, self.name(), None, Patch::Merge, patch)
            .await;
        patched
            .map(drop)
            .map_err(Error::api(format!("{action} Node {:?}", self.name())))
    }

    /// Returns the UIDs of the node's pods with `restartPolicy: Always`. The containers of a static pod never match
    /// these UIDs, because the API server lists only the mirror pod, which has a different UID.
    pub(crate) async fn restartable_pods(&self) -> Result<BTreeSet<String>, Error> {
        let options = ListOptions {
            field_selector: format!("spec.nodeName={}", self.name()),
            ..ListOptions::default()
        };
        let pods = self.client.list_all(&PODS, None, &options).await;
        let pods = pods.map_err(Error::api("list the node's pods"))?.items;
        let restartable = pods.iter().filter(|pod| pod["spec"]["restartPolicy"] == "Always");
        Ok(restartable.map(|pod| meta::uid(pod).to_owned()).collect())
    }
}

fn labels(node: &Value, pool: Option<&str>) -> Value {
    // The proxy is no longer the one that an upgrade installed.
    let mut patch = json!({"metadata": {
        "labels": {NODE_POOL_LABEL: pool, EDGE_WORKER_LABEL: pool.map(|_| "true")},
        "annotations": {IMAGE_ANNOTATION: null},
    }});
    let zone = meta::label(node, ZONE_LABEL);
    if pool.is_none() && zone.is_some() && zone == meta::label(node, NODE_POOL_LABEL) {
        patch["metadata"]["labels"][ZONE_LABEL] = Value::Null;
    }
    patch
}

async fn node_name_from_credential(client: &Client) -> Result<String, Error> {
    let review = json!({"apiVersion": SELF_REVIEWS.api_version(), "kind": SELF_REVIEWS.kind});
    let review = client.create(&SELF_REVIEWS, None, &review).await;
    let review = review.map_err(Error::api("look up the node's name (--node-name)"))?;
    let user = text(&review["status"]["userInfo"]["username"]);
    let name = user.strip_prefix("system:node:").map(str::to_owned);
    name.ok_or_else(|| {
        Error::PreconditionFailed(format!(
            "the kubelet's user {user:?} is not a node; pass --node-name"
        ))
    })
}
