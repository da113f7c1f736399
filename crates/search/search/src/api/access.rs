//! Authorizes searches, in addition to the RBAC check on `clusterpedia.io`.
//!
//! Searching a fleet member requires `get` on its `sockets/proxy`. With `--authorize-objects`, a query also needs
//! `list` on `RESOURCE.GROUP` in the API group `search.tombolo.io`, with the cluster's name in `resourceNames`.
//!
//! These checks do not apply to a caller who is authorized only by the Team role. Such a caller sees the namespaces of
//! their Teams, in the clusters that those Teams select.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use extension::delegated::AccessReviewer;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kube_http::authz::{Attributes, Target};
use kube_http::{RequestInfo, UserInfo};
use machinery::json::items;
use machinery::selector::LabelSelector;
use machinery::{ApiError, Reason, meta};
use query::{Grant, Query, ResourceFilter};
use search_api::{MANAGED_CLUSTERS, TEAMS};
use serde_json::Value;
use tokio::time::Instant;

use super::Server;
use super::clusters::{Cluster, VisibleClusters};
use crate::sync::select::qualified_name;

const GROUP: &str = "search.tombolo.io";
/// How long a decision is cached.
pub(super) const DECISION_CACHE_TTL: Duration = Duration::from_secs(30);
const CACHE_ENTRIES: usize = 100_000;
/// The maximum number of per-cluster access reviews for one query.
const REVIEW_LIMIT: usize = 20_000;
pub(super) const CONCURRENCY: usize = 16;
/// A resource name that marks the RBAC rule for Team members and viewers, so that search can recognize it.
const TEAM_MARKER: &str = "own-teams";

pub(super) struct Caller {
    pub(super) user: UserInfo,
    /// Whether the caller is restricted to its Teams' namespaces and clusters.
    pub(super) is_team_scoped: bool,
}

/// A caller's access to its [`VisibleClusters`].
pub(super) enum ClusterAccess {
    /// The caller may see every cluster.
    AllClusters,
    SomeClusters,
    /// One grant for each of the caller's Teams.
    Teams(Vec<Grant>),
}

impl Server {
    /// Teams and labels are read for each request, so that a change takes effect at once.
    pub(super) async fn clusters_visible_to(
        &self,
        caller: &Caller,
    ) -> Result<(VisibleClusters, ClusterAccess), ApiError> {
        let user = &caller.user;
        if !caller.is_team_scoped {
            return self.authorizer.visible_clusters(user, self.clusters.list()).await;
        }
        let mut teams = self.list_on_host(&TEAMS).await?;
        teams.retain(|team| {
            !meta::is_deleting(team)
                && (matches_any_subject(user, team, "members") || matches_any_subject(user, team, "viewers"))
        });
        if teams.is_empty() {
            let text = format!("User {:?} is neither a member nor a viewer of a Team", user.name);
            return Err(ApiError::new(Reason::Forbidden, text));
        }
        let managed_clusters = self.list_on_host(&MANAGED_CLUSTERS).await?;
        let mut visible_clusters = VisibleClusters::new(self.clusters.list());
        let grants: Vec<Grant> = teams
            .iter()
            .filter_map(|team| team_grant(user, team, &managed_clusters, &visible_clusters))
            .collect();
        visible_clusters.retain(|it| grants.iter().any(|grant| grant.clusters.contains(&it.name)));
        Ok((visible_clusters, ClusterAccess::Teams(grants)))
    }
}

fn matches_any_subject(user: &UserInfo, team: &Value, subjects: &str) -> bool {
    items(&team["spec"][subjects]).any(|subject| {
        match ["kind", "namespace", "name"].map(|field| subject[field].as_str()) {
            [Some("User"), _, Some(name)] => user.name == name,
            [Some("Group"), _, Some(name)] => user.is_in_group(name),
            [Some("ServiceAccount"), Some(namespace), Some(name)] => {
                user.name == format!("system:serviceaccount:{namespace}:{name}")
            }
            _ => false,
        }
    })
}

