//! How often a Source builds its directories, how long it takes for many, and how often a chart is sent.

use std::path::Path;
use std::time::{Duration, Instant};

use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::sources::{SOURCES, SYNCED};
use futures::future::try_join_all;
use k8s_client::{Client, Patch};
use machinery::{conditions, meta};
use serde_json::json;

use super::data;
use super::setup::{add_clusters, wait_for_descriptions};
use super::sources::{shell, until};
use crate::figures::Figures;
use crate::servers::{self, Server};

const OVERLAYS: usize = 5;
/// A base of a Deployment, a Service and six ConfigMaps. Each directory has its own replicas and generated ConfigMap.
const REPOSITORY: &str = r"git init -qb main repo; cd repo; mkdir base
printf '%s\n' 'apiVersion: apps/v1' 'kind: Deployment' 'metadata: {name: web}' 'spec: {selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: web, envFrom: [{configMapRef: {name: site}}]}]}}}' \
  --- 'apiVersion: v1' 'kind: Service' 'metadata: {name: web}' 'spec: {ports: [{port: 80}]}' > base/all.yaml
for n in $(seq 6); do printf -- '---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: c%s}\ndata: {a: %s}\n' $n x$(seq -s x 300) >> base/all.yaml; done
echo 'resources: [all.yaml]' > base/kustomization.yaml
for n in $(seq 0 $((count - 1))); do mkdir -p overlays/$n
  printf 'resources: [../../base]\nreplicas: [{name: web, count: %s}]\nconfigMapGenerator: [{name: site, literals: [id=%s]}]\n' $((n % 3 + 1)) $n > overlays/$n/kustomization.yaml
done; git add .; git commit -qm First";

/// Logs one line for each download of an agent.
const AUDIT_POLICY: &str = "{apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived, ResponseStarted], \
    rules: [{level: Metadata, resources: [{group: proxies.clusternet.io, resources: [sockets/payloads]}]}]}";

/// Gives the folder's hub Helm, and a kustomize that appends a line to `builds` for each run.
pub(super) fn install_programs(realkube: &Path, folder: &Path) -> anyhow::Result<()> {
    let programs = realkube.canonicalize()?.join("bin");
    let wrapper = format!("'#!/bin/sh' 'echo >> {folder:?}/builds' 'exec {programs:?}/kustomize \"$@\"'");
    shell(
        folder,
        &format!(
            "mkdir bin; touch builds; printf '%s\\n' {wrapper} > bin/kustomize; chmod +x bin/*; ln -s {programs:?}/helm4 bin/helm"
        ),
    )
}

/// Starts a hub that counts the runs of kustomize, and the downloads.
async fn start(realkube: &Path, folder: &Path, members: usize) -> anyhow::Result<(Server, Client)> {
    install_programs(realkube, folder)?;
    std::fs::write(folder.join("policy.yaml"), AUDIT_POLICY)?;
    let flags = [
        &format!("--audit-policy-file={}", folder.join("policy.yaml").display()),
        &format!("--audit-log-path={}", folder.join("downloads").display()),
        "--without=search,pools",
        "--allow-local-sources",
        &format!("--members={members}"),
    ];
    let server = Server::up_with(folder, &flags).await?;
    let client = Client::from_kubeconfig_file(&server.kubeconfig).await?;
    Ok((server, client))
}

async fn label(client: &Client, cluster: usize, directory: usize) -> anyhow::Result<()> {
    let (cluster, patch) = (
        data::cluster(cluster),
        json!({"metadata": {"labels": {"env": directory.to_string()}}}),
    );
    let (namespace, name) = (Some(meta::namespace(&cluster)), meta::name(&cluster));
    client
        .patch(&MANAGED_CLUSTERS, namespace, name, None, Patch::Merge, &patch)
        .await?;
    Ok(())
}

pub(super) fn count_lines(folder: &Path, file: &str) -> anyhow::Result<f64> {
    Ok(std::fs::read_to_string(folder.join(file))?.lines().count() as f64)
}

