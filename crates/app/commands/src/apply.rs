//! `apply` and `create`. An apply tries every write before it makes the first, and makes them under a [`Hold`].

use std::io::Write;

use api::annotations::{CHANGE_SET, FROZEN_BY};
use api::apps::SUBSCRIPTIONS;
use api::change_set;
use api::feed::Feed;
use kubeio::{Client, Patch};
use machinery::meta;
use machinery::patch::merge_diff;
use serde_json::Value;

use crate::applied::{self, qualified};
use crate::dangling::Feeds;
use crate::error::Failures;
use crate::history::Recorder;
use crate::hold::{self, Hold, Intent};
use crate::losses::Losses;
use crate::output::Results;
use crate::resolve::{Named, SHADOW, Served, by_kind};
use crate::subscription::Subscribe;
use crate::three_way::{Merge, annotated};
use crate::wanted::{Wanted, refuse_null_selectors, wanted};
use crate::{Confirm, Error, Format, Hub, Source, Trial};

/// Who keeps track of what was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tracking {
    /// An annotation of the object, as with `kubectl apply`.
    Annotation,
    /// The hub (server-side apply).
    FieldManager {
        /// The name under which the fields are owned.
        manager: String,
        /// Take fields over from other managers.
        force: bool,
    },
}

/// What `apply` and `create` have in common.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteOptions {
    /// `--dry-run`.
    pub trial: Trial,
    /// Prints the resulting objects in this form, instead of a line for each.
    pub output: Option<Format>,
}

/// What `apply --subscription` does with the Subscription's objects that are not in the files (`--prune`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prune {
    /// Their feeds and the overrides are removed.
    Yes,
    /// They stay.
    No,
}

/// The flags of `apply`.
#[derive(Clone, Debug, PartialEq)]
pub struct ApplyOptions {
    /// `--server-side`.
    pub tracking: Tracking,
    /// `--subscription`.
    pub subscribe: Option<Subscribe>,
    /// `--prune`.
    pub prune: Prune,
    /// `--yes`.
    pub confirm: Confirm,
    /// `--dry-run` and `--output`.
    pub write: WriteOptions,
}

/// An object as a write left it, or would leave it, and the word for what happened.
pub(crate) struct Written {
    pub(crate) object: Value,
    pub(crate) verdict: &'static str,
}

/// Creates or updates the objects of the files, and the Subscription that feeds them, if one is asked for.
///
/// # Errors
/// [`Error`] of every object that would be refused; nothing is written then. If a write fails all the same, the
/// Subscriptions stay frozen until the command succeeds.
pub async fn apply(
    hub: &Hub,
    sources: &[Source],
    options: &ApplyOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let all = wanted(hub, sources).await?;
    let mut report = Report::new(hub, &options.write, out);
    let name = options.subscribe.as_ref().map(|it| &it.name);
    let subscriptions = applied::subscriptions(hub, name).await?;
    let owner = name.and_then(|it| it.find(&subscriptions));
    let mut checked = Checked::new(hub, all, options, &subscriptions, owner, &mut report.failures).await?;
    if options.write.trial != Trial::No {
        for Step { wanted, tried, .. } in checked.steps {
            report.take(&wanted.title(), Ok(tried))?;
        }
        report.subscription(
            options.subscribe.as_ref().zip(checked.subscription),
            &checked.pruned,
        )?;
        return report.end();
    }
    if let Err(error) = std::mem::take(&mut report.failures).end() {
        return Err(Error::Several(vec![
            error,
            Error::Failed("nothing was changed".into()),
        ]));
    }
    checked
        .losses(&subscriptions)
        .confirm(hub, options.confirm)
        .await?;
    // Listed before they are written, so that an undo knows of them if this command is killed.
    let owner = match owner {
        Some(owner) => Some(hold::list_applied(hub, owner, &checked.objects, &[]).await?),
        None => None,
    };
    let history = Recorder::start(hub, name, &subscriptions, &checked.objects).await;
    let hold = Hold::begin(
        hub,
        &subscriptions,
        &checked.intent(owner.as_ref(), options.prune),
    )
    .await?;
    let writes = checked.write(hub, options, &mut report).await;
    hold.end(hub, writes).await?;
    history.record(hub).await;
    report.end()
}

