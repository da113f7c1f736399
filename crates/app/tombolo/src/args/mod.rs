//! Defines the command line. It has no logic; `run` maps it to the options of the library crates.

mod console;
mod daemon;
mod examples;
mod fleet;
mod groups;
mod import;
mod leading;
mod local;
mod logs;
#[cfg(test)]
mod page;
mod plane;
mod pools;
mod recovery;
mod roles;
mod search;
mod security;
mod source;
mod static_pod;
mod status;
pub(crate) mod workloads;
mod write;

use clap::{CommandFactory as _, Parser, Subcommand};
use runtime::LogFormat;
use tombolo_node::agent::AgentArgs;
use tombolo_node::edge::EdgeArgs;
use tombolo_node::flags::GlobalArgs;
use tombolo_node::iot::IotArgs;
use tombolo_node::raven::RavenArgs;

pub(crate) use self::console::{ConsoleArgs, Serving};
pub(crate) use daemon::preprocess_args;
pub(crate) use fleet::{
    BackupArgs, DiffArgs, EditArgs, ExplainArgs, FileArgs, GetArgs, HubArgs, JoinArgs, KubeconfigArgs,
    LeaveArgs, MemberArgs, MetadataArgs, PlanArgs, RolloutAction, RolloutArgs, ScaleArgs,
};
pub(crate) use import::{ImportAction, ImportArgs};
pub(crate) use local::{InstallArgs, RestoreArgs, RoleName, SummaryArgs, SummaryFormat, UpArgs};
pub(crate) use logs::LogsArgs;
pub(crate) use pools::PoolsArgs;
pub(crate) use recovery::RecoveryCommand;
pub(crate) use roles::{ControllersArgs, HubRoleArgs, RoleArgs, SchedulerArgs};
pub(crate) use search::{Component, ComponentArgs, FindArgs, SearchRoleArgs};
pub(crate) use source::{SourceCommand, SourceControllerArgs};
use static_pod::StaticPodArgs;
pub(crate) use status::{
    ClustersArgs, ClustersCommand, CompletionArgs, CopyFromArgocdArgs, PauseArgs, PurgeArgs, StatusArgs,
};
pub(crate) use write::{ApplyArgs, CreateArgs, DeleteArgs};

/// Manage many Kubernetes clusters from one hub: deliver applications, search their objects, run edge nodes.
///
/// Start with `tombolo up --demo`, which runs a hub and three simulated member clusters in one process. Then try
/// `tombolo status`. Clusternet calls the hub "parent" and a member cluster "child", and so do some flags.
#[derive(Debug, Parser)]
#[command(version, about, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
}

/// Returns the command definition with its examples and its grouped help.
pub(crate) fn command() -> clap::Command {
    groups::add(examples::add(Cli::command()))
}

