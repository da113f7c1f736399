//! Records a benchmark's tables with the date and the machine.

use testkit::performance;

/// Replaces the tables of `bench {command}`. `runs` says how often it measured, and `tables` starts with an empty line.
pub(crate) fn write(command: &str, runs: &str, tables: &str) -> anyhow::Result<()> {
    let section = format!(
        "{runs} on {}, on {} that all processes share.\n{tables}",
        clock::Env::system().now().strftime("%F"),
        performance::machine()?,
    );
    Ok(performance::record(command, &section)?)
}
