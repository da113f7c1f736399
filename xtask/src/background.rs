//! Steps that run at a low priority, on the processor time that the other steps leave.

use std::fs::File;
use std::process::Command;

use anyhow::{Context as _, ensure};
use rig::Process;

use crate::shell;

/// A running step. Dropping it kills its process; a compiler that this has started finishes by itself.
pub(crate) struct Background {
    name: String,
    process: Process,
}

impl Background {
    /// Starts a command. Its output goes to `target/NAME.log` until [`Self::wait`].
    pub(crate) fn start(name: &str, command: &Command) -> anyhow::Result<Self> {
        std::fs::create_dir_all(shell::target())?;
        let log = shell::target().join(format!("{}.log", name.replace(' ', "-")));
        File::create(&log).with_context(|| format!("cannot create {}", log.display()))?;
        shell::say(&format!(
            "==> {name}: in the background, output in {}",
            log.display()
        ));
        let mut nice = Command::new("nice");
        nice.args(["-n", "19"])
            .arg(command.get_program())
            .args(command.get_args())
            .envs(
                command
                    .get_envs()
                    .filter_map(|(name, value)| Some((name, value?))),
            )
            .current_dir(shell::root());
        Ok(Self {
            name: name.to_owned(),
            process: Process::spawn(&mut nice, &log)?,
        })
    }

    /// Waits for its end, and prints its output.
    pub(crate) fn wait(mut self) -> anyhow::Result<()> {
        shell::step(&format!("wait for {}", self.name), || {
            let status = self.process.wait()?;
            shell::say(&self.process.output());
            ensure!(status.success(), "it ended with {status}");
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_in_the_background_fails_the_wait() {
        let exit = |code: &str| {
            let mut command = Command::new("sh");
            command.args(["-c", "exit $CODE"]).env("CODE", code);
            Background::start("a test of xtask", &command).unwrap().wait()
        };
        exit("0").unwrap();
        let error = format!("{:#}", exit("3").unwrap_err());
        assert!(error.ends_with("exit status: 3"), "{error}");
    }
}
