//! A running `tombolo up`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::{Bench, Kubectl, Process, Suite, free_ports, tombolo, wait_for};

/// The embedded control plane with its members, in a folder of its own.
#[derive(Debug)]
pub struct Up {
    /// Where its program and kubectl are.
    pub bench: Bench,
    /// The process. It is dropped before the folder, which holds its log.
    pub process: Process,
    /// Its folder, with room for the test's own files.
    pub folder: tempfile::TempDir,
    flags: Vec<String>,
    /// Without one, every start takes a new address.
    listen: Option<String>,
}

impl Up {
    /// Starts it with flags, and waits until it is ready with all its members, and with `--demo` the sample
    /// application.
    ///
    /// # Panics
    /// When it does not become ready.
    pub fn start(bench: &Bench, flags: &[&str]) -> Self {
        Self::start_in(bench, tempfile::tempdir().expect("a temporary folder"), flags)
    }

    /// The same in a folder whose directory `data` may exist.
    ///
    /// # Panics
    /// When it does not become ready.
    pub fn start_in(bench: &Bench, folder: tempfile::TempDir, flags: &[&str]) -> Self {
        let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let process = Self::launch(bench, folder.path(), None, &flags);
        let up = Self {
            bench: bench.clone(),
            folder,
            process,
            flags,
            listen: None,
        };
        up.wait_until_it_runs();
        up
    }

    fn launch(bench: &Bench, folder: &Path, listen: Option<&str>, flags: &[String]) -> Process {
        let listen = listen.map_or_else(|| format!("127.0.0.1:{}", free_ports()), str::to_owned);
        let mut command = tombolo(bench, &["up", "--listen", &listen, "--data-dir"]);
        command.arg(folder.join("data")).args(flags);
        Process::start("up", &mut command, folder)
    }

    /// Stops it and starts it again with the same flags and data.
    ///
    /// # Panics
    /// When it does not end, or does not become ready again.
    pub fn restart(&mut self) {
        self.launch_again();
        self.wait_until_it_runs();
    }

    /// The same, but waits for a text of its own output.
    ///
    /// # Panics
    /// When it does not end, or never says that.
    pub fn restart_until(&mut self, text: &str) {
        self.launch_again();
        self.wait_until_it_says(text);
    }

    /// From now on it starts at the address that it has now, and with other flags.
    ///
    /// # Panics
    /// When its kubeconfig does not say where it is.
    pub fn stay_here(&mut self, flags: &[&str]) {
        let server = self
            .kubectl()
            .run("config view -o jsonpath={.clusters[0].cluster.server}");
        let address = server.trim().strip_prefix("https://");
        self.listen = Some(address.expect("an address").to_owned());
        self.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    }

    /// Kills it, lets something happen to its folders meanwhile, and starts it again.
    ///
    /// # Panics
    /// When it does not become ready again.
    pub fn kill_and(&mut self, meanwhile: impl FnOnce(&Self)) {
        self.process.kill();
        meanwhile(self);
        self.process = Self::launch(
            &self.bench,
            self.folder.path(),
            self.listen.as_deref(),
            &self.flags,
        );
        self.wait_until_it_runs();
    }

    fn launch_again(&mut self) {
        self.process
            .stop(Duration::from_secs(10))
            .expect("it ends within ten seconds");
        self.process = Self::launch(
            &self.bench,
            self.folder.path(),
            self.listen.as_deref(),
            &self.flags,
        );
    }

    fn wait_until_it_runs(&self) {
        let has = |wanted: &str| self.flags.iter().any(|flag| flag.starts_with(wanted));
        self.wait_until_it_says(if has("--demo") {
            "Ctrl-C stops everything"
        } else if has("--members") {
            "clusters, all ready"
        } else {
            "kubeconfig: "
        });
    }

    fn wait_until_it_says(&self, text: &str) {
        wait_for("everything is ready", Duration::from_secs(60), || {
            let output = self.process.output();
            if output.contains(text) {
                Ok(())
            } else {
                Err(output)
            }
        });
    }

    pub fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    pub fn kubectl(&self) -> Kubectl {
        self.bench.kubectl(self.data().join("kubeconfig"))
    }

    /// Runs our own command line against it: its output, or its complaint.
    ///
    /// # Errors
    /// What it wrote to standard error when it failed.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn try_ours(&self, line: &[&str]) -> Result<String, String> {
        let (verb, rest) = line.split_at(if line[0] == "source" { 2 } else { 1 });
        let output = tombolo(&self.bench, verb)
            .env("TOMBOLO_KUBECTL", self.bench.realkube.join("bin/kubectl"))
            .arg("--data-dir")
            .arg(self.data())
            .args(rest)
            .output()
            .expect("it starts");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(format!("{line:?}: {}", text(&output.stderr)))
        }
    }

    /// Runs our own command line against it; it must succeed.
    ///
    /// # Panics
    /// When it fails, with what it said.
    pub fn ours(&self, line: &[&str]) -> String {
        self.try_ours(line)
            .unwrap_or_else(|complaint| panic!("{complaint}"))
    }

    /// What an application has to find here, in two members.
    ///
    /// # Panics
    /// When there is no way to them.
    pub fn suite(&self) -> Suite<'_> {
        Suite {
            admin: self.kubectl(),
            ours: Box::new(|line| self.try_ours(line)),
            clusters: ["member-1", "member-2"].map(|name| (name.to_owned(), self.member(name))),
            folder: self.folder.path().to_owned(),
        }
    }

    /// A kubectl that reaches a member through the hub.
    ///
    /// # Panics
    /// When there is no way to it within half a minute.
    pub fn member(&self, name: &str) -> Kubectl {
        let path = self.folder.path().join(format!("{name}.kubeconfig"));
        let text = wait_for("a kubeconfig through the hub", Duration::from_secs(30), || {
            self.try_ours(&["kubeconfig", name])
        });
        std::fs::write(&path, text).expect("a kubeconfig can be written");
        self.bench.kubectl(path)
    }
}
