//! Keeps the revision history of a Subscription, and rolls back to earlier revisions.
//!
//! A revision holds the Subscription's feeds with their templates, and the overrides that were [applied with
//! it](applied). As in Helm, each revision is stored in a Secret, which here the Subscription owns. A Rollout keeps its
//! own versions and does not use this history.

mod log;

use std::io::{Read as _, Write};

use api::apps::{Globalization, HELM_CHARTS, HelmChart, SUBSCRIPTIONS};
use api::annotations::FEED_PROTECTION;
use api::change_set::held_by;
use api::feed::Feed;
use api::kubernetes::SECRETS;
use api::sources::COMMIT;
use distribution::chart;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use futures::{StreamExt as _, TryStreamExt as _};
use kubeio::{DeleteOptions, ListOptions, Patch};
use machinery::json::items;
use machinery::patch::merge_diff;
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::{Value, json};

pub use self::log::{ObjectChange, revision_changes, revision_log};
pub(crate) use self::log::{changes, print};
use crate::applied::{self, contains_feed, is_override};
use crate::data_loss::DataLoss;
use crate::desired::DesiredObject;
use crate::hold::{self, Hold, PlannedWrites};
use fleet_client::resolve::ApiDiscovery;
use crate::{Confirm, DryRunMode, Error, Hub, Preview, SubscriptionName, apply};

/// The type of the Secrets, which identifies the format: gzipped JSON with `feeds`, `templates` and `overrides` under
/// [`KEY`]. Revisions written by earlier releases have no `overrides`, and match any.
const SECRET_TYPE: &str = "apps.tombolo.io/history.v1";
const KEY: &str = "content";
/// Labels of the Secrets: the Subscription's UID, and the number of the revision.
const OWNER: &str = "apps.tombolo.io/history-of";
const NUMBER: &str = "apps.tombolo.io/history-revision";
/// On a revision that a rollback created, the annotation with the number of the restored revision.
const RESTORED: &str = "apps.tombolo.io/history-restored";
/// The annotation with the user who applied or restored a revision. The client writes it, so it is no audit record.
const AUTHOR: &str = "apps.tombolo.io/history-author";
const SELF_REVIEWS: ApiResource = ApiResource::cluster(
    "authentication.k8s.io",
    "v1",
    "selfsubjectreviews",
    "SelfSubjectReview",
);
/// The annotation with a revision's [`resolutions`]. They are known only after the apply, so the next command records
/// them.
const RESOLVED: &str = "apps.tombolo.io/history-resolved";
/// How many revisions are kept.
const MAX_REVISIONS: usize = 10;
/// The maximum size of a revision before compression.
const MAX_CONTENT_BYTES: u64 = 256 << 20;
/// How many templates are read at a time.
const CONCURRENCY: usize = 8;

struct Revision {
    number: u64,
    secret: Value,
}

impl Revision {
    fn content(&self) -> Result<Value, Error> {
        decode(&self.secret).ok_or_else(|| {
            let (number, name) = (self.number, meta::name(&self.secret));
            Error::Missing(format!(
                "revision {number} is corrupt: cannot decode Secret {name:?}"
            ))
        })
    }

    fn restored(&self) -> Option<u64> {
        meta::annotation(&self.secret, RESTORED)?.parse().ok()
    }

    fn matches(&self, content: &Value) -> bool {
        let is_same =
            |decoded: &Value, field: &str| decoded.get(field).is_none_or(|it| *it == content[field]);
        decode(&self.secret).is_some_and(|decoded| {
            ["feeds", "templates", "overrides"]
                .iter()
                .all(|it| is_same(&decoded, it))
        })
    }
}

fn encode(content: &Value) -> String {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let result = encoder.write_all(content.to_string().as_bytes());
    api::secret::encode(
        result
            .and_then(|()| encoder.finish())
            .expect("writing to memory does not fail"),
    )
}

