//! The flags of `source`, and of the controller of Sources.

use std::net::SocketAddr;
use std::time::Duration;

use application::subscription::ClusterSelector;
use clap::{Args, Subcommand};
use fleet_client::SubscriptionName;
use serde_json::{Value, json};

use super::fleet::{HubArgs, NamespaceArgs, NamespacesArgs, OutputArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum SourceCommand {
    /// Create a Source, which delivers each new revision of a directory.
    Add(Box<AddArgs>),
    /// Let a Source fetch more remotes, or change how it is built.
    #[command(mut_group("BuildArgs", |it| it.required(true)))]
    Set {
        #[command(flatten)]
        build: BuildArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// List Sources with their revisions.
    List {
        #[command(flatten)]
        namespaces: NamespacesArgs,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        hub: HubArgs,
    },
    /// Check the repository now, and retry a failure.
    Sync {
        /// Apply the newest revision even after a force push, or after an edit or rollback on the hub.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Stop delivering new revisions.
    Suspend(TargetArgs),
    /// Deliver new revisions again.
    Resume(TargetArgs),
}

#[derive(Debug, Args)]
pub(crate) struct TargetArgs {
    /// The Source.
    #[arg(value_name = "[NAMESPACE/]NAME")]
    pub(crate) name: SubscriptionName,
    /// Wait until the hub has acted on it.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) wait: bool,
    /// How long to wait.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = super::write::timeout)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) namespace: NamespaceArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// The repository, with the scheme https, http, ssh, git or oci, or as USER@HOST:PATH.
    #[arg(long)]
    url: String,
    /// A branch, tag, full commit ID, digest or semver range [default: the default branch, or latest].
    #[arg(long = "ref", value_name = "REF")]
    reference: Option<String>,
    /// The directory with the manifests, the kustomization or the chart. It may depend on the cluster, as in
    /// `overlays/{{ .cluster.labels.env }}` [default: the root].
    #[arg(long, value_name = "DIR")]
    path: Option<String>,
    /// The clusters to deliver to, as a label selector.
    #[arg(long, value_name = "SELECTOR", required_unless_present_any = ["to_all", "to_hub"], value_parser = cli::parse_selector)]
    pub(crate) to: Option<ClusterSelector>,
    /// Deliver to every cluster.
    #[arg(long, conflicts_with = "to")]
    pub(crate) to_all: bool,
    /// Apply the directory's Sources and Teams to the hub.
    #[arg(long, conflicts_with_all = ["to", "to_all", "depends_on"])]
    to_hub: bool,
    /// The namespace of objects that name none [default: the Source's].
    #[arg(long, value_name = "NAME")]
    default_namespace: Option<String>,
    /// How often to check for a new revision [default: 1m].
    #[arg(long, value_name = "DURATION")]
    interval: Option<String>,
    /// The Secret with the credentials, in the Source's namespace on the hub.
    #[arg(long, value_name = "NAME")]
    secret: Option<String>,
    /// The Secret whose key `token` authenticates webhook requests.
    #[arg(long, value_name = "NAME")]
    webhook_secret: Option<String>,
    /// Use plain HTTP for a registry, and allow credentials over plain HTTP.
    #[arg(long)]
    insecure: bool,
    /// Follow a branch whose history was rewritten.
    #[arg(long)]
    allow_force_push: bool,
    /// The Subscriptions or Sources that must be available in a cluster first.
    #[arg(long, value_name = "[NAMESPACE/]NAME", value_delimiter = ',')]
    depends_on: Option<Vec<String>>,
    #[command(flatten)]
    build: BuildArgs,
    /// Write nothing. Fetch and build on this machine, list all problems, and show what would change in the clusters.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// End the dry run after the build, and print its objects as YAML.
    #[arg(long, requires = "dry_run")]
    pub(crate) build_only: bool,
    /// Also print the values of Secrets, decrypted.
    #[arg(long, requires = "build_only")]
    pub(crate) show_secrets: bool,
    /// For the dry run, a Docker credential helper on this machine, in place of the controllers'. May be repeated.
    #[arg(long, value_name = "HOST=HELPER", requires = "dry_run")]
    pub(crate) credential_helper: Vec<helm::CredentialHelper>,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

impl AddArgs {
    pub(crate) fn spec(&self) -> Value {
        let [secret, webhook] =
            [&self.secret, &self.webhook_secret].map(|it| it.as_ref().map(|name| json!({"name": name})));
        let mut spec = json!({
            "url": self.url, "ref": self.reference, "path": self.path, "defaultNamespace": self.default_namespace,
            "interval": self.interval, "secretRef": secret, "webhookSecretRef": webhook, "dependsOn": self.depends_on,
            "insecure": self.insecure.then_some(true), "allowForcePush": self.allow_force_push.then_some(true),
        });
        machinery::patch::merge_patch(&mut spec, &self.build.spec());
        spec
    }
}

#[derive(Debug, Args)]
pub(crate) struct BuildArgs {
    /// A URL prefix from which remote bases, files, charts and submodules may be fetched. May be repeated.
    #[arg(long, value_name = "PREFIX")]
    remote: Option<Vec<String>>,
    /// The Secret with the age or OpenPGP keys that decrypt SOPS files.
    #[arg(long, value_name = "NAME")]
    decryption_secret: Option<String>,
    /// The Secret with the SSH signers or OpenPGP keys, one of which must have signed the commit or tag.
    #[arg(long, value_name = "NAME")]
    verify_secret: Option<String>,
    /// Install charts as Helm releases, or deliver the objects that `helm template` renders [default: release].
    #[arg(long, value_name = "MODE", value_parser = ["release", "objects"])]
    chart_mode: Option<String>,
}

impl BuildArgs {
    pub(crate) fn spec(&self) -> Value {
        let [decryption, verify] = [&self.decryption_secret, &self.verify_secret]
            .map(|it| it.as_ref().map(|name| json!({"secretRef": {"name": name}})));
        json!({"remotes": self.remote, "decryption": decryption, "verify": verify, "chartMode": self.chart_mode})
    }
}

#[derive(Debug, Clone, Args)]
pub(crate) struct SourceControllerArgs {
    /// Let Sources outside Teams read Git repositories on this machine.
    #[arg(long, env = "TOMBOLO_ALLOW_LOCAL_SOURCES")]
    pub(crate) allow_local_sources: bool,
    /// Let Sources outside Teams decrypt SOPS files with this process's AWS, Azure or Google Cloud identity.
    #[arg(long, env = "TOMBOLO_SOPS_CLOUD_IDENTITY")]
    pub(crate) sops_cloud_identity: bool,
    /// Get an OCI registry's password for Sources and HelmCharts outside Teams from a Docker credential helper: a path, or
    /// NAME for docker-credential-NAME on PATH. May be repeated.
    #[arg(
        long,
        value_name = "HOST=HELPER",
        value_delimiter = ',',
        env = "TOMBOLO_CREDENTIAL_HELPER"
    )]
    pub(crate) credential_helper: Vec<helm::CredentialHelper>,
    /// Serve the Sources' webhooks on this address, over plain HTTP.
    #[arg(long, value_name = "IP:PORT", env = "TOMBOLO_SOURCE_WEBHOOK_ADDRESS")]
    pub(crate) source_webhook_address: Option<SocketAddr>,
}
