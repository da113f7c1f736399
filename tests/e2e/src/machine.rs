//! Machines with a real systemd and a disk of their own, through `tests/realkube/machine.sh`. They need root.

use std::path::PathBuf;
use std::process::Command;

use crate::Site;
use crate::node::{run, script, try_run};

/// A machine with containerd, the kubelet, kubeadm and crictl, which has not joined a cluster. It reads [`Site::folder`] as
/// `/mnt/site`. Dropping it cuts the power.
#[derive(Debug)]
pub struct Machine {
    /// Its host name.
    pub name: String,
    index: u8,
    site: PathBuf,
}

impl Machine {
    /// Whether this host has what a machine needs besides a [`Site`]. If not, the test is reported as skipped.
    pub fn is_supported() -> bool {
        let needs = "test -x /lib/systemd/systemd -a -w /dev/loop-control && hash mkfs.ext4 losetup pgrep setpriv strip";
        let is_supported = try_run(Command::new("bash").args(["-c", needs])).is_ok();
        if !is_supported {
            testkit::skip("machines need root, loop devices and the packages that .ci/run installs");
        }
        is_supported
    }

    /// Installs machine number `index` (1 to 50) with the site's images, and boots it.
    ///
    /// # Panics
    /// When it does not boot.
    pub fn boot(site: &Site, name: &str, index: u8) -> Self {
        let machine = Self {
            name: name.to_owned(),
            index,
            site: site.folder.clone(),
        };
        run(&mut machine.script("machine.sh", "boot"));
        machine
    }

    /// Cuts the power, which loses what has not been synced to the disk, and boots.
    ///
    /// # Panics
    /// When it does not boot.
    pub fn power_cycle(&self) {
        run(&mut self.script("machine.sh", "power-cut"));
        run(&mut self.script("machine.sh", "boot"));
    }

    /// From now on its packets vanish, also after a reboot.
    pub fn cut(&self) {
        run(&mut self.script("node.sh", "cut"));
    }

    /// Undoes [`Machine::cut`].
    pub fn restore(&self) {
        run(&mut self.script("node.sh", "restore"));
    }

    /// Runs a script of bash on the machine, with `set -e`, and returns its standard output.
    ///
    /// # Errors
    /// Both of its outputs, if it failed.
    pub fn try_run(&self, script: &str) -> Result<String, String> {
        let mut command = self.script("machine.sh", "shell");
        let output = command.arg(format!("set -e; {script}")).output();
        let output = output.map_err(|error| error.to_string())?;
        let [out, error] = [output.stdout, output.stderr].map(String::from_utf8_lossy_owned);
        if output.status.success() {
            Ok(out)
        } else {
            Err(out + &error)
        }
    }

    /// Like [`Machine::try_run`], for a script that must succeed.
    ///
    /// # Panics
    /// When it fails.
    pub fn run(&self, script: &str) -> String {
        self.try_run(script)
            .unwrap_or_else(|output| panic!("on {}: {script}\n{output}", self.name))
    }

    fn script(&self, name: &str, verb: &str) -> Command {
        let mut command = script(name);
        command.args([verb, &self.name, &self.index.to_string()]);
        command.arg(self.folder()).env("SITE", &self.site);
        command
    }

    fn folder(&self) -> PathBuf {
        self.site.join("machines").join(&self.name)
    }
}

impl Drop for Machine {
    #[expect(
        clippy::print_stderr,
        reason = "the logs of a failed test are what a person needs"
    )]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let tails = "for unit in kubelet 'tombolo*'; do journalctl -n 30 -u \"$unit\" | cut -c-500; done
                tail -vn 10 /var/log/pods/*/*/*.log | cut -c-500";
            let (Ok(tails) | Err(tails)) = self.try_run(tails);
            eprintln!("--- the end of the logs of {}:\n{tails}", self.name);
        }
        run(&mut self.script("machine.sh", "power-cut"));
        std::fs::remove_dir_all(self.folder()).expect("its disk can be removed");
    }
}
