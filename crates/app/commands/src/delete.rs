//! `delete`: checks every deletion, makes them, and waits until the objects are gone.

use std::io::Write;
use std::time::Duration;

use api::annotations::{FEED_PROTECTION, KEEP};
use api::apps::{MANIFESTS, SUBSCRIPTIONS};
use api::clusters::MANAGED_CLUSTERS;
use api::feed::Feed;
use api::finalizers;
use api::proxies::DEMAND_FEATURE;
use distribution::sync;
use kubeio::{DeleteOptions, DryRun, ListOptions};
use machinery::json::list;
use machinery::meta;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::applied::{self, feed_of, has, qualified};
use crate::confirm::holds_data;
use crate::error::Failures;
use crate::hold::{self, Hold, Intent};
use crate::losses::{Losses, is_kept};
use crate::output::plain;
use crate::resolve::{Named, SHADOW, Served};
use crate::wanted::resolve;
use crate::{Confirm, Error, Hub, Selection, Source, SubscriptionName, kept};

/// The pause between two checks of what is left starts at the first and doubles up to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(25), Duration::from_secs(1));
/// A wait that ends sooner needs no explanation.
const QUIET: Duration = Duration::from_secs(1);

/// Whether something is done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Trial {
    /// It is.
    #[default]
    No,
    /// It is only said what would be done (`--dry-run=client`).
    Client,
    /// The hub tries it, and changes nothing (`--dry-run=server`).
    Server,
}

impl Trial {
    /// What follows each line of output, as with kubectl.
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Self::No => "",
            Self::Client => " (dry run)",
            Self::Server => " (server dry run)",
        }
    }
}

/// What becomes of a deleted Subscription's objects in the member clusters (`--cascade`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Cascade {
    /// They are deleted.
    #[default]
    Background,
    /// They are released, and keep running.
    Orphan,
}

/// How objects are deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Deletion {
    /// What is not there is no error.
    pub ignore_not_found: bool,
    /// Whether they are deleted, or it is only tried.
    pub trial: Trial,
    /// How long to wait until they are gone; `None` does not wait.
    pub wait: Option<Duration>,
    /// `--cascade`.
    pub cascade: Cascade,
    /// `--yes`.
    pub confirm: Confirm,
    /// Is deleted with the objects that came with it. Those that another Subscription uses are kept.
    pub subscription: Option<SubscriptionName>,
    /// Prints only the names of the deleted objects (`--output name`).
    pub names_only: bool,
}

/// Deletes the objects that are named in files or selected, and waits until they are gone.
///
/// # Errors
/// [`Error`] of every object that would be refused or is in use; nothing is deleted then. One that does not exist is an
/// error too, but holds up no other, so that an interrupted command can run again.
pub async fn delete(
    hub: &Hub,
    sources: &[Source],
    selection: &Selection,
    deletion: &Deletion,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let objects = if sources.is_empty() {
        Vec::new()
    } else {
        hub.read(sources)?
    };
    let discovery = hub.discover().await?;
    let (mut refusals, mut missing, mut named) = (Failures::default(), Failures::default(), Vec::new());
    for wanted in resolve(&discovery, &hub.scope, objects) {
        refusals.take(wanted.map(|it| {
            named.push(Named {
                name: it.name().to_owned(),
                resource: it.resource,
                namespace: it.namespace,
            });
        }))?;
    }
    let mut silent = std::io::sink();
    let notes: &mut (dyn Write + Send) = if deletion.names_only { &mut silent } else { out };
    named.extend(Named::find(hub, &discovery, selection, notes).await?);
    let command = hold::command("delete", named.iter().map(Named::title));
    let mut doomed = Doomed::new(hub, deletion).await?;
    for object in named {
        match hub
            .client
            .get(&object.resource, object.namespace.as_deref(), &object.name)
            .await
        {
            Ok(live) => doomed.add(object, live),
            Err(error) if error.is_not_found() && deletion.ignore_not_found => {}
            Err(error) if error.is_not_found() => missing.take(Err(not_deleted(&object)(error)))?,
            Err(error) => refusals.take(Err(not_deleted(&object)(error)))?,
        }
    }
    if let Some(name) = &deletion.subscription {
        doomed.add_application(&discovery, name, notes).await?;
    }
    doomed.check(&mut refusals).await?;
    if let Err(error) = refusals.end() {
        return Err(Error::Several(vec![
            error,
            Error::Failed("nothing was deleted".into()),
        ]));
    }
    if deletion.trial == Trial::No {
        doomed.losses().confirm(hub, deletion.confirm).await?;
    }
    missing.take(doomed.delete(&discovery, command, out).await)?;
    missing.end()
}

