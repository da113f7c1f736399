//! Real nodes with real containers, through `tests/realkube/node.sh`. They need root.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::{Bench, ControlPlane, Process, wait_for};

/// Names the folder of a [`Site`], inside it.
const INSIDE: &str = "TOMBOLO_SITE";

/// The name of Tombolo's image on the nodes of [`Site::enter_with_image`].
pub const IMAGE: &str = concat!("localhost/tombolo:", env!("CARGO_PKG_VERSION"));

/// Network, mount and PID namespaces for one test, in which control planes listen on 10.77.0.1.
#[derive(Debug)]
pub struct Site {
    /// The programs. Control planes keep their state in [`Site::folder`].
    pub bench: Bench,
    /// For the test's files; it is removed afterwards.
    pub folder: PathBuf,
}

impl Site {
    /// Runs the test named `test` (`module::function`) again inside new namespaces, with further environment variables
    /// such as `KCM_FLAGS`. Only there does this return a site; outside, the test is done when it returns.
    ///
    /// # Panics
    /// When the test fails inside.
    pub fn enter(test: &str, variables: &[(&str, &str)]) -> Option<Self> {
        let bench = Bench::find()?;
        if let Some(folder) = std::env::var_os(INSIDE).map(PathBuf::from) {
            run(script("images.sh").arg(&folder));
            return Some(Self { bench, folder });
        }
        let needs = "test $(id -u) = 0 && unshare --net --pid --fork true && test -x /usr/lib/cni/bridge && \
                     hash containerd ctr runc ip nsenter iptables nft conntrack busybox tar python3";
        if try_run(Command::new("bash").args(["-c", needs])).is_err() {
            testkit::skip("real nodes need root and the packages that .ci/run installs");
            return None;
        }
        // Not in /tmp, where overlayfs may not work. The pids in it mean nothing outside the site.
        let folder = tempfile::tempdir_in(&bench.realkube).expect("a temporary folder");
        let binaries = bench
            .realkube
            .join("bin")
            .canonicalize()
            .expect("the binaries exist");
        std::os::unix::fs::symlink(binaries, folder.path().join("bin")).expect("a link can be made");
        let status = script("node.sh")
            .arg("site")
            .arg(std::env::current_exe().expect("the test has a program"))
            .args(["--exact", test, "--nocapture"])
            .envs(variables.iter().copied())
            .envs([(INSIDE, folder.path()), ("TOMBOLO_REALKUBE", folder.path())])
            .status();
        assert!(status.expect("bash starts").success(), "{test} failed");
        assert!(folder.path().join("images").exists(), "there is no test {test}");
        None
    }

    /// Like [`Site::enter`], and every node has [`IMAGE`]: the archive of `cargo xtask image` that `TOMBOLO_IMAGE` names.
    ///
    /// # Panics
    /// As [`Site::enter`] does.
    pub fn enter_with_image(test: &str, variables: &[(&str, &str)]) -> Option<Self> {
        let Some(archive) = std::env::var_os("TOMBOLO_IMAGE") else {
            testkit::skip("TOMBOLO_IMAGE is not set; `cargo xtask test` sets it where nft is installed");
            return None;
        };
        let archive = std::fs::canonicalize(archive).expect("TOMBOLO_IMAGE names a file");
        let site = Self::enter(test, variables)?;
        std::os::unix::fs::symlink(archive, site.folder.join("images/tombolo.tar"))
            .expect("a link can be made");
        Some(site)
    }

    /// Adds the image `localhost/NAME:1` to `localhost/busybox:1`, for nodes that have not yet booted.
    ///
    /// # Panics
    /// When that fails.
    pub fn add_image(&self, name: &str, root: &Path, entrypoint: &[&str]) {
        let entrypoint = serde_json::Value::from(entrypoint).to_string();
        run(script("images.sh")
            .arg(&self.folder)
            .arg(name)
            .arg(root)
            .arg(entrypoint));
    }
}

/// A node with containerd, kubelet and kube-proxy. Dropping it powers it off.
#[derive(Debug)]
pub struct RealNode {
    name: String,
    index: u8,
    site: PathBuf,
    plane: PathBuf,
    variables: Vec<(String, String)>,
    init: Option<Process>,
}

