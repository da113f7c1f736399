//! The flags of `apply`, `create`, `delete` and the other commands that write objects.

use std::path::PathBuf;
use std::time::Duration;

use application::DryRunMode;
use application::apply::Prune;
use application::delete::Cascade;
use application::subscription::{ClusterSelector, SubscriptionArgs};
use clap::{ArgAction, Args, Parser, ValueEnum};
use cli::{ApplyOptions, ChartOptions, Confirm, Format, Source, WriteOptions};
use fleet_client::SubscriptionName;
use jiff::SignedDuration;
use k8s_client::FieldValidation;

use super::fleet::{FileArgs, HubArgs, KubectlArgs, NamespaceArgs, SelectionArgs};

/// `--dry-run`.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum DryRunArg {
    /// Make the change.
    None,
    /// Only print what would be changed.
    Client,
    /// Have the hub validate the request without storing it.
    Server,
}

impl From<DryRunArg> for DryRunMode {
    fn from(dry_run: DryRunArg) -> Self {
        match dry_run {
            DryRunArg::None => Self::No,
            DryRunArg::Client => Self::Client,
            DryRunArg::Server => Self::Server,
        }
    }
}

/// `--validate`.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum ValidateArg {
    /// Reject the object (also `true`).
    #[value(alias = "true")]
    Strict,
    /// Print a warning.
    Warn,
    /// Drop them silently (also `false`).
    #[value(alias = "false")]
    Ignore,
}

#[derive(Debug, Args)]
pub(crate) struct ValidateArgs {
    /// How to treat unknown fields [default: strict].
    #[arg(long, value_enum, value_name = "HOW", num_args = 0..=1, require_equals = true, default_missing_value = "strict")]
    validate: Option<ValidateArg>,
}