/// One object of the files, and what its dry run gave.
struct Step {
    wanted: Wanted,
    live: Option<Value>,
    tried: Written,
}

impl Step {
    fn is_change(&self) -> bool {
        self.live
            .as_ref()
            .is_none_or(|live| content(live) != content(&self.tried.object))
    }
}

/// The writes of an apply, each of which was tried.
#[derive(Default)]
struct Checked {
    /// In the order of the files, but with Subscriptions last.
    steps: Vec<Step>,
    /// The objects of the files.
    objects: Vec<Feed>,
    /// With `--subscription`: its feeds, and its dry run.
    feeds: Vec<Value>,
    subscription: Option<Written>,
    /// Its overrides that are not in the files, and those of them that are deleted.
    dropped: Vec<Feed>,
    pruned: Vec<(Named, Value)>,
}

impl Checked {
    /// Adds to `failures` whatever would be refused.
    async fn new(
        hub: &Hub,
        all: Vec<Result<Wanted, Error>>,
        options: &ApplyOptions,
        subscriptions: &[Value],
        owner: Option<&Value>,
        failures: &mut Failures,
    ) -> Result<Self, Error> {
        let trial = if options.write.trial == Trial::Client {
            Trial::Client
        } else {
            Trial::Server
        };
        let (mut checked, mut known) = (Self::default(), Vec::new());
        for wanted in all {
            failures.take(wanted.map(|it| known.push(it)))?;
        }
        known.sort_by_key(|it| it.resource == SUBSCRIPTIONS);
        checked.objects = known.iter().map(|it| Feed::from_object(&it.object)).collect();
        if let Some(subscribe) = options.subscribe.as_ref().filter(|_| failures.is_empty()) {
            checked.feeds = subscribe.feeds(known.iter())?;
            match (owner, options.prune) {
                (Some(owner), Prune::No) => checked.feeds = with_live_feeds(owner, &checked.feeds),
                (Some(owner), Prune::Yes) => {
                    checked.dropped = applied::dropped_overrides(owner, &checked.objects);
                    checked.pruned =
                        applied::exclusive(hub, subscriptions, owner, &checked.dropped, &checked.objects)
                            .await?;
                    failures.take(hold::prune(hub, &checked.pruned, trial).await)?;
                }
                (None, _) => {}
            }
            checked.subscription = Some(subscribe.write(hub, &checked.feeds, trial).await?);
        }
        for wanted in known {
            let step = checked.try_step(hub, wanted, &options.tracking, trial).await;
            failures.take(step.map(|it| checked.steps.push(it)))?;
        }
        let after = checked.losses(subscriptions).after;
        let in_files = checked.steps.iter().map(|it| applied::feed_of(&it.wanted.object));
        let feeds = Feeds {
            known: (after.iter().flat_map(Feed::all_from_spec).chain(in_files))
                .chain(checked.objects.iter().cloned())
                .collect(),
            is_application: options.subscribe.is_some(),
        };
        for step in &checked.steps {
            failures.take(feeds.check(hub, step.live.as_ref(), &step.tried.object).await)?;
        }
        Ok(checked)
    }

