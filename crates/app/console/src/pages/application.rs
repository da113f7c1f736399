//! An application: whether it serves, its problems and their likely cause, its rollout, clusters, revisions and placement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use application::explain::Explanation;
use clock::MutexExt as _;
use distribution::ordering::dependencies::direct;
use fleet_api::apps::{DESCRIPTIONS, SUBSCRIPTIONS, Subscription};
use fleet_api::labels::SUBSCRIPTION_UID;
use fleet_api::sources::{COMMIT, SOURCES};
use fleet_client::Lister as _;
use fleet_status::overview::{self, Snapshot, has_lost_tunnel};
use machinery::json::list;
use machinery::{ApiError, meta};
use search_api::PEDIA_CLUSTERS;
use serde_json::Value;

use super::fleet::{self, Cluster};
use super::listing::Filter;
use super::matrix::{self, Delivery};
use super::{
    Location, ROWS, commits, dependencies, health, href, names, not_found, overrides, problems, revisions,
    rollout, roots, serving, tree,
};
use crate::actions;
use crate::source::{Source, api_error};
use crate::view::{Action, Block, Health, Page, Section};

const FILTER_FROM: usize = 10;

pub(super) async fn find(source: &Source, namespace: &str, name: &str) -> Result<Arc<Value>, ApiError> {
    let listed = source
        .objects(&SUBSCRIPTIONS, Some(namespace), "")
        .await
        .map_err(|error| api_error(&error))?;
    let subscription = listed.into_iter().find(|it| meta::name(it) == name);
    subscription.ok_or_else(|| not_found(format!("Subscription {namespace}/{name} not found")))
}

pub(super) async fn load(
    source: &Arc<Source>,
    namespace: &str,
    name: &str,
    location: &Location,
) -> Result<Page, ApiError> {
    match find(source, namespace, name).await {
        Err(error) if error.code == 404 => {
            let all = source
                .objects(&SOURCES, Some(namespace), "")
                .await
                .unwrap_or_default();
            let found = all.into_iter().find(|it| meta::name(it) == name);
            roots::load(source, found.ok_or(error)?, location).await
        }
        found => page(source, found?, location).await,
    }
}

