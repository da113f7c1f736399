//! Maps the parsed command line to calls of the library crates.

use std::io::Write;
use std::time::Duration;

use application::metadata::{ExistingValues, MetadataChanges, MetadataField};
use application::plan::{Intent, PlanOptions};
use application::rollout::RolloutOperation;
use cli::{DeleteFlags, DeliveredObjects, Follow, GetOptions, ImportFiles, JoinOptions, KubectlArgs, Source};
use clock::Env;
use fleet_api::install::{GroupResources, MemberOptions};
use fleet_client::resolve::{SelectBy, Selection, Target};
use fleet_client::{Hub, HubLocation, Namespaces};
use jiff::SignedDuration;
use standalone::UpConfig;
use tombolo_node::conversion;
use tombolo_node::process::{self, shutdown_on_signal};

use crate::args::{
    ClientCommand, Command, CreateArgs, DeleteArgs, ExplainArgs, FileArgs, HubArgs, ImportAction, ImportArgs,
    JoinArgs, LeaveArgs, LogsArgs, MemberArgs, MetadataArgs, PlanArgs, RoleCommand, RoleName, RolloutAction,
    RolloutArgs, UpArgs,
};
use crate::output::{CommandOutput, OnWriteError};
use crate::{products, recovery, roles, status};

/// An error with its exit code.
pub(crate) struct Failure {
    /// `None` if there is nothing more to print.
    pub(crate) error: Option<anyhow::Error>,
    pub(crate) code: u8,
}

impl Failure {
    /// Creates the failure for an invalid command line.
    pub(crate) fn usage(error: anyhow::Error) -> Self {
        Self {
            error: Some(error),
            code: 2,
        }
    }

    /// Sets exit code 2, for commands whose code 1 reports a finding such as differences.
    pub(crate) fn with_code_2(self) -> Self {
        Self { code: 2, ..self }
    }
}

impl From<fleet_client::Error> for Failure {
    fn from(error: fleet_client::Error) -> Self {
        cli::Error::from(error).into()
    }
}

impl From<cli::Error> for Failure {
    fn from(error: cli::Error) -> Self {
        let code = if matches!(error, cli::Error::Usage(_)) {
            2
        } else {
            1
        };
        Self {
            error: Some(error.into()),
            code,
        }
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self {
            error: Some(error),
            code: 1,
        }
    }
}

impl From<process::Failure> for Failure {
    fn from(failure: process::Failure) -> Self {
        match failure {
            process::Failure::Usage(error) => Self::usage(error),
            process::Failure::Failed(error) => error.into(),
        }
    }
}

impl From<standalone::Error> for Failure {
    fn from(error: standalone::Error) -> Self {
        Self {
            error: Some(error.into()),
            code: 1,
        }
    }
}

pub(crate) fn run(command: Command) -> Result<(), Failure> {
    let workers = std::thread::available_parallelism().map_or(2, |count| count.get().max(2));
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(workers).enable_all();
    // A worker hands off the I/O and timer driver before it starts a long-running task.
    #[cfg(tokio_unstable)]
    builder.enable_eager_driver_handoff();
    let runtime = builder.build().map_err(anyhow::Error::from)?;
    runtime.block_on(dispatch(command))
}

