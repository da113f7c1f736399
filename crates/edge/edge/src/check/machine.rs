//! Reads the facts of the machine, starting from the kubelet's process: its configuration and filesystems, its container
//! runtime, the network plugin, and the systemd units. Files are read through `/proc/PID/root`, which also works in a pod.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use edge_policy::check::{
    Disks, Filesystem, KubeletFlags, Machine, NetworkPlugin, Program, Runtime, Startup, Usage, cni_programs,
};
use kube_http::BoxError;
use machinery::json::{items, text};
use serde_json::Value;
use tokio::task::spawn_blocking;

use super::Trigger;
use super::cri::Cri;

const KUBEADM_FLAGS: &str = "/var/lib/kubelet/kubeadm-flags.env";
const MAX_LINKS: usize = 8;
/// How long the container runtime may take to answer.
const CRI_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn read(trigger: Trigger) -> Machine {
    let facts = async {
        let kubelet = spawn_blocking(|| Kubelet::find(Path::new("/proc"))).await??;
        let endpoint = text(&kubelet.config["containerRuntimeEndpoint"]).to_owned();
        let runtime = tokio::time::timeout(CRI_TIMEOUT, ask_runtime(&kubelet)).await;
        let runtime = runtime.unwrap_or_else(|_| Err("it does not answer".into()));
        let runtime = runtime
            .map_err(|error| format!("the container runtime at {endpoint}: {}", runtime::Chain(&*error)));
        Ok::<_, BoxError>(spawn_blocking(move || kubelet.machine(runtime, trigger)).await?)
    };
    facts
        .await
        .unwrap_or_else(|error| Machine::unknown(&error.to_string()))
}

/// The answers of the container runtime.
struct RuntimeState {
    pid: Option<u32>,
    config: Value,
    images: Runtime,
    image_directory: String,
}

async fn ask_runtime(kubelet: &Kubelet) -> Result<RuntimeState, BoxError> {
    let socket =
        |field| Some(kubelet.path(kubelet.config.get(field)?.as_str()?.trim_start_matches("unix://")));
    let mut cri = Cri::connect(&socket("containerRuntimeEndpoint").unwrap_or_default()).await?;
    let (pid, config) = (cri.pid, cri.config().await?);
    if let Some(socket) = socket("imageServiceEndpoint") {
        cri = Cri::connect(&socket).await?;
    }
    let sandbox_image = config["sandboxImage"].as_str().filter(|image| !image.is_empty());
    Ok(RuntimeState {
        images: Runtime {
            images: cri.images().await?,
            sandbox_image: sandbox_image.map(str::to_owned),
        },
        image_directory: cri.image_directory().await?,
        pid,
        config,
    })
}

struct Kubelet {
    /// Its directory in procfs.
    process: PathBuf,
    flags: KubeletFlags,
    config: Value,
}

impl Kubelet {
    /// Finds the kubelet in the proxy's network namespace. Others belong to containers that act as nodes.
    fn find(proc: &Path) -> Result<Self, String> {
        let network = |process: &Path| fs::read_link(process.join("ns/net")).ok();
        let own_network = network(&proc.join("self"));
        let mut kubelets = sorted_entries(proc);
        kubelets.retain(|process| fs::read(process.join("comm")).is_ok_and(|name| name == b"kubelet\n"));
        let Some(process) = kubelets.iter().find(|process| network(process) == own_network) else {
            return Err(match kubelets.iter().any(|process| network(process).is_none()) {
                true => "the proxy may not inspect the kubelet's process; it needs root, and in a pod CAP_SYS_PTRACE",
                false => "the proxy sees no process named kubelet",
            }
            .to_owned());
        };
        let mut kubelet = Self {
            process: process.clone(),
            flags: KubeletFlags(words(&process.join("cmdline"))),
            config: Value::Null,
        };
        kubelet.config = kubelet.read_config()?;
        Ok(kubelet)
    }

