//! Maintains what approved clusters were granted: their RBAC objects as this version defines them, and a working
//! credential in their request's status.
//!
//! Small projected caches detect drift. The objects are then read live and planned by [`plan::maintain`].

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use distribution::{EventKind, Next};
use fleet_api::clusters::ClusterRegistrationRequest;
use fleet_api::{agent_cas, clusters, kubernetes, labels, names, secret};
use k8s_client::controller::Controller;
use k8s_client::{Cache, CacheOptions, Change, ObjectKey, Outcome, Queue, QueueOptions};
use machinery::{ApiResource, meta};
use runtime::{CancellationToken, Chain};
use serde_json::{Value, json};

use super::{NO_CREDENTIAL, NO_TOKEN, TOKEN_WARNING_RETRIES, converge, encoded_ca, plan, rbac};
use crate::shared::Shared;

/// The field of a projected object that says whether its rules are up to date.
const UP_TO_DATE: &str = "asWanted";
/// The field of a projected Role that names the ServiceAccount whose token it allows renewing. Empty in a frozen Role
/// without that rule.
const TOKEN_ACCOUNT: &str = "renewing";
/// The field of a projected Secret that holds a hash of its credential. It is never sent.
const FINGERPRINT: &str = "fingerprint";

/// Runs until the token is cancelled.
pub(super) async fn run(shared: &Arc<Shared>, workers: usize, stop: &CancellationToken) {
    let grants = Grants::start(shared);
    let options = QueueOptions {
        base: Duration::from_millis(100),
        max: Duration::from_mins(1),
    };
    let queue = shared.context.queue("cluster_credentials", options);
    let requests = shared.cache(&clusters::REGISTRATION_REQUESTS);
    let owner = |change: &Change| request_of(meta::label(change.object(), labels::CLUSTER_ID));
    let enqueue_all = |_: &Change| {
        for request in requests.list() {
            queue.add(ObjectKey::from_object(&request));
        }
    };
    Controller::for_queue(&queue, workers)
        .reconciles(requests)
        .watches_changes(shared.cache(&clusters::MANAGED_CLUSTERS), |change| {
            request_of(
                Some(
                    clusters::ManagedCluster::view(change.object())
                        .spec()
                        .cluster_id(),
                )
                .filter(|id| !id.is_empty()),
            )
        })
        .on_change(&grants.ca, enqueue_all)
        .on_change(&grants.further_cas, enqueue_all)
        .watches_changes(&grants.cluster_roles, owner)
        .watches_changes(&grants.cluster_role_bindings, owner)
        .watches_changes(&grants.roles, owner)
        .watches_changes(&grants.role_bindings, owner)
        .watches_changes(&grants.tokens, owner)
        .serve(stop, |key| reconcile(shared, &grants, &queue, key))
        .await;
}

/// The caches of the objects granted to approved clusters.
struct Grants {
    cluster_roles: Cache,
    cluster_role_bindings: Cache,
    roles: Cache,
    role_bindings: Cache,
    tokens: Cache,
    /// The hub's CA ConfigMap.
    ca: Cache,
    further_cas: Cache,
}

impl Grants {
    fn start(shared: &Shared) -> Self {
        let rbac = |resource: ApiResource| {
            let selector = format!(
                "{}={},{}={}",
                labels::CREATED_BY,
                labels::CREATED_BY_CONTROLLERS,
                labels::BOOTSTRAPPING,
                labels::RBAC_DEFAULTS
            );
            let options = CacheOptions {
                project: project_rbac,
                ..CacheOptions::labels(selector)
            };
            Cache::start(shared.client.clone(), resource, options)
        };
        let tokens = CacheOptions {
            field_selector: format!("type={}", plan::TOKEN_TYPE),
            project: project_token,
            ..CacheOptions::labels(format!(
                "{}={},{}",
                labels::CREATED_BY,
                labels::CREATED_BY_AGENT,
                labels::CLUSTER_ID
            ))
        };
        let config_map = |name: &str| {
            let options = CacheOptions {
                field_selector: format!("metadata.name={name}"),
                ..CacheOptions::namespace(names::SYSTEM_NAMESPACE)
            };
            Cache::start(shared.client.clone(), kubernetes::CONFIG_MAPS, options)
        };
        Self {
            cluster_roles: rbac(kubernetes::CLUSTER_ROLES),
            cluster_role_bindings: rbac(kubernetes::CLUSTER_ROLE_BINDINGS),
            roles: rbac(kubernetes::ROLES),
            role_bindings: rbac(kubernetes::ROLE_BINDINGS),
            tokens: Cache::start(shared.client.clone(), kubernetes::SECRETS, tokens),
            ca: config_map(names::ROOT_CA_CONFIG_MAP),
            further_cas: config_map(agent_cas::CONFIG_MAP),
        }
    }

