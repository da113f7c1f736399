//! Our nftables table, through the `nft` program.
//!
//! Every script must end with a command that lists one table or chain. Otherwise `nft` reads the sets of all tables,
//! and nft 1.0.6 crashes when it reads a named set that 1.1.2 or later has written (kubernetes/kubernetes#136786).

use std::io::{self, Write as _};
use std::process::{Command, Stdio};

use raven_plan::network::NFT_TABLE;
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_REQUEST};
use rtnetlink::sys::Socket;

use crate::Error;

#[derive(Default)]
pub(super) struct Table {
    /// The body that was last loaded, and how `nft` listed it right afterwards.
    loaded: Option<(String, String)>,
    /// The table is known not to exist.
    removed: bool,
}

impl Table {
    /// Replaces the table in one transaction if it differs from `body`.
    pub(super) async fn apply(&mut self, body: Option<&str>) -> Result<(), Error> {
        let list_command = format!("list table ip {NFT_TABLE}");
        let list = || nft(list_command.clone());
        let steps = async {
            let Some(body) = body else {
                // A node outside the network needs neither `nft` nor nftables.
                if !self.removed && list().await.is_ok() {
                    tokio::task::spawn_blocking(delete_table).await??;
                }
                (self.loaded, self.removed) = (None, true);
                return Ok(());
            };
            if let Some((loaded, listing)) = &self.loaded
                && loaded == body
                && list().await.is_ok_and(|current| current == *listing)
            {
                return Ok(());
            }
            self.removed = false;
            // Add the table first, so that deleting it cannot fail.
            let table = format!("table ip {NFT_TABLE}");
            nft(format!(
                "add {table}\ndelete {table}\n{table} {{\n{body}}}\n{list_command}"
            ))
            .await?;
            self.loaded = Some((body.to_owned(), list().await?));
            Ok(())
        };
        steps
            .await
            .map_err(Error::context(format!("write the nftables table {NFT_TABLE}")))
    }
}

/// Deletes our table over netlink. The `nft` program is not used, because every script must end by listing the table
/// (see the module comment), which is impossible after deleting it.
fn delete_table() -> io::Result<()> {
    // From linux/netfilter/nfnetlink.h and nf_tables.h.
    const BATCH_BEGIN: u16 = 16;
    const BATCH_END: u16 = 17;
    const NFTABLES: u8 = 10;
    const DELETE_TABLE: u16 = u16::from_be_bytes([NFTABLES, 2]);
    const TABLE_NAME: u16 = 1;
    const IPV4: u8 = 2;
    let message = |kind: u16, flags: u16, attributes: &[u8]| {
        let length = (20 + attributes.len() as u32).to_ne_bytes();
        let header = [&length[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8]].concat();
        [&header[..], &[IPV4, 0, 0, NFTABLES], attributes].concat()
    };
    let length = 4 + NFT_TABLE.len() + 1;
    let mut name = [
        &(length as u16).to_ne_bytes(),
        &TABLE_NAME.to_ne_bytes(),
        NFT_TABLE.as_bytes(),
    ]
    .concat();
    name.resize(length.next_multiple_of(4), 0);
    let batch = [
        message(BATCH_BEGIN, NLM_F_REQUEST, &[]),
        message(DELETE_TABLE, NLM_F_REQUEST | NLM_F_ACK, &name),
        message(BATCH_END, NLM_F_REQUEST, &[]),
    ];
    let socket = Socket::new(nix::libc::NETLINK_NETFILTER)?;
    socket.send(&batch.concat(), 0)?;
    let (reply, _) = socket.recv_from_full()?;
    let code = reply
        .get(16..)
        .and_then(<[u8]>::first_chunk)
        .ok_or(io::ErrorKind::InvalidData)?;
    match i32::from_ne_bytes(*code) {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(-code)),
    }
}

/// Runs a script. Listings show the handles of rules.
pub(super) async fn nft(script: String) -> io::Result<String> {
    run_program(
        "nft",
        vec!["--handle".into(), "--file".into(), "-".into()],
        script + "\n",
    )
    .await
}

/// Runs a program that reads all its input before it writes much. The error includes the program's exit status and the
/// start of its standard error.
pub(super) async fn run_program(
    program: &'static str,
    arguments: Vec<String>,
    input: String,
) -> io::Result<String> {
    let output = tokio::task::spawn_blocking(move || {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let _write_result = child
            .stdin
            .take()
            .map(|mut stdin| stdin.write_all(input.as_bytes()));
        child.wait_with_output()
    });
    let output = output
        .await?
        .map_err(|error| io::Error::new(error.kind(), format!("{program}: {error}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let error_output = String::from_utf8_lossy(&output.stderr);
    let first_line = error_output.lines().next().unwrap_or("no error message");
    Err(io::Error::other(format!(
        "{program} failed ({}): {first_line}",
        output.status
    )))
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn the_error_includes_the_exit_status() {
        for (script, expected) in [
            ("echo oops >&2; exit 3", "sh failed (exit status: 3): oops"),
            (
                "kill -KILL $$",
                "sh failed (signal: 9 (SIGKILL)): no error message",
            ),
        ] {
            let error = super::run_program("sh", Vec::new(), script.to_owned())
                .await
                .unwrap_err();
            assert_eq!(error.to_string(), expected);
        }
    }
}
