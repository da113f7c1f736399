//! Renders an untrusted chart on the hub, without access to a cluster, the network or the hub's files.

use std::sync::{Arc, Mutex};

use clock::{LruCache, MutexExt as _};
use fleet_api::entry::Digest;
use helm_plan::command::{self, Schema};
use helm_plan::patches::Patches;
use helm_plan::spec::Target;
use k8s_client::CancellationToken;
use runtime::subprocess::{self, Workspace};
use serde_json::{Value, json};

use crate::error::Error;
use crate::program::{Helm, MARGIN, set_flags, values_file};

pub(crate) const MAX_OUTPUT_BYTES: u64 = 64 << 20;
const CACHE_BYTES: usize = 32 << 20;

/// One run of `helm template`.
#[derive(Clone, Copy)]
pub struct Render<'a> {
    pub archive: &'a [u8],
    pub target: &'a Target,
    /// The HelmChart's spec.
    pub spec: &'a Value,
    pub values: &'a Value,
    /// `PATH=NUMBER` for those of the values that are integers. Helm reads every number in a file as a float.
    pub integers: &'a [String],
    pub kubernetes_version: Option<&'a str>,
    pub api_versions: &'a [String],
    /// Equal runs share their output, and so their generated passwords, only within one scope.
    pub scope: &'a str,
}

/// Recent outputs, so that a cluster that joins costs only its own variant.
pub(crate) struct RenderCache(Mutex<LruCache<Digest, Arc<str>>>);

impl Default for RenderCache {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(CACHE_BYTES)))
    }
}

impl Helm {
    /// Returns a chart's manifests, or the chart's own error. Its schemas are not read, because they can name files and URLs.
    ///
    /// # Errors
    /// If Helm cannot be run or exceeds a limit, which may be transient.
    pub async fn render(&self, render: Render<'_>) -> Result<Result<Arc<str>, String>, Error> {
        let output = self.render_unpatched(render).await?;
        let patch = |output: Arc<str>| match Patches::new(render.spec, &render.target.namespace)? {
            patches if patches.is_empty() => Ok(output),
            patches => patches.apply(&output).map(Arc::from),
        };
        Ok(output.and_then(patch))
    }

    async fn render_unpatched(&self, render: Render<'_>) -> Result<Result<Arc<str>, String>, Error> {
        if let Some(model) = &self.0.model {
            return Ok(model.render(&render).map(Arc::from));
        }
        let mut arguments = command::template(
            render.target,
            render.spec,
            render.kubernetes_version,
            Schema::Skip,
        );
        arguments.splice(
            1..1,
            render
                .api_versions
                .iter()
                .map(|it| format!("--api-versions={it}"))
                .chain(set_flags(render.integers)),
        );
        let values = values_file(render.values);
        let inputs = json!([
            render.scope,
            Digest::from_bytes(render.archive).hex(),
            arguments,
            values
        ]);
        let key = Digest::from_bytes(inputs.to_string().as_bytes());
        if let Some(cached) = self.0.renders.0.locked().get(&key) {
            return Ok(Ok(cached));
        }
        let (mut workspace, stop) = (Workspace::new("helm")?, CancellationToken::new());
        self.major(&stop).await?;
        std::fs::write(workspace.path().join(command::ARCHIVE), render.archive)?;
        workspace.confine(&[]);
        let failed = |error| Error::from_process(&self.0.options.binary, &error);
        match self
            .run_within(
                &workspace,
                &arguments,
                values.as_bytes(),
                MARGIN,
                Some(MAX_OUTPUT_BYTES),
                &stop,
            )
            .await
        {
            Ok(output) => {
                let output = Arc::<str>::from(output);
                self.0
                    .renders
                    .0
                    .locked()
                    .insert(key, Arc::clone(&output), output.len() + 256);
                Ok(Ok(output))
            }
            Err(error @ subprocess::Error::Exit { status, .. }) if status.code() == Some(1) => {
                Ok(Err(failed(error).to_string()))
            }
            Err(error) => Err(failed(error)),
        }
    }
}