fn decode(secret: &Value) -> Option<Value> {
    let (gzipped, mut text) = (api::secret::bytes(secret, KEY)?, String::new());
    GzDecoder::new(&gzipped[..])
        .take(MAX_CONTENT_BYTES)
        .read_to_string(&mut text)
        .ok()?;
    serde_json::from_str(&text).ok()
}

/// Lists a Subscription's revisions, oldest first.
async fn revisions(hub: &Hub, subscription: &Value) -> Result<Vec<Revision>, Error> {
    let selector = ListOptions::labels(format!("{OWNER}={}", meta::uid(subscription)));
    let listed = hub
        .client
        .list_all(&SECRETS, Some(meta::namespace(subscription)), &selector)
        .await;
    let secrets = listed
        .map_err(Error::hub("cannot list the Secrets of the revision history"))?
        .items;
    let revision = |secret: Value| {
        let number = meta::label(&secret, NUMBER)?.parse().ok()?;
        (secret["type"] == SECRET_TYPE).then_some(Revision { number, secret })
    };
    let mut revisions: Vec<Revision> = secrets.into_iter().filter_map(revision).collect();
    revisions.sort_by_key(|it| it.number);
    Ok(revisions)
}

/// Returns a template or override without the fields that servers and controllers add.
fn normalize(mut template: Value) -> Value {
    let feed = Feed::from_object(&template);
    let is_fleet_kind = feed.is_chart() || is_override(&feed);
    let overridden = Globalization::view(&template).target().kind;
    let metadata = meta::ensure_metadata(&mut template);
    metadata.retain(|field, _| match &**field {
        "name" | "namespace" | "labels" | "annotations" => true,
        "finalizers" | "ownerReferences" => !is_fleet_kind,
        _ => false,
    });
    if let Some(Value::Object(labels)) = metadata.get_mut("labels") {
        labels.retain(|key, value| !distribution::labels::is_reference_label(key, value));
        // An override is labelled with the UID of its template.
        labels.retain(|key, value| !(is_override(&feed) && key.len() == 36 && *value == overridden));
    }
    if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
        annotations.remove(FEED_PROTECTION);
    }
    metadata.retain(|_, value| *value != json!({}));
    template
        .as_object_mut()
        .expect("it has metadata")
        .remove("status");
    template
}

/// Gets an object in the form that a revision stores. An override that is being deleted has no effect, and is left out.
async fn template(hub: &Hub, discovery: &ApiDiscovery, feed: Feed) -> Result<Option<Value>, Error> {
    let found = applied::get(hub, discovery, &feed).await?;
    Ok(found
        .filter(|it| !(is_override(&feed) && meta::is_deleting(it)))
        .map(normalize))
}

async fn templates(hub: &Hub, discovery: &ApiDiscovery, feeds: Vec<Feed>) -> Result<Vec<Value>, Error> {
    let reads: Vec<_> = feeds
        .into_iter()
        .map(|feed| template(hub, discovery, feed))
        .collect();
    let found: Vec<Option<Value>> = futures::stream::iter(reads)
        .buffered(CONCURRENCY)
        .try_collect()
        .await?;
    Ok(found.into_iter().flatten().collect())
}

/// Reads what a Subscription currently delivers, as the content of a revision.
pub(crate) async fn read_content(
    hub: &Hub,
    discovery: &ApiDiscovery,
    subscription: &Value,
) -> Result<Value, Error> {
    let mut overrides = applied::objects_of(subscription);
    overrides.retain(is_override);
    overrides.sort();
    let overrides = templates(hub, discovery, overrides).await?;
    let templates = templates(hub, discovery, Feed::all_from_spec(subscription)).await?;
    Ok(json!({"feeds": api::apps::Subscription::view(subscription).spec().feeds().json(), "templates": templates, "overrides": overrides}))
}