async fn dispatch(command: Command) -> Result<(), Failure> {
    match command {
        Command::Up(args) => {
            // The hub keeps running if its output is closed.
            let mut out = CommandOutput::new(std::io::stdout(), OnWriteError::Continue);
            let console = crate::console::serve_for_up(&args).await?;
            let (mut sources, demo) = (args.sources.clone(), standalone::demo_repository(&args.data_dir));
            sources.console = crate::args::Serving::from(&args.console).url;
            let mut config = up_config(*args).map_err(Failure::usage)?;
            config.extensions = roles::extensions(&sources, &config.helm, Some(demo)).await?;
            config.console = console;
            let tls = config.settings.tls.clone();
            let running = standalone::up(config, Env::system(), shutdown_on_signal()?, &mut out);
            let result = tombolo_node::tls::report_during(&tls, None, running).await;
            out.finish(result.map_err(Failure::from))
        }
        Command::Console(args) => {
            let mut out = CommandOutput::new(std::io::stdout(), OnWriteError::Fail);
            let outcome = crate::console::run(args, &mut out).await;
            out.finish(outcome)
        }
        Command::UpgradeStaticPod(args) => {
            let upgrade = args.upgrade().map_err(Failure::usage)?;
            Ok(upgrade
                .run(&shutdown_on_signal()?)
                .await
                .map_err(anyhow::Error::from)?)
        }
        Command::UpgradeAgent(args) => Ok(crate::agent_upgrade::run_in_member(args).await?),
        Command::SimulateEdgex(args) => Ok(crate::edgex::run(args, shutdown_on_signal()?).await?),
        Command::Client(command) => {
            let mut out = CommandOutput::new(std::io::stdout(), on_write_error(&command));
            let outcome = run_client_command(command, &mut out).await;
            out.finish(outcome)
        }
        Command::Role(command) => {
            let shutdown = shutdown_on_signal()?;
            match command {
                RoleCommand::Hub(args) => roles::hub(args, shutdown).await,
                RoleCommand::Scheduler(args) => roles::scheduler(args, shutdown).await,
                RoleCommand::Controllers(args) => roles::controllers(*args, shutdown).await,
                RoleCommand::Pools(args) => crate::pools::run(*args, shutdown).await,
                RoleCommand::Iot(args) => Ok(tombolo_node::iot::run(*args, shutdown).await?),
                RoleCommand::Search(args) => roles::search(*args, shutdown).await,
                RoleCommand::Agent(args) => Ok(tombolo_node::agent::run(*args, shutdown).await?),
                RoleCommand::Raven(args) => Ok(tombolo_node::raven::run(*args, shutdown).await?),
                RoleCommand::Edge(args) => Ok(tombolo_node::edge::run(*args, shutdown).await?),
            }
        }
    }
}

/// Returns what a command does when its output can no longer be written.
fn on_write_error(command: &ClientCommand) -> OnWriteError {
    match command {
        ClientCommand::Get(_)
        | ClientCommand::ApiResources(_)
        | ClientCommand::Version(_)
        | ClientCommand::Completion(_)
        | ClientCommand::Explain(_)
        | ClientCommand::Render(_)
        | ClientCommand::Kubeconfig(_)
        | ClientCommand::Install(_)
        | ClientCommand::Find(_)
        | ClientCommand::Crds(_) => OnWriteError::Stop,
        ClientCommand::Rollout(args) if args.action == RolloutAction::Status => OnWriteError::Stop,
        ClientCommand::Clusters(args) if args.command.is_none() => OnWriteError::Stop,
        ClientCommand::Logs(args) if args.has_subscription() => OnWriteError::Stop,
        ClientCommand::Status(args) if args.watch => OnWriteError::Stop,
        ClientCommand::Join(args) if args.print_rights => OnWriteError::Stop,
        ClientCommand::Join(args) if args.node.host.edge => OnWriteError::Continue,
        ClientCommand::Join(_) => OnWriteError::Fail,
        ClientCommand::Diff(_) | ClientCommand::Plan(_) | ClientCommand::Status(_) => {
            OnWriteError::ContinueReservingCode1
        }
        ClientCommand::Apply(_)
        | ClientCommand::Create(_)
        | ClientCommand::Edit(_)
        | ClientCommand::Delete(_)
        | ClientCommand::Scale(_)
        | ClientCommand::Label(_)
        | ClientCommand::Annotate(_)
        | ClientCommand::Exec(_)
        | ClientCommand::Logs(_)
        | ClientCommand::PortForward(_)
        | ClientCommand::Rollout(_)
        | ClientCommand::Sync(_)
        | ClientCommand::Source(_)
        | ClientCommand::Clusters(_)
        | ClientCommand::Leave(_)
        | ClientCommand::Import(_)
        | ClientCommand::Backup(_)
        | ClientCommand::Recovery(_)
        | ClientCommand::Restore(_) => OnWriteError::Continue,
    }
}

