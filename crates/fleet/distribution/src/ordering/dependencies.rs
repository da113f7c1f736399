//! The order between Subscriptions, which each cluster follows by itself. New content waits until all direct and
//! indirect dependencies are available at their newest version, and removal goes in reverse.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::annotations::DEPENDS_ON;
use fleet_api::apps::{Description, Subscription};
use fleet_api::base_state::BaseState;
use fleet_api::roots::RequiredState;
use fleet_api::teams::Tenancy;
use fleet_api::{flux, reasons, run};
use machinery::conditions::condition;
use machinery::{meta, names};
use serde_json::Value;

use crate::Feed;
use crate::status::{self, Causes};

/// The maximum number of a Subscription's direct and indirect dependencies.
const MAX_DEPENDENCIES: usize = 100;

/// Returns the namespace and name of each direct dependency, unvalidated.
pub fn direct(subscription: &Value) -> impl Iterator<Item = (&str, &str)> {
    let listed = meta::annotation(subscription, DEPENDS_ON).unwrap_or_default();
    let entries = listed
        .split(|it: char| it == ',' || it.is_whitespace())
        .filter(|it| !it.is_empty());
    entries.map(|it| it.split_once('/').unwrap_or((meta::namespace(subscription), it)))
}

pub fn has_any(subscription: &Value) -> bool {
    direct(subscription).next().is_some()
}

/// Why a Subscription's dependencies can never be met as they are.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error("annotation {DEPENDS_ON}: {0:?} is not a valid NAMESPACE/NAME")]
    InvalidName(String),
    #[error("the dependencies form a cycle: {0}")]
    Cycle(String),
    #[error("waiting for Subscription {0}, which does not exist")]
    Missing(String),
    #[error("more than {MAX_DEPENDENCIES} direct and indirect dependencies")]
    TooMany,
}

/// The hub's Subscriptions.
#[derive(Clone, Copy)]
pub struct Graph<'a> {
    /// Looks up a Subscription by namespace and name.
    pub get: &'a dyn Fn(&str, &str) -> Option<Arc<Value>>,
    pub tenancy: &'a Tenancy,
}

impl Graph<'_> {
    /// Returns a Subscription's direct and indirect dependencies, each after its own. A Team does not learn those of a
    /// foreign Subscription.
    ///
    /// # Errors
    /// The first problem on the way.
    pub fn dependencies(&self, subscription: &Value) -> Result<Vec<Arc<Value>>, Problem> {
        let mut found = Vec::new();
        self.visit(
            subscription,
            &mut vec![meta::namespaced_name(subscription)],
            &mut found,
        )?;
        Ok(found)
    }

    fn visit(
        &self,
        subscription: &Value,
        path: &mut Vec<String>,
        found: &mut Vec<Arc<Value>>,
    ) -> Result<(), Problem> {
        for (namespace, name) in direct(subscription) {
            let key = format!("{namespace}/{name}");
            if names::is_dns1123_label(namespace).is_err() || names::is_dns1123_subdomain(name).is_err() {
                return Err(Problem::InvalidName(key));
            }
            if let Some(start) = path.iter().position(|it| *it == key) {
                return Err(Problem::Cycle(format!("{} -> {key}", path[start..].join(" -> "))));
            }
            if found
                .iter()
                .any(|it| (meta::namespace(it), meta::name(it)) == (namespace, name))
            {
                continue;
            }
            if path.len() + found.len() > MAX_DEPENDENCIES {
                return Err(Problem::TooMany);
            }
            let dependency = (self.get)(namespace, name).ok_or_else(|| Problem::Missing(key.clone()))?;
            if !self.is_foreign(subscription, &dependency) {
                path.push(key);
                self.visit(&dependency, path, found)?;
                path.pop();
            }
            found.push(dependency);
        }
        Ok(())
    }

    fn is_foreign(&self, dependent: &Value, dependency: &Value) -> bool {
        !self
            .tenancy
            .may_hold(meta::namespace(dependent), &Feed::from_object(dependency))
    }

    /// Returns the message of the condition `InvalidDependencies`, if it applies.
    pub fn problem(&self, subscription: &Value) -> Option<String> {
        let dependencies = match self.dependencies(subscription) {
            Ok(dependencies) => dependencies,
            Err(problem) => return Some(problem.to_string()),
        };
        let mut causes = Causes::default();
        for dependency in &dependencies {
            let bound: BTreeSet<&str> = Subscription::view(dependency)
                .status()
                .bound_namespaces()
                .collect();
            for (_, cluster) in Subscription::view(subscription)
                .status()
                .bound_clusters()
                .filter(|it| !bound.contains(it.0))
            {
                causes.add(
                    &format!(
                        "Subscription {} is not bound to the cluster",
                        meta::namespaced_name(dependency)
                    ),
                    cluster,
                );
            }
        }
        Some(causes.to_text(Subscription::view(subscription).status().binding_clusters().len()))
            .filter(|it| !it.is_empty())
    }

    /// Returns whether a direct dependent must leave a cluster before its dependency. In a cycle neither ever could.
    pub fn delays_removal(&self, dependent: &Value, dependency: &Value) -> bool {
        if fleet_api::data::is_annotated(dependency) || self.is_foreign(dependent, dependency) {
            return false;
        }
        let lookup = |it: &Value| {
            Vec::from_iter(direct(it).filter_map(|(namespace, name)| (self.get)(namespace, name)))
        };
        let (mut reached, mut next) = (BTreeSet::new(), lookup(dependency));
        while let Some(it) = next.pop() {
            if reached.insert(meta::namespaced_name(&it)) {
                next.extend(lookup(&it));
            }
        }
        !reached.contains(&meta::namespaced_name(dependent))
    }
}