impl From<&ValidateArgs> for FieldValidation {
    fn from(args: &ValidateArgs) -> Self {
        match args.validate {
            Some(ValidateArg::Strict) | None => Self::Strict,
            Some(ValidateArg::Warn) => Self::Warn,
            Some(ValidateArg::Ignore) => Self::Ignore,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct WriteArgs {
    /// Preview the change without storing anything [default: none].
    #[arg(long, value_enum, value_name = "HOW", num_args = 0..=1, default_missing_value = "client")]
    dry_run: Option<DryRunArg>,
    #[command(flatten)]
    print: PrintArgs,
}

#[derive(Debug, Args)]
pub(crate) struct PrintArgs {
    /// Print the resulting objects: json, yaml, name, jsonpath=TEMPLATE, custom-columns=HEADER:PATH,….
    #[arg(short, long, value_name = "FORMAT")]
    pub(crate) output: Option<Format>,
}

#[derive(Debug, Args)]
pub(crate) struct RecursiveArgs {
    /// Also read the subdirectories of a directory given with -f.
    #[arg(short = 'R', long)]
    recursive: bool,
}

impl RecursiveArgs {
    /// Converts the values of `-f` to sources.
    pub(crate) fn sources(&self, names: &[String]) -> Vec<Source> {
        let source = |name: &String| match Source::from(name.as_str()) {
            Source::Path(path) if self.recursive => Source::Tree(path),
            other @ (Source::Path(_)
            | Source::Tree(_)
            | Source::Stdin
            | Source::Generated { .. }
            | Source::Kustomization { .. }
            | Source::Objects(_)) => other,
        };
        names.iter().map(source).collect()
    }
}

impl From<&WriteArgs> for WriteOptions {
    fn from(args: &WriteArgs) -> Self {
        Self {
            dry_run: args.dry_run.map_or(DryRunMode::No, DryRunMode::from),
            output: args.print.output.clone(),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct YesArgs {
    /// Do not ask before deleting claims, volumes, namespaces, CRDs, StatefulSets or Helm releases in member clusters.
    /// Without a terminal, nothing is asked, and an undo deletes data only with this flag.
    #[arg(short, long)]
    yes: bool,
}

impl YesArgs {
    /// Returns whether a command that reads these sources should prompt.
    pub(crate) fn confirm(&self, sources: &[Source]) -> Confirm {
        if self.yes {
            Confirm::Yes
        } else {
            Confirm::on_terminal(sources)
        }
    }
}

/// `--cascade`.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum CascadeArg {
    /// Delete them.
    Background,
    /// Leave them running, unmanaged.
    Orphan,
}

impl From<CascadeArg> for Cascade {
    fn from(cascade: CascadeArg) -> Self {
        match cascade {
            CascadeArg::Background => Self::Background,
            CascadeArg::Orphan => Self::Orphan,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// A directory with a kustomization, which kubectl builds.
    #[arg(short, long, value_name = "DIR")]
    kustomize: Option<PathBuf>,
    /// A Helm chart, such as `oci://example.com/charts/web` or `./web`. Its release is named after the Subscription.
    #[arg(long, value_name = "REPOSITORY/NAME|DIR", requires = "subscription")]
    chart: Option<String>,
    /// The version of a chart from a repository.
    #[arg(long = "version", value_name = "VERSION", requires = "chart")]
    chart_version: Option<String>,
    /// A values file for the chart. Can be repeated; the last one wins [default: the current values].
    #[arg(long, value_name = "FILE", requires = "chart")]
    values: Vec<PathBuf>,
    #[command(flatten)]
    kubectl: KubectlArgs,
}

impl SourceArgs {
    /// Returns the sources besides those of `-f`.
    pub(crate) async fn sources(
        self,
        hub: &mut fleet_client::Hub,
        subscription: Option<&SubscriptionName>,
    ) -> Result<Vec<Source>, cli::Error> {
        let kubectl = self.kubectl.kubectl;
        let mut sources = Vec::from_iter(self.kustomize.map(|dir| Source::Kustomization { kubectl, dir }));
        if let (Some(reference), Some(subscription)) = (self.chart, subscription) {
            let chart = ChartOptions {
                reference,
                version: self.chart_version,
                values: self.values,
            };
            sources.push(chart.source(hub, subscription).await?);
        }
        Ok(sources)
    }

    /// Makes `-f` optional if another source is given.
    pub(crate) fn relax_filename(arg: clap::Arg) -> clap::Arg {
        if arg.get_id() == "filename" {
            arg.required(false)
                .required_unless_present_any(["kustomize", "chart"])
        } else {
            arg
        }
    }
}

#[derive(Debug, Args)]
#[command(mut_args = SourceArgs::relax_filename)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    pub(crate) files: FileArgs,
    #[command(flatten)]
    pub(crate) source: SourceArgs,
    /// Also create or update this Subscription, with a feed for every template in the files. Its other fields are
    /// kept. Its namespace defaults to the current one if that is a Team's, and otherwise to `default`.
    #[arg(long, value_name = "[NAMESPACE/]NAME", conflicts_with = "selector")]
    subscription: Option<SubscriptionName>,
    /// Deliver to the clusters that match this label selector, such as `env=prod,region in (eu,us)` [default: the
    /// Subscription's current selector].
    #[arg(long, value_name = "SELECTOR", requires = "subscription", value_parser = cli::parse_selector)]
    to: Option<ClusterSelector>,
    /// Deliver to all clusters.
    #[arg(long, requires = "subscription", conflicts_with = "to")]
    to_all: bool,
    /// In each cluster, deliver only after these Subscriptions are available. An empty value removes all [default: the
    /// Subscription's current dependencies].
    #[arg(
        long,
        value_name = "[NAMESPACE/]NAME",
        value_delimiter = ',',
        requires = "subscription"
    )]
    depends_on: Option<Vec<String>>,
    /// Remove the Subscription's templates and overrides that are not in the files from its clusters. With
    /// --prune=false, the files only add to it [default: true].
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", requires = "subscription")]
    prune: Option<bool>,
    #[command(flatten)]
    yes: YesArgs,
    #[command(flatten)]
    pub(crate) write: WriteArgs,
    /// Use server-side apply instead of the last-applied annotation.
    #[arg(long)]
    server_side: bool,
    /// Take ownership of fields that another field manager owns.
    #[arg(long, requires = "server_side")]
    force_conflicts: bool,
    /// The field manager of server-side apply.
    #[arg(
        long,
        default_value = "kubectl",
        value_name = "NAME",
        requires = "server_side"
    )]
    field_manager: String,
}

impl ApplyArgs {
    pub(crate) fn options(&self, sources: &[Source]) -> ApplyOptions {
        ApplyOptions {
            tracking: self.tracking(),
            subscribe: self.subscribe(),
            prune: if self.prune == Some(false) {
                Prune::No
            } else {
                Prune::Yes
            },
            confirm: self.yes.confirm(sources),
            write: (&self.write).into(),
        }
    }

    fn subscribe(&self) -> Option<SubscriptionArgs> {
        Some(SubscriptionArgs {
            source_metadata: None,
            name: self.subscription.clone()?,
            depends_on: self.depends_on.clone(),
            to: self.to.clone().or(self.to_all.then(ClusterSelector::all)),
        })
    }

    /// Returns how the applied fields are tracked.
    fn tracking(&self) -> application::write::Tracking {
        if !self.server_side {
            return application::write::Tracking::Annotation;
        }
        application::write::Tracking::FieldManager {
            manager: self.field_manager.clone(),
            force: self.force_conflicts,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// A file, a directory, or - for standard input. Can be repeated.
    #[arg(short, long, value_name = "FILE", conflicts_with = "words")]
    pub(crate) filename: Vec<String>,
    #[command(flatten)]
    pub(crate) tree: RecursiveArgs,
    /// Only the objects of the files that match this label selector.
    #[arg(short = 'l', long, requires = "filename")]
    pub(crate) selector: Option<String>,
    #[command(flatten)]
    pub(crate) namespace: NamespaceArgs,
    #[command(flatten)]
    pub(crate) validate: ValidateArgs,
    #[command(flatten)]
    pub(crate) write: WriteArgs,
    #[command(flatten)]
    pub(crate) kubectl: KubectlArgs,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
    /// Arguments of `kubectl create`, such as `deployment web --image nginx`; requires kubectl. Everything from here on is
    /// passed to kubectl, except --dry-run, --output and --validate.
    #[arg(
        required_unless_present = "filename",
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "TYPE"
    )]
    pub(crate) words: Vec<String>,
}

/// Tombolo's own flags, when they appear among kubectl's arguments.
#[derive(Debug, Parser)]
#[command(name = "tombolo create", no_binary_name = true, args_override_self = true)]
struct TrailingFlags {
    #[command(flatten)]
    validate: ValidateArgs,
    #[command(flatten)]
    write: WriteArgs,
}

/// Flags that concern kubectl's request. They have no effect, since kubectl only generates the object.
const IGNORED_FLAGS: [&str; 6] = [
    "--as",
    "--as-group",
    "--as-uid",
    "--field-manager",
    "--template",
    "--token",
];

impl CreateArgs {
    /// Extracts `--dry-run`, `--output` and `--validate` from kubectl's arguments, where users tend to put them.
    /// Returns the remaining flags that have no effect.
    pub(crate) fn take_trailing_flags(&mut self) -> Result<Vec<&'static str>, clap::Error> {
        let (mut own, mut ignored) = (Vec::new(), Vec::new());
        let mut args = std::mem::take(&mut self.words).into_iter().peekable();
        while let Some(arg) = args.next_if(|arg| arg != "--") {
            let value = match arg.as_str() {
                "-o" | "--output" => args.next(),
                "--dry-run" => args.next_if(|next| DryRunArg::from_str(next, false).is_ok()),
                _ => None,
            };
            // kubectl reads `_` in a flag's name as `-`.
            let (name, rest) = arg.split_at(arg.find('=').unwrap_or(arg.len()));
            let name = if name.starts_with("--") {
                name.replace('_', "-")
            } else {
                name.to_owned()
            };
            if name.starts_with("-o") || ["--dry-run", "--output", "--validate"].contains(&name.as_str()) {
                own.push(name + rest);
                own.extend(value);
            } else {
                ignored.extend(IGNORED_FLAGS.into_iter().find(|flag| *flag == name));
                self.words.push(arg);
            }
        }
        self.words.extend(args);
        let TrailingFlags { validate, write } = TrailingFlags::try_parse_from(own)?;
        self.validate.validate = validate.validate.or(self.validate.validate);
        self.write.dry_run = write.dry_run.or(self.write.dry_run);
        self.write.print.output = write.print.output.or(self.write.print.output.take());
        Ok(ignored)
    }
}

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// TYPE NAME… or TYPE/NAME…; with --selector or --all, TYPE or TYPE,TYPE.
    #[arg(value_name = "TYPE/NAME", required_unless_present_any = ["filename", "subscription"])]
    pub(crate) targets: Vec<String>,
    /// A file, a directory, or - for standard input. Can be repeated.
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["targets", "all", "all_namespaces"])]
    pub(crate) filename: Vec<String>,
    #[command(flatten)]
    pub(crate) tree: RecursiveArgs,
    #[command(flatten)]
    pub(crate) selection: SelectionArgs,
    /// Delete this Subscription first and wait until it is gone; undoes `apply --subscription`. Objects that were dropped
    /// from the files go too. Those that another Subscription uses are kept.
    #[arg(
        long,
        value_name = "[NAMESPACE/]NAME",
        conflicts_with_all = ["targets", "selector", "all", "all_namespaces"]
    )]
    pub(crate) subscription: Option<SubscriptionName>,
    /// What becomes of a deleted Subscription's objects and Helm releases in the member clusters.
    #[arg(long, value_enum, default_value = "background", value_name = "HOW")]
    pub(crate) cascade: CascadeArg,
    #[command(flatten)]
    pub(crate) yes: YesArgs,
    /// Wait until the objects are gone, and report what blocks each one.
    #[arg(long, action = ArgAction::Set, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    pub(crate) wait: bool,
    /// Fail if the objects are not gone after this long; their deletion continues. 0 waits indefinitely.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = timeout)]
    pub(crate) timeout: Duration,
    /// Treat an object that does not exist as deleted.
    #[arg(long)]
    pub(crate) ignore_not_found: bool,
    /// Print only TYPE/NAME of each deleted object.
    #[arg(short, long, value_name = "FORMAT", value_parser = ["name"])]
    pub(crate) output: Option<String>,
    /// Preview the deletion without deleting anything.
    #[arg(long, value_enum, default_value = "none", value_name = "HOW")]
    pub(crate) dry_run: DryRunArg,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

