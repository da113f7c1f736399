//! The flags of the commands that need no hub.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Args, ValueEnum};
use fleet_api::gates;
use fleet_api::install::HubClusterOptions;

use super::plane::ControlPlaneArgs;

const UP_GATES_HELP: &str = "Feature gates of the hub, the scheduler, the controllers, the simulated members' agents and \
    search, NAME=true|false separated by commas, such as MultiClusterService=true";

#[derive(Debug, Args)]
#[command(mut_arg("feature_gates", |it| it.help(UP_GATES_HELP).help_heading(None)))]
pub(crate) struct UpArgs {
    /// Start simulated member clusters and deliver a sample application to them; the third is an edge cluster.
    /// They accept any kind, as after `join --allow-all`.
    #[arg(long)]
    pub(crate) demo: bool,
    /// The number of simulated member clusters, at most 1,000 [default: 3 with --demo, else 0].
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(..=1_000))]
    pub(crate) members: Option<usize>,
    /// The data directory: objects, keys, the search database and the admin kubeconfig.
    #[arg(
        long,
        default_value = ".tombolo",
        value_name = "DIR",
        env = "TOMBOLO_DATA_DIR"
    )]
    pub(crate) data_dir: PathBuf,
    /// The address to listen on; port 0 picks a free port and writes it to the kubeconfig.
    #[arg(
        long,
        default_value = "127.0.0.1:8443",
        value_name = "ADDR:PORT",
        env = "TOMBOLO_LISTEN"
    )]
    pub(crate) listen: SocketAddr,
    /// The scheduler's configuration file, as for `tombolo scheduler --config`.
    #[arg(long, value_name = "FILE")]
    pub(crate) scheduler_config: Option<PathBuf>,
    /// Do not print the console's admin login link, for output that goes to a log. `tombolo console` prints one.
    #[arg(long, conflicts_with = "demo")]
    pub(crate) no_console_link: bool,
    /// Exit with 0 once everything is ready, or with 1 after 60 s.
    #[arg(long)]
    pub(crate) exit_when_ready: bool,
    /// Take the next step of rotating the hub's CA now: announce a new CA, sign with it, remove the old one. Without
    /// this flag each step happens on schedule, starting two years before the CA expires.
    #[arg(long)]
    pub(crate) rotate_ca: bool,
    /// Sign service account tokens with a new key. Tokens signed with earlier keys stay valid.
    #[arg(long)]
    pub(crate) rotate_service_account_key: bool,
    /// Components to leave out, separated by commas, for example to run `tombolo scheduler` elsewhere.
    #[arg(long, value_name = "ROLE", value_enum, value_delimiter = ',')]
    pub(crate) without: Vec<RoleName>,
    #[command(flatten)]
    pub(crate) delivery: DeliveryArgs,
    #[command(flatten)]
    pub(crate) plane: ControlPlaneArgs,
    #[command(flatten)]
    pub(crate) console: super::console::UpConsoleArgs,
    #[command(flatten, next_help_heading = "Backups")]
    pub(crate) backups: BackupScheduleArgs,
    #[command(flatten, next_help_heading = "Sources")]
    pub(crate) sources: super::SourceControllerArgs,
    #[command(flatten, next_help_heading = "Helm")]
    pub(crate) helm: tombolo_node::helm::HelmArgs,
    #[command(flatten, next_help_heading = "Search")]
    pub(crate) search: super::search::SearchArgs,
}

impl UpArgs {
    /// Removes the fleet's gates from `--feature-gates` and returns them, which leaves those of search.
    pub(crate) fn take_fleet_gates(&mut self) -> anyhow::Result<String> {
        let is_fleet = |pair: &&str| {
            pair.split('=')
                .next()
                .is_some_and(|name| gates::KNOWN.contains(&name.trim()))
        };
        let (fleet, rest): (Vec<_>, Vec<_>) = self.search.feature_gates.split(',').partition(is_fleet);
        let (fleet, rest) = (feature_gates(&fleet.join(","))?, rest.join(","));
        if let Err(error @ search::FlagError::UnknownGate(_)) = search::Gates::parse(&rest) {
            anyhow::bail!("{error}, {}", gates::KNOWN.join(", "));
        }
        self.search.feature_gates = rest;
        Ok(fleet)
    }
}

#[derive(Debug, Args)]
pub(crate) struct BackupScheduleArgs {
    /// Write scheduled backups to this directory. They hold the hub's keys.
    #[arg(long = "backup-dir", env = "TOMBOLO_BACKUP_DIR")]
    dir: Option<PathBuf>,
    /// The time between two backups.
    #[arg(
        long = "backup-interval",
        env = "TOMBOLO_BACKUP_INTERVAL",
        value_name = "DURATION"
    )]
    #[arg(default_value = "6h", value_parser = positive_duration, requires = "dir")]
    interval: Duration,
    /// The number of backups to keep. Older ones are deleted once a new one is complete.
    #[arg(long = "backup-keep", env = "TOMBOLO_BACKUP_KEEP", value_name = "N")]
    #[arg(default_value = "28", requires = "dir")]
    keep: NonZeroUsize,
}

