//! The unit in `deploy/systemd`, and the scheduled backups that it turns on.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use e2e::{Bench, Kubectl, Process, contains, free_ports, tombolo, wait_for};

const LIMIT: Duration = Duration::from_secs(120);

/// Returns the unit with the program under test, and with `root` in place of `/var/lib`.
fn unit(bench: &Bench, root: &Path) -> String {
    include_str!("../../../../deploy/systemd/tombolo.service")
        .replace("/var/lib", root.to_str().unwrap())
        .replace("/usr/local/bin/tombolo", bench.binary.to_str().unwrap())
}

/// Runs the unit's `ExecStart` in the unit's environment, on loopback.
fn start(unit: &str, root: &Path, port: u16, flags: &str) -> Process {
    let settings = |key: &'static str| unit.lines().filter_map(move |line| line.strip_prefix(key));
    let line = settings("ExecStart=")
        .next()
        .unwrap()
        .replace("$TOMBOLO_FLAGS", flags);
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap());
    command.args(words).current_dir("/").env_clear();
    command.envs(settings("Environment=").map(|it| it.split_once('=').unwrap()));
    command.env("TOMBOLO_LISTEN", format!("127.0.0.1:{port}"));
    let hub = Process::start("up", &mut command, root);
    until_logged(&hub, "kubeconfig: ");
    hub
}

fn until_logged(hub: &Process, text: &str) {
    wait_for(text, LIMIT, || {
        let output = hub.output();
        output.contains(text).then_some(()).ok_or(output)
    });
}

/// Waits until the metric shows a backup after a Unix time, and returns that backup's time.
fn backup_after(admin: &Kubectl, time: i64) -> i64 {
    wait_for("a backup", LIMIT, || {
        let metrics = admin.try_run("get --raw /metrics")?;
        let last = metrics
            .lines()
            .find_map(|it| it.strip_prefix("tombolo_backup_last_success_timestamp_seconds "));
        let last: i64 = last.unwrap().parse().unwrap();
        (last > time).then_some(last).ok_or(last.to_string())
    })
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = dir.read_dir().unwrap().map(|it| it.unwrap().path()).collect();
    files.sort();
    files
}

#[test]
fn systemd_accepts_the_unit() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("tombolo.service");
    std::fs::write(&file, unit(&bench, root.path())).unwrap();
    let Ok(output) = Command::new("systemd-analyze").arg("verify").arg(file).output() else {
        return testkit::skip("needs systemd-analyze");
    };
    // An unknown setting is only a warning.
    let has_warning = String::from_utf8_lossy(&output.stderr).contains("tombolo.service");
    assert!(output.status.success() && !has_warning, "{output:?}");
}

#[test]
fn the_service_is_restored_from_a_scheduled_backup() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let (root, port) = (folder.path(), free_ports());
    let (unit, data, backups) = (
        unit(&bench, root),
        root.join("tombolo"),
        root.join("tombolo-backups"),
    );
    let run = |line: &[&str]| {
        let output = tombolo(&bench, line)
            .arg("--data-dir")
            .arg(&data)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };

    // A file in place of the directory makes the backups fail.
    std::fs::write(&backups, "").unwrap();
    let mut hub = start(&unit, root, port, "--backup-interval=1s --backup-keep=2");
    std::fs::copy(data.join("kubeconfig"), root.join("kubeconfig")).unwrap();
    let admin = bench.kubectl(root.join("kubeconfig"));
    until_logged(&hub, "scheduled backup failed");
    assert_eq!(backup_after(&admin, -1), 0);
    contains(&run(&["console"]), &["http://127.0.0.1"]);
    assert!(
        !hub.output().contains("http://127.0.0.1"),
        "the log has a login link"
    );
    admin.run("create secret generic precious --from-literal=key=value");
    admin.run("create serviceaccount robot");
    let token = admin.run("create token robot");

    std::fs::remove_file(&backups).unwrap();
    let third = (0..3).fold(0, |time, _| backup_after(&admin, time));
    assert!(hub.stop(LIMIT).unwrap().success());
    let kept = files(&backups);
    assert_eq!(kept.len(), 2, "{kept:?}");
    assert_eq!(kept[1].metadata().unwrap().permissions().mode() & 0o777, 0o600);

    // The credentials of the lost hub stay valid, and its schedule continues.
    std::fs::remove_dir_all(&data).unwrap();
    run(&["restore", kept[1].to_str().unwrap()]);
    let _hub = start(&unit, root, port, "");
    admin.run("get secret precious");
    backup_after(&admin, third - 1);
    assert_eq!(files(&backups), kept);
    contains(
        &admin.run("get --raw /metrics"),
        &["tombolo_backup_interval_seconds 21600\n"],
    );
    admin.run(&format!("config set-credentials robot --token={}", token.trim()));
    contains(&admin.run("auth whoami --user=robot"), &["default:robot"]);
}
