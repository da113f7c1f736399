//! Our roles beside Flux's source and kustomize controllers. Each side delivers to the Kubernetes cluster that it runs on.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::ensure;
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::sources::SOURCES;
use k8s_client::{Client, ListOptions, Patch};
use machinery::ApiResource;
use serde_json::json;

use super::observe::{Syncs, retry, settle, verify};
use super::repository::{
    NAMESPACE, Repository, create_webhook_secret, directory, free_address, name, object,
};
use crate::figures::Figures;
use crate::fleet::sources::shell;
use crate::pairs::{each, peak_mb};
use crate::servers::{self, Process, Server};

const GIT_REPOSITORIES: ApiResource = ApiResource::namespaced(
    "source.toolkit.fluxcd.io",
    "v1",
    "gitrepositories",
    "GitRepository",
);
const KUSTOMIZATIONS: ApiResource = ApiResource::namespaced(
    "kustomize.toolkit.fluxcd.io",
    "v1",
    "kustomizations",
    "Kustomization",
);

pub(super) async fn tombolo(count: usize, realkube: &Path, folder: &Path) -> anyhow::Result<Figures> {
    let mut side = Side::start(count, realkube, folder).await?;
    let (program, port) = (servers::tombolo()?, free_address()?.port());
    side.shell(&format!(
        "{program:?} install --hub-external-name localhost --hub-port {port} > install.yaml"
    ))?;
    side.install(&folder.join("install.yaml"))?;
    side.run(
        &program,
        &[
            "hub",
            "--bind-address=127.0.0.1",
            &format!("--secure-port={port}"),
        ],
    )?;
    side.run(
        &program,
        &["scheduler", "--secure-port=0", "--leader-elect=false"],
    )?;
    side.run(
        &program,
        &[
            "controllers",
            "--secure-port=0",
            "--leader-elect=false",
            &side.repository.webhook_flag(),
        ],
    )?;
    retry(async || Ok(side.client.get_path("/apis/shadow/v1alpha1").await?)).await?;
    side.shell(&format!(
        "{program:?} join --name member --parent-url https://{} --kubeconfig \"$KUBECONFIG\" > join.yaml",
        side.server.target.authority
    ))?;
    side.run(&program, &["agent", "--secure-port=0", "--join-file=join.yaml"])?;
    let Side {
        client, repository, ..
    } = &side;
    retry(async || {
        let clusters = client
            .list_all(&MANAGED_CLUSTERS, None, &ListOptions::default())
            .await?;
        ensure!(
            clusters.items.iter().any(standalone::fleet::is_ready),
            "the cluster has not joined"
        );
        Ok(())
    })
    .await?;
    create_webhook_secret(client).await?;
    let create = each(0..count, async |index| {
        client
            .create(&SOURCES, Some(NAMESPACE), &repository.source(index, &json!({})))
            .await
    });
    side.measure(&Syncs::sources(client).await, create, async {
        repository.call_webhook()
    })
    .await
}

/// `programs` has `source-controller`, `kustomize-controller`, and their CRDs in `crds`.
pub(super) async fn flux(
    count: usize,
    programs: &Path,
    realkube: &Path,
    folder: &Path,
) -> anyhow::Result<Figures> {
    let mut side = Side::start(count, realkube, folder).await?;
    side.install(&programs.join("crds"))?;
    let (address, storage) = (free_address()?, folder.join("artifacts"));
    std::fs::create_dir(&storage)?;
    let common = ["--metrics-addr=0", "--health-addr=0", "--events-addr="];
    let artifacts: [&str; 3] = [
        &format!("--storage-path={}", storage.display()),
        &format!("--storage-addr={address}"),
        &format!("--storage-adv-addr={address}"),
    ];
    side.run(&programs.join("source-controller"), &[common, artifacts].concat())?;
    side.run(&programs.join("kustomize-controller"), &common)?;
    retry(async || Ok(tokio::net::TcpStream::connect(address).await?)).await?;
    let (client, source) = (&side.client, &name(0));
    let create = async {
        let spec = json!({"url": side.repository.url, "ref": {"branch": "main"}, "interval": "1m"});
        client
            .create(
                &GIT_REPOSITORIES,
                Some(NAMESPACE),
                &object(&GIT_REPOSITORIES, source, json!({"spec": spec})),
            )
            .await?;
        // A Kustomization that is created before the artifact would be reconciled twice.
        let fetches = Syncs::watch(client, GIT_REPOSITORIES, "/status/artifact/revision").await;
        fetches.await_ready([0], &side.first_commit).await?;
        each(0..count, async |index| {
            let spec = json!({"sourceRef": {"kind": GIT_REPOSITORIES.kind, "name": source}, "path": directory(index), "prune": true, "interval": "1h"});
            client.create(&KUSTOMIZATIONS, Some(NAMESPACE), &object(&KUSTOMIZATIONS, &name(index), json!({"spec": spec}))).await
        }).await
    };
    // Flux's webhook receiver sets this annotation.
    let notify = async {
        let patch = json!({"metadata": {"annotations": {"reconcile.fluxcd.io/requestedAt": "now"}}});
        client
            .patch(
                &GIT_REPOSITORIES,
                Some(NAMESPACE),
                source,
                None,
                Patch::Merge,
                &patch,
            )
            .await?;
        Ok(())
    };
    let syncs = Syncs::watch(client, KUSTOMIZATIONS, "/status/lastAppliedRevision").await;
    side.measure(&syncs, create, notify).await
}

