//! Caches the compiled admission webhooks and policies.
//!
//! A request always sees every configuration change that was stored before the request arrived. There is no background
//! task: each request compares a write counter with the cache's, and reloads the cache if they differ.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use admission::{Binding, Matcher, Policy, Request, Webhook};
use clock::RwLockExt as _;
use machinery::ApiError;
use serde_json::Value;
use smol_str::SmolStr;
use storage_api::{Object, ObjectSource, Resource, Revision, Write};
use tokio::sync::Mutex;

use super::webhooks::WebhookClient;
use crate::{error, stored};

const MUTATING: &str = "mutatingwebhookconfigurations";
const VALIDATING: &str = "validatingwebhookconfigurations";
const POLICIES: &str = "validatingadmissionpolicies";
const BINDINGS: &str = "validatingadmissionpolicybindings";

/// Whether the objects of a resource are part of the configuration.
pub(crate) fn is_configuration(resource: &Resource) -> bool {
    matches!(
        resource.as_str().split_once('/'),
        Some((admission::GROUP, MUTATING | VALIDATING | POLICIES | BINDINGS))
    )
}

/// The compiled objects of one resource, sorted by name.
type CompiledObjects<T> = BTreeMap<(SmolStr, Revision), Arc<T>>;

/// A snapshot of all webhooks, policies and bindings.
#[derive(Debug, Default)]
pub(super) struct Configuration {
    /// The number of completed writes when this snapshot was loaded; `None` before the first load.
    completed_writes: Option<u64>,
    mutating: CompiledObjects<Vec<WebhookClient>>,
    validating: CompiledObjects<Vec<WebhookClient>>,
    policies: CompiledObjects<Policy>,
    bindings: CompiledObjects<Binding>,
    /// The policies that have bindings, grouped by their match rules. A request is checked against the rules once per
    /// group, which matters when hundreds of policies differ only in a selector.
    policy_groups: Vec<Vec<BoundPolicy>>,
}

type BoundPolicy = (Arc<Policy>, Vec<Arc<Binding>>);

/// The matcher of a group's first policy. All policies of a group have the same match rules.
fn shared_matcher(group: &[BoundPolicy]) -> &Matcher {
    let (policy, _) = &group[0];
    &policy.matcher
}

fn group_bound_policies(
    policies: &CompiledObjects<Policy>,
    bindings: &CompiledObjects<Binding>,
) -> Vec<Vec<BoundPolicy>> {
    let mut by_policy: BTreeMap<&str, Vec<Arc<Binding>>> = BTreeMap::new();
    for binding in bindings.values() {
        by_policy
            .entry(&binding.policy)
            .or_default()
            .push(Arc::clone(binding));
    }
    let mut groups: Vec<Vec<BoundPolicy>> = Vec::new();
    for policy in policies.values() {
        let Some(bindings) = by_policy.remove(policy.name.as_str()) else {
            continue;
        };
        let bound = (Arc::clone(policy), bindings);
        match groups
            .iter_mut()
            .find(|group| shared_matcher(group).has_same_rules(&policy.matcher))
        {
            Some(group) => group.push(bound),
            None => groups.push(vec![bound]),
        }
    }
    groups
}

impl Configuration {
    pub(super) fn mutating_webhooks(&self) -> Vec<&WebhookClient> {
        self.mutating.values().flat_map(|hooks| hooks.iter()).collect()
    }

    pub(super) fn validating_webhooks(&self) -> Vec<&WebhookClient> {
        self.validating.values().flat_map(|hooks| hooks.iter()).collect()
    }

    /// The policies that are bound and may match a request, each with its bindings.
    pub(super) fn policies(&self, request: &Request<'_>) -> Vec<&BoundPolicy> {
        let mut policies = Vec::from_iter(self.matching_groups(request).flatten());
        policies.sort_by_key(|(policy, _)| &policy.name);
        policies
    }

    fn matching_groups(&self, request: &Request<'_>) -> impl Iterator<Item = &Vec<BoundPolicy>> {
        self.policy_groups
            .iter()
            .filter(move |group| !Policy::is_exempt(request) && shared_matcher(group).may_match(request))
    }

    fn may_match(&self, request: &Request<'_>) -> bool {
        let hooks = self.mutating.values().chain(self.validating.values());
        hooks
            .flat_map(|hooks| hooks.iter())
            .any(|hook| hook.webhook.matcher.may_match(request))
            || self.matching_groups(request).next().is_some()
    }
}