    async fn try_step(
        &self,
        hub: &Hub,
        mut wanted: Wanted,
        tracking: &Tracking,
        trial: Trial,
    ) -> Result<Step, Error> {
        warn_if_managed(hub, &wanted);
        let earlier = |kind: &str, name: &str| {
            let mut steps = self.steps.iter();
            steps.rfind(|it| meta::kind(&it.wanted.object) == kind && it.wanted.name() == name)
        };
        // The hub knows more than a local validation, such as the user's permissions, if it has this very CRD.
        let crd = wanted
            .crd
            .as_deref()
            .and_then(|it| earlier(meta::kind(it), meta::name(it)));
        if crd.is_some_and(|it| !it.is_change()) {
            wanted.crd = None;
        }
        let live = match wanted.live(hub).await {
            // Server-side apply needs no permission to read.
            Err(_) if *tracking != Tracking::Annotation => None,
            live => live?,
        };
        let role = &wanted.object["roleRef"];
        let own_role = self
            .objects
            .iter()
            .find(|it| role["kind"] == it.kind && role["name"] == it.name);
        let binds_own_role =
            own_role.is_some_and(|it| earlier(&it.kind, &it.name).is_none_or(Step::is_change));
        let tried = match write(hub, &wanted, live.as_ref(), Some(tracking), trial).await {
            // Whether the user may bind a role can be told only once the role is stored.
            Err(Error::Hub { source, .. })
                if binds_own_role && (source.is_forbidden() || source.is_not_found()) =>
            {
                write(hub, &wanted, live.as_ref(), Some(tracking), Trial::Client).await?
            }
            tried => tried?,
        };
        Ok(Step { wanted, live, tried })
    }

    fn losses<'a>(&self, subscriptions: &'a [Value]) -> Losses<'a> {
        let mut losses = Losses::new(subscriptions);
        for step in &self.steps {
            losses.write(step.live.as_ref(), &step.tried.object);
        }
        if let Some(subscription) = &self.subscription {
            losses.write(None, &subscription.object);
        }
        losses
    }

    fn intent<'a>(&'a self, owner: Option<&'a Value>, prune: Prune) -> Intent<'a> {
        let steps = self.steps.iter().filter(|it| it.is_change()).map(|it| &it.tried);
        let subscription = self.subscription.iter().filter(|it| it.verdict != "unchanged");
        let written = steps.chain(subscription).map(|it| &it.object);
        let in_files = self.steps.iter().map(|it| &it.wanted);
        let exempt = in_files
            .filter(|it| it.resource == SUBSCRIPTIONS && change_set::from_object(&it.object).is_some());
        Intent {
            command: hold::command("apply", self.objects.iter().map(Feed::to_string)),
            changes: written.chain(self.pruned.iter().map(|it| &it.1)).collect(),
            owner,
            is_whole: prune == Prune::Yes,
            exempt: exempt.map(|it| qualified(&it.object)).collect(),
        }
    }

    /// Makes the writes, up to the first that fails.
    async fn write(
        &mut self,
        hub: &Hub,
        options: &ApplyOptions,
        report: &mut Report<'_>,
    ) -> Result<(), Error> {
        let (mut served, mut written) = (None, Vec::new());
        for step in std::mem::take(&mut self.steps) {
            let feed = Feed::from_object(&step.wanted.object);
            let is_done =
                step.tried.verdict == "unchanged" && !step.is_change() && !applied::has(&written, &feed);
            let Step {
                mut wanted,
                mut tried,
                ..
            } = step;
            if !is_done {
                use_served_name(hub, &mut wanted, &mut served).await?;
                let is_client_side = options.tracking == Tracking::Annotation;
                let live = if is_client_side {
                    wanted.live(hub).await?
                } else {
                    None
                };
                tried = write(hub, &wanted, live.as_ref(), Some(&options.tracking), Trial::No).await?;
                written.push(feed);
            }
            report.take(&wanted.title(), Ok(tried))?;
        }
        let Some(subscribe) = &options.subscribe else {
            return Ok(());
        };
        hold::prune(hub, &self.pruned, Trial::No).await?;
        let mut written = subscribe.write(hub, &self.feeds, Trial::No).await?;
        written.object = hold::list_applied(hub, &written.object, &self.objects, &self.dropped).await?;
        report.subscription(Some((subscribe, written)), &self.pruned)
    }
}