impl BackupScheduleArgs {
    pub(crate) fn schedule(self) -> Option<standalone::BackupSchedule> {
        let Self { dir, interval, keep } = self;
        dir.map(|dir| standalone::BackupSchedule { dir, interval, keep })
    }
}

fn feature_gates(text: &str) -> Result<String, gates::GateError> {
    gates::parse(text, &gates::KNOWN).map(|_| text.to_owned())
}

pub(super) fn positive_duration(text: &str) -> Result<Duration, &'static str> {
    machinery::duration::parse(text)
        .and_then(|it| Duration::try_from(it).ok())
        .filter(|it| it.as_secs() > 0)
        .ok_or("must be a duration of at least 1s, such as 30m or 24h")
}

/// What a hub allows its members to do.
#[derive(Debug, Args)]
pub(crate) struct MemberPolicyArgs {
    /// A prefix of the ManagedCluster labels that a member cluster may change; match its agent's
    /// --labels-aggregate-prefix. May be repeated.
    #[arg(long, value_name = "PREFIX", default_value = fleet_api::labels::NODE_PREFIX)]
    pub(crate) child_label_prefix: Vec<String>,
    #[command(flatten)]
    pub(crate) teams: TeamArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DeliveryArgs {
    /// Keep claims and volumes that would be deleted for this long, such as 7d, unless a Source or Subscription has the
    /// annotation apps.tombolo.io/retain-data [default: 0, and 7d in the demo].
    #[arg(long, value_name = "DURATION", env = "TOMBOLO_RETAIN_DATA", value_parser = retention_period)]
    pub(crate) retain_data: Option<String>,
}

fn retention_period(text: &str) -> Result<String, fleet_api::retention::InvalidPeriod> {
    fleet_api::retention::parse(text).map(|_| text.to_owned())
}

#[derive(Debug, Args)]
pub(crate) struct TeamArgs {
    /// Where Teams exist, the namespaces whose Subscriptions may deliver anything to any cluster, separated by commas.
    /// Those in other namespaces of no Team are frozen [default: every namespace of no Team].
    #[arg(
        long,
        value_name = "NAMES",
        value_delimiter = ',',
        env = "TOMBOLO_ADMIN_NAMESPACES"
    )]
    pub(crate) admin_namespaces: Option<Vec<String>>,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The backup file.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// The data directory to create. It must not exist, or be empty.
    #[arg(
        long,
        default_value = ".tombolo",
        value_name = "DIR",
        env = "TOMBOLO_DATA_DIR"
    )]
    pub(crate) data_dir: PathBuf,
    #[command(flatten)]
    pub(crate) encryption: EncryptionArgs,
    #[command(flatten)]
    pub(crate) summary: SummaryArgs,
}

/// The encryption flags of the commands that open a hub's store.
#[derive(Debug, Args)]
pub(crate) struct EncryptionArgs {
    /// A Kubernetes EncryptionConfiguration (providers aesgcm and identity) for encryption at rest. It must be outside
    /// the data directory.
    #[arg(long, value_name = "FILE", env = "TOMBOLO_ENCRYPTION_PROVIDER_CONFIG")]
    pub(crate) encryption_provider_config: Option<PathBuf>,
}

/// How the summary of a command is printed.
#[derive(Debug, Args)]
pub(crate) struct SummaryArgs {
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    pub(crate) output: SummaryFormat,
}

/// The format of a summary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum SummaryFormat {
    /// Plain text.
    Text,
    /// One JSON document.
    Json,
}

/// A role that `up` can leave to another process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleName {
    /// Schedules Subscriptions to member clusters.
    Scheduler,
    /// Registers member clusters, and renders Bases and Descriptions for scheduled Subscriptions.
    Controllers,
    /// Synchronizes and searches the objects of all clusters.
    Search,
    /// Manages node pools and their workloads.
    Pools,
    /// Serves the web console.
    Console,
}