/// The configuration, read again after each write to it.
#[derive(Debug, Default)]
pub(crate) struct ConfigurationCache {
    writes_begun: AtomicU64,
    writes_ended: AtomicU64,
    current: RwLock<Arc<Configuration>>,
    reload_lock: Mutex<()>,
}

impl ConfigurationCache {
    /// Performs a write. A write to admission configuration is counted when it begins and when it ends, which
    /// invalidates the cache.
    ///
    /// The caller must not cancel such a write. Its end would never be counted, and every later request would reload
    /// the configuration.
    pub(crate) async fn write(
        &self,
        source: &dyn ObjectSource,
        write: Write,
    ) -> Result<Arc<Object>, storage_api::Error> {
        if !is_configuration(&write.key.resource) {
            return source.write(write).await;
        }
        self.writes_begun.fetch_add(1, Ordering::SeqCst);
        let outcome = source.write(write).await;
        self.writes_ended.fetch_add(1, Ordering::SeqCst);
        outcome
    }

    /// The configuration, if anything in it may match a request.
    pub(super) async fn for_request(
        &self,
        source: &dyn ObjectSource,
        request: &Request<'_>,
    ) -> Result<Option<Arc<Configuration>>, ApiError> {
        let mut current = self.current();
        if current.completed_writes != Some(self.writes_begun.load(Ordering::SeqCst)) {
            current = Box::pin(self.reload(source)).await.map_err(error::from_source)?;
        }
        Ok(current.may_match(request).then_some(current))
    }

    fn current(&self) -> Arc<Configuration> {
        self.current.read_locked().clone()
    }

    async fn reload(&self, source: &dyn ObjectSource) -> Result<Arc<Configuration>, storage_api::Error> {
        let _guard = self.reload_lock.lock().await;
        let (old, completed_writes) = (self.current(), self.writes_ended.load(Ordering::SeqCst));
        let hooks = |configuration: &Value| {
            Webhook::from_configuration(configuration)
                .map(WebhookClient::new)
                .collect()
        };
        let policies = compile(source, POLICIES, &old.policies, Policy::new).await?;
        let bindings = compile(source, BINDINGS, &old.bindings, Binding::new).await?;
        let new = Arc::new(Configuration {
            completed_writes: Some(completed_writes),
            mutating: compile(source, MUTATING, &old.mutating, hooks).await?,
            validating: compile(source, VALIDATING, &old.validating, hooks).await?,
            policy_groups: group_bound_policies(&policies, &bindings),
            policies,
            bindings,
        });
        *self.current.write_locked() = new.clone();
        Ok(new)
    }
}

/// Compiles a resource's objects. Unchanged ones keep their compiled expressions and connections.
async fn compile<T>(
    source: &dyn ObjectSource,
    plural: &str,
    old: &CompiledObjects<T>,
    compile_one: fn(&Value) -> T,
) -> Result<CompiledObjects<T>, storage_api::Error> {
    let page = stored::list_all(source, &Resource::new(admission::GROUP, plural)).await?;
    let compiled = page.objects.iter().map(|object| {
        let key = (object.key.name.clone(), object.revision);
        let recompile = || {
            Arc::new(compile_one(
                &serde_json::from_slice(&object.json).unwrap_or_default(),
            ))
        };
        let entry = old.get(&key).cloned().unwrap_or_else(recompile);
        (key, entry)
    });
    Ok(compiled.collect())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use serde_json::json;

    use super::*;
    use crate::authz::AllowAll;
    use crate::authz::fake::FakeSource;
    use crate::controllers::Loopback;
    use crate::{ApiServer, Config};

    #[tokio::test]
    async fn write_completes_after_cancellation() {
        let source = Arc::new(FakeSource::default());
        let config = Config::new(source, clock::Env::system(), Arc::new(AllowAll));
        let server = ApiServer::start(config).await.unwrap();
        let (api, object) = (Loopback::new(&server), json!({"metadata": {"name": "a"}}));
        let path = format!("/apis/{}/v1/{MUTATING}", admission::GROUP);
        assert!(api.create(&path, &object).now_or_never().is_none());
        while server.admission.cache.writes_ended.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
    }
}
