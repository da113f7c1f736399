//! Our nftables table, through the `nft` program.

use std::io::{self, Write as _};
use std::process::{Command, Stdio};

use netplan::network::NFT_TABLE;

use crate::Error;

#[derive(Default)]
pub(super) struct Table {
    /// The body that was last loaded, and how `nft` listed it right afterwards.
    loaded: Option<(String, String)>,
    /// The table is known not to exist.
    removed: bool,
}

impl Table {
    /// Replaces the table in one transaction if it is not as it should be.
    pub(super) async fn apply(&mut self, body: Option<&str>) -> Result<(), Error> {
        let list = || nft(format!("list table ip {NFT_TABLE}"));
        // Adding first makes the deletion succeed.
        let delete = format!("add table ip {NFT_TABLE}\ndelete table ip {NFT_TABLE}\n");
        let steps = async {
            let Some(body) = body else {
                // A node outside the network needs neither `nft` nor nftables.
                if !self.removed && list().await.is_ok() {
                    nft(delete).await?;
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
            nft(format!("{delete}table ip {NFT_TABLE} {{\n{body}}}")).await?;
            self.loaded = Some((body.to_owned(), list().await?));
            Ok(())
        };
        steps
            .await
            .map_err(Error::during(format!("write the nftables table {NFT_TABLE}")))
    }
}

/// Runs a script. Listings show the handles of rules.
pub(super) async fn nft(script: String) -> io::Result<String> {
    run(
        "nft",
        vec!["--handle".into(), "--file".into(), "-".into()],
        script + "\n",
    )
    .await
}

/// Runs a program that reads all its input before it writes much. A failure holds the start of its standard error.
pub(super) async fn run(program: &'static str, arguments: Vec<String>, input: String) -> io::Result<String> {
    let output = tokio::task::spawn_blocking(move || {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let _shows_in_its_status = child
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
    let complaint = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!(
        "{program}: {}",
        complaint.lines().next().unwrap_or_default()
    )))
}
