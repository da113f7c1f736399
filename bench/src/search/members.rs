//! Any number of clusters behind one port, each at `/NUMBER`, whose pods are generated when they are listed. They cost
//! little processor time and no memory, so what is measured is the reader.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use fleet_api::annotations::{APPLIED_HASH, LAST_APPLIED, ORIGIN, OWNED_BY_DESCRIPTION};
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use http::{Request, Response, StatusCode};
use k8s_client::CancellationToken;
use kube_http::negotiate::Encoding;
use kube_http::pki::{Pki, ServingCertificate, server_config};
use kube_http::query::Query;
use kube_http::{Body, BoxError, Peer, respond};
use serde_json::{Value, json};
use tokio::sync::broadcast;

/// The size of a pod's JSON.
const POD_BYTES: usize = 2_048;
/// The annotation of a changed pod with the microseconds since [`Members::start`].
pub(crate) const SENT: &str = "bench/sent";
/// The Deployments of a cluster with workloads. The last one has the pods with the log4j image.
pub(super) const APPLICATIONS: usize = 101;
/// The ReplicaSets of each Deployment. One has the pods.
pub(super) const REVISIONS: usize = 3;

pub(crate) struct Members {
    url: String,
    ca: String,
    /// Pods in each cluster.
    pub(super) pods: usize,
    /// Whether they serve the pods' ReplicaSets and Deployments.
    has_workloads: bool,
    pub(crate) began: Instant,
    /// Watch events of cluster 0.
    changes: broadcast::Sender<Bytes>,
    pub(crate) stop: CancellationToken,
}

impl Members {
    pub(crate) async fn start(pods: usize) -> anyhow::Result<Arc<Self>> {
        Self::serve(pods, false).await
    }

    pub(super) async fn start_with_workloads(pods: usize) -> anyhow::Result<Arc<Self>> {
        Self::serve(pods, true).await
    }

    async fn serve(pods: usize, has_workloads: bool) -> anyhow::Result<Arc<Self>> {
        let pki = Pki::ephemeral(&[], &clock::Env::system())?;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let members = Arc::new(Self {
            url: format!("https://{}", listener.local_addr()?),
            ca: pki.trusted_pem.clone(),
            pods,
            has_workloads,
            began: Instant::now(),
            changes: broadcast::channel(4_096).0,
            stop: CancellationToken::new(),
        });
        let tls = server_config(ServingCertificate::new(&pki.serving)?, &[])?;
        let limits = kube_http::listen::Limits::default();
        tokio::spawn(kube_http::listen::serve(
            listener,
            tls,
            members.clone(),
            limits,
            members.stop.clone(),
        ));
        Ok(members)
    }

    /// The PediaCluster of one of them.
    pub(crate) fn cluster(&self, number: usize) -> Value {
        json!({
            "apiVersion": "cluster.clusterpedia.io/v1alpha2", "kind": "PediaCluster", "metadata": {"name": format!("c{number}")},
            "spec": {
                "apiserver": format!("{}/{number}", self.url), "caData": STANDARD.encode(&self.ca), "tokenData": STANDARD.encode("any"),
                "syncResources": [{"group": "", "resources": ["pods"]}],
            },
        })
    }

    /// The Secret that the agent of one of them would publish on the hub.
    pub(super) fn credential(&self, number: usize) -> Value {
        let url = format!("{}/{number}", self.url);
        json!({
            "metadata": {"name": "child-cluster-deployer"},
            "stringData": {"apiserver-advertise-url": url, "ca.crt": self.ca, "token": "any"},
        })
    }

    /// Changes `count` pods of cluster 0, at `rate` a second.
    pub(crate) async fn change(&self, count: usize, rate: usize) {
        let (mut tick, step) = (tokio::time::interval(Duration::from_millis(10)), rate / 100);
        for first in (0..count).step_by(step) {
            tick.tick().await;
            let sent = self.began.elapsed().as_micros();
            let event = |serial| {
                format!(
                    "{{\"type\":\"MODIFIED\",\"object\":{}}}\n",
                    self.pod(0, serial % self.pods, self.pods + 1 + serial, sent)
                )
            };
            // Without a watch the changes never arrive, which the caller reports.
            self.changes
                .send((first..first + step).map(event).collect::<String>().into())
                .ok();
        }
    }

    /// Gives one pod of cluster 0 a resourceVersion above those of the first list.
    pub(crate) fn change_one(&self, index: usize) {
        let pod = self.pod(0, index, self.pods + 1 + index, 0);
        // Without a watch the change never arrives, which the caller reports.
        self.changes
            .send(format!("{{\"type\":\"MODIFIED\",\"object\":{pod}}}\n").into())
            .ok();
    }

