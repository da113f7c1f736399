//! The `helm` binary and the limits on its concurrent processes.

use std::fmt;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use clock::Env;
use futures::future::BoxFuture;
use helm_plan::command::{self, Major, Operation, Schema};
use helm_plan::patches::Patches;
use helm_plan::spec::{self, Target};
use k8s_client::{CancellationToken, Client};
use runtime::subprocess::{self, Limits, Workspace};
use serde_json::Value;
use tokio::sync::{OnceCell, Semaphore};

use crate::admission::Admission;
use crate::error::Error;
use crate::gateway::{Edits, Gateway};
use crate::post_render;
use crate::pull::{Chart, PullCache};
use crate::render::{MAX_OUTPUT_BYTES, Render, RenderCache};

/// After this time a process is assumed to be waiting for pods or a repository, and frees its busy slot.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
/// The ratio of all processes to busy ones.
const WAITING_FACTOR: usize = 4;
/// The time that a process gets beyond its own timeouts.
pub(crate) const MARGIN: Duration = Duration::from_mins(1);

/// How Helm is run.
#[derive(Debug, Clone)]
pub struct Options {
    /// A path, or a name on `PATH`. Default `helm`.
    pub binary: PathBuf,
    /// The number of concurrent busy processes. With the waiting ones there are at most four times as many. Default 4.
    pub concurrency: usize,
    /// Bytes of memory for each process. Default 1 GiB.
    pub memory_limit: u64,
    /// Accept any certificate of a repository. Default no.
    pub insecure_skip_tls_verify: bool,
    /// Whether values are checked against the chart's schema. Default no, which is the safe choice on a hub.
    pub schema: Schema,
    /// Namespaces whose pull secrets every HelmChart may use. Default none.
    pub pull_secret_namespaces: Vec<String>,
    /// Default none. No pull asks them by itself.
    pub credential_helpers: Vec<crate::CredentialHelper>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            binary: "helm".into(),
            concurrency: 4,
            memory_limit: 1 << 30,
            insecure_skip_tls_verify: false,
            schema: Schema::Skip,
            pull_secret_namespaces: Vec::new(),
            credential_helpers: Vec::new(),
        }
    }
}

/// Replaces the binary in a simulation, which has no processes, sockets or files. Every version of every chart can be
/// pulled.
pub trait Model: Send + Sync {
    /// Simulates one run of the binary.
    fn execute<'a>(&'a self, invocation: Invocation<'a>) -> BoxFuture<'a, Result<(), Error>>;

    /// Simulates `helm template`.
    ///
    /// # Errors
    /// The chart's error.
    fn render(&self, _: &Render<'_>) -> Result<String, String> {
        Ok(String::new())
    }
}

/// One run of a [`Model`].
#[derive(Clone, Copy)]
pub struct Invocation<'a> {
    /// The command line for Helm 4.
    pub arguments: &'a [String],
    /// The chart's version and its values, if the operation takes a chart.
    pub content: Option<(&'a str, &'a Value)>,
    /// The cluster of the release.
    pub cluster: &'a Client,
    /// Must be asked before a revision is created and before an object is deleted.
    pub admission: &'a Admission,
    /// The clock and the random number source.
    pub env: &'a Env,
}

/// A handle to the Helm binary. Clones share its limits and the chart cache. The default has no binary and starts no
/// process, which suits tests.
#[derive(Clone)]
pub struct Helm(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) pulls: PullCache,
    pub(crate) renders: RenderCache,
    pub(crate) model: Option<Arc<dyn Model>>,
    major: OnceCell<Major>,
    running: Arc<Semaphore>,
    busy: Arc<Semaphore>,
}

impl fmt::Debug for Helm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.options.fmt(f)
    }
}

impl Default for Helm {
    fn default() -> Self {
        Self::new(Options {
            binary: PathBuf::new(),
            ..Options::default()
        })
    }
}

impl Helm {
    /// Creates a handle. Nothing is run until a chart needs it, so the binary may be installed later.
    pub fn new(options: Options) -> Self {
        Self::with(options, None)
    }

    /// Creates a handle that runs a model instead of the binary.
    pub fn modelled(model: Arc<dyn Model>) -> Self {
        Self::with(Options::default(), Some(model))
    }

    fn with(mut options: Options, model: Option<Arc<dyn Model>>) -> Self {
        options.concurrency = options.concurrency.max(1);
        // Helm runs in another directory.
        if options.binary.components().count() > 1 {
            options.binary = std::path::absolute(&options.binary).unwrap_or(options.binary);
        }
        Self(Arc::new(Shared {
            pulls: PullCache::default(),
            renders: RenderCache::default(),
            major: OnceCell::new_with(model.as_ref().map(|_| Major::Four)),
            model,
            running: Arc::new(Semaphore::new(options.concurrency * WAITING_FACTOR)),
            busy: Arc::new(Semaphore::new(options.concurrency)),
            options,
        }))
    }

