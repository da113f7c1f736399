//! One Helm process: a clean environment, a private folder, secrets in memory files, and limits on time and memory.

use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use kubeio::CancellationToken;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::time::Instant;

/// The interval between checks of a process. Go evades `RLIMIT_DATA`, so its memory is polled.
const POLL: Duration = Duration::from_millis(10);
/// How long Helm has after SIGTERM to record that its operation failed.
const GRACE: Duration = Duration::from_secs(3);
/// How much of each output stream is read.
const OUTPUT_LIMIT: u64 = 1 << 20;
/// The environment variables that Helm inherits.
const INHERITED: [&str; 9] = [
    "PATH",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
];

/// An error from running Helm.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// There is no usable Helm binary.
    #[error(
        "{0}; install Helm 4, or 3.16 or later (https://helm.sh/docs/intro/install/), on the PATH of the \
         agent and of the controllers, or set --helm-binary"
    )]
    NoBinary(String),
    /// Helm failed with this message, or exceeded a limit. Do not log the text, which may quote values.
    #[error("{0}")]
    Failed(String),
    /// It was stopped because this process is shutting down or is no longer the deployer.
    #[error("interrupted")]
    Interrupted,
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Failed(format!("cannot run Helm: {error}"))
    }
}

/// The resource limits of a process.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) time: Duration,
    /// Bytes of anonymous memory; enforced on Linux.
    pub(crate) memory: u64,
}