    fn pods(&self, cluster: usize, query: &Query) -> Response<Body> {
        let number = |name| {
            query
                .get(name)
                .and_then(|text| text.parse::<usize>().ok())
                .filter(|number| *number > 0)
        };
        let first = number("continue").unwrap_or(0);
        let end = number("limit").map_or(self.pods, |limit| self.pods.min(first + limit));
        let token = if end < self.pods {
            end.to_string()
        } else {
            String::new()
        };
        let metadata = json!({"resourceVersion": self.pods.to_string(), "continue": token});
        let items: Vec<String> = (first..end)
            .map(|index| self.pod(cluster, index, index + 1, 0))
            .collect();
        let list = format!(
            r#"{{"kind":"PodList","apiVersion":"v1","metadata":{metadata},"items":[{}]}}"#,
            items.join(",")
        );
        respond::bytes(StatusCode::OK, "application/json", list.into())
    }

    fn pod(&self, cluster: usize, index: usize, version: usize, sent: u128) -> String {
        let owner = if self.has_workloads {
            application_of(index)
        } else {
            index % 100
        };
        pod(cluster, index, owner, version, sent)
    }
}

/// The number of the application that has a pod.
pub(super) fn application_of(index: usize) -> usize {
    if index % 1_000 == 7 { 100 } else { index % 100 }
}

/// It is also the name of its Deployment and its image.
pub(super) fn application_name(number: usize) -> String {
    if number == 100 {
        "log4j-app".to_owned()
    } else {
        format!("app-{number}")
    }
}

pub(super) fn application_namespace(number: usize) -> String {
    format!("ns-{}", if number == 100 { 7 } else { number % 20 })
}

/// A Deployment as the deployer applies it, and its ReplicaSets, which copy most of its annotations.
fn workloads(cluster: usize, number: usize) -> impl Iterator<Item = Value> {
    let (name, namespace) = (application_name(number), application_namespace(number));
    let labels = json!({"app": name});
    let container = json!({"name": "main", "image": format!("registry.example/{name}:1.0")});
    let mut deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": name, "namespace": namespace, "labels": labels},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}}},
    });
    deployment["metadata"]["annotations"] = json!({
        OWNED_BY_DESCRIPTION: format!("clusternet-c{cluster}.{name}-x44s8-generic"), LAST_APPLIED: deployment.to_string(),
        APPLIED_HASH: format!("{number:032x}"), ORIGIN: "created",
    });
    let uid = format!("{cluster:08x}-2222-4000-8000-{number:012x}");
    (0..=REVISIONS).map(move |revision| {
        let mut object = deployment.clone();
        object["metadata"]["uid"] = json!(uid);
        object["metadata"]["resourceVersion"] = json!("1");
        if revision > 0 {
            object["kind"] = json!("ReplicaSet");
            let metadata = &mut object["metadata"];
            metadata["uid"] = json!(format!("{cluster:08x}-111{revision}-4000-8000-{number:012x}"));
            metadata["name"] = json!(if revision == 1 { name.clone() } else { format!("{name}-{revision}") });
            metadata["ownerReferences"] =
                json!([{"apiVersion": "apps/v1", "kind": "Deployment", "name": name, "uid": uid, "controller": true}]);
        }
        object
    })
}

/// The group `apps` of a cluster with workloads, and the list of groups with it.
fn apps(cluster: usize, path: &str) -> Option<Value> {
    const KINDS: [(&str, &str); 2] = [("deployments", "Deployment"), ("replicasets", "ReplicaSet")];
    if path == "apis" {
        let (mut groups, version) = (
            discovery(path)?,
            json!({"groupVersion": "apps/v1", "version": "v1"}),
        );
        let apps = json!({"name": "apps", "versions": [version], "preferredVersion": version});
        groups["groups"].as_array_mut()?.push(apps);
        return Some(groups);
    }
    let rest = path.strip_prefix("apis/apps/v1")?;
    let Some((_, kind)) = KINDS.into_iter().find(|it| rest.ends_with(it.0)) else {
        let resources = KINDS.map(|(name, kind)| json!({"name": name, "kind": kind, "namespaced": true, "verbs": ["get", "list", "watch"]}));
        return Some(
            json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "apps/v1", "resources": resources}),
        );
    };
    let objects = (0..APPLICATIONS).flat_map(|number| workloads(cluster, number));
    let items = Vec::from_iter(objects.filter(|it| it["kind"] == kind));
    Some(
        json!({"kind": format!("{kind}List"), "apiVersion": "apps/v1", "metadata": {"resourceVersion": "1"}, "items": items}),
    )
}

