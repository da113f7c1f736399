//! Replaces the proxy's program on a converted node. Its unit, its data, the kubelet and the containers are not touched.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write};
use std::path::Path;
use std::time::Duration;

use edge_api::proxy_upgrade::SKIP_LABEL;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::host::{self, Host};
use crate::rollback::{self, NEXT_PROGRAM};
use crate::steps::{PROXY_PROGRAM, PROXY_SERVICE, PROXY_UNIT};
use crate::{Error, HostArgs, files, health};

/// The consecutive successful probes that confirm an upgrade, so that a proxy which crashes soon is rolled back.
const SUCCESS_THRESHOLD: u32 = 10;
const VERSION_TIMEOUT: Duration = Duration::from_secs(30);

/// Makes `program`, which may be of another release, the edge proxy. While the node is offline, it waits.
///
/// # Errors
/// [`Error::RolledBack`] if the new proxy is not ready and connected within `args.timeout`. The node also rolls back if
/// this process dies.
pub async fn upgrade(args: &HostArgs, program: &Path, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    // Open the program first, because it is not visible after a chroot.
    let mut file = File::open(program).map_err(Error::file("read", program))?;
    let mut upgrade = Upgrade::open(args, out)?;
    // The pod of a deleted Job may still be running.
    let unit = upgrade.host.path(PROXY_UNIT);
    let lock = File::open(&unit).and_then(|file| file.lock().map(|()| file));
    let _lock = lock.map_err(Error::file("lock", Path::new(&unit)))?;
    rollback::finish(&upgrade.host).await?;
    loop {
        upgrade.print_progress("Waiting until the current proxy reaches the API server");
        while !upgrade.is_online().await? {}
        io::Seek::rewind(&mut file).map_err(Error::file("read", program))?;
        let result = upgrade.replace_program(&file).await;
        upgrade.print_progress("Removing the rollback service");
        rollback::finish(&upgrade.host).await?;
        // If the previous proxy cannot connect either, the link is down, and the new one gets another attempt.
        if !matches!(result, Err(Error::RolledBack(_))) || upgrade.is_online().await? {
            return result;
        }
    }
}

struct Upgrade<'a> {
    host: Host,
    flags: Vec<String>,
    serve_port: u16,
    proxy_port: u16,
    timeout: Duration,
    out: &'a mut (dyn Write + Send),
}

impl<'a> Upgrade<'a> {
    fn open(args: &HostArgs, out: &'a mut (dyn Write + Send)) -> Result<Self, Error> {
        let host = Host::enter(args)?;
        let unit = host
            .read(PROXY_UNIT)?
            .filter(|unit| unit.contains(files::UNIT_HEADER));
        let flags = files::unit_flags(&unit.unwrap_or_default());
        let port = |prefix| {
            flags
                .iter()
                .find_map(|flag| flag.strip_prefix(prefix)?.parse().ok())
        };
        let Some((serve_port, proxy_port)) = port("--serve-port=").zip(port("--proxy-port=")) else {
            return Err(Error::PreconditionFailed(format!(
                "{} is missing, or was not written by `join --edge`; to skip this node, label it {SKIP_LABEL}=true",
                host.path(PROXY_UNIT)
            )));
        };
        Ok(Self {
            host,
            flags,
            serve_port,
            proxy_port,
            timeout: args.timeout,
            out,
        })
    }

    fn print_progress(&mut self, line: &str) {
        // A closed log must not stop an upgrade halfway.
        let _best_effort = writeln!(self.out, "{line}").and_then(|()| self.out.flush());
    }

    fn probe_period(&self) -> Duration {
        (self.timeout / (4 * SUCCESS_THRESHOLD)).min(Duration::from_secs(1))
    }

