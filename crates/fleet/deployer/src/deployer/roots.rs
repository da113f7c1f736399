//! What only the Descriptions of a root need: a hold while the tool that it replaces runs, and the member's scopes of custom kinds.

use std::collections::BTreeMap;

use fleet_api::terms;
use futures::future::BoxFuture;
use k8s_client::ObjectKey;
use serde_json::Value;

use super::Deployer;
use crate::outcome::Problem;
use crate::plan::{self, DesiredEntry};

impl Deployer {
    /// Returns why nothing of a Description or HelmRelease may be written now.
    pub fn predecessor_hold<'a>(&'a self, object: &'a Value) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            Some(format!(
                "waiting for {}",
                self.predecessor
                    .blocker(&self.config.member, terms::replaces(object)?)
                    .await?
            ))
        })
    }

    pub(super) fn requeue_successors(&self) {
        for description in self
            .descriptions
            .list()
            .iter()
            .filter(|it| terms::is_from_root(it))
        {
            self.queue.add(ObjectKey::from_object(description));
        }
    }

    /// Returns [`plan::entries`]. Those of a root lose their namespace if the member serves their kind without one.
    pub(super) async fn entries(&self, description: &Value) -> (Vec<DesiredEntry>, Vec<Problem>) {
        let ((mut entries, problems), mut is_global) = (plan::entries(description), BTreeMap::new());
        if terms::is_from_root(description) {
            let confined =
                machinery::meta::annotation(description, terms::NAMESPACED_KINDS).unwrap_or_default();
            for DesiredEntry { id, .. } in &mut entries {
                if !is_global.contains_key(&id.kind) {
                    is_global.insert(
                        id.kind.clone(),
                        !id.is_built_in() && self.applier.resource(id).await.is_ok_and(|it| !it.namespaced),
                    );
                }
                if confined.split(',').any(|it| it == id.kind.kind) {
                    // If the kind is cluster-scoped, it is then refused for its scope.
                    if id.key.namespace.is_empty() {
                        id.key.namespace.push_str("default");
                    }
                } else if is_global[&id.kind] {
                    id.key.namespace.clear();
                }
            }
        }
        (entries, problems)
    }
}
