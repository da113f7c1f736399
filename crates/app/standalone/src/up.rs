//! The `up` command: a whole fleet's control plane in one process.

use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clock::Env;
use fleet_api::clusters::{ClusterRegistrationRequest, REGISTRATION_REQUESTS, is_removed};
use fleet_api::kubernetes::SECRETS;
use fleet_api::names::{BOOTSTRAP_GROUP, CONTROLLERS, HUB_STATE_PATH, SCHEDULER};
use fleet_api::secret;
use k8s_client::{Client, DeleteOptions, ListOptions};
use kube_http::pki::{Pki, Step};
use runtime::{CancellationToken, Supervisor};
use serde_json::json;
use tokio::time::Instant;

use crate::backup_schedule::{self, BackupSchedule};
use crate::demo::{self, Watcher, format_duration};
use crate::demo_edge::{self, EdgeDemo};
use crate::hub_roles::Role;
use crate::member::{MemberConfig, start_member};
use crate::search::{self, SearchConfig};
use crate::{
    ControlPlane, DataDir, Error, HttpsHub, Settings, backup, data_dir, demo_source, hub_roles, plane, pools,
    release,
};

/// How long the roles may take to stop and release their Leases.
const ROLES_DEADLINE: Duration = Duration::from_secs(4);
/// How long the control planes may take to stop after the roles.
const PLANES_DEADLINE: Duration = Duration::from_secs(5);
/// How long `--exit-when-ready` waits.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the demo waits for search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of nodes of a simulated member.
const MEMBER_NODES: usize = 3;
/// Marks the bootstrap token of the simulated members.
const MEMBERS_TOKEN_LABEL: &str = "tombolo.io/bootstrap-token";

/// The configuration of `up`.
#[derive(Debug, Clone)]
pub struct UpConfig {
    pub data_dir: PathBuf,
    /// Where to listen.
    pub listen: SocketAddr,
    /// The number of simulated members.
    pub members: usize,
    /// Whether the sample application is deployed.
    pub demo: bool,
    /// Whether to exit once everything is ready.
    pub exit_when_ready: bool,
    /// Whether to first advance the rotation of the hub's CA by one step.
    pub rotate_ca: bool,
    /// Whether a new key signs ServiceAccount tokens from now on.
    pub rotate_token_key: bool,
    /// The roles that do not run in this process.
    pub without: Vec<Role>,
    /// The `--feature-gates` of the fleet's roles, including the simulated members' agents.
    pub feature_gates: String,
    /// The scheduler's profiles.
    pub placement: scheduler::PlacementConfig,
    /// The settings of the hub's control plane.
    pub settings: Settings,
    /// The Helm binary of the controllers and of the simulated members.
    pub helm: helm::Helm,
    /// See [`controllers::Config::retain_data`].
    pub retain_data: Option<String>,
    /// The controllers of Sources and of the fleet's metrics.
    pub extensions: Vec<std::sync::Arc<dyn controllers::Extension>>,
    pub search: SearchConfig,
    pub backups: Option<BackupSchedule>,
    /// The console, which the caller serves.
    pub console: Option<ConsoleAccess>,
}

/// The file in the data directory with which `tombolo console` gets a login.
pub const CONSOLE_FILE: &str = "console.json";

/// How users log in to the console of an `up`.
#[derive(Clone)]
pub struct ConsoleAccess {
    /// The content of [`CONSOLE_FILE`].
    pub file: String,
    /// Creates a URL with a one-time login. `None` if the output must not hold one.
    pub login: Option<Arc<dyn Fn() -> String + Send + Sync>>,
}

impl std::fmt::Debug for ConsoleAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConsoleAccess").finish_non_exhaustive()
    }
}

/// Runs until the token is cancelled or, with `exit_when_ready`, until everything is ready.
///
/// # Errors
/// Returns the [`Error`] of the component that fails.
pub async fn up(
    config: UpConfig,
    env: Env,
    shutdown: CancellationToken,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let dir = DataDir::lock(&config.data_dir)?;
    let keys = dir.root().join(plane::PKI_DIR);
    if let Some(release) = release::newer(&keys)? {
        let path = config.data_dir;
        return Err(Error::NewerRelease { path, release });
    }
    release::record(&keys)?;
    // The roles stop first, while the control planes can still accept the release of their Leases.
    let mut tasks = Tasks {
        roles: Supervisor::new(shutdown.clone()),
        planes: Supervisor::new(CancellationToken::new()),
    };
    let outcome = tokio::select! {
        biased;
        () = shutdown.cancelled() => Ok(()),
        outcome = start(&config, &dir, &env, &mut tasks, out) => outcome,
    };
    if outcome.is_err() || config.exit_when_ready {
        shutdown.cancel();
    }
    let stopped = tasks.run(shutdown).await;
    outcome?;
    stopped
}

