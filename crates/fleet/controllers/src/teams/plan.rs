//! Plans the objects and the status of one Team. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use distribution::status::Causes;
use distribution::{Action, Next, Plan};
use fleet_api::apps::Subscription;
use fleet_api::clusters::{ManagedCluster, OUTDATED_AGENT};
use fleet_api::teams::{self, Bounds, Team};
use fleet_api::{apps, kubernetes, reasons};
use jiff::Timestamp;
use machinery::{ApiResource, conditions, meta, patch};
use serde_json::{Value, json};

use super::{policies, rbac, setup};

/// The kinds that are created for a Team on the hub, with its label, and are deleted with it.
pub(super) const HUB_RESOURCES: [ApiResource; 5] = [
    kubernetes::ROLE_BINDINGS,
    kubernetes::CLUSTER_ROLES,
    kubernetes::CLUSTER_ROLE_BINDINGS,
    policies::POLICIES,
    policies::BINDINGS,
];

/// How often a namespace that cannot be claimed is checked, since it is not watched without its label.
const CONFLICT_POLL: Duration = Duration::from_secs(5);

/// The inputs of [`plan`].
pub(super) struct View<'a> {
    /// `None` if it is deleted.
    pub(super) team: Option<&'a Value>,
    /// Those of its `spec.namespaces` that exist.
    pub(super) namespaces: &'a [Arc<Value>],
    /// Lists the Subscriptions in a namespace.
    pub(super) subscriptions: &'a dyn Fn(&str) -> Vec<Arc<Value>>,
    pub(super) clusters: &'a [Arc<Value>],
    /// Its objects of [`HUB_RESOURCES`], and its setup Descriptions.
    pub(super) existing: &'a [Arc<Value>],
    pub(super) admin_namespaces: Option<&'a [String]>,
    pub(super) reserved_namespace: &'a str,
    pub(super) now: Timestamp,
}

/// Reconciles a Team. One that is invalid loses its permissions like one that is deleted. Its namespaces stay.
pub(super) fn plan(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    let Some(team) = view.team else {
        sync(view, Vec::new(), &mut plan);
        return plan;
    };
    let mut status = json!({"namespaces": null, "clusters": null, "adminNamespaces": view.admin_namespaces});
    let mut problems = Vec::new();
    match Bounds::new(team, |_| false) {
        Err(problem) => {
            sync(view, Vec::new(), &mut plan);
            problems.push((
                reasons::INVALID_SPEC,
                format!("{problem}; the Team's namespaces are frozen"),
            ));
        }
        Ok(mut bounds) => {
            for name in Team::view(team).spec().namespaces().iter() {
                match claim(view, &bounds, name) {
                    Ok(action) => {
                        plan.actions.extend(action);
                        bounds.namespaces.insert(name.to_owned());
                    }
                    Err(problem) => {
                        problems.push(("NamespaceConflict", format!("namespace {name:?} {problem}")))
                    }
                }
            }
            if !problems.is_empty() {
                plan.next = Next::RequeueAfter(CONFLICT_POLL);
            }
            let clusters = view.clusters.iter().map(|it| &**it);
            let clusters: Vec<&Value> = clusters
                .filter(|it| bounds.selects(it) && !meta::is_deleting(it))
                .collect();
            let mut desired = rbac::objects(team, &bounds, &clusters);
            if bounds.is_enforced {
                desired.extend(policies::objects(team, &bounds));
            } else {
                problems.push((
                    "HubChecksSkipped",
                    format!("it has the annotation {}", teams::SKIP_HUB_CHECKS),
                ));
            }
            let (ready, pending) = set_up(view, &setup::description(team, &bounds), &clusters, &mut desired);
            let outdated = clusters
                .iter()
                .filter(|it| teams::is_supported(it) && ManagedCluster::view(it).has_outdated_agent())
                .count();
            if ready + outdated < clusters.len() {
                let role = Team::view(team)
                    .spec()
                    .member_role()
                    .filter(|it| !["edit", "view"].contains(it));
                let hint = role.map(|it| format!("spec.memberRole: a cluster needs the ClusterRole {it:?} and `tombolo join --teams --team-role {it}`"));
                problems.extend(hint.map(|it| ("ClustersNotSetUp", it)));
                problems.push(("ClustersNotSetUp", pending.to_text(clusters.len())));
            } else if outdated > 0 {
                // As the last problem, it is the condition's reason only if there is no other.
                problems.push((reasons::AGENT_UNSUPPORTED, pending.to_text(clusters.len())));
            }
            sync(view, desired, &mut plan);
            status["namespaces"] = json!(bounds.namespaces);
            status["clusters"] = json!(format!("{ready}/{}", clusters.len()));
        }
    }
    let ready = json!({
        "type": reasons::READY,
        "status": if problems.is_empty() { "True" } else { "False" },
        "reason": problems.first().map_or("SetUp", |(reason, _)| reason),
        "message": Vec::from_iter(problems.iter().map(|(_, message)| message.as_str())).join("; "),
        "observedGeneration": meta::generation(team),
        "lastTransitionTime": conditions::time(view.now),
    });
    status["conditions"] = json!(conditions::merge(
        Team::view(team).status().conditions().as_slice(),
        ready
    ));
    if !has_fields(&team["status"], &status) {
        plan.push(Action::patch_status(&teams::TEAMS, team, status));
    }
    plan
}