/// The objects that a command deletes.
struct Doomed<'a> {
    hub: &'a Hub,
    deletion: &'a Deletion,
    /// Those of the hub, before the command.
    subscriptions: Vec<Value>,
    objects: Vec<(Named, Value)>,
    /// Templates that were dropped from the files. They go first, because only the Subscription knows of them.
    leftovers: Vec<(Named, Value)>,
}

impl<'a> Doomed<'a> {
    async fn new(hub: &'a Hub, deletion: &'a Deletion) -> Result<Self, Error> {
        Ok(Self {
            hub,
            deletion,
            subscriptions: applied::subscriptions(hub, deletion.subscription.as_ref()).await?,
            objects: Vec::new(),
            leftovers: Vec::new(),
        })
    }

    fn has(&self, feed: &Feed) -> bool {
        self.objects.iter().any(|(_, it)| feed_of(it).is_same(feed))
    }

    fn add(&mut self, object: Named, live: Value) {
        if !self.has(&feed_of(&live)) {
            self.objects.push((object, live));
        }
    }

    fn staying(&self) -> Vec<Value> {
        let stays = |it: &&Value| !self.has(&Feed::from_object(it));
        self.subscriptions.iter().filter(stays).cloned().collect()
    }

    fn leaving(&self) -> impl Iterator<Item = &Value> {
        let subscriptions = self.objects.iter().filter(|it| it.0.resource == SUBSCRIPTIONS);
        subscriptions.map(|it| &it.1)
    }

    /// Adds the Subscription of `--subscription` and what came with it, and spares what other Subscriptions use.
    async fn add_application(
        &mut self,
        served: &Served,
        name: &SubscriptionName,
        notes: &mut (dyn Write + Send),
    ) -> Result<(), Error> {
        let subscription = applied::read(self.hub, &name.named()).await?;
        if let Some(subscription) = &subscription {
            self.add(name.named(), subscription.clone());
        }
        let staying = self.staying();
        let user = |feed: &Feed| applied::user(staying.iter(), feed);
        match &subscription {
            Some(subscription) => {
                let feeds = Feed::all_from_spec(subscription);
                for feed in applied::of(subscription) {
                    // No template is left of a kind that is not served.
                    let Ok(object) = applied::locate(served, &feed) else {
                        continue;
                    };
                    if self.has(&feed) || user(&feed).is_some() {
                        continue;
                    }
                    let is_leftover = applied::is_template(&object.resource) && !has(&feeds, &feed);
                    let list = if is_leftover {
                        &mut self.leftovers
                    } else {
                        &mut self.objects
                    };
                    list.extend(applied::read(self.hub, &object).await?.map(|live| (object, live)));
                }
            }
            None if self.deletion.ignore_not_found => {}
            // Its name may be mistyped. Otherwise an interrupted command has deleted it.
            None if self
                .objects
                .iter()
                .any(|it| it.1["kind"] != "Namespace" && user(&feed_of(&it.1)).is_some()) =>
            {
                return Err(Error::Missing(format!(
                    "subscription {:?} not found, so no template was deleted; if it is gone, add --ignore-not-found",
                    name.to_string()
                )));
            }
            None => self
                .hub
                .warn(&format!("subscription {:?} not found", name.to_string())),
        }
        for (object, live) in std::mem::take(&mut self.objects) {
            let user = user(&feed_of(&live)).or_else(|| applied::user_of_override(staying.iter(), &live));
            match user.map(qualified) {
                Some(user) => writeln!(
                    notes,
                    "{} kept: subscription {user:?} uses it",
                    served.name_of(&object)
                )?,
                None => self.objects.push((object, live)),
            }
        }
        Ok(())
    }

