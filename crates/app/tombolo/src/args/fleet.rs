//! The flags of the commands that talk to a hub.

use std::path::{Path, PathBuf};

use application::subscription::ClusterSelector;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use clap::{Args, ValueEnum};
use cli::{Format, HubUrl};
use fleet_client::resolve::SelectBy;
use fleet_client::{HubLocation, Namespaces, SubscriptionName};
use k8s_client::ConfigOverrides;

use super::SummaryArgs;
use super::write::{PrintArgs, RecursiveArgs, SourceArgs, ValidateArgs};

/// The application whose templates a command reads or changes.
#[derive(Debug, clap::Args)]
pub(crate) struct ApplicationArgs {
    /// Only the templates and HelmCharts of this Subscription. A change then reaches no other application.
    #[arg(long, value_name = "[NAMESPACE/]NAME")]
    subscription: Option<SubscriptionName>,
}

impl ApplicationArgs {
    pub(crate) async fn connect(&self, hub: fleet_client::Hub) -> Result<fleet_client::Hub, cli::Error> {
        let mut name = self.subscription.clone();
        hub.qualify(name.as_mut()).await?;
        Ok(hub.for_application_if(name.as_ref()))
    }
}

#[derive(Debug, Args)]
pub(crate) struct DiffArgs {
    #[command(flatten)]
    pub(crate) files: FileArgs,
    #[command(flatten)]
    pub(crate) application: ApplicationArgs,
}

/// The flags that select the hub.
#[derive(Debug, Args)]
pub(crate) struct HubArgs {
    /// The hub's kubeconfig, one file [default: that of --data-dir, the files of $KUBECONFIG as one,
    /// .tombolo/kubeconfig, ~/.kube/config].
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The data directory of a `tombolo up`.
    #[arg(long, value_name = "DIR", env = "TOMBOLO_DATA_DIR", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    data_dir: Option<PathBuf>,
    /// The kubeconfig's context [default: its current one].
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// The kubeconfig's user [default: the context's].
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    #[arg(long, env = "KUBECONFIG", hide = true)]
    environment: Option<String>,
    #[arg(long, env = "HOME", hide = true)]
    home: Option<PathBuf>,
}

impl HubArgs {
    /// Returns the hub's data directory. `--kubeconfig` takes precedence, and an empty variable counts as unset.
    pub(crate) fn data_dir(&self) -> Option<&Path> {
        let dir = self.data_dir.as_deref();
        dir.filter(|dir| self.kubeconfig.is_none() && !dir.as_os_str().is_empty())
    }

    /// Whether `--kubeconfig` or `--context` selects the cluster.
    pub(crate) fn is_explicit(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some()
    }
}

impl From<&HubArgs> for HubLocation {
    fn from(args: &HubArgs) -> Self {
        Self {
            kubeconfig: args.kubeconfig.clone(),
            data_dir: args.data_dir().map(Path::to_owned),
            kubeconfig_env: args.environment.clone(),
            home: args.home.clone(),
            choice: ConfigOverrides {
                context: args.context.clone(),
                user: args.user.clone(),
            },
        }
    }
}

/// The namespace of one or more objects.
#[derive(Debug, Args)]
pub(crate) struct NamespaceArgs {
    /// The namespace [default: the context's, else default].
    #[arg(short, long)]
    namespace: Option<String>,
}

impl From<&NamespaceArgs> for Namespaces {
    fn from(args: &NamespaceArgs) -> Self {
        args.namespace.clone().map_or(Self::FromContext, Self::Explicit)
    }
}

/// The namespace of objects, or all.
#[derive(Debug, Args)]
pub(crate) struct NamespacesArgs {
    #[command(flatten)]
    one: NamespaceArgs,
    /// All namespaces.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
}

impl From<&NamespacesArgs> for Namespaces {
    fn from(args: &NamespacesArgs) -> Self {
        if args.all_namespaces {
            Self::All
        } else {
            Self::from(&args.one)
        }
    }
}

