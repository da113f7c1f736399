//! The desired state of a YurtAppSet. Rendering is the expensive part of a reconcile, so the controller caches a
//! [`DesiredState`] while it is fresh.

use std::sync::Arc;

use edge_api::app_set::{AppSetSpec, PoolRollout, Tweaks};
use machinery::{ApiResource, Cause, meta};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::render::{PoolMatcher, Template};
use super::revision;
use crate::template;

/// The parts of a valid spec.
pub(super) struct ParsedSpec {
    pub(super) spec: AppSetSpec,
    pub(super) template: Template,
    pub(super) matcher: PoolMatcher,
    tweak_matchers: Vec<PoolMatcher>,
}

impl ParsedSpec {
    pub(super) fn of(set: &Value) -> Result<Self, Cause> {
        let spec = AppSetSpec::deserialize(&set["spec"])
            .map_err(|error| Cause::required("spec", &error.to_string()))?;
        let template = Template::of(&spec.workload.workload_template).ok_or_else(|| {
            let why = "exactly one of deploymentTemplate and statefulSetTemplate must be set";
            Cause::required("spec.workload.workloadTemplate", why)
        })?;
        let tweak_matchers = spec.workload.workload_tweaks.iter().enumerate();
        let tweak_matchers = tweak_matchers
            .map(|(index, tweak)| {
                PoolMatcher::new(&tweak.target, &format!("spec.workload.workloadTweaks[{index}]"))
            })
            .collect::<Result<_, _>>()?;
        Ok(Self {
            matcher: PoolMatcher::new(&spec.target, "spec")?,
            spec,
            template,
            tweak_matchers,
        })
    }

    pub(super) fn tweaks_at(&self, indexes: &[usize]) -> Vec<(usize, &Tweaks)> {
        let all = &self.spec.workload.workload_tweaks;
        indexes
            .iter()
            .map(|index| (*index, &all[*index].tweaks))
            .collect()
    }

    pub(super) fn render(&self, set: &Value, pool: &DesiredPool) -> Result<Value, String> {
        let rendered =
            self.template
                .render(meta::name(set), &pool.name, &self.tweaks_at(&pool.tweak_indexes));
        rendered.map_err(|causes| template::format_causes(&causes))
    }
}

/// One selected pool.
#[derive(Debug)]
pub(super) struct DesiredPool {
    pub(super) name: String,
    /// The indexes in `workloadTweaks` of the tweaks that apply to the pool.
    tweak_indexes: Vec<usize>,
    /// The digest of the pool's workload, or its render error.
    pub(super) digest: Result<String, String>,
}

/// A set's pools in rollout order, each with the digest of its workload.
#[derive(Debug)]
pub struct DesiredState {
    uid: String,
    generation: i64,
    matcher: PoolMatcher,
    tweak_matchers: Vec<PoolMatcher>,
    pub(super) resource: ApiResource,
    /// The digest of `spec.workload`.
    pub(super) digest: String,
    pub(super) pools: Vec<DesiredPool>,
    pub(super) rollout: Option<PoolRollout>,
}

impl DesiredState {
    /// Renders a set for the `pools` that it selects.
    ///
    /// # Errors
    /// The reason why the spec is invalid for every pool.
    pub fn new(set: &Value, pools: &[Arc<Value>]) -> Result<Self, String> {
        let parsed = ParsedSpec::of(set).map_err(|cause| template::format_causes(&[cause]))?;
        let rendered =
            select_pools(&parsed.matcher, &parsed.tweak_matchers, pools).map(|(name, tweak_indexes)| {
                let mut pool = DesiredPool {
                    name: name.to_owned(),
                    tweak_indexes,
                    digest: Ok(String::new()),
                };
                pool.digest = parsed
                    .render(set, &pool)
                    .map(|workload| template::digest(&workload));
                pool
            });
        let pools = rendered.collect();
        Ok(Self {
            uid: meta::uid(set).to_owned(),
            generation: meta::generation(set),
            resource: parsed.template.resource,
            digest: revision::digest(&json!(parsed.spec.workload)),
            pools,
            rollout: parsed.spec.rollout,
            matcher: parsed.matcher,
            tweak_matchers: parsed.tweak_matchers,
        })
    }

    /// Returns whether [`DesiredState::new`] would return the same result.
    pub fn is_fresh(&self, set: &Value, pools: &[Arc<Value>]) -> bool {
        let cached_pools = self
            .pools
            .iter()
            .map(|pool| (pool.name.as_str(), pool.tweak_indexes.clone()));
        self.uid == meta::uid(set)
            && self.generation == meta::generation(set)
            && select_pools(&self.matcher, &self.tweak_matchers, pools).eq(cached_pools)
    }

    /// Returns the workload resource: Deployments or StatefulSets.
    pub fn resource(&self) -> &ApiResource {
        &self.resource
    }

    /// The names in `spec.pools` that no NodePool has.
    pub(super) fn missing_pools(&self) -> impl Iterator<Item = &str> {
        let names = self.matcher.names.iter().map(String::as_str);
        names.filter(|name| self.pools.iter().all(|pool| pool.name != *name))
    }
}

/// Returns the selected pools, each with the indexes of its tweaks. Pools listed in `spec.pools` come first.
fn select_pools<'a>(
    matcher: &PoolMatcher,
    tweaks: &[PoolMatcher],
    pools: &'a [Arc<Value>],
) -> impl Iterator<Item = (&'a str, Vec<usize>)> {
    let mut selected: Vec<&Arc<Value>> = pools.iter().filter(|pool| matcher.matches(pool)).collect();
    selected.sort_by_cached_key(|pool| {
        let position = matcher.names.iter().position(|name| name == meta::name(pool));
        (position.unwrap_or(usize::MAX), meta::name(pool))
    });
    selected.into_iter().map(move |pool| {
        let indexes = (0..tweaks.len()).filter(|index| tweaks[*index].matches(pool));
        (meta::name(pool), indexes.collect())
    })
}
