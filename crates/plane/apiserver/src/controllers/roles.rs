//! Fills each aggregated ClusterRole with the rules of the roles that it selects.
//!
//! The rules are ordered by selector and then by role name, as kube-controller-manager orders them. With any other
//! order, the two controllers would overwrite each other forever.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use machinery::ApiError;
use machinery::selector::LabelSelector;
use serde_json::{Value, json};
use smol_str::SmolStr;
use storage_api::{Key, Object, ObjectSource, Resource};

use super::loopback::{Loopback, escape_name};
use super::reflector::WatchEvent;
use super::workqueue::{Controller, Requeue};
use crate::server::ApiServer;
use crate::{error, stored};

pub(super) struct RoleAggregator {
    source: Arc<dyn ObjectSource>,
    api: Loopback,
    aggregated_roles: Mutex<BTreeSet<SmolStr>>,
}

fn cluster_roles() -> Resource {
    Resource::new("rbac.authorization.k8s.io", "clusterroles")
}

impl RoleAggregator {
    pub(super) fn new(server: &Arc<ApiServer>, api: Loopback) -> Self {
        Self {
            source: server.source().clone(),
            api,
            aggregated_roles: Mutex::default(),
        }
    }
}

/// The selectors of an aggregated role, `None` for any other. An invalid selector matches nothing.
fn selectors(role: &Value) -> Option<Vec<LabelSelector>> {
    let all = role["aggregationRule"]["clusterRoleSelectors"].as_array()?;
    Some(
        all.iter()
            .map(|selector| LabelSelector::from_value(selector).unwrap_or_else(|_| LabelSelector::nothing()))
            .collect(),
    )
}

/// Returns the deduplicated rules of the roles.
fn union_of_rules(roles: &[Value]) -> Vec<Value> {
    let mut all: Vec<Value> = Vec::new();
    for rule in roles.iter().filter_map(|role| role["rules"].as_array()).flatten() {
        if !all.contains(rule) {
            all.push(rule.clone());
        }
    }
    all
}

impl Controller for RoleAggregator {
    type Key = SmolStr;
    const NAME: &'static str = "roles";

    fn observe(&self, event: &WatchEvent, dirty: &mut Vec<SmolStr>) {
        let mut aggregated_roles = self.aggregated_roles.locked();
        match event {
            WatchEvent::Reset(_) => aggregated_roles.clear(),
            WatchEvent::Put(object) => {
                let role: Value = serde_json::from_slice(&object.json).unwrap_or(Value::Null);
                if selectors(&role).is_some() {
                    aggregated_roles.insert(object.key.name.clone());
                } else {
                    aggregated_roles.remove(&object.key.name);
                }
            }
            WatchEvent::Deleted(object) => {
                aggregated_roles.remove(&object.key.name);
            }
            WatchEvent::Synced => {}
        }
        dirty.extend(aggregated_roles.iter().cloned());
    }

    async fn reconcile(&self, name: &SmolStr, _: &mut Vec<SmolStr>) -> Result<Requeue, ApiError> {
        let key = Key::new(&cluster_roles(), "", name);
        let Some(object) = self.source.get(&key).await.map_err(error::from_source)? else {
            return Ok(Requeue::No);
        };
        let role: Value = serde_json::from_slice(&object.json).unwrap_or(Value::Null);
        let Some(selectors) = selectors(&role) else {
            return Ok(Requeue::No);
        };
        let first_matching_selector = |object: &Object| {
            let mut selectors = selectors.iter();
            selectors.position(|selector| selector.matches(|label| object.metadata.label(label)))
        };
        let selected =
            |object: &Object| object.key.name != *name && first_matching_selector(object).is_some();
        let cluster_roles = cluster_roles();
        let mut page = stored::list_matching(self.source.as_ref(), &cluster_roles, None, &selected)
            .await
            .map_err(error::from_source)?;
        page.objects.sort_by_key(|object| first_matching_selector(object));
        let selected_roles: Vec<Value> = page
            .objects
            .iter()
            .map(|object| serde_json::from_slice(&object.json).unwrap_or(Value::Null))
            .collect();
        let rules = union_of_rules(&selected_roles);
        if role["rules"].as_array().map(Vec::as_slice).unwrap_or_default() != rules.as_slice() {
            let object_path = format!(
                "/apis/rbac.authorization.k8s.io/v1/clusterroles/{}",
                escape_name(name)
            );
            self.api.merge(&object_path, &json!({ "rules": rules })).await?;
        }
        Ok(Requeue::No)
    }
}
