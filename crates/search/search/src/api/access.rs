//! What a caller may search, beyond the RBAC check on `clusterpedia.io` that let the request in.
//!
//! A member of the fleet needs `get` on its `sockets/proxy`. With `--authorize-objects` a query also needs `list` on
//! `RESOURCE.GROUP` in the API group `search.tombolo.io`, where the resource name is the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::MutexExt as _;
use extension::delegated::AccessReviewer;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use machinery::{ApiError, Reason};
use query::{Grant, Query, ResourceFilter};
use rest::UserInfo;
use rest::authz::Attributes;
use tokio::time::Instant;

use super::directory::{Cluster, Directory};
use crate::sync::select::qualified;

const GROUP: &str = "search.tombolo.io";
/// How long a decision is remembered.
pub(super) const CACHE_PERIOD: Duration = Duration::from_secs(30);
const CACHE_ENTRIES: usize = 100_000;
/// Decisions about single clusters that one query may need.
const REVIEW_LIMIT: usize = 20_000;
const CONCURRENCY: usize = 16;

pub(super) struct Access {
    reviewer: Arc<dyn AccessReviewer>,
    /// By a hash of user and attributes; emptied when its time is up.
    decisions: Mutex<(Instant, BTreeMap<String, bool>)>,
}

impl Access {
    pub(super) fn new(reviewer: Arc<dyn AccessReviewer>) -> Self {
        Self {
            reviewer,
            decisions: Mutex::new((Instant::now(), BTreeMap::new())),
        }
    }

    fn remembered<T>(&self, read: impl FnOnce(&mut BTreeMap<String, bool>) -> T) -> T {
        let mut decisions = self.decisions.locked();
        if decisions.0.elapsed() >= CACHE_PERIOD || decisions.1.len() > CACHE_ENTRIES {
            *decisions = (Instant::now(), BTreeMap::new());
        }
        read(&mut decisions.1)
    }

    pub(super) async fn allows(&self, user: &UserInfo, attributes: Attributes) -> Result<bool, ApiError> {
        if user.is_in_group(rest::user::MASTERS) {
            return Ok(true);
        }
        let key = rest::document::etag(&format!(
            "{:?} {:?} {:?} {attributes:?}",
            user.name, user.groups, user.extra
        ));
        if let Some(allowed) = self.remembered(|decisions| decisions.get(&key).copied()) {
            return Ok(allowed);
        }
        let allowed = self.reviewer.review(user, &attributes).await?.is_allowed();
        self.remembered(|decisions| decisions.insert(key, allowed));
        Ok(allowed)
    }

    /// Those of some clusters for which the user is allowed; `None` for attributes needs no permission.
    async fn filter(
        &self,
        user: &UserInfo,
        asked: Vec<(Arc<Cluster>, Option<Attributes>)>,
    ) -> Result<Vec<Arc<Cluster>>, ApiError> {
        let reviews = asked.into_iter().map(|(cluster, attributes)| async move {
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

    /// The clusters that a user can see, and whether that is any cluster there may be.
    pub(super) async fn visible(
        &self,
        user: &UserInfo,
        clusters: Vec<Arc<Cluster>>,
    ) -> Result<(Directory, bool), ApiError> {
        let proxy = |id: &str| Attributes::resource("get", "proxies.clusternet.io", "sockets/proxy", "", id);
        if self.allows(user, proxy("")).await? {
            return Ok((Directory(clusters), true));
        }
        let asked = clusters
            .into_iter()
            .map(|cluster| (cluster.clone(), cluster.member_id.as_deref().map(proxy)));
        Ok((Directory(self.filter(user, asked.collect()).await?), false))
    }

    pub(super) async fn lists_everything(&self, user: &UserInfo) -> Result<bool, ApiError> {
        self.allows(user, Attributes::resource("list", GROUP, "*", "", ""))
            .await
    }

    /// The objects of a query that a user may list; `None` for all in the directory.
    ///
    /// # Errors
    /// 403 if there are none.
    pub(super) async fn grants(
        &self,
        user: &UserInfo,
        directory: &Directory,
        query: &Query,
    ) -> Result<Option<Vec<Grant>>, ApiError> {
        let list = |resource: &str, namespace: &str, cluster: &str| {
            Attributes::resource("list", GROUP, resource, namespace, cluster)
        };
        if self.lists_everything(user).await? {
            return Ok(None);
        }
        let clusters: Vec<_> = directory
            .0
            .iter()
            .filter(|cluster| query.includes_cluster(&cluster.name))
            .collect();
        // Owner searches pass through other resources.
        let is_asked = |gvr: &&query::Gvr| query.includes_resource(gvr) || query.check_watchable().is_err();
        let resources: BTreeSet<(&str, &str)> = directory
            .resources()
            .into_keys()
            .filter(is_asked)
            .map(|gvr| (&*gvr.resource, &*gvr.group))
            .collect();
        let namespaces = query.named_namespaces().unwrap_or_else(|| vec![""]);
        let (mut grants, mut reviews) = (Vec::new(), 0);
        for (resource, group) in &resources {
            let name = qualified(resource, group);
            for namespace in &namespaces {
                let is_everywhere = self.allows(user, list(&name, namespace, "")).await?;
                reviews += if is_everywhere { 1 } else { clusters.len() };
                if reviews > REVIEW_LIMIT {
                    return Err(ApiError::bad_request(format!(
                        "the query needs more than {REVIEW_LIMIT} access reviews: name fewer clusters, namespaces or kinds"
                    )));
                }
                let asked = clusters.iter().map(|it| {
                    (
                        (*it).clone(),
                        (!is_everywhere).then(|| list(&name, namespace, &it.name)),
                    )
                });
                let allowed = self.filter(user, asked.collect()).await?;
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
            let what = match resources.len() {
                1 => format!("resource {:?}", qualified(resource, group)),
                count => format!("any of the {count} resources"),
            };
            let scope = if namespaces == [""] {
                "across all namespaces; with access to some only, name them (-n NAME)".to_owned()
            } else {
                format!("in the namespaces {namespaces:?}")
            };
            let user = &user.name;
            let text = format!(
                "User {user:?} cannot list {what} in API group {GROUP:?} in any of the clusters {scope}"
            );
            return Err(ApiError::new(Reason::Forbidden, text));
        }
        Ok(Some(grants))
    }
}
