//! `source copy`: puts the Secrets and ConfigMaps that a root's definitions name on the hub.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::Arc;

use adoption::Id;
use adoption::argocd::repository_secret::secret_type;
use application::DryRunMode;
use application::source::{Operation, change, list_clusters};
use fleet_api::clusters::ManagedCluster;
use fleet_api::entry::Digest;
use fleet_api::kubernetes::{CONFIG_MAPS, SECRETS};
use fleet_api::roots::{ARGOCD_SECRET_TYPE, FOR_CLUSTERS, FOR_DIRECTORY, FOR_NAME, FOR_NAMESPACE, ROOT};
use fleet_api::sources::Source;
use fleet_client::{Hub, Lister as _, SubscriptionName};
use gitops::takeover::member;
use jiff::Timestamp;
use k8s_client::DeleteOptions;
use machinery::json::{entries, text};
use machinery::{ApiResource, meta, names};
use serde_json::{Value, json};

use super::argocd_repositories;
use super::survey::name_clusters;
use crate::Error;
use crate::error::Failures;

/// What is copied, and from where.
#[derive(Debug, Default)]
pub struct CopyOptions {
    /// Each is `secret/NAMESPACE/NAME` or `configmap/NAMESPACE/NAME`.
    pub objects: Vec<String>,
    /// Adds all that the Argo CD in this namespace has for its repositories.
    pub argocd_namespace: Option<String>,
    /// A file to read in place of the clusters.
    pub file: Option<crate::Source>,
    /// The only directory that the file is for.
    pub directory: Option<String>,
    /// The path of a root that does not exist yet.
    pub path: Option<String>,
    /// A label selector of the clusters to read.
    pub selector: Option<String>,
    /// Whether it counts as empty in a cluster that lacks it.
    pub is_optional: bool,
}

/// Which clusters a copy is for.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Scope {
    /// `None` is for all directories that have no copy of their own.
    directory: Option<String>,
    /// The comma-separated IDs of the only clusters in them.
    clusters: Option<String>,
}

impl Scope {
    fn of(copy: &Value) -> Self {
        let [directory, clusters] =
            [FOR_DIRECTORY, FOR_CLUSTERS].map(|it| meta::annotation(copy, it).map(str::to_owned));
        Self { directory, clusters }
    }

    fn describe(&self) -> String {
        match (&self.clusters, &self.directory) {
            (Some(ids), _) => format!("{} cluster(s)", ids.split(',').count()),
            (None, directory) => directory.as_deref().unwrap_or("all directories").to_owned(),
        }
    }
}

type Contents = BTreeMap<Scope, Value>;

/// The directory of a cluster and its object, by the cluster's ID.
type Originals = BTreeMap<String, (Option<String>, Option<Value>)>;

/// Returns one copy for each directory whose clusters agree, and otherwise one for each distinct content. `is_partial` says that
/// a directory may have further clusters with copies of their own.
fn group(originals: &Originals, is_partial: bool) -> Contents {
    let mut all = BTreeMap::<_, BTreeMap<String, (&Option<Value>, Vec<&str>)>>::new();
    for (id, (directory, content)) in originals {
        all.entry(directory)
            .or_default()
            .entry(json!(content).to_string())
            .or_insert((content, Vec::new()))
            .1
            .push(id);
    }
    let mut contents = Contents::new();
    for (directory, groups) in all {
        let is_shared = groups.len() == 1 && !is_partial;
        for (content, ids) in groups.into_values() {
            let scope = Scope {
                directory: directory.clone(),
                clusters: (!is_shared).then(|| ids.join(",")),
            };
            contents.extend(content.clone().map(|it| (scope, it)));
        }
    }
    contents
}

fn parse(text: &str) -> Result<(ApiResource, Id), Error> {
    let invalid = || {
        Error::Usage(format!(
            "{text:?}: expected secret/NAMESPACE/NAME or configmap/NAMESPACE/NAME"
        ))
    };
    let [kind, namespace, name] = Vec::from_iter(text.split('/'))[..] else {
        return Err(invalid());
    };
    let resource = [SECRETS, CONFIG_MAPS]
        .into_iter()
        .find(|it| it.kind.eq_ignore_ascii_case(kind) || it.plural == kind);
    let is_valid = names::is_dns1123_label(namespace).is_ok() && names::is_dns1123_subdomain(name).is_ok();
    Ok((
        resource.filter(|_| is_valid).ok_or_else(invalid)?,
        Id::new(namespace, name),
    ))
}

