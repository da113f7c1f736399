//! The flags of `logs`. Those that kubectl has too are parsed only for a Subscription, so that kubectl gets them as typed.

use clap::{Args, Parser};

use super::fleet::{HubArgs, KubectlArgs};

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// The member cluster: its name, NAMESPACE/NAME or id.
    #[arg(long)]
    pub(crate) cluster: Option<String>,
    /// Read up to 20 containers of this Subscription's workloads, in all its clusters or in --cluster.
    #[arg(long, value_name = "[NAMESPACE/]NAME")]
    subscription: Option<String>,
    #[command(flatten)]
    pub(crate) kubectl: KubectlArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
    /// Arguments for kubectl, which must be installed. Everything from here on is passed to it. With --subscription,
    /// kubectl is not used, and they are a workload's NAME or KIND/NAME, -f, -p, -c CONTAINER, -n NAMESPACE and --tail
    /// LINES (default 100; -1 for all).
    #[arg(
        required_unless_present = "subscription",
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "POD"
    )]
    pub(crate) words: Vec<String>,
}

#[derive(Debug, Parser)]
#[command(name = "tombolo logs", no_binary_name = true, disable_help_flag = true)]
struct SubscriptionArgs {
    #[arg(long)]
    subscription: String,
    #[arg(long)]
    cluster: Option<String>,
    #[arg(short, long)]
    namespace: Option<String>,
    #[arg(short, long)]
    container: Option<String>,
    #[arg(short, long)]
    follow: bool,
    #[arg(short, long, conflicts_with = "follow")]
    previous: bool,
    #[arg(long, default_value_t = 100, allow_negative_numbers = true, value_parser = clap::value_parser!(i64).range(-1..))]
    tail: i64,
    workload: Option<String>,
}

impl LogsArgs {
    pub(crate) fn has_subscription(&self) -> bool {
        self.subscription.is_some()
            || self
                .words
                .iter()
                .any(|it| it.split('=').next() == Some("--subscription"))
    }

    /// Returns the options for a Subscription, or the usage error.
    pub(crate) fn options(&self) -> Result<cli::LogsOptions, String> {
        let leading = [("subscription", &self.subscription), ("cluster", &self.cluster)];
        let leading = leading
            .into_iter()
            .filter_map(|(flag, value)| Some(format!("--{flag}={}", value.as_ref()?)));
        let args = SubscriptionArgs::try_parse_from(leading.chain(self.words.clone())).map_err(|error| {
            let text = error.to_string();
            let problem = text
                .trim_start_matches("error: ")
                .lines()
                .next()
                .unwrap_or_default();
            format!("{problem}: the hub's flags come first, then a workload, -f, -p, -c, -n and --tail")
        })?;
        Ok(cli::LogsOptions {
            subscription: match args.namespace {
                Some(namespace) if !args.subscription.starts_with(&format!("{namespace}/")) => {
                    format!("{namespace}/{}", args.subscription)
                }
                Some(_) | None => args.subscription,
            },
            cluster: args.cluster,
            workload: args.workload,
            container: args.container,
            tail: usize::try_from(args.tail).ok(),
            previous: args.previous,
            follow: args.follow,
        })
    }
}
