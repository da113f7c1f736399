//! What only a process shows: its sockets, its memory, and its files in cloud mode.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use e2e::{Bench, Process, Up, free_ports, tombolo, wait_for};

use super::{PATIENCE, curl, wait_until};

/// Few enough for a limit of 1,024 descriptors.
const WATCHERS: usize = 250;
const ROUNDS: usize = 16;

struct Proxy {
    process: Process,
    port: u16,
    folder: tempfile::TempDir,
}

impl Proxy {
    fn start(bench: &Bench, up: &Up, mode: &str) -> Self {
        let (port, folder) = (free_ports(), tempfile::tempdir().unwrap());
        std::fs::write(
            folder.path().join("n"),
            up.ours(&["kubeconfig", "--node", "edge-1"]),
        )
        .unwrap();
        let line = format!(
            "edge --working-mode {mode} --kubeconfig n --node-name edge-1 --nodepool-name a --enable-dummy-if=false \
             --root-dir root --disk-cache-path cache --proxy-port {port} --serve-port {} --proxy-secure-port {} \
             --multiplexer-port {}",
            port + 1,
            port + 2,
            port + 3
        );
        let mut command = tombolo(bench, &line.split_whitespace().collect::<Vec<_>>());
        let process = Process::start("edge", command.current_dir(folder.path()), folder.path());
        let proxy = Self {
            process,
            port,
            folder,
        };
        wait_until("it answers", "kubernetes", || {
            Ok(proxy.curl("/api/v1/services?resourceVersion=0", &[]).1)
        });
        proxy
    }

    fn curl(&self, path: &str, more: &[&str]) -> (String, String) {
        let url = format!("http://127.0.0.1:{}{path}", self.port);
        curl(Command::new("curl"), &[&[&*url], more].concat())
    }

    /// A watch that has been answered, and whose client reads no further.
    fn watch(&self) -> TcpStream {
        let mut socket = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket
            .write_all(b"GET /api/v1/services?watch=true HTTP/1.1\r\nHost: a\r\n\r\n")
            .unwrap();
        let mut line = [0; 12];
        socket.read_exact(&mut line).unwrap();
        assert_eq!(&line, b"HTTP/1.1 200");
        socket
    }

    fn descriptors(&self) -> usize {
        std::fs::read_dir(format!("/proc/{}/fd", self.process.id()))
            .unwrap()
            .count()
    }

    /// Without the program's own pages.
    fn resident_kib(&self) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap();
        let mut words = status.split_whitespace().skip_while(|word| *word != "RssAnon:");
        words.nth(1).unwrap().parse().unwrap()
    }
}

#[test]
fn thousands_of_watchers_that_vanish_leave_no_sockets_and_no_memory() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(&bench, &["--without=scheduler,search,console"]);
    let proxy = Proxy::start(&bench, &up, "edge");
    let idle = proxy.descriptors();
    let round = || {
        let watches = Vec::from_iter((0..WATCHERS).map(|_| proxy.watch()));
        assert!(proxy.descriptors() > WATCHERS);
        drop(watches);
        // No event tells the proxy that they are gone. It may have opened a file or a connection of its own.
        wait_for("the sockets are closed", PATIENCE, || {
            let open = proxy.descriptors();
            (open <= idle + 4)
                .then_some(())
                .ok_or(format!("{open} instead of {idle}"))
        });
        proxy.resident_kib()
    };
    // The allocator keeps what the first rounds needed. Two KiB for each later watcher would be too much.
    let resident = Vec::from_iter((0..ROUNDS).map(|_| round()));
    assert!(
        resident[ROUNDS - 1] < resident[2] + 2 * WATCHERS * (ROUNDS - 3),
        "KiB: {resident:?}"
    );
}

#[test]
fn cloud_mode_forwards_the_lease_and_keeps_nothing_on_disk() {
    let Some(bench) = Bench::find() else {
        return;
    };
    let up = Up::start(&bench, &["--without=scheduler,search,console"]);
    let proxy = Proxy::start(&bench, &up, "cloud");
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let lease = r#"{"metadata": {"name": "edge-1"}, "spec": {"holderIdentity": "edge-1"}}"#;
    let (code, created) = proxy.curl(leases, &["-H", "Content-Type: application/json", "-d", lease]);
    assert_eq!(code, "201", "{created}");
    let uid = up
        .kubectl()
        .run("get lease edge-1 -n kube-node-lease -o jsonpath={.metadata.uid}");
    assert!(created.contains(&uid), "{created}");
    drop(up);
    assert_eq!(proxy.curl(&format!("{leases}/edge-1"), &[]).0, "503");
    assert!(!proxy.folder.path().join("cache").exists());
}
