//! The flags of `upgrade-static-pod`.

use std::path::PathBuf;

use clap::Args;
use pools::ManifestUpgrade;
use tombolo_node::flags::duration;

#[derive(Debug, Args)]
pub(crate) struct StaticPodArgs {
    /// The openyurt.io/static-pod-hash annotation of the new manifest.
    #[arg(long)]
    hash: String,
    /// The new manifest.
    #[arg(long, value_name = "FILE")]
    source: PathBuf,
    /// The manifest that the kubelet reads.
    #[arg(long, value_name = "FILE")]
    target: PathBuf,
    /// A file that holds the hash once the new pod is ready.
    #[arg(long, value_name = "FILE")]
    confirmation: PathBuf,
    /// How long to wait for the confirmation.
    #[arg(long, value_name = "DURATION", default_value = "5m")]
    timeout: String,
}

impl StaticPodArgs {
    pub(crate) fn upgrade(self) -> anyhow::Result<ManifestUpgrade> {
        Ok(ManifestUpgrade {
            timeout: duration("--timeout", &self.timeout)?,
            hash: self.hash,
            source: self.source,
            target: self.target,
            confirmation: self.confirmation,
        })
    }
}