    /// Adds to `refusals` whatever the hub would refuse, or hold because it is in use.
    async fn check(&self, refusals: &mut Failures) -> Result<(), Error> {
        let (hub, staying) = (self.hub, self.staying());
        let is_orphaning = self.deletion.cascade == Cascade::Orphan;
        if is_orphaning && self.deletion.subscription.is_none() && self.leaving().next().is_none() {
            return Err(Error::Usage(
                "--cascade=orphan needs a Subscription to delete; to keep one object in the member clusters, annotate \
                 its template with apps.tombolo.io/keep=true"
                    .into(),
            ));
        }
        for subscription in self.leaving() {
            let key = qualified(subscription);
            if is_orphaning {
                refusals.take(check_orphaning(hub, subscription).await)?;
            } else if is_kept(subscription) {
                hub.warn(&format!(
                    "subscription {key:?} is annotated {KEEP}: its objects stay in the member clusters"
                ));
            }
        }
        for (object, live) in self.objects.iter().chain(&self.leftovers) {
            if self.deletion.trial == Trial::Client {
                break;
            }
            let feed = feed_of(live);
            let user = applied::user(staying.iter(), &feed).filter(|_| !applied::is_override(&feed));
            if let Some(user) = user
                && is_protected(hub, object, live).await
            {
                refusals.take(Err(Error::Failed(format!(
                    "cannot delete {}: subscription {:?} uses it; remove it from the feeds first, or delete the \
                     Subscription too with --subscription",
                    title(object),
                    qualified(user)
                ))))?;
            }
            match request(hub, object, Trial::Server).await {
                Err(error) if error.is_not_found() => {}
                tried => refusals.take(tried.map_err(not_deleted(object)))?,
            }
        }
        Ok(())
    }

    fn losses(&self) -> Losses<'_> {
        let (mut losses, staying) = (Losses::new(&self.subscriptions), self.staying());
        for (object, live) in &self.objects {
            let feed = feed_of(live);
            // A template that only deleted Subscriptions feed shares their fate.
            let is_lost = if object.resource == SUBSCRIPTIONS {
                self.deletion.cascade != Cascade::Orphan
            } else {
                !holds_data(&feed) || applied::user(staying.iter(), &feed).is_some()
            };
            if is_lost {
                losses.delete(live);
            }
        }
        losses
    }

    /// Subscriptions are gone before their overrides go, which would otherwise change what the members run.
    async fn delete(
        self,
        served: &Served,
        command: String,
        out: &mut (dyn Write + Send),
    ) -> Result<(), Error> {
        let (hub, deletion, started) = (self.hub, self.deletion, Instant::now());
        let is_real = deletion.trial == Trial::No;
        let mut descriptions = Vec::new();
        let (leaving, rest): (Vec<_>, Vec<_>) =
            self.objects.iter().partition(|it| it.0.resource == SUBSCRIPTIONS);
        for (object, _) in leaving.iter().filter(|_| is_real) {
            descriptions.extend(kept::descriptions(hub, object).await);
            if deletion.cascade == Cascade::Orphan {
                let namespace = object.namespace.as_deref();
                let keep = json!({"metadata": {"annotations": {KEEP: "true"}}});
                let patched = hub.client.patch(
                    &object.resource,
                    namespace,
                    &object.name,
                    None,
                    kubeio::Patch::Merge,
                    &keep,
                );
                patched.await.map_err(Error::hub(format!(
                    "cannot annotate {}; nothing was deleted",
                    title(object)
                )))?;
            }
        }
        let first: Vec<_> = leaving.into_iter().chain(&self.leftovers).collect();
        request_all(hub, &first, deletion).await?;
        let gone = await_all(hub, served, &first, deletion, started, out).await;
        kept::warn(hub, &descriptions).await;
        if let Err(error) = gone {
            let note = Error::Failed("no other object was deleted; run the command again".into());
            return Err(if rest.is_empty() {
                error
            } else {
                Error::Several(vec![error, note])
            });
        }
        let intent = Intent {
            command,
            changes: rest.iter().map(|it| &it.1).collect(),
            ..Intent::default()
        };
        let staying = if is_real { self.staying() } else { Vec::new() };
        let hold = Hold::begin(hub, &staying, &intent).await?;
        hold.end(hub, request_all(hub, &rest, deletion).await).await?;
        await_all(hub, served, &rest, deletion, started, out).await
    }
}