impl RealNode {
    /// Boots node number `index` (1 to 20) of a site, and returns when its kubelet has been started. `variables` are
    /// those of `node.sh`.
    ///
    /// # Panics
    /// When it does not boot.
    pub fn boot(
        site: &Site,
        plane: &ControlPlane,
        name: &str,
        index: u8,
        variables: &[(&str, &str)],
    ) -> Self {
        let mut node = Self {
            name: name.to_owned(),
            index,
            site: site.folder.clone(),
            plane: plane.kubeconfig().with_file_name(""),
            variables: variables
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect(),
            init: None,
        };
        std::fs::create_dir_all(node.folder()).expect("a folder can be made");
        node.power_on();
        node
    }

    /// Its disk: `lib` is its `/var/lib`; beside that are `static-pods`, `kubelet.kubeconfig`, `pki` and the logs.
    pub fn folder(&self) -> PathBuf {
        self.site.join("nodes").join(&self.name)
    }

    pub fn ip(&self) -> String {
        format!("10.77.0.{}", 100 + self.index)
    }

    /// Boots it again after [`RealNode::power_off`].
    ///
    /// # Panics
    /// When it does not boot.
    pub fn power_on(&mut self) {
        let mut command = self.script("boot");
        command.arg(&self.plane).envs(self.variables.clone());
        command.envs([
            ("BIN", self.site.join("bin")),
            ("IMAGES", self.site.join("images")),
        ]);
        let mut init = Process::start("init", &mut command, &self.folder());
        wait_for("the node boots", Duration::from_secs(120), || {
            assert!(init.ended().is_none(), "the node did not boot");
            init.output()
                .ends_with("booted\n")
                .then_some(())
                .ok_or_else(|| init.output())
        });
        self.init = Some(init);
    }

    /// Kills all its processes at once; its mounts, `/run` and network are lost. What was started with
    /// [`RealNode::command`] is the caller's to kill.
    ///
    /// # Panics
    /// When they do not end.
    pub fn power_off(&mut self) {
        self.init = None;
        // A cgroup can be removed once its last process is gone.
        wait_for("the node's containers end", Duration::from_secs(60), || {
            try_run(&mut self.script("clean"))
        });
    }

    /// From now on its packets vanish, also after a reboot.
    pub fn cut(&self) {
        run(&mut self.script("cut"));
    }

    /// Undoes [`RealNode::cut`].
    pub fn restore(&self) {
        run(&mut self.script("restore"));
    }

    /// Like [`RealNode::cut`] for the control plane alone: it still reaches the other nodes.
    pub fn go_offline(&self) {
        run(&mut self.script("offline"));
    }

    /// Undoes [`RealNode::go_offline`].
    pub fn go_online(&self) {
        run(&mut self.script("online"));
    }

    /// A program in its network, with the files of the test.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/rk-{}", self.name))
            .arg(program);
        command
    }

    /// Runs a shell command on the node: `ctr -n k8s.io tasks ls`, `kill $(cat /run/kubelet.pid)`.
    ///
    /// # Errors
    /// What it said, if it failed or the node is off.
    pub fn shell(&self, line: &str) -> Result<String, String> {
        let id = self.init.as_ref().ok_or("the node is off")?.id();
        let spaces = [("net", "net"), ("mount", "mnt"), ("pid", "pid_for_children")];
        let flags = spaces.map(|(flag, file)| format!("--{flag}=/proc/{id}/ns/{file}"));
        try_run(Command::new("nsenter").args(flags).args(["bash", "-c", line]))
    }

    fn script(&self, verb: &str) -> Command {
        let mut command = script("node.sh");
        command
            .args([verb, &self.name, &self.index.to_string()])
            .arg(self.folder());
        command
    }
}

impl Drop for RealNode {
    #[expect(
        clippy::print_stderr,
        reason = "the logs of a failed test are what a person needs"
    )]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let tails = "tail -vn 40 kubelet.log kube-proxy.log; tail -vn 10 log/pods/*/*/*.log; true";
            let tails = try_run(Command::new("sh").args(["-c", tails]).current_dir(self.folder()));
            eprintln!(
                "--- the end of the logs of {}:\n{}",
                self.name,
                tails.unwrap_or_default()
            );
        }
        self.power_off();
    }
}

pub(crate) fn script(name: &str) -> Command {
    let mut command = Command::new("bash");
    command.arg(rig::kit_scripts().join(name));
    command
}

pub(crate) fn run(command: &mut Command) {
    try_run(command).unwrap_or_else(|complaint| panic!("{complaint}"));
}

pub(crate) fn try_run(command: &mut Command) -> Result<String, String> {
    let output = command
        .output()
        .map_err(|error| format!("{command:?}: {error}"))?;
    let [out, error] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    if output.status.success() {
        Ok(out)
    } else {
        Err(format!("{command:?}: {out}{error}"))
    }
}
