//! Renders the [request](fleet_api::pre_pull) with which a cluster pulls the images of a version that it does not have yet.
//!
//! The caller turns the version's charts into objects, because that runs Helm.

use std::collections::BTreeSet;
use std::sync::Arc;

use builtin_kinds::image_pull::{self, select};
use fleet_api::apps::{self, Description};
use fleet_api::entry::{self, Entry};
use fleet_api::pre_pull::{REQUEST, Request, Workload};
use fleet_api::{chart_archive, terms};
use machinery::json::{items, text};
use machinery::{meta, resource};
use serde_json::{Value, json};

use super::base::View;
use super::description::render;
use super::pack::{self, Packing, Seal};
use crate::action::{Action, Plan};
use crate::feed::Feed;

/// All annotations of an object may have 256 KiB.
const MAX_REQUEST_BYTES: usize = 128 << 10;
const PULL_SECRET_TYPES: [&str; 2] = ["kubernetes.io/dockerconfigjson", "kubernetes.io/dockercfg"];

/// A chart as one cluster gets it.
#[derive(Debug)]
pub struct Chart {
    pub feed: Feed,
    /// The HelmChart, with its overrides.
    pub object: Value,
    /// Its values as JSON, with those from Secrets in clear.
    pub values: String,
    /// Set if the hub stores it.
    pub archive: Option<Vec<u8>>,
}

/// What a version has for one cluster.
#[derive(Debug, Default)]
pub struct Content {
    /// Each object, and the ServiceAccount that deploys it.
    pub objects: Vec<(Value, Option<String>)>,
    pub charts: Vec<Chart>,
    /// What is left out, and why.
    pub warnings: Vec<String>,
}

impl Content {
    /// Renders a version's templates for the cluster of a Base.
    pub fn render(view: &View<'_>, templates: &[(&Feed, &Value)]) -> Self {
        // Without a key and earlier Descriptions, every entry is the object itself.
        let packing = &Packing {
            cache: view.packing.cache,
            ..Packing::default()
        };
        let view = View {
            descriptions: &[],
            packing,
            ..view.clone()
        };
        let mut content = Self::default();
        let rendered = match render(&view, templates) {
            Ok(rendered) => rendered,
            Err(error) => {
                content.warnings.push(error.to_string());
                return content;
            }
        };
        for description in rendered
            .descriptions
            .iter()
            .filter(|it| !Description::view(it).is_helm())
        {
            let account = terms::account(description).map(str::to_owned);
            let objects = entry::entries(description).filter_map(Entry::into_visible);
            content.objects.extend(objects.map(|it| (it, account.clone())));
        }
        for mut chart in rendered.charts {
            chart.archive = chart_archive::archive_of(&chart.object).and_then(|digest| {
                let mut stored = rendered.archives.iter().filter(|it| it.feed.name == digest.hex());
                chart_archive::archive_from_object(&serde_json::from_str(&stored.next()?.json).ok()?, &digest)
            });
            content.charts.push(chart);
        }
        content
    }

    fn of_kind<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a Value> {
        let objects = self.objects.iter().map(|it| &it.0);
        objects.filter(move |it| meta::api_version(it) == "v1" && meta::kind(it) == kind)
    }
}

/// Returns the selector and the spec of the pods that an object runs.
fn pods_of(object: &Value) -> Option<(&Value, &Value)> {
    let spec = &object["spec"];
    let group = resource::split_api_version(meta::api_version(object)).0;
    let spec = match (group, meta::kind(object)) {
        ("", "Pod") => return Some((&Value::Null, spec)),
        ("batch", "CronJob") => &spec["jobTemplate"]["spec"],
        ("apps.openyurt.io", "YurtAppSet") => {
            let templates = machinery::json::entries(&spec["workload"]["workloadTemplate"]);
            templates.map(|it| &it.1["spec"]).find(|it| it.is_object())?
        }
        _ => spec,
    };
    let pod = &spec["template"]["spec"];
    (pod["containers"].is_array() && spec["replicas"] != 0).then_some((&spec["selector"], pod))
}

