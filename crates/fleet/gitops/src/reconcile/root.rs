//! The part of a reconcile that only a root has: it expands its commit, and writes the Sources of its applications.

use std::collections::BTreeMap;
use std::sync::Arc;

use adoption::Fingerprint;
use application::DryRunMode;
use fleet_api::kstatus::Health;
use fleet_api::sources::{EXCLUDED, SOURCES, SYNCED, Source, SourceFormat};
use k8s_client::ObjectKey;
use k8s_client::controller::Action;
use machinery::{conditions, meta};
use runtime::Chain;
use serde_json::Value;
use tokio::time::Instant;

use super::{Pass, Stop};
use crate::backend::Remote;
use crate::build::files::Files;
use crate::controller::roots::{Published, cluster_inputs, labels_of};
use crate::fetch::refs::Target;
use crate::plan::AppliedCommit;
use crate::plan::status::{self, Reason};
use crate::remotes::Attempt;
use crate::roots::{Applications, Copies, Expander, Expansion, Live, Planned, Records};

/// One reading of a root's commit, copies and remotes. It lasts until the next commit, request or interval.
struct Round {
    target: Target,
    began: Instant,
    requested: Option<Instant>,
    copies: Copies,
    /// Of what its definitions can read of the clusters.
    clusters: Fingerprint,
    /// Once it has no download to wait for.
    expansion: Option<Arc<Expansion>>,
    /// Whether the applications that need no download should go ahead.
    is_urgent: bool,
    /// The [`plan_inputs`] that are published, unless the status of an application can change the plan.
    published: Option<Fingerprint>,
}

/// Planning takes time for each application in each cluster, so a mere change of status must not repeat it.
fn plan_inputs(root: &Value, clusters: &[Arc<Value>], live: &BTreeMap<String, Live>) -> Fingerprint {
    let all = clusters
        .iter()
        .chain(live.values().map(|it| &it.source))
        .map(|it| &**it)
        .chain([root]);
    Fingerprint::of(&Vec::from_iter(all.map(|it| {
        ["uid", "generation", "labels", "annotations", "deletionTimestamp"]
            .map(|field| &it["metadata"][field])
    })))
}

#[derive(Default)]
pub(super) struct RootState {
    expander: Expander,
    /// Of what the builds may fetch and decrypt.
    access: Fingerprint,
    round: Option<Round>,
}