/// Returns the parts of a Subscription's HelmCharts that record what their version ranges resolved to.
async fn resolutions(hub: &Hub, subscription: &Value) -> Result<Value, Error> {
    let mut charts = Vec::new();
    for feed in Feed::all_from_spec(subscription)
        .into_iter()
        .filter(Feed::is_chart)
    {
        let found = hub
            .client
            .get_opt(&HELM_CHARTS, Some(&feed.namespace), &feed.name)
            .await;
        let it = found
            .map_err(Error::hub(format!("cannot get {feed}")))?
            .unwrap_or_default();
        let options = HelmChart::view(&it).spec().options();
if api::chart_version::resolved(&it).is_some() || HelmChart::view(&it).status().override_versions().is_present() {
            charts.push(json!({
                "feed": feed.to_value(), "metadata": {"generation": meta::generation(&it)}, "status": it["status"],
                "spec": {"repo": options.repo(), "version": options.version()},
            }));
        }
    }
    Ok(charts.into())
}

/// Returns a HelmChart or an override with exact versions in place of its ranges.
fn pinned(object: &Value, resolutions: &Value) -> Value {
    let (id, mut object) = (Feed::from_object(object), object.clone());
    let feed = if is_override(&id) {
        Globalization::view(&object).target()
    } else {
        id.clone()
    };
    match items(resolutions).find(|it| Feed::from_value(&it["feed"]).is_same(&feed)) {
        Some(resolved) if is_override(&id) => object = chart::pin_ranges(&object, resolved),
        Some(resolved) => {
            if let Some(version) = api::chart_version::resolved(resolved) {
                object["spec"]["version"] = json!(version);
            }
        }
        None => {}
    }
    object
}

/// Pins the version ranges of a revision to the `recorded` resolutions, since by now they may resolve to the bad
/// version. An object that needs no write keeps its range.
fn pin(content: &mut Value, recorded: &Value, live_content: &Value, latest: &Value) {
    for field in ["templates", "overrides"] {
        for object in content[field].as_array_mut().into_iter().flatten() {
            let exact = pinned(object, recorded);
            if find(live_content, object) != Some(object) || pinned(object, latest) != exact {
                *object = exact;
            }
        }
    }
}

/// Returns the overrides and templates of a revision.
fn objects(content: &Value) -> impl Iterator<Item = &Value> {
    items(&content["overrides"]).chain(items(&content["templates"]))
}

fn find<'a>(content: &'a Value, object: &Value) -> Option<&'a Value> {
    let feed = Feed::from_object(object);
    objects(content).find(|it| meta::name(it) == feed.name && Feed::from_object(it).is_same(&feed))
}