/// Returns the write that gives a namespace to a Team, if one is needed, or why the Team cannot have it.
fn claim(view: &View<'_>, bounds: &Bounds, name: &str) -> Result<Option<Action>, String> {
    let (team, resource) = (bounds.team.as_str(), kubernetes::NAMESPACES);
    let mut object = rbac::object(&resource, team, "", name, json!({}));
    if view
        .admin_namespaces
        .is_some_and(|all| all.iter().any(|it| it == name))
    {
        return Err("is one of the controllers' --admin-namespaces".to_owned());
    }
    let Some(current) = view.namespaces.iter().find(|it| meta::name(it) == name) else {
        return Ok(Some(Action::Create { resource, object }));
    };
    match teams::of(current) {
        _ if name == view.reserved_namespace => Err("holds the hub's Manifests".to_owned()),
        _ if meta::label(current, fleet_api::labels::CLUSTER_ID).is_some() => {
            Err("is the namespace of a member cluster, which can read its Secrets".to_owned())
        }
        _ if meta::is_deleting(current) => Err("is being deleted".to_owned()),
        Some(owner) if owner == team => Ok(None),
        Some(owner) => Err(format!(
            "belongs to Team {owner:?}; once that Team is gone or does not list it, run `kubectl label namespace {name} {}-`",
            teams::LABEL
        )),
        None => {
            check_bindings(view, bounds, name)?;
            meta::set_text(&mut object, "resourceVersion", meta::resource_version(current));
            Ok(Some(Action::patch(&resource, current, object)))
        }
    }
}

/// Refuses to take over a namespace whose applications would be removed from a cluster, as by a mistyped selector.
fn check_bindings(view: &View<'_>, bounds: &Bounds, namespace: &str) -> Result<(), String> {
    for subscription in (view.subscriptions)(namespace) {
        let bound = BTreeSet::from_iter(Subscription::view(&subscription).status().bound_namespaces());
        if let Some(cluster) = view
            .clusters
            .iter()
            .find(|it| bound.contains(meta::namespace(it)) && !bounds.selects(it))
        {
            return Err(format!(
                "is frozen, because its Subscription {:?} runs in cluster {:?}, which the Team does not select; select \
                 that cluster until the Team is ready, or delete the Subscription",
                meta::name(&subscription),
                meta::name(cluster)
            ));
        }
    }
    Ok(())
}

/// Adds a copy of the setup Description for each cluster that supports Teams. Returns how many clusters have applied
/// it, and why the others have not.
fn set_up(
    view: &View<'_>,
    template: &Value,
    clusters: &[&Value],
    desired: &mut Vec<Value>,
) -> (usize, Causes) {
    let existing = by_key(view.existing);
    let (mut ready, mut pending) = (0, Causes::default());
    for cluster in clusters {
        if !teams::is_supported(cluster) {
            pending.add(distribution::render::team::UNSUPPORTED, meta::name(cluster));
            continue;
        }
        let mut description = template.clone();
        meta::set_text(&mut description, "namespace", meta::namespace(cluster));
        let current = existing.get(&key(&description));
        if ManagedCluster::view(cluster).has_outdated_agent() {
            pending.add(OUTDATED_AGENT, meta::name(cluster));
            // With only its key, the Description that the cluster has is neither changed nor deleted.
            let [kind, namespace, name] = key(&description);
            desired.extend(
                current.map(|_| json!({"kind": kind, "metadata": {"namespace": namespace, "name": name}})),
            );
            continue;
        }
        let current = current.filter(|it| it["spec"] == description["spec"] && !meta::is_deleting(it));
        match distribution::status::unapplied(current.copied().unwrap_or(&description)) {
            Some(cause) => pending.add(&cause, meta::name(cluster)),
            None => ready += 1,
        }
        desired.push(description);
    }
    (ready, pending)
}

