//! Fetches, verifies and builds a Source's newest commit in the user's process, for `source add --dry-run`.

use std::sync::Arc;

use fleet_api::sources::{Transport, describe_commit};
use fleet_api::teams::Owner;
use fleet_client::Hub;
use helm::Helm;
use jiff::Timestamp;
use runtime::Chain;
use serde_json::Value;

use crate::build::with_downloads;
use crate::fetch::github::Tokens;
use crate::fetch::repository::Repository;
use crate::remotes::{Attempt, Remotes};
use crate::{Backend, Build, Context, LocalRepositories, Remote, Settings, Tools, plan, secrets};

/// What the controller would apply.
pub struct BuiltCommit {
    /// Its name, subject and author.
    pub description: String,
    /// What each remote resolved to.
    pub remotes: Vec<String>,
    pub build: Build,
}

/// Builds the commit that `spec.ref` resolves to. `owner` is that of the Source's namespace, whose Secrets are read as the user.
///
/// # Errors
/// What the Source's status would report, with a line for each problem.
pub async fn build_newest(
    hub: &Hub,
    source: &Value,
    owner: &Owner,
    helm: &Helm,
    now: Timestamp,
) -> Result<BuiltCommit, String> {
    if let Owner::Frozen(reason) = owner {
        return Err(reason.clone());
    }
    let team = owner.team().map(|it| &*it.team);
    let spec = plan::admit(source, &LocalRepositories::All, team).map_err(|it| it.message)?;
    if spec.transport == Transport::File {
        hub.warn("the controllers read a local repository only on their own machine, and with --allow-local-sources");
    }
    let helpers = team.is_none().then_some(helm);
    let credentials = secrets::credentials(&hub.client, source, &Tokens::default(), helpers, now).await?;
    let for_remotes = secrets::for_remotes(credentials.clone(), source, helpers).await?;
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
    let target = repository.refs.as_ref()?.resolve(remote.spec.reference, "")?;
    let download = repository.download(&remote, &target).await?;
    let (checkout, settings) = (&download.checkout, Settings::of(source));
    let name = checkout.target.name();
    if let Some(signers) = &signers {
        download
            .verify(&*backend, signers)
            .await
            .map_err(|it| format!("{name}: {it}"))?;
    }
    let built = with_downloads(&context, || backend.build(&checkout.tree, &settings, &context)).await;
    let mut build = built.map_err(|it| it.to_string())?;
    build
        .directory
        .select(source, context.clusters.iter().map(|it| &**it));
    build.directory.failure().map_or(Ok(()), Err)?;
    Ok(BuiltCommit {
        description: describe_commit(&name, &checkout.commit.subject, &checkout.commit.author),
        remotes: context.remotes.resolved().describe(),
        build,
    })
}