    /// Returns the handle for a member that is simulated in this process. It shares the limits on processes, and neither a
    /// cache nor a credential helper.
    #[must_use]
    pub fn for_simulated_member(&self) -> Self {
        Self(Arc::new(Shared {
            options: Options {
                credential_helpers: Vec::new(),
                ..self.0.options.clone()
            },
            pulls: PullCache::default(),
            renders: RenderCache::default(),
            model: self.0.model.clone(),
            major: self.0.major.clone(),
            running: Arc::clone(&self.0.running),
            busy: Arc::clone(&self.0.busy),
        }))
    }

    pub fn options(&self) -> &Options {
        &self.0.options
    }

    pub(crate) async fn major(&self, stop: &CancellationToken) -> Result<Major, Error> {
        let binary = &self.0.options.binary;
        if binary.as_os_str().is_empty() {
            return Err(Error::NoBinary("no Helm binary is configured".to_owned()));
        }
        let detect = async || {
            let output = self
                .run(
                    &Workspace::new("helm")?,
                    &command::VERSION.map(String::from),
                    b"",
                    MARGIN,
                    stop,
                )
                .await?;
            let output = output.lines().next().unwrap_or_default();
            Major::parse(output)
                .ok_or_else(|| Error::NoBinary(format!("{binary:?} has the version {output:?}")))
        };
        self.0.major.get_or_try_init(detect).await.copied()
    }

    /// Runs one process as soon as the limits allow.
    pub(crate) async fn run(
        &self,
        workspace: &Workspace,
        arguments: &[String],
        input: &[u8],
        timeout: Duration,
        stop: &CancellationToken,
    ) -> Result<String, Error> {
        let result = self
            .run_within(workspace, arguments, input, timeout, None, stop)
            .await;
        result.map_err(|error| Error::from_process(&self.0.options.binary, &error))
    }

    /// Like [`Self::run`]. Without a `size`, a long output is truncated.
    pub(crate) async fn run_within(
        &self,
        workspace: &Workspace,
        arguments: &[String],
        input: &[u8],
        timeout: Duration,
        size: Option<u64>,
        stop: &CancellationToken,
    ) -> Result<String, subprocess::Error> {
        let Shared {
            options,
            running,
            busy,
            ..
        } = &*self.0;
        let permits = async { (running.acquire().await, busy.acquire().await) };
        let (_running, busy) = stop
            .run_until_cancelled(permits)
            .await
            .ok_or(subprocess::Error::Interrupted)?;
        let logged = Vec::from_iter(arguments.iter().filter(|it| !it.starts_with("--set=")));
        tracing::debug!(arguments = ?logged, "running helm");
        let limits = Limits {
            size,
            time: timeout,
            memory: options.memory_limit,
        };
        let process = workspace.run(&options.binary, arguments, input, limits, stop);
        let mut process = pin!(process);
        if let Ok(result) = tokio::time::timeout(BUSY_TIMEOUT, &mut process).await {
            return result;
        }
        drop(busy);
        process.await
    }