/// Connects to the hub for a command that has no namespace flags.
pub(crate) async fn hub(args: &HubArgs) -> Result<Hub, Failure> {
    hub_in(args, Namespaces::FromContext).await
}

pub(crate) async fn hub_in(args: &HubArgs, namespaces: impl Into<Namespaces>) -> Result<Hub, Failure> {
    Ok(Hub::connect(&HubLocation::from(args), namespaces.into())
        .await?
        .with_warnings(warn))
}

fn warn(text: &str) {
    // A closed standard error cannot be reported anywhere.
    let _ignored = writeln!(std::io::stderr(), "Warning: {text}");
}

async fn run_client_command(command: ClientCommand, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    match command {
        ClientCommand::Apply(args) => {
            let (mut hub, mut sources) = files(&args.files).await?;
            let mut options = args.options(&sources);
            hub.qualify(options.subscribe.as_mut().map(|it| &mut it.name))
                .await?;
            let subscription = options.subscribe.as_ref().map(|it| &it.name);
            sources.extend(args.source.sources(&mut hub, subscription).await?);
            cli::apply(&hub, &sources, &options, out).await?;
        }
        ClientCommand::Create(args) => create(args, out).await?,
        ClientCommand::Edit(args) => {
            let selection = Selection::parse(&args.targets, SelectBy::ObjectRef, "edit")?;
            let hub = hub_in(&args.hub, &args.namespace).await?;
            let hub = args
                .application
                .connect(hub.with_validation((&args.validate).into()))
                .await?;
            cli::edit(&hub, &selection, args.editor(), out).await?;
        }
        ClientCommand::Diff(args) => {
            let (hub, sources) = files(&args.files).await.map_err(Failure::with_code_2)?;
            let hub = args
                .application
                .connect(hub)
                .await
                .map_err(|it| Failure::from(it).with_code_2())?;
            diff_exit_code(cli::diff(&hub, &sources, out).await)?;
        }
        ClientCommand::Get(args) => {
            let targets = Target::parse(&args.targets)?;
            let hub = args
                .application
                .connect(hub_in(&args.hub, &args.namespaces).await?)
                .await?;
            let options = GetOptions {
                selector: args.selector,
                format: args.output.output,
                watch: args.watch,
                show_labels: args.show_labels,
            };
            cli::get(&hub, &targets, &options, out).await?;
        }
        ClientCommand::Delete(args) => delete(args, out).await?,
        ClientCommand::Scale(args) => {
            let selection = Selection::parse(&args.targets, SelectBy::from(&args.selection), "scale")?;
            let hub = args
                .application
                .connect(hub_in(&args.hub, &args.selection.namespaces).await?)
                .await?;
            cli::scale(&hub, &selection, args.replicas, args.print.output.as_ref(), out).await?;
        }
        ClientCommand::Label(args) => edit_metadata(&args, "label", MetadataField::Labels, out).await?,
        ClientCommand::Annotate(args) => {
            edit_metadata(&args, "annotate", MetadataField::Annotations, out).await?
        }
        ClientCommand::ApiResources(args) => cli::api_resources(&hub(&args).await?, out).await?,
        ClientCommand::Status(args) => status::status(args, out).await?,
        ClientCommand::Clusters(args) => status::clusters(args, out).await?,
        ClientCommand::Completion(args) => out.write_all(&args.shell.script()).map_err(cli::Error::from)?,
        ClientCommand::Explain(args) => explain(args, out).await?,
        ClientCommand::Plan(args) => plan(args, out).await?,
        ClientCommand::Render(args) => {
            let hub = hub_in(&args.hub, &args.namespace).await?;
            cli::render(&hub, &args.name, &args.cluster, out).await?;
        }
        ClientCommand::Sync(args) => {
            let hub = hub_in(&args.hub, &args.namespace).await?;
            cli::sync(&hub, &args.name, args.additions(), Env::system().now(), out).await?;
        }
        ClientCommand::Source(command) => crate::sources::run(command, out).await?,
        ClientCommand::Rollout(args) => rollout(args, out).await?,
        ClientCommand::Kubeconfig(args) => products::kubeconfig(args, out).await?,
        ClientCommand::Find(args) => products::find(args, out).await?,
        ClientCommand::Exec(args) => run_in_member("exec", args).await?,
        ClientCommand::Logs(args) => logs(args, out).await?,
        ClientCommand::PortForward(args) => run_in_member("port-forward", args).await?,
        ClientCommand::Version(args) => {
            cli::version(&hub(&args).await?, env!("CARGO_PKG_VERSION"), out).await?;
        }
        ClientCommand::Join(args) if args.node.host.edge => conversion::join(&args.node, out).await?,
        ClientCommand::Leave(args) if args.node.host.edge => conversion::leave(&args.node, out).await?,
        ClientCommand::Join(args) => join(args, out).await?,
        ClientCommand::Leave(args) => leave(args, out).await?,
        ClientCommand::Recovery(command) => recovery::recover(command, out).await?,
        ClientCommand::Backup(args) => recovery::backup(args, out).await?,
        ClientCommand::Restore(args) => recovery::restore(args, out).await?,
        ClientCommand::Import(args) => import_test(&args, out)?,
        ClientCommand::Install(args) => products::install(args, out).await?,
        ClientCommand::Crds(args) => products::crds(&args, out)?,
    }
    Ok(())
}