/// A Subscription's feeds in their order, updated and extended by `feeds`.
fn with_live_feeds(subscription: &Value, feeds: &[Value]) -> Vec<Value> {
    let mut all = machinery::json::list(&subscription["spec"]["feeds"]).to_vec();
    for feed in feeds {
        match all
            .iter_mut()
            .find(|it| Feed::from_value(it).is_same(&Feed::from_value(feed)))
        {
            Some(known) => known.clone_from(feed),
            None => all.push(feed.clone()),
        }
    }
    all
}

fn warn_if_managed(hub: &Hub, wanted: &Wanted) {
    if let Some(owner) = meta::controller(&wanted.object).filter(|_| wanted.resource.group == SHADOW) {
        let (title, kind, name) = (wanted.title(), owner.kind, owner.name);
        hub.warn(&format!(
            "{title} is managed by {kind} {name:?}; deliver only the {kind}"
        ));
    }
}

/// Once the CRDs are stored, uses the name that the hub gave a kind, which is the one that RBAC rules have.
async fn use_served_name(hub: &Hub, wanted: &mut Wanted, served: &mut Option<Served>) -> Result<(), Error> {
    if wanted.crd.is_some() {
        let served = match served {
            Some(served) => served,
            None => served.insert(hub.discover().await?),
        };
        if let Ok(resource) = by_kind(served, &meta::gvk(&wanted.object)) {
            wanted.resource = resource;
        }
    }
    Ok(())
}

/// Creates objects that must not exist yet.
///
/// # Errors
/// [`Error`] of the objects that fail; the others are created.
pub async fn create(
    hub: &Hub,
    sources: &[Source],
    options: &WriteOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let (mut report, mut served) = (Report::new(hub, options, out), None);
    for wanted in wanted(hub, sources).await? {
        let mut wanted = match wanted {
            Ok(wanted) => wanted,
            Err(error) => {
                report.failures.take(Err(error))?;
                continue;
            }
        };
        warn_if_managed(hub, &wanted);
        if options.trial == Trial::No {
            use_served_name(hub, &mut wanted, &mut served).await?;
        }
        report.take(
            &wanted.title(),
            write(hub, &wanted, None, None, options.trial).await,
        )?;
    }
    report.end()
}

/// Collects and prints what became of each object.
struct Report<'a> {
    hub: &'a Hub,
    options: &'a WriteOptions,
    out: &'a mut (dyn Write + Send),
    failures: Failures,
    results: Results<'a>,
}

impl<'a> Report<'a> {
    fn new(hub: &'a Hub, options: &'a WriteOptions, out: &'a mut (dyn Write + Send)) -> Self {
        if let Some(subscription) = &hub.scoped_to {
            hub.warn(&format!(
                "the kubeconfig's subscription {subscription:?} applies to kubectl and Helm only: this command changes \
                 feeds only with --subscription"
            ));
        }
        Self {
            hub,
            options,
            out,
            failures: Failures::default(),
            results: Results::new(options.output.as_ref()),
        }
    }

    /// Reports the Subscription of `--subscription`, and the overrides that it loses.
    fn subscription(
        &mut self,
        written: Option<(&Subscribe, Written)>,
        pruned: &[(Named, Value)],
    ) -> Result<(), Error> {
        for (_, object) in pruned {
            let feed = Feed::from_object(object);
            self.hub.warn(&format!(
                "{feed} is not in the files: it is deleted (unless --prune=false)"
            ));
        }
        written.map_or(Ok(()), |(subscribe, written)| {
            self.take(&subscribe.title(), Ok(written))
        })
    }

    fn take(&mut self, title: &str, outcome: Result<Written, Error>) -> Result<(), Error> {
        let Written { mut object, verdict } = match outcome {
            Ok(written) => written,
            Err(error) => return self.failures.take(Err(error)),
        };
        if meta::is_deleting(&object) {
            self.hub.warn(&format!(
                "{title} is being deleted, and applying it does not cancel that: apply it again once it is gone"
            ));
        }
        // Applied again, printed output must not freeze the Subscription.
        if change_set::held_by(&object).is_some() {
            meta::ensure_annotations(&mut object).retain(|key, _| key != CHANGE_SET && key != FROZEN_BY);
        }
        let line = format!("{title} {verdict}{}", self.options.trial.suffix());
        self.results.add(self.out, &line, object)
    }

