//! Processes that end with their handles, and what they cost.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process};

use crate::wait::poll;

/// What `/proc/PID/stat` counts in a second, on every Linux.
const TICKS: f64 = 100.0;

/// A background process whose output goes to a file. Dropping it ends it.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts it, and appends its output to `log`.
    pub fn spawn(command: &mut Command, log: &Path) -> anyhow::Result<Self> {
        let file = File::options().create(true).append(true).open(log);
        let file = file.with_context(|| format!("cannot open {}", log.display()))?;
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file);
        let child = command
            .spawn()
            .with_context(|| format!("cannot start {command:?}"))?;
        Ok(Self {
            name: log.file_stem().unwrap_or_default().display().to_string(),
            child,
            log: log.to_owned(),
        })
    }

    /// Starts it with an empty log, `<folder>/<name>.log`.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn start(name: &str, command: &mut Command, folder: &Path) -> Self {
        let log = folder.join(format!("{name}.log"));
        File::create(&log).expect("a log file can be made");
        Self::spawn(command, &log).unwrap_or_else(|error| panic!("{error:#}"))
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// See [`processor_seconds`].
    pub fn processor_seconds(&self) -> anyhow::Result<f64> {
        processor_seconds(self.id())
    }

    /// Includes the programs that it has run.
    pub fn processor_seconds_with_children(&self) -> anyhow::Result<f64> {
        Ok(self.processor_seconds()? + children_seconds(self.id())?)
    }

    /// See [`memory_kib`].
    pub fn memory_kib(&self, line: &str) -> anyhow::Result<f64> {
        memory_kib(self.id(), line)
    }

    /// Its state as `ps` prints it, such as `S` (sleeping), `T` (stopped) or `Z` (exited); empty if unknown.
    pub fn state(&self) -> String {
        let output = Command::new("ps")
            .args(["-o", "stat=", "-p", &self.id().to_string()])
            .output();
        output
            .map(|it| String::from_utf8_lossy(&it.stdout).trim().to_owned())
            .unwrap_or_default()
    }

    /// How it ended, if it did.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Waits until it ends by itself.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait()
    }

    /// Asks it to end (SIGTERM) and waits.
    ///
    /// # Errors
    /// When it is not gone within `limit`; it is killed then.
    pub fn stop(&mut self, limit: Duration) -> io::Result<ExitStatus> {
        if let Some(status) = self.child.try_wait()? {
            return Ok(status);
        }
        kill_process(Pid::from_child(&self.child), Signal::TERM)?;
        if let Ok(status) = poll(limit, || self.ended().ok_or(())) {
            return Ok(status);
        }
        self.child.kill()?;
        Err(io::Error::other(format!(
            "{} did not end within {limit:?}",
            self.name
        )))
    }

    /// Holds it still (SIGSTOP) while something happens.
    ///
    /// # Panics
    /// When it is gone.
    pub fn held(&self, meanwhile: impl FnOnce()) {
        let send = |signal: Signal| {
            let sent = kill_process(Pid::from_child(&self.child), signal);
            assert!(sent.is_ok(), "{} is gone", self.name);
        };
        send(Signal::STOP);
        meanwhile();
        send(Signal::CONT);
    }

    /// Ends it at once (SIGKILL).
    pub fn kill(&mut self) {
        let _gone_already = self.child.kill();
        let _reaped = self.child.wait();
    }
}

impl Drop for Process {
    #[expect(
        clippy::print_stderr,
        reason = "the log of a failed test is what a person needs"
    )]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let output = self.output();
            let tail: Vec<&str> = output.lines().rev().take(40).collect();
            let status = self
                .ended()
                .map_or_else(|| "running".to_owned(), |it| it.to_string());
            eprintln!("--- the end of {}'s output ({status}):", self.name);
            for line in tail.into_iter().rev() {
                eprintln!("{line}");
            }
        }
        self.kill();
    }
}

/// Time that a process has spent on processors.
pub fn processor_seconds(pid: u32) -> anyhow::Result<f64> {
    cpu_times(pid, 11)
}

/// Time that the finished children of a process have spent on processors.
pub fn children_seconds(pid: u32) -> anyhow::Result<f64> {
    cpu_times(pid, 13)
}

/// Adds the user and system time at a position of `stat`.
fn cpu_times(pid: u32, position: usize) -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // Behind the name, which may hold anything: state is the first, user and system time the 12th and 13th.
    let (_, fields) = stat.rsplit_once(')').context("no name in stat")?;
    let mut times = fields.split_whitespace().skip(position).take(2);
    let mut next = || -> anyhow::Result<f64> { Ok(times.next().context("no times in stat")?.parse()?) };
    Ok((next()? + next()?) / TICKS)
}

/// A line of `/proc/PID/status`. `VmRSS`: what is resident now; `VmHWM`: what was at most.
pub fn memory_kib(pid: u32, line: &str) -> anyhow::Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let value = status
        .lines()
        .find_map(|found| found.strip_prefix(line)?.strip_prefix(':'))
        .and_then(|value| value.split_whitespace().next())
        .with_context(|| format!("process {pid} has no {line}"))?;
    Ok(value.parse()?)
}
