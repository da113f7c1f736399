//! Finds the receivers of a drop among the other applications of its repository, ref and Team. It builds none of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::drops::Drop;
use fleet_api::sources::Source;
use k8s_client::ObjectKey;
use machinery::meta;
use serde_json::Value;

use super::{Pass, Stop};
use crate::backend::{Checkout, Remote};
use crate::controller::roots::{Published, labels_of};
use crate::controller::{Reconciler, SourceKey, key_of};
use crate::fetch::commits::literal_path;
use crate::plan::drops::{self, Commits, Sibling};
use crate::plan::siblings::{Progress, SourceInfo};

/// One pass over the siblings.
struct Scan<'a> {
    reconciler: &'a Reconciler,
    checkout: &'a Checkout,
    /// The Source that fetches the commit for the application that drops.
    own: &'a SourceInfo,
    drop: &'a Drop,
    commits: &'a Commits,
    /// All that deliver objects.
    applications: BTreeSet<ObjectKey>,
    /// Those that may be changed, and have not applied the commit.
    behind: Vec<(String, Sibling)>,
}

impl Pass<'_> {
    pub(super) async fn find_receivers(
        &mut self,
        drop: &mut Drop,
        subscription: &Value,
        remote: &Remote<'_>,
    ) -> Result<(), Stop> {
        let (attempt, reconciler) = (self.attempt().without_retries(), self.reconciler);
        let own = SourceInfo::new(self.published.as_ref().map_or(self.source, |it| &it.root));
        let checkout = &self.download().checkout;
        let (team, observed) = (
            reconciler.team(&own.namespace),
            reconciler.sources.observed_version(),
        );
        let mut siblings = reconciler
            .source_index
            .find(&SourceKey::Repository(own.repository.clone()));
        siblings.retain(|it| {
            let other = reconciler.team(&it.namespace);
            it.is_sibling_of(&own, &checkout.target.reference)
                && (other == team || it.targets_hub && other.is_none())
        });
        if siblings.is_empty() && self.published.is_none() {
            drops::set_receivers(drop, std::iter::empty());
            return Ok(());
        }
        for sibling in siblings.iter().filter(|it| it.has_remotes && !it.is_root) {
            reconciler
                .forget_outdated_build(sibling, checkout, &attempt)
                .await;
        }
        self.yield_to_downloads(&attempt)?;
        let commits = self
            .commits_since(
                &drop.since,
                siblings.iter().any(|it| it.progress != Progress::Following),
                remote,
            )
            .await;
        let mut scan = Scan {
            reconciler,
            checkout,
            own: &own,
            drop,
            commits: &commits,
            applications: BTreeSet::new(),
            behind: Vec::new(),
        };
        self.published.iter().for_each(|it| scan.add_root(it, self.key));
        siblings.iter().for_each(|it| scan.add(it, self.key, observed));
        let Scan {
            applications, behind, ..
        } = scan;
        let candidates = match commits.ids() {
            Some(ids) => &reconciler.changes.keys(&Vec::from_iter(ids)) & &applications,
            None => applications,
        };
        let before = drop.clone();
        let is_changed = |it: &Arc<Value>| {
            matches!(commits, Commits::Known(..)) || drops::may_have_changed(it, &before, &checkout.target.id)
        };
        drop.charts |= candidates.iter().any(|key| {
            self.stable_with_charts(key, subscription)
                .as_ref()
                .is_some_and(is_changed)
        });
        let changed = candidates.iter().filter_map(|key| {
            let found = self.unstable(key, subscription).filter(is_changed)?;
            Some((key.to_string(), Sibling::Changed(found)))
        });
        drops::set_receivers(drop, behind.into_iter().chain(changed));
        Ok(())
    }

    async fn commits_since(&self, since: &str, needs_files: bool, remote: &Remote<'_>) -> Commits {
        let (download, checkout) = (self.download(), &self.download().checkout);
        if since == checkout.target.id || checkout.parents == [since] && !needs_files {
            return Commits::Known(checkout.target.id.clone(), Arc::default());
        } else if since.is_empty() || remote.is_oci() {
            return Commits::Unknown;
        }
        match download.log(&*self.reconciler.backend, remote, since).await {
            Ok(log) if !log.is_empty() && log.iter().all(|it| it.has_parent) => {
                Commits::Known(checkout.target.id.clone(), log)
            }
            Ok(_) | Err(_) => Commits::Unknown,
        }
    }
}