/// Returns the value of a ManagedCluster's label. The cluster ID and cluster name labels are not trusted, because a
/// member can edit them. Their values are taken from `spec.clusterId` and `metadata.name` instead.
fn cluster_label<'a>(cluster: &'a Value, key: &str) -> Option<&'a str> {
    match key {
        "clusters.clusternet.io/cluster-id" => cluster["spec"]["clusterId"].as_str(),
        "clusters.clusternet.io/cluster-name" => Some(meta::name(cluster)),
        _ => meta::label(cluster, key),
    }
}

/// Returns the user's grant from a Team; `None` if the Team has no valid selector.
fn team_grant(
    user: &UserInfo,
    team: &Value,
    managed_clusters: &[Value],
    visible_clusters: &VisibleClusters,
) -> Option<Grant> {
    let selector = team["spec"].get("clusterSelector").filter(|it| it.is_object())?;
    let selector = LabelSelector::from_value(selector).ok()?;
    let selected: BTreeSet<_> = managed_clusters
        .iter()
        .filter(|it| selector.matches(|key| cluster_label(it, key)))
        .map(|it| [meta::namespace(it), meta::name(it)])
        .collect();
    let clusters = visible_clusters
        .iter()
        .filter(|it| selected.contains(&it.managed_cluster_key()));
    let mut resources = Vec::new();
    // Viewers cannot read Secrets, as with Kubernetes' `view` role.
    if !matches_any_subject(user, team, "members") {
        let readable = visible_clusters
            .resources()
            .into_keys()
            .filter(|it| qualified_name(&it.resource, &it.group) != "secrets");
        resources.extend(readable.map(ResourceFilter::from));
        // Grant nothing if no resource is readable, because an empty list in a grant would allow every resource.
        resources.first()?;
    }
    // Grant only the namespaces that the Team's status also lists. The status omits namespaces that belong to another
    // Team, and lists none if the Team is invalid.
    let is_owned = |name: &&Value| items(&team["status"]["namespaces"]).any(|it| it == *name);
    let namespaces = items(&team["spec"]["namespaces"])
        .filter(is_owned)
        .filter_map(Value::as_str);
    Some(Grant {
        clusters: clusters.map(|it| it.name.clone()).collect(),
        resources,
        namespaces: Some(namespaces.map(str::to_owned).collect()),
    })
}

/// Rejects a query outside the caller's Teams, since an empty result would be misleading.
pub(super) fn check_within_teams(
    grants: &[Grant],
    visible_clusters: &VisibleClusters,
    query: &Query,
) -> Result<(), ApiError> {
    let team_namespaces: BTreeSet<&str> = grants
        .iter()
        .flat_map(|it| it.namespaces.iter().flatten())
        .map(String::as_str)
        .collect();
    let mut requested = visible_clusters.resources();
    requested.retain(|gvr, _| query.includes_resource(gvr));
    let is_readable = requested.iter().any(|(gvr, synced)| {
        synced.namespaced
            && grants
                .iter()
                .any(|grant| ResourceFilter::any_matches(&grant.resources, gvr))
    });
    if (requested.is_empty() || is_readable)
        && query
            .confined_namespaces()
            .iter()
            .flatten()
            .all(|it| team_namespaces.contains(it))
    {
        return Ok(());
    }
    let text = format!(
        "your Teams can search only objects in the namespaces {:?}, and Team viewers cannot search Secrets",
        Vec::from_iter(team_namespaces)
    );
    Err(ApiError::new(Reason::Forbidden, text))
}

pub(super) struct Authorizer {
    reviewer: Arc<dyn AccessReviewer>,
    /// Cached decisions by a hash of user and attributes. The whole cache expires at once.
    decisions: Mutex<(Instant, BTreeMap<String, bool>)>,
}

impl Authorizer {
    pub(super) fn new(reviewer: Arc<dyn AccessReviewer>) -> Self {
        Self {
            reviewer,
            decisions: Mutex::new((Instant::now(), BTreeMap::new())),
        }
    }