impl Cli {
    /// Returns the log filter and format.
    pub(crate) fn logging(&self) -> (&str, LogFormat) {
        let role = match &self.command {
            Command::Role(RoleCommand::Hub(args)) => Some(&args.log),
            Command::Role(RoleCommand::Scheduler(args)) => Some(&args.role.log),
            Command::Role(RoleCommand::Controllers(args)) => Some(&args.role.log),
            Command::Role(RoleCommand::Agent(args)) => Some(&args.log),
            Command::Role(RoleCommand::Edge(args)) => Some(&args.log),
            Command::Role(RoleCommand::Raven(args)) => Some(&args.log),
            Command::Role(RoleCommand::Iot(args)) => Some(&args.log),
            Command::Role(RoleCommand::Search(args)) => Some(&args.role.log),
            Command::Role(RoleCommand::Pools(args)) => Some(&args.role.log),
            Command::Up(_)
            | Command::Console(_)
            | Command::SimulateEdgex(_)
            | Command::UpgradeStaticPod(_)
            | Command::UpgradeAgent(_)
            | Command::Client(_) => None,
        };
        self.global.logging(role)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a hub with an embedded control plane in this process.
    Up(Box<UpArgs>),
    /// Print a one-time login for the web console, and serve it unless `tombolo up` does.
    ///
    /// With the admin kubeconfig of a running `tombolo up`, this prints a URL and exits. With any other kubeconfig it
    /// serves the console on loopback until Ctrl-C, and every request has that kubeconfig's permissions.
    Console(ConsoleArgs),
    /// Serve a simulated EdgeX from memory, to try `tombolo iot` without one.
    SimulateEdgex(crate::edgex::SimulateEdgexArgs),
    #[command(flatten)]
    Client(ClientCommand),
    #[command(flatten)]
    Role(RoleCommand),
    /// Replace a static pod's manifest, and restore it unless the upgrade is confirmed. Run by YurtStaticSet workers.
    UpgradeStaticPod(StaticPodArgs),
    /// Check an image, and make it that of this cluster's agent. Run by the Job of `clusters upgrade`.
    UpgradeAgent(crate::agent_upgrade::TargetArgs),
}

/// The commands that a user runs against a hub.
#[derive(Debug, Subcommand)]
pub(crate) enum ClientCommand {
    /// Create or update templates on the hub from files; with --subscription, deliver them.
    Apply(ApplyArgs),
    /// Create templates; fail for those that already exist.
    Create(CreateArgs),
    /// Show what apply would change on the hub. Exits with 1 if there are differences.
    Diff(DiffArgs),
    /// List templates, Subscriptions and other objects of the hub.
    Get(GetArgs),
    /// Search the objects of all clusters.
    Find(FindArgs),
    /// Edit templates or Subscriptions in your editor.
    Edit(EditArgs),
    /// Delete templates, Subscriptions or other objects of the hub, and wait until they are gone.
    Delete(DeleteArgs),
    /// Set the number of replicas of a template.
    Scale(ScaleArgs),
    /// Set (KEY=VALUE) or remove (KEY-) labels of templates.
    Label(MetadataArgs),
    /// Set (KEY=VALUE) or remove (KEY-) annotations of templates.
    Annotate(MetadataArgs),
    /// List the resource types that can be templates.
    ApiResources(HubArgs),
    /// Print the version of this program and of the hub.
    Version(HubArgs),
    /// Show the health of clusters, Subscriptions, Rollouts and search, problems first.
    ///
    /// Each problem comes with its cause, down to why a pod does not start, and with the command to run next. Exit code: 0 if
    /// there are only warnings, 1 if there are errors, 2 if the hub cannot be read.
    Status(StatusArgs),
    /// List, label, cordon, pause or remove member clusters.
    Clusters(ClustersArgs),
    /// Explain why a Subscription is or is not scheduled to each cluster.
    Explain(ExplainArgs),
    /// Preview what a change would do in the member clusters.
    ///
    /// Nothing is written. Exit code: 0 if nothing would change, 1 if something would, 2 on failure.
    Plan(PlanArgs),
    /// Print the objects that a Subscription delivers to one cluster, with overrides applied.
    Render(fleet::RenderArgs),
    /// Repair a Subscription's drift and retry its failures now.
    Sync(fleet::SyncArgs),
    /// Deliver from Git or OCI: add, list, sync, suspend or resume a Source.
    #[command(subcommand)]
    Source(SourceCommand),
    /// Roll back a Subscription, or follow, approve, pause, resume and retry its Rollout.
    Rollout(RolloutArgs),
    /// Print a kubeconfig for a member cluster, for templates (--templates), for search (--search) or for a node (--node).
    Kubeconfig(KubeconfigArgs),
    /// Run a command in a pod of a member cluster.
    Exec(MemberArgs),
    /// Print the logs of a pod, or of an application in all its clusters.
    Logs(LogsArgs),
    /// Forward local ports to a pod in a member cluster.
    PortForward(MemberArgs),
    /// Print what a cluster needs to join; with --edge, make this machine an edge node.
    Join(JoinArgs),
    /// Remove a member cluster from the fleet and clean up both sides, or revert an edge node (--edge).
    Leave(LeaveArgs),
    /// Back up the hub of `tombolo up`, or the identity of any hub, to a file.
    ///
    /// The backup is a consistent snapshot of all objects, plus the hub's keys. The hub may be running; with --data-dir
    /// it may also be stopped. The file holds the CA keys and all Secrets, so anyone who can read it can act as the
    /// hub. Simulated member clusters and the search database are not included.
    Backup(BackupArgs),
    /// Restore a backup into a new data directory for `tombolo up`.
    ///
    /// Objects in member clusters that the backup does not know are kept until you remove the annotation
    /// clusters.tombolo.io/hold-orphans from their ManagedCluster.
    Restore(RestoreArgs),
    /// Bring the clusters of a lost hub back to a new one at the same address.
    #[command(subcommand)]
    Recovery(RecoveryCommand),
    /// Test an import policy against objects from files.
    ///
    /// It needs no cluster, and explains each result. Exit code 1 if the policy fails.
    Import(ImportArgs),
    /// Print the manifests that install the hub on a Kubernetes cluster.
    Install(InstallArgs),
    /// Print only the CRDs.
    Crds(ComponentArgs),
    /// Print a shell completion script for bash, zsh or fish.
    Completion(CompletionArgs),
}

/// Runs one role against a cluster. Each also accepts the command line of Clusternet's daemon for that role, and logs
/// why it ignores the flags that have no effect.
#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Run the hub's API server extension in a Kubernetes cluster: templates, cluster proxy and tunnels.
    #[command(version)]
    Hub(HubRoleArgs),
    /// Run the scheduler against a hub cluster.
    #[command(version)]
    Scheduler(SchedulerArgs),
    /// Run the controllers against a hub cluster.
    #[command(version)]
    Controllers(Box<ControllersArgs>),
    /// Run the agent of a member cluster.
    #[command(version)]
    Agent(Box<AgentArgs>),
    /// Run the proxy of an edge node (replaces YurtHub); `edge status` shows its state.
    #[command(version)]
    Edge(Box<EdgeArgs>),
    /// Run the agent of the pod network across regions (replaces Raven's); `raven diagnose` shows its paths.
    #[command(version)]
    Raven(Box<RavenArgs>),
    /// Synchronize the devices of a node pool with EdgeX (replaces YurtIoTDock).
    Iot(Box<IotArgs>),
    /// Run fleet search against a Kubernetes cluster: the search API, synchronization and import controllers.
    #[command(version)]
    Search(Box<SearchRoleArgs>),
    /// Run the node pool controllers and their webhooks (replaces Yurt-Manager).
    #[command(version)]
    Pools(Box<PoolsArgs>),
}
