//! Removes the links, rules, chains and ipsets that OpenYurt's Raven agent leaves on a node. Its links hold the UDP
//! ports that we need.

use std::io;

use super::netlink::Netlink;
use super::nft::{nft, run_program};
use crate::Error;

const LINKS: [&str; 2] = ["raven0", "raven-wg0"];
const ROUTING_TABLES: [u32; 2] = [9027, 9028];
const IPSETS: [&str; 2] = ["raven-mark-set", "raven-skip-nat-set"];
/// Raven's iptables chains: the table, the chain, and the chains that jump to it.
const CHAINS: [(&str, &str, &[&str]); 2] = [
    ("mangle", "RAVEN-MARK-CHAIN", &["PREROUTING", "OUTPUT"]),
    ("nat", "RAVEN-POSTROUTING", &["POSTROUTING"]),
];

pub(crate) async fn remove() -> Result<(), Error> {
    // Deleting a link also deletes its routes.
    Netlink::with_socket(|netlink| async move {
        netlink.delete_rules(&ROUTING_TABLES).await?;
        for link in LINKS {
            netlink.delete_link(link).await?;
        }
        Ok(())
    })
    .await?;
    // The remaining leftovers have no effect once the links and rules are gone, so a failure to remove them is only
    // logged.
    let legacy_tables = std::fs::read_to_string("/proc/net/ip_tables_names").unwrap_or_default();
    for (table, chain, callers) in CHAINS {
        let mut removed = remove_nft_chain(table, chain, callers).await;
        if legacy_tables.lines().any(|name| name == table) {
            removed = removed.and(remove_legacy_chain(table, chain).await);
        }
        if let Err(error) = removed {
            tracing::warn!(table, chain, %error, "cannot remove an iptables chain of OpenYurt's Raven agent");
        }
    }
    for set in IPSETS {
        let _ignored_if_missing =
            run_program("ipset", vec!["destroy".into(), set.into()], String::new()).await;
    }
    Ok(())
}

/// Removes a chain of `iptables-nft`.
async fn remove_nft_chain(table: &str, chain: &str, callers: &[&str]) -> io::Result<()> {
    if nft(format!("list chain ip {table} {chain}")).await.is_err() {
        return Ok(());
    }
    let (jump, mut script) = (format!("jump {chain} "), String::new());
    for caller in callers {
        let rules = nft(format!("list chain ip {table} {caller}"))
            .await
            .unwrap_or_default();
        for rule in rules.lines().filter(|rule| rule.contains(&jump)) {
            if let Some(Ok(handle)) = rule
                .rsplit_once("# handle ")
                .map(|(_, it)| it.trim().parse::<u64>())
            {
                script += &format!("delete rule ip {table} {caller} handle {handle}\n");
            }
        }
    }
    nft(format!(
        "{script}flush chain ip {table} {chain}\ndelete chain ip {table} {chain}\nlist table ip {table}"
    ))
    .await?;
    Ok(())
}

/// Removes a chain of `iptables-legacy`, if that program is installed.
async fn remove_legacy_chain(table: &str, chain: &str) -> io::Result<()> {
    let arguments = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
    let rules = run_program(
        "iptables-legacy",
        arguments(&["-w", "5", "-t", table, "-S"]),
        String::new(),
    );
    let rules = rules.await.unwrap_or_default();
    if !rules.lines().any(|rule| rule.strip_prefix("-N ") == Some(chain)) {
        return Ok(());
    }
    let mut script = format!("*{table}\n");
    for rule in rules
        .lines()
        .filter(|rule| rule.ends_with(&format!(" -j {chain}")))
    {
        script += &format!("{}\n", rule.replacen("-A ", "-D ", 1));
    }
    script += &format!("-F {chain}\n-X {chain}\nCOMMIT\n");
    run_program(
        "iptables-legacy-restore",
        arguments(&["-w", "5", "--noflush"]),
        script,
    )
    .await?;
    Ok(())
}
