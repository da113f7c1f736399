//! The revision history of a Subscription that `apply --subscription` manages, and rolling back to an earlier revision.
//!
//! A revision is the Subscription's feeds with their templates, and the overrides that [came with it](applied). As Helm
//! does, each is kept in a Secret, here one that the Subscription owns.
//! A Rollout keeps its own versions and does not use these.

use std::io::{Read as _, Write};

use api::annotations::FEED_PROTECTION;
use api::apps::{HELM_CHARTS, SUBSCRIPTIONS};
use api::change_set::held_by;
use api::feed::Feed;
use api::kubernetes::SECRETS;
use distribution::chart;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use futures::{StreamExt as _, TryStreamExt as _};
use jiff::Timestamp;
use kubeio::{DeleteOptions, ListOptions, Patch};
use machinery::json::items;
use machinery::meta;
use machinery::patch::merge_diff;
use runtime::Chain;
use serde_json::{Value, json};

use crate::applied::{self, has, is_override};
use crate::hold::{self, Hold, Intent};
use crate::losses::Losses;
use crate::output::{print_objects, print_table};
use crate::resolve::Served;
use crate::wanted::Wanted;
use crate::{Confirm, Error, Format, Hub, SubscriptionName, Trial, apply};

/// The type of the Secrets, which names the format: gzipped JSON with `feeds`, `templates` and `overrides` under
/// [`KEY`]. Revisions of earlier releases have no `overrides`, and say nothing about them.
const SECRET_TYPE: &str = "apps.tombolo.io/history.v1";
const KEY: &str = "content";
/// Labels of the Secrets: the Subscription's UID, and the number of the revision.
const OWNER: &str = "apps.tombolo.io/history-of";
const NUMBER: &str = "apps.tombolo.io/history-revision";
/// Annotation of a revision that a rollback made: the number of the one that it restored.
const RESTORED: &str = "apps.tombolo.io/history-restored";
/// Annotation of a revision: its [`resolutions`]. They arrive after the apply, so the next command notes them.
const RESOLVED: &str = "apps.tombolo.io/history-resolved";
/// How many revisions are kept.
const KEPT: usize = 10;
/// The largest revision before compression, in bytes.
const MAX_CONTENT: u64 = 256 << 20;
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

    fn holds(&self, content: &Value) -> bool {
        let is_same = |own: &Value, field: &str| own.get(field).is_none_or(|it| *it == content[field]);
        decode(&self.secret).is_some_and(|own| {
            ["feeds", "templates", "overrides"]
                .iter()
                .all(|it| is_same(&own, it))
        })
    }
}

fn encode(content: &Value) -> String {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let written = encoder.write_all(content.to_string().as_bytes());
    api::secret::encode(
        written
            .and_then(|()| encoder.finish())
            .expect("writing to memory does not fail"),
    )
}

fn decode(secret: &Value) -> Option<Value> {
    let (packed, mut text) = (api::secret::bytes(secret, KEY)?, String::new());
    GzDecoder::new(&packed[..])
        .take(MAX_CONTENT)
        .read_to_string(&mut text)
        .ok()?;
    serde_json::from_str(&text).ok()
}

