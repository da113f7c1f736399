//! The audit log file and its rotation: `audit.log` becomes `audit-2026-01-02T03-04-05.678.log`.
//!
//! The file may be in a shared directory, or be a pipe, so it does not use [`clock::disk::Disk`].

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clock::Env;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp, civil};
use kube_http::throttled_log::ThrottledLog;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

use super::{EventLine, EventReceiver};

/// The retry delay after a failed write.
const RETRY_PERIOD: Duration = Duration::from_secs(1);
const TIMESTAMP_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// Log rotation and backup retention settings.
#[derive(Debug, Clone, Copy)]
pub struct Rotation {
    /// The maximum file size. Only a single larger event can exceed it.
    pub max_bytes: u64,
    /// The number of backups to keep; `None` keeps all.
    pub max_backups: Option<usize>,
    /// The maximum age of a backup; `None` for no limit.
    pub max_age: Option<SignedDuration>,
}

impl Rotation {
    /// Returns the backups to delete.
    fn expired_backups<T: Ord>(self, mut backups: Vec<(Timestamp, T)>, now: Timestamp) -> Vec<T> {
        backups.sort();
        let too_many = self
            .max_backups
            .map_or(0, |max| backups.len().saturating_sub(max));
        let too_old = backups.partition_point(|(created, _)| {
            self.max_age.is_some_and(|age| now.duration_since(*created) > age)
        });
        backups
            .into_iter()
            .take(too_many.max(too_old))
            .map(|(_, backup)| backup)
            .collect()
    }
}

/// An open audit log.
#[derive(Debug)]
pub struct LogFile {
    file: File,
    /// `None` for a stream, which is never rotated.
    path: Option<PathBuf>,
    rotation: Rotation,
    env: Env,
}

impl LogFile {
    /// Opens a file, which only its owner can read if it is new; `-` is standard output.
    ///
    /// # Errors
    /// Any I/O error from opening the file.
    pub fn open(path: &Path, rotation: Rotation, env: Env) -> io::Result<Self> {
        let (file, path) = if path == Path::new("-") {
            (io::stdout().as_fd().try_clone_to_owned()?.into(), None)
        } else {
            let (file, path) = (open(path)?, std::path::absolute(path)?);
            (file, path.symlink_metadata()?.is_file().then_some(path))
        };
        let log = Self {
            file,
            path,
            rotation,
            env,
        };
        log.prune_backups()?;
        Ok(log)
    }

    /// Writes events until `stop`, then drains the queue. Failed writes are retried.
    ///
    /// # Errors
    /// If the thread that writes panics.
    pub async fn run(mut self, mut lines: EventReceiver, stop: CancellationToken) -> Result<(), JoinError> {
        let (mut unwritten, error_log) = (VecDeque::new(), ThrottledLog::default());
        loop {
            if unwritten.is_empty() {
                unwritten.extend(stop.run_until_cancelled(lines.recv()).await.flatten());
            } else {
                stop.run_until_cancelled(tokio::time::sleep(RETRY_PERIOD)).await;
            }
            let is_last = stop.is_cancelled() || lines.is_closed();
            unwritten.extend(std::iter::from_fn(|| lines.try_recv().ok()));
            let written;
            (written, self, unwritten) =
                tokio::task::spawn_blocking(move || (self.write_pending(&mut unwritten), self, unwritten))
                    .await?;
            if let Err(error) = written {
                error_log.warn("cannot write the audit log", &error);
            }
            if is_last {
                return Ok(());
            }
        }
    }

    fn write_pending(&mut self, unwritten: &mut VecDeque<EventLine>) -> io::Result<()> {
        while let Some(line) = unwritten.front() {
            self.append(&line.text)?;
            unwritten.pop_front();
        }
        Ok(())
    }

    /// Appends a line, leaving no partial line on failure.
    fn append(&mut self, line: &[u8]) -> io::Result<()> {
        let Some(path) = &self.path else {
            return self.file.write_all(line);
        };
        let mut size = self.file.metadata()?.len();
        if size > 0 && size + line.len() as u64 > self.rotation.max_bytes {
            // The file is missing if it was removed externally, or if the last rotation failed after the rename.
            if path.try_exists()? {
                let mut time = self.env.now();
                while backup_path(path, time).try_exists()? {
                    time += SignedDuration::from_millis(1);
                }
                fs::rename(path, backup_path(path, time))?;
            }
            (self.file, size) = (open(path)?, 0);
            self.prune_backups()?;
        }
        self.file
            .write_all(line)
            .or_else(|error| self.file.set_len(size).and(Err(error)))
    }

