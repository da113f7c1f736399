//! A model of the `helm` program: it reads Helm's command lines, stores revisions as Helm does, and creates and deletes
//! the objects of one chart. Every step is a request to the member, so faults interrupt it anywhere. It has no hooks and
//! waits for nothing.

use std::io::{Read as _, Write as _};
use std::sync::Arc;

use clock::Env;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use fleet_api::{kubernetes, secret};
use futures::future::BoxFuture;
use helm::{Admission, Error, Helm, Invocation, Model, Verdict, Write};
use k8s_client::{Client, DeleteOptions, ListOptions, Patch};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::run::error_text;

/// The chart's name.
pub(crate) const CHART: &str = "store";
/// The label that holds the chart's version on each rendered object.
pub(crate) const VERSION: &str = "version";

const POLICY: &str = "helm.sh/resource-policy";
const RELEASE_NAME: &str = "meta.helm.sh/release-name";

/// Returns a simulated Helm with an empty chart cache.
pub(crate) fn helm() -> Helm {
    Helm::modelled(Arc::new(SimHelm))
}

/// Renders the objects of a release: a claim, which the value `keep` protects, and a Deployment.
pub(crate) fn render(release: &str, version: &str, values: &Value) -> [Value; 2] {
    let app = json!({"app": release});
    let mut objects = [
        claim(&format!("{release}-data")),
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": release}, "spec": {
            "replicas": 1, "selector": {"matchLabels": app},
            "template": {"metadata": {"labels": app}, "spec": {"containers": [{"name": "store", "image": "store:1"}]}},
        }}),
    ];
    if values["keep"] == true {
        meta::set_annotation(&mut objects[0], POLICY, "keep");
    }
    for object in &mut objects {
        meta::set_label(object, VERSION, version);
    }
    objects
}

/// Returns a PersistentVolumeClaim without a namespace.
pub(crate) fn claim(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    })
}

/// Returns the resource of an object of a built-in kind.
pub(crate) fn resource(object: &Value) -> &'static ApiResource {
    let found = kubernetes::ALL.iter().find(|it| it.kind == meta::kind(object));
    found.expect("the simulation delivers built-in kinds only")
}

fn render_text(release: &str, version: &str, values: &Value) -> String {
    let documents = render(release, version, values).map(|it| codec::yaml::to_string(&it));
    let manifest = documents.map(|it| format!("---\n# Source: {CHART}/templates/all.yaml\n{it}"));
    manifest.concat()
}

struct SimHelm;

impl Model for SimHelm {
    fn execute<'a>(&'a self, invocation: Invocation<'a>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { run(invocation).await.map_err(Error::Failed) })
    }

    fn render(&self, chart: &helm::Render<'_>) -> Result<String, String> {
        Ok(render_text(
            &chart.target.name,
            fleet_api::apps::HelmOptions::view(chart.spec)
                .version()
                .unwrap_or_default(),
            chart.values,
        ))
    }
}