impl Scan<'_> {
    /// Returns the commit that a Source is applying, or else has last tried, if that is another.
    fn other_commit(&self, info: &SourceInfo) -> Option<String> {
        let has_failed = info.progress == Progress::Failed;
        let commit = self.reconciler.with_signals(&key_of(info), |it| {
            it.in_flight
                .clone()
                .or(it.attempted.clone().filter(|_| has_failed))
        });
        commit.filter(|it| *it != self.checkout.target.id)
    }

    /// `observed` is the resource version up to which the siblings are known.
    fn add(&mut self, info: &SourceInfo, own: &ObjectKey, observed: u64) {
        let (reconciler, key, target) = (self.reconciler, key_of(info), &self.checkout.target);
        if let Some(published) = reconciler
            .published(&key)
            .filter(|it| it.download.checkout.target == *target)
        {
            return self.add_root(&published, own);
        }
        self.applications.insert(key.clone());
        let other_commit = self.other_commit(info);
        let is_changed = info.is_root
            || info.may_change(self.own, target) && reconciler.is_changed_by(info, self.checkout);
        let source = || reconciler.sources.get_key(&key).unwrap_or_default();
        // The Sources that it has created precede its status.
        let hides_children = info.targets_hub
            && meta::resource_version(&source())
                .parse()
                .is_ok_and(|it: u64| it > observed);
        let is_stuck = matches!(info.progress, Progress::Failed | Progress::Suspended);
        if is_changed && is_stuck && other_commit.is_none() {
            let source = source();
            let path = literal_path(Source::view(&source).spec().path().unwrap_or_default());
            if info.applied.id == self.drop.since
                || self
                    .commits
                    .may_touch(|it| it.starts_with(&path) || reconciler.builds.has_read(&key, it))
            {
                self.behind.push((key.to_string(), Sibling::Unreadable(source)));
            }
        } else if is_changed || other_commit.is_some() || hides_children {
            // With other credentials, the two have separate listings, and either may be the older.
            reconciler.expire_listing(
                &key,
                &format!(
                    "{} {:?}",
                    target.id,
                    self.drop.revision.filter(|_| info.has_remotes)
                ),
            );
            reconciler.expire_listing(
                &key_of(self.own),
                other_commit.as_ref().unwrap_or(&info.applied.id),
            );
            self.behind.push((key.to_string(), Sibling::Reading));
        }
    }

    fn add_root(&mut self, published: &Published, own: &ObjectKey) {
        let (reconciler, all, ids) = (self.reconciler, &published.applications, self.commits.ids());
        if !self.drop.clusters.is_empty()
            && reconciler
                .clusters_of(&published.root)
                .is_ok_and(|it| labels_of(&it) != published.labels)
        {
            self.behind
                .push((meta::namespaced_name(&published.root), Sibling::Reading));
        }
        for (name, planned) in &all.planned {
            let key = ObjectKey::from_object(&planned.source);
            if key == *own {
                continue;
            }
            let is_held = !planned.holds.is_empty() || planned.is_stopped();
            let is_busy = reconciler.with_signals(&key, |it| {
                it.in_flight
                    .as_ref()
                    .is_some_and(|it| *it != self.checkout.target.id)
            });
            let progress = reconciler.outdated(planned).map(|it| it.progress);
            let is_stuck = progress
                .is_some_and(|it| is_held || matches!(it, Progress::Failed | Progress::Suspended))
                || !planned.partial_holds.is_empty();
            if is_stuck && all.is_final(name) {
                if ids
                    .as_ref()
                    .is_none_or(|it| it.contains(&published.changes[name].1))
                {
                    self.behind.push((
                        key.to_string(),
                        Sibling::Unreadable(Arc::new(planned.source.clone())),
                    ));
                }
            } else if progress.is_some() || is_busy {
                self.behind.push((key.to_string(), Sibling::Reading));
            }
            self.applications.insert(key);
        }
    }
}