    /// Returns the objects that a release of a chart would have. No cluster is involved, so `lookup` finds nothing.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn template(
        &self,
        archive: &[u8],
        release: &spec::DesiredRelease,
        spec: &Value,
        kubernetes_version: Option<&str>,
    ) -> Result<Vec<Value>, Error> {
        let (workspace, stop) = (Workspace::new("helm")?, CancellationToken::new());
        self.major(&stop).await?;
        std::fs::write(workspace.path().join(command::ARCHIVE), archive)?;
        let mut arguments = command::template(
            &release.target,
            spec,
            kubernetes_version,
            self.preview_schema(archive),
        );
        arguments.splice(1..1, set_flags(&release.integer_arguments()));
        let values = values_file(&release.values);
        let manifest = self
            .run_within(
                &workspace,
                &arguments,
                values.as_bytes(),
                MARGIN,
                Some(MAX_OUTPUT_BYTES),
                &stop,
            )
            .await
            .map_err(|error| Error::from_process(&self.0.options.binary, &error))?;
        let namespace = &release.target.namespace;
        let patched = Patches::new(spec, namespace).and_then(|it| it.apply(&manifest));
        Ok(helm_plan::manifest::all_objects(
            &patched.map_err(Error::Failed)?,
            namespace,
        ))
    }

    /// Runs an operation on a release in a cluster.
    pub(crate) async fn execute(
        &self,
        job: &Job<'_>,
        cluster: &Client,
        env: &Env,
        stop: &CancellationToken,
    ) -> Result<(), Error> {
        let major = self.major(stop).await?;
        let mut arguments =
            command::operation(major, job.operation, job.target, job.spec, self.0.options.schema);
        if job.takes_ownership {
            arguments.insert(1, command::TAKE_OWNERSHIP.to_owned());
        }
        if let Some(model) = &self.0.model {
            let content = job
                .content
                .map(|(chart, desired)| (chart.version.as_str(), &desired.values));
            let running = model.execute(Invocation {
                arguments: &arguments,
                content,
                cluster,
                admission: &job.admission,
                env,
            });
            return stop
                .run_until_cancelled(running)
                .await
                .unwrap_or(Err(Error::Interrupted));
        }
        let (mut workspace, gateway) = (Workspace::new("helm")?, Gateway::bind(env).await?);
        workspace.set_env_to_secret_file("KUBECONFIG", gateway.kubeconfig().to_string().as_bytes())?;
        let mut values = String::new();
        if let Some((chart, desired)) = job.content {
            std::fs::write(workspace.path().join(command::ARCHIVE), &chart.archive)?;
            values = values_file(&desired.values);
            arguments.splice(1..1, set_flags(&desired.integer_arguments()));
            if !desired.patches.is_null() {
                let flags =
                    post_render::install(&mut workspace, major, &desired.patches, &job.target.namespace)?;
                arguments.splice(1..1, flags);
            }
        }
        // The timeout applies anew to hooks, to the wait and to a rollback.
        let timeout = spec::timeout(job.spec) * 4 + MARGIN;
        tokio::select! {
            result = self.run(&workspace, &arguments, values.as_bytes(), timeout, stop) => match result {
                Err(Error::Failed(text)) => {
                    Err(Error::Failed(post_render::error(&workspace).unwrap_or(text).replace(&gateway.url, "")))
                }
                other => other.map(drop),
            },
            () = gateway.serve(cluster, &job.admission, &job.edits) => unreachable!("it serves until it is dropped"),
        }
    }
}

pub(crate) fn set_flags(integers: &[String]) -> impl Iterator<Item = String> {
    integers.iter().map(|it| format!("--set={it}"))
}

/// Encodes values so that Helm reads them back unchanged. It parses them as YAML, and Helm 4 drops a last line that has
/// no line break if its length is a multiple of 4,096 bytes.
pub(crate) fn values_file(values: &Value) -> String {
    flow_yaml(values) + "\n"
}

/// Encodes a value as JSON, adjusted where a YAML parser would read it differently.
fn flow_yaml(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(flow_yaml).collect::<Vec<_>>().join(",")),
        Value::Object(map) => {
            let entry = |(key, value): (&String, &Value)| {
                let key = quoted(key);
                // An implicit key is limited to 1,024 characters.
                let explicit = if key.len() > 1_000 { "? " } else { "" };
                format!("{explicit}{key}:{}", flow_yaml(value))
            };
            format!("{{{}}}", map.iter().map(entry).collect::<Vec<_>>().join(","))
        }
        Value::String(text) => quoted(text),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

/// Returns a JSON string that also escapes the characters that YAML forbids or treats as line breaks.
fn quoted(text: &str) -> String {
    let mut quoted = String::new();
    for character in Value::from(text).to_string().chars() {
        match character {
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                quoted += &format!("\\u{:04x}", u32::from(character));
            }
            _ => quoted.push(character),
        }
    }
    quoted
}

/// An operation on a release.
pub(crate) struct Job<'a> {
    pub(crate) operation: Operation,
    pub(crate) target: &'a Target,
    /// The HelmRelease's spec.
    pub(crate) spec: &'a Value,
    /// The chart and its values, unless it is an uninstall.
    pub(crate) content: Option<(&'a Chart, &'a spec::DesiredRelease)>,
    pub(crate) admission: Admission,
    /// Whether the admission checks who owns existing objects, in place of Helm.
    pub(crate) takes_ownership: bool,
    pub(crate) edits: Edits,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_file_is_valid_yaml_and_ends_with_a_newline() {
        let long = "k".repeat(1_024);
        for (values, file) in [
            (json!({}), "{}".to_owned()),
            (
                json!({"a": [1, null, {"b": "ä😀\n"}]}),
                r#"{"a":[1,null,{"b":"ä😀\n"}]}"#.to_owned(),
            ),
            (
                json!({"\u{7f}": "\u{85}\u{9f}\u{2028}\u{2029}\u{feff}\u{ffff}"}),
                r#"{"\u007f":"\u0085\u009f\u2028\u2029\ufeff\uffff"}"#.to_owned(),
            ),
            (json!({&long: true}), format!(r#"{{? "{long}":true}}"#)),
        ] {
            assert_eq!(values_file(&values), file + "\n");
        }
    }
}