impl RoleName {
    /// Returns the role in `standalone`, or `None` for the console, which runs outside it.
    pub(crate) fn role(self) -> Option<standalone::Role> {
        match self {
            Self::Scheduler => Some(standalone::Role::Scheduler),
            Self::Controllers => Some(standalone::Role::Controllers),
            Self::Search => Some(standalone::Role::Search),
            Self::Pools => Some(standalone::Role::Pools),
            Self::Console => None,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct InstallArgs {
    #[command(flatten)]
    pub(crate) products: super::ComponentArgs,
    /// Search runs outside the cluster, at this DNS name, as with --hub-external-name.
    #[arg(long, value_name = "NAME")]
    pub(crate) search_external_name: Option<String>,
    /// The port of search outside the cluster.
    #[arg(long, default_value_t = 443, requires = "search_external_name")]
    pub(crate) search_port: u16,
    /// A further argument of search's Deployment, such as --search-arg=--authorize-objects. May be repeated.
    #[arg(long, value_name = "ARG", allow_hyphen_values = true, requires = "image")]
    pub(crate) search_arg: Vec<String>,
    /// A Secret in clusterpedia-system whose key storage.yaml is search's --storage-config. Search then has no volume, and
    /// can have replicas.
    #[arg(long, value_name = "NAME", requires = "image")]
    pub(crate) search_storage_secret: Option<String>,
    /// The size of search's volume for SQLite [default: 10Gi, or no volume with --search-storage-secret].
    #[arg(long, value_name = "QUANTITY", requires = "image", value_parser = super::workloads::quantity)]
    pub(crate) search_volume_size: Option<String>,
    /// The StorageClass of search's volume [default: the cluster's].
    #[arg(long, value_name = "NAME", requires = "image")]
    pub(crate) search_storage_class: Option<String>,
    /// Serve the webhook of Sources at the Service tombolo-source-webhook.
    #[arg(long, requires = "image")]
    pub(crate) source_webhook: bool,
    /// The controllers' --credential-helper. The image must contain the helper.
    #[arg(long, value_name = "HOST=HELPER", requires = "image", value_parser = |it: &str| it.parse::<helm::CredentialHelper>().map(|_| it.to_owned()))]
    pub(crate) credential_helper: Vec<String>,
    /// Feature gates of the hub, the scheduler and the controllers, NAME=true|false separated by commas, such as
    /// MultiClusterService=true.
    #[arg(long, requires = "image", value_parser = feature_gates)]
    pub(crate) feature_gates: Option<String>,
    #[command(flatten)]
    pub(crate) workloads: super::workloads::WorkloadArgs,
    /// `tombolo hub` runs outside the cluster, at this DNS name that the cluster's API server can resolve. That server
    /// must not run with --enable-aggregator-routing=true, which refuses Services of type ExternalName.
    #[arg(long, value_name = "NAME")]
    pub(crate) hub_external_name: Option<String>,
    /// The port of the hub's Service.
    #[arg(long, default_value_t = 443)]
    pub(crate) hub_port: u16,
    /// Tombolo's image. Without it the manifests have no Deployments.
    #[arg(long)]
    pub(crate) image: Option<String>,
    /// Leave the group of search's volume to OpenShift, which refuses a fixed fsGroup.
    #[arg(long)]
    pub(crate) openshift: bool,
    /// Allow anonymous requests to the cluster proxy, as Clusternet does. The member cluster still checks its own
    /// credential.
    #[arg(long)]
    pub(crate) compat_anonymous_proxy: bool,
    #[command(flatten)]
    pub(crate) member_policy: MemberPolicyArgs,
    #[command(
        flatten,
        next_help_heading = "Check the Kubernetes version first (with --kubeconfig or --context)"
    )]
    pub(crate) cluster: super::HubArgs,
}

impl From<InstallArgs> for HubClusterOptions {
    fn from(args: InstallArgs) -> Self {
        Self {
            hub_external_name: args.hub_external_name,
            hub_port: args.hub_port,
            image: args.image,
            compat_anonymous_proxy: args.compat_anonymous_proxy,
            member_label_prefixes: args.member_policy.child_label_prefix,
            admin_namespaces: args.member_policy.teams.admin_namespaces,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    #[test]
    fn up_splits_its_gates_between_the_fleet_and_search() {
        for (list, expected) in [
            ("", "<|>"),
            ("AllowRawSQLQuery=True", "<|AllowRawSQLQuery=True>"),
            (
                "MultiClusterService=true,AllowRawSQLQuery=true, FailOver=false",
                "<MultiClusterService=true, FailOver=false|AllowRawSQLQuery=true>",
            ),
            ("MultiClusterService", "is not NAME=true or NAME=false"),
            ("MultiClusterServices=true", ", MultiClusterService,"),
        ] {
            let command = UpArgs::augment_args(clap::Command::new("up"));
            let matches = command
                .try_get_matches_from(["up", "--feature-gates", list])
                .unwrap();
            let mut args = UpArgs::from_arg_matches(&matches).unwrap();
            let outcome = match args.take_fleet_gates() {
                Ok(fleet) => format!("<{fleet}|{}>", args.search.feature_gates),
                Err(error) => error.to_string(),
            };
            assert!(outcome.contains(expected), "{list}: {outcome}");
        }
    }
}