async fn run(invocation: Invocation<'_>) -> Result<(), String> {
    let arguments = invocation.arguments;
    let mut positional = arguments.iter().skip_while(|it| *it != "--").skip(1);
    let namespace = arguments.iter().find_map(|it| it.strip_prefix("--namespace="));
    let release = Release {
        cluster: invocation.cluster,
        admission: invocation.admission,
        takes_ownership: arguments.iter().any(|it| it == "--take-ownership"),
        env: invocation.env,
        namespace: namespace.ok_or("no namespace")?,
        name: positional.next().ok_or("no release")?,
    };
    let history = release.history().await?;
    let mut labels = history.last().map_or(Value::Null, |it| it["labels"].clone());
    for (key, value) in arguments
        .iter()
        .filter_map(|it| it.strip_prefix("--labels=")?.split_once('='))
    {
        labels[key] = json!(value);
    }
    let rendered = invocation.content.map(|(version, values)| {
        json!({
            "name": release.name, "namespace": release.namespace, "config": values, "manifest": render_text(release.name, version, values),
            "chart": {"metadata": {"name": CHART, "version": version}},
            "labels": labels,
        })
    });
    match (arguments[0].as_str(), rendered, history.last().map(status)) {
        ("uninstall", ..) => release.uninstall(history).await,
        ("install", Some(record), None) => {
            if arguments.iter().any(|it| it == "--create-namespace") {
                let namespace =
                    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": release.namespace}});
                let created = release
                    .cluster
                    .create_or_get(&kubernetes::NAMESPACES, None, &namespace)
                    .await;
                created.map_err(|error| error_text(&error))?;
            }
            release.deploy(record, history, "pending-install").await
        }
        ("install", ..) => Err("cannot reuse a name that is still in use".to_owned()),
        (.., Some(status)) if status.starts_with("pending-") => {
            Err("another operation (install/upgrade/rollback) is in progress".to_owned())
        }
        ("upgrade", Some(record), Some("deployed" | "failed" | "superseded")) => {
            release.deploy(record, history, "pending-upgrade").await
        }
        ("rollback", ..) => {
            let number = positional.next().and_then(|it| it.parse::<u64>().ok());
            let record = history.iter().find(|it| it["version"].as_u64() == number);
            let record = record.ok_or("release has no such revision")?.clone();
            release.deploy(record, history, "pending-rollback").await
        }
        _ => Err(format!("{:?} has no deployed releases", release.name)),
    }
}

fn status(record: &Value) -> &str {
    record["info"]["status"].as_str().unwrap_or_default()
}

fn manifest(record: &Value) -> Result<Vec<Value>, String> {
    let documents = codec::yaml::parse(record["manifest"].as_str().unwrap_or_default());
    let documents = documents.map_err(|error| format!("corrupted release record: {error}"))?;
    Ok(documents.into_iter().filter(Value::is_object).collect())
}

struct Release<'a> {
    cluster: &'a Client,
    admission: &'a Admission,
    takes_ownership: bool,
    env: &'a Env,
    namespace: &'a str,
    name: &'a str,
}