    fn prune_backups(&self) -> io::Result<()> {
        let Some((log, directory)) = self.path.as_deref().and_then(|log| Some((log, log.parent()?))) else {
            return Ok(());
        };
        let mut backups = Vec::new();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            backups.extend(backup_time(log, &path).map(|time| (time, path)));
        }
        self.rotation
            .expired_backups(backups, self.env.now())
            .iter()
            .try_for_each(fs::remove_file)
    }
}

fn open(path: &Path) -> io::Result<File> {
    if let Some(directory) = path.parent() {
        clock::disk::create_private_dir(directory)?;
    }
    File::options().append(true).create(true).mode(0o600).open(path)
}

fn backup_path(log: &Path, time: Timestamp) -> PathBuf {
    let mut name = log.file_stem().unwrap_or_default().to_owned();
    name.push(format!("-{}", time.strftime(TIMESTAMP_FORMAT)));
    log.with_file_name(name)
        .with_added_extension(log.extension().unwrap_or_default())
}

/// Parses the rotation time from a backup's name; `None` for any other file.
fn backup_time(log: &Path, file: &Path) -> Option<Timestamp> {
    let stamp = file.file_name()?.to_str()?.get(log.file_stem()?.len() + 1..)?;
    let stamp = stamp.get(.."2026-01-02T03-04-05.678".len())?;
    let time = Offset::UTC
        .to_timestamp(civil::DateTime::strptime(TIMESTAMP_FORMAT, stamp).ok()?)
        .ok()?;
    (backup_path(log, time) == file).then_some(time)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn prunes_backups_by_count_and_age() {
        let at = |second| Timestamp::from_second(second).unwrap();
        for (max_backups, seconds, expected) in [
            (None, None, ""),
            (Some(1), None, "ab"),
            (Some(9), Some(25), "a"),
            (Some(2), Some(5), "abc"),
        ] {
            let rotation = Rotation {
                max_bytes: 1,
                max_backups,
                max_age: seconds.map(SignedDuration::from_secs),
            };
            let backups = vec![(at(30), "c"), (at(10), "a"), (at(20), "b")];
            assert_eq!(rotation.expired_backups(backups, at(40)).concat(), expected);
        }
    }

    #[test]
    fn rotates_whole_lines_into_private_files() {
        let directory = tempfile::tempdir().unwrap();
        let other = directory.path().join("other-2020-01-01T00-00-00.000.log");
        fs::write(&other, "").unwrap();
        let rotation = Rotation {
            max_bytes: 5,
            max_backups: Some(2),
            max_age: None,
        };
        for line in 1..=7 {
            let mut log = LogFile::open(
                &directory.path().join("audit.log"),
                rotation,
                clock::Env::with_manual_clock(0).0,
            )
            .unwrap();
            log.append(format!("{line}\n").as_bytes()).unwrap();
        }
        assert!(other.exists());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 4);
        for (name, lines) in [
            ("audit-1970-01-01T00-00-00.001.log", "3\n4\n"),
            ("audit-1970-01-01T00-00-00.002.log", "5\n6\n"),
            ("audit.log", "7\n"),
        ] {
            let path = directory.path().join(name);
            assert_eq!(fs::read_to_string(&path).unwrap(), lines);
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn buffers_on_a_full_disk_and_counts_drops() {
        use crate::audit::{Auditor, BACKLOG_BYTES, Policy};
        let policy =
            Policy::parse("{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None}]}").unwrap();
        let (auditor, mut lines) = Auditor::new(policy, clock::Env::with_manual_clock(0).0, |_| false);
        for _ in 0..5 {
            auditor.send(vec![0; BACKLOG_BYTES / 2].into());
        }
        assert!(auditor.metrics().ends_with("apiserver_audit_error_total 3\n"));
        let mut unwritten: VecDeque<EventLine> = std::iter::from_fn(|| lines.try_recv().ok()).collect();
        let rotation = Rotation {
            max_bytes: 1,
            max_backups: None,
            max_age: None,
        };
        let log =
            |path| LogFile::open(Path::new(path), rotation, clock::Env::with_manual_clock(0).0).unwrap();
        assert!(log("/dev/full").write_pending(&mut unwritten).is_err());
        assert_eq!(unwritten.len(), 2);
        log("/dev/null").write_pending(&mut unwritten).unwrap();
        assert!(auditor.has_capacity_for_objects(BACKLOG_BYTES / 2));
    }
}