fn content(object: &Value) -> Value {
    let fields = ["type", "data", "stringData"].into_iter();
    let mut content = Value::from_iter(fields.filter_map(|it| Some((it, object.get(it)?.clone()))));
    // With the label itself, an Argo CD on the hub would use the copy.
    if let Some(found) = secret_type(object) {
        meta::set_annotation(&mut content, ARGOCD_SECRET_TYPE, found);
    }
    content
}

/// Returns the root's clusters that `--selector` selects.
async fn clusters(hub: &Hub, root: &Value, options: &CopyOptions) -> Result<Vec<Arc<Value>>, Error> {
    let selector = options.selector.as_deref();
    selector.map(fleet_client::parse_selector).transpose()?;
    let selected = fleet_client::clusters::list(hub, selector.unwrap_or_default()).await?;
    let mut clusters = list_clusters(hub, root).await?;
    clusters.retain(|it| selected.iter().any(|other| meta::uid(other) == meta::uid(it)));
    Ok(clusters)
}

fn unreadable(findings: &adoption::Findings) -> Error {
    Error::Failed(format!(
        "{findings}\nRead only some clusters with --selector, or a file with -f"
    ))
}

/// Returns a Secret as an API server would store it.
fn with_data(secret: &Value) -> Value {
    let mut stored = secret.clone();
    for (key, value) in entries(&secret["stringData"]) {
        stored["data"][key] = fleet_api::secret::encode(text(value)).into();
    }
    stored
}

fn from_file(objects: &[Value], resource: &ApiResource, options: &CopyOptions) -> Result<Contents, Error> {
    let directory = options.directory.as_deref();
    let scope = Scope {
        directory: directory.map(|it| it.trim_start_matches("./").trim_matches('/').to_owned()),
        clusters: None,
    };
    match objects {
        [only] if meta::kind(only) == resource.kind && only["sops"].is_null() => {
            Ok([(scope, content(only))].into())
        }
        _ => Err(Error::Usage(format!(
            "-f: expected one {} that is not encrypted",
            resource.kind
        ))),
    }
}

/// `old` are the copies that the hub has.
async fn from_clusters(
    hub: &Hub,
    root: &Value,
    (resource, id): (&ApiResource, &Id),
    options: &CopyOptions,
    old: &[Arc<Value>],
) -> Result<Contents, Error> {
    let (selector, clusters) = (options.selector.as_deref(), clusters(hub, root, options).await?);
    let read = member::all(hub, &clusters, async |member| {
        let found = member
            .client
            .get_opt(resource, Some(&id.namespace), &id.name)
            .await
            .map_err(member::describe)?;
        Ok((
            member.directory(root)?,
            found
                .as_ref()
                .map(content)
                .or(options.is_optional.then(|| json!({}))),
        ))
    });
    let read = read.await.map_err(|it| unreadable(&it))?;
    let (title, has_path) = (
        format!("{} {id}", resource.kind),
        Source::view(root).spec().path().is_some(),
    );
    let Some(first) = read.iter().find_map(|it| it.1.as_ref()) else {
        return Err(Error::Missing(format!(
            "none of {} cluster(s) has {title}; store an empty copy with --optional, or read a file with -f",
            read.len()
        )));
    };
    if argocd_repositories::is_for_fetching(id, first) {
        if read.iter().flat_map(|it| &it.1).any(|it| it != first) {
            return Err(Error::Failed(format!(
                "{title} differs between the clusters, and the hub fetches once for all; choose one with --selector"
            )));
        }
        return Ok([(Scope::default(), first.clone())].into());
    }
    // The clusters that are not read keep their own copies.
    let mut originals = Originals::new();
    for (copy, Scope { directory, clusters }) in old
        .iter()
        .filter(|_| selector.is_some())
        .map(|it| (it, Scope::of(it)))
    {
        let ids = clusters.iter().flat_map(|it| it.split(','));
        originals.extend(ids.map(|it| (it.to_owned(), (directory.clone(), Some(content(copy))))));
    }
    let is_partial = !originals.is_empty();
    if !is_partial && read.iter().all(|it| it.1.as_ref() == Some(first)) && !(has_path && selector.is_some())
    {
        return Ok([(Scope::default(), first.clone())].into());
    }
    let lacking = Vec::from_iter(
        read.iter()
            .zip(&clusters)
            .filter(|it| it.0.1.is_none())
            .map(|it| meta::name(it.1)),
    );
    if !lacking.is_empty() {
        hub.warn(&format!(
            "the clusters {} lack {title}; --optional stores an empty copy for them",
            name_clusters(&lacking)
        ));
    }
    for ((directory, found), cluster) in read.into_iter().zip(&clusters) {
        originals.insert(
            ManagedCluster::view(cluster).spec().cluster_id().to_owned(),
            (has_path.then_some(directory), found),
        );
    }
    Ok(group(&originals, is_partial))
}

