//! Finds other processes' TCP connections to the API server, in every network namespace, by reading procfs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use edge_policy::check::Connection;

/// `ESTABLISHED` and `SYN_SENT` in `/proc/net/tcp`.
const OPEN_STATES: [&str; 2] = ["01", "02"];

/// The connections to `servers` or `service` (the ClusterIP of the Service `kubernetes`) of all processes except the
/// one with the PID `own_pid`.
pub(crate) fn connections(
    proc: &Path,
    own_pid: u32,
    servers: &[SocketAddr],
    service: Option<SocketAddr>,
) -> Result<Vec<Connection>, String> {
    let init = fs::read_to_string(proc.join("1/comm"));
    if own_pid == 1 || !init.is_ok_and(|name| name.trim() != "pause") {
        return Err("the proxy does not see the host's processes; its pod needs hostPID: true".to_owned());
    }
    let entries = fs::read_dir(proc).map_err(|error| format!("{}: {error}", proc.display()))?;
    let is_process = |path: &PathBuf| {
        path.file_name()
            .and_then(|name| name.to_str())
            .is_some_and(|name| name.parse::<u32>().is_ok())
    };
    let processes: Vec<PathBuf> = entries
        .flatten()
        .map(|entry| entry.path())
        .filter(is_process)
        .collect();
    // Read the proxy's own sockets both before and after the TCP tables, because the proxy opens and closes
    // connections meanwhile.
    let own_directory = proc.join(own_pid.to_string());
    let mut own_sockets = sockets_of(&own_directory);
    let (mut visited_tables, mut direct_connections, mut remotes) =
        (BTreeSet::new(), BTreeMap::new(), BTreeMap::new());
    for table in processes
        .iter()
        .flat_map(|process| [process.join("net/tcp"), process.join("net/tcp6")])
    {
        // Processes in one network namespace share the inode. A process that has exited has no inode.
        let inode = fs::metadata(&table)
            .map(|metadata| metadata.ino())
            .ok()
            .filter(|inode| !visited_tables.contains(inode));
        let Some((inode, text)) = inode.and_then(|inode| Some((inode, fs::read_to_string(&table).ok()?)))
        else {
            continue;
        };
        visited_tables.insert(inode);
        for (socket, local, remote) in text.lines().filter_map(parse_open_socket) {
            let is_to_service = Some(remote) == service;
            if is_to_service || servers.contains(&remote) {
                let (source, process) = (local.ip(), None);
                direct_connections.insert(
                    socket,
                    (
                        local,
                        Connection {
                            source,
                            process,
                            is_to_service,
                        },
                    ),
                );
            }
            remotes.insert(socket, remote);
        }
    }
    if visited_tables.is_empty() {
        return Err(format!("{} has no readable TCP table", proc.display()));
    }
    own_sockets.extend(sockets_of(&own_directory));
    // Ignore connections that end at this proxy. They look like connections to the `kubernetes` Service, but
    // kube-proxy has redirected them here.
    let clients: BTreeSet<_> = own_sockets
        .iter()
        .filter_map(|socket| remotes.get(socket))
        .collect();
    direct_connections.retain(|socket, (local, _)| !own_sockets.contains(socket) && !clients.contains(local));
    if !direct_connections.is_empty() {
        for process in &processes {
            for socket in sockets_of(process) {
                if let Some((_, connection)) = direct_connections.get_mut(&socket) {
                    let name = fs::read_to_string(process.join("comm")).ok();
                    connection.process = name.map(|name| name.trim().to_owned());
                }
            }
        }
    }
    Ok(Vec::from_iter(BTreeSet::from_iter(
        direct_connections.into_values().map(|(_, connection)| connection),
    )))
}

/// The inodes of a process's sockets; none without the permission to see them.
fn sockets_of(process: &Path) -> BTreeSet<u64> {
    let descriptors = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    let inodes = descriptors.filter_map(|entry| {
        let target = fs::read_link(entry.path()).ok()?;
        target
            .to_str()?
            .strip_prefix("socket:[")?
            .strip_suffix(']')?
            .parse()
            .ok()
    });
    inodes.collect()
}

/// The inode and both addresses in a line of a TCP table.
fn parse_open_socket(line: &str) -> Option<(u64, SocketAddr, SocketAddr)> {
    let [_, local, remote, state, _, _, _, _, _, inode, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let inode = inode
        .parse()
        .ok()
        .filter(|inode| *inode != 0 && OPEN_STATES.contains(&state))?;
    Some((inode, parse_address(local)?, parse_address(remote)?))
}

/// Parses a procfs address, which is printed as 32-bit words in native byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |start| {
        Some(
            u32::from_str_radix(ip.get(start..start + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        )
    };
    let bytes = (0..ip.len())
        .step_by(8)
        .map(word)
        .collect::<Option<Vec<_>>>()?
        .concat();
    let v4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let ip = v4
        .or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from))
        .ok()?;
    Some((ip.to_canonical(), u16::from_str_radix(port, 16).ok()?).into())
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn finds_the_open_connections_of_other_processes_in_every_namespace() {
        const SERVER: &str = "0100000A:192B";
        let proc = tempfile::tempdir().unwrap();
        let mapped = |text: &str| format!("0000000000000000FFFF0000{text}");
        for (pid, name, table, local, remote, state) in [
            (1, "init", "tcp", "0200000A:0001", SERVER, "06"),
            (2, "proxy", "tcp", "0200000A:0002", SERVER, "01"),
            (
                3,
                "agent",
                "tcp6",
                &mapped("0200000A:0003"),
                &mapped(SERVER),
                "01",
            ),
            (4, "other", "tcp", "0200000A:0004", "0100000A:0016", "01"),
            (5, "pod", "tcp", "0700000A:0005", "0100600A:01BB", "02"),
            (6, "served", "tcp", "0800000A:0006", "0100600A:01BB", "01"),
            (7, "proxy", "tcp", "0102FEA9:281C", "0800000A:0006", "01"),
        ] {
            let folder = proc.path().join(pid.to_string());
            let line = format!("  sl local rem\n 0: {local} {remote} {state} 0:0 0:0 0 0 0 10{pid} 1\n");
            crate::files::write(&folder.join("net").join(table), line.as_bytes()).unwrap();
            crate::files::write(&folder.join("comm"), format!("{name}\n").as_bytes()).unwrap();
            crate::files::link(&folder.join("fd/3"), Path::new(&format!("socket:[10{pid}]"))).unwrap();
        }
        crate::files::link(&proc.path().join("2/fd/4"), Path::new("socket:[107]")).unwrap();
        let find = |own_pid| {
            connections(
                proc.path(),
                own_pid,
                &["10.0.0.1:6443".parse().unwrap()],
                "10.96.0.1:443".parse().ok(),
            )
        };
        let describe = |connection: &Connection| {
            format!(
                "{} {} {}",
                connection.source,
                connection.process.as_ref().unwrap(),
                connection.is_to_service
            )
        };
        assert_eq!(
            Vec::from_iter(find(2).unwrap().iter().map(describe)),
            ["10.0.0.2 agent false", "10.0.0.7 pod true"]
        );
        assert!(find(1).unwrap_err().contains("hostPID"));
    }
}
