//! Carries out the [pre-pull requests](fleet_api::pre_pull) of a member's Descriptions; [`crate::pre_pull`] decides.
//!
//! One task serves all requests, so that they share a site's link. It watches the member only while a request is unfinished.
//! After a restart it pulls again, which costs nothing on a node that has the images.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use builtin_kinds::image_pull::{self, Progress, select};
use fleet_api::apps::{DESCRIPTIONS, Description};
use fleet_api::entry::{Digest, Entry};
use fleet_api::kubernetes::{NAMESPACES, NODES, PODS, SECRETS, SERVICE_ACCOUNTS};
use fleet_api::names::SYSTEM_NAMESPACE;
use fleet_api::pre_pull::{LABEL, NAME_PREFIX, PrePullPhase, PrePullStatus, Request, Workload};
use fleet_api::{pause, teams};
use k8s_client::{Cache, CacheOptions, Changes, Client, DeleteOptions, Error, ListOptions, Patch};
use machinery::json::text;
use machinery::selector::LabelSelector;
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::{Value, json};

use super::{Deployer, Mode};
use crate::pre_pull::{self, Slots};
use crate::{account, team};

/// The delay before a request that has failed, or was refused, is repeated.
const RETRY_PERIOD: Duration = Duration::from_secs(20);

/// The watches of the member's nodes and pull pods.
struct Watches {
    nodes: Cache,
    pods: Cache,
    changes: [Changes; 2],
}

/// What is known of one request.
struct Task {
    /// The start of the names of its pods and Secrets.
    prefix: String,
    digest: String,
    request: Request,
    /// By the index of their workload.
    prepared: BTreeMap<usize, Prepared>,
    /// The result of each pod that was last seen with one.
    results: BTreeMap<String, Progress>,
    status: Option<PrePullStatus>,
}

impl Task {
    fn is_finished(&self) -> bool {
        self.status
            .as_ref()
            .is_some_and(|it| it.phase == PrePullPhase::Pulled)
    }

    fn owns(&self, object: &Value) -> bool {
        meta::name(object).starts_with(&self.prefix)
    }

    fn name_for(&self, workload: usize, subject: &str) -> String {
        format!("{}{}", self.prefix, hash(&format!("{workload}/{subject}")))
    }
}

fn hash(text: &str) -> String {
    Digest::from_bytes(text.as_bytes()).hex()[..10].to_owned()
}

/// Returns whether the API server has refused a pod for the name of an image. It accepts that name in a Deployment.
fn has_invalid_image(error: &Error) -> bool {
    let mut causes = error.api().into_iter().flat_map(|it| &it.causes);
    causes.any(|it| it.field.ends_with("].image"))
}

/// What all pull pods of a workload share.
struct Prepared {
    /// It has the identity that deploys the workload.
    client: Client,
    namespace: String,
    pod: Value,
    /// The nodes that have one of the workload's pods.
    running: BTreeSet<String>,
    /// A pull secret that is neither in the version nor in the member. An operator or a hook of the version may create it.
    absent_secret: Option<String>,
}

#[derive(Default)]
struct State {
    /// By the name of their Description.
    tasks: BTreeMap<String, Task>,
    watches: Option<Watches>,
    /// Whether the member is known to have only the objects of unfinished tasks.
    is_swept: bool,
    needs_retry: bool,
}

impl Deployer {
    pub(super) async fn run_pre_pulls(&self) {
        let mut state = State::default();
        loop {
            state.needs_retry = false;
            if !matches!(self.mode(), Some(Mode::Deploy | Mode::Finalize)) {
                state = State::default();
            } else if let Err(error) = Box::pin(self.reconcile_pre_pulls(&mut state)).await {
                tracing::warn!(namespace = %self.config.namespace, error = %Chain(&error), "cannot pull images in advance");
                state.needs_retry = true;
            }
            let member_changed = async {
                let Some([nodes, pods]) = state.watches.as_mut().map(|it| &mut it.changes) else {
                    return std::future::pending().await;
                };
                tokio::select! { biased; _ = nodes.next() => {} _ = pods.next() => {} }
                while nodes.try_next().or_else(|| pods.try_next()).is_some() {}
            };
            tokio::select! {
                biased;
                () = self.pre_pulls.notified() => {}
                () = member_changed => {}
                () = tokio::time::sleep(RETRY_PERIOD), if state.needs_retry => {}
            }
        }
    }

