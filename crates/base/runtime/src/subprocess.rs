//! Runs another program with a clean environment, a private folder, secrets in memory files, and resource limits. The
//! entry type is [`Workspace`].

mod pipe;
mod sandbox;

use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The interval between checks of a process. `RLIMIT_DATA` does not limit Go programs, so memory is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a process has after SIGTERM to record that its operation failed.
const GRACE_PERIOD: Duration = Duration::from_secs(3);
/// How much of each output stream is read, unless [`Limits::size`] is set.
const OUTPUT_LIMIT: u64 = 1 << 20;
/// The environment variables that a process inherits.
const INHERITED_VARIABLES: [&str; 9] = [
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

/// Why a process did not succeed. Each message is worded to be printed after the program's name.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot be started: {0}")]
    Spawn(io::Error),
    #[error("failed with {status}")]
    Exit {
        status: ExitStatus,
        stdout: String,
        stderr: String,
    },
    #[error("did not finish within {} s", .0.as_secs())]
    Time(Duration),
    #[error("was killed because it used more than {} MiB of memory", .0 >> 20)]
    Memory(u64),
    #[error("was stopped because it wrote more than {} MiB", .0 >> 20)]
    Size(u64),
    #[error("was interrupted")]
    Interrupted,
    #[error("cannot be run: {0}")]
    Io(#[from] io::Error),
}

/// The resource limits of a process.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The wall-clock timeout.
    pub time: Duration,
    /// Bytes of anonymous memory; enforced on Linux.
    pub memory: u64,
    /// Bytes of output and of files in the workspace.
    pub size: Option<u64>,
}

/// A private folder in which child processes run, and the secret files passed to them. The folder is both their home
/// and their working directory. Dropping the workspace removes the folder and the secrets.
pub struct Workspace {
    folder: TempDir,
    /// The in-memory files, which exist only while they are open.
    secret_files: Vec<File>,
    env_vars: Vec<(&'static str, String)>,
    pipes: Vec<pipe::Pipe>,
    /// If processes are confined, what they may read besides the folder.
    readable: Option<Vec<PathBuf>>,
}

impl std::fmt::Debug for Workspace {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.folder.fmt(formatter)
    }
}

impl Workspace {
    /// Creates a folder that is named after `purpose`.
    ///
    /// # Errors
    /// If the temporary directory is not writable.
    pub fn new(purpose: &str) -> io::Result<Self> {
        let folder = tempfile::Builder::new()
            .prefix(&format!("tombolo-{purpose}-"))
            .permissions(Permissions::from_mode(0o700))
            .tempdir();
        let folder = folder
            .map_err(|error| io::Error::other(format!("a writable /tmp or TMPDIR is required: {error}")))?;
        Ok(Self {
            folder,
            secret_files: Vec::new(),
            env_vars: Vec::new(),
            pipes: Vec::new(),
            readable: None,
        })
    }

    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Confines processes with Landlock, where the kernel has it. They can write only in the folder, also read
    /// `readable` and the system's programs and libraries, and cannot use TCP.
    ///
    /// They cannot open a [secret file](Self::secret_file). Use their input or a [pipe](Self::secret_pipe) instead.
    pub fn confine(&mut self, readable: &[&Path]) {
        self.readable = Some(readable.iter().map(PathBuf::from).collect());
    }

    /// Lets processes read `content` at a private path, any number of times. On Linux that is a named pipe, so a
    /// crash leaves no content behind.
    ///
    /// # Errors
    /// If the pipe cannot be created.
    pub fn secret_pipe(&mut self, path: &Path, content: Vec<u8>) -> io::Result<()> {
        let pipe = pipe::Pipe {
            path: self.path().join(path),
            content,
        };
        pipe.create()?;
        self.pipes.push(pipe);
        Ok(())
    }

