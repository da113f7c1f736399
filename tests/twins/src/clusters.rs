//! Watches the clusters once for all scenarios, and stands in for the kubelets and the provisioner of real ones.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, ensure};
use machinery::meta;
use rig::{Api, Rig, lock, output, retry, text, volumes};
use serde_json::{Value, json};

use crate::state::Observed;

/// Starts the ID of a scenario, which is in the namespace or name of each of its objects. Three digits follow.
pub(crate) const ID_PREFIX: &str = "twin";
const COLLECTIONS: [&str; 13] = [
    "/api/v1/namespaces",
    "/api/v1/configmaps",
    "/api/v1/secrets",
    "/api/v1/serviceaccounts",
    "/api/v1/services",
    "/api/v1/persistentvolumeclaims",
    "/api/v1/pods",
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/statefulsets",
    "/apis/apps/v1/replicasets",
    "/apis/batch/v1/jobs",
    "/apis/rbac.authorization.k8s.io/v1/clusterroles",
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
];

#[derive(Default)]
struct Shared {
    /// By the scenarios' IDs.
    observed: BTreeMap<String, Observed>,
    /// Why a watch has ended.
    failure: Option<String>,
}

pub(crate) struct Clusters {
    pub(crate) rig: Rig,
    pub(crate) apis: Vec<Api>,
    shared: Arc<Mutex<Shared>>,
}

fn id_of(object: &Value) -> Option<&str> {
    [meta::namespace(object), meta::name(object)]
        .into_iter()
        .find_map(|it| it[it.find(ID_PREFIX)?..].get(..ID_PREFIX.len() + 3))
}

/// Gives a pod the status that a simulated member would give it.
fn run_pod(api: &Api, pod: &Value) -> anyhow::Result<()> {
    let annotation = |name: &str| meta::annotation(pod, &format!("members.tombolo.io/{name}"));
    let status = match annotation("exit-code") {
        _ if annotation("fail").is_some() => return Ok(()),
        _ if pod["spec"]["restartPolicy"] == "Always" => {
            json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]})
        }
        None | Some("0") => json!({"phase": "Succeeded"}),
        Some(_) => json!({"phase": "Failed"}),
    };
    let path = format!(
        "/api/v1/namespaces/{}/pods/{}/status",
        meta::namespace(pod),
        meta::name(pod)
    );
    api.request("PATCH", &path, Some(&json!({"status": status})))
        .map(drop)
}

fn follow(
    api: &Api,
    cluster: usize,
    path: &str,
    is_real: bool,
    shared: &Mutex<Shared>,
) -> anyhow::Result<()> {
    let mut version = String::new();
    loop {
        for event in retry("a watch", || api.watch(path, &version)?.context("not found"))? {
            let (kind, object) = (text(&event["type"]), &event["object"]);
            ensure!(kind != "ERROR", "{}", object["message"]);
            meta::resource_version(object).clone_into(&mut version);
            let Some(id) = id_of(object) else { continue };
            lock(shared)
                .observed
                .entry(id.to_owned())
                .or_default()
                .note(id, cluster, kind, object);
            match (kind, meta::kind(object), is_real) {
                ("ADDED", "Pod", true) => run_pod(api, object)?,
                ("ADDED", "PersistentVolumeClaim", true) => volumes::provision(api, object)?,
                ("ADDED", "PersistentVolumeClaim", false) => volumes::set_bound(api, object)?,
                _ => {}
            }
        }
    }
}

impl Clusters {
    /// Starts real control planes without a hub.
    pub(crate) fn start(mut rig: Rig, count: u16) -> anyhow::Result<Self> {
        let mut apis = Vec::new();
        for number in 1..=count {
            let kubeconfig = rig.start_control_plane(number, false)?;
            apis.push(rig.proxy(&format!("member-{number}"), &kubeconfig)?);
        }
        Ok(Self::watch(rig, apis, true))
    }

    pub(crate) fn watch(rig: Rig, apis: Vec<Api>, is_real: bool) -> Self {
        let shared = Arc::<Mutex<Shared>>::default();
        for (cluster, api) in apis.iter().enumerate() {
            for path in COLLECTIONS {
                let (api, shared) = (api.clone(), Arc::clone(&shared));
                std::thread::spawn(move || {
                    let ended = follow(&api, cluster, path, is_real, &shared);
                    lock(&shared).failure = ended
                        .err()
                        .map(|it| format!("the watch of {path} has failed: {it:#}"));
                });
            }
        }
        Self { rig, apis, shared }
    }

    pub(crate) fn observe<T>(&self, id: &str, read: impl FnOnce(&mut Observed) -> T) -> anyhow::Result<T> {
        let mut shared = lock(&self.shared);
        ensure!(
            shared.failure.is_none(),
            "{}",
            shared.failure.clone().unwrap_or_default()
        );
        Ok(read(shared.observed.entry(id.to_owned()).or_default()))
    }

    /// Runs kubectl in the first cluster. No argument has a space.
    pub(crate) fn kubectl(&self, line: &str, input: &str) -> anyhow::Result<String> {
        output(
            self.rig
                .kubectl(&self.rig.path("member-1.kubeconfig"))?
                .args(line.split(' ')),
            input,
        )
    }
}

pub(crate) fn items(api: &Api, path: &str) -> anyhow::Result<Vec<Value>> {
    // A server refuses requests for a new kind until its cache is ready.
    let listed = retry(path, || {
        api.request("GET", path, None)?.context("it is not served")
    })?;
    Ok(rig::list(&listed["items"]).to_vec())
}

pub(crate) fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    machinery::conditions::condition(object, kind).unwrap_or(&Value::Null)
}