async fn create(mut args: CreateArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    let ignored = args.take_trailing_flags().map_err(|error| {
        let text = error.to_string();
        Failure::usage(anyhow::anyhow!(
            "{}",
            text.trim_start_matches("error: ").trim_end()
        ))
    })?;
    for flag in ignored {
        warn(&format!(
            "{flag} has no effect: kubectl only generates the object"
        ));
    }
    let mut sources = args.tree.sources(&args.filename);
    if !args.words.is_empty() {
        sources.push(Source::Generated {
            kubectl: args.kubectl.kubectl,
            args: KubectlArgs::parse("create", args.words)?,
        });
    }
    let hub = hub_in(&args.hub, &args.namespace).await?;
    let hub = hub.with_validation((&args.validate).into());
    let hub = hub.with_selector(args.selector.as_deref())?;
    Ok(cli::create(&hub, &sources, &(&args.write).into(), out).await?)
}

async fn delete(mut args: DeleteArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    let sources = args.tree.sources(&args.filename);
    let selection = if args.targets.is_empty() {
        Selection::default()
    } else {
        Selection::parse(&args.targets, SelectBy::from(&args.selection), "delete")?
    };
    let hub = hub_in(&args.hub, &args.selection.namespaces).await?;
    let hub = hub.with_selector(args.selection.selector.as_deref())?;
    hub.qualify(args.subscription.as_mut()).await?;
    let flags = DeleteFlags {
        names_only: args.output.is_some(),
        ignore_not_found: args.ignore_not_found,
        dry_run: args.dry_run.into(),
        wait: args.wait.then_some(args.timeout),
        cascade: args.cascade.into(),
        confirm: args.yes.confirm(&sources),
        subscription: args.subscription,
    };
    Ok(cli::delete(&hub, &sources, &selection, &flags, out).await?)
}

async fn explain(args: ExplainArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    let config = roles::placement_config(args.scheduler_config.as_deref()).map_err(Failure::usage)?;
    let hub = hub_in(&args.hub, &args.namespace).await?;
    let now = Env::system().now();
    Ok(cli::explain(&hub, &args.name, &config, now, &args.output.output, out).await?)
}

