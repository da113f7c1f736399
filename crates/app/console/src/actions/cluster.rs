//! The actions on a cluster, as `tombolo clusters label`, `cordon` and `uncordon`.

use std::sync::Arc;

use application::clusters::{self, Scheduling};
use application::metadata::{ExistingValues, MetadataChanges};
use application::preview::Preview;
use fleet_api::apps::{Globalization, SUBSCRIPTIONS, Subscription};
use fleet_api::clusters::{MANAGED_CLUSTERS, is_cordoned};
use fleet_api::overrides::Override;
use fleet_api::rollouts::Rollout;
use fleet_api::teams::Tenancy;
use fleet_status::overview::{self, Snapshot, pluralize, qualified_name};
use machinery::selector::LabelSelector;
use machinery::{ApiError, meta, names};
use serde_json::{Value, json};

use super::{Plan, unknown};
use crate::diff;
use crate::pages::{Location, href};
use crate::source::{Source, api_error, command_error};
use crate::view::{Action, Block, Cell, Field, Health, link};

pub(crate) async fn buttons(source: &Source, cluster: &Value) -> Vec<Action> {
    if source
        .can("patch", &MANAGED_CLUSTERS, Some(meta::namespace(cluster)))
        .await
        != Ok(true)
    {
        return Vec::new();
    }
    let scheduling = if is_cordoned(cluster) {
        ("Uncordon…", "uncordon")
    } else {
        ("Cordon…", "cordon")
    };
    let button = |(label, verb)| Action::link(label, format!("{}/{verb}", href::cluster(cluster)));
    [("Label…", "label"), scheduling].map(button).into()
}

pub(super) async fn plan<'a>(
    source: &'a Source,
    (namespace, name): (&'a str, &str),
    verb: &str,
    location: &Location,
) -> Result<Plan<'a>, ApiError> {
    let cluster = source
        .hub
        .client
        .get(&MANAGED_CLUSTERS, Some(namespace), name)
        .await;
    let cluster = cluster.map_err(|error| api_error(&error))?;
    let new = |button| {
        Plan::new(
            button,
            format!("{button} {name}"),
            ("patch", MANAGED_CLUSTERS, namespace),
        )
    };
    let (mut plan, scheduling) = match verb {
        "label" => return label(source, new("Label"), cluster, location).await,
        "cordon" => (new("Cordon"), Scheduling::Cordoned),
        "uncordon" => (new("Uncordon"), Scheduling::Uncordoned),
        _ => return Err(unknown(verb)),
    };
    let (key, snapshot) = (qualified_name(&cluster), source.snapshot(None).await?);
    let after = clusters::with_scheduling(&cluster, scheduling);
    let is_bound = |it: &&Arc<Value>| Subscription::view(it).status().binding_clusters().contains(&key);
    let concerned = match scheduling {
        Scheduling::Cordoned => Vec::from_iter(snapshot.subscriptions.iter().filter(is_bound)),
        Scheduling::Uncordoned => Vec::from_iter(
            rebound(&snapshot, &after)
                .into_iter()
                .filter(|it| it.1)
                .map(|it| it.0),
        ),
    };
    let preview = Preview::of_cluster(&source.hub, &cluster, &after).await;
    plan.effect.extend(diff::losses(&preview.map_err(command_error)?));
    let count = pluralize(concerned.len(), "application", "applications");
    plan.say(match scheduling {
        Scheduling::Cordoned => format!("No new applications or replicas are placed here. What runs here stays, and gets updates: {count}."),
        Scheduling::Uncordoned => format!("Applications and replicas are placed here again. Waiting for that: {count}."),
    });
    plan.effect.extend(
        (!concerned.is_empty()).then(|| Block::Chips(concerned.into_iter().map(|it| name_of(it)).collect())),
    );
    Ok(plan.writing(async move {
        let cluster = fleet_client::clusters::find(&source.hub, &key).await?;
        clusters::set_scheduling(&source.hub, &cluster, scheduling)
            .await
            .map(drop)
    }))
}