/// Stores `content` as a new revision, unless it equals the newest one, and deletes the oldest revisions. `origin`
/// has the annotations that say where it came from.
async fn append(
    hub: &Hub,
    subscription: &Value,
    content: &Value,
    origin: &[(&str, Option<&str>)],
    all: &mut Vec<Revision>,
) -> Result<(), Error> {
    let resolved = Some(resolutions(hub, subscription).await?.to_string()).filter(|it| it != "[]");
    if let Some(newest) = all
        .last()
        .filter(|it| decode(&it.secret).as_ref() == Some(content))
    {
        if resolved.is_some() && meta::annotation(&newest.secret, RESOLVED) != resolved.as_deref() {
            let (namespace, name) = (Some(meta::namespace(subscription)), meta::name(&newest.secret));
            let patch = json!({"metadata": {"annotations": {RESOLVED: resolved}}});
            let patched = hub
                .client
                .patch(&SECRETS, namespace, name, None, Patch::Merge, &patch)
                .await;
            patched.map_err(Error::hub(format!(
                "cannot note the chart versions of revision {}",
                newest.number
            )))?;
        }
        return Ok(());
    }
    let number = all.last().map_or(1, |it| it.number.saturating_add(1));
    let (namespace, name, uid) = (
        meta::namespace(subscription),
        meta::name(subscription),
        meta::uid(subscription),
    );
    let mut secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": SECRET_TYPE, "immutable": true,
        "metadata": {
            "name": format!("tombolo-history.{uid}.v{number}"), "namespace": namespace,
            "labels": {OWNER: uid, NUMBER: number.to_string()},
            "ownerReferences": [{"apiVersion": SUBSCRIPTIONS.api_version(), "kind": SUBSCRIPTIONS.kind, "name": name, "uid": uid}],
        },
        "data": {KEY: encode(content)},
    });
    for (key, value) in origin.iter().filter_map(|it| Some((it.0, it.1?))) {
        meta::set_annotation(&mut secret, key, value);
    }
    if let Some(resolved) = &resolved {
        meta::set_annotation(&mut secret, RESOLVED, resolved);
    }
    let created = hub.client.create(&SECRETS, Some(namespace), &secret).await;
    let secret = created.map_err(Error::hub(format!("cannot store revision {number}")))?;
    all.push(Revision { number, secret });
    for old in &all[..all.len().saturating_sub(MAX_REVISIONS)] {
        let (name, options) = (meta::name(&old.secret), DeleteOptions::background());
        match hub.client.delete(&SECRETS, Some(namespace), name, &options).await {
            Err(error) if !error.is_not_found() => {
                return Err(Error::hub(format!("cannot delete revision {}", old.number))(
                    error,
                ));
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

async fn get(hub: &Hub, namespace: &str, name: &str) -> Result<Option<Value>, Error> {
    let found = hub.client.get_opt(&SUBSCRIPTIONS, Some(namespace), name).await;
    found.map_err(Error::hub(format!("cannot get Subscription {namespace}/{name}")))
}

/// Records revisions for the Subscriptions that an `apply` affects: the one that it names, and those that have a
/// history and use its objects.
#[derive(Default)]
pub(crate) struct HistoryRecorder(Vec<(String, String)>);

impl HistoryRecorder {
    /// Records the state before an apply, which may have been edited since the last one.
    pub(crate) async fn start(
        hub: &Hub,
        named: Option<&SubscriptionName>,
        all: &[Value],
        objects: &[Feed],
    ) -> Self {
        let mut names = Vec::from_iter(named.map(|it| (it.namespace.clone(), it.name.clone())));
        for subscription in all {
            let key = (
                meta::namespace(subscription).to_owned(),
                meta::name(subscription).to_owned(),
            );
            let overrides = applied::objects_of(subscription).into_iter().filter(is_override);
            let mut feeds = overrides.chain(Feed::all_from_spec(subscription));
            // A user who may not list Secrets may still apply.
            if feeds.any(|it| contains_feed(objects, &it))
                && !names.contains(&key)
                && revisions(hub, subscription).await.is_ok_and(|it| !it.is_empty())
            {
                names.push(key);
            }
        }
        let recorder = Self(names);
        recorder.record_from(hub, None, None).await;
        recorder
    }

    /// Records the state after an apply, with the `commit` of the named Subscription, or else the user.
    pub(crate) async fn record(&self, hub: &Hub, commit: Option<&str>) {
        let author = match commit {
            None if !self.0.is_empty() => current_user(hub).await,
            Some(_) | None => None,
        };
        self.record_from(hub, commit, author.as_deref()).await;
    }

    /// A failure is only a warning and does not affect the apply.
    async fn record_from(&self, hub: &Hub, mut commit: Option<&str>, author: Option<&str>) {
        for (namespace, name) in &self.0 {
            let origin = [(COMMIT, commit.take()), (AUTHOR, author)];
            if let Err(error) = record(hub, namespace, name, &origin).await {
                hub.warn(&format!(
                    "`tombolo rollout undo` will not know this revision of Subscription {namespace}/{name}: {}",
                    Chain(&error)
                ));
            }
        }
    }
}

/// Adds what a Subscription delivers to its history, unless that is half written or already the newest revision.
///
/// # Errors
/// Returns an [`Error`] if the hub cannot be read or written.
pub async fn record_revision(
    hub: &Hub,
    namespace: &str,
    name: &str,
    commit: Option<&str>,
) -> Result<(), Error> {
    record(hub, namespace, name, &[(COMMIT, commit)]).await
}

async fn current_user(hub: &Hub) -> Option<String> {
    let review = json!({"apiVersion": SELF_REVIEWS.api_version(), "kind": SELF_REVIEWS.kind});
    let review = hub.client.create(&SELF_REVIEWS, None, &review).await.ok()?;
    review["status"]["userInfo"]["username"]
        .as_str()
        .map(str::to_owned)
}

async fn record(
    hub: &Hub,
    namespace: &str,
    name: &str,
    origin: &[(&str, Option<&str>)],
) -> Result<(), Error> {
    let Some(subscription) = get(hub, namespace, name)
        .await?
        .filter(|it| !meta::is_deleting(it) && held_by(it).is_none())
    else {
        return Ok(());
    };
    let mut all = revisions(hub, &subscription).await?;
    let content = read_content(hub, &hub.discover().await?, &subscription).await?;
    append(hub, &subscription, &content, origin, &mut all).await
}

/// Whether a rollback is worth suggesting: there is a revision before the current state, and that state is not itself
/// the result of a rollback, which another one would revert.
pub(crate) async fn can_undo(hub: &Hub, subscription: &Value) -> Result<bool, Error> {
    Ok(match &revisions(hub, subscription).await?[..] {
        [] => false,
        [_, .., newest] if newest.restored().is_none() => true,
        [.., newest] => !newest.matches(&read_content(hub, &hub.discover().await?, subscription).await?),
    })
}

/// Returns the revision that [`undo`] would restore, unless the current state is itself the result of a rollback.
///
/// # Errors
/// Returns an [`Error`] if the history or the templates cannot be read.
pub async fn undo_target(hub: &Hub, subscription: &Value) -> Result<Option<u64>, Error> {
    let all = revisions(hub, subscription).await?;
    let Some(newest) = all.last() else {
        return Ok(None);
    };
    let live_content = read_content(hub, &hub.discover().await?, subscription).await?;
    let is_rollback =
        held_by(subscription).is_none() && newest.restored().is_some() && newest.matches(&live_content);
    Ok(previous(&all, subscription, &live_content)
        .filter(|_| !is_rollback)
        .map(|it| it.number))
}

/// Returns the revision that an undo restores by default. An interrupted undo is resumed, and any other interrupted
/// command is reverted.
fn previous<'a>(all: &'a [Revision], subscription: &Value, live_content: &Value) -> Option<&'a Revision> {
    let Some(command) = held_by(subscription) else {
        return all.iter().rev().find(|it| !it.matches(live_content));
    };
    let resumed = all
        .iter()
        .find(|it| undo_command(subscription, it.number) == command);
    resumed.or(all.last())
}

fn undo_command(subscription: &Value, number: u64) -> String {
    hold::command_id(
        "undo",
        [format!("{} {number}", meta::uid(subscription))].into_iter(),
    )
}

fn no_history_error(subscription: &Value) -> Error {
    Error::Missing(format!(
        "Subscription {}/{} has no revision history, which `tombolo apply --subscription`, a Source or a write through \
         its kubeconfig starts. To roll back, apply the previous files again",
        meta::namespace(subscription),
        meta::name(subscription)
    ))
}

/// Predicts what [`undo`] to a revision does.
///
/// # Errors
/// Returns an [`Error`] if there is no such revision or the hub cannot be read.
pub async fn preview_undo(hub: &Hub, subscription: &Value, number: u64) -> Result<Preview, Error> {
    let all = revisions(hub, subscription).await?;
    let target = all.iter().find(|it| it.number == number);
    let target = target.ok_or_else(|| Error::Missing(format!("the history has no revision {number}")))?;
    let live_content = read_content(hub, &hub.discover().await?, subscription).await?;
    let content = content_to_restore(hub, subscription, target, &live_content).await?;
    Preview::between(hub, subscription, &live_content, &content).await
}

/// Restores the templates, overrides and feeds of a revision as a new revision. The default is the revision before the
/// current state.
///
/// # Errors
/// Returns an [`Error`] if there is no such revision or the hub rejects a write.
pub async fn undo(
    hub: &Hub,
    subscription: &Value,
    to: Option<u64>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    undo_confirmed(hub, subscription, to, Confirm::Skip, out).await
}

/// Like [`undo`], but prompts first if the rollback would delete data.
pub(crate) async fn undo_confirmed(
    hub: &Hub,
    subscription: &Value,
    to: Option<u64>,
    confirm: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let (namespace, name) = (meta::namespace(subscription), meta::name(subscription));
    let mut all = revisions(hub, subscription).await?;
    let (Some(oldest), Some(newest)) = (all.first(), all.last()) else {
        return Err(no_history_error(subscription));
    };
    let discovery = hub.discover().await?;
    let live_content = read_content(hub, &discovery, subscription).await?;
    let (target, missing) = match to {
        Some(number) => (
            all.iter().find(|it| it.number == number),
            format!("revision {number}"),
        ),
        None => (
            previous(&all, subscription, &live_content),
            "earlier revision".to_owned(),
        ),
    };
    let target = target.ok_or_else(|| {
        let (oldest, newest) = (oldest.number, newest.number);
        let available = if oldest == newest {
            format!("only revision {oldest}")
        } else {
            format!("revisions {oldest} to {newest}")
        };
        Error::Missing(format!(
            "Subscription {namespace}/{name} has no {missing}: its history holds {available}"
        ))
    })?;
    let number = target.number;
    let content = content_to_restore(hub, subscription, target, &live_content).await?;
    let rollback = Rollback {
        hub,
        discovery: &discovery,
        subscription,
        live_content: &live_content,
        content: &content,
    };
    let after = rollback.run(number, confirm, &mut all).await?;
    let restored = read_content(hub, &discovery, &after).await?;
    let author = current_user(hub).await;
    if let Err(error) = append(
        hub,
        subscription,
        &restored,
        &[(RESTORED, Some(&number.to_string())), (AUTHOR, author.as_deref())],
        &mut all,
    )
    .await
    {
        hub.warn(&format!(
            "the rollback is not recorded in the history: {}",
            Chain(&error)
        ));
    }
    for change in changes(&live_content, &restored) {
        writeln!(out, "{}", fleet_client::sanitize(&change.summary()))?;
    }
    Ok(writeln!(
        out,
        "subscription.{}/{name} rolled back to revision {number}",
        SUBSCRIPTIONS.group
    )?)
}

async fn content_to_restore(
    hub: &Hub,
    subscription: &Value,
    target: &Revision,
    live_content: &Value,
) -> Result<Value, Error> {
    let (number, mut content) = (target.number, target.content()?);
    if !content["overrides"].is_array() {
        if live_content["overrides"] != json!([]) {
            hub.warn(&format!(
                "revision {number} was stored without overrides: they stay as they are"
            ));
        }
        content = json!({"feeds": content["feeds"], "templates": content["templates"], "overrides": live_content["overrides"]});
    }
    let recorded = meta::annotation(&target.secret, RESOLVED).and_then(|it| serde_json::from_str(it).ok());
    pin(
        &mut content,
        &recorded.unwrap_or_default(),
        live_content,
        &resolutions(hub, subscription).await?,
    );
    Ok(content)
}

/// A rollback of a Subscription from its `live_content` to the `content` of a revision.
struct Rollback<'a> {
    hub: &'a Hub,
    discovery: &'a ApiDiscovery,
    subscription: &'a Value,
    live_content: &'a Value,
    content: &'a Value,
}

