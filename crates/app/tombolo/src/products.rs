//! The `find`, `kubeconfig`, `install` and `crds` commands.

use std::io::Write;

use clock::Env;

use crate::args::{Component, ComponentArgs, FindArgs, InstallArgs, KubeconfigArgs};
use crate::run::{Failure, hub};

pub(crate) async fn find(args: FindArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    let mut terms: Vec<String> = args
        .terms
        .iter()
        .map(|term| term.trim_start().to_owned())
        .collect();
    if let Some(name) = &args.namespace {
        // The flag applies to every alternative.
        if terms.iter().any(|term| term.contains("OR")) {
            terms.insert(0, "(".to_owned());
            terms.push(")".to_owned());
        }
        terms.push(format!("ns:{name}"));
    }
    let mode = match args.count_by {
        Some(fields) => cli::FindMode::Count(fields),
        None if args.changed_since.is_some() || args.changed_before.is_some() => {
            cli::FindMode::History(cli::FindHistory {
                since: args.changed_since,
                before: args.changed_before,
                diff: args.diff,
                with_status: args.show_status,
            })
        }
        None if args.compare => cli::FindMode::Compare,
        None if args.watch => cli::FindMode::Watch,
        None => cli::FindMode::List,
    };
    let options = cli::FindOptions {
        terms,
        mode,
        output: args.output,
        no_headers: args.no_headers,
        sort_by: args.sort_by,
        reverse: args.reverse,
        limit: args.limit.map(Into::into),
    };
    let coverage = cli::find(&hub(&args.hub).await?, &options, &Env::system(), out).await?;
    out.flush().map_err(cli::Error::from)?;
    if let Some(cli::Coverage { complete, in_scope }) = coverage {
        let summary = if matches!(options.mode, cli::FindMode::History(_)) && complete < in_scope {
            format!(
                "history is incomplete in {} of {in_scope} clusters",
                in_scope - complete
            )
        } else {
            format!("searched {complete} of {in_scope} clusters")
        };
        let _ignored = writeln!(std::io::stderr(), "{summary}");
    }
    match coverage {
        Some(coverage) if args.strict && coverage.missing() > 0 => Err(Failure { error: None, code: 3 }),
        None if args.strict => Err(anyhow::anyhow!(
            "--strict: the server does not report which clusters it searched; upgrade it"
        )
        .into()),
        Some(_) | None => Ok(()),
    }
}

pub(crate) async fn kubeconfig(
    mut args: KubeconfigArgs,
    out: &mut (dyn Write + Send),
) -> Result<(), Failure> {
    if let Some(node) = &args.node {
        let location = fleet_client::HubLocation::from(&args.hub);
        return Ok(cli::node_kubeconfig(&location, node, &Env::system(), out).await?);
    }
    let hub = hub(&args.hub).await?;
    if let Some(login) = args.oidc.into_login() {
        return Ok(cli::oidc_kubeconfig(&hub, args.cluster.as_deref(), login, out).await?);
    }
    hub.qualify(args.subscription.as_mut()).await?;
    let to = args
        .to
        .or(args.to_all.then(application::subscription::ClusterSelector::all));
    let subscribe = args
        .subscription
        .map(|name| application::subscription::SubscriptionArgs {
            source_metadata: None,
            name,
            to,
            depends_on: None,
        });
    Ok(match args.cluster.as_deref() {
        _ if args.templates => cli::templates_kubeconfig(&hub, subscribe.as_ref(), out).await,
        Some(cluster) if !args.search => cli::kubeconfig(&hub, cluster, out).await,
        cluster => cli::search_kubeconfig(&hub, cluster, out).await,
    }?)
}

pub(crate) async fn install(args: InstallArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    let has = |component| args.products.components.contains(&component);
    if has(Component::Fleet) && args.cluster.is_explicit() {
        cli::check_version(&hub(&args.cluster).await?).await?;
    }
    let search = has(Component::Search).then(|| search_api::install::Options {
        image: args.image.clone(),
        external: args
            .search_external_name
            .clone()
            .map(|name| (name, args.search_port)),
        args: args.search_arg.clone(),
        storage_secret: args.search_storage_secret.clone(),
        volume_size: args.search_volume_size.clone(),
        storage_class: args.search_storage_class.clone(),
        openshift: args.openshift,
    });
    if args.workloads.replicas > Some(1)
        && search
            .as_ref()
            .is_some_and(|it| it.storage_secret.is_none() || it.volume_size.is_some())
    {
        let _ignored = writeln!(
            std::io::stderr(),
            "warning: search has one replica on its volume; for more, give it a database with --search-storage-secret"
        );
    }
    let hub = manifests::Hub {
        search,
        console: None,
        has_edge: has(Component::Edge),
        image: args.image.clone(),
        console_url: None,
        has_source_webhook: args.source_webhook,
        feature_gates: args.feature_gates.clone(),
        credential_helpers: args.credential_helper.clone(),
        workloads: (&args.workloads).into(),
        fleet: has(Component::Fleet).then(|| args.into()),
    };
    Ok(cli::print_manifests(out, &hub.objects())?)
}

pub(crate) fn crds(args: &ComponentArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    for component in &args.components {
        match component {
            Component::Fleet => cli::crds(out)?,
            Component::Search => cli::search_crds(out)?,
            Component::Edge => cli::print_manifests(out, &edge_api::crds())?,
        }
    }
    Ok(())
}
