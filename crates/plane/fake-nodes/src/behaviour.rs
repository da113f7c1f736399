//! The annotations that control a simulated pod.
//!
//! | annotation | meaning | default |
//! |---|---|---|
//! | `members.tombolo.io/start-after` | time from bound to ready, such as `500ms`, `2s`, `1m` | 200ms |
//! | `members.tombolo.io/exit-after` | how long its containers run | forever; 1s for Job pods and commands known to exit, such as `echo` |
//! | `members.tombolo.io/exit-code` | their exit code | 0, or the command's |
//! | `members.tombolo.io/fail` | `CrashLoopBackOff`, `ImagePullBackOff` or `NotReady`: it never becomes ready | |
//!
//! An image with the tag `missing` does not exist. A [pull pod](image_pull) takes 2s, and then fails to start as a real one does.

use std::time::Duration;

use builtin_kinds::image_pull;
use serde_json::Value;

use crate::commands;
use crate::snapshot::{containers, text};

/// A pod's simulated behaviour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Behaviour {
    /// The delay from binding to readiness.
    pub start_after: Duration,
    /// The delay from readiness until the containers exit.
    pub exit_after: Option<Duration>,
    /// The containers' exit code.
    pub exit_code: i32,
    /// Whether the restart policy restarts exited containers. They then stay in back-off.
    pub restarts: bool,
    /// Why the pod never becomes ready.
    pub fail: Option<Failure>,
}

/// Why a pod never becomes ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The container crashes repeatedly.
    CrashLoopBackOff,
    /// The image cannot be pulled.
    ImagePullBackOff,
    /// The container runs, but its readiness probe fails.
    NotReady,
    /// The registry does not have the image.
    ImageNotFound,
    /// The command does not exist.
    StartError,
}

impl Behaviour {
    /// Reads a pod's annotations, ignoring invalid values.
    pub fn from_pod(pod: &Value) -> Self {
        let annotation = |key: &str| {
            text(pod, &format!("/metadata/annotations/members.tombolo.io~1{key}"))
                .trim()
                .to_owned()
        };
        let is_job_pod = text(pod, "/metadata/ownerReferences/0/kind") == "Job";
        let command_code = command_exit_code(pod);
        let default_exit = (is_job_pod || command_code.is_some()).then_some(Duration::from_secs(1));
        let exit_after = parse_duration(&annotation("exit-after"));
        let exit_code = annotation("exit-code").parse().ok().or(command_code).unwrap_or(0);
        let restarts = match text(pod, "/spec/restartPolicy") {
            "Never" => false,
            "OnFailure" => exit_code != 0,
            _ => true,
        };
        let only_pulls = containers(pod).any(|it| it["command"][0] == image_pull::COMMAND);
        let default_start = Duration::from_millis(if only_pulls { 2000 } else { 200 });
        Self {
            start_after: parse_duration(&annotation("start-after")).unwrap_or(default_start),
            exit_after: exit_after.or(default_exit),
            exit_code,
            // Job pods and pods with `exit-after` never restart.
            restarts: restarts && !is_job_pod && exit_after.is_none(),
            fail: match annotation("fail").as_str() {
                "CrashLoopBackOff" => Some(Failure::CrashLoopBackOff),
                "ImagePullBackOff" => Some(Failure::ImagePullBackOff),
                "NotReady" => Some(Failure::NotReady),
                _ if containers(pod).any(is_missing) => Some(Failure::ImageNotFound),
                _ => only_pulls.then_some(Failure::StartError),
            },
        }
    }
}

/// Returns whether a container's image does not exist.
pub(crate) fn is_missing(container: &Value) -> bool {
    text(container, "/image").ends_with(":missing")
}

/// The exit code of a pod's containers, if all of them run commands known to exit.
fn command_exit_code(pod: &Value) -> Option<i32> {
    let codes =
        containers(pod).map(|container| commands::container_output(pod, container).map(|output| output.code));
    let codes: Vec<i32> = codes.collect::<Option<_>>()?;
    let failed = codes.iter().find(|code| **code != 0);
    failed.or(codes.first()).copied()
}

/// Parses a whole number of milliseconds, seconds or minutes.
fn parse_duration(text: &str) -> Option<Duration> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let parsed = machinery::duration::parse(text).filter(|_| matches!(unit, "ms" | "s" | "m"));
    parsed?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reads_annotations_and_detects_jobs() {
        let pod = json!({"metadata": {"annotations": {
            "members.tombolo.io/start-after": "2s",
            "members.tombolo.io/exit-after": "1m",
            "members.tombolo.io/exit-code": "3",
            "members.tombolo.io/fail": "NotReady",
        }}});
        assert_eq!(
            Behaviour::from_pod(&pod),
            Behaviour {
                start_after: Duration::from_secs(2),
                exit_after: Some(Duration::from_secs(60)),
                exit_code: 3,
                restarts: false,
                fail: Some(Failure::NotReady),
            }
        );
        let job = json!({"metadata": {"ownerReferences": [{"kind": "Job"}]}});
        assert_eq!(Behaviour::from_pod(&job).exit_after, Some(Duration::from_secs(1)));
    }

    #[test]
    fn ignores_out_of_range_exit_codes() {
        for (code, expected) in [("137", 137), ("-1", -1), ("4294967296", 0), ("x", 0), ("", 0)] {
            let pod = json!({"metadata": {"annotations": {"members.tombolo.io/exit-code": code}}});
            assert_eq!(Behaviour::from_pod(&pod).exit_code, expected, "{code}");
        }
    }

    #[test]
    fn ignores_invalid_durations() {
        for bad in ["", "5", "s", "5h", "-1s", "99999999999999999999s"] {
            assert_eq!(parse_duration(bad), None, "{bad}");
        }
    }
}
