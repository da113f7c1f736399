//! The flags of `source`, and of the controller of Sources.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use application::subscription::ClusterSelector;
use clap::{Args, Subcommand};
use cli::sources::DryRunOutput;
use fleet_api::sources::{ArgocdSettings, FluxFlags};
use fleet_client::SubscriptionName;
use serde_json::{Value, json};

use super::fleet::{HubArgs, NamespaceArgs, NamespacesArgs, OutputArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum SourceCommand {
    /// Create a Source, which delivers each new revision of a directory.
    Add(Box<AddArgs>),
    /// Let a Source fetch more remotes, or change how it is built, where it reports, or a root's waves.
    #[command(mut_group("BuildArgs", |it| it.required(true).arg("include")))]
    Set {
        /// For a root: deliver again what --exclude has named. May be repeated.
        #[arg(long, value_name = "[[KIND/]NAMESPACE/]NAME")]
        include: Option<Vec<String>>,
        #[command(flatten)]
        build: Box<BuildArgs>,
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
    /// Copy Secrets and ConfigMaps that a root's definitions name from the clusters to the hub.
    Copy(CopyArgs),
    /// Return a root's objects and releases to Flux or Argo CD, and delete the root.
    HandBack {
        /// The root.
        #[arg(value_name = "[NAMESPACE/]NAME")]
        name: SubscriptionName,
        /// How long to wait until the clusters have released the objects.
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = super::write::timeout)]
        timeout: Duration,
        /// A Docker credential helper on this machine, in place of the controllers'. May be repeated.
        #[arg(long, value_name = "HOST=HELPER")]
        credential_helper: Vec<helm::CredentialHelper>,
        #[command(flatten)]
        namespace: NamespaceArgs,
        #[command(flatten)]
        hub: HubArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CopyArgs {
    /// The root. It need not exist yet.
    #[arg(value_name = "[NAMESPACE/]ROOT")]
    pub(crate) name: SubscriptionName,
    /// The objects in the clusters. KIND is secret or configmap.
    #[arg(
        value_name = "KIND/NAMESPACE/NAME",
        required_unless_present = "argocd_repositories"
    )]
    objects: Vec<String>,
    /// Copy all repository Secrets, credential templates, known hosts and CAs of the Argo CD in this namespace [default: argocd].
    #[arg(long, value_name = "NAMESPACE", num_args = 0..=1, require_equals = true, default_missing_value = "argocd", conflicts_with = "filename")]
    argocd_repositories: Option<String>,
    /// The path of a root that does not exist yet, so that each directory can have its own copy.
    #[arg(long, value_name = "DIR")]
    path: Option<String>,
    /// Read only these clusters, and copy for their directories.
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    /// Store an empty copy where the clusters have none.
    #[arg(long)]
    optional: bool,
    /// Read this file, or - for standard input, instead of the clusters.
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["path", "selector", "optional"])]
    filename: Option<String>,
    /// The only directory of the root that the file is for.
    #[arg(long, value_name = "DIR", requires = "filename")]
    directory: Option<String>,
    #[command(flatten)]
    pub(crate) namespace: NamespaceArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

impl CopyArgs {
    pub(crate) fn options(&self) -> cli::roots::CopyOptions {
        cli::roots::CopyOptions {
            objects: self.objects.clone(),
            argocd_namespace: self.argocd_repositories.clone(),
            file: self.filename.as_deref().map(Into::into),
            directory: self.directory.clone(),
            path: self.path.clone(),
            selector: self.selector.clone(),
            is_optional: self.optional,
        }
    }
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
    /// Make it a root, which reads this tool's definitions and has an application for each.
    #[arg(long, value_name = "TOOL", value_parser = ["flux", "argocd"], conflicts_with_all = ["to_hub", "default_namespace", "chart_mode"])]
    from: Option<String>,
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
    /// For the dry run of a root: print its tree, and every change and finding.
    #[arg(long, requires_all = ["dry_run", "from"], conflicts_with = "build_only")]
    details: bool,
    /// For the dry run of a root: print all of that as a document.
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"], requires_all = ["dry_run", "from"], conflicts_with_all = ["build_only", "details"])]
    output: Option<String>,
    /// End the dry run after the build, and print its objects as YAML.
    #[arg(long, requires = "dry_run")]
    pub(crate) build_only: bool,
    /// Also print the values of Secrets, decrypted.
    #[arg(long, requires = "build_only")]
    show_secrets: bool,
    /// For the dry run, a Docker credential helper on this machine, in place of the controllers'. May be repeated.
    #[arg(long, value_name = "HOST=HELPER", requires = "dry_run")]
    pub(crate) credential_helper: Vec<helm::CredentialHelper>,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

impl AddArgs {
    pub(crate) fn dry_run_output(&self) -> DryRunOutput {
        if self.build_only {
            DryRunOutput::Objects {
                show_secrets: self.show_secrets,
            }
        } else if self.output.is_some() {
            DryRunOutput::Json
        } else if self.details {
            DryRunOutput::Details
        } else {
            DryRunOutput::Changes
        }
    }