impl Rollback<'_> {
    /// Dry-runs every write, then performs them under a hold. Returns the updated Subscription.
    async fn run(
        &self,
        number: u64,
        confirm: Confirm,
        revisions: &mut Vec<Revision>,
    ) -> Result<Value, Error> {
        let Self {
            hub,
            subscription,
            live_content,
            content,
            ..
        } = *self;
        let name: SubscriptionName = meta::namespaced_name(subscription).parse()?;
        let all = applied::subscriptions(hub, Some(&name)).await?;
        let desired: Vec<Feed> = objects(content).map(Feed::from_object).collect();
        let dropped = applied::dropped_overrides(subscription, &desired);
        let pruned = applied::exclusive_overrides(hub, &all, subscription, &dropped, &desired).await?;
        hold::prune(hub, &pruned, DryRunMode::Server).await?;
        let after = self.restore(DryRunMode::Server).await?;
        let changed = objects(content).filter(|it| find(live_content, it) != Some(it));
        let changed: Vec<&Value> = changed
            .chain((after["spec"] != subscription["spec"]).then_some(&after))
            .collect();
        let mut losses = DataLoss::new(&all);
        for object in &changed {
            losses.write(find(live_content, object), object);
        }
        losses.confirm(hub, confirm).await?;
        if held_by(subscription).is_none()
            && let Err(error) = append(hub, subscription, live_content, &[], revisions).await
        {
            hub.warn(&format!(
                "the state before the rollback is not kept: {}",
                Chain(&error)
            ));
        }
        let overrides: Vec<Feed> = desired.into_iter().filter(is_override).collect();
        let owner = hold::record_applied(hub, subscription, &overrides, &[]).await?;
        let planned = PlannedWrites {
            command: undo_command(subscription, number),
            changes: changed.into_iter().chain(pruned.iter().map(|it| &it.1)).collect(),
            owner: Some(&owner),
            is_full_apply: true,
            exempt: Vec::new(),
        };
        let hold = Hold::begin(hub, &all, &planned).await?;
        let writes = async {
            hold::prune(hub, &pruned, DryRunMode::No).await?;
            self.restore(DryRunMode::No).await.map(drop)
        };
        hold.release(hub, writes.await).await?;
        let mut after = hold::record_applied(hub, &owner, &[], &dropped).await?;
        after["spec"]["feeds"] = content["feeds"].clone();
        Ok(after)
    }

    /// Writes the objects and then the feeds. Returns the Subscription.
    async fn restore(&self, dry_run: DryRunMode) -> Result<Value, Error> {
        let hub = self.hub;
        for object in objects(self.content) {
            let feed = Feed::from_object(object);
            let target = applied::locate(self.discovery, &feed)?;
            // Other users may be able to write the history Secret, so it must not make this command write any other
            // kind.
            if !applied::is_template(&target.resource) && !is_override(&feed) {
                return Err(Error::Missing(format!(
                    "the revision is corrupt: {feed} is not a template"
                )));
            }
            let desired = DesiredObject {
                resource: target.resource,
                namespace: target.namespace,
                object: object.clone(),
                crd: None,
            };
            let result = match desired.live(hub).await?.map(normalize) {
                Some(live) if live == *object => continue,
                Some(live) => {
                    apply::patch(
                        &hub.client,
                        &desired,
                        Patch::Merge,
                        &restore_patch(live, object),
                        dry_run,
                    )
                    .await
                }
                None => apply::post(&hub.client, &desired, object, dry_run).await,
            };
            match result {
                Err(error) if error.is_not_found() && is_override(&feed) => {
                    hub.warn(&format!(
                        "{feed} is not restored: its cluster's namespace is gone"
                    ));
                }
                result => drop(result.map_err(Error::hub(format!("cannot restore {feed}")))?),
            }
        }
        if self.content["feeds"] == self.live_content["feeds"] {
            return Ok(self.subscription.clone());
        }
        let desired = DesiredObject {
            resource: SUBSCRIPTIONS,
            namespace: Some(meta::namespace(self.subscription).to_owned()),
            object: self.subscription.clone(),
            crd: None,
        };
        let feeds = json!({"spec": {"feeds": self.content["feeds"]}});
        let patched = apply::patch(&hub.client, &desired, Patch::Merge, &feeds, dry_run).await;
        let key = meta::namespaced_name(self.subscription);
        patched.map_err(Error::hub(format!(
            "cannot restore the feeds of Subscription {key}"
        )))
    }
}

