//! Commands that need no hub.

use std::net::SocketAddr;
use std::path::PathBuf;

use api::install::ParentOptions;
use clap::builder::RangedU64ValueParser;
use clap::{Args, ValueEnum};
use jiff::SignedDuration;

use super::plane::PlaneArgs;

#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    /// Joins simulated members and distributes a sample application to them.
    #[arg(long)]
    pub(crate) demo: bool,
    /// How many simulated members join, at most 1,000 [default: 3 with --demo, else 0].
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(..=1_000))]
    pub(crate) members: Option<usize>,
    /// Where everything is kept.
    #[arg(
        long,
        default_value = ".tombolo",
        value_name = "DIR",
        env = "TOMBOLO_DATA_DIR"
    )]
    pub(crate) data_dir: PathBuf,
    /// Where to listen; port 0 picks a free one, seen in the kubeconfig.
    #[arg(
        long,
        default_value = "127.0.0.1:8443",
        value_name = "ADDR:PORT",
        env = "TOMBOLO_LISTEN"
    )]
    pub(crate) listen: SocketAddr,
    /// Ends with 0 once everything asked for is ready, with 1 after 60 s otherwise.
    #[arg(long)]
    pub(crate) exit_when_ready: bool,
    /// Takes the next step of rotating the hub's CA at once: announce a new CA, sign with it, remove the old one.
    /// Without this flag each step comes on schedule, starting two years before the CA expires.
    #[arg(long)]
    pub(crate) rotate_ca: bool,
    /// Signs service-account tokens with a new key from now on. Those of earlier keys stay valid.
    #[arg(long)]
    pub(crate) rotate_service_account_key: bool,
    /// Roles that do not run in this process: `tombolo scheduler` and `tombolo controllers` run them elsewhere.
    #[arg(long, value_name = "ROLE", value_enum, value_delimiter = ',')]
    pub(crate) without: Vec<RoleName>,
    #[command(flatten)]
    pub(crate) plane: PlaneArgs,
    #[command(flatten, next_help_heading = "Helm")]
    pub(crate) helm: tombolo_node::helm::HelmArgs,
    #[command(flatten, next_help_heading = "Search")]
    pub(crate) search: super::search::SearchArgs,
}

/// What a hub lets its children do.
#[derive(Debug, Args)]
pub(crate) struct ChildrenArgs {
    /// The prefix of labels of its ManagedCluster that a child may change: what its agent is told with
    /// --labels-aggregate-prefix. May be given several times.
    #[arg(long, value_name = "PREFIX", default_value = api::labels::NODE_PREFIX)]
    pub(crate) child_label_prefix: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The backup.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// The folder that is made. It must not be there yet, or be empty.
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

/// For whoever opens a hub's store.
#[derive(Debug, Args)]
pub(crate) struct EncryptionArgs {
    /// A Kubernetes EncryptionConfiguration (providers aesgcm and identity) outside the data folder: what is encrypted
    /// at rest, and with which keys.
    #[arg(long, value_name = "FILE", env = "TOMBOLO_ENCRYPTION_PROVIDER_CONFIG")]
    pub(crate) encryption_provider_config: Option<PathBuf>,
}

/// How it is said what was done.
#[derive(Debug, Args)]
pub(crate) struct SummaryArgs {
    /// How to say what was done.
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    pub(crate) output: SummaryFormat,
}

/// For whom.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum SummaryFormat {
    /// Sentences.
    Text,
    /// One JSON document.
    Json,
}

/// A role that `up` can leave to another process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleName {
    /// Decides where Subscriptions go.
    Scheduler,
    /// Carries out what is decided.
    Controllers,
    /// Synchronizes and searches the objects of all clusters.
    Search,
    /// Manages node pools and their workloads.
    Pools,
}

impl From<RoleName> for assembly::Role {
    fn from(name: RoleName) -> Self {
        match name {
            RoleName::Scheduler => Self::Scheduler,
            RoleName::Controllers => Self::Controllers,
            RoleName::Search => Self::Search,
            RoleName::Pools => Self::Pools,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct SimArgs {
    /// The seed: the same one gives the same run, to the byte of its trace [default: 1, or with --fresh-seeds-for a
    /// random first one].
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Runs seed after seed for that long, such as `60s`, until one fails; this time is the real one.
    #[arg(long, value_name = "DURATION")]
    pub(crate) fresh_seeds_for: Option<SignedDuration>,
    /// How many faults a run has at most at its beginning; in each later part, half as many [default: 6, or one for
    /// each 20 clusters if that is more].
    #[arg(long, value_name = "N")]
    pub(crate) faults: Option<usize>,
    /// How many clusters are simulated beside the parent, at most 5,000; each takes some 5 to 10 MB of memory.
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub(crate) clusters: usize,
    /// For how long, in virtual time, things go on happening, such as `1h`; without it, a few things happen once.
    #[arg(long = "for", value_name = "DURATION")]
    pub(crate) lasts: Option<SignedDuration>,
    /// Prints the trace itself: every write and every fault, of a long run the last million.
    #[arg(long)]
    pub(crate) trace: bool,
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
    /// A Secret in clusterpedia-system whose key storage.yaml is search's --storage-config.
    #[arg(long, value_name = "NAME", requires = "image")]
    pub(crate) search_storage_secret: Option<String>,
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
    pub(crate) children: ChildrenArgs,
    #[command(
        flatten,
        next_help_heading = "Check the Kubernetes version first (with --kubeconfig or --context)"
    )]
    pub(crate) cluster: super::HubArgs,
}

impl From<InstallArgs> for ParentOptions {
    fn from(args: InstallArgs) -> Self {
        Self {
            hub_external_name: args.hub_external_name,
            hub_port: args.hub_port,
            image: args.image,
            compat_anonymous_proxy: args.compat_anonymous_proxy,
            child_label_prefixes: args.children.child_label_prefix,
        }
    }
}