    /// Returns whether the caches show everything that an approved request needs.
    fn is_up_to_date(&self, shared: &Shared, request: &Value) -> bool {
        let name = meta::name(request);
        let status = ClusterRegistrationRequest::view(request).status();
        let cluster_namespace = status.dedicated_namespace();
        let (Some(cluster_role), Some(cluster_role_binding), Some(role), Some(role_binding)) = (
            self.cluster_roles.get(None, name),
            self.cluster_role_bindings.get(None, name),
            self.roles.get(cluster_namespace, names::MANAGED_CLUSTER_ROLE),
            self.role_bindings
                .get(cluster_namespace, names::MANAGED_CLUSTER_ROLE),
        ) else {
            return false;
        };
        let account = json!({"metadata": role_binding["subjects"][0]});
        let token = self.tokens.get(cluster_namespace, meta::name(&account));
        let cluster = status.managed_cluster_name().unwrap_or_default();
        let cluster = shared
            .cache(&clusters::MANAGED_CLUSTERS)
            .get(cluster_namespace, cluster);
        let bundle = secret::decode(status.ca_certificate()).unwrap_or_default();
        let (own_ca, further_cas) = agent_cas::split(&bundle);
        let own_ca = json!(secret::encode(own_ca));
        let has_credential = if cluster.is_some_and(|it| plan::renews_own_token(&it, shared.env.now())) {
            let ca = self.ca.list().first().and_then(|it| encoded_ca(it));
            token.is_none() && status.token().is_null() && ca.is_none_or(|ca| own_ca == ca)
        } else {
            let published = fingerprint(status.token(), &own_ca);
            token.is_some_and(|token| token[FINGERPRINT] == published)
        };
        cluster_role[UP_TO_DATE] == true
            && role[UP_TO_DATE] == true
            && cluster_role_binding["subjects"]
                == rbac::cluster_subjects(&account, plan::cluster_name(request))
            && [meta::name(&account), ""].contains(&role[TOKEN_ACCOUNT].as_str().unwrap_or_default())
            && has_credential
            && further_cas == agent_cas::pem(&self.further_cas.list().pop().unwrap_or_default())
    }
}

/// Returns the key of a cluster's request.
fn request_of(cluster_id: Option<&str>) -> Vec<ObjectKey> {
    let name = names::for_cluster(cluster_id.unwrap_or_default());
    vec![ObjectKey::new("", name)]
}

async fn reconcile(shared: &Shared, grants: &Grants, queue: &Queue<ObjectKey>, key: ObjectKey) -> Outcome {
    let Some(request) = shared.cache(&clusters::REGISTRATION_REQUESTS).get_key(&key) else {
        return Outcome::Done;
    };
    if !plan::is_approved(&request) || grants.is_up_to_date(shared, &request) {
        return Outcome::Done;
    }
    match converge(shared, &request, plan::maintain, |_| true).await {
        Ok(Next::RequeueAfter(_)) => {
            if queue.failures(&key) == TOKEN_WARNING_RETRIES {
                shared
                    .context
                    .record(&request, EventKind::Warning, NO_CREDENTIAL, NO_TOKEN);
            }
            Outcome::Retry
        }
        Ok(Next::Done) => Outcome::Done,
        Ok(Next::Blocked(why)) => {
            tracing::warn!(name = %key.name, why, "an approved cluster is missing RBAC objects or a credential");
            Outcome::Retry
        }
        Err(error) if error.is_conflict() => Outcome::Retry,
        Err(error) => {
            tracing::warn!(name = %key.name, error = %Chain(&error), "an approved cluster is missing RBAC objects or a credential");
            Outcome::Retry
        }
    }
}

/// Reduces a role or binding to what shows whether it is up to date.
fn project_rbac(object: Value) -> Value {
    let id = meta::label(&object, labels::CLUSTER_ID).unwrap_or_default();
    let rules = match meta::kind(&object) {
        "ClusterRole" => rbac::cluster_rules(id),
        "Role" => rbac::namespace_rules(rbac::renewable_account(&object)),
        _ => object["rules"].clone(),
    };
    let up_to_date = rbac::update_patch(&object, &json!({"rules": rules}), "rules").is_none();
    json!({
        "metadata": minimal_metadata(&object), "subjects": object["subjects"], UP_TO_DATE: up_to_date,
        TOKEN_ACCOUNT: rbac::renewable_account(&object),
    })
}

fn project_token(secret: Value) -> Value {
    let fingerprint = fingerprint(&secret["data"]["token"], &secret["data"]["ca.crt"]);
    json!({"metadata": minimal_metadata(&secret), FINGERPRINT: fingerprint})
}

fn minimal_metadata(object: &Value) -> Value {
    json!({
        "name": meta::name(object), "namespace": meta::namespace(object),
        "labels": {labels::CLUSTER_ID: meta::label(object, labels::CLUSTER_ID)},
    })
}

/// Hashes a credential, so that it can be compared without being cached.
fn fingerprint(token: &Value, ca: &Value) -> u64 {
    let mut hasher = DefaultHasher::new();
    (token.as_str(), ca.as_str()).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn projection_reports_whether_rules_are_up_to_date() {
        let account = json!({"metadata": {"name": "a", "namespace": "ns"}});
        let modified = |mut object: Value| {
            object["rules"] = json!([]);
            object
        };
        let frozen = |mut object: Value| {
            object["metadata"]["annotations"] = json!({});
            object
        };
        for (object, expected) in [
            (rbac::cluster_role("id"), true),
            (rbac::role("id", "ns", &account), true),
            (rbac::cluster_role_binding("id", &account, "edge-7"), true),
            (modified(rbac::cluster_role("id")), false),
            (modified(rbac::role("id", "ns", &account)), false),
            (frozen(modified(rbac::role("id", "ns", &account))), true),
        ] {
            assert_eq!(project_rbac(object.clone())[UP_TO_DATE], expected, "{object}");
        }
    }
}
