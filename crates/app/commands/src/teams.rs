//! Lets a Team's members work without cluster-wide permissions: a forbidden read is repeated in the hub's
//! [view](team_view) of their Teams. Also checks files against a Team's bounds, so that a refusal comes before any write.
//! Enforcement is left to the hub.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::apps::{HELM_CHARTS, SUBSCRIPTIONS};
use api::feed::Feed;
use api::kubernetes::NAMESPACES;
use api::teams::{self, Bounds, Owner, TEAMS, Tenancy};
use http::Uri;
use hub::proxy::team_view::{self, WHOLE_FLEET};
use kubeio::{Client, ListOptions, query_string};
use machinery::ApiResource;
use machinery::json::{items, text};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::desired::DesiredObject;
use crate::error::Failures;
use crate::{
    ClusterSelector, Error, Hub, Lister, Objects, SubscriptionArgs, SubscriptionName, applied, clusters,
};

const RULES_REVIEWS: ApiResource = ApiResource::cluster(
    "authorization.k8s.io",
    "v1",
    "selfsubjectrulesreviews",
    "SelfSubjectRulesReview",
);
/// How long the console and `--watch` take to notice a change of membership.
const MEMBERSHIP_TTL: Duration = Duration::from_secs(5);

/// The views that RBAC grants the user, looked up on first use.
#[derive(Debug)]
pub(crate) struct Views {
    /// It does not fall back.
    pub(crate) client: Client,
    cached: Mutex<Option<(Instant, BTreeSet<String>)>>,
}

impl Views {
    /// Also returns a client that falls back to the views.
    pub(crate) fn new(client: Client) -> (Arc<Self>, Client) {
        let views = Arc::new(Self {
            client: client.clone(),
            cached: Mutex::default(),
        });
        let shared = Arc::clone(&views);
        (
            views,
            client.with_read_fallback(move |uri| Box::pin(Arc::clone(&shared).route(uri))),
        )
    }

    pub(crate) async fn names(&self) -> BTreeSet<String> {
        let mut cached = self.cached.lock().await;
        if let Some((_, names)) = cached.as_ref().filter(|it| it.0.elapsed() < MEMBERSHIP_TTL) {
            return names.clone();
        }
        // The review of any namespace includes the cluster-wide rules.
        let review = json!({
            "apiVersion": RULES_REVIEWS.api_version(), "kind": RULES_REVIEWS.kind,
            "spec": {"namespace": api::names::SYSTEM_NAMESPACE},
        });
        // If the review fails, the user gets the error of the forbidden read.
        let review = self
            .client
            .create(&RULES_REVIEWS, None, &review)
            .await
            .unwrap_or_default();
        cached
            .insert((Instant::now(), granted_views(&review["status"]["resourceRules"])))
            .1
            .clone()
    }

    async fn route(self: Arc<Self>, uri: Uri) -> Option<Uri> {
        let is_served = match uri.path().split('/').collect::<Vec<_>>()[1..] {
            ["api", "v1", "namespaces"] | ["apis", api::proxies::GROUP, _, "sockets"] => true,
            ["apis", group, ..] => api::is_own_group(group) && group != api::proxies::GROUP,
            _ => false,
        };
        if !is_served {
            return None;
        }
        let names = self.names().await;
        let teams = query_string(&Vec::from_iter(names.iter().map(|it| ("team", it.as_str()))));
        let (view, query) = (team_view::path(names.first()?), uri.query().unwrap_or_default());
        format!("{view}{}{teams}&{query}", uri.path()).parse().ok()
    }
}

/// Returns the names of the views that RBAC rules grant. An administrator needs none.
fn granted_views(rules: &Value) -> BTreeSet<String> {
    let has = |rule: &Value, field: &str, value: &str| items(&rule[field]).any(|it| it == value || it == "*");
    let mut names = BTreeSet::new();
    for rule in items(rules).filter(|it| has(it, "apiGroups", api::proxies::GROUP) && has(it, "verbs", "get"))
    {
        if has(rule, "resources", "*") && has(rule, "apiGroups", api::apps::GROUP) {
            return BTreeSet::new();
        }
        if items(&rule["resources"]).any(|it| it == teams::VIEW) {
            match machinery::json::list(&rule["resourceNames"]) {
                [] => names.extend([WHOLE_FLEET.to_owned()]),
                listed => names.extend(listed.iter().map(|it| text(it).to_owned())),
            }
        }
    }
    names
}