/// Oldest first.
async fn revisions(hub: &Hub, subscription: &Value) -> Result<Vec<Revision>, Error> {
    let own = ListOptions::labels(format!("{OWNER}={}", meta::uid(subscription)));
    let listed = hub
        .client
        .list_all(&SECRETS, Some(meta::namespace(subscription)), &own)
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

/// A template or override without what servers and controllers add to it.
fn stored(mut template: Value) -> Value {
    let feed = Feed::from_object(&template);
    let is_own = feed.is_chart() || is_override(&feed);
    let overridden = template["spec"]["feed"]["kind"].clone();
    let metadata = meta::ensure_metadata(&mut template);
    metadata.retain(|field, _| match &**field {
        "name" | "namespace" | "labels" | "annotations" => true,
        "finalizers" | "ownerReferences" => !is_own,
        _ => false,
    });
    if let Some(Value::Object(labels)) = metadata.get_mut("labels") {
        labels.retain(|key, value| !distribution::labels::names_a_user(key, value));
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

/// An object as a revision has it. An override that is being deleted has no effect any more.
async fn template(hub: &Hub, served: &Served, feed: Feed) -> Result<Option<Value>, Error> {
    let found = applied::get(hub, served, &feed).await?;
    Ok(found
        .filter(|it| !(is_override(&feed) && meta::is_deleting(it)))
        .map(stored))
}

async fn templates(hub: &Hub, served: &Served, feeds: Vec<Feed>) -> Result<Vec<Value>, Error> {
    let reads: Vec<_> = feeds
        .into_iter()
        .map(|feed| template(hub, served, feed))
        .collect();
    let found: Vec<Option<Value>> = futures::stream::iter(reads)
        .buffered(CONCURRENCY)
        .try_collect()
        .await?;
    Ok(found.into_iter().flatten().collect())
}

/// What a Subscription delivers now.
async fn current(hub: &Hub, served: &Served, subscription: &Value) -> Result<Value, Error> {
    let mut overrides = applied::of(subscription);
    overrides.retain(is_override);
    overrides.sort();
    let overrides = templates(hub, served, overrides).await?;
    let templates = templates(hub, served, Feed::all_from_spec(subscription)).await?;
    Ok(json!({"feeds": subscription["spec"]["feeds"], "templates": templates, "overrides": overrides}))
}

/// The outlines of a Subscription's HelmCharts that say what version ranges have resolved to.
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
        if api::chart_version::resolved(&it).is_some() || it["status"]["overrideVersions"].is_object() {
            charts.push(json!({
                "feed": feed.to_value(), "metadata": {"generation": meta::generation(&it)}, "status": it["status"],
                "spec": {"repo": it["spec"]["repo"], "version": it["spec"]["version"]},
            }));
        }
    }
    Ok(charts.into())
}

/// A HelmChart or an override, with exact versions in place of its ranges.
fn pinned(object: &Value, resolutions: &Value) -> Value {
    let (own, mut object) = (Feed::from_object(object), object.clone());
    let feed = if is_override(&own) {
        Feed::from_value(&object["spec"]["feed"])
    } else {
        own.clone()
    };
    match items(resolutions).find(|it| Feed::from_value(&it["feed"]).is_same(&feed)) {
        Some(resolved) if is_override(&own) => object = chart::pin_ranges(&object, resolved),
        Some(resolved) => {
            if let Some(version) = api::chart_version::resolved(resolved) {
                object["spec"]["version"] = json!(version);
            }
        }
        None => {}
    }
    object
}

/// Pins the ranges of a revision to what ran `then`, since they may resolve to the bad version by now. An object that
/// needs no write keeps its range.
fn pin(content: &mut Value, then: &Value, present: &Value, now: &Value) {
    for field in ["templates", "overrides"] {
        for object in content[field].as_array_mut().into_iter().flatten() {
            let exact = pinned(object, then);
            if find(present, object) != Some(object) || pinned(object, now) != exact {
                *object = exact;
            }
        }
    }
}

/// The overrides and templates of a revision.
fn objects(content: &Value) -> impl Iterator<Item = &Value> {
    items(&content["overrides"]).chain(items(&content["templates"]))
}

fn find<'a>(content: &'a Value, object: &Value) -> Option<&'a Value> {
    let feed = Feed::from_object(object);
    objects(content).find(|it| meta::name(it) == feed.name && Feed::from_object(it).is_same(&feed))
}