/// Deletes the existing objects that are not desired, and then applies those that differ.
fn sync(view: &View<'_>, desired: Vec<Value>, plan: &mut Plan) {
    let existing = by_key(view.existing);
    // Deregistration decides what happens to the Descriptions of a cluster that is being deleted.
    let leaving = view.clusters.iter().filter(|it| meta::is_deleting(it));
    let leaving: BTreeSet<&str> = leaving.map(|it| meta::namespace(it)).collect();
    let keys: BTreeSet<_> = desired.iter().map(key).collect();
    for (key, object) in &existing {
        let is_generated = meta::name(object).starts_with(rbac::PREFIX);
        if is_generated
            && !keys.contains(key)
            && !meta::is_deleting(object)
            && !leaving.contains(meta::namespace(object))
        {
            plan.push(Action::delete(&resource_of(object), object));
        }
    }
    for object in desired {
        if !existing
            .get(&key(&object))
            .is_some_and(|it| meta::is_deleting(it) || has_fields(it, &object))
        {
            plan.push(Action::Apply {
                resource: resource_of(&object),
                object,
            });
        }
    }
}

fn resource_of(object: &Value) -> ApiResource {
    HUB_RESOURCES
        .into_iter()
        .find(|it| it.kind == meta::kind(object))
        .unwrap_or(apps::DESCRIPTIONS)
}

fn key(object: &Value) -> [&str; 3] {
    [meta::kind(object), meta::namespace(object), meta::name(object)]
}

fn by_key(objects: &[Arc<Value>]) -> BTreeMap<[&str; 3], &Value> {
    objects.iter().map(|it| (key(it), &**it)).collect()
}

