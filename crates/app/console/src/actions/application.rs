//! The actions on an application, as `tombolo rollout undo`, `sync`, `scale` and `source sync`, `suspend` and `resume`.

use std::sync::Arc;

use application::scale::ScalableTemplate;
use application::source::Operation;
use application::{Confirmed, history, sync};
use fleet_api::apps::{Globalization, SUBSCRIPTIONS, Subscription};
use fleet_api::feed::Feed;
use fleet_api::sources::SOURCES;
use fleet_api::teams::{Owner, Tenancy};
use fleet_status::overview::{self, Snapshot, pluralize, qualified_name, text};
use k8s_client::query_string;
use machinery::{ApiError, meta};
use serde_json::Value;

use super::{Plan, conflict, rollout, unknown};
use crate::diff;
use crate::pages::{Location, href};
use crate::source::{Source, api_error, command_error};
use crate::view::{Action, Block, Field, link};

fn workloads(subscription: &Value) -> Vec<Feed> {
    let mut feeds = Feed::all_from_spec(subscription);
    feeds.retain(|it| {
        it.api_version == "apps/v1" && ["Deployment", "StatefulSet", "ReplicaSet"].contains(&&*it.kind)
    });
    feeds
}

/// Returns the buttons that apply and that the user may use. `revisions` is the Subscription's history.
pub(crate) async fn buttons(
    source: &Source,
    subscription: &Value,
    snapshot: &Snapshot,
    revisions: &[Value],
) -> Vec<Action> {
    let button =
        |label, verb: &str| Action::link(label, format!("{}/{verb}", href::application(subscription)));
    let namespace = Some(meta::namespace(subscription));
    let can_edit = source.can("patch", &SUBSCRIPTIONS, namespace).await == Ok(true);
    let mut buttons = match (snapshot.rollout_of(subscription), revisions) {
        (Some(rollout), _) => rollout::buttons(source, subscription, &rollout).await,
        (None, [_, .., newest]) if can_edit && newest["restored"].is_null() => vec![button("Undo…", "undo")],
        (None, _) => Vec::new(),
    };
    buttons.extend(can_edit.then(|| button("Sync…", "sync")));
    if let Some(workload) = workloads(subscription).first()
        && source
            .can(
                "patch",
                &ScalableTemplate::subresource(workload),
                Some(&workload.namespace),
            )
            .await
            == Ok(true)
    {
        buttons.push(button("Scale…", "scale"));
    }
    if let Some(origin) = snapshot.sources.first()
        && source.can("patch", &SOURCES, namespace).await == Ok(true)
    {
        buttons.extend(
            match fleet_api::sources::Source::view(origin).spec().suspend() == Some(true) {
                true => vec![button("Resume Source…", "unsuspend")],
                false => vec![button("Fetch…", "fetch"), button("Suspend…", "suspend")],
            },
        );
    }
    buttons
}

pub(super) async fn plan<'a>(
    source: &'a Source,
    (namespace, name): (&'a str, &str),
    verb: &str,
    location: &'a Location,
) -> Result<Plan<'a>, ApiError> {
    let subscription = source.hub.client.get(&SUBSCRIPTIONS, Some(namespace), name).await;
    let subscription = Arc::new(subscription.map_err(|error| api_error(&error))?);
    if !location.get("rollout").is_empty() {
        return rollout::plan(source, &subscription, namespace, verb, location).await;
    }
    let application = Application {
        snapshot: source.snapshot(Some(subscription.clone())).await?,
        clusters: pluralize(
            Subscription::view(&subscription)
                .status()
                .binding_clusters()
                .len(),
            "cluster",
            "clusters",
        ),
        source,
        subscription,
        namespace,
        location,
    };
    match verb {
        "undo" | "restore" => application.restore(verb).await,
        "sync" => Ok(application.sync()),
        "scale" => application.scale().await,
        "fetch" | "suspend" | "unsuspend" => application.steer_source(verb),
        _ => Err(unknown(verb)),
    }
}

struct Application<'a> {
    source: &'a Source,
    subscription: Arc<Value>,
    snapshot: Snapshot,
    namespace: &'a str,
    /// Such as `3 clusters`.
    clusters: String,
    location: &'a Location,
}