    async fn reconcile_pre_pulls(&self, state: &mut State) -> Result<(), Error> {
        let descriptions = self.update_tasks(state);
        // The pods of a cancelled request go first, because they occupy the link.
        let swept = self.sweep_pre_pulls(state).await;
        if !state.tasks.values().all(Task::is_finished) {
            let watches = state.watches.get_or_insert_with(|| self.watch_pulls());
            let synced = futures::future::join(watches.nodes.ready(), watches.pods.ready());
            // Without a report, the Rollout goes on at its deadline.
            if tokio::time::timeout(RETRY_PERIOD, synced).await.is_err() {
                tracing::warn!(namespace = %self.config.namespace, "cannot list the nodes and pods to pull images");
                state.needs_retry = true;
                return swept;
            }
            let (nodes, mut slots) = (watches.nodes.list(), Slots::default());
            let pods = watches.pods.list();
            for pod in &pods {
                let node = watches.nodes.get(None, text(&pod["spec"]["nodeName"]));
                let task = state.tasks.values().find(|it| it.owns(pod));
                if let Some((node, task)) = node.zip(task) {
                    slots.add(&node, &task.prefix, &image_pull::progress(pod));
                }
            }
            for description in &descriptions {
                if let Some(task) = state
                    .tasks
                    .get_mut(meta::name(description))
                    .filter(|it| !it.is_finished())
                {
                    state.needs_retry |= self.advance(task, description, &nodes, &pods, &mut slots).await;
                    state.is_swept &= !task.is_finished();
                }
            }
        }
        if state.tasks.values().all(Task::is_finished) {
            state.watches = None;
        }
        let swept = self.sweep_pre_pulls(state).await;
        for description in descriptions.iter().filter(|it| !meta::is_deleting(it)) {
            let task = state.tasks.get(meta::name(description));
            self.report_pre_pull(description, task.and_then(|it| it.status.as_ref()))
                .await?;
        }
        swept
    }

    /// Starts and cancels tasks, and returns the Descriptions that have a request or a report.
    fn update_tasks(&self, state: &mut State) -> Vec<Arc<Value>> {
        let (mut before, mut found) = (std::mem::take(&mut state.tasks), Vec::new());
        for key in self.descriptions.keys() {
            let description = self.descriptions.get_key(&key).unwrap_or_default();
            let reported = Description::view(&description).status().pre_pull().json();
            let is_active = self.mode() == Some(Mode::Deploy)
                && !meta::is_deleting(&description)
                && pause::in_effect(&description).is_none();
            let request = Request::of(&description).filter(|it| is_active && !it.0.workloads.is_empty());
            if request.is_none() && reported.is_null() {
                continue;
            }
            if let Some((request, digest)) = request {
                let known = before
                    .extract_if(.., |name, it| *name == key.name && it.digest == digest)
                    .next();
                let status = serde_json::from_value::<PrePullStatus>(reported.clone()).ok();
                let new = || Task {
                    prefix: format!("{NAME_PREFIX}{}-", hash(&format!("{key}/{digest}"))),
                    status: status.filter(|it| it.request == digest),
                    digest,
                    request,
                    prepared: BTreeMap::new(),
                    results: BTreeMap::new(),
                };
                state
                    .tasks
                    .insert(key.name.clone(), known.map_or_else(new, |it| it.1));
            }
            found.push(description);
        }
        state.is_swept &= before.values().all(Task::is_finished);
        found
    }

    fn own_label(&self) -> String {
        format!("{LABEL}={}", self.config.namespace)
    }

    fn watch_pulls(&self) -> Watches {
        let start = |resource, options| Cache::start(self.config.member.clone(), resource, options);
        let options = CacheOptions {
            project: pre_pull::project_node,
            ..CacheOptions::default()
        };
        let (nodes, pods) = (
            start(NODES, options),
            start(PODS, CacheOptions::labels(self.own_label())),
        );
        Watches {
            changes: [nodes.subscribe(), pods.subscribe()],
            nodes,
            pods,
        }
    }

