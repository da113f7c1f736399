//! Decides who owns each namespace on the hub, and what its Subscriptions may deliver.
//!
//! A Team owns a namespace while it lists it and the Namespace has its label. The controllers add that label and only
//! an administrator removes it, so a namespace that loses its Team is frozen and never becomes unconfined by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use machinery::meta;
use machinery::names::is_dns1123_label;
use machinery::selector::LabelSelector;
use serde_json::Value;

use super::{LABEL, SKIP_HUB_CHECKS, Team};
use crate::feed::Feed;
use crate::{clusters, labels};

/// What a Team may deliver, and where.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Bounds {
    pub team: String,
    pub namespaces: BTreeSet<String>,
    pub selector: LabelSelector,
    /// False with [`SKIP_HUB_CHECKS`].
    pub is_enforced: bool,
}

impl Bounds {
    /// Reads a Team, with those of its namespaces that `owns` accepts.
    ///
    /// # Errors
    /// A message with the invalid field.
    pub fn new(team: &Value, owns: impl Fn(&str) -> bool) -> Result<Self, String> {
        is_dns1123_label(meta::name(team)).map_err(|problem| format!("metadata.name: {problem}"))?;
        let spec = Team::view(team).spec();
        let selector = LabelSelector::from_value(spec.cluster_selector())
            .map_err(|problem| format!("spec.clusterSelector: {problem}"))?;
        let mut keys = selector.requirements().iter().map(|it| it.key());
        if let Some(key) = keys.find(|it| it.starts_with(labels::NODE_PREFIX)) {
            return Err(format!(
                "spec.clusterSelector: a cluster can set the label {key:?} itself; select by another"
            ));
        }
        Ok(Self {
            team: meta::name(team).to_owned(),
            namespaces: spec
                .namespaces()
                .iter()
                .filter(|it| owns(it))
                .map(str::to_owned)
                .collect(),
            selector,
            is_enforced: meta::annotation(team, SKIP_HUB_CHECKS) != Some("true"),
        })
    }

    /// Reads a Team, with the namespaces that its status confirms. For callers that cannot list Namespaces.
    ///
    /// # Errors
    /// A message with the invalid field.
    pub fn from_status(team: &Value) -> Result<Self, String> {
        Self::new(team, |name| Team::view(team).status().namespaces().contains(name))
    }

    /// Returns whether a ManagedCluster is one of the Team's.
    pub fn selects(&self, cluster: &Value) -> bool {
        self.selector.matches(|key| clusters::label(cluster, key))
    }

    /// Returns whether an object is in one of the Team's namespaces, or is one of them.
    pub fn contains(&self, feed: &Feed) -> bool {
        let is_namespace = feed.kind == "Namespace" && feed.api_version == "v1";
        self.namespaces
            .contains(if is_namespace { &feed.name } else { &feed.namespace })
    }

    /// Returns the message that refuses `subject` for its namespace.
    pub fn outside_namespaces(&self, subject: impl std::fmt::Display) -> String {
        let namespaces = Vec::from_iter(self.namespaces.iter().map(String::as_str)).join(", ");
        format!(
            "{subject} is outside the namespaces of Team {:?} ({namespaces})",
            self.team
        )
    }

    /// Returns the message that refuses `subject` for its cluster.
    pub fn outside_clusters(&self, subject: impl std::fmt::Display) -> String {
        format!(
            "{subject} is outside the clusterSelector of Team {:?} ({})",
            self.team, self.selector
        )
    }
}

/// Who a namespace on the hub belongs to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub enum Owner {
    /// Its Subscriptions are unconfined.
    #[default]
    Admin,
    Team(Arc<Bounds>),
    /// Its Subscriptions keep what they have delivered and deliver nothing new, for this reason.
    Frozen(String),
}

impl Owner {
    pub fn team(&self) -> Option<&Arc<Bounds>> {
        match self {
            Self::Team(bounds) => Some(bounds),
            Self::Admin | Self::Frozen(_) => None,
        }
    }

    /// Returns the bounds that the hub enforces.
    pub fn bounds(&self) -> Option<&Arc<Bounds>> {
        self.team().filter(|it| it.is_enforced)
    }
}

/// The owners of the hub's namespaces. The default is a hub without Teams.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Tenancy {
    /// The namespaces that a Team lists or has labelled, each with that Team's name.
    owners: BTreeMap<String, (String, Owner)>,
    admin_namespaces: Option<BTreeSet<String>>,
}

