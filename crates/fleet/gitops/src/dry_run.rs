//! Fetches, verifies and builds a Source's newest commit in the user's process, for `source add --dry-run` and `source hand-back`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use fleet_api::sources::{Source, SourceFormat, Transport, describe_commit};
use fleet_api::teams::Owner;
use fleet_client::Hub;
use helm::Helm;
use jiff::Timestamp;
use machinery::meta;
use runtime::Chain;
use serde_json::Value;

use crate::build::files::Files;
use crate::build::with_downloads;
use crate::fetch::github::Tokens;
use crate::fetch::repository::{Download, Repository};
use crate::remotes::{Attempt, Remotes};
use crate::roots::{Applications, Copies, Expander, Live, Records, Skipped};
use crate::{Backend, Build, Context, Findings, LocalRepositories, Remote, Settings, Tools, plan, secrets};

/// What the controller would apply.
pub struct BuiltCommit {
    /// What each remote resolved to.
    pub remotes: Vec<String>,
    pub build: Build,
}

/// What becomes of the Applications of a parent that is synced by hand, and has never been.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManualParents {
    /// They wait for that, as on the hub.
    AsRecorded,
    /// They are as they will be after that.
    Synced,
}

/// A verified commit, and what its build may use.
pub struct Fetched {
    /// Its name, subject and author.
    pub description: String,
    pub target: crate::Target,
    /// The copies that a root is expanded with, in place of the hub's of the same objects.
    pub assumed_copies: Vec<Value>,
    download: Arc<Download>,
    context: Context,
}

/// Fetches the commit that `spec.ref` resolves to. `owner` is that of the Source's namespace, whose Secrets are read as the user.
///
/// # Errors
/// What the Source's status would report, with a line for each problem.
pub async fn fetch_newest(
    hub: &Hub,
    source: &Value,
    owner: &Owner,
    helm: &Helm,
    now: Timestamp,
) -> Result<Fetched, Findings> {
    if let Owner::Frozen(reason) = owner {
        return Err(reason.clone().into());
    }
    let team = owner.team().map(|it| &*it.team);
    let spec = plan::admit(source, &LocalRepositories::All, team).map_err(|it| it.message)?;
    if spec.transport == Transport::File {
        hub.warn("the controllers read a local repository only on their own machine, and with --allow-local-sources");
    }
    let helpers = team.is_none().then_some(helm);
    let credentials = secrets::credentials(&hub.client, source, &Tokens::default(), helpers, now).await?;
    let for_remotes = secrets::for_remotes(credentials.clone(), source, helpers).await?;
    let credentials =
        secrets::for_repository(&hub.client, source, credentials, &Tokens::default(), now).await?;
    let signers = secrets::signers(&hub.client, source).await?;
    let context = Context {
        helm: helm.clone(),
        keys: secrets::keys(&hub.client, source, None).await?,
        clusters: application::source::list_clusters(hub, source)
            .await
            .map_err(|it| Chain(&it).to_string())?,
        remotes: Remotes::new(source, for_remotes, team.is_some(), Attempt::default()),
        ..Context::default()
    };

    let backend: Arc<dyn Backend> = Arc::new(Tools { helm: helm.clone() });
    let remote = Remote {
        spec,
        credentials: &credentials,
    };
    let mut repository = Repository::new(Arc::clone(&backend), 0);
    repository.refresh(&remote, None).await;
    let target = repository
        .refs
        .as_ref()
        .map_err(String::clone)?
        .resolve(remote.spec.reference, "")?;
    let download = repository.download(&remote, &target).await?;
    let checkout = &download.checkout;
    let name = checkout.target.name();
    if let Some(signers) = &signers {
        download
            .verify(&*backend, signers)
            .await
            .map_err(|it| format!("{name}: {it}"))?;
    }
    Ok(Fetched {
        description: describe_commit(&name, &checkout.commit.subject, &checkout.commit.author),
        target: checkout.target.clone(),
        assumed_copies: Vec::new(),
        download,
        context,
    })
}

impl Fetched {
    /// Returns how many builds [`Self::expand`] has finished so far.
    pub fn finished_builds(&self) -> usize {
        self.context.builds.load(Ordering::Relaxed)
    }

    /// # Errors
    /// As for [`fetch_newest`].
    pub async fn build(&self, source: &Value) -> Result<BuiltCommit, Findings> {
        let (context, settings, backend) = (
            &self.context,
            Settings::of(source),
            Tools {
                helm: self.context.helm.clone(),
            },
        );
        let built = with_downloads(context, || {
            backend.build(&self.download.checkout.tree, &settings, context)
        })
        .await;
        let mut build = built?;
        build
            .directory
            .select(source, context.clusters.iter().map(|it| &**it));
        build.directory.failure().map_or(Ok(()), Err)?;
        Ok(BuiltCommit {
            remotes: context.remotes.resolved().describe(),
            build,
        })
    }

    /// Returns the applications of a root.
    ///
    /// # Errors
    /// If its path names no directory, or the hub cannot be read.
    pub async fn expand(
        &self,
        hub: &Hub,
        root: &Value,
        parents: ManualParents,
    ) -> Result<Applications, Findings> {
        let remotes = &self.context.remotes;
        let repo = Files::of_commit(&self.download.checkout.tree, remotes.own_url(), remotes);
        let copies = Copies::read(&hub.client, root)
            .await?
            .replaced_by(&self.assumed_copies)?;
        let live = read_live(hub, root).await?;
        let mut expansions = Expansions::new(root, &live, &self.context, &copies, parents);
        expansions.next(&self.target, repo, Skipped::new()).await
    }
}

/// Returns what the hub has of a root's applications.
pub(crate) async fn read_live(hub: &Hub, root: &Value) -> Result<BTreeMap<String, Live>, Findings> {
    let live = application::source::roots::deliveries(hub, root)
        .await
        .map_err(|it| Chain(&it).to_string())?;
    Ok(live
        .into_iter()
        .map(|(source, subscription)| (meta::name(&source).to_owned(), Live { source, subscription }))
        .collect())
}

/// Expands the same files of a root, and builds nothing twice.
pub(crate) struct Expansions<'a> {
    root: &'a Value,
    live: &'a BTreeMap<String, Live>,
    context: &'a Context,
    copies: &'a Copies,
    records: Records,
    expander: Expander,
}

impl<'a> Expansions<'a> {
    pub(crate) fn new(
        root: &'a Value,
        live: &'a BTreeMap<String, Live>,
        context: &'a Context,
        copies: &'a Copies,
        parents: ManualParents,
    ) -> Self {
        let mut records = Records::new(live);
        records.assumes_sync =
            parents == ManualParents::Synced && Source::view(root).spec().format() == SourceFormat::Argocd;
        Self {
            root,
            live,
            context,
            copies,
            records,
            expander: Expander::default(),
        }
    }

    /// Returns the applications, once it has all their remotes.
    pub(crate) async fn next(
        &mut self,
        target: &crate::Target,
        repo: Files,
        skipped: Skipped,
    ) -> Result<Applications, Findings> {
        let Self {
            root,
            context,
            copies,
            ..
        } = *self;
        self.expander.skipped = skipped;
        let expansion = loop {
            let expansion =
                Box::pin(
                    self.expander
                        .expand(root, target, repo.clone(), context, copies, &self.records),
                )
                .await;
            if !context.remotes.attempt.is_pending() {
                break expansion?;
            }
            context.remotes.attempt.wait().await;
        };
        Ok(Applications::new(
            root,
            expansion.into(),
            &context.clusters,
            self.live,
        ))
    }
}
