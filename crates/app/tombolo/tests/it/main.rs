//! Smoke tests of the built program on `tombolo up`. They need no other program than git.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod checks;
mod commits;
mod data;
mod directories;
mod guards;
mod new_sources;
mod ownership;
mod placement;
mod reports;
mod repositories;
mod revisions;
mod upgrade;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use e2e::cli::eventually;
use e2e::{Bench, Process, Up, contains, free_ports, tombolo, wait_for};

const PATIENCE: Duration = Duration::from_mins(2);
const TEMPLATES: &str = include_str!("../../../../../examples/rollout/templates.yaml");

fn bench() -> Bench {
    Bench::without_kubernetes(env!("CARGO_BIN_EXE_tombolo"))
}

/// Starts a hub that only delivers, and reads local repositories. Search, pools and the console cost a third more.
fn start_fleet(members: &str, flags: &[&str]) -> Up {
    let common = [
        "--members",
        members,
        "--without",
        "search,pools,console",
        "--allow-local-sources",
    ];
    Up::start(&bench(), &[&common[..], flags].concat())
}

/// Writes the example application, with another image, to a file in the hub's folder.
fn write_app(up: &Up, file: &str, image: &str) {
    std::fs::write(
        up.folder.path().join(file),
        TEMPLATES.replace("nginx:1.28", image),
    )
    .unwrap();
}

/// Waits until search finds the application's Deployment with this image in a member.
fn await_image(up: &Up, member: &str, image: &str) {
    let line = format!("find kind:deployment ns:shop cluster:{member} image:{image}");
    eventually(up, &line, 0, &[member, "web"]);
}

fn git(up: &Up, line: &str) {
    let output = Command::new("git")
        .env_clear()
        .envs(std::env::var_os("PATH").map(|it| ("PATH", it)))
        .env("GIT_CONFIG_NOSYSTEM", "1")
        .args(["-c", "user.name=Tester", "-c", "user.email=tester@example.com"])
        .args(line.split(' '))
        .current_dir(up.folder.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "git {line}: {output:?}");
}

#[test]
fn the_demo_starts_twice_on_one_directory_and_is_searchable() {
    let (bench, folder) = (bench(), tempfile::tempdir().unwrap());
    // The same address each time, because agents register again with a hub that has moved.
    let listen = format!("127.0.0.1:{}", free_ports());
    let start = |flags: &[&str]| {
        let mut command = tombolo(&bench, &["up", "--demo", "--listen", &listen]);
        Process::start("up", command.args(flags).current_dir(&folder), folder.path())
    };
    let mut first = start(&["--exit-when-ready"]);
    let status = wait_for("the first start", PATIENCE, || {
        first.ended().ok_or_else(|| first.output())
    });
    assert!(status.success(), "{}", first.output());

    let second = start(&[]);
    wait_for("the second start", PATIENCE, || {
        containing(second.output(), &["Ctrl-C stops everything"])
    });
    wait_for("search", PATIENCE, || {
        let mut find = tombolo(
            &bench,
            &["find", "--data-dir", ".tombolo", "kind:pod", "image:nginx*"],
        );
        let found = find.current_dir(&folder).output().unwrap().stdout;
        containing(
            String::from_utf8(found).unwrap(),
            &["member-1", "member-2", "member-3"],
        )
    });
}

fn containing(text: String, wanted: &[&str]) -> Result<String, String> {
    if wanted.iter().all(|it| text.contains(it)) {
        Ok(text)
    } else {
        Err(text)
    }
}

/// Returns the whole response to a GET on loopback.
fn get(port: u16, path: &str) -> std::io::Result<String> {
    let (mut socket, mut response) = (TcpStream::connect(("127.0.0.1", port))?, String::new());
    socket.set_read_timeout(Some(PATIENCE))?;
    write!(
        socket,
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nUser-Agent: kubelet\r\nConnection: close\r\n\r\n"
    )?;
    socket.read_to_string(&mut response)?;
    Ok(response)
}

#[test]
fn the_edge_proxy_answers_offline() {
    let mut up = Up::start(&bench(), &["--without=search,console"]);
    let (folder, port) = (up.folder.path().to_owned(), free_ports());
    std::fs::write(folder.join("node"), up.ours(&["kubeconfig", "--node", "edge-1"])).unwrap();
    let line = format!(
        "edge --kubeconfig node --node-name edge-1 --nodepool-name site --enable-dummy-if=false --root-dir root \
         --disk-cache-path cache --proxy-port {port} --serve-port {} --proxy-secure-port {} --multiplexer-port {}",
        port + 1,
        port + 2,
        port + 3
    );
    // `tests/e2e/arm64.sh` sets it.
    let node =
        std::env::var("TOMBOLO_NODE_BINARY").map_or_else(|_| bench(), |it| Bench::without_kubernetes(&it));
    let mut command = tombolo(&node, &line.split(' ').collect::<Vec<_>>());
    let _edge = Process::start("edge", command.current_dir(&folder), &folder);
    let services = || get(port, "/api/v1/services?resourceVersion=0").unwrap_or_else(|it| it.to_string());
    let listed = ["HTTP/1.1 200", r#""name":"kubernetes""#];
    wait_for("the list online", PATIENCE, || containing(services(), &listed));

    up.process.kill();
    let status = ["edge", "status", "--serve-port", &(port + 1).to_string()];
    wait_for("the proxy is offline", PATIENCE, || {
        let output = tombolo(&node, &status).output().unwrap();
        containing(String::from_utf8(output.stdout).unwrap(), &["offline since"])
    });
    contains(&services(), &listed);
}