/// Refuses to promise that objects stay where they would be deleted.
async fn check_orphaning(hub: &Hub, subscription: &Value) -> Result<(), Error> {
    let clusters = hub
        .client
        .list_all(&MANAGED_CLUSTERS, None, &ListOptions::default())
        .await;
    let clusters = clusters
        .map_err(Error::hub("cannot check that the clusters' agents can orphan"))?
        .items;
    can_orphan(subscription, &clusters)
}

fn can_orphan(subscription: &Value, clusters: &[Value]) -> Result<(), Error> {
    let bound = list(&subscription["status"]["bindingClusters"]);
    let would_delete = |cluster: &&Value| {
        bound.contains(&json!(qualified(cluster)))
            && sync::deployer_of(cluster) != sync::Deployer::Parent
            && !list(&cluster["status"]["features"]).contains(&json!(DEMAND_FEATURE))
    };
    let why = if meta::is_deleting(subscription) && !is_kept(subscription) {
        "it is being deleted already".to_owned()
    } else if !bound.is_empty() && !hold::has_our_controllers(subscription) {
        "it has no condition Applied yet, and only Tombolo's controllers, which set that, can orphan"
            .to_owned()
    } else if let Some(cluster) = clusters.iter().find(would_delete) {
        format!(
            "the agent of cluster {:?} would delete them; upgrade it",
            meta::name(cluster)
        )
    } else {
        return Ok(());
    };
    let key = qualified(subscription);
    Err(Error::Failed(format!(
        "cannot orphan the objects of subscription {key:?}: {why}"
    )))
}

/// Whether the hub holds a template that is in use. Without the gate `FeedInUseProtection` it leaves the feeds instead.
async fn is_protected(hub: &Hub, object: &Named, live: &Value) -> bool {
    let is_dropped = |it: &Value| {
        meta::has_finalizer(it, finalizers::APP) && !meta::has_finalizer(it, finalizers::FEED_PROTECTION)
    };
    if object.resource.group != SHADOW {
        return !is_dropped(live);
    }
    // A template does not show its Manifest's finalizers. The gate is the same for all.
    let one = ListOptions {
        limit: 1,
        ..ListOptions::default()
    };
    let manifests = hub.client.list(&MANIFESTS, None, &one).await;
    !manifests.is_ok_and(|it| it.items.iter().any(is_dropped))
}

fn not_deleted(object: &Named) -> impl FnOnce(kubeio::Error) -> Error {
    Error::hub(format!("cannot delete {}", title(object)))
}

/// An object whose deletion was accepted.
struct Pending<'a> {
    object: &'a Named,
    /// What it was last reported to wait for.
    reported: String,
}

fn title(object: &Named) -> String {
    format!("{} {:?}", object.resource.kind.to_lowercase(), object.name)
}

/// What was created last goes first.
async fn request_all(hub: &Hub, objects: &[&(Named, Value)], deletion: &Deletion) -> Result<(), Error> {
    for (object, _) in objects.iter().rev().filter(|_| deletion.trial == Trial::No) {
        match request(hub, object, Trial::No).await {
            Err(error) if error.is_not_found() => {}
            outcome => outcome.map_err(not_deleted(object))?,
        }
    }
    Ok(())
}