    fn with_cache<T>(&self, read: impl FnOnce(&mut BTreeMap<String, bool>) -> T) -> T {
        let mut decisions = self.decisions.locked();
        let (created_at, by_key) = &mut *decisions;
        if created_at.elapsed() >= DECISION_CACHE_TTL || by_key.len() > CACHE_ENTRIES {
            (*created_at, *by_key) = (Instant::now(), BTreeMap::new());
        }
        read(by_key)
    }

    pub(super) async fn allows(&self, user: &UserInfo, attributes: Attributes) -> Result<bool, ApiError> {
        self.cached_decision(user, format!("{attributes:?}"), self.review(user, &attributes))
            .await
    }

    async fn review(&self, user: &UserInfo, attributes: &Attributes) -> Result<bool, ApiError> {
        Ok(self.reviewer.review(user, attributes).await?.is_allowed())
    }

    /// Restricts a user to its Teams, unless another RBAC rule also allows the request.
    pub(super) async fn caller(&self, user: UserInfo, request: &RequestInfo) -> Result<Caller, ApiError> {
        let requested = Attributes::from_request(request);
        let [without_name, with_team_marker] = ["", TEAM_MARKER].map(|resource_name| {
            let mut attributes = requested.clone();
            if let Target::Resource { name, .. } = &mut attributes.target {
                *name = resource_name.into();
            }
            attributes
        });
        // Another rule applies if the request is allowed without a resource name, or if it is allowed although the
        // user lacks the Team rule. The second case reviews the original request again, because it may have been
        // authorized by a Team binding that has since been removed.
        let has_other_rule = async {
            Ok(self.review(&user, &without_name).await?
                || !self.review(&user, &with_team_marker).await? && self.review(&user, &requested).await?)
        };
        let is_team_scoped = !self
            .cached_decision(&user, format!("unconfined {requested:?}"), has_other_rule)
            .await?;
        Ok(Caller { user, is_team_scoped })
    }

    /// Returns a cached authorization decision, or makes and caches a new one.
    async fn cached_decision(
        &self,
        user: &UserInfo,
        cache_key: String,
        review_future: impl Future<Output = Result<bool, ApiError>>,
    ) -> Result<bool, ApiError> {
        if user.is_in_group(kube_http::user::MASTERS) {
            return Ok(true);
        }
        let key = kube_http::document::etag(&format!(
            "{:?} {:?} {:?} {cache_key}",
            user.name, user.groups, user.extra
        ));
        if let Some(allowed) = self.with_cache(|decisions| decisions.get(&key).copied()) {
            return Ok(allowed);
        }
        let allowed = review_future.await?;
        self.with_cache(|decisions| decisions.insert(key, allowed));
        Ok(allowed)
    }

    /// Returns the clusters that the user may access. A cluster needs no permission if there are no attributes to
    /// review for it (`None`).
    async fn filter_allowed_clusters(
        &self,
        user: &UserInfo,
        requested: Vec<(Arc<Cluster>, Option<Attributes>)>,
    ) -> Result<Vec<Arc<Cluster>>, ApiError> {
        let reviews = requested.into_iter().map(|(cluster, attributes)| async move {
            let allowed = match attributes {
                Some(attributes) => self.allows(user, attributes).await?,
                None => true,
            };
            Ok::<_, ApiError>(allowed.then_some(cluster))
        });
        let reviews: Vec<_> = reviews.collect();
        let allowed: Vec<_> = stream::iter(reviews).buffered(CONCURRENCY).try_collect().await?;
        Ok(allowed.into_iter().flatten().collect())
    }