/// Adds what a Subscription delivers now to its revisions, unless that is the newest one, and deletes the oldest.
async fn append(
    hub: &Hub,
    subscription: &Value,
    content: &Value,
    restored: Option<u64>,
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
    if let Some(restored) = restored {
        meta::set_annotation(&mut secret, RESTORED, &restored.to_string());
    }
    if let Some(resolved) = &resolved {
        meta::set_annotation(&mut secret, RESOLVED, resolved);
    }
    let created = hub.client.create(&SECRETS, Some(namespace), &secret).await;
    let secret = created.map_err(Error::hub(format!("cannot store revision {number}")))?;
    all.push(Revision { number, secret });
    for old in &all[..all.len().saturating_sub(KEPT)] {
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

/// The Subscriptions whose history an `apply` extends: the one that it names, and those with a history that use its objects.
#[derive(Default)]
pub(crate) struct Recorder(Vec<(String, String)>);

impl Recorder {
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
            let overrides = applied::of(subscription).into_iter().filter(is_override);
            let mut own = overrides.chain(Feed::all_from_spec(subscription));
            // Whoever may not list Secrets may still apply.
            if own.any(|it| has(objects, &it))
                && !names.contains(&key)
                && revisions(hub, subscription).await.is_ok_and(|it| !it.is_empty())
            {
                names.push(key);
            }
        }
        let recorder = Self(names);
        recorder.record(hub).await;
        recorder
    }

    /// Records the present state, unless it is half written. A failure is a warning: the apply itself is not affected.
    pub(crate) async fn record(&self, hub: &Hub) {
        for (namespace, name) in &self.0 {
            let recorded = async {
                let Some(subscription) = get(hub, namespace, name)
                    .await?
                    .filter(|it| !meta::is_deleting(it) && held_by(it).is_none())
                else {
                    return Ok(());
                };
                let mut all = revisions(hub, &subscription).await?;
                let content = current(hub, &hub.discover().await?, &subscription).await?;
                append(hub, &subscription, &content, None, &mut all).await
            };
            if let Err(error) = recorded.await {
                hub.warn(&format!(
                    "`tombolo rollout undo` will not know this revision of Subscription {namespace}/{name}: {}",
                    Chain(&error)
                ));
            }
        }
    }
}

/// Whether a rollback is worth suggesting: there is a revision before the present state, and that state is not itself the
/// result of a rollback, which another would revert.
pub(crate) async fn can_undo(hub: &Hub, subscription: &Value) -> Result<bool, Error> {
    Ok(match &revisions(hub, subscription).await?[..] {
        [] => false,
        [_, .., newest] if newest.restored().is_none() => true,
        [.., newest] => !newest.holds(&current(hub, &hub.discover().await?, subscription).await?),
    })
}

/// The revision that [`undo`] would restore, unless the present state is itself the result of a rollback.
///
/// # Errors
/// [`Error`] if the history or the templates cannot be read.
pub async fn undo_target(hub: &Hub, subscription: &Value) -> Result<Option<u64>, Error> {
    let all = revisions(hub, subscription).await?;
    let Some(newest) = all.last() else {
        return Ok(None);
    };
    let present = current(hub, &hub.discover().await?, subscription).await?;
    let is_rollback =
        held_by(subscription).is_none() && newest.restored().is_some() && newest.holds(&present);
    Ok(previous(&all, subscription, &present)
        .filter(|_| !is_rollback)
        .map(|it| it.number))
}

/// The revision that an undo restores by default. An interrupted undo is resumed, and any other interrupted command is
/// taken back.
fn previous<'a>(all: &'a [Revision], subscription: &Value, present: &Value) -> Option<&'a Revision> {
    let Some(command) = held_by(subscription) else {
        return all.iter().rev().find(|it| !it.holds(present));
    };
    let resumed = all
        .iter()
        .find(|it| undo_command(subscription, it.number) == command);
    resumed.or(all.last())
}

fn undo_command(subscription: &Value, number: u64) -> String {
    hold::command(
        "undo",
        [format!("{} {number}", meta::uid(subscription))].into_iter(),
    )
}

fn no_history(subscription: &Value) -> Error {
    Error::Missing(format!(
        "Subscription {}/{} has no revision history, which only `tombolo apply --subscription` starts. To roll back what \
         kubectl delivered, apply the previous files again; for a Helm release, run `helm rollback RELEASE -n NAMESPACE`. \
         Use the kubeconfig that you delivered with",
        meta::namespace(subscription),
        meta::name(subscription)
    ))
}

