//! `source copy`: puts a Secret or ConfigMap that a root's definitions name on the hub.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;

use adoption::Id;
use application::DryRunMode;
use application::source::{Operation, change, list_clusters};
use fleet_api::clusters::ManagedCluster;
use fleet_api::entry::Digest;
use fleet_api::kubernetes::{CONFIG_MAPS, SECRETS};
use fleet_api::roots::{FOR_CLUSTERS, FOR_DIRECTORY, FOR_NAME, FOR_NAMESPACE, ROOT};
use fleet_api::sources::Source;
use fleet_client::{Hub, Lister as _, SubscriptionName};
use gitops::takeover::member;
use jiff::Timestamp;
use k8s_client::DeleteOptions;
use machinery::{ApiResource, meta, names};
use serde_json::{Value, json};

use super::survey::name_clusters;
use crate::Error;

/// What is copied, and from where.
#[derive(Debug)]
pub struct CopyOptions {
    /// `secret/NAMESPACE/NAME` or `configmap/NAMESPACE/NAME`.
    pub object: String,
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
    ["type", "data", "stringData"]
        .into_iter()
        .filter_map(|it| Some((it, object.get(it)?.clone())))
        .collect()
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
    options: &CopyOptions,
    old: &[Arc<Value>],
) -> Result<Contents, Error> {
    let (resource, id) = parse(&options.object)?;
    let selector = options.selector.as_deref();
    selector.map(fleet_client::parse_selector).transpose()?;
    let selected = fleet_client::clusters::list(hub, selector.unwrap_or_default()).await?;
    let mut clusters = list_clusters(hub, root).await?;
    clusters.retain(|it| selected.iter().any(|other| meta::uid(other) == meta::uid(it)));
    let read = member::all(hub, &clusters, async |member| {
        let found = member
            .client
            .get_opt(&resource, Some(&id.namespace), &id.name)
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
    let read = read.await.map_err(|it| {
        Error::Failed(format!(
            "{it}\nRead only some clusters with --selector, or a file with -f"
        ))
    })?;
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

/// Copies an object to the hub, and has the root read it if that exists.
///
/// # Errors
/// Returns an [`Error`] before any write if a cluster cannot be read.
pub async fn copy(
    hub: &Hub,
    name: &SubscriptionName,
    options: &CopyOptions,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let ((resource, id), namespace, live) = (
        parse(&options.object)?,
        super::namespace(hub, name)?,
        super::get(hub, name).await?,
    );
    let planned =
        json!({"metadata": {"namespace": namespace}, "spec": {"path": options.path, "clusterSelector": {}}});
    let (kind, failed) = (resource.kind.to_lowercase(), || {
        Error::hub(format!("cannot copy {}", options.object))
    });
    let selector = format!("{ROOT}={},{FOR_NAMESPACE}={}", name.name, id.namespace);
    let mut old = hub
        .client
        .objects(&resource, namespace, &selector)
        .await
        .map_err(failed())?;
    old.retain(|it| meta::annotation(it, FOR_NAME).unwrap_or(meta::name(it)) == id.name);
    let contents = match &options.file {
        Some(file) => from_file(&crate::read(std::slice::from_ref(file))?, &resource, options)?,
        None => from_clusters(hub, live.as_ref().unwrap_or(&planned), options, &old).await?,
    };
    // Only a reading of all clusters supersedes the copies for directories. Two copies for one cluster would stop the root.
    let is_replaced = |it: &Value| {
        let scope = Scope::of(it);
        options.file.is_none()
            && (options.selector.is_none() || scope.clusters.is_some())
            && !contents.contains_key(&scope)
    };
    let replaced = Vec::from_iter(old.extract_if(.., |it| is_replaced(it)));
    let (first, last): (Vec<_>, Vec<_>) = replaced.iter().partition(|it| Scope::of(it).clusters.is_some());
    let delete = async |copies: Vec<&Arc<Value>>, out: &mut (dyn Write + Send)| {
        for copy in copies.into_iter().map(|it| meta::name(it)) {
            hub.client
                .delete(&resource, namespace, copy, &DeleteOptions::background())
                .await
                .map_err(failed())?;
            writeln!(out, "{kind}/{copy} deleted")?;
        }
        Ok::<_, Error>(())
    };
    delete(first, out).await?;
    for (scope, mut object) in contents {
        let Scope { directory, clusters } = &scope;
        let own = old
            .iter()
            .position(|it| Scope::of(it) == scope)
            .map(|it| old.remove(it));
        let digest = Digest::from_bytes(
            Value::from_iter(
                [json!(name.name), json!(id), json!(directory)]
                    .into_iter()
                    .chain(clusters.as_deref().map(Value::from)),
            )
            .to_string()
            .as_bytes(),
        );
        let fresh = format!(
            "{}-{:.100}-{:.8}",
            name.name,
            id.name.replace('.', "-"),
            digest.hex()
        );
        let copy = own.as_deref().map_or(&*fresh, meta::name);
        let metadata = json!({"name": copy, "labels": {ROOT: name.name, FOR_NAMESPACE: id.namespace}, "annotations": {FOR_NAME: id.name, FOR_DIRECTORY: directory, FOR_CLUSTERS: clusters}});
        machinery::patch::merge_patch(
            &mut object,
            &json!({"apiVersion": "v1", "kind": resource.kind, "metadata": metadata}),
        );
        let written = match own {
            Some(_) => hub.client.replace(&resource, namespace, copy, &object).await,
            None => hub.client.create(&resource, namespace, &object).await,
        };
        written.map_err(failed())?;
        writeln!(out, "{kind}/{copy} copied for {}", scope.describe())?;
    }
    delete(last, out).await?;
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