    fn end(self) -> Result<(), Error> {
        self.results.end(self.out)?;
        self.failures.end()
    }
}

/// Applies an object; without `tracking`, creates it. Only a client-side apply needs the `live` one.
async fn write(
    hub: &Hub,
    wanted: &Wanted,
    live: Option<&Value>,
    tracking: Option<&Tracking>,
    trial: Trial,
) -> Result<Written, Error> {
    let (object, verdict) = match tracking {
        None => {
            let trial = effective(hub, wanted, trial)?;
            let created = post(&hub.client, wanted, &wanted.object, trial).await;
            let failed = Error::hub(format!("cannot create {}", wanted.title()));
            (created.map_err(failed)?, "created")
        }
        Some(Tracking::Annotation) => return apply_client_side(hub, wanted, live, trial).await,
        Some(Tracking::FieldManager { manager, force }) => {
            let apply = Patch::Apply {
                manager: manager.clone(),
                force: *force,
            };
            let object = match effective(hub, wanted, trial)? {
                Trial::Client => Ok(wanted.object.clone()),
                trial @ (Trial::No | Trial::Server) => {
                    patch(&hub.client, wanted, apply, &wanted.object, trial).await
                }
            };
            (object.map_err(not_applied(wanted))?, "serverside-applied")
        }
    };
    Ok(Written { object, verdict })
}

/// Applies one object over the `live` one, as `kubectl apply` does.
pub(crate) async fn apply_client_side(
    hub: &Hub,
    wanted: &Wanted,
    live: Option<&Value>,
    trial: Trial,
) -> Result<Written, Error> {
    let trial = effective(hub, wanted, trial)?;
    let Some(live) = live else {
        let created = post(&hub.client, wanted, &annotated(&wanted.object), trial).await;
        return Ok(Written {
            object: created.map_err(not_applied(wanted))?,
            verdict: "created",
        });
    };
    let merge = Merge::new(&wanted.object, live)
        .map_err(|error| Error::Missing(format!("cannot compute a patch for {}: {error}", wanted.title())))?;
    let object = if merge.is_empty() || trial == Trial::Client {
        merge.merged
    } else {
        send(&hub.client, wanted, live, &merge, trial)
            .await
            .map_err(not_applied(wanted))?
    };
    let same = content(&object) == content(live);
    Ok(Written {
        object,
        verdict: if same { "unchanged" } else { "configured" },
    })
}

/// An object without the fields that change as a side effect of a write, or beside it.
pub(crate) fn content(object: &Value) -> Value {
    let mut object = object.clone();
    let metadata = meta::ensure_metadata(&mut object);
    for field in ["generation", "managedFields", "resourceVersion"] {
        metadata.remove(field);
    }
    object.as_object_mut().expect("it has metadata").remove("status");
    object
}

/// Validates what the hub cannot: selectors, and an object whose CRD is only tried in the same run. Returns the trial that
/// is left to do.
fn effective(hub: &Hub, wanted: &Wanted, trial: Trial) -> Result<Trial, Error> {
    refuse_null_selectors(&wanted.object)?;
    if trial == Trial::Server && wanted.crd.is_some() {
        wanted.validate_locally(hub)?;
        return Ok(Trial::Client);
    }
    Ok(trial)
}

fn not_applied(wanted: &Wanted) -> impl FnOnce(kubeio::Error) -> Error {
    Error::hub(format!("cannot apply {}", wanted.title()))
}

pub(crate) async fn post(
    client: &Client,
    wanted: &Wanted,
    object: &Value,
    trial: Trial,
) -> Result<Value, kubeio::Error> {
    let (resource, namespace) = (&wanted.resource, wanted.namespace.as_deref());
    match trial {
        Trial::No => client.create(resource, namespace, object).await,
        Trial::Server => client.try_create(resource, namespace, object).await,
        Trial::Client => Ok(object.clone()),
    }
}