fn applied_reason(description: &Value) -> &str {
    condition(description, reasons::APPLIED)
        .and_then(|it| it["reason"].as_str())
        .unwrap_or_default()
}

/// A generic Description also waits for the steps of its releases, which do not count here.
fn has_applied_manifests(description: &Value) -> bool {
    let view = Description::view(description);
    let is_between_steps = [run::WAITING_FOR_STEP, run::WAITING_FOR_JOB, run::STEP_FAILED]
        .contains(&applied_reason(description));
    let has_all = || {
        view.status()
            .manifest_statuses()
            .iter()
            .all(|it| it.observed_status().is_object())
    };
    !view.is_helm() && view.is_observed() && (view.is_success() || is_between_steps && has_all())
}

/// Returns a Description's charts, or its reported objects without those that it is removing.
fn listed(description: &Value) -> impl Iterator<Item = Feed> {
    let (view, row) = (
        Description::view(description),
        crate::rows::DescriptionRow::new(description),
    );
    let reported = view.status().manifest_statuses().iter().map(|it| it.feed());
    view.spec()
        .charts()
        .iter()
        .map(|it| it.feed())
        .chain(reported.filter(move |it| row.contains_feed(it)))
}

/// Returns the test of whether one of those is available. A Job must have completed.
fn availability(description: &Value) -> impl Fn(Feed) -> bool {
    let (view, unavailable) = (
        Description::view(description),
        status::unavailable_objects(description),
    );
    move |feed| {
        let is_done = view.status_of(&feed).map_or(view.is_success(), |it| {
            !run::is_job(it.json()) || status::jobs::is_done(it.observed_status())
        });
        view.is_observed() && is_done && unavailable.iter().all(|it| it.feed != feed)
    }
}

/// Returns whether all that a Description lists is available.
pub(super) fn is_available(description: &Value) -> bool {
    listed(description).all(availability(description))
}

/// A dependency in one cluster.
#[derive(Clone, Copy)]
pub struct InCluster<'a> {
    pub subscription: &'a Value,
    pub cluster: &'a Arc<Value>,
    pub base: Option<&'a Value>,
    pub descriptions: &'a [Arc<Value>],
    /// What the terms of the dependent require of it. Empty for [`DEPENDS_ON`].
    pub required: &'a [&'a RequiredState],
    /// Returns whether the Descriptions of the Base hold the Subscription's newest content.
    pub is_newest: &'a dyn Fn(&Value) -> bool,
}