async fn page(source: &Arc<Source>, subscription: Arc<Value>, location: &Location) -> Result<Page, ApiError> {
    let selector = format!("{SUBSCRIPTION_UID}={}", meta::uid(&subscription));
    let (descriptions, pedia_clusters) = (DESCRIPTIONS, PEDIA_CLUSTERS);
    let (snapshot, explanation, descriptions, pedia_clusters, log) = tokio::join!(
        source.snapshot(Some(subscription.clone())),
        source.explanation(&subscription),
        source.objects(&descriptions, None, &selector),
        source.visible(&pedia_clusters),
        revisions::read(source, &subscription),
    );
    let snapshot = snapshot?;
    let report = overview::report(&snapshot);
    let status = health::applications(&snapshot, &report).remove(0).status;
    let is_busy = status.health == Health::Busy;
    let unavailable = if is_busy { Health::Busy } else { Health::Error };

    let filter = Filter::new(location);
    let mut clusters = fleet::all(snapshot.clusters.as_deref().unwrap_or_default(), &pedia_clusters);
    clusters.retain(|it| it.member().is_some());
    let field = (clusters.len() >= FILTER_FROM || !filter.is_empty()).then(|| filter.field());
    clusters.retain(|it| filter.matches(it.object));
    let bound = bound_clusters(&subscription, &clusters);

    let explained = explanation.as_ref().and_then(|it| it.as_deref().ok());
    let known_revisions = log.as_ref().and_then(|it| it.as_ref().ok()).map_or(&[][..], list);
    let assigned = revisions::Assigned::new(&subscription, explained, known_revisions);
    let delivery = |cluster: &Value| Delivery {
        is_silent: has_lost_tunnel(cluster, snapshot.tunnels.as_ref()),
        wave: explained
            .and_then(|it| it.wave(meta::namespace(cluster)))
            .unwrap_or_default(),
        revision: assigned.in_cluster(cluster).unwrap_or_default(),
        waiting: explained
            .and_then(|it| it.waiting(meta::namespace(cluster)))
            .unwrap_or_default(),
    };
    let known = source.known_states(&subscription).await;
    let groups =
        descriptions.map(|it| matrix::groups(&mut known.locked(), &subscription, &bound, &it, delivery));
    let readiness = match &groups {
        _ if report.subscriptions[0].clusters == 0 => {
            vec![Block::text("It is not scheduled to any cluster.")]
        }
        Ok(_) if bound.is_empty() && !filter.is_empty() => vec![filter.no_match()],
        Ok(groups) if !bound.is_empty() => matrix::blocks(&subscription, groups, unavailable, location),
        Ok(_) | Err(_) => vec![
            matrix::totals(&report.subscriptions[0].feeds, unavailable),
            Block::text(
                "The state in each cluster needs permission to list ManagedClusters and Descriptions.",
            ),
        ],
    };
    let groups = groups.as_deref().unwrap_or_default();
    let repository = commits::repository(&snapshot.sources, &subscription);
    let failing = groups
        .iter()
        .filter(|it| it.is_failing() && unavailable == Health::Error);
    let failing = failing
        .flat_map(|it| &it.clusters)
        .map(|it| meta::namespace(it.object));
    let (suspects, overrides) =
        overrides::blocks(&subscription, &bound, &failing.collect(), &snapshot, location);
    let strategy = explained.map_or("", Explanation::strategy);
    let rollout = snapshot.rollout_of(&subscription);
    let own = snapshot.sources.first().map(|it| &**it);
    let [definition, releases] = own.map(roots::definitions).unwrap_or_default();
    Ok(Page {
        context: roots::context(meta::namespace(&subscription), own),
        title: meta::name(&subscription).to_owned(),
        status: Some(status),
        actions: buttons(source, &subscription, &snapshot, known_revisions).await,
        sections: vec![
            serving::section(groups, rollout.as_deref(), unavailable),
            problems::section(&report, &snapshot, location),
            Section::new("Likely cause", suspects).subtitled("overrides that apply only where it fails"),
            rollout
                .map(|it| rollout::section(&it, unavailable))
                .unwrap_or_default(),
            Section::new("Readiness", field.into_iter().chain(readiness)),
            tree::section(source, &subscription, groups, unavailable, location).await,
            dependencies(source, &subscription, &snapshot).await,
            origin(&snapshot, &subscription),
            definition,
            releases,
            revisions::section(&subscription, repository, log),
            Section::new("Overrides", overrides).subtitled("a later one wins"),
            Section::new(
                "Placement",
                super::blocks("the placement", explanation.clone(), |it| {
                    placement(&it, &clusters, location)
                }),
            )
            .subtitled(strategy),
        ],
    })
}

fn bound_clusters<'a>(subscription: &Value, clusters: &[Cluster<'a>]) -> Vec<Cluster<'a>> {
    let keys = BTreeSet::from_iter(Subscription::view(subscription).status().bound_clusters());
    let bound = clusters
        .iter()
        .filter(|it| keys.contains(&(meta::namespace(it.object), it.name())));
    bound.copied().collect()
}

async fn buttons(
    source: &Source,
    subscription: &Value,
    snapshot: &Snapshot,
    revisions: &[Value],
) -> Vec<Action> {
    let mut buttons = actions::application_buttons(source, subscription, snapshot, revisions).await;
    let has_pods = fleet_api::feed::Feed::all_from_spec(subscription)
        .iter()
        .any(|it| it.is_chart() || overview::workload_resource(it).is_some());
    buttons.extend(has_pods.then(|| Action::link("All logs", href::logs(subscription, None))));
    buttons
}