/// The flags that select objects of the given types.
#[derive(Debug, Args)]
pub(crate) struct SelectionArgs {
    /// Only objects that match this label selector, such as `app=web,tier!=db`.
    #[arg(short = 'l', long, conflicts_with = "all")]
    pub(crate) selector: Option<String>,
    /// All objects of the given types.
    #[arg(long)]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) namespaces: NamespacesArgs,
}

impl From<&SelectionArgs> for SelectBy {
    fn from(args: &SelectionArgs) -> Self {
        match &args.selector {
            Some(selector) => Self::Labelled(selector.clone()),
            None if args.all => Self::All,
            None => Self::ObjectRef,
        }
    }
}

/// How objects are printed.
#[derive(Debug, Args)]
pub(crate) struct OutputArgs {
    /// How to print: table, wide, json, yaml, name (TYPE/NAME lines), jsonpath=TEMPLATE,
    /// custom-columns=HEADER:PATH,….
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub(crate) output: Format,
}

#[derive(Debug, Args)]
pub(crate) struct FileArgs {
    /// A file, a directory, or - for standard input. Can be repeated.
    #[arg(short, long, required = true, value_name = "FILE")]
    pub(crate) filename: Vec<String>,
    #[command(flatten)]
    pub(crate) tree: RecursiveArgs,
    /// Only the objects of the files that match this label selector.
    #[arg(short = 'l', long)]
    pub(crate) selector: Option<String>,
    #[command(flatten)]
    pub(crate) namespace: NamespaceArgs,
    #[command(flatten)]
    pub(crate) validate: ValidateArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

/// The kubectl executable.
#[derive(Debug, Args)]
pub(crate) struct KubectlArgs {
    /// kubectl, as it is to be started.
    #[arg(
        long,
        default_value = "kubectl",
        value_name = "PROGRAM",
        env = "TOMBOLO_KUBECTL"
    )]
    pub(crate) kubectl: String,
}

#[derive(Debug, Args)]
pub(crate) struct EditArgs {
    /// TYPE NAME… or TYPE/NAME….
    #[arg(required = true, value_name = "TYPE/NAME")]
    pub(crate) targets: Vec<String>,
    #[command(flatten)]
    pub(crate) namespace: NamespaceArgs,
    /// The editor, a shell command [default: $KUBE_EDITOR, $EDITOR, vi].
    #[arg(long, value_name = "COMMAND", env = "KUBE_EDITOR", hide_env = true)]
    editor: Option<String>,
    #[arg(long, env = "EDITOR", hide = true)]
    fallback_editor: Option<String>,
    #[command(flatten)]
    pub(crate) validate: ValidateArgs,
    #[command(flatten)]
    pub(crate) application: ApplicationArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

impl EditArgs {
    pub(crate) fn editor(&self) -> &str {
        let editors = [&self.editor, &self.fallback_editor].into_iter().flatten();
        let mut editors = editors.filter(|editor| !editor.is_empty());
        editors.next().map_or("vi", String::as_str)
    }
}

#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    /// The member cluster: its name, NAMESPACE/NAME or id.
    #[arg(long)]
    pub(crate) cluster: String,
    #[command(flatten)]
    pub(crate) kubectl: KubectlArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
    /// Arguments for kubectl, which must be installed. Everything from here on is passed to it.
    #[arg(
        required = true,
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "POD"
    )]
    pub(crate) words: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    /// TYPE, TYPE NAME… or TYPE/NAME…. TYPE can be a comma-separated list, or a category such as `all`.
    #[arg(required = true, value_name = "TYPE[/NAME]")]
    pub(crate) targets: Vec<String>,
    #[command(flatten)]
    pub(crate) namespaces: NamespacesArgs,
    /// Only objects that match this label selector, such as `app=web,tier!=db`.
    #[arg(short = 'l', long, default_value = "")]
    pub(crate) selector: String,
    /// Show the labels of each object as the last column.
    #[arg(long)]
    pub(crate) show_labels: bool,
    /// After listing the objects, watch for changes.
    #[arg(short, long)]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    pub(crate) application: ApplicationArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ScaleArgs {
    /// TYPE NAME… or TYPE/NAME…; with --selector or --all, TYPE or TYPE,TYPE.
    #[arg(required = true, value_name = "TYPE/NAME")]
    pub(crate) targets: Vec<String>,
    /// The new number of replicas.
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=i64::from(i32::MAX)))]
    pub(crate) replicas: u32,
    #[command(flatten)]
    pub(crate) print: PrintArgs,
    #[command(flatten)]
    pub(crate) selection: SelectionArgs,
    #[command(flatten)]
    pub(crate) application: ApplicationArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

