//! The check `disk`: the headroom of the kubelet's filesystems against its eviction and image GC thresholds.
//!
//! Online, an evicted pod is replaced and a deleted image is pulled again. Offline, neither comes back.

use machinery::json::items;
use machinery::quantity::Quantity;
use serde_json::Value;

use super::{CheckInput, Findings, Verdict};

const MIB: u64 = 1 << 20;
/// The space that the runtime needs to start containers, whatever the kubelet's thresholds are.
const MIN_AVAILABLE: u64 = 32 * MIB;
/// The headroom that the logs of an outage and a reboot may use up, as a percentage of the capacity and at most in bytes.
const MARGIN: (u64, u64) = (2, 1024 * MIB);

/// The usage of a filesystem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filesystem {
    pub path: String,
    pub bytes: Usage,
    /// The capacity is 0 if the filesystem has no fixed number of inodes.
    pub inodes: Usage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    pub capacity: u64,
    pub available: u64,
}

/// The kubelet's filesystems, and the configuration with its thresholds.
#[derive(Debug, Clone, PartialEq)]
pub struct Disks {
    /// The result of [`KubeletFlags::effective_config`](super::KubeletFlags::effective_config).
    pub kubelet_config: Value,
    pub nodefs: Filesystem,
    pub imagefs: Filesystem,
}

/// A level of available bytes or inodes below which pods do not come back.
struct Threshold<'a> {
    filesystem: &'a Filesystem,
    counts_inodes: bool,
    minimum: u64,
    /// What happens below it, with the setting that says so.
    effect: String,
}

/// Parses a value of `evictionHard` or `evictionSoft`. As in the kubelet, `100%` disables the threshold.
fn parse_minimum(value: &Value, capacity: u64) -> Option<u64> {
    let quantity = match value.as_str().and_then(|text| text.strip_suffix('%')) {
        Some("100") => return Some(0),
        Some(percent) => Quantity::parse(percent).ok()?.milli() * i128::from(capacity) / 100_000,
        None => Quantity::from_json(value).ok()?.value(),
    };
    quantity.try_into().ok()
}

impl Disks {
    fn thresholds(&self, is_sandbox_image_pinned: bool) -> Result<Vec<Threshold<'_>>, String> {
        let mut thresholds = Vec::new();
        for (name, filesystem) in [("nodefs", &self.nodefs), ("imagefs", &self.imagefs)] {
            let mut add = |counts_inodes, minimum, effect| {
                thresholds.push(Threshold {
                    filesystem,
                    counts_inodes,
                    minimum,
                    effect,
                });
            };
            for field in ["evictionHard", "evictionSoft"] {
                for (signal, usage) in [("available", filesystem.bytes), ("inodesFree", filesystem.inodes)] {
                    let (key, counts_inodes) = (format!("{name}.{signal}"), signal == "inodesFree");
                    let Some(value) = self.kubelet_config[field].get(&key) else {
                        continue;
                    };
                    let minimum = parse_minimum(value, usage.capacity).ok_or_else(|| {
                        format!("the kubelet's {field} has {key}: {value}, which is not a quantity")
                    })?;
                    let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                    add(
                        counts_inodes,
                        minimum,
                        format!("the kubelet evicts pods ({field} {key}: {value})"),
                    );
                }
            }
            add(false, MIN_AVAILABLE, "containers cannot start".to_owned());
            // The kubelet keeps the images of containers, but the sandbox image only if the runtime pins it.
            let percent = self.kubelet_config["imageGCHighThresholdPercent"].as_u64();
            if let Some(percent @ ..100) = percent.filter(|_| name == "imagefs" && !is_sandbox_image_pinned) {
                // The kubelet rounds the usage up.
                let minimum = filesystem.bytes.capacity / 100 * (101 - percent);
                let effect =
                    format!("the kubelet deletes the sandbox image (imageGCHighThresholdPercent: {percent})");
                add(false, minimum, effect);
            }
        }
        Ok(thresholds)
    }
}

impl Threshold<'_> {
    fn usage(&self) -> Usage {
        if self.counts_inodes {
            self.filesystem.inodes
        } else {
            self.filesystem.bytes
        }
    }

    fn verdict(&self) -> Verdict {
        let Usage { capacity, available } = self.usage();
        let margin = (capacity / 100 * MARGIN.0).min(MARGIN.1);
        match available.checked_sub(self.minimum) {
            _ if capacity == 0 || self.minimum == 0 => Verdict::Ok,
            None => Verdict::Problem,
            Some(headroom) if headroom < margin && !self.counts_inodes => Verdict::Unknown,
            Some(_) => Verdict::Ok,
        }
    }

    /// Unless the verdict is `Ok`, the message has whole percentages only, because each change is sent to the cloud.
    fn finding(&self) -> (Verdict, String) {
        let (Usage { capacity, available }, effect, path) =
            (self.usage(), &self.effect, &self.filesystem.path);
        let used = 100 - (available / (capacity / 100).max(1)).min(100);
        let state = match self.counts_inodes {
            true => format!("the disk of {path} has used {used}% of its inodes"),
            false => format!("the disk of {path} is {used}% full"),
        };
        let message = match self.verdict() {
            Verdict::Problem => format!("{state}, so {effect}: free some space"),
            Verdict::Unknown => {
                format!("{state}, and an outage's logs may fill it until {effect}: free some space")
            }
            Verdict::Ok => {
                let headroom = available.saturating_sub(self.minimum) / MIB;
                format!("{state}, with {headroom} MiB left until {effect}")
            }
        };
        (self.verdict(), message)
    }
}

pub(super) fn check(input: &CheckInput<'_>) -> Findings {
    let is_pinned = input
        .machine
        .runtime
        .as_ref()
        .is_ok_and(|runtime| runtime.is_sandbox_image_pinned());
    let disks = input.machine.disks.as_ref().map_err(String::clone);
    let thresholds = match disks.and_then(|disks| disks.thresholds(is_pinned)) {
        Ok(thresholds) => thresholds,
        Err(reason) => return vec![(Verdict::Unknown, format!("cannot check the disk: {reason}"))],
    };
    let worst = thresholds.iter().min_by_key(|threshold| {
        let headroom = threshold.usage().available.saturating_sub(threshold.minimum);
        (
            std::cmp::Reverse(threshold.verdict()),
            threshold.counts_inodes,
            headroom,
        )
    });
    let mut conditions = input
        .node
        .into_iter()
        .flat_map(|node| items(&node["status"]["conditions"]));
    let has_pressure =
        conditions.any(|condition| condition["type"] == "DiskPressure" && condition["status"] == "True");
    let finding = worst.map(Threshold::finding);
    if has_pressure
        && finding
            .as_ref()
            .is_none_or(|(verdict, _)| *verdict != Verdict::Problem)
    {
        let message =
            "the Node still has the condition DiskPressure, so evicted pods have not been replaced yet";
        return vec![(Verdict::Problem, message.to_owned())];
    }
    Vec::from_iter(finding)
}