impl Release<'_> {
    /// Lists the stored revisions, oldest first, each with the labels of its Secret.
    async fn history(&self) -> Result<Vec<Value>, String> {
        let selector = ListOptions::labels(format!("owner=helm,name={}", self.name));
        let listed = self
            .cluster
            .list_all(&kubernetes::SECRETS, Some(self.namespace), &selector)
            .await;
        let unpack = |secret: &Value| {
            let (gzipped, mut text) = (
                secret::decode(&json!(secret::text(secret, "release")?))?,
                Vec::new(),
            );
            GzDecoder::new(gzipped.as_slice()).read_to_end(&mut text).ok()?;
            let mut record: Value = serde_json::from_slice(&text).ok()?;
            record["labels"] = secret["metadata"]["labels"].clone();
            Some(record)
        };
        let secrets = listed.map_err(|error| error_text(&error))?.items;
        let records: Option<Vec<Value>> = secrets.iter().map(unpack).collect();
        let mut records = records.ok_or("corrupted release record")?;
        records.sort_by_key(|it| it["version"].as_u64());
        Ok(records)
    }

    fn secret_name(&self, record: &Value) -> String {
        format!("sh.helm.release.v1.{}.v{}", self.name, record["version"])
    }

    /// Writes a revision's Secret from scratch, as Helm does. Labels that others added are kept, and annotations are
    /// lost.
    async fn store(&self, record: &mut Value, status: &str) -> Result<(), String> {
        record["info"]["status"] = json!(status);
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        let written = encoder.write_all(record.to_string().as_bytes());
        let gzipped = written
            .and_then(|()| encoder.finish())
            .map_err(|it| it.to_string())?;
        let name = self.secret_name(record);
        let mut labels = record["labels"].clone();
        machinery::patch::merge_patch(
            &mut labels,
            &json!({"owner": "helm", "name": self.name, "status": status, "version": record["version"].to_string()}),
        );
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "type": "helm.sh/release.v1",
            "metadata": {"name": name, "labels": labels},
            "data": {"release": secret::encode(secret::encode(gzipped))},
        });
        let (secrets, namespace) = (&kubernetes::SECRETS, Some(self.namespace));
        let written = if status.starts_with("pending-") {
            if self.admission.review(Write::Revision(secret.clone())).await == Verdict::Refuse {
                return Err("refused by the deployer".to_owned());
            }
            self.cluster.create(secrets, namespace, &secret).await
        } else {
            self.cluster.replace(secrets, namespace, &name, &secret).await
        };
        written.map(drop).map_err(|error| error_text(&error))
    }

    /// Adds a revision. Every version of the chart has the same objects, so none is pruned.
    async fn deploy(&self, mut record: Value, history: Vec<Value>, pending: &str) -> Result<(), String> {
        let (objects, namespace) = (manifest(&record)?, Some(self.namespace));
        let known = history.last().map(manifest).transpose()?.unwrap_or_default();
        for object in &objects {
            let name = meta::name(object);
            let live = self.cluster.get_opt(resource(object), namespace, name).await;
            let live = live.map_err(|error| error_text(&error))?;
            let is_foreign = live.is_some_and(|it| meta::annotation(&it, RELEASE_NAME) != Some(self.name));
            if is_foreign && !self.takes_ownership && !known.iter().any(|it| meta::name(it) == name) {
                return Err(format!(
                    "{name} exists and cannot be imported into the current release"
                ));
            }
        }
        let now = json!(self.env.now().to_string());
        let first = history.first().map_or(&now, |it| &it["info"]["first_deployed"]);
        record["info"] = json!({"first_deployed": first, "last_deployed": now});
        record["version"] = json!(history.last().and_then(|it| it["version"].as_u64()).unwrap_or(0) + 1);
        self.store(&mut record, pending).await?;
        for object in objects {
            if let Err(error) = self.apply(object).await {
                self.store(&mut record, "failed").await?;
                return Err(error_text(&error));
            }
        }
        for mut old in history.into_iter().filter(|it| status(it) == "deployed") {
            self.store(&mut old, "superseded").await?;
        }
        self.store(&mut record, "deployed").await
    }

    async fn apply(&self, mut object: Value) -> Result<Value, k8s_client::Error> {
        meta::set_label(&mut object, "app.kubernetes.io/managed-by", "Helm");
        meta::set_annotation(&mut object, RELEASE_NAME, self.name);
        meta::set_annotation(&mut object, "meta.helm.sh/release-namespace", self.namespace);
        let (resource, namespace, name) = (resource(&object), Some(self.namespace), meta::name(&object));
        match self
            .cluster
            .patch(resource, namespace, name, None, Patch::Merge, &object)
            .await
        {
            Err(error) if error.is_not_found() => self.cluster.create(resource, namespace, &object).await,
            patched => patched,
        }
    }

    /// Deletes what the newest revision's manifest lists and does not mark as kept, and then the revisions.
    async fn uninstall(&self, mut history: Vec<Value>) -> Result<(), String> {
        let Some(newest) = history.last_mut() else {
            return Ok(());
        };
        self.store(newest, "uninstalling").await?;
        for object in manifest(newest)?.iter().rev() {
            if meta::annotation(object, POLICY) != Some("keep") {
                self.delete_object(object).await?;
            }
        }
        for record in &history {
            self.delete(&kubernetes::SECRETS, &self.secret_name(record))
                .await?;
        }
        Ok(())
    }

    /// Deletes an object of a manifest, if the gateway would let that pass.
    async fn delete_object(&self, object: &Value) -> Result<(), String> {
        let (resource, name) = (resource(object), meta::name(object));
        let live = self.cluster.get_opt(resource, Some(self.namespace), name).await;
        let Some(live) = live.map_err(|error| error_text(&error))? else {
            return Ok(());
        };
        match self.admission.review(Write::Delete(live)).await {
            Verdict::Allow => self.delete(resource, name).await,
            Verdict::Skip | Verdict::Update => Ok(()),
            Verdict::Refuse => Err("refused by the deployer".to_owned()),
        }
    }

    async fn delete(&self, resource: &ApiResource, name: &str) -> Result<(), String> {
        let options = DeleteOptions::background();
        match self
            .cluster
            .delete(resource, Some(self.namespace), name, &options)
            .await
        {
            Err(error) if !error.is_not_found() => Err(error_text(&error)),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}