async fn rollout(args: RolloutArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    let watch = args.watch || args.timeout.is_some();
    if watch && args.action != RolloutAction::Status {
        return Err(Failure::usage(anyhow::anyhow!(
            "--watch and --timeout work only with `rollout status`"
        )));
    }
    if args.to_revision.is_some() && args.action != RolloutAction::Undo {
        return Err(Failure::usage(anyhow::anyhow!(
            "--to-revision is only for `rollout undo`"
        )));
    }
    if args.approved_version.is_some() && args.action != RolloutAction::Approve {
        return Err(Failure::usage(anyhow::anyhow!(
            "--version is only for `rollout approve`"
        )));
    }
    let prints = matches!(args.action, RolloutAction::Status | RolloutAction::History);
    if args.output.output != cli::Format::Table && !prints {
        warn("--output has no effect: only `rollout status` and `rollout history` take it");
    }
    let hub = hub_in(&args.hub, &args.namespace).await?;
    let operation = match args.action {
        RolloutAction::Status => {
            let follow = if watch { Follow::UntilDone } else { Follow::Once };
            let status = cli::rollout_status(&hub, &args.name, follow, &args.output.output, out);
            let limit = args.timeout.unwrap_or(Duration::MAX);
            let timed_out = |_| {
                anyhow::anyhow!(
                    "rollout {:?} has not finished after {limit:?} (--timeout)",
                    args.name
                )
            };
            return Ok(tokio::time::timeout(limit, status).await.map_err(timed_out)??);
        }
        RolloutAction::Approve => {
            return Ok(cli::rollout_approve(
                &hub,
                &args.name,
                args.approved_version.as_deref(),
                args.yes.confirm(&[]),
                out,
            )
            .await?);
        }
        RolloutAction::Pause => RolloutOperation::Pause,
        RolloutAction::Resume => RolloutOperation::Resume,
        RolloutAction::Undo => RolloutOperation::Undo(args.to_revision),
        RolloutAction::History => {
            let (format, now) = (&args.output.output, Env::system().now());
            return Ok(cli::rollout_history(&hub, &args.name, format, now, out).await?);
        }
        RolloutAction::Retry => RolloutOperation::Retry,
    };
    Ok(cli::rollout_action(&hub, &args.name, operation, args.yes.confirm(&[]), out).await?)
}

async fn leave(args: LeaveArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    let member = HubLocation {
        kubeconfig: args.child_kubeconfig,
        ..HubLocation::default()
    };
    let member = Hub::connect(&member, Namespaces::FromContext)
        .await?
        .with_warnings(warn)
        .client;
    let delivered = if args.keep_objects {
        DeliveredObjects::Keep
    } else {
        DeliveredObjects::Remove
    };
    let (hub, confirm) = (hub(&args.hub).await?, args.yes.confirm(&[]));
    Ok(cli::leave(&hub, &member, delivered, args.helm_binary, confirm, out).await?)
}

/// Runs kubectl, and exits with its code.
async fn logs(args: LogsArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    if args.has_subscription() {
        let options = args.options().map_err(cli::Error::Usage)?;
        return Ok(cli::logs(&hub(&args.hub).await?, options, out).await?);
    }
    let missing = || cli::Error::Usage("name a --cluster before the pod, or a --subscription".to_owned());
    let args = MemberArgs {
        cluster: args.cluster.ok_or_else(missing)?,
        kubectl: args.kubectl,
        hub: args.hub,
        words: args.words,
    };
    run_in_member("logs", args).await
}

async fn run_in_member(verb: &str, args: MemberArgs) -> Result<(), Failure> {
    let kubectl_args = KubectlArgs::parse(verb, args.words)?;
    // Survive Ctrl-C, which ends kubectl, so that its temporary kubeconfig is deleted.
    let _signal_guard = shutdown_on_signal()?;
    let hub = hub(&args.hub).await?;
    match cli::run_in_member(&hub, &args.cluster, &args.kubectl.kubectl, verb, &kubectl_args).await? {
        0 => Ok(()),
        code => Err(Failure { error: None, code }),
    }
}

