//! What the check knows about the machine, and how the kubelet's configuration is put together. The check `boot`.

use machinery::json::{items, text};
use machinery::patch::merge_patch;
use serde_json::{Value, json};

use super::{CheckInput, Disks, Findings, NetworkPlugin, Runtime, Verdict, pod_name};

/// The directories that are empty after a reboot.
const VOLATILE_DIRECTORIES: [&str; 4] = ["/run/", "/var/run/", "/tmp/", "/dev/shm/"];

/// The facts of the machine, each with the reason if it is unknown.
#[derive(Debug, Clone, PartialEq)]
pub struct Machine {
    pub disks: Result<Disks, String>,
    pub runtime: Result<Runtime, String>,
    pub network_plugin: Result<NetworkPlugin, String>,
    /// The programs that must start at boot.
    pub programs: Result<Vec<Program>, String>,
}

impl Machine {
    /// A machine of which nothing is known.
    #[must_use]
    pub fn unknown(reason: &str) -> Self {
        Self {
            disks: Err(reason.to_owned()),
            runtime: Err(reason.to_owned()),
            network_plugin: Err(reason.to_owned()),
            programs: Err(reason.to_owned()),
        }
    }
}

/// A running program that the node needs after a reboot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Program {
    /// Its role, such as `the kubelet`.
    pub name: &'static str,
    pub startup: Startup,
    /// The files that it was started from, and that are gone or empty.
    pub missing_files: Vec<String>,
}

/// How a [`Program`] was started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Startup {
    /// As a systemd service that starts at boot, or as a pod.
    Automatic,
    /// As this systemd service, which does not start at boot.
    Disabled(String),
    /// As a service whose flags in this file no longer point it at the proxy.
    LostRedirect(String),
    /// In some other way.
    Unknown,
}

pub(super) fn check_boot(input: &CheckInput<'_>) -> Findings {
    let programs = match &input.machine.programs {
        Ok(programs) => programs,
        Err(reason) => {
            return vec![(
                Verdict::Unknown,
                format!("cannot check what starts at boot: {reason}"),
            )];
        }
    };
    let findings = programs.iter().filter_map(
        |Program {
             name,
             startup,
             missing_files,
         }| match startup {
            _ if !missing_files.is_empty() => Some((
                Verdict::Problem,
                format!("{name} cannot start again without {}", missing_files.join(", ")),
            )),
            Startup::LostRedirect(file) => Some((
                Verdict::Problem,
                format!("{file} no longer points {name} at the proxy: run `tombolo join --edge` again"),
            )),
            Startup::Automatic => None,
            Startup::Disabled(unit) => Some((
                Verdict::Problem,
                format!("{name} does not start at boot: run `systemctl enable {unit}`"),
            )),
            Startup::Unknown => Some((
                Verdict::Unknown,
                format!("{name} is not a systemd service, and may not start at boot"),
            )),
        },
    );
    findings
        .chain(input.pods().flat_map(|pod| volatile_host_paths(&pod)))
        .collect()
}

/// Reports the hostPath volumes that must exist for a pod to start, and that a reboot removes.
fn volatile_host_paths(pod: &Value) -> Findings {
    let volumes = items(&pod["spec"]["volumes"]).map(|volume| &volume["hostPath"]);
    let required = volumes.filter(|volume| matches!(text(&volume["type"]), "Directory" | "File"));
    let is_volatile = |path: &&str| {
        VOLATILE_DIRECTORIES
            .iter()
            .any(|prefix| path.strip_prefix(prefix).is_some_and(|rest| !rest.is_empty()))
    };
    let finding = |path| {
        let remedy = "unless a service creates it at boot, use the type DirectoryOrCreate or FileOrCreate";
        (
            Verdict::Unknown,
            format!(
                "{} needs the hostPath {path}, which a reboot removes: {remedy}",
                pod_name(pod)
            ),
        )
    };
    required
        .map(|volume| text(&volume["path"]))
        .filter(is_volatile)
        .map(finding)
        .collect()
}

/// The kubelet's command line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KubeletFlags(pub Vec<String>);

impl KubeletFlags {
    /// The last value of a flag, written as `--name=VALUE` or as `--name VALUE`.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().enumerate().rev().find_map(|(index, word)| {
            match word.strip_prefix("--")?.strip_prefix(name)? {
                "" => self.0.get(index + 1).map(String::as_str),
                rest => rest.strip_prefix('='),
            }
        })
    }

    /// Returns the settings that the check reads, as the kubelet puts them together: its defaults, the file of
    /// `--config`, the files of `--config-dir` in order, and the flags.
    pub fn effective_config(&self, file: &Value, drop_ins: &[Value]) -> Value {
        let mut config = json!({
            "imageGCHighThresholdPercent": 85, "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        });
        // Otherwise, setting one threshold disables the others.
        if file["evictionHard"].is_null() || file["mergeDefaultEvictionSettings"] == true {
            config["evictionHard"] = json!({
                "nodefs.available": "10%", "nodefs.inodesFree": "5%", "imagefs.available": "15%", "imagefs.inodesFree": "5%",
            });
        }
        for layer in [file].into_iter().chain(drop_ins) {
            // A key without a value, and the empty strings that kubeadm writes, mean the default.
            let fields = layer.as_object().into_iter().flatten();
            let fields = fields.filter(|(_, value)| !value.is_null() && *value != "");
            merge_patch(
                &mut config,
                &Value::from_iter(fields.map(|(key, value)| (key.clone(), value.clone()))),
            );
        }
        for (flag, field) in [
            ("eviction-hard", "evictionHard"),
            ("eviction-soft", "evictionSoft"),
        ] {
            if let Some(list) = self.get(flag) {
                let pairs = list.split(',').filter_map(|pair| pair.split_once('<'));
                config[field] = Value::from_iter(pairs.map(|(signal, value)| (signal.trim(), value.trim())));
            }
        }
        if let Some(Ok(percent)) = self.get("image-gc-high-threshold").map(str::parse::<u64>) {
            config["imageGCHighThresholdPercent"] = percent.into();
        }
        for (flag, field) in [
            ("container-runtime-endpoint", "containerRuntimeEndpoint"),
            ("image-service-endpoint", "imageServiceEndpoint"),
        ] {
            if let Some(endpoint) = self.get(flag).filter(|endpoint| !endpoint.is_empty()) {
                config[field] = endpoint.into();
            }
        }
        config
    }
}