/// The running roles, and the control planes that they depend on.
struct Tasks {
    roles: Supervisor,
    planes: Supervisor,
}

impl Tasks {
    /// Waits for `shutdown` or a failure, then stops the roles, then the control planes.
    async fn run(self, shutdown: CancellationToken) -> Result<(), Error> {
        let stop_planes = self.planes.shutdown().clone();
        let roles = async {
            let result = self.roles.run(ROLES_DEADLINE).await;
            stop_planes.cancel();
            result
        };
        let planes = async {
            let result = self.planes.run(PLANES_DEADLINE).await;
            shutdown.cancel();
            result
        };
        let (roles, planes) = tokio::join!(roles, planes);
        roles?;
        Ok(planes?)
    }
}

async fn start(
    config: &UpConfig,
    dir: &DataDir,
    env: &Env,
    tasks: &mut Tasks,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let started = Instant::now();
    let mut print_line = |line: String| writeln!(out, "{line}").map_err(Error::Output);
    rotate_keys(config, env, &mut print_line)?;
    let hub_plane = ControlPlane::start(
        "tombolo",
        dir.root(),
        config.listen,
        env,
        None,
        &config.settings,
        &mut tasks.planes,
    )
    .await?;
    print_line(format!(
        "{:>8}  control plane ready at {}",
        format_duration(started.elapsed()),
        hub_plane.url
    ))?;
    backup::serve(&hub_plane);

    let admin = hub_plane.admin_client();
    let members_ready = CancellationToken::new();
    let (counts, hub) = start_roles(config, &hub_plane, dir, env, &members_ready, &mut tasks.roles).await?;
    write_console_file(config, dir);
    // Written only now, so that everything is ready for whoever finds the kubeconfig.
    publish_kubeconfigs(dir, &hub_plane, &mut tasks.roles)?;
    let (created, changed) = (counts.created, counts.changed);
    print_line(format!(
        "{:>8}  {} running ({created} objects created, {changed} updated)",
        format_duration(started.elapsed()),
        describe_roles(&config.without)
    ))?;
    if config.members == 0 {
        delete_bootstrap_token(&hub_plane.admin_client()).await;
        members_ready.cancel();
        console_line(config).map(&mut print_line).transpose()?;
        return print_line(format!("kubeconfig: {}", dir.kubeconfig().display()));
    }
    // Printed before the members start, since there may be a thousand to wait for.
    console_line(config).map(&mut print_line).transpose()?;
    let (mut names, edge) = start_members(config, &hub_plane, dir, env, tasks).await?;
    print_line(format!(
        "{:>8}  {} simulated members started",
        format_duration(started.elapsed()),
        names.len()
    ))?;
    let requests = admin
        .list_all(&REGISTRATION_REQUESTS, None, &ListOptions::default())
        .await?;
    let removed = requests.items.iter().filter(|it| is_removed(it));
    let removed: Vec<_> = removed
        .filter_map(|it| ClusterRegistrationRequest::view(it).spec().cluster_name())
        .collect();
    names.retain(|name| !removed.contains(&name.as_str()));
    let mut watcher = Watcher::start(&admin, hub, names.clone()).await;
    let (mut has_sample, mut is_new) = (config.demo, false);
    if config.demo {
        let sample = demo::create_sample(&admin).await?;
        print_line(format!("{:>8}  {sample}", format_duration(started.elapsed())))?;
        if let Some(line) = demo_source::ensure(&admin, config, !sample.was_stored).await? {
            print_line(format!("{:>8}  {line}", format_duration(started.elapsed())))?;
        }
        has_sample = sample.deleted.is_empty();
        is_new = !sample.was_stored
            && !names.is_empty()
            && demo_source::demo_repository(&config.data_dir).exists();
        watcher.set_templates(sample.objects);
    }
    let deadline = config.exit_when_ready.then(|| started + READY_TIMEOUT);
    let not_ready = |missing: Vec<String>| Error::NotReady {
        seconds: READY_TIMEOUT.as_secs(),
        missing: missing.join(", "),
    };
    watcher.wait_for_clusters(deadline).await.map_err(not_ready)?;
    members_ready.cancel();
    print_line(format!(
        "{:>8}  {} clusters, all ready",
        format_duration(started.elapsed()),
        names.len()
    ))?;
    if !config.demo {
        return Ok(());
    }
    let mut step = |line: &str| print_line(format!("{:>8}  {line}", format_duration(started.elapsed())));
    if let Some(edge) = edge {
        step(&edge.summary().await)?;
    }
    if has_sample {
        watcher.wait_for_sample(deadline).await.map_err(not_ready)?;
        step("nginx runs in all of them")?;
    }
    demo_source::approve_first_commit(&admin, is_new).await?;
    let is_searchable = is_searchable(config, &admin, names.len()).await;
    if is_searchable {
        step(&search::sample_query(&admin).await)?;
    }
    if has_sample {
        print_line(String::new())?;
        demo::print_rows(out, &watcher.rows()).map_err(Error::Output)?;
    }
    print_next_steps(out, config, is_searchable).map_err(Error::Output)
}

