//! The flags of every role that runs Helm.

use std::path::PathBuf;

use ::helm::{CredentialHelper, Helm, Options, Schema};
use clap::{ArgAction, Args};
use machinery::quantity::Quantity;

/// Helm needs about this much for the smallest chart.
const MIN_MEMORY: u64 = 64 << 20;

/// How Helm is run.
#[derive(Debug, Args)]
pub struct HelmArgs {
    /// The Helm program, version 4 or at least 3.16: a path, or a name on PATH.
    #[arg(
        long,
        value_name = "FILE",
        default_value = "helm",
        env = "TOMBOLO_HELM_BINARY"
    )]
    helm_binary: PathBuf,
    /// How many Helm processes run at a time. Those that have run for 10 s no longer count, up to four times as many.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    helm_concurrency: u16,
    /// A Helm process that uses more memory than this is killed (on Linux).
    #[arg(long, value_name = "QUANTITY", default_value = "1Gi", value_parser = parse_memory)]
    helm_memory_limit: u64,
    /// Accept any certificate of a chart repository whose pull secret has no ca.crt.
    #[arg(long)]
    helm_insecure_skip_tls_verify: bool,
    /// Check values against the chart's values.schema.json, which can refer to local files and URLs [default: true for an
    /// agent, else false].
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    helm_schema_validation: Option<bool>,
    /// Namespaces on the hub whose pull secrets every HelmChart may use, separated by commas.
    #[arg(long, value_name = "NAMESPACES", value_delimiter = ',')]
    helm_pull_secret_namespaces: Vec<String>,
}

impl HelmArgs {
    pub fn in_member(&self) -> Helm {
        self.helm(Schema::Validate, &[])
    }

    /// Helm on the hub, whose files no chart may read.
    pub fn on_hub(&self, credential_helpers: &[CredentialHelper]) -> Helm {
        self.helm(Schema::Skip, credential_helpers)
    }

    fn helm(&self, default: Schema, credential_helpers: &[CredentialHelper]) -> Helm {
        Helm::new(Options {
            binary: self.helm_binary.clone(),
            concurrency: self.helm_concurrency.into(),
            memory_limit: self.helm_memory_limit,
            insecure_skip_tls_verify: self.helm_insecure_skip_tls_verify,
            schema: match self.helm_schema_validation {
                Some(true) => Schema::Validate,
                Some(false) => Schema::Skip,
                None => default,
            },
            pull_secret_namespaces: self.helm_pull_secret_namespaces.clone(),
            credential_helpers: credential_helpers.to_vec(),
        })
    }
}

fn parse_memory(text: &str) -> Result<u64, String> {
    let bytes = Quantity::parse(text).map_err(|error| error.to_string())?.value();
    let bytes = u64::try_from(bytes).ok().filter(|bytes| *bytes >= MIN_MEMORY);
    bytes.ok_or_else(|| format!("must be at least {}Mi", MIN_MEMORY >> 20))
}
