//! The flags of `status`, `clusters` and `completion`.

use clap::{Args, Subcommand, ValueEnum};
use cli::Format;

use super::fleet::{HubArgs, OutputArgs};

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Show one Subscription and its feeds [default: the whole fleet].
    #[arg(value_name = "[NAMESPACE/]SUBSCRIPTION")]
    pub(crate) subscription: Option<String>,
    /// Show one member cluster (name, NAMESPACE/NAME or id) and the state of its Subscriptions in it.
    #[arg(long, value_name = "NAME")]
    pub(crate) cluster: Option<String>,
    /// The namespace of the Subscription [default: the context's], or the only one to show [default: all].
    #[arg(short, long)]
    pub(crate) namespace: Option<String>,
    /// Show all namespaces, which is the default.
    #[arg(short = 'A', long, hide = true, conflicts_with_all = ["namespace", "subscription"])]
    all_namespaces: bool,
    /// Print the status again whenever it changes.
    #[arg(short, long)]
    pub(crate) watch: bool,
    /// Output format: table, wide (every problem and row), json, yaml or jsonpath=TEMPLATE.
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub(crate) output: Format,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

#[derive(Debug, Args)]
// The flags that select the hub may come before or after the subcommand.
#[command(mut_args(|arg| {
    let is_own = ["selector", "show_labels", "output"].contains(&arg.get_id().as_str());
    arg.global(!is_own)
}))]
pub(crate) struct ClustersArgs {
    #[command(subcommand)]
    pub(crate) command: Option<ClustersCommand>,
    /// Only clusters that match this label selector, such as `env=prod,region in (eu,us)`.
    #[arg(short = 'l', long)]
    pub(crate) selector: Option<String>,
    /// Show the labels as the last column.
    #[arg(long)]
    pub(crate) show_labels: bool,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClustersCommand {
    /// Set (KEY=VALUE) or remove (KEY-) labels of member clusters. Subscriptions select clusters by these.
    Label {
        /// The clusters (name, NAMESPACE/NAME or id), then KEY=VALUE and KEY- arguments.
        #[arg(required = true, value_name = "NAME KEY=VALUE")]
        words: Vec<String>,
        /// Label the clusters that match this label selector instead of named ones.
        #[arg(short = 'l', long)]
        selector: Option<String>,
        /// Replace existing values; without this flag, changing one is an error.
        #[arg(long)]
        overwrite: bool,
        #[command(flatten)]
        yes: super::write::YesArgs,
    },
    /// Copy the labels, annotations and server of Argo CD's cluster Secrets to the member clusters of those names.
    ///
    /// Shows the changes first, and asks on a terminal. Members cannot write the copied annotations. No credential is copied.
    CopyFromArgocd(CopyFromArgocdArgs),
    /// Remove a member cluster from the fleet, and delete what was delivered to it.
    ///
    /// Needs only the hub. The cluster stays out, also while its agent runs, until `tombolo join` is run for its name.
    /// The agent stays installed; `tombolo leave` uninstalls it.
    Remove {
        /// The cluster: name, NAMESPACE/NAME or id.
        name: String,
        /// Leave all objects and Helm releases running in the cluster.
        #[arg(long)]
        keep_objects: bool,
        #[command(flatten)]
        yes: super::write::YesArgs,
    },
    /// Place no new Subscriptions or replicas in member clusters. What they have stays, and is still updated.
    Cordon {
        /// The clusters: name, NAMESPACE/NAME or id.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Let cordoned clusters get new Subscriptions and replicas again.
    Uncordon {
        /// The clusters: name, NAMESPACE/NAME or id.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        yes: super::write::YesArgs,
    },
    /// Stop updates, repairs and deletions in member clusters, to keep a fix that is made by hand.
    ///
    /// Status is still reported. Exits with 1 if a cluster has not confirmed the pause, which is stored all the same.
    Pause {
        #[command(flatten)]
        scope: PauseArgs,
        /// Resume after this time, such as 4h, without asking [default: never].
        #[arg(long = "for", value_name = "DURATION")]
        length: Option<String>,
        /// Why, for `tombolo status` and the console.
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Delete retained data now, and data that a rollback has left. `tombolo status` lists it.
    Purge(PurgeArgs),
    /// Upgrade the agents of member clusters, in the waves of a Rollout.
    ///
    /// An agent keeps its flags. An image that does not connect to the hub is rolled back, and stops the Rollout.
    Upgrade(crate::agent_upgrade::UpgradeArgs),
    /// End a pause, after showing what that reverts, updates and removes.
    Resume {
        #[command(flatten)]
        scope: PauseArgs,
        /// Do not ask. Without a terminal, nothing is asked.
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CopyFromArgocdArgs {
    /// The member in which Argo CD runs.
    #[arg(required_unless_present = "filename")]
    pub(crate) cluster: Option<String>,
    /// Read the Secrets from this file, or - for standard input, instead of a member.
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["cluster", "argocd_namespace"])]
    pub(crate) filename: Option<String>,
    /// The namespace in which Argo CD runs.
    #[arg(long, value_name = "NAME", default_value = "argocd")]
    pub(crate) argocd_namespace: String,
    /// Only show the changes.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) yes: super::write::YesArgs,
}

#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    /// The clusters: name, NAMESPACE/NAME or id [default: all, with --subscription].
    #[arg(value_name = "NAME")]
    pub(crate) names: Vec<String>,
    /// The clusters that match this label selector, instead of named ones.
    #[arg(short = 'l', long)]
    pub(crate) selector: Option<String>,
    /// Only the data of this Subscription, which need not exist any more.
    #[arg(long, value_name = "[NAMESPACE/]NAME")]
    pub(crate) subscription: Option<String>,
    /// Only this object, such as pvc/data. Can be repeated.
    #[arg(long, value_name = "KIND/[NAMESPACE/]NAME")]
    pub(crate) object: Vec<String>,
    #[command(flatten)]
    pub(crate) yes: super::write::YesArgs,
}

#[derive(Debug, Args)]
pub(crate) struct PauseArgs {
    /// The clusters: name, NAMESPACE/NAME or id.
    #[arg(value_name = "NAME")]
    pub(crate) names: Vec<String>,
    /// The clusters that match this label selector now, instead of named ones.
    #[arg(short = 'l', long)]
    pub(crate) selector: Option<String>,
    /// Only this Subscription in those clusters.
    #[arg(long, value_name = "[NAMESPACE/]NAME")]
    pub(crate) subscription: Option<String>,
    /// How long to wait for the clusters to answer.
    #[arg(long, default_value = "30s", value_name = "DURATION")]
    pub(crate) timeout: String,
}

#[derive(Debug, Args)]
pub(crate) struct CompletionArgs {
    /// The shell to generate the script for.
    pub(crate) shell: Shell,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

impl Shell {
    /// Returns the completion script.
    pub(crate) fn script(self) -> Vec<u8> {
        let shell = match self {
            Self::Bash => clap_complete::Shell::Bash,
            Self::Zsh => clap_complete::Shell::Zsh,
            Self::Fish => clap_complete::Shell::Fish,
        };
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut super::command(), "tombolo", &mut script);
        script
    }
}

/// Parses one `KEY=VALUE` of `join --label`.
pub(super) fn label(text: &str) -> Result<String, String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    machinery::names::validate_label_key(key).map_err(|problem| format!("invalid key {key:?}: {problem}"))?;
    machinery::names::validate_label_value(value)
        .map_err(|problem| format!("invalid value {value:?}: {problem}"))?;
    Ok(text.to_owned())
}