    /// Returns the path of an in-memory file, which a crash cannot leave behind. The process opens it through
    /// `/proc`.
    ///
    /// # Errors
    /// If the file cannot be created.
    #[cfg(target_os = "linux")]
    pub fn secret_file(&mut self, content: &[u8]) -> io::Result<String> {
        use std::os::fd::AsRawFd as _;
        let file = anonymous_file(content)?;
        // ssh refuses a key that others may read.
        file.set_permissions(Permissions::from_mode(0o600))?;
        let path = format!(
            "/proc/{}/fd/{}",
            std::fs::read_link("/proc/self")?.display(),
            file.as_raw_fd()
        );
        self.secret_files.push(file);
        Ok(path)
    }

    /// Returns the path of a file that only this user can read, and that is deleted with the workspace.
    ///
    /// # Errors
    /// If the file cannot be created.
    #[cfg(not(target_os = "linux"))]
    pub fn secret_file(&mut self, content: &[u8]) -> io::Result<String> {
        let (mut file, path) = tempfile::NamedTempFile::new_in(self.path())?.keep()?;
        file.write_all(content)?;
        self.secret_files.push(file);
        Ok(path.display().to_string())
    }

    /// Sets a variable to the path of a [secret file](Self::secret_file).
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn set_env_to_secret_file(&mut self, variable: &'static str, content: &[u8]) -> io::Result<()> {
        let path = self.secret_file(content)?;
        self.env_vars.push((variable, path));
        Ok(())
    }

    /// Sets an environment variable. A process passes it on to those that it starts, so prefer a file for a secret.
    pub fn set(&mut self, variable: &'static str, value: &str) {
        self.env_vars.push((variable, value.to_owned()));
    }

    /// Runs a process to completion and returns its standard output. Dropping the future kills it.
    ///
    /// # Errors
    /// If the process does not exit with status 0 within the limits.
    pub async fn run(
        &self,
        program: &Path,
        arguments: &[impl AsRef<OsStr>],
        input: &[u8],
        limits: Limits,
        stop: &CancellationToken,
    ) -> Result<String, Error> {
        self.run_binary(program, arguments, input, limits, stop)
            .await
            .map(|it| lossy(&it))
    }

    /// Like [`Self::run`], for output that need not be UTF-8.
    ///
    /// # Errors
    /// If the process does not exit with status 0 within the limits.
    pub async fn run_binary(
        &self,
        program: &Path,
        arguments: &[impl AsRef<OsStr>],
        input: &[u8],
        limits: Limits,
        stop: &CancellationToken,
    ) -> Result<Vec<u8>, Error> {
        let (stdout, stderr) = (anonymous_file(b"")?, anonymous_file(b"")?);
        let inherited = INHERITED_VARIABLES
            .into_iter()
            .filter_map(|name| Some((name, std::env::var_os(name)?)));
        // With a bare name and another environment, `spawn` forks, which copies this process's page tables.
        let mut command = Command::new(find(program).as_deref().unwrap_or(program));
        command
            .args(arguments)
            .env_clear()
            .envs(inherited)
            .envs([("HOME", self.path()), ("TMPDIR", self.path())])
            // A soft limit, so that Go collects garbage before the process is killed.
            .env("GOMEMLIMIT", (limits.memory / 4 * 3).to_string())
            .envs(self.env_vars.iter().map(|(name, value)| (name, value)))
            .current_dir(self.path())
            // Ctrl-C in a terminal then reaches only this process, which stops the child gracefully.
            .process_group(0)
            .stdin(anonymous_file(input)?)
            .stdout(stdout.try_clone()?)
            .stderr(stderr.try_clone()?);
        let spawned = match &self.readable {
            Some(readable) => sandbox::spawn(&mut command, self.path(), readable),
            None => command.spawn(),
        };
        let mut process = Process(spawned.map_err(Error::Spawn)?);
        let bytes_written = || {
            [&stdout, &stderr]
                .iter()
                .flat_map(|file| file.metadata())
                .map(|metadata| metadata.len())
                .sum::<u64>()
                + directory_size(self.path())
        };
        let status = tokio::select! {
            biased;
            status = process.supervise(limits, stop, bytes_written) => status?,
            Err(error) = pipe::serve(&self.pipes) => return Err(error.into()),
        };
        let (stdout, stderr) = (
            read_output(stdout, limits.size.unwrap_or(OUTPUT_LIMIT))?,
            read_output(stderr, OUTPUT_LIMIT)?,
        );
        if status.success() {
            return Ok(stdout);
        }
        Err(Error::Exit {
            status,
            stdout: lossy(&stdout),
            stderr: lossy(&stderr),
        })
    }
}