/// What one revision changes of another, such as `changed Deployment shop/web (nginx:1.29)`.
fn changes(before: &Value, after: &Value) -> Vec<String> {
    fn images(template: &Value) -> Vec<&str> {
        let containers = items(&template["spec"]["template"]["spec"]["containers"]);
        containers.filter_map(|it| it["image"].as_str()).collect()
    }
    let mut changes = Vec::new();
    for template in objects(after) {
        let old = find(before, template);
        let verb = match old {
            None => "added",
            Some(old) if old != template => "changed",
            Some(_) => continue,
        };
        let (old_images, images) = (old.map(images).unwrap_or_default(), images(template));
        let images = if images.is_empty() || images == old_images {
            String::new()
        } else {
            format!(" ({})", images.join(", "))
        };
        changes.push(format!("{verb} {}{images}", Feed::from_object(template)));
    }
    let removed = objects(before).filter(|it| find(after, it).is_none());
    changes.extend(removed.map(|it| format!("removed {}", Feed::from_object(it))));
    changes
}

/// Prints the revisions of a Subscription.
pub(crate) async fn print(
    hub: &Hub,
    subscription: &Value,
    format: &Format,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let all = revisions(hub, subscription).await?;
    if all.is_empty() {
        return Err(no_history(subscription));
    }
    let (mut before, mut rows, mut documents) = (Value::Null, Vec::new(), Vec::new());
    for revision in &all {
        let (content, created) = (revision.content()?, meta::creation_timestamp(&revision.secret));
        let mut changes = changes(&before, &content);
        documents
            .push(json!({"revision": revision.number, "creationTimestamp": created, "changes": changes, "restored": revision.restored()}));
        // Those with images say most.
        changes.sort_by_key(|it| !it.ends_with(')'));
        if *format != Format::Wide && changes.len() > 3 {
            let more = changes.split_off(2).len();
            changes.push(format!("{more} more"));
        }
        changes.splice(..0, revision.restored().map(|it| format!("rollback to {it}")));
        rows.push(vec![
            revision.number.to_string(),
            machinery::table::age(created, now),
            changes.join(", "),
        ]);
        before = content;
    }
    if !matches!(format, Format::Table | Format::Wide) {
        return print_objects(out, format, documents, false);
    }
    print_table(out, &["REVISION", "AGE", "CHANGES"].map(str::to_owned), &rows)
}

/// Restores the templates, overrides and feeds of a revision, by default the one before the present state, as a new revision.
///
/// # Errors
/// [`Error`] if there is no such revision, or the hub refuses a write.
pub async fn undo(
    hub: &Hub,
    subscription: &Value,
    to: Option<u64>,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    undo_confirmed(hub, subscription, to, Confirm::Skip, out).await
}

/// [`undo`], which asks first if it would delete data.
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
        return Err(no_history(subscription));
    };
    let served = hub.discover().await?;
    let present = current(hub, &served, subscription).await?;
    let (target, wanted) = match to {
        Some(number) => (
            all.iter().find(|it| it.number == number),
            format!("revision {number}"),
        ),
        None => (
            previous(&all, subscription, &present),
            "earlier revision".to_owned(),
        ),
    };
    let target = target.ok_or_else(|| {
        let (oldest, newest) = (oldest.number, newest.number);
        let kept = if oldest == newest {
            format!("only revision {oldest}")
        } else {
            format!("revisions {oldest} to {newest}")
        };
        Error::Missing(format!(
            "Subscription {namespace}/{name} has no {wanted}: its history holds {kept}"
        ))
    })?;
    let (number, mut content) = (target.number, target.content()?);
    if !content["overrides"].is_array() {
        if present["overrides"] != json!([]) {
            hub.warn(&format!(
                "revision {number} was stored without overrides: they stay as they are"
            ));
        }
        content = json!({"feeds": content["feeds"], "templates": content["templates"], "overrides": present["overrides"]});
    }
    let then = meta::annotation(&target.secret, RESOLVED).and_then(|it| serde_json::from_str(it).ok());
    pin(
        &mut content,
        &then.unwrap_or_default(),
        &present,
        &resolutions(hub, subscription).await?,
    );
    let rollback = Rollback {
        hub,
        served: &served,
        subscription,
        present: &present,
        content: &content,
    };
    let after = rollback.run(number, confirm, &mut all).await?;
    let restored = current(hub, &served, &after).await?;
    if let Err(error) = append(hub, subscription, &restored, Some(number), &mut all).await {
        hub.warn(&format!(
            "the rollback is not recorded in the history: {}",
            Chain(&error)
        ));
    }
    for change in changes(&present, &restored) {
        writeln!(out, "{}", crate::output::plain(&change))?;
    }
    Ok(writeln!(
        out,
        "subscription.{}/{name} rolled back to revision {number}",
        SUBSCRIPTIONS.group
    )?)
}