/// Returns the Subscriptions that the scheduler binds to an edited cluster (`true`), or unbinds from it.
fn rebound<'a>(snapshot: &'a Snapshot, after: &Value) -> Vec<(&'a Arc<Value>, bool)> {
    let (key, tenancy) = (
        qualified_name(after),
        Tenancy::new(&snapshot.teams, &snapshot.team_namespaces),
    );
    let clusters = snapshot.clusters.iter().flatten().map(|it| &**it).chain([after]);
    let scheduler =
        placement::preview::Preview::new(snapshot.subscriptions.iter().map(|it| &**it), clusters, &tenancy);
    let change = |it: &'a Arc<Value>| {
        let is_bound = scheduler.bound(it).contains(&key);
        (is_bound != Subscription::view(it).status().binding_clusters().contains(&key))
            .then_some((it, is_bound))
    };
    snapshot
        .subscriptions
        .iter()
        .filter(|it| !meta::is_deleting(it))
        .filter_map(change)
        .collect()
}

fn name_of(object: &Value) -> Cell {
    if meta::kind(object) == SUBSCRIPTIONS.kind {
        return link(qualified_name(object), href::application(object)).into();
    }
    qualified_name(object).into()
}

/// Whether a Subscription within its Team, a Team or an override selects a cluster. An absent selector depends on no label.
fn selects(object: &Value, cluster: &Value, tenancy: &Tenancy) -> bool {
    let owner = tenancy.owner(meta::namespace(object));
    if Subscription::view(object).spec().subscribers().is_present()
        && owner.bounds().is_some_and(|it| !it.selects(cluster))
    {
        return false;
    }
    let subscribers = Subscription::view(object).spec().subscribers().iter();
    // Teams and waves have a `clusterSelector` too.
    let selectors = subscribers.map(|it| it.cluster_affinity()).chain([
        Override::view(object).spec().cluster_selector(),
        Globalization::view(object).spec().cluster_affinity(),
    ]);
    let mut selectors = selectors
        .filter(|it| it.is_object())
        .filter_map(|it| LabelSelector::from_value(it).ok());
    selectors.any(|it| it.matches(|key| fleet_api::clusters::label(cluster, key)))
}

/// Lists the Subscriptions that gain or lose a cluster, the other objects whose selectors match only one of its two
/// states, and the Overrides that use a changed label.
fn affected(snapshot: &Snapshot, before: &Value, after: &Value) -> Vec<[Cell; 3]> {
    let keys = [before, after]
        .into_iter()
        .flat_map(|it| meta::labels(it).into_iter().flatten())
        .map(|it| it.0);
    let changed = Vec::from_iter(keys.filter(|it| meta::label(before, it) != meta::label(after, it)));
    let tenancy = Tenancy::new(&snapshot.teams, &snapshot.team_namespaces);
    let row = |it: &Arc<Value>| {
        let spec = Override::view(it).spec();
        let uses_label = || {
            let text = [spec.patch(), spec.values()].map(Value::to_string).concat();
            spec.template() == Some(true)
                && text.contains(".labels")
                && changed.iter().any(|key| text.contains(*key))
        };
        let status = match [before, after].map(|cluster| selects(it, cluster, &tenancy)) {
            [false, true] => Health::Ok.status("Starts to select the cluster"),
            [true, false] => Health::Warning.status("No longer selects the cluster"),
            _ if uses_label() => Health::Busy.status("Uses a changed label in its templates"),
            _ => return None,
        };
        Some([meta::kind(it).into(), name_of(it), status.into()])
    };
    let subscriptions = rebound(snapshot, after).into_iter().map(|(it, is_bound)| {
        let status = if is_bound {
            Health::Ok.status("Is delivered to the cluster")
        } else {
            Health::Warning.status("Leaves the cluster")
        };
        [meta::kind(it).into(), name_of(it), status.into()]
    });
    let policies = snapshot.overrides.iter().chain(&snapshot.globalizations);
    snapshot
        .teams
        .iter()
        .filter_map(row)
        .chain(subscriptions)
        .chain(policies.filter_map(row))
        .collect()
}