#[derive(Debug, Args)]
pub(crate) struct MetadataArgs {
    /// TYPE/NAME or TYPE NAME (with --selector or --all, TYPE or TYPE,TYPE), then KEY=VALUE and KEY- arguments.
    #[arg(required = true, value_name = "TYPE/NAME KEY=VALUE")]
    pub(crate) words: Vec<String>,
    /// Replace existing values; without this flag, changing one is an error.
    #[arg(long)]
    pub(crate) overwrite: bool,
    #[command(flatten)]
    pub(crate) print: PrintArgs,
    #[command(flatten)]
    pub(crate) selection: SelectionArgs,
    #[command(flatten)]
    pub(crate) application: ApplicationArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// The Subscription: NAME, NAMESPACE/NAME or subscription/NAME.
    pub(crate) name: String,
    /// The scheduler's configuration file, if it runs with one.
    #[arg(long, value_name = "FILE")]
    pub(crate) scheduler_config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) namespace: NamespaceArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SyncArgs {
    /// The Subscription: NAME, NAMESPACE/NAME or subscription/NAME.
    pub(crate) name: String,
    /// Also remove what was added to pod templates with kubectl. That replaces their pods.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    pub(crate) namespace: NamespaceArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

impl SyncArgs {
    pub(crate) fn additions(&self) -> application::sync::Additions {
        use application::sync::Additions;
        if self.force {
            Additions::Remove
        } else {
            Additions::Keep
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct RenderArgs {
    /// The Subscription: NAME, NAMESPACE/NAME or subscription/NAME.
    pub(crate) name: String,
    /// The member cluster: its name, NAMESPACE/NAME or id.
    #[arg(long)]
    pub(crate) cluster: String,
    #[command(flatten)]
    pub(crate) namespace: NamespaceArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

/// The action of the `rollout` command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RolloutAction {
    /// Show a Rollout's progress by wave; exit code 1 if it failed.
    Status,
    /// Stop a Rollout from updating more clusters.
    Pause,
    /// Resume a paused Rollout.
    Resume,
    /// Roll all clusters back to the previous version.
    Undo,
    /// List the revisions of a Subscription.
    History,
    /// Retry a Rollout's failed version.
    Retry,
    /// Let the wave that is waiting for approval start.
    Approve,
}

#[derive(Debug, Args)]
pub(crate) struct RolloutArgs {
    /// The action.
    #[arg(value_enum)]
    pub(crate) action: RolloutAction,
    /// The Rollout or its Subscription: NAME or NAMESPACE/NAME.
    pub(crate) name: String,
    /// With undo, for a Subscription that has no Rollout: the revision to restore [default: the previous one].
    #[arg(long, value_name = "N")]
    pub(crate) to_revision: Option<u64>,
    /// With approve: fail unless this is the version that is waiting.
    #[arg(long = "version", value_name = "VERSION")]
    pub(crate) approved_version: Option<String>,
    #[command(flatten)]
    pub(crate) yes: super::write::YesArgs,
    /// With status: print changes until the Rollout is complete, rolled back or failed.
    #[arg(short, long)]
    pub(crate) watch: bool,
    /// With status: watch, and fail if the rollout has not finished after this long. 0 waits indefinitely.
    #[arg(long, value_name = "DURATION", value_parser = super::write::timeout)]
    pub(crate) timeout: Option<std::time::Duration>,
    #[command(flatten)]
    pub(crate) namespace: NamespaceArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

#[derive(Debug, Args)]
#[command(mut_args = SourceArgs::relax_filename)]
pub(crate) struct PlanArgs {
    /// A file, a directory, or - for standard input; may be repeated. It holds the changed templates, Subscriptions,
    /// Globalizations, Localizations or HelmCharts.
    #[arg(short, long, required = true, value_name = "FILE")]
    pub(crate) filename: Vec<String>,
    #[command(flatten)]
    pub(crate) tree: RecursiveArgs,
    #[command(flatten)]
    pub(crate) source: SourceArgs,
    /// Preview deleting the objects instead of applying them.
    #[arg(long)]
    pub(crate) delete: bool,
    /// Also plan the change to this Subscription that `apply --subscription` or `delete --subscription` would make.
    /// For the Subscription of a Source, -f is a checkout, which is read as the Source reads it.
    #[arg(long, value_name = "[NAMESPACE/]NAME")]
    pub(crate) subscription: Option<fleet_client::SubscriptionName>,
    /// The clusters that the Subscription would select, as a label selector [default: its current selector].
    #[arg(
        long,
        value_name = "SELECTOR",
        requires = "subscription",
        conflicts_with = "delete", value_parser = cli::parse_selector)]
    pub(crate) to: Option<application::subscription::ClusterSelector>,
    /// The Subscription would select every cluster.
    #[arg(long, requires = "subscription", conflicts_with_all = ["to", "delete"])]
    pub(crate) to_all: bool,
    /// The Subscriptions that it would depend on.
    #[arg(
        long,
        value_name = "[NAMESPACE/]NAME",
        value_delimiter = ',',
        requires = "subscription"
    )]
    pub(crate) depends_on: Option<Vec<String>>,
    /// The scheduler's configuration file, if it runs with one.
    #[arg(long, value_name = "FILE")]
    pub(crate) scheduler_config: Option<PathBuf>,
    /// A custom kind whose replicas can be divided, as given to the controllers: `KIND.GROUP=REPLICAS[:TEMPLATE]`. Not
    /// needed for kinds that the Subscription already divides. May be repeated.
    #[arg(long, value_name = "KIND")]
    pub(crate) replica_path: Vec<controllers::CustomKind>,
    #[command(flatten)]
    pub(crate) validate: ValidateArgs,
    #[command(flatten)]
    pub(crate) namespace: NamespaceArgs,
    /// How to print: table, markdown (for a pull request), json, yaml, jsonpath=TEMPLATE, custom-columns=HEADER:PATH,….
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub(crate) output: cli::PlanFormat,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The backup file to write, with mode 0600.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Write only the key with which `tombolo recovery` brings the clusters back to a new hub. The hub must be running.
    #[arg(long, conflicts_with = "output")]
    pub(crate) identity: bool,
    /// Overwrite an existing file, once the backup is complete.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) encryption: super::local::EncryptionArgs,
    #[command(flatten)]
    pub(crate) summary: SummaryArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

#[derive(Debug, Args)]
pub(crate) struct KubeconfigArgs {
    /// The member cluster to reach through the hub: its name, NAMESPACE/NAME or ID. The credential expires after an hour.
    #[arg(required_unless_present_any = ["search", "node", "templates", "oidc"])]
    pub(crate) cluster: Option<String>,
    /// For kubectl, Helm and other tools to manage templates. A template has the status of its worst cluster, and no
    /// pods. It contains your own credential.
    #[arg(long, conflicts_with_all = ["cluster", "search", "node"])]
    pub(crate) templates: bool,
    /// With --templates: add what is created to this Subscription's feeds, and show only its feeds. The Subscription's
    /// namespace defaults to the context's if that is a Team's, and otherwise to `default`.
    #[arg(long, value_name = "[NAMESPACE/]NAME", requires = "templates", conflicts_with_all = ["cluster", "search", "node"])]
    pub(crate) subscription: Option<SubscriptionName>,
    /// Create the Subscription, for the clusters that match this label selector. If it exists with another selector, the
    /// command fails.
    #[arg(long, value_name = "SELECTOR", requires = "subscription", value_parser = cli::parse_selector)]
    pub(crate) to: Option<ClusterSelector>,
    /// Create the Subscription, for all clusters. If it exists with another selector, the command fails.
    #[arg(long, requires = "subscription", conflicts_with = "to")]
    pub(crate) to_all: bool,
    /// For the search API: all clusters, or the named PediaCluster. It contains your own credential.
    #[arg(long)]
    pub(crate) search: bool,
    /// With the identity of this node, for `tombolo edge --kubeconfig`. It cannot be revoked, and expires
    /// after a year unless the cluster's signer says otherwise.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["cluster", "search"])]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) oidc: super::security::OidcLoginArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

/// Makes every flag for an edge node conflict with the flags for a cluster.
fn edge_flags_exclude(others: &'static [&'static str]) -> impl Fn(clap::Arg) -> clap::Arg {
    move |arg| match arg.get_help_heading() {
        Some(node_convert::HELP_HEADING) => arg.conflicts_with_all(others),
        _ => arg,
    }
}

#[derive(Debug, Args)]
#[command(mut_args(edge_flags_exclude(&["print_rights", "name", "parent_url", "parent_ca", "image", "skip_checks", "allow", "allow_all", "teams", "team_role", "kubeconfig"])))]
pub(crate) struct JoinArgs {
    /// Print only the agent's namespace, ServiceAccounts and RBAC objects. Needs no hub.
    #[arg(long)]
    pub(crate) print_rights: bool,
    /// The member cluster's name, a DNS label.
    #[arg(long, required_unless_present_any = ["print_rights", "edge"])]
    pub(crate) name: Option<String>,
    /// The hub's API server as the member cluster reaches it, such as `https://hub.example.com:6443`.
    #[arg(long, required_unless_present_any = ["print_rights", "edge"], value_name = "URL")]
    pub(crate) parent_url: Option<HubUrl>,
    /// The CA (PEM) of the certificate at --parent-url, such as that of a proxy in front of the hub [default: the
    /// kubeconfig's, or else the system's].
    #[arg(long, value_name = "FILE", value_parser = super::security::ca_file, conflicts_with = "print_rights")]
    pub(crate) parent_ca: Option<String>,
    /// A label that the cluster gets when it first joins; may be repeated. Change it later with `tombolo clusters label`.
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = super::status::label, conflicts_with_all = ["edge", "print_rights"])]
    pub(crate) label: Vec<String>,
    /// The agent's image. `tombolo agent --join-file` needs none [default: tombolo:latest].
    #[arg(long)]
    pub(crate) image: Option<String>,
    /// Do not check the hub's version and CRDs, nor --parent-url and its certificate.
    #[arg(long)]
    pub(crate) skip_checks: bool,
    /// Let the hub deliver this resource too, besides the common namespaced ones (core group: just RESOURCE).
    #[arg(long, value_name = "GROUP/RESOURCE")]
    pub(crate) allow: Vec<String>,
    /// Give the deployer full RBAC permissions in the cluster, as cluster-admin has them. Operators need this: their CRDs,
    /// roles and webhooks are refused otherwise. Whoever controls the hub then controls the cluster.
    #[arg(long)]
    pub(crate) allow_all: bool,
    /// Support Teams, and requests under the identity of the hub's users. This lets the deployer bind `edit` and `view`, and
    /// impersonate any user or group, which amounts to cluster-admin: whoever controls the hub then controls the cluster.
    #[arg(long)]
    pub(crate) teams: bool,
    /// Another ClusterRole that a Team's memberRole may name; may be repeated.
    #[arg(long, value_name = "NAME", requires = "teams")]
    pub(crate) team_role: Vec<String>,
    /// Save traffic between the cluster and the hub with longer intervals.
    #[arg(long, conflicts_with_all = ["edge", "print_rights"])]
    pub(crate) metered: bool,
    /// The agent's feature gates, NAME=true|false separated by commas. MultiClusterService=true also adds the
    /// ServiceExport CRD, and lets the hub deliver ServiceExports.
    #[arg(long, conflicts_with = "edge", value_parser = |it: &str| agent::Gates::parse(it).map(|_| it.to_owned()))]
    pub(crate) feature_gates: Option<String>,
    /// Print the values of the chart tombolo-agent instead of manifests.
    #[arg(long, requires = "image", conflicts_with_all = ["edge", "print_rights"])]
    pub(crate) helm_values: bool,
    #[command(flatten)]
    pub(crate) workloads: super::workloads::WorkloadArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
    #[command(flatten)]
    pub(crate) node: Box<node_convert::JoinArgs>,
}

