//! The part of a reconcile that only the application of a root has: its commit and its build come from that root.

use std::collections::BTreeMap;
use std::sync::Arc;

use fleet_api::sources::{SYNCED, Spec};
use k8s_client::ObjectKey;
use machinery::conditions;
use machinery::json::text;

use super::{Pass, Stop};
use crate::backend::Remote;
use crate::controller::roots::Published;
use crate::fetch::refs::Target;
use crate::plan::status::Reason;
use crate::plan::{self, Snapshot};
use crate::roots::releases;

impl Pass<'_> {
    /// Applies what the root has built for this Source.
    pub(super) async fn sync_with_root(&mut self, root: &ObjectKey) -> Result<(), Stop> {
        let published = self
            .reconciler
            .published(root)
            .ok_or_else(|| self.await_root(root))?;
        let (all, target) = (&published.applications, &published.download.checkout.target);
        let planned = all
            .planned
            .get(&self.key.name)
            .filter(|it| it.is_written(self.source))
            .ok_or(Stop::Busy)?;
        if !all.is_final(&self.key.name) {
            return Err(Stop::Busy);
        } else if planned.is_excluded {
            return Err(Stop::Blocked(Reason::Excluded.with(
                "its root's spec.exclude has it or a parent, so its objects are neither updated nor deleted",
            )));
        } else if let Some(definition) = &planned.suspended_by {
            return Err(Stop::Blocked(
                Reason::Suspended.with(format!("{definition} is suspended")),
            ));
        } else if !planned.holds.is_empty() {
            return Err(Stop::Blocked(
                Reason::Held.with(planned.problems().to_string()).at(target),
            ));
        }
        let spec = Spec::parse(&published.root).map_err(|it| Reason::InvalidSpec.with(it))?;
        (self.download, self.published) = (
            Some(Arc::clone(&published.download)),
            Some(Arc::clone(&published)),
        );
        let requested = self.reconciler.with_signals(self.key, |it| it.requested);
        self.sync_to(
            target.clone(),
            &Remote {
                spec,
                credentials: &published.credentials,
            },
            requested,
        )
        .await?;
        if planned.partial_holds.is_empty() {
            return Ok(());
        }
        Err(Stop::Blocked(
            Reason::Held.with(planned.partial_holds.to_string()).at(target),
        ))
    }

    fn await_root(&self, key: &ObjectKey) -> Stop {
        let Some(root) = self.reconciler.sources.get_key(key) else {
            return Stop::Blocked(Reason::WaitingForRoot.with(format!("its root {key} does not exist")));
        };
        let failure = conditions::condition(&root, SYNCED).filter(|it| it["status"] == "False");
        failure.map_or(Stop::Busy, |it| {
            Stop::Blocked(Reason::WaitingForRoot.with(format!("its root {key}: {}", text(&it["message"]))))
        })
    }

    /// Adds what the root knows. It has also checked the commit's signature and ancestry.
    pub(super) fn add_root_facts(&self, published: &Published, snapshot: &mut Snapshot<'_>) {
        let (all, name) = (&published.applications, &self.key.name);
        (snapshot.commit, snapshot.is_fast_forward) =
            (Some(published.download.checkout.commit.clone()), Some(true));
        snapshot.build = Some(all.summary(name));
        if self.reconciler.outdated(&all.planned[name]).is_some() {
            let dependencies = all.prerequisites(name).filter_map(|it| {
                let planned = all.planned.get(it)?;
                // In the clusters in which that is refused, this one waits for it.
                self.reconciler
                    .outdated(planned)
                    .filter(|it| it.rendered_digest != planned.partial_digest().to_string())
            });
            snapshot.dependencies.extend(dependencies.map(Arc::new));
        }
    }

    /// After the hub has refused a build, applies the variants that it accepts. The whole is still retried.
    pub(super) async fn apply_accepted(&mut self, target: Target, remote: &Remote<'_>) -> Result<(), Stop> {
        let has_several = |it: &Arc<Published>| it.applications.planned[&self.key.name].directories.len() > 1;
        let Some(published) = self.published.clone().filter(has_several) else {
            return Ok(());
        };
        let mut snapshot = self.snapshot(target);
        self.add_root_facts(&published, &mut snapshot);
        self.build_from_root(&published, &BTreeMap::new(), &mut snapshot)
            .await?;
        let whole = self.build.take().unwrap_or_default().directory;
        let refused = self.application()?.refused_variants(&whole).await?;
        if refused.is_empty() || whole.selected.iter().all(|it| refused.contains_key(it)) {
            return Ok(());
        }
        self.build_from_root(&published, &refused, &mut snapshot).await?;
        let digest = published.applications.planned[&self.key.name].partial_digest();
        snapshot
            .build
            .iter_mut()
            .for_each(|it| it.digest = digest.to_string());
        self.follow_plan(remote, &mut snapshot).await
    }

    pub(super) async fn build_from_root(
        &mut self,
        published: &Published,
        refused: &BTreeMap<String, String>,
        snapshot: &mut Snapshot<'_>,
    ) -> Result<(), Stop> {
        let (all, name) = (&published.applications, &self.key.name);
        let (mut stored, mut given) = (self.application()?.directories().await?, Vec::new());
        if plan::is_forced(self.source) {
            stored.archives.clear();
        } else {
            for giver in all.givers(name, &stored) {
                given.extend(self.reconciler.application(giver)?.recent_directories().await?);
            }
        }
        let (build, known) = (
            self.build
                .insert(all.build_without(name, &stored, &given, refused)),
            all.summary(name).warnings.len(),
        );
        snapshot.has_objects = true;
        if snapshot.is_corrected() {
            snapshot.corrections = releases::corrections(&build.directory, &stored);
        }
        // A failed attempt may already have changed what is stored.
        if self.state.failure.is_none() || build.directory.warnings.len() > known {
            self.state.orphan_warnings = build.directory.warnings[known..].to_vec();
        }
        Ok(())
    }
}