/// The home and working directory of some Helm processes, and their secrets. Dropping it removes everything.
pub(crate) struct Workspace {
    folder: TempDir,
    /// The memory files, which last while they are open.
    files: Vec<File>,
    variables: Vec<(&'static str, String)>,
}

impl Workspace {
    pub(crate) fn new() -> Result<Self, Error> {
        let folder = tempfile::Builder::new()
            .prefix("tombolo-helm-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir();
        let folder = folder
            .map_err(|error| Error::Failed(format!("Helm needs a writable /tmp or TMPDIR: {error}")))?;
        Ok(Self {
            folder,
            files: Vec::new(),
            variables: Vec::new(),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Returns the path of an in-memory file, which a crash cannot leave behind. Helm opens our descriptor through
    /// `/proc`.
    #[cfg(target_os = "linux")]
    pub(crate) fn secret_file(&mut self, content: &[u8]) -> io::Result<String> {
        use std::os::fd::AsRawFd as _;
        let file = anonymous_file(content)?;
        let path = format!(
            "/proc/{}/fd/{}",
            std::fs::read_link("/proc/self")?.display(),
            file.as_raw_fd()
        );
        self.files.push(file);
        Ok(path)
    }

    /// Returns the path of a file that only this user can read, and that is deleted with the workspace.
    #[cfg(not(target_os = "linux"))]
    pub(crate) fn secret_file(&mut self, content: &[u8]) -> io::Result<String> {
        let (mut file, path) = tempfile::NamedTempFile::new_in(self.path())?.keep()?;
        file.write_all(content)?;
        self.files.push(file);
        Ok(path.display().to_string())
    }

    /// Sets a variable to the path of a [secret file](Self::secret_file).
    pub(crate) fn set_file(&mut self, variable: &'static str, content: &[u8]) -> io::Result<()> {
        let path = self.secret_file(content)?;
        self.variables.push((variable, path));
        Ok(())
    }

    /// Runs a process to its end and returns its standard output. Dropping the future kills it.
    pub(crate) async fn run(
        &self,
        program: &Path,
        arguments: &[impl AsRef<OsStr>],
        input: &[u8],
        limits: Limits,
        stop: &CancellationToken,
    ) -> Result<String, Error> {
        let (stdout, stderr) = (anonymous_file(b"")?, anonymous_file(b"")?);
        let inherited = INHERITED
            .into_iter()
            .filter_map(|name| Some((name, std::env::var_os(name)?)));
        let spawned = Command::new(program)
            .args(arguments)
            .env_clear()
            .envs(inherited)
            .envs([("HOME", self.path()), ("TMPDIR", self.path())])
            // A soft limit, so that Go collects garbage before the process is killed.
            .env("GOMEMLIMIT", (limits.memory / 4 * 3).to_string())
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .current_dir(self.path())
            // Ctrl-C in a terminal then reaches only this process, which stops Helm gracefully.
            .process_group(0)
            .stdin(anonymous_file(input)?)
            .stdout(stdout.try_clone()?)
            .stderr(stderr.try_clone()?)
            .spawn();
        let mut process =
            Process(spawned.map_err(|error| Error::NoBinary(format!("cannot run {program:?}: {error}")))?);
        let status = process.supervise(limits, stop).await?;
        let (stdout, stderr) = (read(stdout)?, read(stderr)?);
        if status.success() {
            return Ok(stdout);
        }
        let error = charts::output::error(&stdout, &stderr);
        Err(Error::Failed(if error.is_empty() {
            format!("Helm failed with {status}")
        } else {
            error
        }))
    }
}

/// A child process that is killed on drop.
struct Process(Child);

impl Process {
    async fn supervise(&mut self, limits: Limits, stop: &CancellationToken) -> Result<ExitStatus, Error> {
        let started = Instant::now();
        let mut terminated: Option<(Instant, Error)> = None;
        loop {
            match (self.0.try_wait()?, &terminated) {
                (Some(status), None) => return Ok(status),
                (Some(_), Some((_, error))) => return Err(error.clone()),
                (None, Some((since, error))) if since.elapsed() > GRACE => return Err(error.clone()),
                (None, _) => {}
            }
            if self.anonymous_memory().is_some_and(|bytes| bytes > limits.memory) {
                let limit = limits.memory >> 20;
                return Err(Error::Failed(format!(
                    "Helm was killed because it used more than {limit} MiB of memory (--helm-memory-limit)"
                )));
            }
            if terminated.is_none() && (stop.is_cancelled() || started.elapsed() > limits.time) {
                kill_process(Pid::from_child(&self.0), Signal::TERM).map_err(io::Error::from)?;
                let timed_out =
                    || Error::Failed(format!("Helm did not finish within {} s", limits.time.as_secs()));
                let error = if stop.is_cancelled() {
                    Error::Interrupted
                } else {
                    timed_out()
                };
                terminated = Some((Instant::now(), error));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    fn anonymous_memory(&self) -> Option<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id())).ok()?;
        let kibibytes: u64 = status
            .split_once("RssAnon:")?
            .1
            .split_whitespace()
            .next()?
            .parse()
            .ok()?;
        Some(kibibytes << 10)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both do nothing to a process that has been waited for.
        let _killed = self.0.kill();
        let _reaped = self.0.wait();
    }
}

/// Returns an unlinked file with this content, rewound to the start.
fn anonymous_file(content: &[u8]) -> io::Result<File> {
    #[cfg(target_os = "linux")]
    let mut file = File::from(rustix::fs::memfd_create("helm", rustix::fs::MemfdFlags::CLOEXEC)?);
    #[cfg(not(target_os = "linux"))]
    let mut file = tempfile::tempfile()?;
    file.write_all(content)?;
    file.rewind()?;
    Ok(file)
}

fn read(mut file: File) -> io::Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(OUTPUT_LIMIT).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GENEROUS: Limits = Limits {
        time: Duration::from_secs(120),
        memory: 1 << 30,
    };

    async fn shell(workspace: &Workspace, script: &str, limits: Limits) -> Result<String, Error> {
        let stop = CancellationToken::new();
        workspace
            .run(Path::new("/bin/sh"), &["-c", script], b"values", limits, &stop)
            .await
    }

    #[tokio::test]
    async fn isolates_the_process_and_cleans_up() {
        let mut workspace = Workspace::new().unwrap();
        workspace.set_file("KUBECONFIG", b"token ").unwrap();
        // cargo gives its tests this variable.
        let script = "cat \"$KUBECONFIG\" - && touch ~/cache && printf %s \"$CARGO_MANIFEST_DIR\"";
        assert_eq!(
            shell(&workspace, script, GENEROUS).await,
            Ok("token values".to_owned())
        );
        let folder = workspace.path().to_owned();
        assert!(folder.join("cache").exists());
        assert_eq!(folder.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        drop(workspace);
        assert!(!folder.exists());
    }

    #[tokio::test]
    async fn failures_and_limits_are_reported() {
        let workspace = Workspace::new().unwrap();
        let no_time = Limits {
            time: Duration::ZERO,
            ..GENEROUS
        };
        let tight = Limits {
            memory: 8 << 20,
            ..GENEROUS
        };
        let mut table = vec![
            ("echo 'Error: no' >&2; exit 1", GENEROUS, "no"),
            ("kill -KILL $$", GENEROUS, "Helm failed with signal: 9"),
            ("exec sleep 600", no_time, "Helm did not finish within 0 s"),
        ];
        if cfg!(target_os = "linux") {
            let script = "x=$(head -c 20000000 /dev/zero | tr '\\0' x); while :; do :; done";
            table.push((script, tight, "Helm was killed because it used more than 8 MiB"));
        }
        for (script, limits, expected) in table {
            let error = shell(&workspace, script, limits).await.unwrap_err().to_string();
            assert!(error.starts_with(expected), "{script}: {error}");
        }
        let missing = workspace.path().join("helm");
        let error = workspace
            .run(&missing, &["version"], b"", GENEROUS, &CancellationToken::new())
            .await;
        assert!(matches!(error, Err(Error::NoBinary(_))), "{error:?}");
    }
}