/// Looks up a program's name in `PATH`.
pub fn find(program: &Path) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").filter(|_| program.components().count() == 1)?;
    let is_executable = |it: &PathBuf| {
        it.metadata()
            .is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
    };
    std::env::split_paths(&path)
        .filter(|it| it.is_absolute())
        .map(|it| it.join(program))
        .find(is_executable)
}

/// A child process that is killed on drop.
struct Process(Child);

impl Process {
    async fn supervise(
        &mut self,
        limits: Limits,
        stop: &CancellationToken,
        bytes_written: impl Fn() -> u64,
    ) -> Result<ExitStatus, Error> {
        let started = Instant::now();
        let mut terminated: Option<(Instant, Error)> = None;
        loop {
            let status = self.0.try_wait()?;
            if let Some((_, error)) = terminated
                .take_if(|(signalled_at, _)| status.is_some() || signalled_at.elapsed() > GRACE_PERIOD)
            {
                return Err(error);
            }
            if let Some(limit) = limits.size.filter(|limit| bytes_written() > *limit) {
                return Err(Error::Size(limit));
            }
            if let Some(status) = status {
                return Ok(status);
            }
            if self.anonymous_memory().is_some_and(|bytes| bytes > limits.memory) {
                return Err(Error::Memory(limits.memory));
            }
            if terminated.is_none() && (stop.is_cancelled() || started.elapsed() > limits.time) {
                kill_process_group(Pid::from_child(&self.0), Signal::TERM).map_err(io::Error::from)?;
                let error = if stop.is_cancelled() {
                    Error::Interrupted
                } else {
                    Error::Time(limits.time)
                };
                terminated = Some((Instant::now(), error));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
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
        // Once the child has been reaped, another process may reuse its PID.
        if matches!(self.0.try_wait(), Ok(None)) {
            let _killed = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        }
        let _reaped = self.0.wait();
    }
}

/// Returns an unlinked file with this content, rewound to the start.
fn anonymous_file(content: &[u8]) -> io::Result<File> {
    #[cfg(target_os = "linux")]
    let mut file = File::from(rustix::fs::memfd_create(
        "tombolo",
        rustix::fs::MemfdFlags::CLOEXEC,
    )?);
    #[cfg(not(target_os = "linux"))]
    let mut file = tempfile::tempfile()?;
    file.write_all(content)?;
    file.rewind()?;
    Ok(file)
}

fn directory_size(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .flat_map(|entry| {
            entry.metadata().map(|metadata| {
                if metadata.is_dir() {
                    directory_size(&entry.path())
                } else {
                    metadata.len()
                }
            })
        })
        .sum()
}

fn read_output(mut file: File, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GENEROUS_LIMITS: Limits = Limits {
        time: Duration::from_secs(120),
        memory: 1 << 30,
        size: Some(1 << 20),
    };

    async fn run_shell(workspace: &Workspace, script: &str, limits: Limits) -> Result<String, Error> {
        let stop = CancellationToken::new();
        workspace
            .run(Path::new("/bin/sh"), &["-c", script], b"values", limits, &stop)
            .await
    }

    #[tokio::test]
    async fn isolates_the_process_and_cleans_up() {
        let mut workspace = Workspace::new("test").unwrap();
        workspace.set_env_to_secret_file("KUBECONFIG", b"token ").unwrap();
        // Cargo sets CARGO_MANIFEST_DIR for tests; the child must not inherit it.
        let script = "cat \"$KUBECONFIG\" - && touch ~/cache && printf %s \"$CARGO_MANIFEST_DIR\"";
        assert_eq!(
            run_shell(&workspace, script, GENEROUS_LIMITS).await.unwrap(),
            "token values"
        );
        let folder = workspace.path().to_owned();
        assert!(folder.join("cache").exists());
        assert_eq!(folder.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        drop(workspace);
        assert!(!folder.exists());
    }

    #[tokio::test]
    #[cfg(target_os = "linux")]
    async fn a_pipe_can_be_read_repeatedly_and_stores_nothing() {
        let mut workspace = Workspace::new("test").unwrap();
        workspace.confine(&[]);
        workspace
            .secret_pipe("key".as_ref(), vec![b'x'; 100_000])
            .unwrap();
        let read = run_shell(&workspace, "test -p key && cat key key key", GENEROUS_LIMITS).await;
        assert_eq!(read.unwrap().len(), 300_000);
    }

    #[tokio::test]
    #[cfg(target_os = "linux")]
    async fn a_confined_process_reaches_only_what_it_is_given() {
        use landlock::{AccessNet, CompatLevel, Compatible as _, Ruleset, RulesetAttr as _};
        let has_landlock = Ruleset::default()
            .set_compatibility(CompatLevel::HardRequirement)
            .handle_access(AccessNet::ConnectTcp)
            .is_ok();
        let [given, other] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let [mut confined, mut free] = [(); 2].map(|()| Workspace::new("test").unwrap());
        confined.confine(&[given.path()]);
        for (script, is_allowed) in [
            ("echo >own && cat own /dev/stdin >/dev/null".to_owned(), true),
            (format!("cat {}", given.path().display()), true),
            (format!("echo >{}", given.path().display()), false),
            (format!("cat {}", other.path().display()), false),
            (format!("cat {}", free.secret_file(b"token").unwrap()), false),
            ("cat /proc/$PPID/status".to_owned(), false),
            (format!("bash -c 'echo >/dev/tcp/127.0.0.1/{port}'"), false),
        ] {
            if is_allowed || has_landlock {
                let result = run_shell(&confined, &script, GENEROUS_LIMITS).await;
                assert_eq!(result.is_ok(), is_allowed, "{script}: {result:?}");
            }
            run_shell(&free, &script, GENEROUS_LIMITS).await.unwrap();
        }

        run_shell(
            &free,
            "printf '#!/bin/sh\ncat $1' >wrapper && chmod +x wrapper",
            GENEROUS_LIMITS,
        )
        .await
        .unwrap();
        confined
            .run(
                &free.path().join("wrapper"),
                &[other.path()],
                b"",
                GENEROUS_LIMITS,
                &CancellationToken::new(),
            )
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn failures_and_limits_are_reported() {
        let workspace = Workspace::new("test").unwrap();
        let zero_timeout = Limits {
            time: Duration::ZERO,
            ..GENEROUS_LIMITS
        };
        let low_memory = Limits {
            memory: 8 << 20,
            ..GENEROUS_LIMITS
        };
        let mut cases = vec![
            (
                "echo 'Error: no' >&2; exit 1",
                GENEROUS_LIMITS,
                "failed with exit status: 1",
            ),
            (
                "exec yes",
                GENEROUS_LIMITS,
                "was stopped because it wrote more than 1 MiB",
            ),
            ("kill -KILL $$", GENEROUS_LIMITS, "failed with signal: 9"),
            ("exec sleep 600", zero_timeout, "did not finish within 0 s"),
        ];
        if cfg!(target_os = "linux") {
            let script = "x=$(head -c 20000000 /dev/zero | tr '\\0' x); while :; do :; done";
            cases.push((script, low_memory, "was killed because it used more than 8 MiB"));
        }
        for (script, limits, expected) in cases {
            let error = run_shell(&workspace, script, limits)
                .await
                .unwrap_err()
                .to_string();
            assert!(error.starts_with(expected), "{script}: {error}");
        }
        let missing = workspace.path().join("missing");
        let error = workspace
            .run(
                &missing,
                &["version"],
                b"",
                GENEROUS_LIMITS,
                &CancellationToken::new(),
            )
            .await;
        assert!(matches!(error, Err(Error::Spawn(_))), "{error:?}");
    }
}