    pub(crate) fn spec(&self) -> Result<Value, cli::Error> {
        let [secret, webhook] =
            [&self.secret, &self.webhook_secret].map(|it| it.as_ref().map(|name| json!({"name": name})));
        let mut spec = json!({
            "url": self.url, "ref": self.reference, "path": self.path, "defaultNamespace": self.default_namespace,
            "interval": self.interval, "secretRef": secret, "webhookSecretRef": webhook, "dependsOn": self.depends_on,
            "format": self.from, "insecure": self.insecure.then_some(true), "allowForcePush": self.allow_force_push.then_some(true),
        });
        machinery::patch::merge_patch(&mut spec, &self.build.spec()?);
        Ok(spec)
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
    /// Post the status of each commit to the Git host, or as signed JSON to --report-url.
    #[arg(long, value_name = "PROVIDER", value_parser = ["github", "gitlab", "gitea", "webhook"], requires = "report_secret", requires_if("webhook", "report_url"))]
    report: Option<String>,
    /// The Secret whose key `token` authenticates or signs the reports.
    #[arg(long, value_name = "NAME")]
    report_secret: Option<String>,
    /// The webhook's URL, or the base URL of the Git host's API [default: the API of the repository's host].
    #[arg(long, value_name = "URL")]
    report_url: Option<String>,
    /// The name of the commit status [default: tombolo/NAMESPACE/NAME].
    #[arg(long, value_name = "NAME")]
    report_context: Option<String>,
    /// Install charts as Helm releases, or deliver the objects that `helm template` renders [default: release].
    #[arg(long, value_name = "MODE", value_parser = ["release", "objects"])]
    chart_mode: Option<String>,
    /// For a root: a file with the spec of a Rollout, which each application gets.
    #[arg(long, value_name = "FILE")]
    rollout: Option<PathBuf>,
    /// For a root: neither update nor delete what this definition or application has. May be repeated.
    #[arg(long, value_name = "[[KIND/]NAMESPACE/]NAME")]
    exclude: Option<Vec<String>>,
    /// For a root, as Flux's flag: the ServiceAccount of a definition that names none.
    #[arg(long, value_name = "NAME")]
    default_service_account: Option<String>,
    /// For a root, as Flux's flag: a definition may use only the repositories in its namespace.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    no_cross_namespace_refs: Option<bool>,
    /// For a root, as Flux's flag: refuse the remote bases of kustomizations.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    no_remote_bases: Option<bool>,
    /// With --from argocd: a values file of the root's chart, which may depend on the cluster. Can be repeated.
    #[arg(long, value_name = "FILE")]
    values_file: Option<Vec<String>>,
    /// The namespace in which Argo CD runs [default: argocd].
    #[arg(long, value_name = "NAME")]
    argocd_namespace: Option<String>,
    /// The cluster in which a central Argo CD runs.
    #[arg(long, value_name = "CLUSTER")]
    argocd_cluster: Option<String>,
    /// The label by which Argo CD tracks objects, if it does not use only its annotation.
    #[arg(long, value_name = "KEY")]
    argocd_label: Option<String>,
    /// The name of the Application that delivers --path, if that is not in Git [default: the root's].
    #[arg(long, value_name = "NAME")]
    argocd_application: Option<String>,
    /// Let that Application prune.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    argocd_prune: Option<bool>,
    /// Let that Application read subdirectories.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    argocd_recurse: Option<bool>,
    /// A Helm parameter of that Application. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE")]
    argocd_parameter: Vec<String>,
}

impl BuildArgs {
    pub(crate) fn spec(&self) -> Result<Value, cli::Error> {
        let [decryption, verify] = [&self.decryption_secret, &self.verify_secret]
            .map(|it| it.as_ref().map(|name| json!({"secretRef": {"name": name}})));
        let argocd = ArgocdSettings {
            namespace: self.argocd_namespace.clone(),
            in_cluster: self.argocd_cluster.clone(),
            tracking_label: self.argocd_label.clone(),
            application: self.argocd_application.clone(),
            prune: self.argocd_prune,
            recurse: self.argocd_recurse,
            parameters: self.argocd_parameter.clone(),
        };
        let flux = FluxFlags {
            default_service_account: self.default_service_account.clone(),
            no_cross_namespace_refs: self.no_cross_namespace_refs,
            no_remote_bases: self.no_remote_bases,
        };
        let report = json!({
            "provider": self.report, "url": self.report_url, "context": self.report_context,
            "secretRef": self.report_secret.as_ref().map(|name| json!({"name": name})),
        });
        let has_report = machinery::json::entries(&report).any(|it| !it.1.is_null());
        Ok(json!({
            "report": has_report.then_some(report),
            "remotes": self.remote, "exclude": self.exclude, "decryption": decryption, "verify": verify, "chartMode": self.chart_mode,
            "flux": (flux != FluxFlags::default()).then_some(flux),
            "argocd": (argocd != ArgocdSettings::default()).then_some(argocd), "valuesFiles": self.values_file,
            "rollout": self.rollout.as_deref().map(cli::roots::read_rollout).transpose()?,
        }))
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
    /// From `--console-url`, which `up` has among the console's flags.
    #[arg(skip)]
    pub(crate) console: Option<console::Origin>,
    /// Serve the Sources' webhooks on this address, over plain HTTP.
    #[arg(long, value_name = "IP:PORT", env = "TOMBOLO_SOURCE_WEBHOOK_ADDRESS")]
    pub(crate) source_webhook_address: Option<SocketAddr>,
}