/// Whether a Subscription is in the middle of a rollout whose waves change between the two states of a cluster.
fn is_gated(snapshot: &Snapshot, subscription: &Value, states: [&Value; 2]) -> bool {
    let rollout = snapshot.rollout_of(subscription);
    let Some(rollout) = rollout.filter(|it| Rollout::view(it).status().has_new_target()) else {
        return false;
    };
    let tenancy = Tenancy::new(&snapshot.teams, &snapshot.team_namespaces);
    let [before, after] = states.map(|cluster| {
        let waves = Rollout::view(&rollout)
            .spec()
            .waves()
            .iter()
            .map(|wave| selects(&json!({"spec": wave.json()}), cluster, &tenancy));
        selects(subscription, cluster, &tenancy).then(|| Vec::from_iter(waves))
    });
    before != after
}

fn parse(input: &str) -> Result<MetadataChanges, String> {
    let words = input
        .split(|c: char| c == ',' || c.is_whitespace())
        .filter(|it| !it.is_empty());
    let words = Vec::from_iter(words.map(str::to_owned));
    for (key, value) in words.iter().filter_map(|it| it.split_once('=')) {
        let checked = names::validate_label_key(key).and_then(|()| names::validate_label_value(value));
        checked.map_err(|problem| format!("{key}={value}: {problem}"))?;
    }
    MetadataChanges::parse(&words).map_err(|error| error.to_string())
}