/// The way from a Subscription's `present` state to the `content` of a revision.
struct Rollback<'a> {
    hub: &'a Hub,
    served: &'a Served,
    subscription: &'a Value,
    present: &'a Value,
    content: &'a Value,
}

impl Rollback<'_> {
    /// Tries every write, then makes them under a hold. Returns the Subscription as it is afterwards.
    async fn run(
        &self,
        number: u64,
        confirm: Confirm,
        revisions: &mut Vec<Revision>,
    ) -> Result<Value, Error> {
        let Self {
            hub,
            subscription,
            present,
            content,
            ..
        } = *self;
        let name: SubscriptionName = applied::qualified(subscription).parse()?;
        let all = applied::subscriptions(hub, Some(&name)).await?;
        let wanted: Vec<Feed> = objects(content).map(Feed::from_object).collect();
        let dropped = applied::dropped_overrides(subscription, &wanted);
        let pruned = applied::exclusive(hub, &all, subscription, &dropped, &wanted).await?;
        hold::prune(hub, &pruned, Trial::Server).await?;
        let after = self.restore(Trial::Server).await?;
        let changed = objects(content).filter(|it| find(present, it) != Some(it));
        let changed: Vec<&Value> = changed
            .chain((after["spec"] != subscription["spec"]).then_some(&after))
            .collect();
        let mut losses = Losses::new(&all);
        for object in &changed {
            losses.write(find(present, object), object);
        }
        losses.confirm(hub, confirm).await?;
        if held_by(subscription).is_none()
            && let Err(error) = append(hub, subscription, present, None, revisions).await
        {
            hub.warn(&format!(
                "the state before the rollback is not kept: {}",
                Chain(&error)
            ));
        }
        let overrides: Vec<Feed> = wanted.into_iter().filter(is_override).collect();
        let owner = hold::list_applied(hub, subscription, &overrides, &[]).await?;
        let intent = Intent {
            command: undo_command(subscription, number),
            changes: changed.into_iter().chain(pruned.iter().map(|it| &it.1)).collect(),
            owner: Some(&owner),
            is_whole: true,
            exempt: Vec::new(),
        };
        let hold = Hold::begin(hub, &all, &intent).await?;
        let writes = async {
            hold::prune(hub, &pruned, Trial::No).await?;
            self.restore(Trial::No).await.map(drop)
        };
        hold.end(hub, writes.await).await?;
        let mut after = hold::list_applied(hub, &owner, &[], &dropped).await?;
        after["spec"]["feeds"] = content["feeds"].clone();
        Ok(after)
    }

    /// Writes the objects and then the feeds. Returns the Subscription.
    async fn restore(&self, trial: Trial) -> Result<Value, Error> {
        let hub = self.hub;
        for object in objects(self.content) {
            let feed = Feed::from_object(object);
            let target = applied::locate(self.served, &feed)?;
            // The history is a Secret that others may be able to write: it must not make us write any other kind.
            if !applied::is_template(&target.resource) && !is_override(&feed) {
                return Err(Error::Missing(format!(
                    "the revision is corrupt: {feed} is not a template"
                )));
            }
            let wanted = Wanted {
                resource: target.resource,
                namespace: target.namespace,
                object: object.clone(),
                crd: None,
            };
            let written = match wanted.live(hub).await?.map(stored) {
                Some(live) if live == *object => continue,
                Some(live) => {
                    apply::patch(&hub.client, &wanted, Patch::Merge, &patch(live, object), trial).await
                }
                None => apply::post(&hub.client, &wanted, object, trial).await,
            };
            match written {
                Err(error) if error.is_not_found() && is_override(&feed) => {
                    hub.warn(&format!(
                        "{feed} is not restored: its cluster's namespace is gone"
                    ));
                }
                written => drop(written.map_err(Error::hub(format!("cannot restore {feed}")))?),
            }
        }
        if self.content["feeds"] == self.present["feeds"] {
            return Ok(self.subscription.clone());
        }
        let wanted = Wanted {
            resource: SUBSCRIPTIONS,
            namespace: Some(meta::namespace(self.subscription).to_owned()),
            object: self.subscription.clone(),
            crd: None,
        };
        let feeds = json!({"spec": {"feeds": self.content["feeds"]}});
        let patched = apply::patch(&hub.client, &wanted, Patch::Merge, &feeds, trial).await;
        let key = applied::qualified(self.subscription);
        patched.map_err(Error::hub(format!(
            "cannot restore the feeds of Subscription {key}"
        )))
    }
}