impl InCluster<'_> {
    /// Returns why dependents must wait. It gives no details, which change often and may be another Team's.
    pub fn unmet(&self) -> Option<String> {
        // The dependent would get the same answer.
        if let Some(held) = self
            .live()
            .find(|it| !self.required.is_empty() && applied_reason(it) == flux::RUNNING)
        {
            return status::unapplied(held).map(|it| it.to_string());
        }
        let namespace = meta::namespace(self.cluster);
        let is_bound = Subscription::view(self.subscription)
            .status()
            .bound_namespaces()
            .any(|it| it == namespace);
        let cause = match self.base.filter(|it| !meta::is_deleting(it)) {
            _ if meta::is_deleting(self.subscription) => "is being deleted",
            _ if !is_bound => "is not bound to the cluster",
            Some(_) | None if !self.required.is_empty() && !self.has_reached(&RequiredState::Applied) => {
                "is not applied"
            }
            Some(_)
                if self.required.is_empty()
                    && self.is_available()
                    && self
                        .descriptions
                        .iter()
                        .any(|it| status::jobs::any_unfinished(it)) =>
            {
                "has a Job that has not completed"
            }
            Some(base) if self.is_available() => {
                if BaseState::of(base).blocked().is_none() && (self.is_newest)(base) {
                    return None;
                }
                "is not at its newest version"
            }
            Some(_) | None => "is not available",
        };
        Some(format!(
            "waiting for Subscription {}, which {cause}",
            meta::namespaced_name(self.subscription)
        ))
    }

    fn live(&self) -> impl Iterator<Item = &Value> {
        self.descriptions
            .iter()
            .map(|it| &**it)
            .filter(|it| !meta::is_deleting(it))
    }

    /// What the application is removing does not count, because that may be waiting for the dependent.
    fn has_reached(&self, state: &RequiredState) -> bool {
        match state {
            RequiredState::Applied => self.live().any(has_applied_manifests),
            RequiredState::Available => self.live().all(is_available),
            RequiredState::Object(feed) => {
                let found = self.live().find_map(|it| {
                    listed(it)
                        .find(|own| feed.is_reported_as(own))
                        .map(availability(it))
                });
                found.unwrap_or_else(|| self.has_reached(&RequiredState::Available))
            }
        }
    }

    fn is_available(&self) -> bool {
        if !self.required.is_empty() {
            return self.required.iter().all(|it| self.has_reached(it));
        }
        let feeds = Feed::all_from_spec(self.subscription);
        self.descriptions.iter().all(|it| status::unapplied(it).is_none())
            && status::feed_states(self.subscription, &feeds, self.cluster, self.descriptions)
                .iter()
                .all(|it| it.cause.is_none())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn subscription(namespace: &str, name: &str) -> Option<Arc<Value>> {
        let listed = match name {
            "base" => "",
            "left" | "right" => "infra/base",
            "top" => "infra/left,\n infra/right,",
            "ping" => "pong",
            "pong" => "base,ping",
            "typo" => "left,nope",
            "bad" => "a/b/c",
            _ => return None,
        };
        Some(Arc::new(
            json!({"metadata": {"namespace": namespace, "name": name, "annotations": {DEPENDS_ON: listed}}}),
        ))
    }

    #[test]
    fn follows_dependencies_within_a_tenant() {
        let shop = json!({"metadata": {"name": "shop", "labels": {fleet_api::teams::LABEL: "shop"}}});
        let graph = Graph {
            get: &subscription,
            tenancy: &Tenancy::new(&[], &[Arc::new(shop)]),
        };
        let get = |key: &str| {
            key.split_once('/')
                .and_then(|it| subscription(it.0, it.1))
                .unwrap()
        };
        for (key, expected) in [
            ("infra/top", "base left right"),
            ("shop/top", "left right"),
            (
                "infra/ping",
                "the dependencies form a cycle: infra/ping -> infra/pong -> infra/ping",
            ),
            (
                "infra/typo",
                "waiting for Subscription infra/nope, which does not exist",
            ),
            (
                "infra/bad",
                "annotation apps.tombolo.io/depends-on: \"a/b/c\" is not a valid NAMESPACE/NAME",
            ),
        ] {
            let names = graph
                .dependencies(&get(key))
                .map(|all| Vec::from_iter(all.iter().map(|it| meta::name(it))).join(" "));
            assert_eq!(names.unwrap_or_else(|it| it.to_string()), expected);
        }
        for (dependent, dependency, expected) in [
            ("infra/top", "infra/left", true),
            ("infra/typo", "infra/left", true),
            ("infra/pong", "infra/base", true),
            ("infra/ping", "infra/pong", false),
            ("shop/top", "infra/left", false),
        ] {
            assert_eq!(
                graph.delays_removal(&get(dependent), &get(dependency)),
                expected,
                "{dependent}"
            );
        }
    }
}