/// Reports each object once it is gone, or what it waits for.
async fn await_all(
    hub: &Hub,
    discovery: &Served,
    objects: &[&(Named, Value)],
    deletion: &Deletion,
    started: Instant,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let (mut failures, mut pending) = (Failures::default(), Vec::new());
    let deleted = |object: &Named| {
        if deletion.names_only {
            discovery.name_of(object)
        } else {
            format!("{} deleted{}", title(object), deletion.trial.suffix())
        }
    };
    for (object, _) in objects.iter().rev() {
        if deletion.trial == Trial::No {
            let reported = String::new();
            pending.push(Pending { object, reported });
        } else {
            writeln!(out, "{}", deleted(object))?;
        }
    }
    let (waiting_since, mut pause) = (Instant::now(), PAUSES.0);
    while !pending.is_empty() {
        let is_last = deletion.wait.is_none_or(|limit| started.elapsed() >= limit);
        for Pending { object, mut reported } in std::mem::take(&mut pending) {
            let title = title(object);
            let live = hub
                .client
                .get_opt(&object.resource, object.namespace.as_deref(), &object.name)
                .await;
            let live = match live {
                Ok(live) => live.filter(meta::is_deleting),
                Err(error) => {
                    failures.take(Err(Error::hub(format!("cannot get {title} after deleting it"))(
                        error,
                    )))?;
                    continue;
                }
            };
            // One of that name that is not terminating was created since.
            let Some(live) = live else {
                writeln!(out, "{}", deleted(object))?;
                continue;
            };
            let reason = waits_for(object, &live);
            if let Some(limit) = deletion.wait.filter(|_| is_last) {
                failures.take(Err(Error::Failed(format!(
                    "{title} is still terminating after {limit:?} (--timeout), and waits for {reason}"
                ))))?;
                continue;
            }
            if deletion.names_only && is_last {
                writeln!(out, "{}", deleted(object))?;
            } else if !deletion.names_only
                && reason != reported
                && (is_last || waiting_since.elapsed() >= QUIET)
            {
                writeln!(out, "{title} is terminating, and waits for {reason}")?;
                reported = reason;
            }
            if !is_last {
                pending.push(Pending { object, reported });
            }
        }
        if !pending.is_empty() {
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSES.1);
        }
    }
    failures.end()
}

pub(crate) async fn request(hub: &Hub, object: &Named, trial: Trial) -> Result<(), kubeio::Error> {
    let (resource, namespace, name) = (&object.resource, object.namespace.as_deref(), &object.name);
    let dry_run = match trial {
        Trial::Client => return hub.client.get(resource, namespace, name).await.map(drop),
        Trial::No => DryRun::No,
        Trial::Server => DryRun::All,
    };
    let options = DeleteOptions {
        dry_run,
        ..DeleteOptions::background()
    };
    hub.client.delete(resource, namespace, name, &options).await
}

/// What keeps a terminating object.
fn waits_for(object: &Named, live: &Value) -> String {
    if let Some(why) = meta::annotation(live, FEED_PROTECTION) {
        return format!("the Subscriptions that use it: {}", plain(why));
    }
    // A template's own finalizers are for the members; those that keep it are its Manifest's.
    if object.resource.group == SHADOW {
        return "the finalizers of its Manifest".to_owned();
    }
    let finalizers: Vec<&str> = meta::finalizers(live).collect();
    let mut reason = format!("its finalizers ({})", plain(&finalizers.join(", ")));
    let conditions = live["status"]["conditions"].as_array().into_iter().flatten();
    let unmet = conditions.filter(|condition| condition["status"] != "True");
    for message in unmet
        .filter_map(|condition| condition["message"].as_str())
        .map(plain)
    {
        if !reason.contains(&*message) {
            reason = format!("{reason}; {message}");
        }
    }
    reason
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orphaning_is_refused_where_the_objects_would_be_deleted() {
        let cluster = |name: &str, features: &[&str]| {
            json!({"metadata": {"namespace": "n", "name": name}, "spec": {"syncMode": "Pull"},
                "status": {"features": features}})
        };
        let clusters = [cluster("new", &[DEMAND_FEATURE]), cluster("old", &[])];
        let (applied, deleting) = (json!([{"type": "Applied"}]), json!("2026-01-01T00:00:00Z"));
        for (bound, conditions, deletion, refusal) in [
            ("n/new", &applied, &Value::Null, ""),
            (
                "n/old",
                &applied,
                &Value::Null,
                "the agent of cluster \"old\" would delete them",
            ),
            ("n/new", &Value::Null, &Value::Null, "no condition Applied"),
            ("n/new", &applied, &deleting, "being deleted already"),
        ] {
            let subscription = json!({"metadata": {"deletionTimestamp": deletion},
                "status": {"bindingClusters": [bound], "conditions": conditions}});
            let found = can_orphan(&subscription, &clusters)
                .err()
                .map(|it| it.to_string())
                .unwrap_or_default();
            assert!(
                found.contains(refusal) && found.is_empty() == refusal.is_empty(),
                "{found}"
            );
        }
    }
}