/// Lists the Teams that the user may see, and their Namespaces. Both are empty if either cannot be listed.
pub(crate) async fn list(lister: &dyn Lister) -> Result<(Objects, Objects), Error> {
    let (all, namespaces) = (TEAMS, NAMESPACES);
    match futures::try_join!(
        lister.objects(&all, None, ""),
        lister.objects(&namespaces, None, teams::LABEL)
    ) {
        Err(error) if error.is_not_found() || error.is_forbidden() => Ok(Default::default()),
        listed => listed.map_err(Error::hub("cannot list the Teams")),
    }
}

pub(crate) async fn tenancy(lister: &dyn Lister) -> Result<Tenancy, Error> {
    let (teams, namespaces) = list(lister).await?;
    Ok(Tenancy::new(&teams, &namespaces))
}

impl Hub {
    /// Returns whether the user has the role of a Team, or is a viewer or operator of the fleet. Those roles leave out
    /// parts of the hub by design, which is not worth reporting.
    pub async fn has_limited_role(&self) -> bool {
        !self.views.names().await.is_empty()
    }

    /// Returns the names of the views that RBAC grants the user.
    pub async fn granted_views(&self) -> BTreeSet<String> {
        self.views.names().await
    }

    /// Returns the views that the latest forbidden read was sent to. A watch cannot resume once they have changed.
    pub async fn views_in_use(&self) -> BTreeSet<String> {
        let cached = self.views.cached.lock().await;
        cached.as_ref().map(|it| it.1.clone()).unwrap_or_default()
    }

    /// Gives a bare Subscription name the namespace of the command or context, if that is a Team's.
    ///
    /// # Errors
    /// Returns an [`Error`] if the hub does not respond.
    pub async fn qualify(&self, name: Option<&mut SubscriptionName>) -> Result<(), Error> {
        if let Some(name) = name.filter(|it| it.is_bare)
            && let Some(namespace) = self
                .scope
                .list_namespace(&SUBSCRIPTIONS)
                .filter(|it| *it != name.namespace)
            && tenancy(&self.client).await?.owners().any(|it| it.0 == namespace)
        {
            namespace.clone_into(&mut name.namespace);
        }
        Ok(())
    }

    /// Returns the namespaces to list a resource in. For a Team's member, all namespaces are those of its Teams.
    pub(crate) async fn list_namespaces(&self, resource: &ApiResource) -> Result<Vec<Option<String>>, Error> {
        let namespace = self.scope.list_namespace(resource);
        let probe = ListOptions {
            limit: 1,
            ..ListOptions::default()
        };
        if namespace.is_none()
            && resource.namespaced
            && self.has_limited_role().await
            && self
                .client
                .list(resource, None, &probe)
                .await
                .is_err_and(|it| it.is_forbidden())
        {
            let own = Confinement::read(self, None).await?.own;
            if !own.is_empty() {
                return Ok(own
                    .iter()
                    .flat_map(|it| it.namespaces.clone())
                    .map(Some)
                    .collect());
            }
        }
        Ok(vec![namespace.map(str::to_owned)])
    }
}

/// The bounds that apply to the files of a command.
pub(crate) struct Confinement<'a> {
    hub: &'a Hub,
    /// The owner of the namespace of `--subscription`.
    owner: Owner,
    /// The user's Teams.
    own: Vec<Arc<Bounds>>,
}

impl<'a> Confinement<'a> {
    pub(crate) async fn read(hub: &'a Hub, subscription: Option<&SubscriptionName>) -> Result<Self, Error> {
        let (tenancy, mut own) = (tenancy(&hub.client).await?, Vec::new());
        if tenancy.owners().next().is_some() {
            let mut names = hub.views.names().await;
            own.extend(
                tenancy
                    .owners()
                    .filter_map(|it| it.1.team())
                    .filter(|it| names.remove(&it.team))
                    .cloned(),
            );
        }
        let owner = subscription
            .map(|it| tenancy.owner(&it.namespace))
            .unwrap_or_default();
        Ok(Self { hub, owner, own })
    }