impl Pass<'_> {
    fn records(&self) -> Records {
        Records::new(&self.reconciler.applications_of(self.key))
    }

    /// Starts a round if one is due. A poll needs no expansion if nothing but a commit can change it.
    async fn next_round(&self, state: &mut RootState, remote: &Remote<'_>) -> Result<Round, Stop> {
        let (target, requested) = (
            &self.download().checkout.target,
            self.reconciler.with_signals(self.key, |it| it.requested),
        );
        let access = Fingerprint::of(&(
            crate::plan::settings_digest(self.source),
            remote.spec.url,
            remote.spec.insecure,
        ));
        if state.access != access {
            *state = RootState {
                access,
                ..RootState::default()
            };
        }
        let mut clusters = Fingerprint::default();
        if Source::view(self.source).spec().format() == SourceFormat::Argocd {
            clusters = Fingerprint::of(&Vec::from_iter(
                self.reconciler
                    .clusters_of(self.source)?
                    .iter()
                    .map(|it| cluster_inputs(it)),
            ));
        }
        let is_requested = state.round.as_ref().is_some_and(|it| it.requested != requested);
        let mut last = state
            .round
            .take()
            .filter(|it| it.target == *target && it.requested == requested && it.clusters == clusters)
            .filter(|it| {
                it.expansion
                    .iter()
                    .flat_map(|it| &it.records)
                    .all(|it| *it == self.records())
            });
        if let Some(round) =
            last.take_if(|it| it.expansion.is_none() || it.began.elapsed() < remote.spec.interval * 9 / 10)
        {
            return Ok(round);
        }
        let copies = Copies::read(self.reconciler.context.client(), self.source)
            .await
            .map_err(|it| Reason::InvalidSecret.with(it))?;
        let expansion = last
            .filter(|it| it.copies.fingerprint() == copies.fingerprint())
            .and_then(|it| it.expansion);
        let is_urgent = self
            .reconciler
            .published(self.key)
            .is_some_and(|it| it.download.checkout.target != *target);
        state.expander.invalidate();
        if is_requested {
            state.expander.forget_failures();
        }
        Ok(Round {
            target: target.clone(),
            began: Instant::now(),
            requested,
            copies,
            clusters,
            expansion: expansion.filter(|it| !it.is_volatile),
            is_urgent,
            published: None,
        })
    }

    async fn expand_and_publish(&self, state: &mut RootState, remote: &Remote<'_>) -> Result<(), Stop> {
        let round = self.next_round(state, remote).await?;
        let (round, checkout) = (state.round.insert(round), &self.download().checkout);
        if let Some(expansion) = round.expansion.clone() {
            return self.publish(expansion, round, remote).await;
        }
        let attempt = Attempt::new(&self.reconciler.remotes, round.began, round.began);
        let context = self.reconciler.build_context(self.source, &attempt).await?;
        let repo = Files::of_commit(&checkout.tree, remote.spec.url, &context.remotes);
        let expanded = state
            .expander
            .expand(
                self.source,
                &checkout.target,
                repo,
                &context,
                &round.copies,
                &self.records(),
            )
            .await;
        let waits = self.yield_to_downloads(&attempt);
        let expansion = Arc::new(expanded.map_err(|it| Reason::RenderFailed.with(it.to_string()))?);
        round.expansion = waits.is_ok().then(|| Arc::clone(&expansion));
        if waits.is_ok() || round.is_urgent {
            self.publish(expansion, round, remote).await?;
        }
        waits
    }

    async fn publish(
        &self,
        expansion: Arc<Expansion>,
        round: &mut Round,
        remote: &Remote<'_>,
    ) -> Result<(), Stop> {
        let (reconciler, root) = (self.reconciler, self.source);
        let (clusters, live) = (
            reconciler.clusters_of(root)?,
            reconciler.applications_of(self.key),
        );
        let inputs = plan_inputs(root, &clusters, &live);
        if round.published == Some(inputs) && reconciler.published(self.key).is_some() {
            return Ok(());
        }
        let applications = Applications::new(root, expansion, &clusters, &live);
        let (sources, owner) = (
            applications
                .planned
                .values()
                .map(|it| it.source.clone())
                .collect(),
            reconciler.owner(root)?,
        );
        self.application()?
            .apply_to_hub(sources, owner.bounds().map(|it| &**it), DryRunMode::No)
            .await?;
        let finished = applications.finished.clone();
        let is_steady = finished.is_empty()
            && applications
                .planned
                .iter()
                .all(|it| !it.1.is_transitional && live.contains_key(it.0));
        round.published = (is_steady && round.expansion.is_some()).then_some(inputs);
        reconciler.publish(Published {
            root: root.clone(),
            credentials: remote.credentials.clone(),
            download: self.download.clone().expect("the plan asks for the commit first"),
            applications,
            requested: round.requested,
            labels: labels_of(&clusters),
            changes: BTreeMap::new(),
        });
        Ok(self
            .delete_sources(&finished)
            .await
            .map_err(|it| Reason::ApplyFailed.with(Chain(&it).to_string()))?)
    }

    pub(super) async fn expand(
        &mut self,
        mut revision: AppliedCommit,
        remote: &Remote<'_>,
    ) -> Result<(), Stop> {
        let mut state = self.state.root.take().unwrap_or_default();
        let result = self.expand_and_publish(&mut state, remote).await;
        self.state.root = Some(state);
        result?;
        if self.state.applied.as_ref().is_none_or(|it| it.id != revision.id) {
            revision.applied_at = self.now();
        }
        let published = self.reconciler.published(self.key);
        // No application knows what the others lack.
        revision.warnings.extend(
            published
                .as_ref()
                .and_then(|it| it.applications.findings().missing_remotes()),
        );
        revision.warnings.extend(
            published
                .iter()
                .flat_map(|it| it.applications.unused_exclusions()),
        );
        (self.state.applied, self.state.is_pruned) = (Some(revision), true);
        match published.filter(|it| !it.applications.problems.is_empty()) {
            Some(it) => Err(Stop::Blocked(
                Reason::RenderFailed
                    .with(it.applications.problems.to_string())
                    .at(&it.download.checkout.target),
            )),
            None => Ok(()),
        }
    }

    pub(super) async fn delete_sources(&self, sources: &[Arc<Value>]) -> Result<(), k8s_client::Error> {
        let deletions = sources
            .iter()
            .filter(|it| !meta::is_deleting(it))
            .map(|it| Action::delete(&SOURCES, it));
        self.reconciler
            .context
            .execute(deletions.collect())
            .await
            .map(drop)
    }

    /// Returns the health of a root's applications.
    pub(super) fn summary(&self) -> Option<(Health, Value)> {
        let published = self.reconciler.published(self.key)?;
        let (all, target) = (&published.applications, &published.download.checkout.target);
        let is_left_alone = |planned: &Planned| {
            let live = self
                .reconciler
                .sources
                .get_key(&ObjectKey::from_object(&planned.source));
            planned.is_excluded
                && live.is_some_and(|it| {
                    conditions::condition(&it, SYNCED).is_some_and(|it| it["reason"] == EXCLUDED)
                })
        };
        let planned = all
            .planned
            .iter()
            .filter(|it| !is_left_alone(it.1))
            .map(|(name, planned)| {
                let has_reported = |it: &Arc<Value>| {
                    let revision = Source::view(it).status().revision();
                    conditions::condition(it, SYNCED).is_some_and(|it| it["status"] == "False")
                        || revision.id() == target.id
                            && revision.rendered_digest() == planned.digest.to_string()
                            && planned.is_written(it)
                };
                (
                    &**name,
                    self.reconciler
                        .sources
                        .get_key(&ObjectKey::from_object(&planned.source))
                        .filter(has_reported),
                )
            });
        let finished = all
            .finished
            .iter()
            .map(|it| (meta::name(it), meta::is_deleting(it).then(|| Arc::clone(it))));
        let finished = finished.map(|(name, it)| (name, it.filter(|it| Health::of(it) != Health::Ready)));
        let counted = Vec::from_iter(planned.chain(finished));
        Some(match counted[..] {
            [] if !all.planned.is_empty() => (Health::Ready, Value::Null),
            _ => status::summary(&counted),
        })
    }
}
