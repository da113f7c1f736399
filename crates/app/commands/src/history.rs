//! The revision history of a Subscription that `apply --subscription` manages, and rolling back to an earlier revision.
//!
//! A revision is the Subscription's feeds with their templates. As Helm does, each is kept in a Secret, here one that the
//! Subscription owns. A Rollout keeps its own versions and does not use these.

use std::io::{Read as _, Write};

use api::annotations::FEED_PROTECTION;
use api::apps::SUBSCRIPTIONS;
use api::feed::Feed;
use api::kubernetes::SECRETS;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use futures::{StreamExt as _, TryStreamExt as _};
use jiff::Timestamp;
use kubeio::{DeleteOptions, ListOptions, Patch};
use machinery::json::{items, list};
use machinery::patch::merge_diff;
use machinery::{ApiResource, meta};
use runtime::Chain;
use serde_json::{Value, json};

use crate::output::{print_objects, print_table};
use crate::resolve::{Served, by_kind};
use crate::{Error, Format, Hub, SubscriptionName};

/// The type of the Secrets, which names the format: gzipped JSON with `feeds` and `templates` under [`KEY`].
const SECRET_TYPE: &str = "apps.tombolo.io/history.v1";
const KEY: &str = "content";
/// Labels of the Secrets: the Subscription's UID, and the number of the revision.
const OWNER: &str = "apps.tombolo.io/history-of";
const NUMBER: &str = "apps.tombolo.io/history-revision";
/// Annotation of a revision that a rollback made: the number of the one that it restored.
const RESTORED: &str = "apps.tombolo.io/history-restored";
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
        decode(&self.secret).as_ref() == Some(content)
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