    /// Removes the Namespaces that a Team provides from the files, and from the feeds of the Subscriptions in them.
    pub(crate) fn skip_namespaces(
        &self,
        mut all: Vec<Result<DesiredObject, Error>>,
    ) -> Vec<Result<DesiredObject, Error>> {
        let mut skipped = Vec::new();
        all.retain(|desired| {
            let Ok(desired) = desired else { return true };
            let feed = Feed::from_object(&desired.object);
            let mut teams = self.owner.team().into_iter().chain(&self.own);
            let Some(bounds) = teams.find(|it| feed.namespace.is_empty() && it.contains(&feed)) else {
                return true;
            };
            self.hub.warn(&format!(
                "{} is skipped: Team {:?} provides it, and it stays in the clusters",
                desired.title(),
                bounds.team
            ));
            skipped.push(feed);
            false
        });
        for subscription in all.iter_mut().flatten().filter(|it| it.resource == SUBSCRIPTIONS) {
            if let Some(Value::Array(feeds)) = subscription.object.pointer_mut("/spec/feeds") {
                feeds.retain(|it| !applied::contains_feed(&skipped, &Feed::from_value(it)));
            }
        }
        all
    }

    /// Refuses every object, chart target and `--to` that is outside the bounds.
    pub(crate) async fn check(
        &self,
        all: &[Result<DesiredObject, Error>],
        subscribe: Option<&SubscriptionArgs>,
    ) -> Result<(), Error> {
        if let Owner::Frozen(reason) = &self.owner {
            return Err(Error::Failed(reason.clone()));
        }
        let (mut failures, subscription) =
            (Failures::default(), subscribe.map(SubscriptionArgs::empty_object));
        for desired in subscription.iter().chain(all.iter().flatten()) {
            let refusal = match self.owner.bounds() {
                Some(bounds) => refusal(bounds, desired),
                None => self.own_refusal(desired).await,
            };
            failures.record(refusal.map_or(Ok(()), |it| Err(Error::Failed(it))))?;
        }
        let to = subscribe
            .and_then(|it| it.to.as_ref())
            .and_then(ClusterSelector::parsed);
        if let Some((bounds, to)) = self.owner.bounds().zip(to.filter(|it| !it.is_everything())) {
            let is_selected =
                |it: &Value| bounds.selects(it) && to.matches(|key| api::clusters::label(it, key));
            if !clusters::list(self.hub, "").await?.iter().any(is_selected) {
                let refusal = bounds.outside_clusters(format!("--to {:?}", to.to_string()));
                failures.record(Err(Error::Failed(format!(
                    "{refusal}: it matches none of the Team's clusters"
                ))))?;
            }
        }
        failures.finish()
    }

    /// A member may have other permissions too, so its Teams' bounds only explain what RBAC forbids.
    async fn own_refusal(&self, desired: &DesiredObject) -> Option<String> {
        let feed = Feed::from_object(&desired.object);
        let is_forbidden = |it| matches!(it, Error::Hub { source, .. } if source.is_forbidden());
        let is_outside = !self.own.is_empty() && !self.own.iter().any(|it| it.contains(&feed));
        (is_outside && desired.live(self.hub).await.is_err_and(is_forbidden))
            .then(|| Vec::from_iter(self.own.iter().map(|it| it.outside_namespaces(&feed))).join("; "))
    }
}

/// Returns why a Team's Subscription cannot have an object, if it cannot.
fn refusal(bounds: &Bounds, desired: &DesiredObject) -> Option<String> {
    let feed = Feed::from_object(&desired.object);
    let overridden = api::apps::Globalization::view(&desired.object).spec().feed();
    let target = api::apps::HelmChart::view(&desired.object).spec().target_namespace();
    let subject = if applied::is_template(&desired.resource) && !bounds.contains(&feed) {
        feed.to_string()
    } else if desired.resource == HELM_CHARTS && !bounds.namespaces.contains(target) {
        format!("{feed}: spec.targetNamespace {target:?}")
    } else if applied::is_override(&feed) && let Some(overridden) = overridden.filter(|it| !bounds.contains(it)) {
        format!("{feed}: spec.feed {overridden}")
    } else {
        return None;
    };
    Some(bounds.outside_namespaces(subject))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_views_in_rbac_rules() {
        let rule = |group: &str, resource: &str, names: &[&str]| json!({"apiGroups": [group], "resources": [resource], "resourceNames": names, "verbs": ["get"]});
        let view = |names: &[&str]| rule(api::proxies::GROUP, teams::VIEW, names);
        for (rules, expected) in [
            (json!([view(&["b"]), view(&["a"])]), "a b"),
            (json!([view(&["a"]), view(&[])]), "_all a"),
            (json!([view(&["a"]), rule("*", "*", &[])]), ""),
            (json!([rule(api::proxies::GROUP, "*", &[])]), ""),
        ] {
            assert_eq!(
                Vec::from_iter(granted_views(&rules)).join(" "),
                expected,
                "{rules}"
            );
        }
    }
}
