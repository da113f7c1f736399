//! A Git repository of applications that is served on loopback, with its Sources and their webhook.

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;

use fleet_api::kubernetes::SECRETS;
use fleet_api::sources::SOURCES;
use k8s_client::Client;
use machinery::ApiResource;
use serde_json::{Value, json};

use super::observe::retry;
use crate::agents::VERSION;
use crate::fleet::sources::shell;
use crate::servers::{self, Process};

pub(super) const NAMESPACE: &str = "default";

pub(super) fn name(application: usize) -> String {
    format!("app-{application:05}")
}

pub(super) fn directory(application: usize) -> String {
    format!("apps/{}", name(application))
}

pub(super) fn object(resource: &ApiResource, name: &str, mut fields: Value) -> Value {
    let head = json!({"apiVersion": resource.api_version(), "kind": resource.kind, "metadata": {"namespace": NAMESPACE, "name": name}});
    machinery::patch::merge_patch(&mut fields, &head);
    fields
}

pub(super) fn free_address() -> anyhow::Result<SocketAddr> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}

pub(super) async fn create_webhook_secret(hub: &Client) -> anyhow::Result<()> {
    let secret = object(&SECRETS, "hook", json!({"stringData": {"token": "bench"}}));
    hub.create(&SECRETS, Some(NAMESPACE), &secret).await?;
    Ok(())
}

pub(super) struct Repository {
    pub(super) url: String,
    work_tree: PathBuf,
    webhook: SocketAddr,
    _server: Process,
}

impl Repository {
    /// Creates the folder, and serves an empty repository from it.
    pub(super) async fn serve(realkube: &Path, folder: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(folder)?;
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/realkube/git-server.sh");
        shell(
            folder,
            &format!(
                "TOMBOLO_REALKUBE={realkube:?} {script:?} install
            git init -qb main work; git init -qb main --bare repos/all.git"
            ),
        )?;
        let (address, mut command) = (free_address()?, Command::new(script));
        command
            .arg(folder)
            .arg(address.port().to_string())
            .env("TOMBOLO_REALKUBE", realkube);
        let server = servers::start(&mut command, folder)?;
        retry(async || Ok(tokio::net::TcpStream::connect(address).await?)).await?;
        Ok(Self {
            url: format!("http://{address}/all.git"),
            work_tree: folder.join("work"),
            webhook: free_address()?,
            _server: server,
        })
    }

    pub(super) fn write(&self, directory: &str, file: &str, text: &str) -> anyhow::Result<()> {
        let directory = self.work_tree.join(directory);
        std::fs::create_dir_all(&directory)?;
        Ok(std::fs::write(directory.join(file), text)?)
    }

    pub(super) fn write_config_map(
        &self,
        application: usize,
        name: &str,
        version: usize,
    ) -> anyhow::Result<()> {
        let text = format!(
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}, namespace: {NAMESPACE}}}\ndata: {{{VERSION}: '{version}'}}\n"
        );
        self.write(&directory(application), &format!("{name}.yaml"), &text)
    }

    pub(super) fn remove_config_map(&self, application: usize, name: &str) -> anyhow::Result<()> {
        Ok(std::fs::remove_file(
            self.work_tree
                .join(directory(application))
                .join(format!("{name}.yaml")),
        )?)
    }

    pub(super) fn remove_application(&self, application: usize) -> anyhow::Result<()> {
        Ok(std::fs::remove_dir_all(
            self.work_tree.join(directory(application)),
        )?)
    }

    /// Writes a kustomization of a ConfigMap and a Deployment, which both have the application's name.
    /// Its pods name their node, because the simulated member schedules only a few hundred.
    pub(super) fn write_kustomization(&self, application: usize, replicas: usize) -> anyhow::Result<()> {
        let (name, directory) = (name(application), directory(application));
        let deployment = format!(
            "apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}, namespace: {NAMESPACE}}}
spec:
  replicas: {replicas}
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}}}
    spec: {{nodeName: member-1-node-1, containers: [{{name: web, image: 'nginx:1'}}]}}
"
        );
        self.write_config_map(application, &name, 1)?;
        self.write(&directory, "deployment.yaml", &deployment)?;
        self.write(
            &directory,
            "kustomization.yaml",
            &format!("resources: [{name}.yaml, deployment.yaml]\n"),
        )
    }

    /// Commits and pushes all files, and returns the commit's ID.
    pub(super) fn push(&self) -> anyhow::Result<String> {
        shell(
            &self.work_tree,
            "git add .; git -c gc.auto=0 commit -qm Edit; git push -q ../repos/all.git main; git rev-parse HEAD > ../head",
        )?;
        Ok(std::fs::read_to_string(self.work_tree.with_file_name("head"))?
            .trim()
            .to_owned())
    }

    pub(super) fn source(&self, application: usize, selector: &Value) -> Value {
        let spec = json!({"url": self.url, "path": directory(application), "clusterSelector": selector, "webhookSecretRef": {"name": "hook"}});
        object(&SOURCES, &name(application), json!({"spec": spec}))
    }

    pub(super) fn webhook_flag(&self) -> String {
        format!("--source-webhook-address={}", self.webhook)
    }

    /// Calls the first Source's webhook, which serves all Sources of the repository.
    pub(super) fn call_webhook(&self) -> anyhow::Result<()> {
        let url = format!("http://{}/sources/{NAMESPACE}/{}", self.webhook, name(0));
        shell(
            &self.work_tree,
            &format!("curl -sSfo /dev/null --noproxy '*' -d '' -H 'X-Gitlab-Token: bench' {url}"),
        )
    }
}