/// A template without what servers and controllers add to it.
fn stored(mut template: Value) -> Value {
    let is_chart = Feed::of_object(&template).is_chart();
    let metadata = meta::ensure_metadata(&mut template);
    metadata.retain(|field, _| match &**field {
        "name" | "namespace" | "labels" | "annotations" => true,
        "finalizers" | "ownerReferences" => !is_chart,
        _ => false,
    });
    if let Some(Value::Object(labels)) = metadata.get_mut("labels") {
        labels.retain(|key, value| !distribution::labels::names_a_user(key, value));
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

/// Where the template of a feed is.
fn locate<'a>(served: &Served, feed: &'a Feed) -> Result<(ApiResource, Option<&'a str>), Error> {
    let resource = by_kind(served, &meta::gvk(&feed.to_value()))?;
    let namespace = resource.namespaced.then_some(&*feed.namespace);
    Ok((resource, namespace))
}

async fn template(hub: &Hub, served: &Served, feed: Feed) -> Result<Option<Value>, Error> {
    let (resource, namespace) = locate(served, &feed)?;
    let found = hub.client.get_opt(&resource, namespace, &feed.name).await;
    Ok(found
        .map_err(Error::hub(format!("cannot get {feed}")))?
        .map(stored))
}

/// What a Subscription delivers now.
async fn current(hub: &Hub, served: &Served, subscription: &Value) -> Result<Value, Error> {
    let reads: Vec<_> = Feed::all_of(subscription)
        .into_iter()
        .map(|feed| template(hub, served, feed))
        .collect();
    let templates: Vec<Option<Value>> = futures::stream::iter(reads)
        .buffered(CONCURRENCY)
        .try_collect()
        .await?;
    let templates: Vec<Value> = templates.into_iter().flatten().collect();
    Ok(json!({"feeds": subscription["spec"]["feeds"], "templates": templates}))
}

/// Adds what a Subscription delivers now to its revisions, unless that is the newest one, and deletes the oldest.
async fn append(
    hub: &Hub,
    subscription: &Value,
    content: &Value,
    restored: Option<u64>,
    all: &mut Vec<Revision>,
) -> Result<(), Error> {
    if all.last().is_some_and(|it| it.holds(content)) {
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
    pub(crate) async fn start(hub: &Hub, named: Option<&SubscriptionName>, feeds: &[Feed]) -> Self {
        let mut names = Vec::from_iter(named.map(|it| (it.namespace.clone(), it.name.clone())));
        // Whoever may not list Subscriptions or Secrets may still apply.
        let all = hub
            .client
            .list_all(&SUBSCRIPTIONS, None, &ListOptions::default())
            .await;
        for subscription in all.map(|it| it.items).unwrap_or_default() {
            let key = (
                meta::namespace(&subscription).to_owned(),
                meta::name(&subscription).to_owned(),
            );
            let uses = Feed::all_of(&subscription)
                .iter()
                .any(|own| feeds.iter().any(|it| it.is_same(own)));
            if uses
                && !names.contains(&key)
                && revisions(hub, &subscription).await.is_ok_and(|it| !it.is_empty())
            {
                names.push(key);
            }
        }
        let recorder = Self(names);
        recorder.record(hub).await;
        recorder
    }

    /// Records the present state. A failure is a warning: the apply itself is not affected.
    pub(crate) async fn record(&self, hub: &Hub) {
        for (namespace, name) in &self.0 {
            let recorded = async {
                let Some(subscription) = get(hub, namespace, name)
                    .await?
                    .filter(|it| !meta::is_deleting(it))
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
    let is_rollback = newest.restored().is_some() && newest.holds(&present);
    let target = all.iter().rev().find(|it| !is_rollback && !it.holds(&present));
    Ok(target.map(|it| it.number))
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
    fn find<'a>(content: &'a Value, template: &Value) -> Option<&'a Value> {
        items(&content["templates"]).find(|it| Feed::of_object(it).is_same(&Feed::of_object(template)))
    }
    fn images(template: &Value) -> Vec<&str> {
        let containers = items(&template["spec"]["template"]["spec"]["containers"]);
        containers.filter_map(|it| it["image"].as_str()).collect()
    }
    let mut changes = Vec::new();
    for template in items(&after["templates"]) {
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
        changes.push(format!("{verb} {}{images}", Feed::of_object(template)));
    }
    let removed = items(&before["templates"]).filter(|it| find(after, it).is_none());
    changes.extend(removed.map(|it| format!("removed {}", Feed::of_object(it))));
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

/// Restores the templates and feeds of a revision, by default the one before the present state, as a new revision.
///
/// # Errors
/// [`Error`] if there is no such revision, or the hub refuses a write.
pub async fn undo(
    hub: &Hub,
    subscription: &Value,
    to: Option<u64>,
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
            all.iter().rev().find(|it| !it.holds(&present)),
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
    let (number, content) = (target.number, target.content()?);
    // Every write is validated before the first is made.
    restore(hub, &served, &content, Mode::DryRun).await?;
    if let Err(error) = append(hub, subscription, &present, None, &mut all).await {
        hub.warn(&format!(
            "the state before the rollback is not kept: {}",
            Chain(&error)
        ));
    }
    restore(hub, &served, &content, Mode::Write).await?;
    if content["feeds"] != present["feeds"] {
        let patch = json!({"spec": {"feeds": content["feeds"]}});
        let patched = hub
            .client
            .patch(&SUBSCRIPTIONS, Some(namespace), name, None, Patch::Merge, &patch)
            .await;
        patched.map_err(Error::hub(format!(
            "cannot restore the feeds of Subscription {namespace}/{name}"
        )))?;
    }
    if let Err(error) = append(hub, subscription, &content, Some(number), &mut all).await {
        hub.warn(&format!(
            "the rollback is not recorded in the history: {}",
            Chain(&error)
        ));
    }
    for change in changes(&present, &content) {
        writeln!(out, "{}", crate::output::plain(&change))?;
    }
    Ok(writeln!(
        out,
        "subscription.{}/{name} rolled back to revision {number}",
        SUBSCRIPTIONS.group
    )?)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    DryRun,
    Write,
}

async fn restore(hub: &Hub, served: &Served, content: &Value, mode: Mode) -> Result<(), Error> {
    for wanted in list(&content["templates"]) {
        let feed = Feed::of_object(wanted);
        let (resource, namespace) = locate(served, &feed)?;
        // The history is a Secret that others may be able to write: it must not make us write anything but templates.
        if resource.group != crate::resolve::SHADOW && !feed.is_chart() {
            return Err(Error::Missing(format!(
                "the revision is corrupt: {feed} is not a template"
            )));
        }
        let (client, name) = (&hub.client, &feed.name);
        let written = match (template(hub, served, feed.clone()).await?, mode) {
            (Some(live), _) if live == *wanted => continue,
            (None, Mode::DryRun) => client.try_create(&resource, namespace, wanted).await,
            (None, Mode::Write) => client.create(&resource, namespace, wanted).await,
            (Some(live), Mode::DryRun) => {
                client
                    .try_patch(&resource, namespace, name, Patch::Merge, &patch(live, wanted))
                    .await
            }
            (Some(live), Mode::Write) => {
                client
                    .patch(
                        &resource,
                        namespace,
                        name,
                        None,
                        Patch::Merge,
                        &patch(live, wanted),
                    )
                    .await
            }
        };
        written.map_err(Error::hub(format!("cannot restore {feed}")))?;
    }
    Ok(())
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
        assert_eq!(decode(&json!({"data": {KEY: encode(&content)}})), Some(content));
        assert_eq!(decode(&json!({"data": {KEY: "eA=="}})), None);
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