    /// Where this process finds one of the kubelet's paths.
    fn path(&self, path: &str) -> PathBuf {
        // `/var/run` is an absolute link, which would lead back to this process's root.
        let path = path
            .strip_prefix("/var")
            .filter(|rest| rest.starts_with("/run/"))
            .unwrap_or(path);
        match path.strip_prefix('/') {
            Some(path) => self.process.join("root").join(path),
            None => self.process.join("cwd").join(path),
        }
    }

    /// Reads the files as they are now, because those apply after a reboot.
    fn read_config(&self) -> Result<Value, String> {
        let parse = |name: &str| {
            let parsed = || Ok::<_, BoxError>(codec::yaml::parse(&fs::read_to_string(self.path(name))?)?);
            let documents = parsed().map_err(|error| format!("the kubelet's {name}: {error}"))?;
            Ok::<_, String>(documents.into_iter().next().unwrap_or_default())
        };
        let flag = |name| self.flags.get(name).filter(|value| !value.is_empty());
        let drop_ins = flag("config-dir").map(|directory| self.files(directory, &["conf"]));
        let drop_ins = drop_ins.iter().flatten().map(|name| parse(name));
        Ok(self.flags.effective_config(
            &flag("config").map(parse).transpose()?.unwrap_or_default(),
            &drop_ins.collect::<Result<Vec<_>, _>>()?,
        ))
    }

    /// The paths of a directory's files that have one of the extensions, sorted by name.
    fn files(&self, directory: &str, extensions: &[&str]) -> Vec<String> {
        let path = |entry: PathBuf| {
            let name = entry.file_name()?.to_str()?;
            let is_wanted = extensions.contains(&entry.extension()?.to_str()?);
            is_wanted.then(|| format!("{}/{name}", directory.trim_end_matches('/')))
        };
        sorted_entries(&self.path(directory))
            .into_iter()
            .filter_map(path)
            .collect()
    }

    fn machine(&self, runtime: Result<RuntimeState, String>, trigger: Trigger) -> Machine {
        let runtime = match runtime {
            Ok(runtime) => runtime,
            Err(reason) => return Machine::unknown(&reason),
        };
        let disks = || {
            Ok(Disks {
                kubelet_config: self.config.clone(),
                nodefs: self.filesystem(self.flags.get("root-dir").unwrap_or("/var/lib/kubelet"), trigger)?,
                imagefs: self.filesystem(&runtime.image_directory, trigger)?,
            })
        };
        let runtime_process = runtime.pid.map(|pid| pid.to_string()).unwrap_or_default();
        let programs = [
            ("the kubelet", self.process.clone()),
            (
                "the container runtime",
                self.process.with_file_name(runtime_process),
            ),
            ("the proxy", self.process.with_file_name("self")),
        ];
        let mut programs = programs.map(|(name, process)| Program {
            name,
            startup: self.startup(&fs::read_to_string(process.join("cgroup")).unwrap_or_default()),
            missing_files: missing_files(&process),
        });
        if self.has_lost_redirect() {
            programs[0].startup = Startup::LostRedirect(KUBEADM_FLAGS.to_owned());
        }
        Machine {
            disks: disks(),
            network_plugin: self.network_plugin(&runtime.config["cni"]),
            runtime: Ok(runtime.images),
            programs: Ok(programs.into()),
        }
    }

    fn filesystem(&self, path: &str, trigger: Trigger) -> Result<Filesystem, String> {
        let read = || {
            let directory = fs::File::open(self.path(path))?;
            // Runtimes do not sync what they unpack, so a power cut soon after a pull leaves empty files in an image.
            #[cfg(target_os = "linux")]
            if trigger == Trigger::Request {
                rustix::fs::syncfs(&directory)?;
            }
            Ok::<_, std::io::Error>(rustix::fs::fstatvfs(directory)?)
        };
        let stats = read().map_err(|error| format!("{path}: {error}"))?;
        Ok(Filesystem {
            path: path.to_owned(),
            bytes: Usage {
                capacity: stats.f_blocks.saturating_mul(stats.f_frsize),
                available: stats.f_bavail.saturating_mul(stats.f_frsize),
            },
            inodes: Usage {
                capacity: stats.f_files,
                available: stats.f_ffree,
            },
        })
    }