async fn plan(args: PlanArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    let helm = helm::Helm::new(helm::Options::default());
    let mut options = PlanOptions {
        shared: std::sync::Arc::default(),
        helm: Some(helm.clone()),
        placement: roles::placement_config(args.scheduler_config.as_deref()).map_err(Failure::usage)?,
        custom_kinds: args.replica_path,
        siblings: Vec::new(),
        now: Some(Env::system().now()),
        subscribe: args
            .subscription
            .map(|name| application::subscription::SubscriptionArgs {
                source_metadata: None,
                name,
                depends_on: args.depends_on,
                to: args
                    .to
                    .or(args.to_all.then(application::subscription::ClusterSelector::all)),
            }),
    };
    let intent = if args.delete {
        Intent::Delete
    } else {
        Intent::Apply
    };
    let mut hub = hub_in(&args.hub, &args.namespace)
        .await
        .map_err(Failure::with_code_2)?
        .with_validation((&args.validate).into());
    let plan = async {
        hub.qualify(options.subscribe.as_mut().map(|it| &mut it.name))
            .await?;
        let mut sources = args.tree.sources(&args.filename);
        let subscription = options.subscribe.as_ref().map(|it| &it.name);
        if let ([Source::Path(directory) | Source::Tree(directory)], Some(name), Intent::Apply) =
            (&sources[..], subscription, intent)
            && directory.is_dir()
            && let Some(source) = cli::sources::of_subscription(&hub, name).await?
        {
            let clusters = application::source::list_clusters(&hub, &source).await?;
            let age_file = std::env::var_os("SOPS_AGE_KEY_FILE").map(Into::into);
            let context = gitops::checkout_context(&hub, &source, &helm, clusters, age_file)
                .await
                .map_err(cli::Error::Failed)?;
            let view = fleet_api::sources::Source::view(&source);
            if view.is_root() || view.root().is_some() {
                return cli::roots::plan_checkout(
                    &hub,
                    &source,
                    (directory, &context),
                    options,
                    &args.output,
                    out,
                )
                .await;
            }
            let read = gitops::render_checkout(&source, directory, &context)
                .await
                .map_err(cli::Error::from)?;
            options.siblings = gitops::siblings(&hub, &source, directory, &helm).await?;
            return cli::plan_source(&hub, &source, read, options, &args.output, out).await;
        }
        sources.extend(args.source.sources(&mut hub, subscription).await?);
        cli::plan(&hub, &sources, intent, &options, &args.output, out).await
    };
    diff_exit_code(plan.await)
}

/// Maps a result to the exit codes of `kubectl diff`: 1 for differences, and above 1 for a failure.
fn diff_exit_code(outcome: Result<(), cli::Error>) -> Result<(), Failure> {
    outcome.map_err(|error| {
        if matches!(error, cli::Error::Differs) {
            Failure { error: None, code: 1 }
        } else {
            Failure {
                error: Some(error.into()),
                code: 2,
            }
        }
    })
}

fn up_config(mut args: UpArgs) -> anyhow::Result<UpConfig> {
    let feature_gates = args.take_fleet_gates()?;
    let settings = standalone::Settings::from(args.plane);
    if let Some(problem) = settings.tls.problems().first() {
        anyhow::bail!("{problem}");
    }
    Ok(UpConfig {
        feature_gates,
        placement: roles::placement_config(args.scheduler_config.as_deref())?,
        search: args.search.config()?,
        helm: args.helm.on_hub(&args.sources.credential_helper),
        retain_data: args.delivery.retain_data.or(args.demo.then(|| "7d".to_owned())),
        data_dir: args.data_dir,
        listen: args.listen,
        members: args.members.unwrap_or(if args.demo { 3 } else { 0 }),
        demo: args.demo,
        exit_when_ready: args.exit_when_ready,
        rotate_ca: args.rotate_ca,
        rotate_token_key: args.rotate_service_account_key,
        without: args.without.into_iter().filter_map(RoleName::role).collect(),
        backups: args.backups.schedule(),
        console: None,
        extensions: Vec::new(),
        settings,
    })
}