async fn dependencies(source: &Source, subscription: &Arc<Value>, snapshot: &Snapshot) -> Section {
    let all = source.visible(&SUBSCRIPTIONS).await;
    let edges = all.iter().flat_map(|it| direct(it));
    let required = BTreeSet::from_iter(edges.chain(direct(subscription)));
    let others = all.iter().filter(|it| {
        meta::uid(it) != meta::uid(subscription)
            && (direct(it).next().is_some() || required.contains(&(meta::namespace(it), meta::name(it))))
    });
    if direct(subscription).next().is_none()
        && !required.contains(&(meta::namespace(subscription), meta::name(subscription)))
    {
        return Section::default();
    }
    let related = Snapshot {
        subscriptions: others.chain([subscription]).cloned().collect(),
        clusters: snapshot.clusters.clone(),
        tunnels: snapshot.tunnels.clone(),
        rollouts: source.visible(&fleet_api::rollouts::ROLLOUTS).await,
        now: snapshot.now,
        ..Snapshot::default()
    };
    dependencies::section(
        subscription,
        &health::applications(&related, &overview::report(&related)),
    )
}

/// Names the commit that a Source has applied.
fn origin(snapshot: &Snapshot, subscription: &Value) -> Section {
    let Some(source) = snapshot.sources.first() else {
        return Section::default();
    };
    let revision = fleet_api::sources::Source::view(source).status().revision();
    let synced = commits::cell(revision.name().to_owned(), revision.url(), revision.id());
    let remotes = revision
        .remotes()
        .iter()
        .map(|it| ("Remote", it.to_owned().into()));
    let facts = [
        ("Sync", roots::sync_status(source).into()),
        ("Last synced", synced),
        (
            "Last change",
            meta::annotation(subscription, COMMIT).unwrap_or_default().into(),
        ),
    ];
    Section::new(
        "Source",
        [Block::Facts(facts.into_iter().chain(remotes).collect())],
    )
    .subtitled(revision.url())
}

/// Clusters with the same verdict, reason and share are in one row.
fn placement(explanation: &Explanation, clusters: &[Cluster<'_>], location: &Location) -> Vec<Block> {
    let by_key = BTreeMap::from_iter(
        explanation
            .rows
            .iter()
            .map(|it| ((&*it.cluster.namespace, &*it.cluster.name), it)),
    );
    let mut groups: BTreeMap<_, (Vec<_>, BTreeSet<_>)> = BTreeMap::new();
    for cluster in clusters {
        let Some(row) = by_key.get(&(meta::namespace(cluster.object), cluster.name())) else {
            continue;
        };
        let rank = (row.verdict == "unmatched", row.verdict == "chosen");
        let key = (rank, row.verdict, &*row.message, explanation.share(&row.cluster));
        let (members, scores) = groups.entry(key).or_default();
        members.push((cluster, &*row.remedy));
        scores.extend(row.total);
    }
    let groups = Vec::from_iter(groups);
    let (shown, pager) = location.paginate("placements", &groups, ROWS);
    let rows = shown
        .iter()
        .map(|((_, verdict, message, share), (members, scores))| {
            let health = match *verdict {
                "chosen" => Health::Ok,
                "rejected" | "leaving" => Health::Warning,
                _ => Health::Neutral,
            };
            let why = match (*message, members[0]) {
                ("", _) => "it matches a subscriber and passes all filters".to_owned(),
                (why, (_, "")) => why.to_owned(),
                (why, (first, remedy)) => format!("{why}. To change that for {}: {remedy}", first.name()),
            };
            let scores = BTreeSet::from_iter(scores.first().into_iter().chain(scores.last()));
            [
                names(members.iter().map(|it| it.0.link())),
                health.status(*verdict).into(),
                why.into(),
                Vec::from_iter(scores.iter().map(ToString::to_string))
                    .join(" to ")
                    .into(),
                if share == "-" {
                    "".into()
                } else {
                    share.clone().into()
                },
            ]
        });
    let head = ["Clusters", "Verdict", "Why", "Score", "Replicas"];
    let table = (!groups.is_empty()).then(|| Block::table(head, rows).without_empty_columns());
    let conclusion = explanation
        .conclusion
        .lines()
        .next()
        .map(|it| Block::text(format!("Scheduler: {it}")));
    [table, pager, conclusion].into_iter().flatten().collect()
}