/// The merge patch from one stored template to another. It removes labels and annotations one by one, never their whole
/// map, which also holds those of the controllers.
fn patch(mut live: Value, wanted: &Value) -> Value {
    let mut wanted = wanted.clone();
    for object in [&mut live, &mut wanted] {
        meta::ensure_labels(object);
        meta::ensure_annotations(object);
    }
    merge_diff(&live, &wanted)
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
            let mut present = content.clone();
            present[field] = value;
            present
        };
        let first = Revision { number: 1, secret };
        assert!(
            first.holds(&with("overrides", json!([{"b": 2}]))),
            "it says nothing about overrides"
        );
        assert!(!first.holds(&with("templates", json!([]))));
        assert_eq!(decode(&json!({"data": {KEY: encode(&content)}})), Some(content));
        assert_eq!(decode(&json!({"data": {KEY: "eA=="}})), None);
    }

    #[test]
    fn an_undo_resumes_an_interrupted_undo_and_takes_back_an_interrupted_apply() {
        let content = |n: u64| json!({"feeds": [], "templates": [], "overrides": [n]});
        let revision = |number| Revision {
            number,
            secret: json!({"data": {KEY: encode(&content(number))}}),
        };
        let all = [1, 2, 3].map(revision);
        let mut subscription = json!({"metadata": {"uid": "u"}});
        assert_eq!(previous(&all, &subscription, &content(3)).unwrap().number, 2);
        for (command, present, expected) in [(undo_command(&subscription, 1), 9, 1), ("apply-0".into(), 3, 3)]
        {
            let set = api::change_set::hold(&command, "u");
            meta::set_annotation(&mut subscription, api::annotations::CHANGE_SET, &set);
            assert_eq!(
                previous(&all, &subscription, &content(present)).unwrap().number,
                expected
            );
        }
    }

    #[test]
    fn names_what_a_revision_changes() {
        let before =
            json!({"templates": [deployment("a", "x:1"), deployment("b", "x:1"), deployment("c", "x:1")]});
        let after =
            json!({"templates": [deployment("a", "x:1"), deployment("b", "x:2"), deployment("d", "y")]});
        assert_eq!(
            changes(&before, &after),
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
            changes(&json!({"templates": [old]}), &json!({"templates": [new]})),
            ["changed Deployment shop/a"]
        );
    }

    #[test]
    fn what_controllers_add_to_a_chart_is_neither_stored_nor_removed() {
        let chart = |labels: Value, version: &str| {
            json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "spec": {"version": version},
                "metadata": {"name": "db", "uid": version, "finalizers": ["f"], "labels": labels}, "status": {}})
        };
        let user = "20fa46fc-d1d6-4080-b27e-bc6790b47feb";
        let old = stored(chart(json!({user: "Base"}), "1"));
        assert_eq!(old["metadata"], json!({"name": "db"}));
        let live = stored(chart(json!({user: "Subscription", "a": "b"}), "2"));
        assert_eq!(
            patch(live, &old),
            json!({"metadata": {"labels": {"a": null}}, "spec": {"version": "1"}})
        );
    }
}