impl Tenancy {
    /// Takes all Teams, and at least the Namespaces that have [`LABEL`].
    pub fn new(teams: &[Arc<Value>], namespaces: &[Arc<Value>]) -> Self {
        let labelled = namespaces
            .iter()
            .filter_map(|it| Some((meta::name(it), super::of(it)?)));
        let labelled: BTreeMap<&str, &str> = labelled.collect();
        let mut admin_namespaces = teams.iter().map(|it| Team::view(it).status().admin_namespaces());
        let admin_namespaces = admin_namespaces.find(|it| it.is_present());
        let mut tenancy = Self {
            admin_namespaces: admin_namespaces.map(|it| it.iter().map(str::to_owned).collect()),
            ..Self::default()
        };
        for team in teams.iter().filter(|it| !meta::is_deleting(it)) {
            let name = meta::name(team);
            let owner = match Bounds::new(team, |it| labelled.get(it) == Some(&name)) {
                Ok(bounds) => Owner::Team(Arc::new(bounds)),
                Err(problem) => Owner::Frozen(format!("Team {name:?} is invalid: {problem}")),
            };
            for namespace in Team::view(team).spec().namespaces().iter().map(str::to_owned) {
                let owner = match labelled.get(namespace.as_str()) {
                    Some(label) if *label != name => continue,
                    None if tenancy.admin_namespaces.iter().any(|it| it.contains(&namespace)) => continue,
                    None if owner.team().is_some() => Owner::Frozen(format!(
                        "namespace {namespace:?} is being set up for Team {name:?}; see its status"
                    )),
                    Some(_) | None => owner.clone(),
                };
                tenancy.owners.insert(namespace, (name.to_owned(), owner));
            }
        }
        for (namespace, team) in labelled {
            tenancy.owners.entry(namespace.to_owned()).or_insert_with(|| {
                let reason = format!(
                    "namespace {namespace:?} left Team {team:?} and is frozen; list it in that Team to resume it. \
                     `kubectl label namespace {namespace} {LABEL}-` passes it to another Team that lists it; without \
                     one, its Subscriptions could then deliver to every cluster"
                );
                (team.to_owned(), Owner::Frozen(reason))
            });
        }
        // Deleting a namespace deletes its Subscriptions, and frozen ones keep their claims.
        for name in namespaces
            .iter()
            .filter(|it| meta::is_deleting(it))
            .map(|it| meta::name(it))
        {
            if let Some((_, owner)) = tenancy.owners.get_mut(name) {
                *owner = Owner::Frozen(format!("namespace {name:?} is being deleted"));
            }
        }
        tenancy
    }

    pub fn owner(&self, namespace: &str) -> Owner {
        match (self.owners.get(namespace), &self.admin_namespaces) {
            (Some((_, owner)), _) => owner.clone(),
            (None, Some(admin)) if !admin.contains(namespace) => Owner::Frozen(format!(
                "namespace {namespace:?} belongs to no Team and is not in the controllers' --admin-namespaces"
            )),
            (None, _) => Owner::Admin,
        }
    }

    /// Returns each namespace that a Team lists or has labelled, with its owner.
    pub fn owners(&self) -> impl Iterator<Item = (&str, &Owner)> {
        self.owners
            .iter()
            .map(|(namespace, (_, owner))| (namespace.as_str(), owner))
    }

