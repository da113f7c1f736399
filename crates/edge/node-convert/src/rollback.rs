//! The service that undoes an upgrade which is not confirmed in time. It is a shell script, so it depends on neither
//! program, nor on the Job or the network.

use std::time::Duration;
use std::{fs, io};

use tokio::time::{Instant, sleep};

use crate::host::Host;
use crate::steps::PROXY_PROGRAM;
use crate::{Error, files};

const SERVICE: &str = "tombolo-edge-rollback.service";
const UNIT: &str = "/etc/systemd/system/tombolo-edge-rollback.service";
const UNIT_LINK: &str = "/etc/systemd/system/multi-user.target.wants/tombolo-edge-rollback.service";
const STATE: &str = "/var/lib/tombolo-edge-rollback";
const SCRIPT: &str = "/var/lib/tombolo-edge-rollback/rollback.sh";
// The script names these five files too.
const WAIT: &str = "/var/lib/tombolo-edge-rollback/wait";
const UNCONFIRMED: &str = "/var/lib/tombolo-edge-rollback/unconfirmed";
const RESTORING: &str = "/var/lib/tombolo-edge-rollback/restoring";
pub(crate) const PREVIOUS_PROGRAM: &str = "/usr/local/bin/tombolo-edge.previous";
pub(crate) const NEXT_PROGRAM: &str = "/usr/local/bin/tombolo-edge.next";

/// How long the service may take to start, or to restore the program.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);

/// Keeps the current program, and installs the service that restores it `delay` after [`start`].
pub(crate) fn install(host: &Host, delay: Duration) -> Result<(), Error> {
    host.remove(PREVIOUS_PROGRAM)?;
    host.change_entry(PREVIOUS_PROGRAM, |path| {
        fs::hard_link(host.path(PROXY_PROGRAM), path)
    })?;
    host.change_entry(STATE, |path| fs::create_dir_all(path))?;
    host.write(SCRIPT, 0o644, include_str!("rollback.sh").as_bytes())?;
    let command = [
        "/bin/sh".to_owned(),
        host.path(SCRIPT),
        host.path(STATE),
        host.path(PROXY_PROGRAM),
        delay.as_secs().to_string(),
        host.systemctl.display().to_string(),
    ];
    host.write(UNIT, 0o644, files::rollback_unit(&command).as_bytes())?;
    host.systemctl(&["daemon-reload"])?;
    host.systemctl(&["enable", SERVICE])?;
    // systemd does not flush the link, which must survive a power cut.
    host.change_entry(UNIT_LINK, |_| Ok(()))
}

/// Starts the countdown, and waits until the script runs.
pub(crate) async fn start(host: &Host) -> Result<(), Error> {
    host.write(WAIT, 0o644, io::empty())?;
    host.write(UNCONFIRMED, 0o644, io::empty())?;
    host.systemctl(&["restart", SERVICE])?;
    wait_until_removed(host, &[WAIT]).await
}

pub(crate) fn is_counting_down(host: &Host) -> bool {
    host.exists(UNCONFIRMED)
}

/// Keeps the new program. Fails if the rollback has begun.
pub(crate) fn confirm(host: &Host) -> Result<(), Error> {
    host.change_entry(UNCONFIRMED, |path| fs::remove_file(path))
}

/// Rolls an unconfirmed upgrade back now, if there is one, and removes the service.
pub(crate) async fn finish(host: &Host) -> Result<(), Error> {
    if is_counting_down(host) {
        host.remove(WAIT)?;
        host.systemctl(&["restart", SERVICE])?;
    }
    wait_until_removed(host, &[UNCONFIRMED, RESTORING]).await?;
    uninstall(host)
}

/// Removes the service and what an interrupted upgrade has left, without rolling back.
pub(crate) fn uninstall(host: &Host) -> Result<(), Error> {
    host.remove(UNCONFIRMED)?;
    host.remove(RESTORING)?;
    if host.exists(UNIT) {
        host.systemctl(&["disable", "--now", SERVICE])?;
        host.remove(UNIT)?;
        host.systemctl(&["daemon-reload"])?;
    }
    let partial_copy = format!("{NEXT_PROGRAM}.new");
    [STATE, NEXT_PROGRAM, &partial_copy]
        .iter()
        .try_for_each(|path| host.remove(path))
}

async fn wait_until_removed(host: &Host, paths: &[&str]) -> Result<(), Error> {
    let started = Instant::now();
    while let Some(path) = paths.iter().find(|path| host.exists(path)) {
        if started.elapsed() >= TIMEOUT {
            return Err(Error::Unhealthy {
                service: SERVICE,
                timeout: TIMEOUT,
                last_error: format!("it has not removed {}", host.path(path)),
            });
        }
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