/// Parses a timeout. Zero means no limit, as with kubectl.
pub(super) fn timeout(text: &str) -> Result<Duration, jiff::Error> {
    let limit: SignedDuration = if text == "0" {
        SignedDuration::ZERO
    } else {
        text.parse()?
    };
    if limit.is_zero() {
        Ok(Duration::MAX)
    } else {
        limit.try_into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, ClientCommand, Command};

    #[test]
    fn create_finds_its_flags_among_kubectls_arguments() {
        for (line, dry_run, output, rest) in [
            (
                "cm x --dry-run=client -o yaml",
                DryRunMode::Client,
                Some(Format::Yaml),
                "cm x",
            ),
            (
                "cm --dry-run x -ojson",
                DryRunMode::Client,
                Some(Format::Json),
                "cm x",
            ),
            (
                "cm x --dry-run server --output=name -n a",
                DryRunMode::Server,
                Some(Format::Name),
                "cm x -n a",
            ),
            (
                "cm x --dry_run=server --validate=false",
                DryRunMode::Server,
                None,
                "cm x",
            ),
            (
                "--dry-run=server -o=yaml cm x",
                DryRunMode::Server,
                Some(Format::Yaml),
                "cm x",
            ),
            (
                "job x -- tool --dry-run -o yaml",
                DryRunMode::No,
                None,
                "job x -- tool --dry-run -o yaml",
            ),
        ] {
            let cli = Cli::parse_from(["tombolo", "create"].into_iter().chain(line.split(' ')));
            let Command::Client(ClientCommand::Create(mut args)) = cli.command else {
                panic!("{line}");
            };
            args.take_trailing_flags().expect(line);
            assert_eq!(
                WriteOptions::from(&args.write),
                WriteOptions { dry_run, output },
                "{line}"
            );
            assert_eq!(args.words.join(" "), rest);
        }
    }
}