/// Returns the seconds until a new Source is `Synced`, and until all clusters have their Descriptions.
async fn deliver(
    realkube: &Path,
    folder: &Path,
    clusters: usize,
    directories: usize,
) -> anyhow::Result<(Server, Client, [f64; 2])> {
    shell(folder, &format!("count={directories}; {REPOSITORY}"))?;
    let (server, client) = start(realkube, folder, 0).await?;
    add_clusters(
        &try_join_all((0..8).map(|_| server.target.connect())).await?,
        clusters,
    )
    .await?;
    try_join_all((0..clusters).map(|it| label(&client, it, it % directories))).await?;
    let spec = json!({"url": folder.join("repo"), "path": "overlays/{{ .cluster.labels.env }}", "clusterSelector": {}});
    let source = json!({"apiVersion": SOURCES.api_version(), "kind": SOURCES.kind, "metadata": {"name": "web"}, "spec": spec});
    let (start, mut poller) = (Instant::now(), server.target.connect().await?);
    client.create(&SOURCES, Some("default"), &source).await?;
    let path = SOURCES.path(Some("default"), Some("web"));
    let source = until(&mut poller, &path, Duration::from_millis(50), |it| {
        conditions::condition(it, SYNCED).is_some()
    })
    .await?;
    let synced = conditions::condition(&source, SYNCED)
        .filter(|it| it["status"] == "True")
        .map(|_| start.elapsed());
    let synced = synced.ok_or_else(|| anyhow::anyhow!("the Source is not synced: {}", source["status"]))?;
    wait_for_descriptions(&mut poller, clusters).await?;
    Ok((
        server,
        client,
        [synced, start.elapsed()].map(|it| it.as_secs_f64()),
    ))
}

pub(super) fn command(server: &Server, folder: &Path, line: &str) -> anyhow::Result<()> {
    shell(
        folder,
        &format!(
            "t() {{ {:?} \"$@\" --kubeconfig {:?}; }}; {line}",
            servers::tombolo()?,
            server.kubeconfig
        ),
    )
}

/// Returns how often a member fetches a chart, over three values and two contents. Simulated members share one cache, so
/// there is only one.
async fn chart_fetches(realkube: &Path, folder: &Path) -> anyhow::Result<f64> {
    let (server, _) = start(realkube, folder, 1).await?;
    let script = r"mkdir -p web/templates; printf 'apiVersion: v2\nname: web\nversion: 1.0.0\n' > web/Chart.yaml
for step in a:1 a:2 a:3 b:3; do
  printf 'apiVersion: v1\nkind: ConfigMap\nmetadata: {name: web}\ndata: {v: %s-{{ .Values.v }}}\n' ${step%:*} > web/templates/map.yaml
  echo v: ${step#*:} > values.yaml; t apply --chart ./web --values values.yaml --subscription web --to-all >/dev/null
  tries=0
  until t kubeconfig member-1 > member 2>/dev/null && $kubectl --kubeconfig member get configmap web -o yaml 2>&1 | grep -q ${step%:*}-${step#*:}
  do [ $((tries += 1)) -lt 300 ]; sleep 0.2; done
done";
    command(
        &server,
        folder,
        &format!(
            "kubectl={:?}; {script}",
            realkube.canonicalize()?.join("bin/kubectl")
        ),
    )?;
    let downloads = count_lines(folder, "downloads")?;
    anyhow::ensure!(downloads > 0.0, "the audit log has no download");
    Ok(downloads)
}

/// Prints and returns the table.
pub(super) async fn run(realkube: &Path, scratch: &Path) -> anyhow::Result<String> {
    let (mut figures, folders) = (
        Figures::default(),
        [(); 3].map(|()| tempfile::tempdir_in(scratch)),
    );
    let [few, many, chart] = folders;
    let (few, many, chart) = (few?, many?, chart?);

    let (server, client, _) = deliver(realkube, few.path(), 2_000, OVERLAYS).await?;
    let before = count_lines(few.path(), "builds")?;
    figures.add("2,000 clusters with five overlays: builds", before);
    label(&client, 0, 1).await?;
    let render = format!(
        "t render web --cluster {} | grep -q 'id: .1.'",
        meta::name(&data::cluster(0))
    );
    command(
        &server,
        few.path(),
        &format!("for try in $(seq 60); do {render} && exit; sleep 1; done; false"),
    )?;
    figures.add(
        "… builds for a relabel",
        count_lines(few.path(), "builds")? - before,
    );
    drop(server);

    let (server, _, [synced, rendered]) = deliver(realkube, many.path(), 500, 500).await?;
    drop(server);
    let start = Instant::now();
    shell(
        many.path(),
        "for directory in repo/overlays/*; do bin/kustomize build $directory; done >/dev/null",
    )?;
    figures.add(
        "500 clusters with a directory each: `kustomize build` on one after another, s",
        start.elapsed().as_secs_f64(),
    );
    figures.add("… the Source is `Synced`, s", synced);
    figures.add("… every cluster has its Description, s", rendered);

    let fetches = chart_fetches(realkube, chart.path()).await?;
    figures.add(
        "a member's downloads for an install and three upgrades, with two digests of a chart",
        fetches,
    );
    Ok(figures.print())
}