async fn label<'a>(
    source: &'a Source,
    mut plan: Plan<'a>,
    cluster: Value,
    location: &Location,
) -> Result<Plan<'a>, ApiError> {
    let input = location.get("labels");
    plan.effect.push(Block::Input(Field {
        label: "Labels to set or remove",
        name: "labels",
        placeholder: "env=prod canary-",
        value: input.to_owned(),
        kept: Vec::new(),
    }));
    let changes = match parse(input) {
        Ok(changes) => changes,
        Err(_) if input.is_empty() => return Ok(plan),
        Err(problem) => {
            plan.warn(problem);
            return Ok(plan);
        }
    };
    let after = changes.relabeled(&cluster, ExistingValues::Replace);
    let preview = Preview::of_cluster(&source.hub, &cluster, &after)
        .await
        .map_err(command_error)?;
    let snapshot = source.snapshot(None).await?;
    let rows = affected(&snapshot, &cluster, &after);
    let gated = Vec::from_iter(
        snapshot
            .subscriptions
            .iter()
            .filter(|it| is_gated(&snapshot, it, [&cluster, &after])),
    );
    if !gated.is_empty() {
        plan.warn(format!(
            "The waves of a rollout are formed again, which can move a cluster ahead of an approval or a window: {}",
            overview::examples(&Vec::from_iter(gated.iter().map(|it| qualified_name(it))))
        ));
    }
    let is_changed = |key: &&str| meta::label(&cluster, key) != meta::label(&after, key);
    for key in [fleet_api::labels::CLUSTER_ID, fleet_api::labels::CLUSTER_NAME]
        .into_iter()
        .filter(is_changed)
    {
        plan.warn(format!(
            "The label {key} identifies the cluster. Selectors and commands rely on its value."
        ));
    }
    let fields = application::plan::changed_fields(&cluster["metadata"], &after["metadata"]);
    plan.effect.extend(diff::losses(&preview));
    plan.changes = vec![Block::Facts(vec![("Labels", Cell::Code(fields))])];
    if rows.is_empty() {
        plan.say("No application, selector or template that you may see is affected.");
    } else {
        plan.say("An application is deleted from a cluster that it leaves. A Team's applications are deleted from every cluster that the Team loses.");
        plan.changes.push(Block::table(["Kind", "Name", "Effect"], rows));
    }
    Ok(plan.writing(async move {
        let cluster = fleet_client::clusters::find(&source.hub, &qualified_name(&cluster)).await?;
        clusters::label(&source.hub, &cluster, &changes, ExistingValues::Replace)
            .await
            .map(drop)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_leaves_a_team_loses_its_applications_and_reforms_their_waves() {
        let team = json!({
            "kind": "Team", "metadata": {"name": "t"}, "status": {"namespaces": ["n"]},
            "spec": {"namespaces": ["n"], "clusterSelector": {"matchLabels": {"team": "t"}}},
        });
        let metadata = json!({"namespace": "n", "name": "a"});
        let snapshot = Snapshot {
            teams: vec![team.into()],
            team_namespaces: vec![json!({"metadata": {"name": "n", "labels": {fleet_api::teams::LABEL: "t"}}}).into()],
            subscriptions: vec![json!({"metadata": metadata, "spec": {"subscribers": [{"clusterAffinity": {}}]}, "status": {"bindingClusters": ["ns/c"]}}).into()],
            rollouts: vec![json!({"metadata": metadata, "spec": {"subscription": "a"}, "status": {"targetVersion": "new"}}).into()],
            ..Snapshot::default()
        };
        let [inside, outside] = ["t", "other"]
            .map(|it| json!({"metadata": {"namespace": "ns", "name": "c", "labels": {"team": it}}}));
        let names = Vec::from_iter(
            affected(&snapshot, &inside, &outside)
                .into_iter()
                .map(|[_, name, _]| name),
        );
        assert_eq!(names, ["t", "n/a"].map(Cell::from));
        assert_eq!(
            [&outside, &inside].map(|it| is_gated(&snapshot, &snapshot.subscriptions[0], [&inside, it])),
            [true, false]
        );
    }

    #[test]
    fn a_label_affects_only_what_selects_by_it_or_uses_it() {
        let object = |name: &str, spec: Value| {
            Arc::new(json!({"kind": "K", "metadata": {"name": name}, "spec": spec}))
        };
        let bound = |name: &str, spec: Value, clusters: &[&str]| {
            let mut it = object(name, spec);
            Arc::make_mut(&mut it)["status"] = json!({"bindingClusters": clusters});
            it
        };
        let env = |value: &str| json!({"matchLabels": {"env": value}});
        let snapshot = Snapshot {
            teams: vec![object("lost", json!({"clusterSelector": env("test")}))],
            clusters: Some(vec![
                json!({"metadata": {"namespace": "ns", "name": "d", "labels": {"env": "prod"}}}).into(),
            ]),
            subscriptions: vec![
                bound(
                    "gained",
                    json!({"subscribers": [{"clusterAffinity": env("prod")}]}),
                    &["ns/d"],
                ),
                bound(
                    "full",
                    json!({"schedulingBySubGroup": true, "subscribers": [{"clusterAffinity": env("prod"), "subGroupStrategy": {"minClusters": 1}}]}),
                    &["ns/d"],
                ),
                bound(
                    "either",
                    json!({"subscribers": [{"clusterAffinity": env("prod")}, {"clusterAffinity": env("test")}]}),
                    &["ns/c", "ns/d"],
                ),
                bound(
                    "all",
                    json!({"subscribers": [{"clusterAffinity": {}}]}),
                    &["ns/c", "ns/d"],
                ),
            ],
            overrides: vec![
                object(
                    "uses",
                    json!({"template": true, "values": {"a": "{{ .cluster.labels.env }}"}}),
                ),
                object(
                    "other",
                    json!({"template": true, "values": {"a": "{{ .cluster.labels.zone }}"}}),
                ),
            ],
            ..Snapshot::default()
        };
        let [before, after] = ["test", "prod"].map(
            |it| json!({"metadata": {"namespace": "ns", "name": "c", "labels": {"env": it, "zone": "a"}}}),
        );
        let names = Vec::from_iter(
            affected(&snapshot, &before, &after)
                .into_iter()
                .map(|[_, name, _]| name),
        );
        assert_eq!(names, ["lost", "gained", "uses"].map(Cell::from));
    }
}