    /// Creates the pods that are due, deletes those that are done, and updates the task's status. Returns whether a request
    /// to the member has failed.
    async fn advance(
        &self,
        task: &mut Task,
        description: &Value,
        nodes: &[Arc<Value>],
        pods: &[Arc<Value>],
        slots: &mut Slots,
    ) -> bool {
        let pods = BTreeMap::from_iter(pods.iter().map(|it| (meta::name(it), it)));
        let (mut pulls, mut unmatched, mut has_failed) = (Vec::new(), Vec::new(), false);
        for (index, workload) in task.request.workloads.iter().enumerate() {
            let refused = |cause: &str| format!("cannot create a pod for {}: {cause}", workload.object);
            let mut refusal = None;
            if !task.prepared.contains_key(&index) {
                match self.prepare(task, index, description).await {
                    Ok(prepared) => drop(task.prepared.insert(index, prepared)),
                    Err(cause) => refusal = Some(Progress::Rejected(refused(&cause))),
                }
            }
            let prepared = task.prepared.get(&index);
            let running = prepared.map(|it| it.running.clone()).unwrap_or_default();
            let targets = pre_pull::targets(workload, &running, nodes);
            unmatched.extend(targets.is_empty().then(|| workload.object.to_string()));
            for node in targets {
                let name = task.name_for(index, meta::name(node));
                let pod = pods.get(&*name);
                let known = task.results.get(&name).cloned();
                let progress = match (known, pod.map(|it| image_pull::progress(it))) {
                    (Some(Progress::Pulled), _) | (_, Some(Progress::Pulled)) => Progress::Pulled,
                    _ if !pre_pull::is_ready(node) => Progress::Rejected("it is not ready".to_owned()),
                    // During a back-off, a kubelet before 1.32 does not repeat the cause.
                    (Some(missing), Some(Progress::Pulling(Some(_)))) => missing,
                    (_, Some(progress)) => progress,
                    (_, None) => {
                        if let Some(prepared) =
                            prepared.filter(|_| refusal.is_none() && slots.has_room(node, &task.prefix))
                        {
                            match self.create_pod(prepared, &name, node).await {
                                Ok(()) => slots.add(node, &task.prefix, &Progress::Pulling(None)),
                                Err(error) if has_invalid_image(&error) => {
                                    refusal = Some(Progress::Missing(refused(&Chain(&error).to_string())))
                                }
                                Err(error) => {
                                    refusal = Some(Progress::Rejected(refused(&Chain(&error).to_string())))
                                }
                            }
                        }
                        refusal.clone().unwrap_or(Progress::Pulling(None))
                    }
                };
                if let Some(pod) = pod.filter(|it| progress == Progress::Pulled && !meta::is_deleting(it)) {
                    has_failed |= self.delete_own(&PODS, pod).await.is_err();
                }
                if matches!(progress, Progress::Pulled | Progress::Missing(_)) {
                    task.results.insert(name, progress.clone());
                }
                let absent_secret = prepared.and_then(|it| it.absent_secret.as_deref());
                pulls.push((meta::name(node), pre_pull::excuse_denial(progress, absent_secret)));
            }
            has_failed |= refusal.is_some();
        }
        task.status = Some(pre_pull::status(&task.digest, &pulls, &unmatched));
        has_failed
    }

    /// Finds a workload's nodes and credentials. What the version brings is not applied yet, so its pull secrets are copied,
    /// and the agent's namespace stands in for a new one.
    async fn prepare(&self, task: &Task, index: usize, description: &Value) -> Result<Prepared, String> {
        let (member, workload) = (&self.config.member, &task.request.workloads[index]);
        let explain = |error: Error| Chain(&error).to_string();
        let client = match (teams::of(description), &workload.deployed_by) {
            (Some(team), _) => team::client(member, team).await.map_err(explain)?,
            (None, Some(account)) => account::client(member, account).await.map_err(explain)?,
            (None, None) => member.clone(),
        };
        let (home, mut pod) = (workload.object.namespace.as_str(), workload.pod.clone());
        let get = async |resource: &ApiResource, namespace: Option<&str>, name: &str| match member
            .get_opt(resource, namespace, name)
            .await
        {
            Err(error) if error.is_forbidden() => Ok(Some(Value::Null)),
            found => found.map_err(explain),
        };
        let has_home = get(&NAMESPACES, None, home).await?.is_some();
        let account = get(
            &SERVICE_ACCOUNTS,
            Some(home),
            text(&workload.pod["serviceAccountName"]),
        )
        .await?;
        if !has_home {
            pre_pull::restrict(&mut pod);
        } else if account.is_none() {
            pod["serviceAccountName"] = Value::Null;
        }
        let (namespace, account) = (
            if has_home { home } else { SYSTEM_NAMESPACE },
            account.unwrap_or_default(),
        );
        let (mut names, mut absent_secret) = (Vec::new(), None);
        for name in pre_pull::secret_names(workload, &account) {
            let mut entries = task.request.secrets.iter().filter_map(|it| Entry::read(it).ok());
            let Some(entry) = entries.find(|it| it.feed().namespace == home && it.feed().name == name) else {
                if get(&SECRETS, Some(home), name).await?.is_none() {
                    absent_secret = Some(format!("{home}/{name}"));
                }
                names.extend(has_home.then(|| name.to_owned()));
                continue;
            };
            let key = k8s_client::ObjectKey::from_object(description);
            let secret = self.config.contents.object(&key, entry).await;
            let secret = secret.map_err(|error| format!("Secret {home}/{name}: {error}"))?;
            let (copy, name) = (
                select(&secret, &["type", "data", "stringData"]),
                task.name_for(index, name),
            );
            self.create_own(&client, &SECRETS, namespace, &name, copy)
                .await
                .map_err(explain)?;
            names.push(name);
        }
        pod["imagePullSecrets"] = names.iter().map(|it| json!({"name": it})).collect();
        Ok(Prepared {
            running: self.nodes_running(workload).await.map_err(explain)?,
            namespace: namespace.to_owned(),
            client,
            pod,
            absent_secret,
        })
    }

