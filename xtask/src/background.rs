//! Steps that run at a low priority, on the processor time that the other steps leave.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};

use crate::shell;

/// A running step. Dropping it kills its process; a compiler that this has started finishes by itself.
pub(crate) struct Background {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Background {
    /// Starts a command. Its output goes to `target/NAME.log` until [`Self::wait`].
    pub(crate) fn start(name: &str, command: &Command) -> anyhow::Result<Self> {
        std::fs::create_dir_all(shell::target())?;
        let log = shell::target().join(format!("{}.log", name.replace(' ', "-")));
        let file = File::create(&log).with_context(|| format!("cannot create {}", log.display()))?;
        shell::say(&format!(
            "==> {name}: in the background, output in {}",
            log.display()
        ));
        let child = Command::new("nice")
            .args(["-n", "19"])
            .arg(command.get_program())
            .args(command.get_args())
            .envs(
                command
                    .get_envs()
                    .filter_map(|(name, value)| Some((name, value?))),
            )
            .current_dir(shell::root())
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("cannot start nice {command:?}"))?;
        let name = name.to_owned();
        Ok(Self { name, child, log })
    }

    /// Waits for its end, and prints its output.
    pub(crate) fn wait(mut self) -> anyhow::Result<()> {
        shell::step(&format!("wait for {}", self.name), || {
            let status = self.child.wait()?;
            shell::say(&String::from_utf8_lossy(&std::fs::read(&self.log)?));
            ensure!(status.success(), "it ended with {status}");
            Ok(())
        })
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ended_already = self.child.kill();
        let _reaped = self.child.wait();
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