/// The copies of one object.
struct Copies {
    resource: ApiResource,
    id: Id,
    /// Those that the hub has.
    old: Vec<Arc<Value>>,
    new: Vec<Value>,
}

impl Copies {
    async fn read(hub: &Hub, root: &Value, object: &str, options: &CopyOptions) -> Result<Self, Error> {
        let ((resource, id), name, namespace) = (parse(object)?, meta::name(root), meta::namespace(root));
        let selector = format!("{ROOT}={name},{FOR_NAMESPACE}={}", id.namespace);
        let old = hub.client.objects(&resource, Some(namespace), &selector).await;
        let mut old = old.map_err(Error::hub(format!("cannot copy {object}")))?;
        old.retain(|it| meta::annotation(it, FOR_NAME).unwrap_or(meta::name(it)) == id.name);
        let contents = match &options.file {
            Some(file) => from_file(&crate::read(std::slice::from_ref(file))?, &resource, options)?,
            None => from_clusters(hub, root, (&resource, &id), options, &old).await?,
        };
        for secret in contents.values().filter(|it| secret_type(it).is_some()) {
            gitops::credentials_prefix(&with_data(secret))
                .map_err(|it| Error::Failed(format!("Secret {id}: {it}")))?;
        }
        let new = Vec::from_iter(contents.into_iter().map(|(scope, mut object)| {
            let Scope { directory, clusters } = &scope;
            let parts = [json!(name), json!(id), json!(directory)].into_iter().chain(clusters.as_deref().map(Value::from));
            let digest = Digest::from_bytes(Value::from_iter(parts).to_string().as_bytes());
            let fresh = format!("{name}-{:.100}-{:.8}", id.name.replace('.', "-"), digest.hex());
            let own = old.iter().find(|it| Scope::of(it) == scope);
            let metadata = json!({
                "namespace": namespace, "name": own.map_or(&*fresh, |it| meta::name(it)), "labels": {ROOT: name, FOR_NAMESPACE: id.namespace},
                "annotations": {FOR_NAME: id.name, FOR_DIRECTORY: directory, FOR_CLUSTERS: clusters},
            });
            machinery::patch::merge_patch(&mut object, &json!({"apiVersion": "v1", "kind": resource.kind, "metadata": metadata}));
            object
        }));
        Ok(Self {
            resource,
            id,
            old,
            new,
        })
    }

    async fn write(
        &self,
        hub: &Hub,
        options: &CopyOptions,
        out: &mut (dyn Write + Send),
    ) -> Result<(), Error> {
        let (resource, kind) = (&self.resource, self.resource.kind.to_lowercase());
        let failed = || Error::hub(format!("cannot copy {kind}/{}", self.id));
        // Only a reading of all clusters supersedes the copies for directories. Two copies for one cluster would stop the root.
        let replaced = self.old.iter().filter(|it| {
            let scope = Scope::of(it);
            options.file.is_none()
                && (options.selector.is_none() || scope.clusters.is_some())
                && self.new.iter().all(|new| Scope::of(new) != scope)
        });
        let (first, last): (Vec<_>, Vec<_>) = replaced.partition(|it| Scope::of(it).clusters.is_some());
        let delete = async |copies: Vec<&Arc<Value>>, out: &mut (dyn Write + Send)| {
            for copy in copies {
                let (namespace, name) = (Some(meta::namespace(copy)), meta::name(copy));
                hub.client
                    .delete(resource, namespace, name, &DeleteOptions::background())
                    .await
                    .map_err(failed())?;
                writeln!(out, "{kind}/{name} deleted")?;
            }
            Ok::<_, Error>(())
        };
        delete(first, out).await?;
        for copy in &self.new {
            let (namespace, name) = (Some(meta::namespace(copy)), meta::name(copy));
            let written = if self.old.iter().any(|it| meta::name(it) == name) {
                hub.client.replace(resource, namespace, name, copy).await
            } else {
                hub.client.create(resource, namespace, copy).await
            };
            written.map_err(failed())?;
            let prefix = secret_type(copy).and_then(|_| gitops::credentials_prefix(&with_data(copy)).ok());
            writeln!(
                out,
                "{kind}/{name} copied for {}",
                prefix.unwrap_or_else(|| Scope::of(copy).describe())
            )?;
        }
        delete(last, out).await
    }
}