/// Serves what `tombolo status` cannot learn from objects, since a hub with a full disk may be unable to write any.
fn serve_state(
    plane: &ControlPlane,
    config: &UpConfig,
    env: Env,
    backup_error: tokio::sync::watch::Receiver<Option<String>>,
) {
    let (store, settings, without) = (plane.store.clone(), config.settings.clone(), &config.without);
    let roles = [(Role::Scheduler, SCHEDULER), (Role::Controllers, CONTROLLERS)];
    let external = Vec::from_iter(roles.iter().filter(|it| without.contains(&it.0)).map(|it| it.1));
    let handler = move || {
        kube_http::respond::json(
            http::StatusCode::OK,
            &json!({
                "diskFull": store.stats().read_only, "backupError": *backup_error.borrow(), "externalRoles": external,
                "tlsProblems": settings.tls_problems(env.now()),
            }),
        )
    };
    plane.server.add_path(HUB_STATE_PATH, Arc::new(handler));
}

fn console_line(config: &UpConfig) -> Option<String> {
    Some(match &config.console.as_ref()?.login {
        Some(login) => format!("console: {}", login()),
        None => "console: `tombolo console` prints a login link".to_owned(),
    })
}

/// A failure is only logged, so that the hub starts on a full disk. `tombolo console` then runs its own server.
fn write_console_file(config: &UpConfig, dir: &DataDir) {
    let path = dir.root().join(CONSOLE_FILE);
    std::fs::remove_file(&path).ok();
    if let Some(Err(error)) = config
        .console
        .as_ref()
        .map(|it| data_dir::write_private(&path, &it.file))
    {
        tracing::warn!(path = %path.display(), %error, "cannot write the console's key");
    }
}

/// Starts the simulated members, and returns their names and the edge cluster among them.
async fn start_members(
    config: &UpConfig,
    hub_plane: &ControlPlane,
    dir: &DataDir,
    env: &Env,
    tasks: &mut Tasks,
) -> Result<(Vec<String>, Option<EdgeDemo>), Error> {
    let names: Vec<String> = (1..=config.members)
        .map(|index| format!("member-{index}"))
        .collect();
    let token = bootstrap_token(&hub_plane.admin_client(), env).await?;
    let mut edge = None;
    for name in &names {
        let member = MemberConfig {
            gates: agent::Gates::parse(&config.feature_gates)?,
            helm: config.helm.clone(),
            name: name.clone(),
            nodes: MEMBER_NODES,
            allow_all: config.demo,
            labels: [(demo::LABEL.0.to_owned(), demo::LABEL.1.to_owned())]
                .into_iter()
                .chain(config.demo.then(|| demo_source::stage(name)))
                .collect(),
            token: token.clone(),
            encryption_config: config.settings.encryption_config.clone(),
            event_ttl: config.settings.event_ttl,
        };
        let connector = HttpsHub {
            url: hub_plane.url.clone(),
            ca_pem: Some(hub_plane.ca_pem.clone()),
        };
        let plane = start_member(
            member,
            &dir.member(name),
            connector,
            env,
            &mut tasks.planes,
            &mut tasks.roles,
        )
        .await?;
        if name == demo_edge::MEMBER && !config.without.contains(&Role::Pools) {
            edge = demo_edge::start(&plane, config.demo, env, &mut tasks.roles).await?;
        }
    }
    Ok((names, edge))
}