/// Returns an object as a workload, if it has images that it does not have in `running`.
fn workload(object: &Value, next: &Content, running: &Content) -> Option<Workload> {
    let ((selector, spec), feed) = (pods_of(object)?, Feed::from_object(object));
    let before = running.objects.iter().map(|it| &it.0);
    let before = before.filter(|it| meta::name(it) == feed.name && feed.is_same(&Feed::from_object(it)));
    let before = before
        .filter_map(pods_of)
        .flat_map(|it| image_pull::containers(it.1));
    // Istio's webhook replaces the image `auto`.
    let mut known = BTreeSet::from_iter(before.map(|it| text(&it["image"])).chain(["", "auto"]));
    let new = image_pull::containers(spec)
        .filter(|it| it["imagePullPolicy"] != "Never" && known.insert(text(&it["image"])));
    let fields = ["image", "imagePullPolicy", "resources", "securityContext"];
    let containers = Vec::from_iter(new.map(|it| select(it, &fields)));
    containers.first()?;
    let mut pod = select(spec, &image_pull::POD_FIELDS);
    let placement = select(spec, &["affinity", "nodeName", "nodeSelector", "tolerations"]);
    machinery::patch::merge_patch(&mut pod, &placement);
    pod["containers"] = containers.into();
    let account = [&spec["serviceAccountName"], &spec["serviceAccount"]].map(text);
    let account = account.into_iter().find(|it| !it.is_empty()).unwrap_or("default");
    pod["serviceAccountName"] = json!(account);
    let secrets = next
        .of_kind("ServiceAccount")
        .filter(|it| meta::name(it) == account && meta::namespace(it) == feed.namespace)
        .flat_map(|it| items(&it["imagePullSecrets"]));
    Some(Workload {
        account_secrets: secrets.map(|it| text(&it["name"]).to_owned()).collect(),
        object: feed,
        selector: selector.clone(),
        pod,
        deployed_by: None,
    })
}

/// Returns whether a YurtAppSet's pools may run other images than its template has.
fn tweaks_images(object: &Value) -> bool {
    items(&object["spec"]["workload"]["workloadTweaks"]).any(|it| {
        items(&it["tweaks"]["containerImages"]).len() > 0
            || items(&it["tweaks"]["patches"]).any(|it| text(&it["path"]).ends_with("/image"))
    })
}

/// The inputs of [`request`].
pub struct Inputs<'a> {
    pub attempt: &'a str,
    /// The version to pull for, with the objects of its charts.
    pub next: &'a Content,
    /// The same for the version that the cluster has.
    pub running: &'a Content,
    pub cluster: Option<&'a Value>,
    pub descriptions: &'a [Arc<Value>],
    pub seal: &'a dyn Seal,
}

/// Returns the request for the images that are new in a version.
pub fn request(inputs: &Inputs<'_>) -> Request {
    let Inputs { next, running, .. } = *inputs;
    let mut request = Request {
        attempt: inputs.attempt.to_owned(),
        warnings: next.warnings.clone(),
        ..Request::default()
    };
    for (object, account) in &next.objects {
        if tweaks_images(object) {
            let feed = Feed::from_object(object);
            request.warnings.push(format!(
                "{feed} is not pulled in advance: its workloadTweaks change images"
            ));
        } else if let Some(workload) = workload(object, next, running) {
            request.workloads.push(Workload {
                deployed_by: account.clone(),
                ..workload
            });
        }
    }
    let earlier = inputs.descriptions.iter().filter_map(|it| Request::of(it));
    let earlier = Vec::from_iter(earlier.flat_map(|it| it.0.secrets));
    // The ServiceAccount in the member may name any of them.
    let is_needed = |secret: &&Value| {
        PULL_SECRET_TYPES.contains(&text(&secret["type"]))
            && request
                .workloads
                .iter()
                .any(|it| it.object.namespace == meta::namespace(secret))
    };
    let secrets = next.of_kind("Secret").filter(is_needed);
    let secrets = secrets.map(|it| pack::seal_secret(it, inputs.cluster, &earlier, inputs.seal));
    let problem = match secrets.collect() {
        Ok(secrets) => {
            request.secrets = secrets;
            let size = json!(request).to_string().len();
            (size > MAX_REQUEST_BYTES)
                .then(|| format!("the request has {size} bytes (limit {MAX_REQUEST_BYTES})"))
        }
        Err::<_, pack::PackError>(error) => Some(error.to_string()),
    };
    match problem {
        None => request,
        Some(problem) => Request {
            attempt: request.attempt,
            warnings: vec![format!("nothing is pulled in advance: {problem}")],
            ..Request::default()
        },
    }
}

