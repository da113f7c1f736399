//! `clusters upgrade`, and `upgrade-agent`, which it runs in each member.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use clock::Env;
use fleet_client::Hub;
use serde_json::Value;

use crate::args::workloads::{pull_secret, toleration};

/// Later hubs pass these flags to this release's image.
#[derive(Debug, Args)]
pub(crate) struct TargetArgs {
    /// The agents' new image.
    #[arg(long, value_parser = image)]
    image: String,
    /// How long the image has to pass its check in a cluster, and then to take over.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = timeout)]
    timeout: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// The clusters: name, NAMESPACE/NAME or id [default: all].
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// The clusters that match this label selector, instead of named ones.
    #[arg(short = 'l', long)]
    selector: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
    /// A file with the spec of a Rollout [default: one cluster, then a tenth at a time].
    #[arg(long, value_name = "FILE")]
    rollout: Option<PathBuf>,
    /// A pull secret of the Job that makes the change, besides those of the connected agents; may be repeated.
    #[arg(long, value_name = "NAME", value_parser = pull_secret)]
    image_pull_secret: Vec<Value>,
    /// A toleration of that Job, besides those of the connected agents; may be repeated.
    #[arg(long, value_name = "KEY[=VALUE][:EFFECT]", value_parser = toleration)]
    toleration: Vec<Value>,
    /// Only list what would happen.
    #[arg(long)]
    dry_run: bool,
}

fn image(text: &str) -> Result<String, &'static str> {
    let is_valid = !text.is_empty()
        && !text.ends_with(':')
        && text
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "._-/:@[]".contains(it));
    is_valid
        .then(|| text.to_owned())
        .ok_or("expected an image such as registry.example.com/tombolo:TAG")
}

fn timeout(text: &str) -> Result<Duration, &'static str> {
    let parsed = tombolo_node::flags::duration("--timeout", text).ok();
    parsed
        .filter(|it| (30..=86_400).contains(&it.as_secs()))
        .ok_or("expected a duration from 30s to 24h")
}

pub(crate) async fn start(
    hub: &Hub,
    args: UpgradeArgs,
    selector: Option<String>,
    out: &mut (dyn Write + Send),
) -> Result<(), cli::Error> {
    let request = application::agent_upgrade::Request {
        job_arguments: vec![
            "upgrade-agent".to_owned(),
            format!("--image={}", args.target.image),
            format!("--timeout={}s", args.target.timeout.as_secs()),
        ],
        image: args.target.image,
        timeout: args.target.timeout,
        rollout: args
            .rollout
            .as_deref()
            .map(cli::roots::read_rollout)
            .transpose()?,
        pull_secrets: args.image_pull_secret,
        tolerations: args.toleration,
        is_dry_run: args.dry_run,
    };
    let selector = args.selector.or(selector);
    cli::upgrade_agents(hub, &args.names, selector.as_deref(), &request, out).await
}

pub(crate) async fn run_in_member(args: TargetArgs) -> anyhow::Result<()> {
    let member = k8s_client::Client::in_cluster()?.with_user_agent("tombolo-upgrade");
    let (env, shutdown) = (Env::system(), tombolo_node::process::shutdown_on_signal()?);
    let job = std::env::var(fleet_api::install::UPGRADE_JOB_VARIABLE)
        .ok()
        .filter(|it| !it.is_empty());
    let running = agent::upgrade::run(&member, job.as_deref(), &args.image, args.timeout, &env);
    let outcome = shutdown
        .run_until_cancelled(running)
        .await
        .context("the Job's pod was deleted")??;
    Ok(writeln!(std::io::stdout(), "{outcome}")?)
}