pub(crate) async fn patch(
    client: &Client,
    wanted: &Wanted,
    patch_type: Patch,
    body: &Value,
    trial: Trial,
) -> Result<Value, kubeio::Error> {
    let (resource, namespace, name) = (&wanted.resource, wanted.namespace.as_deref(), wanted.name());
    match trial {
        Trial::No => {
            client
                .patch(resource, namespace, name, None, patch_type, body)
                .await
        }
        Trial::Client | Trial::Server => {
            client
                .try_patch(resource, namespace, name, patch_type, body)
                .await
        }
    }
}

/// Sends a merge. Clusternet's hub has no types for templates and refuses strategic patches: it gets a JSON merge patch.
async fn send(
    client: &Client,
    wanted: &Wanted,
    live: &Value,
    merge: &Merge,
    trial: Trial,
) -> Result<Value, kubeio::Error> {
    let sent = patch(client, wanted, merge.patch_type.clone(), &merge.patch, trial).await;
    match &sent {
        Err(kubeio::Error::Api(error))
            if merge.patch_type == Patch::Strategic && matches!(error.code, 400 | 415) =>
        {
            patch(
                client,
                wanted,
                Patch::Merge,
                &merge_diff(live, &merge.merged),
                trial,
            )
            .await
        }
        Ok(_) | Err(_) => sent,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use http_body_util::BodyExt as _;
    use machinery::ApiResource;
    use machinery::patch::merge_patch;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_hub_that_takes_no_strategic_patches_gets_another() {
        let deployment = |image: &str| {
            json!({
                "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "default"},
                "spec": {"template": {"spec": {"containers": [{"name": "web", "image": image}]}}},
            })
        };
        let wanted = |image: &str| Wanted {
            resource: ApiResource::namespaced("shadow", "v1alpha1", "deployments", "Deployment"),
            namespace: Some("default".into()),
            object: deployment(image),
            crd: None,
        };
        let mut live = annotated(&deployment("old"));
        live["spec"]["template"]["spec"]["containers"][0]["imagePullPolicy"] = json!("Always");
        let wanted = wanted("new");
        for (refusal, tried) in [(400, 2), (415, 2), (403, 1), (409, 1)] {
            let seen = Arc::new(Mutex::new(Vec::new()));
            let (requests, before) = (Arc::clone(&seen), live.clone());
            let client = Client::from_service(tower::service_fn(
                move |request: http::Request<http_body_util::Full<bytes::Bytes>>| {
                    let (requests, before) = (Arc::clone(&requests), before.clone());
                    async move {
                        let kind = request.headers()["content-type"].to_str().unwrap().to_owned();
                        let body = request.into_body().collect().await.unwrap().to_bytes();
                        let strategic = kind.starts_with("application/strategic-merge-patch");
                        requests.lock().unwrap().push(kind);
                        let mut after = before;
                        merge_patch(&mut after, &serde_json::from_slice(&body).unwrap());
                        let answer = http::Response::builder().header("content-type", "application/json");
                        Ok::<_, std::convert::Infallible>(if strategic {
                            let status = json!({"kind": "Status", "apiVersion": "v1", "code": refusal,
                                "message": "strategic merge patch format is not supported"});
                            answer.status(refusal).body(status.to_string()).unwrap()
                        } else {
                            answer.body(after.to_string()).unwrap()
                        })
                    }
                },
            ));
            let merge = Merge::new(&wanted.object, &live).unwrap();
            let sent = send(&client, &wanted, &live, &merge, Trial::No).await;
            assert_eq!(seen.lock().unwrap().len(), tried, "{refusal}");
            assert_eq!(sent.is_ok(), tried == 2, "{refusal}");
            if let Ok(stored) = sent {
                let container = &stored["spec"]["template"]["spec"]["containers"][0];
                let expected = json!({"name": "web", "image": "new", "imagePullPolicy": "Always"});
                assert_eq!(*container, expected, "what the hub filled in stays");
            }
        }
    }
}