    async fn nodes_running(&self, workload: &Workload) -> Result<BTreeSet<String>, Error> {
        let selector = LabelSelector::from_value(&workload.selector).ok();
        let Some(selector) = selector.filter(|_| workload.selector.is_object()) else {
            return Ok(BTreeSet::new());
        };
        let (namespace, options) = (
            &*workload.object.namespace,
            ListOptions::labels(selector.to_string()),
        );
        let pods = self
            .config
            .member
            .list(&PODS, Some(namespace), &options)
            .await?
            .items;
        let alive = pods
            .iter()
            .filter(|it| !matches!(text(&it["status"]["phase"]), "Succeeded" | "Failed"));
        Ok(alive.map(|it| text(&it["spec"]["nodeName"]).to_owned()).collect())
    }

    async fn create_pod(&self, prepared: &Prepared, name: &str, node: &Value) -> Result<(), Error> {
        let Prepared {
            client, namespace, ..
        } = prepared;
        // `kubectl drain` refuses to evict a pod without a controller.
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": meta::name(node), "uid": meta::uid(node), "controller": true});
        let specs = pre_pull::pod_specs(&prepared.pod, meta::name(node));
        let [free, sized] = specs.map(|spec| json!({"metadata": {"ownerReferences": [owner]}, "spec": spec}));
        match self.create_own(client, &PODS, namespace, name, free).await {
            Err(error) if error.api().is_some() => {
                self.create_own(client, &PODS, namespace, name, sized).await
            }
            result => result,
        }
    }

    async fn create_own(
        &self,
        client: &Client,
        resource: &ApiResource,
        namespace: &str,
        name: &str,
        mut object: Value,
    ) -> Result<(), Error> {
        (object["apiVersion"], object["kind"]) = (json!(resource.api_version()), json!(resource.kind));
        object["metadata"]["name"] = json!(name);
        object["metadata"]["labels"] = json!({LABEL: self.config.namespace});
        match client.create(resource, Some(namespace), &object).await {
            Err(error) if !error.is_already_exists() => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    async fn delete_own(&self, resource: &ApiResource, object: &Value) -> Result<(), Error> {
        let options = DeleteOptions {
            uid: Some(meta::uid(object).to_owned()),
            ..DeleteOptions::default()
        };
        let (member, namespace) = (&self.config.member, Some(meta::namespace(object)));
        match member
            .delete(resource, namespace, meta::name(object), &options)
            .await
        {
            Err(error) if !error.is_not_found() && !error.is_conflict() => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Deletes the pods and Secrets that no unfinished task has created, at the start and after a task has ended.
    async fn sweep_pre_pulls(&self, state: &mut State) -> Result<(), Error> {
        if state.is_swept {
            return Ok(());
        }
        let options = ListOptions::labels(self.own_label());
        for resource in [&PODS, &SECRETS] {
            let found = match self.config.member.list(resource, None, &options).await {
                // Such a deployer has created none.
                Err(error) if error.is_forbidden() => continue,
                listed => listed?.items,
            };
            for object in &found {
                let mut unfinished = state.tasks.values().filter(|it| !it.is_finished());
                if meta::name(object).starts_with(NAME_PREFIX) && !unfinished.any(|it| it.owns(object)) {
                    self.delete_own(resource, object).await?;
                }
            }
        }
        state.is_swept = true;
        Ok(())
    }

    async fn report_pre_pull(
        &self,
        description: &Value,
        status: Option<&PrePullStatus>,
    ) -> Result<(), Error> {
        let mut desired = json!(status);
        if desired == *Description::view(description).status().pre_pull().json() {
            return Ok(());
        }
        if let Some(status) = status {
            desired["message"] = json!(status.message);
        }
        let (hub, patch) = (self.config.hub.clone(), json!({"status": {"prePull": desired}}));
        let (namespace, name) = (Some(meta::namespace(description)), meta::name(description));
        let hub = hub.with_metadata_responses();
        hub.patch(
            &DESCRIPTIONS,
            namespace,
            name,
            Some("status"),
            Patch::Merge,
            &patch,
        )
        .await
        .map(drop)
    }
}