/// Waits for search to synchronize the members. The wait is bounded, since one may have opted out since the last start.
async fn is_searchable(config: &UpConfig, admin: &Client, members: usize) -> bool {
    let synchronized = search::wait_for_members(admin, members);
    config.searches_members() && tokio::time::timeout(SEARCH_TIMEOUT, synchronized).await.is_ok()
}

impl UpConfig {
    pub(crate) fn searches_members(&self) -> bool {
        !self.without.contains(&Role::Search) && !self.search.skip_members
    }
}

async fn start_roles(
    config: &UpConfig,
    hub_plane: &ControlPlane,
    dir: &DataDir,
    env: &Env,
    members_ready: &CancellationToken,
    roles: &mut Supervisor,
) -> Result<(crate::EnsureCounts, hub::Hub), Error> {
    let has_search = !config.without.contains(&Role::Search);
    let has_pools = !config.without.contains(&Role::Pools);
    let manifests = move || {
        let products = [
            has_search.then(search::manifests),
            has_pools.then(pools::manifests),
        ];
        let products = products.into_iter().flatten().flatten();
        hub_roles::manifests().into_iter().chain(products).collect()
    };
    let backup_error = tokio::sync::watch::Sender::default();
    serve_state(hub_plane, config, env.clone(), backup_error.subscribe());
    let counts = hub_roles::install(&hub_plane.admin_client(), manifests, roles).await?;
    let queues = k8s_client::controller::Metrics::default();
    let metrics = queues.clone();
    hub_plane
        .server
        .metrics()
        .add_scrape_hook(move |text| text.push_str(&metrics.render()));
    let controllers = controllers::Config {
        queue_metrics: queues.clone(),
        profile_server: hub_plane.url.clone(),
        // Concurrent writes share an fsync.
        workers: 40,
        retain_data: config.retain_data.clone(),
        helm: config.helm.clone(),
        admin_namespaces: config.settings.admin_namespaces.clone(),
        extensions: config.extensions.clone(),
        ..controllers::Config::default()
    };
    let hub = hub_roles::start_roles(
        hub_plane,
        env,
        &config.without,
        &config.feature_gates,
        config.placement.clone(),
        controllers,
        roles,
    )?;
    if has_pools {
        pools::start(hub_plane, pools::config(), env, &queues, roles).await?;
        crate::signer::start(hub_plane, env, roles);
    }
    if has_search {
        search::start(
            hub_plane,
            &config.search,
            dir.root(),
            env,
            queues,
            members_ready.clone(),
            roles,
        )
        .await;
    }
    if let Some(schedule) = &config.backups {
        backup_schedule::start(schedule, hub_plane, env, roles, backup_error).await?;
    }
    Ok((counts, hub))
}

/// Rotates the requested keys, and prints the consequences.
fn rotate_keys(
    config: &UpConfig,
    env: &Env,
    mut print_line: impl FnMut(String) -> Result<(), Error>,
) -> Result<(), Error> {
    let keys = || plane::open_keys_offline(&config.data_dir, env);
    if config.rotate_ca {
        print_line(describe_step(Pki::rotate_ca(&keys()?, env)?).to_owned())?;
    }
    if config.rotate_token_key {
        let retired = config
            .data_dir
            .join(plane::PKI_DIR)
            .join(Pki::retire_service_account_key(&keys()?)?);
        print_line(format!(
            "a new key signs service account tokens: tokens of the old key stay valid until a start without {}",
            retired.display()
        ))?;
    }
    Ok(())
}

/// Describes a step of the CA rotation.
fn describe_step(step: Step) -> &'static str {
    match step {
        Step::Announce => {
            "a new CA is announced: it starts signing in 30 days, or at the next start with --rotate-ca"
        }
        Step::Promote => {
            "the new CA is signing: the old one is trusted until 60 days after the announcement, or the next start \
             with --rotate-ca"
        }
        Step::Retire => "the old CA is no longer trusted",
    }
}

/// Lists the roles that run, such as `hub and scheduler`.
fn describe_roles(without: &[Role]) -> String {
    let roles = Role::ALL.iter().filter(|role| !without.contains(*role));
    let mut names: Vec<&str> = roles.map(|role| role.name()).collect();
    let Some(last) = names.pop() else {
        return "hub".to_owned();
    };
    names.insert(0, "hub");
    format!("{} and {last}", names.join(", "))
}