/// One side of the comparison: a new cluster, the repository, and the measured processes.
struct Side<'a> {
    // First, so that they end before the server.
    processes: Vec<Process>,
    client: Client,
    server: Server,
    repository: Repository,
    first_commit: String,
    count: usize,
    /// `PATH`, with kubectl and kustomize.
    path: String,
    folder: &'a Path,
}

impl<'a> Side<'a> {
    async fn start(count: usize, realkube: &Path, folder: &'a Path) -> anyhow::Result<Self> {
        let repository = Repository::serve(realkube, folder).await?;
        // The cluster has no nodes, so only a Deployment without replicas becomes available.
        (0..count).try_for_each(|it| repository.write_kustomization(it, 0))?;
        let server = Server::start(servers::Kind::Kubernetes, realkube, folder).await?;
        server.start_controller_manager()?;
        Ok(Self {
            processes: Vec::new(),
            client: Client::from_kubeconfig_file(&server.kubeconfig).await?,
            server,
            first_commit: repository.push()?,
            repository,
            count,
            path: format!("{}/bin:{}", realkube.display(), std::env::var("PATH")?),
            folder,
        })
    }

    fn shell(&self, script: &str) -> anyhow::Result<()> {
        let (path, kubeconfig, log) = (&self.path, &self.server.kubeconfig, servers::LOG);
        shell(
            self.folder,
            &format!(
                "export PATH={path:?} KUBECONFIG={kubeconfig:?} KUBECACHEDIR=cache; exec >> {log} 2>&1; {script}"
            ),
        )
    }

    fn install(&self, manifests: &Path) -> anyhow::Result<()> {
        self.shell(&format!(
            "kubectl apply --server-side -f {manifests:?}; kubectl wait crd --all --for=condition=Established"
        ))
    }

    fn run(&mut self, program: &Path, arguments: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .current_dir(self.folder)
            .env("PATH", &self.path)
            .env("KUBECONFIG", &self.server.kubeconfig);
        self.processes.push(servers::start(&mut command, self.folder)?);
        Ok(())
    }

    fn cpu(&self) -> anyhow::Result<f64> {
        self.processes
            .iter()
            .map(Process::processor_seconds_with_children)
            .sum()
    }

    /// Counts the stored and the failed writes, without those of the delivered objects and their ReplicaSets.
    async fn writes(&self) -> anyhow::Result<u64> {
        let others = [
            "dry_run=\"All\"",
            "group=\"authorization.k8s.io\"",
            "group=\"shadow\"",
            "group=\"apps\"",
            "resource=\"configmaps\"",
        ];
        crate::writes::count(&self.client, |series| {
            !others.iter().any(|it| series.contains(it))
        })
        .await
    }

    /// Measures the first sync, which `create` starts, and a commit, which `notify` announces.
    async fn measure(
        &self,
        syncs: &Syncs,
        create: impl Future<Output = anyhow::Result<()>>,
        notify: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<Figures> {
        let (mut figures, last) = (Figures::default(), self.count - 1);
        settle(|| self.cpu()).await?;
        self.step("the first sync", &mut figures, async {
            create.await?;
            syncs.await_ready(0..self.count, &self.first_commit).await
        })
        .await?;
        verify(&self.client, self.count, 1).await?;
        self.repository.write_config_map(last, &name(last), 2)?;
        self.step("a commit to one application", &mut figures, async {
            let commit = self.repository.push()?;
            notify.await?;
            syncs.await_ready(0..self.count, &commit).await
        })
        .await?;
        verify(&self.client, self.count, 2).await?;
        figures.add(
            "peak memory, without child processes, MB",
            self.processes.iter().map(peak_mb).sum::<anyhow::Result<_>>()?,
        );
        Ok(figures)
    }

    async fn step(
        &self,
        title: &str,
        figures: &mut Figures,
        sync: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let part = |name| servers::processor_seconds(self.server.pid(name)?);
        let writes = self.writes().await?;
        let (before, api, etcd, start) = (self.cpu()?, part("api")?, part("etcd")?, Instant::now());
        sync.await?;
        figures.add(
            format!("{title}: all are ready, s"),
            start.elapsed().as_secs_f64(),
        );
        let own = settle(|| self.cpu()).await? - before;
        let (api, etcd) = (part("api")? - api, part("etcd")? - etcd);
        figures.add("… CPU time of all processes, s", own + api + etcd);
        figures.add("… that of the controllers, with child processes, s", own);
        figures.add("… that of kube-apiserver, s", api);
        figures.add("… that of etcd, s", etcd);
        figures.add(
            "… writes for each application",
            (self.writes().await? - writes) as f64 / self.count as f64,
        );
        Ok(())
    }
}
