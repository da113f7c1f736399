//! The scheduled backups of `up`. The file names are the schedule's only state, so it survives restarts and downtime.

use std::io;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use clock::Env;
use fleet_api::kubernetes::NAMESPACES;
use jiff::Timestamp;
use machinery::meta;
use runtime::{Chain, Supervisor};

use crate::{ControlPlane, Error, backup, data_dir};

/// The longest wait between two checks, and so the delay after a failure or a jump of the clock.
const CHECK_PERIOD: Duration = Duration::from_secs(60);

/// Where and how often `up` backs itself up.
#[derive(Debug, Clone)]
pub struct BackupSchedule {
    pub dir: PathBuf,
    /// At least a second, which is the resolution of the file names.
    pub interval: Duration,
    /// The number of backups that remain after a new one, including it.
    pub keep: NonZeroUsize,
}

/// Starts the schedule and exports its metrics. A backup that fails is logged and retried, and does not stop the hub.
pub(crate) async fn start(
    schedule: &BackupSchedule,
    plane: &ControlPlane,
    env: &Env,
    roles: &mut Supervisor,
    last_error: tokio::sync::watch::Sender<Option<String>>,
) -> Result<(), Error> {
    let system = plane.admin_client().get(&NAMESPACES, None, "kube-system").await?;
    let backups = Arc::new(Backups::new(schedule.clone(), meta::uid(&system)));
    let exported = backups.clone();
    plane
        .server
        .metrics()
        .add_scrape_hook(move |text| text.push_str(&exported.metrics()));
    let (plane, env, shutdown) = (plane.clone(), env.clone(), roles.shutdown().clone());
    let run = async move {
        loop {
            let (backups, plane, now) = (backups.clone(), plane.clone(), env.now());
            let last_error = last_error.clone();
            let check = tokio::task::spawn_blocking(move || {
                let write = |path: &Path| backup::write_local(&plane, path, &backups.partial_prefix());
                let result = backups.reconcile(now, write);
                last_error.send_replace(result.as_ref().err().map(|it| Chain(it).to_string()));
                result.unwrap_or_else(|error| {
                    tracing::error!(error = %Chain(&error), "scheduled backup failed");
                    backups.schedule.interval
                })
            });
            // The panic hook has already reported a panic.
            tokio::time::sleep(check.await.unwrap_or(CHECK_PERIOD).min(CHECK_PERIOD)).await;
        }
    };
    roles.spawn("backups", async move {
        shutdown.run_until_cancelled(run).await;
        Ok::<(), Error>(())
    });
    Ok(())
}

/// The backups of one hub in a directory.
struct Backups {
    schedule: BackupSchedule,
    /// The start of the file names. It identifies the hub, so that a hub which lost its data and started empty does
    /// not rotate out the backups of that data.
    prefix: String,
    /// The Unix time of the newest backup in seconds, or 0.
    last_success: AtomicI64,
}

impl Backups {
    fn new(schedule: BackupSchedule, hub_uid: &str) -> Self {
        Self {
            schedule,
            prefix: format!("tombolo-{hub_uid:.8}-"),
            last_success: AtomicI64::new(0),
        }
    }

    fn name(&self, time: Timestamp) -> String {
        format!("{}{}.backup", self.prefix, time.strftime("%Y%m%dT%H%M%SZ"))
    }

    /// The inverse of [`Self::name`].
    fn time(&self, name: &str) -> Option<Timestamp> {
        let time = name.strip_prefix(&self.prefix)?.strip_suffix(".backup")?;
        time.parse().ok().filter(|time| self.name(*time) == name)
    }

    /// The start of a file's name while it is written.
    fn partial_prefix(&self) -> String {
        format!(".{}partial-", self.prefix)
    }

    /// Writes a backup if one is due, and then deletes the oldest. Returns the time until the next is due.
    fn reconcile(
        &self,
        now: Timestamp,
        write: impl FnOnce(&Path) -> Result<(), Error>,
    ) -> Result<Duration, Error> {
        let BackupSchedule { dir, interval, keep } = &self.schedule;
        let names = self.list().map_err(|source| Error::File {
            path: dir.clone(),
            source,
        })?;
        // A file from the future, after the clock was set back, must neither delay nor displace new backups.
        let times = names.iter().filter_map(|name| self.time(name));
        let mut times: Vec<_> = times.filter(|time| *time <= now).collect();
        times.sort_unstable();
        self.last_success
            .store(times.last().map_or(0, |it| it.as_second()), Ordering::Relaxed);
        let age = times
            .last()
            .map_or(Duration::MAX, |it| now.duration_since(*it).unsigned_abs());
        if age < *interval {
            return Ok(interval.saturating_sub(age));
        }
        for name in names.iter().filter(|it| it.starts_with(&self.partial_prefix())) {
            remove(&dir.join(name));
        }
        let path = dir.join(self.name(now));
        write(&path)?;
        self.last_success.store(now.as_second(), Ordering::Relaxed);
        for time in times.iter().rev().skip(keep.get() - 1) {
            remove(&dir.join(self.name(*time)));
        }
        tracing::info!(path = %path.display(), "scheduled backup written");
        Ok(*interval)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        if !self.schedule.dir.exists() {
            data_dir::create_private_dir(&self.schedule.dir)?;
        }
        std::fs::read_dir(&self.schedule.dir)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    }

