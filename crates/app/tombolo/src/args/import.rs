//! The flags of `import`, which tests import policies without a cluster.

use clap::{Args, ValueEnum};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ImportAction {
    /// Render a policy for objects from files and explain the result.
    Test,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The action.
    #[arg(value_enum)]
    pub(crate) action: ImportAction,
    /// The ClusterImportPolicy: a file, a directory, or - for standard input; may be repeated.
    #[arg(short, long, required = true, value_name = "FILE")]
    pub(crate) filename: Vec<String>,
    /// Objects of the policy's source resource; may be repeated.
    #[arg(long, required = true, value_name = "FILE")]
    pub(crate) source: Vec<String>,
    /// Objects that the policy references, such as Secrets; may be repeated.
    #[arg(long, value_name = "FILE")]
    pub(crate) reference: Vec<String>,
    /// Print credentials instead of redacting them.
    #[arg(long)]
    pub(crate) show_credentials: bool,
    /// Accept an adminKubeConfig with exec, auth-provider or a file path. Nothing is run or read.
    #[arg(long)]
    pub(crate) allow_unsafe_kubeconfigs: bool,
}
