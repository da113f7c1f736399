//! Runs the `source` commands, and configures the controller of Sources.

use std::io::Write;
use std::sync::Arc;

use application::subscription::ClusterSelector;
use cli::sources::{DryRunOptions, Operation};
use cli::{Confirm, GetOptions};
use clock::Env;
use fleet_client::resolve::Target;
use gitops::LocalRepositories;

use crate::args::{SourceCommand, SourceControllerArgs};
use crate::run::{Failure, hub_in};

pub(crate) async fn controller(
    args: &SourceControllerArgs,
    helm: &helm::Helm,
    demo_repository: Option<std::path::PathBuf>,
) -> Result<Arc<dyn controllers::Extension>, Failure> {
    let webhooks = match args.source_webhook_address {
        Some(address) => Some(tombolo_node::status::listen(address).await?),
        None => None,
    };
    Ok(Arc::new(gitops::Sources {
        local: if args.allow_local_sources {
            LocalRepositories::All
        } else {
            LocalRepositories::Only(demo_repository)
        },
        backend: Arc::new(gitops::Tools { helm: helm.clone() }),
        cloud_identity: args
            .sops_cloud_identity
            .then(|| gitops::Keys::cloud_identity(|name| std::env::var(name).ok())),
        console_url: args.console.as_ref().map(ToString::to_string),
        webhooks: webhooks.into(),
    }))
}

fn helm_with(credential_helpers: Vec<helm::CredentialHelper>) -> helm::Helm {
    helm::Helm::new(helm::Options {
        credential_helpers,
        ..helm::Options::default()
    })
}

pub(crate) async fn run(command: SourceCommand, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    let (operation, target) = match command {
        SourceCommand::List {
            namespaces,
            output,
            hub,
        } => {
            let options = GetOptions {
                selector: String::new(),
                format: output.output,
                watch: false,
                show_labels: false,
            };
            let targets = Target::parse(&["sources.apps.tombolo.io".to_owned()])?;
            return Ok(cli::get(&hub_in(&hub, &namespaces).await?, &targets, &options, out).await?);
        }
        SourceCommand::Add(args) => {
            let output = args.dry_run_output();
            let operation = Operation::Add {
                spec: args.spec()?,
                to: args.to.or(args.to_all.then(ClusterSelector::all)),
            };
            if args.dry_run {
                let hub = hub_in(&args.target.hub, &args.target.namespace).await?;
                let options = DryRunOptions {
                    output,
                    confirm: if args.build_only {
                        Confirm::Skip
                    } else {
                        Confirm::on_terminal(&[])
                    },
                    arguments: std::env::args_os()
                        .skip(1)
                        .map(|it| it.to_string_lossy().into_owned())
                        .collect(),
                    helm: helm_with(args.credential_helper),
                    now: Env::system().now(),
                };
                return Ok(cli::sources::dry_run(&hub, &args.target.name, operation, &options, out).await?);
            }
            (operation, args.target)
        }
        SourceCommand::Copy(args) => {
            let hub = hub_in(&args.hub, &args.namespace).await?;
            return Ok(cli::roots::copy(&hub, &args.name, &args.options(), Env::system().now(), out).await?);
        }
        SourceCommand::HandBack {
            name,
            timeout,
            credential_helper,
            namespace,
            hub,
        } => {
            let (hub, helm) = (hub_in(&hub, &namespace).await?, helm_with(credential_helper));
            return Ok(cli::roots::hand_back(&hub, &name, &helm, Env::system().now(), timeout, out).await?);
        }
        SourceCommand::Set {
            include,
            build,
            target,
        } => {
            let mut spec = build.spec()?;
            spec["include"] = include.into();
            (Operation::Set(spec), target)
        }
        SourceCommand::Sync { force, target } => (
            Operation::Sync {
                force,
                now: Env::system().now(),
            },
            target,
        ),
        SourceCommand::Suspend(target) => (Operation::Suspend, target),
        SourceCommand::Resume(target) => (Operation::Resume, target),
    };
    let hub = hub_in(&target.hub, &target.namespace).await?;
    Ok(cli::sources::run(
        &hub,
        &target.name,
        operation,
        target.wait.then_some(target.timeout),
        out,
    )
    .await?)
}