/// One in 100 pods has a given `app` label, one in 1,000 a log4j image, and another one in 1,000 crashes.
fn pod(cluster: usize, index: usize, owner: usize, version: usize, sent: u128) -> String {
    let (namespace, app) = (index % 20, index % 100);
    let (image, owner_name) = (application_name(application_of(index)), application_name(owner));
    let crash = if index % 1_000 == 13 {
        r#","containerStatuses":[{"name":"main","state":{"waiting":{"reason":"CrashLoopBackOff"}}}]"#
    } else {
        ""
    };
    let mut pod = format!(
        r#"{{"kind":"Pod","apiVersion":"v1","metadata":{{"name":"pod-{index}","namespace":"ns-{namespace}",
        "uid":"{cluster:08x}-0000-4000-8000-{index:012x}","resourceVersion":"{version}","creationTimestamp":"2026-01-01T00:00:00Z",
        "labels":{{"app":"app-{app}","tier":"web","pod-template-hash":"{app:010x}"}},"annotations":{{"{SENT}":"{sent}"}},
        "ownerReferences":[{{"apiVersion":"apps/v1","kind":"ReplicaSet","name":"{owner_name}","controller":true,
        "uid":"{cluster:08x}-1111-4000-8000-{owner:012x}"}}]}},"status":{{"phase":"Running","podIP":"10.0.0.1"{crash}}},
        "spec":{{"nodeName":"node-{namespace}","containers":[{{"name":"main","image":"registry.example/{image}:1.0","env":["#
    )
    .replace("\n        ", "");
    let mut variable = 0_usize;
    while pod.len() < POD_BYTES - 80 {
        let value = (index * 31 + variable).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        pod.push_str(&format!(
            r#"{{"name":"SETTING_{variable}","value":"{value:016x}"}},"#
        ));
        variable += 1;
    }
    pod + r#"{"name":"LAST","value":"1"}]}]}}"#
}

/// What Clusterpedia reads before it synchronizes anything.
fn discovery(path: &str) -> Option<Value> {
    const GROUPS: [(&str, &str, &str); 2] = [
        (
            "apiextensions.k8s.io",
            "customresourcedefinitions",
            "CustomResourceDefinition",
        ),
        ("apiregistration.k8s.io", "apiservices", "APIService"),
    ];
    let resources = |version: &str, plural: &str, kind: &str| {
        let resource = json!({"name": plural, "singularName": kind.to_lowercase(), "kind": kind, "namespaced": kind == "Pod", "verbs": ["get", "list", "watch"]});
        json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": version, "resources": [resource]})
    };
    let segments: Vec<&str> = path.split('/').collect();
    Some(match segments[..] {
        ["version"] => kube_http::document::version(),
        ["api"] => json!({"kind": "APIVersions", "versions": ["v1"]}),
        ["api", "v1"] => resources("v1", "pods", "Pod"),
        ["apis"] => {
            let groups = GROUPS.map(|(name, ..)| {
                let version = json!({"groupVersion": format!("{name}/v1"), "version": "v1"});
                json!({"name": name, "versions": [version], "preferredVersion": version})
            });
            json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
        }
        ["apis", group, "v1", ref rest @ ..] => {
            let (_, plural, kind) = GROUPS.into_iter().find(|(name, ..)| *name == group)?;
            let core = json!({"metadata": {"name": "v1.", "resourceVersion": "1"}, "spec": {"version": "v1", "groupPriorityMinimum": 18_000, "versionPriority": 1}});
            let items = Vec::from_iter((kind == "APIService").then_some(core));
            let list = json!({"kind": format!("{kind}List"), "apiVersion": format!("{group}/v1"), "metadata": {"resourceVersion": "1"}, "items": items});
            if rest.is_empty() {
                resources(&format!("{group}/v1"), plural, kind)
            } else {
                list
            }
        }
        _ => return None,
    })
}

impl kube_http::listen::Handle for Members {
    fn handle(self: Arc<Self>, request: Request<Body>, _: Peer) -> BoxFuture<'static, Response<Body>> {
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let (cluster, path) = request.uri().path()[1..].split_once('/').unwrap_or_default();
        let (cluster, is_pods) = (cluster.parse().unwrap_or(0), path == "api/v1/pods");
        let response = if query.is_on("watch") {
            let changes = stream::unfold(self.changes.subscribe(), async |mut changes| {
                Some((changes.recv().await.ok()?, changes))
            });
            let changes = changes.filter(move |_| std::future::ready(is_pods && cluster == 0));
            respond::watch(Encoding::Json, Body::from_stream(changes.map(Ok::<_, BoxError>)))
        } else if is_pods {
            self.pods(cluster, &query)
        } else if path == "readyz" {
            respond::bytes(StatusCode::OK, "text/plain", "ok".into())
        } else {
            let missing = || respond::error(&kube_http::error::no_such_path(), Encoding::Json);
            let apps = self.has_workloads.then(|| apps(cluster, path)).flatten();
            apps.or_else(|| discovery(path))
                .map_or_else(missing, |document| respond::json(StatusCode::OK, &document))
        };
        Box::pin(async { response })
    }
}
