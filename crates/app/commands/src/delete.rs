//! `delete`, and waiting until what was deleted is gone.

use std::io::Write;
use std::time::Duration;

use api::annotations::FEED_PROTECTION;
use api::apps::SUBSCRIPTIONS;
use api::feed::Feed;
use kubeio::{DeleteOptions, DryRun, ListOptions};
use machinery::meta;
use serde_json::Value;
use tokio::time::Instant;

use crate::error::Failures;
use crate::output::plain;
use crate::resolve::{Named, SHADOW, Served};
use crate::wanted::{Wanted, resolve};
use crate::{Error, Hub, Selection, Source, SubscriptionName, kept};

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

/// How objects are deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Deletion {
    /// What is not there is no error.
    pub ignore_not_found: bool,
    /// Whether they are deleted, or it is only tried.
    pub trial: Trial,
    /// How long to wait until they are gone; `None` does not wait.
    pub wait: Option<Duration>,
    /// Is deleted first. Templates that another Subscription feeds are then kept.
    pub subscription: Option<SubscriptionName>,
    /// Prints only the names of the deleted objects (`--output name`).
    pub names_only: bool,
}

/// Deletes the objects that are named in files or selected, and waits until they are gone.
///
/// # Errors
/// [`Error`] of the objects that cannot be deleted or outlast the wait; the others are deleted. If it is the Subscription
/// that fails, nothing else is deleted.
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
    let mut failures = Failures::default();
    let mut in_files = Vec::new();
    for wanted in resolve(&discovery, &hub.scope, objects) {
        failures.take(wanted.map(|wanted| in_files.push(wanted)))?;
    }
    let (started, mut silent) = (Instant::now(), std::io::sink());
    if let Some(subscription) = &deletion.subscription {
        let named = Named {
            resource: SUBSCRIPTIONS,
            namespace: Some(subscription.namespace.clone()),
            name: subscription.name.clone(),
        };
        let untouched = || {
            Error::Failed(
                "no template was deleted; if the Subscription is gone, add --ignore-not-found".into(),
            )
        };
        delete_all(hub, &discovery, vec![named], deletion, started, out)
            .await
            .map_err(|error| Error::Several(vec![error, untouched()]))?;
        let notes: &mut (dyn Write + Send) = if deletion.names_only { &mut silent } else { out };
        in_files = unshared(hub, subscription, in_files, notes).await?;
    }
    let named = |wanted: Wanted| Named {
        name: wanted.name().to_owned(),
        resource: wanted.resource,
        namespace: wanted.namespace,
    };
    let mut doomed: Vec<Named> = in_files.into_iter().map(named).collect();
    let notes: &mut (dyn Write + Send) = if deletion.names_only { &mut silent } else { out };
    doomed.extend(Named::find(hub, &discovery, selection, notes).await?);
    failures.take(delete_all(hub, &discovery, doomed, deletion, started, out).await)?;
    failures.end()
}

/// The objects that no Subscription but `deleted` feeds. Deleting the others would not end.
async fn unshared(
    hub: &Hub,
    deleted: &SubscriptionName,
    objects: Vec<Wanted>,
    out: &mut (dyn Write + Send),
) -> Result<Vec<Wanted>, Error> {
    let subscriptions = match hub
        .client
        .list_all(&SUBSCRIPTIONS, None, &ListOptions::default())
        .await
    {
        // The wait names the users, then.
        Err(error) if error.is_forbidden() => return Ok(objects),
        listed => listed.map_err(Error::hub("cannot list subscriptions"))?.items,
    };
    let mut leaving: Vec<String> = vec![deleted.to_string()];
    let in_files = objects.iter().filter(|wanted| wanted.resource == SUBSCRIPTIONS);
    leaving.extend(in_files.map(|wanted| qualified(&wanted.object)));
    let users: Vec<(String, Vec<Feed>)> = subscriptions
        .iter()
        .filter(|subscription| {
            !meta::is_deleting(subscription) && !leaving.contains(&qualified(subscription))
        })
        .map(|subscription| (qualified(subscription), Feed::all_of(subscription)))
        .collect();
    let mut unshared = Vec::new();
    for wanted in objects {
        let feed = Feed::of_object(&wanted.object);
        match users
            .iter()
            .find(|(_, feeds)| feeds.iter().any(|other| other.is_same(&feed)))
        {
            Some((user, _)) => writeln!(out, "{} kept: subscription {user:?} uses it", wanted.title())?,
            None => unshared.push(wanted),
        }
    }
    Ok(unshared)
}

fn qualified(object: &Value) -> String {
    format!("{}/{}", meta::namespace(object), meta::name(object))
}

/// An object whose deletion was accepted.
struct Pending {
    object: Named,
    /// What it was last reported to wait for.
    reported: String,
}

fn title(object: &Named) -> String {
    format!("{} {:?}", object.resource.kind.to_lowercase(), object.name)
}

async fn delete_all(
    hub: &Hub,
    discovery: &Served,
    objects: Vec<Named>,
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
    let mut descriptions = Vec::new();
    for object in objects
        .iter()
        .filter(|it| it.resource == SUBSCRIPTIONS && deletion.trial == Trial::No)
    {
        descriptions.extend(kept::descriptions(hub, object).await);
    }
    // What was created last goes first.
    for object in objects.into_iter().rev() {
        match request(hub, &object, deletion.trial).await {
            Err(error) if error.is_not_found() && deletion.ignore_not_found => {}
            Err(error) => failures.take(Err(Error::hub(format!("cannot delete {}", title(&object)))(
                error,
            )))?,
            Ok(()) if deletion.trial == Trial::No => pending.push(Pending {
                object,
                reported: String::new(),
            }),
            Ok(()) => writeln!(out, "{}", deleted(&object))?,
        }
    }
    let (waiting_since, mut pause) = (Instant::now(), PAUSES.0);
    while !pending.is_empty() {
        let is_last = deletion.wait.is_none_or(|limit| started.elapsed() >= limit);
        for Pending { object, mut reported } in std::mem::take(&mut pending) {
            let title = title(&object);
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
                writeln!(out, "{}", deleted(&object))?;
                continue;
            };
            let reason = waits_for(&object, &live);
            if let Some(limit) = deletion.wait.filter(|_| is_last) {
                failures.take(Err(Error::Failed(format!(
                    "{title} is still terminating after {limit:?} (--timeout), and waits for {reason}"
                ))))?;
                continue;
            }
            if deletion.names_only && is_last {
                writeln!(out, "{}", deleted(&object))?;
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
    kept::warn(hub, &descriptions).await;
    failures.end()
}

async fn request(hub: &Hub, object: &Named, trial: Trial) -> Result<(), kubeio::Error> {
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