    /// The clusters visible to a user who is not restricted to Teams.
    pub(super) async fn visible_clusters(
        &self,
        user: &UserInfo,
        clusters: Vec<Arc<Cluster>>,
    ) -> Result<(VisibleClusters, ClusterAccess), ApiError> {
        let proxy = |id: &str| Attributes::resource("get", "proxies.clusternet.io", "sockets/proxy", "", id);
        if self.allows(user, proxy("")).await? {
            return Ok((VisibleClusters::new(clusters), ClusterAccess::AllClusters));
        }
        let requested = clusters
            .into_iter()
            .map(|cluster| (cluster.clone(), cluster.member_id.as_deref().map(proxy)));
        Ok((
            VisibleClusters::new(self.filter_allowed_clusters(user, requested.collect()).await?),
            ClusterAccess::SomeClusters,
        ))
    }

    pub(super) async fn may_list_everything(&self, user: &UserInfo) -> Result<bool, ApiError> {
        self.allows(user, Attributes::resource("list", GROUP, "*", "", ""))
            .await
    }

    /// Returns the grants that limit a query to the objects the user may list; `None` if the user may list everything.
    ///
    /// # Errors
    /// 403 if the user may list none of the requested objects.
    pub(super) async fn grants(
        &self,
        user: &UserInfo,
        visible_clusters: &VisibleClusters,
        query: &Query,
    ) -> Result<Option<Vec<Grant>>, ApiError> {
        let list = |resource: &str, namespace: &str, cluster: &str| {
            Attributes::resource("list", GROUP, resource, namespace, cluster)
        };
        if self.may_list_everything(user).await? {
            return Ok(None);
        }
        let clusters: Vec<_> = visible_clusters
            .iter()
            .filter(|cluster| query.includes_cluster(&cluster.name))
            .collect();
        // Owner searches pass through other resources.
        let is_requested = |gvr: &&query::Gvr| {
            query.includes_resource(gvr) || query.owner.is_some() || query.where_sql.is_some()
        };
        let resources: BTreeSet<(&str, &str)> = visible_clusters
            .resources()
            .into_keys()
            .filter(is_requested)
            .map(|gvr| (&*gvr.resource, &*gvr.group))
            .collect();
        let namespaces = query.confined_namespaces().unwrap_or_else(|| vec![""]);
        let (mut grants, mut reviews) = (Vec::new(), 0);
        for (resource, group) in &resources {
            let name = qualified_name(resource, group);
            for namespace in &namespaces {
                let is_allowed_in_all_clusters = self.allows(user, list(&name, namespace, "")).await?;
                reviews += if is_allowed_in_all_clusters {
                    1
                } else {
                    clusters.len()
                };
                if reviews > REVIEW_LIMIT {
                    return Err(ApiError::bad_request(format!(
                        "the query needs more than {REVIEW_LIMIT} access reviews: name fewer clusters, namespaces or kinds"
                    )));
                }
                let requested = clusters.iter().map(|cluster| {
                    (
                        (*cluster).clone(),
                        (!is_allowed_in_all_clusters).then(|| list(&name, namespace, &cluster.name)),
                    )
                });
                let allowed = self.filter_allowed_clusters(user, requested.collect()).await?;
                grants.extend((!allowed.is_empty()).then(|| Grant {
                    clusters: allowed.iter().map(|cluster| cluster.name.clone()).collect(),
                    resources: vec![ResourceFilter {
                        group: Some((*group).to_owned()),
                        version: None,
                        resource: Some((*resource).to_owned()),
                    }],
                    namespaces: (!namespace.is_empty()).then(|| vec![(*namespace).to_owned()]),
                }));
            }
        }
        if grants.is_empty()
            && !clusters.is_empty()
            && let Some((resource, group)) = resources.first()
        {
            let resource_text = match resources.len() {
                1 => format!("resource {:?}", qualified_name(resource, group)),
                count => format!("any of the {count} resources"),
            };
            let scope = if namespaces == [""] {
                "across all namespaces; if you can access only some namespaces, name them (-n NAME)"
                    .to_owned()
            } else {
                format!("in the namespaces {namespaces:?}")
            };
            let user = &user.name;
            let text = format!(
                "User {user:?} cannot list {resource_text} in API group {GROUP:?} in any of the clusters {scope}"
            );
            return Err(ApiError::new(Reason::Forbidden, text));
        }
        Ok(Some(grants))
    }
}