    fn metrics(&self) -> String {
        format!(
            "# HELP tombolo_backup_last_success_timestamp_seconds The time of the newest scheduled backup, or 0.\n\
             # TYPE tombolo_backup_last_success_timestamp_seconds gauge\n\
             tombolo_backup_last_success_timestamp_seconds {}\n\
             # HELP tombolo_backup_interval_seconds The interval of scheduled backups.\n\
             # TYPE tombolo_backup_interval_seconds gauge\n\
             tombolo_backup_interval_seconds {}\n",
            self.last_success.load(Ordering::Relaxed),
            self.schedule.interval.as_secs_f64()
        )
    }
}

fn remove(path: &Path) {
    if let Err(error) = std::fs::remove_file(path) {
        tracing::error!(path = %path.display(), %error, "cannot delete an old backup");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A hub that backs up every 100 seconds and keeps two. Each call is a restart.
    fn hub(dir: &Path) -> Backups {
        let schedule = BackupSchedule {
            dir: dir.to_owned(),
            interval: Duration::from_secs(100),
            keep: NonZeroUsize::new(2).unwrap(),
        };
        Backups::new(schedule, "0a1b2c3d-0000")
    }

    /// Returns the seconds until the next backup, the metric, and the times of the files.
    fn check(dir: &Path, second: i64, write: fn(&Path) -> io::Result<()>) -> String {
        let hub = hub(dir);
        let now = Timestamp::from_second(second).unwrap();
        let wait = hub.reconcile(now, |path| write(path).map_err(Error::Output));
        let names = hub.list().unwrap();
        let mut times: Vec<_> = names
            .iter()
            .filter_map(|it| Some(hub.time(it)?.as_second()))
            .collect();
        times.sort_unstable();
        let wait = wait.map_or("failed".to_owned(), |it| format!("{it:?}"));
        format!("{wait} {:?} {times:?}", hub.last_success)
    }

    fn succeed(path: &Path) -> io::Result<()> {
        std::fs::write(path, "")
    }

    #[test]
    fn the_schedule_survives_restarts_downtime_failures_and_clock_jumps() {
        let parent = tempfile::tempdir().unwrap();
        let dir = &parent.path().join("backups");
        let fail = |_: &Path| Err(io::ErrorKind::StorageFull.into());
        assert_eq!(check(dir, 900, fail), "failed 0 []");
        assert_eq!(check(dir, 1000, succeed), "100s 1000 [1000]");
        assert_eq!(check(dir, 1030, succeed), "70s 1000 [1000]");
        assert_eq!(check(dir, 1100, succeed), "100s 1100 [1000, 1100]");
        assert_eq!(check(dir, 1200, fail), "failed 1100 [1000, 1100]");
        assert_eq!(check(dir, 9000, succeed), "100s 9000 [1100, 9000]");
        assert_eq!(check(dir, 1300, succeed), "100s 1300 [1100, 1300, 9000]");
    }

    #[test]
    fn retention_deletes_only_this_hubs_backups_and_partial_files() {
        let dir = tempfile::tempdir().unwrap();
        let files = [
            ("tombolo-0a1b2c3d-19700101T000001Z.backup", false),
            (".tombolo-0a1b2c3d-partial-abcdef", false),
            ("tombolo-0a1b2c3d-19700101T000002Z.backup", true),
            ("tombolo-0a1b2c3d-19700101T000001Z.backup.gpg", true),
            ("tombolo-0a1b2c3d-1970-01-01T00:00:03Z.backup", true),
            ("tombolo-ffffffff-19700101T000001Z.backup", true),
            (".tombolo-ffffffff-partial-abcdef", true),
            ("hub.backup", true),
        ];
        for (name, _) in files {
            succeed(&dir.path().join(name)).unwrap();
        }
        assert_eq!(check(dir.path(), 1000, succeed), "100s 1000 [2, 1000]");
        for (name, stays) in files {
            assert_eq!(dir.path().join(name).exists(), stays, "{name}");
        }
    }
}
