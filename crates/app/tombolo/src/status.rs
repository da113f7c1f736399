//! Maps the arguments of `status` and `clusters` to the options of `cli`.

use std::io::Write;

use application::clusters::Scheduling;
use application::metadata::{ExistingValues, MetadataChanges};
use application::purge::Filter;
use cli::roots::ClusterSecrets;
use cli::{ClusterListOptions, Confirm, DeliveredObjects, PauseOptions, StatusOptions};
use clock::Env;
use fleet_client::{Hub, Namespaces};
use tombolo_node::flags::duration;

use crate::args::{ClustersArgs, ClustersCommand, CopyFromArgocdArgs, PauseArgs, PurgeArgs, StatusArgs};
use crate::run::{Failure, hub, hub_in};

/// Exit code 1 means unhealthy, so every other failure has 2.
pub(crate) async fn status(args: StatusArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    let namespaces = match (args.namespace, &args.subscription) {
        (Some(namespace), _) => Namespaces::Explicit(namespace),
        (None, Some(_)) => Namespaces::FromContext,
        (None, None) => Namespaces::All,
    };
    let hub = hub_in(&args.hub, namespaces)
        .await
        .map_err(Failure::with_code_2)?;
    let options = StatusOptions {
        subscription: args.subscription,
        cluster: args.cluster,
        watch: args.watch,
        format: args.output,
    };
    match cli::status(&hub, &options, &Env::system(), out).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(Failure { error: None, code: 1 }),
        Err(error) => Err(Failure::from(error).with_code_2()),
    }
}

/// `selector` is the one before the subcommand.
fn pause_options(args: PauseArgs, selector: Option<String>) -> Result<PauseOptions, Failure> {
    Ok(PauseOptions {
        names: args.names,
        selector: args.selector.or(selector),
        subscription: args.subscription,
        timeout: duration("--timeout", &args.timeout).map_err(Failure::usage)?,
    })
}

/// `selector` is the one before the subcommand.
async fn purge(
    hub: &Hub,
    args: PurgeArgs,
    selector: Option<String>,
    out: &mut (dyn Write + Send),
) -> Result<(), cli::Error> {
    let filter = Filter {
        subscription: args.subscription,
        objects: args.object,
    };
    let (selector, confirm) = (args.selector.or(selector), args.yes.confirm(&[]));
    cli::purge(hub, &args.names, selector.as_deref(), &filter, confirm, out).await
}

async fn copy_from_argocd(
    hub: &Hub,
    args: CopyFromArgocdArgs,
    out: &mut (dyn Write + Send),
) -> Result<(), cli::Error> {
    let file = args.filename.as_deref().map(cli::Source::from);
    let (confirm, cluster) = (
        args.yes.confirm(file.as_slice()),
        args.cluster.unwrap_or_default(),
    );
    let from = file.map_or(
        ClusterSecrets::Member {
            cluster,
            namespace: args.argocd_namespace,
        },
        ClusterSecrets::File,
    );
    cli::roots::copy_from_argocd(hub, &from, args.dry_run, confirm, out).await
}

pub(crate) async fn clusters(args: ClustersArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    let hub = hub(&args.hub);
    let outcome = match args.command {
        None => {
            let options = ClusterListOptions {
                selector: args.selector.unwrap_or_default(),
                show_labels: args.show_labels,
                format: args.output.output,
            };
            cli::clusters(&hub.await?, &options, Env::system().now(), out).await
        }
        Some(ClustersCommand::Upgrade(own)) => {
            // A misspelled approval or window would let the upgrade go ahead.
            let hub = hub.await?.with_validation(k8s_client::FieldValidation::Strict);
            crate::agent_upgrade::start(&hub, own, args.selector, out).await
        }
        Some(ClustersCommand::Label {
            words,
            selector,
            overwrite,
            yes,
        }) => {
            let (changes, names): (Vec<String>, Vec<String>) = words
                .into_iter()
                .partition(|it| it.contains('=') || it.ends_with('-'));
            let changes = MetadataChanges::parse(&changes).map_err(cli::Error::from)?;
            let selector = selector.or(args.selector);
            let existing = if overwrite {
                ExistingValues::Replace
            } else {
                ExistingValues::Keep
            };
            let (hub, confirm) = (hub.await?, yes.confirm(&[]));
            cli::label_clusters(
                &hub,
                &names,
                selector.as_deref(),
                &changes,
                existing,
                confirm,
                out,
            )
            .await
        }
        Some(ClustersCommand::Pause {
            scope,
            length,
            reason,
        }) => {
            let options = pause_options(scope, args.selector)?;
            let length = length
                .map(|it| duration("--for", &it))
                .transpose()
                .map_err(Failure::usage)?;
            cli::pause(
                &hub.await?,
                &options,
                length,
                reason.as_deref(),
                Env::system().now(),
                out,
            )
            .await
        }
        Some(ClustersCommand::Resume { scope, yes }) => {
            let options = pause_options(scope, args.selector)?;
            let confirm = if yes {
                Confirm::Skip
            } else {
                Confirm::on_terminal(&[])
            };
            cli::resume(&hub.await?, &options, confirm, Env::system().now(), out).await
        }
        Some(ClustersCommand::Purge(scope)) => purge(&hub.await?, scope, args.selector, out).await,
        Some(_) if args.selector.is_some() => Err(cli::Error::Usage(
            "--selector does not apply here: name the clusters".into(),
        )),
        Some(ClustersCommand::Remove {
            name,
            keep_objects,
            yes,
        }) => {
            let delivered = if keep_objects {
                DeliveredObjects::Keep
            } else {
                DeliveredObjects::Remove
            };
            cli::remove_cluster(&hub.await?, &name, delivered, yes.confirm(&[]), out).await
        }
        Some(ClustersCommand::CopyFromArgocd(own)) => copy_from_argocd(&hub.await?, own, out).await,
        Some(ClustersCommand::Cordon { names }) => {
            // A cordon unbinds nothing.
            cli::cordon(&hub.await?, &names, Scheduling::Cordoned, cli::Confirm::Skip, out).await
        }
        Some(ClustersCommand::Uncordon { names, yes }) => {
            cli::cordon(&hub.await?, &names, Scheduling::Uncordoned, yes.confirm(&[]), out).await
        }
    };
    Ok(outcome?)
}