    async fn is_online(&mut self) -> Result<bool, Error> {
        health::wait(PROXY_SERVICE, self.serve_port, "/v1/status", rollback::TIMEOUT).await?;
        // The first request of a proxy that has just started can be slow.
        for _ in 0..3 {
            if health::check_connection(self.proxy_port).await.is_ok() {
                return Ok(true);
            }
            sleep(self.probe_period()).await;
        }
        Ok(false)
    }

    async fn replace_program(&mut self, program: &File) -> Result<(), Error> {
        let next = self.host.path(NEXT_PROGRAM);
        self.host.write(NEXT_PROGRAM, 0o755, program)?;
        if have_same_content(&next, &self.host.path(PROXY_PROGRAM)).unwrap_or(false) {
            self.print_progress("The node already has this program");
            return Ok(());
        }
        self.print_progress("Checking the new program");
        check_program(next.clone(), self.flags.clone()).await?;
        rollback::install(&self.host, self.timeout)?;
        self.print_progress("Starting the rollback service");
        rollback::start(&self.host).await?;
        self.print_progress("Replacing the program");
        self.host
            .change_entry(PROXY_PROGRAM, |path| fs::rename(&next, path))?;
        self.print_progress("Restarting the proxy");
        self.host.systemctl(&["restart", PROXY_SERVICE])?;
        self.print_progress("Waiting until the new proxy is ready and connected");
        self.wait_until_healthy().await?;
        self.print_progress("Confirming the upgrade");
        rollback::confirm(&self.host)
    }

    async fn wait_until_healthy(&mut self) -> Result<(), Error> {
        let (started, mut successes) = (Instant::now(), 0);
        let mut last_problem = "it was not ready for long enough".to_owned();
        while successes < SUCCESS_THRESHOLD {
            sleep(self.probe_period()).await;
            let probed = match health::get(self.serve_port, "/v1/readyz").await {
                Ok(()) => health::check_connection(self.proxy_port)
                    .await
                    .map_err(|why| format!("it did not reach the API server: {why}")),
                Err(why) => Err(format!("it was not ready: {why}")),
            };
            // Once the rollback has begun, a response may be the previous proxy's.
            if !rollback::is_counting_down(&self.host) || started.elapsed() > self.timeout + rollback::TIMEOUT
            {
                return Err(Error::RolledBack(last_problem));
            }
            match probed {
                Ok(()) => successes += 1,
                Err(problem) => (successes, last_problem) = (0, problem),
            }
        }
        Ok(())
    }
}

/// Checks that a program runs with the libraries of the host, and knows the node's flags.
async fn check_program(program: String, flags: Vec<String>) -> Result<(), Error> {
    let (sender, receiver) = oneshot::channel();
    // Unlike a blocking task, a thread does not delay the exit if the program hangs.
    std::thread::spawn(move || {
        let flags = Vec::from_iter(flags.iter().map(String::as_str));
        drop(sender.send(host::run(
            Path::new(&program),
            &[&["edge"], &flags[..], &["--version"]].concat(),
        )));
    });
    let problem = match timeout(VERSION_TIMEOUT, receiver).await {
        // The command is left out, because a flag may hold a secret.
        Ok(Ok(Err(Error::Command { output, .. }))) => Vec::from_iter(output.split_whitespace()).join(" "),
        Ok(Ok(result)) => return result.map(drop),
        Ok(Err(_)) | Err(_) => format!("--version did not return within {VERSION_TIMEOUT:?}"),
    };
    Err(Error::PreconditionFailed(format!(
        "the new program does not run on this node with its flags: {problem}"
    )))
}

fn have_same_content(left: &str, right: &str) -> io::Result<bool> {
    let (mut left, mut right) = (
        BufReader::new(File::open(left)?),
        BufReader::new(File::open(right)?),
    );
    loop {
        let (ours, theirs) = (left.fill_buf()?, right.fill_buf()?);
        let length = ours.len().min(theirs.len());
        if length == 0 || ours[..length] != theirs[..length] {
            return Ok(ours == theirs);
        }
        left.consume(length);
        right.consume(length);
    }
}