    /// `settings` is the `cni` section of containerd's configuration. Other runtimes report none, so for them the usual
    /// directories are tried.
    fn network_plugin(&self, settings: &Value) -> Result<NetworkPlugin, String> {
        let directory = settings["confDir"].as_str().unwrap_or("/etc/cni/net.d");
        let reported = items(&settings["binDirs"]).chain([&settings["binDir"]]).map(text);
        let mut program_directories = Vec::from_iter(reported.filter(|directory| !directory.is_empty()));
        if program_directories.is_empty() {
            program_directories = vec!["/opt/cni/bin", "/usr/libexec/cni", "/usr/lib/cni"];
        }
        let is_missing = |program: &&String| {
            let path = |directory: &&str| self.path(&format!("{directory}/{program}"));
            !program_directories
                .iter()
                .any(|directory| path(directory).symlink_metadata().is_ok())
        };
        // The runtime takes the first file, and does not fall back on the next if that one is invalid.
        let file = self
            .files(directory, &["conf", "conflist", "json"])
            .into_iter()
            .next();
        let plugin = file.and_then(|file| {
            let programs = cni_programs(&serde_json::from_slice(&fs::read(self.path(&file)).ok()?).ok()?);
            (!programs.is_empty()).then(|| NetworkPlugin::Configured {
                missing: programs.iter().filter(is_missing).cloned().collect(),
                file,
                programs,
            })
        });
        match plugin {
            Some(plugin) => Ok(plugin),
            None if settings["confDir"].is_string() => Ok(NetworkPlugin::Unconfigured(directory.to_owned())),
            None => Err(format!(
                "the container runtime does not report its CNI directory, and it is not {directory}"
            )),
        }
    }

    /// Whether the kubelet got its `--kubeconfig` from kubeadm's file, as after a conversion, and would not get it again.
    fn has_lost_redirect(&self) -> bool {
        let Some(kubeconfig) = self.flags.get("kubeconfig") else {
            return false;
        };
        let sets_it =
            |line: &str| line.trim_start().starts_with("KUBELET_KUBEADM_ARGS=") && line.contains(kubeconfig);
        let file = fs::read_to_string(self.path(KUBEADM_FLAGS)).unwrap_or_default();
        words(&self.process.join("environ"))
            .iter()
            .any(|variable| sets_it(variable))
            && !file.lines().any(sets_it)
    }

    /// How a process was started, by the content of its `cgroup` file.
    fn startup(&self, cgroups: &str) -> Startup {
        let mut paths = cgroups
            .lines()
            .filter(|line| line.starts_with("0::") || line.contains(":name=systemd:"));
        let is_systemd = self.path("/run/systemd/system").is_dir();
        // systemd leaves no process in the root cgroup, so that is the root of a pod's cgroup namespace.
        let is_at_root =
            is_systemd && !cgroups.is_empty() && cgroups.lines().all(|line| line.ends_with(":/"));
        let is_pod = is_at_root || cgroups.contains("kubepods");
        let unit = paths.find_map(|path| path.rsplit('/').find(|name| name.ends_with(".service")));
        let Some(unit) = unit.filter(|unit| is_systemd && !unit.starts_with("user@")) else {
            return if is_pod {
                Startup::Automatic
            } else {
                Startup::Unknown
            };
        };
        let is_wanted = |directory| {
            let mut dependencies = self.files(directory, &["wants", "requires"]).into_iter();
            dependencies.any(|path| self.path(&format!("{path}/{unit}")).symlink_metadata().is_ok())
        };
        let own_file = fs::read_link(self.path(&format!("/etc/systemd/system/{unit}")));
        let is_masked = own_file.is_ok_and(|target| target == Path::new("/dev/null"));
        match ["/etc/systemd/system", "/usr/lib/systemd/system"]
            .into_iter()
            .any(is_wanted)
            && !is_masked
        {
            true => Startup::Automatic,
            false => Startup::Disabled(unit.to_owned()),
        }
    }
}

