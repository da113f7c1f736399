//! `tombolo import`: import policies, without a cluster.

use clap::{Args, ValueEnum};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ImportAction {
    /// Renders a policy for objects from files and explains the result.
    Test,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// What to do.
    #[arg(value_enum)]
    pub(crate) action: ImportAction,
    /// The ClusterImportPolicy: a file, a folder, or - for standard input; may be given several times.
    #[arg(short, long, required = true, value_name = "FILE")]
    pub(crate) filename: Vec<String>,
    /// Objects of the policy's source resource; may be given several times.
    #[arg(long, required = true, value_name = "FILE")]
    pub(crate) source: Vec<String>,
    /// Objects that the policy's references name, such as Secrets; may be given several times.
    #[arg(long, value_name = "FILE")]
    pub(crate) reference: Vec<String>,
    /// Prints credentials instead of redacting them.
    #[arg(long)]
    pub(crate) show_credentials: bool,
    /// Accepts an adminKubeConfig with exec, auth-provider or a file path. Nothing is run or read.
    #[arg(long)]
    pub(crate) allow_unsafe_kubeconfigs: bool,
}