/// Writes the kubeconfigs, now and whenever their certificates are renewed.
fn publish_kubeconfigs(dir: &DataDir, hub_plane: &ControlPlane, roles: &mut Supervisor) -> Result<(), Error> {
    let mut files = hub_plane.kubeconfigs.clone();
    data_dir::write_kubeconfigs(dir.root(), &mut files).map_err(|source| Error::Directory {
        path: dir.root().to_owned(),
        source,
    })?;
    let rewriting = data_dir::rewrite_private(dir.root().to_owned(), files);
    let shutdown = roles.shutdown().clone();
    roles.spawn("kubeconfig", async move {
        shutdown.run_until_cancelled(rewriting).await;
        Ok::<(), Error>(())
    });
    Ok(())
}

fn print_next_steps(
    out: &mut (dyn Write + Send),
    config: &UpConfig,
    is_searchable: bool,
) -> std::io::Result<()> {
    let kubeconfig = config.data_dir.join(data_dir::KUBECONFIG);
    let (kubeconfig, data_dir) = (kubeconfig.display(), config.data_dir.display());
    if config.console.is_some() {
        writeln!(
            out,
            "\nThe console's link above logs in once; `tombolo console` prints another."
        )?;
    }
    writeln!(out, "\nTry next, in another terminal:")?;
    writeln!(out, "  tombolo status --data-dir {data_dir}")?;
    writeln!(out, "  kubectl --kubeconfig {kubeconfig} get mcls,subs,desc -A")?;
    writeln!(
        out,
        "  tombolo scale deployment/nginx --replicas 4 -n web --data-dir {data_dir}"
    )?;
    writeln!(
        out,
        "  tombolo kubeconfig member-1 --data-dir {data_dir} > m1 && kubectl --kubeconfig m1 get pods -A"
    )?;
    if is_searchable {
        writeln!(
            out,
            "  tombolo find kind:pod 'image:nginx*' --data-dir {data_dir}"
        )?;
        writeln!(
            out,
            "  tombolo kubeconfig --search --data-dir {data_dir} > s && kubectl --kubeconfig s get deployments -A"
        )?;
    }
    writeln!(
        out,
        "Ctrl-C stops everything; the data is kept for the next start."
    )
}

/// Deletes the shared token that an earlier start has created for simulated members. A full disk must not stop the hub, so
/// a failure is only logged.
async fn delete_bootstrap_token(admin: &Client) {
    let (system, options) = (Some("kube-system"), ListOptions::labels(MEMBERS_TOKEN_LABEL));
    let deleted = async {
        for secret in admin.list_all(&SECRETS, system, &options).await?.items {
            admin
                .delete(
                    &SECRETS,
                    system,
                    machinery::meta::name(&secret),
                    &DeleteOptions::background(),
                )
                .await?;
        }
        Ok::<_, k8s_client::Error>(())
    };
    if let Err(error) = deleted.await {
        tracing::warn!(error = %runtime::Chain(&error), "cannot delete the simulated members' bootstrap token");
    }
}

/// Returns the bootstrap token of the simulated members, and creates it if it is missing.
async fn bootstrap_token(admin: &Client, env: &Env) -> Result<String, Error> {
    let system = Some("kube-system");
    let found = admin
        .list_all(&SECRETS, system, &ListOptions::labels(MEMBERS_TOKEN_LABEL))
        .await?
        .items
        .into_iter()
        .next();
    let secret = match found {
        Some(secret) => secret,
        None => {
            let (id, secret) = (env.suffix(6), env.suffix(16));
            let object = json!({
                "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
                "metadata": {
                    "name": format!("bootstrap-token-{id}"), "namespace": "kube-system",
                    "labels": {MEMBERS_TOKEN_LABEL: "members"},
                },
                "stringData": {
                    "token-id": id, "token-secret": secret, "usage-bootstrap-authentication": "true",
                    "auth-extra-groups": BOOTSTRAP_GROUP,
                },
            });
            let failed = |source| Error::Object {
                object: "the members' bootstrap token".into(),
                source,
            };
            admin.create(&SECRETS, system, &object).await.map_err(failed)?
        }
    };
    let text = |key| secret::text(&secret, key).unwrap_or_default();
    Ok(format!("{}.{}", text("token-id"), text("token-secret")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describes_the_running_roles() {
        for (without, expected) in [
            (&[] as &[Role], "hub, scheduler, controllers, search and pools"),
            (
                &[Role::Controllers, Role::Search, Role::Pools],
                "hub and scheduler",
            ),
            (&[Role::Scheduler], "hub, controllers, search and pools"),
            (&Role::ALL, "hub"),
        ] {
            assert_eq!(describe_roles(without), expected);
        }
    }
}