impl<'a> Application<'a> {
    fn title(&self, verb: &str) -> String {
        format!("{verb} {}", meta::name(&self.subscription))
    }

    fn warn_of_source(&self, plan: &mut Plan<'_>) {
        if !self.snapshot.sources.is_empty() {
            plan.warn("A Source manages this application, and may replace this change. Make it in the repository too.");
        }
    }

    /// Names the other Subscriptions that deliver one of these templates.
    async fn warn_of_sharing(&self, plan: &mut Plan<'_>, feeds: &[Feed]) {
        let mut others = self.source.visible(&SUBSCRIPTIONS).await;
        others.retain(|other| {
            let shares = |it: &Feed| feeds.iter().any(|feed| feed.is_same(it));
            meta::uid(other) != meta::uid(&self.subscription) && Feed::all_from_spec(other).iter().any(shares)
        });
        if !others.is_empty() {
            let names = overview::examples(&Vec::from_iter(others.iter().map(|it| qualified_name(it))));
            plan.warn(format!(
                "This also changes other applications that use the same templates: {names}"
            ));
        }
    }

    /// `undo` restores the previous revision, and `restore` any.
    async fn restore(self, verb: &str) -> Result<Plan<'a>, ApiError> {
        let (hub, subscription) = (&self.source.hub, self.subscription.clone());
        if self.snapshot.rollout_of(&subscription).is_some() {
            return Err(conflict(
                "a Rollout controls this application; undo it from the application's page",
            ));
        }
        let mut number = self.location.get("revision").parse().ok();
        if verb == "undo" {
            let previous = history::undo_target(hub, &subscription)
                .await
                .map_err(command_error)?;
            number = previous.filter(|_| number.is_none() || number == previous);
        }
        let number = number.ok_or_else(|| {
            conflict("the application has changed since the page showed it; nothing was undone")
        })?;
        let preview = history::preview_undo(hub, &subscription, number)
            .await
            .map_err(command_error)?;
        let title = format!("{} to revision {number}", self.title("Roll back"));
        let mut plan = Plan::new("Roll back", title, ("patch", SUBSCRIPTIONS, self.namespace));
        plan.say(format!(
            "These changes reach {} at once, and become a new revision.",
            self.clusters
        ));
        plan.effect.extend(diff::losses(&preview));
        self.warn_of_source(&mut plan);
        let feeds = Vec::from_iter(
            preview
                .changes
                .iter()
                .filter(|it| it.after.is_some())
                .map(|it| it.feed.clone()),
        );
        self.warn_of_sharing(&mut plan, &feeds).await;
        plan.changes = diff::blocks(&preview.changes);
        Ok(plan.writing(async move {
            history::undo(hub, &subscription, Some(number), &mut Confirmed)
                .await
                .map(drop)
        }))
    }

    fn sync(self) -> Plan<'a> {
        let mut plan = Plan::new(
            "Sync",
            self.title("Sync"),
            ("patch", SUBSCRIPTIONS, self.namespace),
        );
        plan.say(format!(
            "In {}, changes made by hand are reverted and failed applies are retried, once and without backoff.",
            self.clusters
        ));
        let tenancy = Tenancy::new(&self.snapshot.teams, &self.snapshot.team_namespaces);
        if let Owner::Frozen(reason) = tenancy.owner(self.namespace) {
            plan.warn(format!(
                "This has no effect while the namespace is frozen: {reason}"
            ));
        }
        let drift = overview::condition(&self.subscription, fleet_api::reasons::DRIFTED);
        if drift["status"] == "True" {
            plan.warn(format!("This repairs: {}", text(&drift["message"])));
        }
        let (source, name) = (self.source, qualified_name(&self.subscription));
        plan.writing(async move {
            sync::request(&source.hub, &name, sync::Additions::Keep, source.env.now())
                .await
                .map(drop)
        })
    }

    async fn scale(self) -> Result<Plan<'a>, ApiError> {
        let (hub, workloads) = (&self.source.hub, workloads(&self.subscription));
        let chosen = self.location.get("workload");
        let feed = workloads
            .iter()
            .find(|it| chosen.is_empty() || it.to_string() == chosen);
        let feed = feed
            .ok_or_else(|| conflict("the application has no such Deployment, StatefulSet or ReplicaSet"))?;
        let template = ScalableTemplate::read(hub, &self.subscription, feed)
            .await
            .map_err(command_error)?;
        let mut plan = Plan::new(
            "Scale",
            format!("Scale {feed}"),
            ("patch", ScalableTemplate::subresource(feed), &feed.namespace),
        );
        let path = format!("{}/scale", href::application(&self.subscription));
        let tab = |it: &Feed| {
            (
                link(
                    it.to_string(),
                    path.clone() + &query_string(&[("workload", &it.to_string())]),
                ),
                it == feed,
            )
        };
        plan.effect.extend(
            (workloads.len() > 1).then(|| Block::Tabs("Workload", workloads.iter().map(tab).collect())),
        );
        let (input, current) = (self.location.get("replicas"), template.replicas);
        plan.effect.push(Block::Input(Field {
            label: "Replicas",
            name: "replicas",
            placeholder: "",
            value: if input.is_empty() {
                current.to_string()
            } else {
                input.to_owned()
            },
            kept: vec![("workload".to_owned(), feed.to_string())],
        }));
        let Some(replicas) = input.parse::<i32>().ok().and_then(|it| u32::try_from(it).ok()) else {
            if !input.is_empty() {
                plan.warn(format!("{input:?} is not a number of replicas"));
            }
            return Ok(plan);
        };
        let spread = if Subscription::view(&self.subscription).is_dividing() {
            "divided among"
        } else {
            "in each of"
        };
        plan.say(format!(
            "Replicas go from {current} to {replicas}, {spread} {}.",
            self.clusters
        ));
        if self.snapshot.rollout_of(&self.subscription).is_some()
            && !Subscription::view(&self.subscription).is_dividing()
        {
            plan.say("This is a new version, which the Rollout delivers in waves.");
        }
        let snapshot = &self.snapshot;
        let overrides = snapshot
            .overrides
            .iter()
            .filter(|it| fleet_api::overrides::belongs_to(it, &self.subscription));
        let policies = snapshot.globalizations.iter().chain(&snapshot.localizations);
        let overriding =
            overrides.chain(policies.filter(|it| Globalization::view(it).target().is_same(feed)));
        let overriding = overriding.filter(|it| it["spec"].to_string().contains("replicas"));
        let names = Vec::from_iter(overriding.map(|it| format!("{} {}", meta::kind(it), meta::name(it))));
        if !names.is_empty() {
            plan.warn(format!(
                "These overrides mention replicas, and win where they apply: {}",
                overview::examples(&names)
            ));
        }
        self.warn_of_source(&mut plan);
        self.warn_of_sharing(&mut plan, std::slice::from_ref(feed)).await;
        Ok(plan.writing(async move { template.scale(replicas).await }))
    }

    fn steer_source(self, verb: &str) -> Result<Plan<'a>, ApiError> {
        let origin = self
            .snapshot
            .sources
            .first()
            .ok_or_else(|| conflict("the application has no Source"))?;
        let applied =
            fleet_api::sources::describe(fleet_api::sources::Source::view(origin).status().revision());
        let newest = format!(
            "The newest revision is fetched now. If it is not {applied}, it is delivered to {}.",
            self.clusters
        );
        let (button, operation, effect) = match verb {
            "suspend" => (
                "Suspend",
                Operation::Suspend,
                format!(
                    "No new revision is applied, and {applied} keeps running in {}.",
                    self.clusters
                ),
            ),
            "unsuspend" => ("Resume", Operation::Resume, newest),
            _ => (
                "Fetch",
                Operation::Sync {
                    force: false,
                    now: self.source.env.now(),
                },
                newest,
            ),
        };
        let mut plan = Plan::new(
            button,
            self.title(&format!("{button} the Source of")),
            ("patch", SOURCES, self.namespace),
        );
        plan.say(effect);
        let (hub, name) = (&self.source.hub, qualified_name(origin));
        Ok(plan.writing(async move {
            application::source::change(hub, &name.parse()?, operation, application::DryRunMode::No)
                .await
                .map(drop)
        }))
    }
}