/// Plans the writes that put a request on the first of a Base's Descriptions, and remove any other.
pub fn plan(request: Option<&Request>, descriptions: &[Arc<Value>]) -> Plan {
    let alive = descriptions.iter().filter(|it| !meta::is_deleting(it));
    let first = alive.map(|it| meta::name(it)).min();
    let text = request.map(|it| json!(it).to_string());
    let patch = |description: &Arc<Value>| {
        let desired = text.as_deref().filter(|_| first == Some(meta::name(description)));
        let patch = json!({"metadata": {"annotations": {REQUEST: desired}}});
        (meta::annotation(description, REQUEST) != desired)
            .then(|| Action::patch(&apps::DESCRIPTIONS, description, patch))
    };
    descriptions.iter().filter_map(patch).collect()
}

#[cfg(test)]
mod tests {
    use fleet_api::entry::Sealed;

    use super::*;

    struct Sealer;

    impl Seal for Sealer {
        fn hub_key(&self) -> String {
            "hub".to_owned()
        }

        fn seal(&self, key: &str, object: &Feed, _: &[u8]) -> Result<Sealed, String> {
            let (object, key, fingerprint) = (object.clone(), key.to_owned(), "f".to_owned());
            Ok(Sealed {
                object,
                key,
                fingerprint,
                enc: vec![1],
                ciphertext: vec![2],
            })
        }

        fn matches(&self, _: &Sealed, _: &str, _: &[u8]) -> bool {
            true
        }
    }

    fn object(api_version: &str, kind: &str, spec: &Value) -> Value {
        json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": "shop", "name": "web"}, "spec": spec})
    }

    fn spec(images: &[&str]) -> Value {
        let containers = Vec::from_iter(images.iter().map(|it| json!({"image": it, "env": ["password"]})));
        json!({"template": {"spec": {"containers": containers[..1], "initContainers": containers[1..]}}})
    }

    fn request_for(running: &[Value], next: &[Value]) -> Request {
        let [running, next] = &[running, next].map(|objects| Content {
            objects: objects.iter().map(|it| (it.clone(), None)).collect(),
            ..Content::default()
        });
        let cluster = Some(&json!({"status": {"encryptionKey": "member"}}));
        request(&Inputs {
            attempt: "v/1",
            next,
            running,
            cluster,
            descriptions: &[],
            seal: &Sealer,
        })
    }

    #[test]
    fn requests_only_the_images_that_a_workload_lacks() {
        let deployment = |images: &[&str]| object("apps/v1", "Deployment", &spec(images));
        let (running, mut stopped) = ([deployment(&["web:1", "init:1"])], deployment(&["web:2"]));
        stopped["spec"]["replicas"] = json!(0);
        let pools =
            json!({"workload": {"workloadTemplate": {"deploymentTemplate": {"spec": spec(&["web:2"])}}}});
        for (next, expected) in [
            (deployment(&["web:1", "init:1"]), ""),
            (
                deployment(&["web:2", "init:1", "web:2", "auto", "side:1"]),
                "web:2 side:1",
            ),
            (stopped, ""),
            (
                object(
                    "batch/v1",
                    "CronJob",
                    &json!({"jobTemplate": {"spec": spec(&["web:1"])}}),
                ),
                "web:1",
            ),
            (
                object("argoproj.io/v1alpha1", "Rollout", &spec(&["web:2"])),
                "web:2",
            ),
            (object("apps.openyurt.io/v1beta1", "YurtAppSet", &pools), "web:2"),
            (
                object(
                    "example.com/v1",
                    "Policy",
                    &json!({"pattern": {"spec": spec(&["!*:latest"])}}),
                ),
                "",
            ),
        ] {
            let request = request_for(&running, std::slice::from_ref(&next));
            let containers = request
                .workloads
                .iter()
                .flat_map(|it| items(&it.pod["containers"]));
            assert_eq!(
                Vec::from_iter(containers.map(|it| text(&it["image"]))).join(" "),
                expected,
                "{next}"
            );
            assert!(!json!(request).to_string().contains("password"));
        }
    }

    #[test]
    fn carries_only_pull_secrets_and_encrypts_them() {
        let secret = |namespace: &str, kind: &str| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": namespace, "name": "s"}, "type": kind});
        let next = [
            object("apps/v1", "Deployment", &spec(&["web:2"])),
            secret("shop", PULL_SECRET_TYPES[0]),
            secret("shop", "Opaque"),
            secret("other", PULL_SECRET_TYPES[0]),
        ];
        let secrets = request_for(&[], &next).secrets;
        assert!(
            matches!(&secrets[..], [only] if entry::is_sealed(only)),
            "{secrets:?}"
        );
    }
}