/// Reads a process's `cmdline` or `environ`.
fn words(file: &Path) -> Vec<String> {
    let bytes = fs::read(file).unwrap_or_default();
    String::from_utf8_lossy(&bytes)
        .split('\0')
        .map(str::to_owned)
        .collect()
}

/// The program and the kubeconfig in a process's command line, if they are gone or empty.
fn missing_files(process: &Path) -> Vec<String> {
    let command = KubeletFlags(words(&process.join("cmdline")));
    let in_root = |path: &Path| Some(process.join("root").join(path.strip_prefix("/").ok()?));
    // The kernel would resolve an absolute link in this process's root, which differs in a pod.
    let follow = |path: &PathBuf| in_root(&fs::read_link(path).ok()?);
    let is_missing = |path: &&str| {
        let links = std::iter::successors(in_root(Path::new(path)), follow);
        match links.take(MAX_LINKS).last().map(fs::metadata) {
            Some(Ok(file)) => file.len() == 0,
            Some(Err(error)) => error.kind() == ErrorKind::NotFound,
            None => false,
        }
    };
    let paths = command
        .0
        .first()
        .map(String::as_str)
        .into_iter()
        .chain(command.get("kubeconfig"));
    paths.filter(is_missing).map(str::to_owned).collect()
}

/// A directory's entries; none if it cannot be read.
fn sorted_entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.path()));
    paths.sort_unstable();
    paths
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::files::{link, write};

    /// A procfs in which process 20 is this machine's kubelet, and 10 that of a container.
    fn proc_with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let proc = tempfile::tempdir().unwrap();
        for (process, name, network) in [
            ("10", "kubelet", "b"),
            ("20", "kubelet", "a"),
            ("self", "tombolo", "a"),
        ] {
            write(
                &proc.path().join(process).join("comm"),
                format!("{name}\n").as_bytes(),
            )
            .unwrap();
            link(&proc.path().join(process).join("ns/net"), Path::new(network)).unwrap();
        }
        for (path, content) in files {
            write(&proc.path().join("20").join(path), content.as_bytes()).unwrap();
        }
        proc
    }

    #[test]
    fn reads_the_configuration_of_this_machines_kubelet() {
        let proc = proc_with(&[
            ("cmdline", "kubelet\0--config\0/k.yaml\0--config-dir=/k.d/\0"),
            (
                "root/k.yaml",
                "\u{feff}---\r\nevictionHard:\r\n  nodefs.available: 1Gi\r\n",
            ),
            ("root/k.d/20.conf", "imageGCHighThresholdPercent: 70"),
            ("root/k.d/10.conf", "imageGCHighThresholdPercent: 60"),
            ("root/k.d/30.conf.orig", "imageGCHighThresholdPercent: 80"),
        ]);
        let config = Kubelet::find(proc.path()).unwrap().config;
        assert_eq!(config["evictionHard"], json!({"nodefs.available": "1Gi"}));
        assert_eq!(config["imageGCHighThresholdPercent"], 70);
        fs::remove_file(proc.path().join("20/root").join("k.yaml")).unwrap();
        assert!(Kubelet::find(proc.path()).err().unwrap().contains("/k.yaml"));
        fs::remove_file(proc.path().join("20/ns/net")).unwrap();
        assert!(
            Kubelet::find(proc.path())
                .err()
                .unwrap()
                .contains("CAP_SYS_PTRACE")
        );
    }

    #[test]
    fn a_service_starts_at_boot_if_a_target_wants_it() {
        let proc = proc_with(&[
            ("root/run/systemd/system/x", ""),
            (
                "root/etc/systemd/system/multi-user.target.wants/kubelet.service",
                "",
            ),
            (
                "root/etc/systemd/system/multi-user.target.wants/masked.service",
                "",
            ),
            (
                "root/run/systemd/system/multi-user.target.wants/runtime.service",
                "",
            ),
        ]);
        link(
            &proc
                .path()
                .join("20/root")
                .join("etc/systemd/system/masked.service"),
            Path::new("/dev/null"),
        )
        .unwrap();
        let (kubelet, disabled) = (Kubelet::find(proc.path()).unwrap(), |unit: &str| {
            Startup::Disabled(unit.to_owned())
        });
        for (cgroups, expected) in [
            ("0::/system.slice/kubelet.service\n", Startup::Automatic),
            (
                "4:memory:/\n1:name=systemd:/system.slice/kubelet.service\n0::/\n",
                Startup::Automatic,
            ),
            (
                "0::/../../system.slice/runtime.service\n",
                disabled("runtime.service"),
            ),
            ("0::/system.slice/masked.service\n", disabled("masked.service")),
            ("0::/user.slice/user-0.slice/session-3.scope\n", Startup::Unknown),
            (
                "0::/user.slice/user-0.slice/user@0.service/app.slice/a.scope\n",
                Startup::Unknown,
            ),
            (
                "0::/kubepods.slice/kubepods-pod1.slice/cri-containerd-2.scope\n",
                Startup::Automatic,
            ),
            ("0::/\n", Startup::Automatic),
        ] {
            assert_eq!(kubelet.startup(cgroups), expected, "{cgroups}");
        }
    }

    #[test]
    fn the_next_start_needs_the_files_and_the_flags_of_this_one() {
        let (arguments, file) = (
            "KUBELET_KUBEADM_ARGS=--kubeconfig=/proxy.conf",
            format!("root{KUBEADM_FLAGS}"),
        );
        let proc = proc_with(&[
            (
                "cmdline",
                "/kubelet\0--kubeconfig=/direct.conf\0--kubeconfig=/proxy.conf\0",
            ),
            ("environ", &format!("A=b\0{arguments}\0")),
            (&file, arguments),
            ("root/opt/kubelet", "ELF"),
            ("root/proxy.conf", "{}"),
        ]);
        let kubelet = Kubelet::find(proc.path()).unwrap();
        link(&kubelet.path("/kubelet"), Path::new("/opt/kubelet")).unwrap();
        let state = || {
            (
                kubelet.has_lost_redirect(),
                missing_files(&kubelet.process).join(" "),
            )
        };
        assert_eq!(state(), (false, String::new()));
        write(&kubelet.path(KUBEADM_FLAGS), format!("# {arguments}").as_bytes()).unwrap();
        write(&kubelet.path("/proxy.conf"), b"").unwrap();
        fs::remove_file(kubelet.path("/opt/kubelet")).unwrap();
        assert_eq!(state(), (true, "/kubelet /proxy.conf".to_owned()));
    }

    #[test]
    fn the_first_cni_configuration_counts() {
        let list = r#"{"plugins": [{"type": "flannel"}, {"type": "portmap"}]}"#;
        let proc = proc_with(&[
            ("root/cni/10-flannel.conflist", list),
            ("root/cni/05-old.conflist.bak", "{"),
            ("root/cni/99-loopback.conf", r#"{"type": "loopback"}"#),
            ("root/bin/flannel", ""),
            ("root/bin/host-local", ""),
            ("root/more/portmap", ""),
        ]);
        let kubelet = Kubelet::find(proc.path()).unwrap();
        let settings = json!({"confDir": "/cni", "binDir": "", "binDirs": ["/bin", "/more"]});
        let expected = NetworkPlugin::Configured {
            file: "/cni/10-flannel.conflist".to_owned(),
            programs: ["flannel", "bridge", "host-local", "portmap"]
                .map(String::from)
                .into(),
            missing: vec!["bridge".to_owned()],
        };
        assert_eq!(kubelet.network_plugin(&settings), Ok(expected));
        write(&kubelet.path("/cni/00-empty.conf"), b"").unwrap();
        assert_eq!(
            kubelet.network_plugin(&settings),
            Ok(NetworkPlugin::Unconfigured("/cni".to_owned()))
        );
        assert!(kubelet.network_plugin(&Value::Null).is_err());
    }
}