/// Returns the copies of Argo CD's Secrets in a namespace that are not among those `found` now. With a longer prefix, one would win.
async fn stale_credentials(
    hub: &Hub,
    root: &Value,
    namespace: &str,
    found: &BTreeMap<String, Value>,
) -> Result<Vec<Arc<Value>>, Error> {
    let selector = format!("{ROOT}={},{FOR_NAMESPACE}={namespace}", meta::name(root));
    let listed = hub
        .client
        .objects(&SECRETS, Some(meta::namespace(root)), &selector)
        .await;
    let mut all = listed.map_err(Error::hub("cannot list the root's copies"))?;
    all.retain(|it| {
        let original = meta::annotation(it, FOR_NAME).map(|name| format!("secret/{namespace}/{name}"));
        secret_type(it).is_some() && original.is_some_and(|it| !found.contains_key(&it))
    });
    Ok(all)
}

/// Returns the copies that [`copy`] would write for an object.
pub(crate) async fn preview_copies(hub: &Hub, root: &Value, object: &str) -> Result<Vec<Value>, Error> {
    Ok(Copies::read(hub, root, object, &CopyOptions::default())
        .await?
        .new)
}

/// Copies objects to the hub, and has the root read them if that exists.
///
/// # Errors
/// Returns an [`Error`] before any write if an object cannot be read.
pub async fn copy(
    hub: &Hub,
    name: &SubscriptionName,
    options: &CopyOptions,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    if options.file.is_some() && options.objects.len() > 1 {
        return Err(Error::Usage(
            "-f: name only the object that the file has".to_owned(),
        ));
    }
    let mut objects = BTreeSet::from_iter(options.objects.iter().cloned());
    objects.iter().try_for_each(|it| parse(it).map(drop))?;
    let (namespace, live) = (super::namespace(hub, name)?, super::get(hub, name).await?);
    let planned = json!({"metadata": {"namespace": namespace, "name": name.name}, "spec": {"path": options.path, "clusterSelector": {}}});
    let (root, mut all, mut failures) = (live.as_ref().unwrap_or(&planned), Vec::new(), Failures::default());
    let mut stale = Vec::new();
    if let Some(namespace) = &options.argocd_namespace {
        let found = argocd_repositories::find(hub, &clusters(hub, root, options).await?, namespace).await;
        let found = found.map_err(|it| unreadable(&it))?;
        if found.is_empty() {
            hub.warn(&format!(
                "no cluster has Argo CD's repository Secrets in the namespace {namespace}"
            ));
        }
        if options.selector.is_none() && !found.is_empty() {
            stale = stale_credentials(hub, root, namespace, &found).await?;
        }
        objects.extend(found.into_keys());
    }
    for object in &objects {
        let read = Copies::read(hub, root, object, options).await;
        failures.record(read.map(|it| all.push(it)))?;
    }
    failures.finish()?;
    for copies in all {
        copies.write(hub, options, out).await?;
    }
    for copy in stale {
        let (name, options) = (meta::name(&copy), DeleteOptions::background());
        let deleted = hub.client.delete(&SECRETS, namespace, name, &options).await;
        deleted.map_err(Error::hub(format!("cannot delete Secret {name}")))?;
        writeln!(out, "secret/{name} deleted, because Argo CD no longer has it")?;
    }
    if live.is_some() {
        change(hub, name, Operation::Sync { force: false, now }, DryRunMode::No).await?;
        writeln!(
            out,
            "source.{}/{} sync requested",
            fleet_api::sources::SOURCES.group,
            name.name
        )?;
    }
    Ok(())
}