fn import_test(args: &ImportArgs, out: &mut dyn Write) -> Result<(), cli::Error> {
    let files = ImportFiles {
        policies: sources(&args.filename),
        sources: sources(&args.source),
        references: sources(&args.reference),
    };
    let options = import::ExplainOptions {
        show_credentials: args.show_credentials,
        config: import::Config {
            allow_unsafe_kubeconfigs: args.allow_unsafe_kubeconfigs,
            ..import::Config::default()
        },
        now: Env::system().now(),
    };
    match args.action {
        ImportAction::Test => cli::import_test(&files, options, out),
    }
}

fn sources(names: &[String]) -> Vec<Source> {
    names.iter().map(|name| name.as_str().into()).collect()
}

async fn files(args: &FileArgs) -> Result<(Hub, Vec<Source>), Failure> {
    let hub = hub_in(&args.hub, &args.namespace).await?;
    let hub = hub.with_selector(args.selector.as_deref())?;
    Ok((
        hub.with_validation((&args.validate).into()),
        args.tree.sources(&args.filename),
    ))
}

/// Runs `label` or `annotate`. Arguments with `=` or a final `-` are changes, and the others name objects.
async fn edit_metadata(
    args: &MetadataArgs,
    verb: &str,
    field: MetadataField,
    out: &mut (dyn Write + Send),
) -> Result<(), Failure> {
    let is_change = |arg: &String| arg.contains('=') || arg.ends_with('-');
    let (pairs, names): (Vec<String>, Vec<String>) = args.words.iter().cloned().partition(is_change);
    let selection = Selection::parse(&names, SelectBy::from(&args.selection), verb)?;
    let changes = MetadataChanges::parse(&pairs).map_err(cli::Error::from)?;
    let hub = args
        .application
        .connect(hub_in(&args.hub, &args.selection.namespaces).await?)
        .await?;
    let existing = if args.overwrite {
        ExistingValues::Replace
    } else {
        ExistingValues::Keep
    };
    let output = args.print.output.as_ref();
    Ok(cli::edit_metadata(&hub, &selection, &changes, existing, field, output, out).await?)
}

async fn join(args: JoinArgs, out: &mut (dyn Write + Send)) -> Result<(), Failure> {
    let mut allow = GroupResources::defaults();
    for arg in &args.allow {
        let (group, resource) = arg.split_once('/').unwrap_or(("", arg));
        allow.push(GroupResources {
            group: group.to_owned(),
            resources: vec![resource.to_owned()],
        });
    }
    let feature_gates = args.feature_gates.as_deref();
    let gates = agent::Gates::parse(feature_gates.unwrap_or_default()).map_err(anyhow::Error::from)?;
    allow.extend(gates.multi_cluster_service.then(fleet_api::mcs::export_resources));
    let permissions = MemberOptions {
        allow,
        allow_all: args.allow_all,
        team_roles: args.teams.then_some(args.team_role),
    };
    let (false, Some(name), Some(hub_url)) = (args.print_rights, args.name, args.parent_url) else {
        return Ok(cli::print_rbac(&permissions, out)?);
    };
    let hub = hub(&args.hub).await?;
    let options = JoinOptions {
        name,
        hub_url,
        hub_ca: args.parent_ca.map(String::into_bytes),
        image: args.image,
        token_lifetime: SignedDuration::from_hours(24),
        skip_checks: args.skip_checks,
    };
    let render = |token: &str, ca: Option<&str>| {
        let agent = manifests::Agent {
            image: options.image.as_deref().unwrap_or("tombolo:latest"),
            name: &options.name,
            hub_url: options.hub_url.as_str(),
            token,
            ca,
            labels: &args.label,
            is_metered: args.metered,
            feature_gates,
            has_export_crd: gates.multi_cluster_service,
            permissions: &permissions,
            workloads: &(&args.workloads).into(),
        };
        if args.helm_values {
            vec![agent.helm_values()]
        } else {
            agent.objects()
        }
    };
    Ok(cli::join(&hub, &Env::system(), &options, render, out).await?)
}