/// Returns the merge patch from one normalized template to another. It removes labels and annotations one by one, never
/// the whole map, which also holds those of the controllers.
fn restore_patch(mut live: Value, desired: &Value) -> Value {
    let mut desired = desired.clone();
    for object in [&mut live, &mut desired] {
        meta::ensure_labels(object);
        meta::ensure_annotations(object);
    }
    merge_diff(&live, &desired)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deployment(name: &str, image: &str) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"namespace": "shop", "name": name},
            "spec": {"template": {"spec": {"containers": [{"image": image}]}}}})
    }

    #[test]
    fn reads_the_first_stored_format() {
        let secret = json!({"data": {"content": "H4sIAAAAAAACA6tWSktNTSlWsoquVsrOzEtRslLyS8xNLS5ITE5Vqo3VUSpJzS3ISSxJhShJVLIyrI2tBQAaJGfwNgAAAA=="}});
        let content = json!({"feeds": [{"kind": "Namespace"}], "templates": [{"a": 1}]});
        assert_eq!(decode(&secret), Some(content.clone()));
        let with = |field: &str, value: Value| {
            let mut modified = content.clone();
            modified[field] = value;
            modified
        };
        let first = Revision { number: 1, secret };
        assert!(
            first.matches(&with("overrides", json!([{"b": 2}]))),
            "a revision without overrides matches any"
        );
        assert!(!first.matches(&with("templates", json!([]))));
        assert_eq!(decode(&json!({"data": {KEY: encode(&content)}})), Some(content));
        assert_eq!(decode(&json!({"data": {KEY: "eA=="}})), None);
    }

    #[test]
    fn an_undo_resumes_an_interrupted_undo_and_reverts_an_interrupted_apply() {
        let content = |n: u64| json!({"feeds": [], "templates": [], "overrides": [n]});
        let revision = |number| Revision {
            number,
            secret: json!({"data": {KEY: encode(&content(number))}}),
        };
        let all = [1, 2, 3].map(revision);
        let mut subscription = json!({"metadata": {"uid": "u"}});
        assert_eq!(previous(&all, &subscription, &content(3)).unwrap().number, 2);
        for (command, live_content, expected) in
            [(undo_command(&subscription, 1), 9, 1), ("apply-0".into(), 3, 3)]
        {
            let set = api::change_set::hold(&command, "u");
            meta::set_annotation(&mut subscription, api::annotations::CHANGE_SET, &set);
            assert_eq!(
                previous(&all, &subscription, &content(live_content))
                    .unwrap()
                    .number,
                expected
            );
        }
    }

    fn summaries(before: &Value, after: &Value) -> Vec<String> {
        changes(before, after).iter().map(ObjectChange::summary).collect()
    }

    #[test]
    fn lists_the_changes_of_a_revision() {
        let before =
            json!({"templates": [deployment("a", "x:1"), deployment("b", "x:1"), deployment("c", "x:1")]});
        let after =
            json!({"templates": [deployment("a", "x:1"), deployment("b", "x:2"), deployment("d", "y")]});
        assert_eq!(
            summaries(&before, &after),
            [
                "changed Deployment shop/b (x:2)",
                "added Deployment shop/d (y)",
                "removed Deployment shop/c"
            ]
        );
    }

    #[test]
    fn an_image_is_named_only_if_it_changed() {
        let (old, mut new) = (deployment("a", "x:1"), deployment("a", "x:1"));
        new["spec"]["replicas"] = json!(2);
        assert_eq!(
            summaries(&json!({"templates": [old]}), &json!({"templates": [new]})),
            ["changed Deployment shop/a"]
        );
    }

    #[test]
    fn controller_metadata_of_a_chart_is_neither_stored_nor_removed() {
        let chart = |labels: Value, version: &str| {
            json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "spec": {"version": version},
                "metadata": {"name": "db", "uid": version, "finalizers": ["f"], "labels": labels}, "status": {}})
        };
        let uid = "20fa46fc-d1d6-4080-b27e-bc6790b47feb";
        let old = normalize(chart(json!({uid: "Base"}), "1"));
        assert_eq!(old["metadata"], json!({"name": "db"}));
        let live = normalize(chart(json!({uid: "Subscription", "a": "b"}), "2"));
        assert_eq!(
            restore_patch(live, &old),
            json!({"metadata": {"labels": {"a": null}}, "spec": {"version": "1"}})
        );
    }
}