    /// Checks that a Subscription in `namespace` may deliver these feeds, and returns the namespace's owner.
    ///
    /// # Errors
    /// A message that names the Team and the bound.
    pub fn admit<'a>(
        &self,
        namespace: &str,
        feeds: impl IntoIterator<Item = &'a Feed>,
    ) -> Result<Owner, String> {
        let (owner, mut feeds) = (self.owner(namespace), feeds.into_iter());
        let refusal = match &owner {
            Owner::Frozen(reason) => Some(reason.clone()),
            Owner::Team(bounds) => feeds
                .find(|it| bounds.is_enforced && !bounds.contains(it))
                .map(|it| bounds.outside_namespaces(it)),
            // The Team could point its HelmChart at any chart, which would then run with the deployer's permissions.
            Owner::Admin => feeds.filter(|it| it.is_chart()).find_map(|feed| {
                let (team, _) = self.owners.get(&feed.namespace)?;
                Some(format!(
                    "{feed} belongs to Team {team:?}, so only a Subscription of that Team may deliver it"
                ))
            }),
        };
        refusal.map_or(Ok(owner), Err)
    }

    /// Returns whether a Subscription in `namespace` may keep a feed's template and objects from being deleted. One of
    /// a Team, frozen or not, cannot hold up the deletions of others.
    pub fn may_hold(&self, namespace: &str, feed: &Feed) -> bool {
        let team = |namespace: &str| self.owners.get(namespace).map(|(team, _)| team);
        let target = if feed.kind == "Namespace" {
            &feed.name
        } else {
            &feed.namespace
        };
        team(namespace).is_none_or(|own| team(target) == Some(own))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn team(name: &str, namespaces: &[&str], selector: Value) -> Value {
        json!({"metadata": {"name": name}, "spec": {"namespaces": namespaces, "clusterSelector": selector}})
    }

    fn tenancy(status: Value) -> Tenancy {
        let mut a = team("a", &["a1", "a2", "new", "b1"], json!({}));
        a["status"] = status;
        let teams = [
            a,
            team("b", &["b1", "left"], json!({})),
            team(
                "typo",
                &["t"],
                json!({"matchExpressions": [{"key": "k", "operator": "in"}]}),
            ),
            team(
                "nodes",
                &["n"],
                json!({"matchLabels": {"node.clusternet.io/team": "n"}}),
            ),
        ];
        let labels = [
            ("a1", "a"),
            ("a2", "a"),
            ("left", "a"),
            ("b1", "b"),
            ("g", "gone"),
            ("t", "typo"),
        ];
        let namespaces =
            labels.map(|(name, team)| json!({"metadata": {"name": name, "labels": {LABEL: team}}}));
        Tenancy::new(&teams.map(Arc::new), &namespaces.map(Arc::new))
    }

    fn feed(kind: &str, key: &str) -> Feed {
        let (namespace, name) = key.split_once('/').unwrap();
        Feed::from_value(&json!({"apiVersion": "v1", "kind": kind, "namespace": namespace, "name": name}))
    }

    #[test]
    fn admits_only_feeds_within_the_bounds_of_the_namespaces_owner() {
        let outside = "is outside the namespaces of Team \"a\" (a1, a2)";
        for (namespace, kind, key, expected) in [
            ("a1", "Secret", "a2/x", "admitted"),
            ("a1", "Namespace", "/a2", "admitted"),
            ("b1", "Secret", "b1/x", "admitted"),
            ("a1", "Secret", "b1/x", outside),
            ("a1", "Secret", "left/x", outside),
            ("a1", "Namespace", "a1/b1", outside),
            ("a1", "ClusterRole", "/a1", outside),
            ("left", "Secret", "left/x", "left Team \"a\" and is frozen"),
            ("g", "Secret", "g/x", "left Team \"gone\" and is frozen"),
            ("new", "Secret", "new/x", "is being set up"),
            ("t", "Secret", "t/x", "is invalid: spec.clusterSelector"),
            ("n", "Secret", "n/x", "can set the label"),
            ("default", "Secret", "a1/x", "admitted"),
            ("default", "HelmChart", "a1/x", "belongs to Team \"a\""),
        ] {
            let result = tenancy(json!({})).admit(namespace, [&feed(kind, key)]);
            let result = result.err().unwrap_or("admitted".to_owned());
            assert!(result.contains(expected), "{namespace}, {kind} {key}: {result}");
        }
    }

    #[test]
    fn admin_namespaces_freeze_the_other_namespaces_of_no_team() {
        let tenancy = tenancy(json!({"adminNamespaces": ["platform", "new", "a1", "g"]}));
        assert_eq!(tenancy.owner("new"), Owner::Admin, "a Team lists it");
        assert_eq!(tenancy.owner("platform"), Owner::Admin);
        assert!(tenancy.owner("a1").team().is_some());
        for namespace in ["default", "g"] {
            assert!(matches!(tenancy.owner(namespace), Owner::Frozen(_)));
        }
    }

    #[test]
    fn a_namespace_that_is_being_deleted_is_frozen() {
        let namespace = json!({"metadata": {"name": "a1", "labels": {LABEL: "a"}, "deletionTimestamp": "2026-01-01T00:00:00Z"}});
        let tenancy = Tenancy::new(&[Arc::new(team("a", &["a1"], json!({})))], &[Arc::new(namespace)]);
        assert!(matches!(tenancy.owner("a1"), Owner::Frozen(_)));
    }

    #[test]
    fn a_team_cannot_hold_the_objects_of_others() {
        for (namespace, key, expected) in [
            ("a1", "left/x", true),
            ("g", "g/x", true),
            ("default", "a1/x", true),
            ("a1", "b1/x", false),
            ("g", "default/x", false),
        ] {
            assert_eq!(
                tenancy(json!({})).may_hold(namespace, &feed("Secret", key)),
                expected,
                "{namespace} {key}"
            );
        }
    }
}