fn has_fields(current: &Value, fields: &Value) -> bool {
    let mut patched = current.clone();
    patch::merge_patch(&mut patched, fields);
    patched == *current
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A Team with the objects that plans have created for it.
    struct Hub {
        team: Option<Value>,
        objects: Vec<Arc<Value>>,
    }

    impl Hub {
        fn new() -> Self {
            let spec = json!({
                "namespaces": ["shop", "taken"], "clusterSelector": {"matchLabels": {"team": "shop"}},
                "members": [{"kind": "User", "name": "dev"}], "viewers": [{"kind": "Group", "name": "support"}],
            });
            let taken = rbac::object(&kubernetes::NAMESPACES, "other", "", "taken", json!({}));
            let mut hub = Self {
                team: Some(json!({"metadata": {"name": "shop"}, "spec": spec})),
                objects: vec![Arc::new(taken)],
            };
            hub.reconcile();
            hub
        }

        fn plan(&self) -> Plan {
            let clusters = [
                ("own", "shop", "teams"),
                ("old", "shop", "demand"),
                ("outdated", "shop", "teams"),
                ("foreign", "other", "teams"),
            ];
            let clusters = clusters.map(|(name, team, feature)| {
                let version = (name == "outdated").then_some("tombolo/0.5.0");
                Arc::new(json!({
                    "metadata": {"namespace": name, "name": name, "labels": {"team": team, "name": name}},
                    "spec": {"clusterId": name}, "status": {"features": [feature], "agentVersion": version},
                }))
            });
            let (namespaces, existing): (Vec<_>, Vec<_>) = self
                .objects
                .iter()
                .cloned()
                .partition(|it| it["kind"] == "Namespace");
            plan(&View {
                team: self.team.as_ref(),
                namespaces: &namespaces,
                subscriptions: &|_| {
                    vec![Arc::new(
                        json!({"status": {"bindingClusters": ["foreign/foreign"]}}),
                    )]
                },
                clusters: &clusters,
                existing: &existing,
                admin_namespaces: None,
                reserved_namespace: "reserved",
                now: Timestamp::UNIX_EPOCH,
            })
        }

        fn reconcile(&mut self) {
            for action in self.plan().actions {
                match action {
                    Action::Create { object, .. } | Action::Apply { object, .. } => {
                        self.objects.retain(|it| key(it) != key(&object));
                        self.objects.push(Arc::new(object));
                    }
                    Action::Delete { resource, target } => {
                        self.objects
                            .retain(|it| key(it) != [&*resource.kind, &target.namespace, &target.name]);
                    }
                    Action::Patch { patch, .. } => patch::merge_patch(self.team.as_mut().unwrap(), &patch),
                    Action::Event { .. } => {}
                }
            }
            assert_eq!(self.plan().actions, [], "a second plan writes nothing");
        }

        fn edit(&mut self, field: &str, value: Value) -> String {
            self.team.as_mut().unwrap()["spec"][field] = value;
            self.reconcile();
            self.objects.iter().map(ToString::to_string).collect()
        }
    }

    #[test]
    fn grants_nothing_in_foreign_namespaces_or_clusters_and_reports_them() {
        let hub = Hub::new();
        let namespaces = BTreeSet::from_iter(hub.objects.iter().map(|it| meta::namespace(it)));
        assert_eq!(namespaces, ["", "own", "shop"].into());
        let status = &hub.team.unwrap()["status"];
        assert_eq!(
            (&status["namespaces"], &status["clusters"]),
            (&json!(["shop"]), &json!("0/3"))
        );
        let message = status["conditions"][0]["message"].as_str().unwrap();
        assert!(
            message.contains("\"taken\" belongs to Team \"other\"") && message.contains("--teams` (old)"),
            "{message}"
        );
    }

    #[test]
    fn the_setup_of_a_cluster_with_an_outdated_agent_stays_as_it_is() {
        let mut hub = Hub::new();
        let own = hub.objects.iter().find(|it| it["kind"] == "Description");
        let mut stored = Value::clone(own.unwrap());
        meta::set_text(&mut stored, "namespace", "outdated");
        hub.objects.push(Arc::new(stored.clone()));
        hub.edit("namespaces", json!(["shop", "more"]));
        assert!(hub.objects.iter().any(|it| **it == stored));
    }

    #[test]
    fn an_outdated_agent_is_the_reason_only_if_nothing_else_is_wrong() {
        for (namespaces, clusters, expected) in [
            (json!(["shop"]), json!(["outdated"]), reasons::AGENT_UNSUPPORTED),
            (json!(["shop"]), json!(["outdated", "own"]), "ClustersNotSetUp"),
            (json!(["shop", "taken"]), json!(["outdated"]), "NamespaceConflict"),
        ] {
            let mut hub = Hub::new();
            let selected = json!({"key": "name", "operator": "In", "values": clusters});
            hub.edit("namespaces", namespaces);
            hub.edit("clusterSelector", json!({"matchExpressions": [selected]}));
            assert_eq!(hub.team.unwrap()["status"]["conditions"][0]["reason"], expected);
        }
    }

    /// A rule without `resourceNames` would allow every cluster.
    #[test]
    fn a_team_without_clusters_may_reach_none() {
        let mut hub = Hub::new();
        assert!(hub.edit("clusterSelector", json!({})).contains(teams::AS_CALLER));
        assert!(
            !hub.edit("clusterSelector", json!({"matchLabels": {"a": "b"}}))
                .contains(teams::AS_CALLER)
        );
    }

    #[test]
    fn a_namespace_is_not_taken_over_while_it_runs_in_other_clusters() {
        let mut hub = Hub::new();
        hub.objects.push(Arc::new(
            json!({"kind": "Namespace", "metadata": {"name": "busy"}}),
        ));
        hub.edit("namespaces", json!(["busy"]));
        let team = hub.team.as_mut().unwrap();
        assert_eq!(team["status"]["namespaces"], json!([]));
        team["spec"]["clusterSelector"] = json!({});
        assert!(matches!(&hub.plan().actions[0], Action::Patch { target, .. } if target.name == "busy"));
    }

    #[test]
    fn removed_people_are_in_no_object() {
        let objects = Hub::new().edit("members", json!([]));
        assert!(
            objects.contains("support") && !objects.contains("dev\""),
            "{objects}"
        );
    }

    #[test]
    fn the_binding_of_an_earlier_member_role_is_pruned() {
        let names = ["edit", "typo"].map(|role| {
            let mut hub = Hub::new();
            hub.edit("memberRole", json!(role));
            let entries = hub.objects.iter().flat_map(|it| fleet_api::entry::entries(it));
            entries
                .map(|it| it.feed().name)
                .find(|it| it.contains("members"))
                .unwrap()
        });
        assert_ne!(names[0], names[1]);
    }

    #[test]
    fn a_deleted_or_invalid_team_keeps_only_its_namespaces() {
        let (mut deleted, mut invalid) = (Hub::new(), Hub::new());
        deleted.team = None;
        deleted.reconcile();
        invalid.edit(
            "clusterSelector",
            json!({"matchExpressions": [{"key": "a", "operator": "in"}]}),
        );
        for hub in [deleted, invalid] {
            assert_eq!(
                Vec::from_iter(hub.objects.iter().map(|it| meta::name(it))),
                ["taken", "shop"]
            );
        }
    }
}