#[derive(Debug, Args)]
#[command(mut_args(edge_flags_exclude(&["child_kubeconfig", "keep_objects", "kubeconfig"])))]
pub(crate) struct LeaveArgs {
    /// The kubeconfig of the member cluster to remove.
    #[arg(long, value_name = "FILE", required_unless_present = "edge")]
    pub(crate) child_kubeconfig: Option<PathBuf>,
    /// Leave the delivered objects running in the cluster. If it later joins another hub, that hub adopts the objects
    /// that it delivers under the same names.
    #[arg(long)]
    pub(crate) keep_objects: bool,
    /// The Helm program that uninstalls the delivered releases: a path, or a name on PATH.
    #[arg(
        long,
        value_name = "FILE",
        default_value = "helm",
        env = "TOMBOLO_HELM_BINARY"
    )]
    pub(crate) helm_binary: PathBuf,
    #[command(flatten)]
    pub(crate) yes: super::write::YesArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
    #[command(flatten)]
    pub(crate) node: Box<node_convert::LeaveArgs>,
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::args::Cli;

    #[test]
    fn the_flags_for_a_cluster_and_for_an_edge_node_do_not_mix() {
        for (line, problem) in [
            ("join --name a --parent-url https://hub", ""),
            ("join --edge --nodepool-name a", ""),
            ("join --edge", "--nodepool-name"),
            ("join --edge --nodepool-name a --name a", "--name"),
            (
                "join --name a --parent-url https://hub --nodepool-name a",
                "--nodepool-name",
            ),
            ("leave --child-kubeconfig k", ""),
            ("leave --edge", ""),
            ("leave --edge --reset -f", ""),
            ("leave --child-kubeconfig k --reset", "--reset"),
            ("leave --child-kubeconfig k --cri-socket s", "--cri-socket"),
            ("join --edge a:1 --nodepool-name a --token t", ""),
            ("join a:1 --name a --parent-url https://hub", "ADDRESS"),
            ("join --name a --parent-url https://hub --token t", "--token"),
            ("join --print-rights --default-token t", ""),
            ("leave", "--child-kubeconfig"),
            ("leave --edge --keep-objects", "--keep-objects"),
            ("leave --child-kubeconfig k --keep-labels", "--keep-labels"),
            ("leave --edge --root r", "--systemctl"),
            ("leave --edge --root r --systemctl s", ""),
        ] {
            let parsed = Cli::try_parse_from(["tombolo"].into_iter().chain(line.split(' ')));
            let error = parsed.err().map(|error| error.to_string()).unwrap_or_default();
            let first = error.split("Usage:").next().unwrap();
            assert!(
                first.contains(problem) && first.is_empty() == problem.is_empty(),
                "{line}: {error}"
            );
        }
    }
}
