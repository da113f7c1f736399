//! The flags of `raven` for its layer 7 proxy.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use ::raven_proxy::Config;
use anyhow::{anyhow, bail};
use clap::Args;
use edge_api::raven::{PROXY_INSECURE_PORT, PROXY_PORT, PROXY_SECURE_PORT};

use crate::raven::{address, boolean, non_empty};

/// An empty value, as from a ConfigMap, means the default.
#[derive(Debug, Args)]
#[command(next_help_heading = "Layer 7 proxy")]
pub(crate) struct ProxyFlags {
    /// Where a server takes the tunnels of other agents; without an IP, on the node's [default: 10262].
    #[arg(long, value_name = "[IP:]PORT", env = "PROXY_EXTERNAL_ADDR")]
    proxy_external_addr: Option<String>,
    /// Where a server takes HTTPS requests; without an IP, on the node's [default: 10263].
    #[arg(long, value_name = "[IP:]PORT", env = "PROXY_INTERNAL_SECURE_ADDR")]
    proxy_internal_secure_addr: Option<String>,
    /// Where a server takes HTTP requests; without an IP, on the node's [default: 10264].
    #[arg(long, value_name = "[IP:]PORT", env = "PROXY_INTERNAL_INSECURE_ADDR")]
    proxy_internal_insecure_addr: Option<String>,
    /// Where a server has /metrics; without an IP, on 127.0.0.1 [default: 10266].
    #[arg(long, value_name = "[IP:]PORT", env = "PROXY_METRIC_BIND_ADDR")]
    proxy_metric_bind_addr: Option<String>,
    /// Proxy HTTP requests that have no bearer token [default: false].
    #[arg(long, value_name = "BOOL", env = "PROXY_ALLOW_ANONYMOUS_HTTP", num_args = 0..=1, default_missing_value = "true")]
    proxy_allow_anonymous_http: Option<String>,
    /// Where the tunnel's client certificate is stored.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/raven/proxy.client/pki")]
    client_cert_dir: PathBuf,
    /// Where a server's certificates are stored.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/raven/proxy.server/pki")]
    server_cert_dir: PathBuf,
    /// More DNS names for the serving certificate, separated by commas.
    #[arg(long, value_name = "NAMES", env = "SERVER_CERT_DNS_NAMES")]
    server_cert_dns_names: Option<String>,
    /// More IP addresses for the serving certificate, separated by commas.
    #[arg(long, value_name = "IPS", env = "SERVER_CERT_IPS")]
    server_cert_ips: Option<String>,
    #[command(flatten)]
    tls: crate::tls::TlsArgs,
}

impl ProxyFlags {
    pub(crate) fn config(&self, node_name: &str, node_ip: IpAddr) -> anyhow::Result<Config> {
        let on_node = |flag, value, port| address(flag, non_empty(value), SocketAddr::new(node_ip, port));
        let names: Vec<String> = list(&self.server_cert_dns_names)
            .map(str::to_ascii_lowercase)
            .collect();
        if let Some(name) = names
            .iter()
            .find(|it| machinery::names::is_dns1123_subdomain(it).is_err())
        {
            bail!("--server-cert-dns-names: {name:?} is not a DNS name");
        }
        let ips = list(&self.server_cert_ips).map(|ip| {
            ip.parse()
                .map_err(|_| anyhow!("--server-cert-ips: {ip:?} is not an IP address"))
        });
        let metrics = SocketAddr::from((Ipv4Addr::LOCALHOST, 10_266));
        Ok(Config {
            node_name: node_name.to_owned(),
            node_ip,
            external_address: on_node("--proxy-external-addr", &self.proxy_external_addr, PROXY_PORT)?,
            secure_address: on_node(
                "--proxy-internal-secure-addr",
                &self.proxy_internal_secure_addr,
                PROXY_SECURE_PORT,
            )?,
            insecure_address: on_node(
                "--proxy-internal-insecure-addr",
                &self.proxy_internal_insecure_addr,
                PROXY_INSECURE_PORT,
            )?,
            metrics_address: address(
                "--proxy-metric-bind-addr",
                non_empty(&self.proxy_metric_bind_addr),
                metrics,
            )?,
            allow_anonymous_http: boolean(
                "--proxy-allow-anonymous-http",
                non_empty(&self.proxy_allow_anonymous_http),
            )?,
            client_cert_dir: self.client_cert_dir.clone(),
            server_cert_dir: self.server_cert_dir.clone(),
            tls: self.tls.options(),
            server_cert_dns_names: names,
            server_cert_ips: ips.collect::<Result<_, _>>()?,
        })
    }
}

fn list(value: &Option<String>) -> impl Iterator<Item = &str> {
    let entries = non_empty(value).unwrap_or_default().split(',').map(str::trim);
    entries.filter(|entry| !entry.is_empty())
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    fn config(flags: &str) -> Result<Config, String> {
        let command = ProxyFlags::augment_args(Command::new("raven").no_binary_name(true));
        let matches = command
            .mut_args(|it| it.env(None))
            .get_matches_from(flags.split_whitespace());
        let flags = ProxyFlags::from_arg_matches(&matches).unwrap();
        flags
            .config("n1", [10, 0, 0, 1].into())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn empty_values_use_defaults_and_errors_name_the_flag() {
        let parsed =
            config("--proxy-external-addr=:443 --proxy-internal-secure-addr= --server-cert-ips=,192.0.2.1")
                .unwrap();
        let addresses = [
            parsed.external_address,
            parsed.secure_address,
            parsed.metrics_address,
        ];
        assert_eq!(
            format!("{addresses:?}"),
            "[10.0.0.1:443, 10.0.0.1:10263, 127.0.0.1:10266]"
        );
        assert_eq!(
            (parsed.server_cert_ips.len(), parsed.allow_anonymous_http),
            (1, false)
        );
        for flag in [
            "--proxy-external-addr",
            "--server-cert-ips",
            "--server-cert-dns-names",
            "--proxy-allow-anonymous-http",
        ] {
            let error = config(&format!("{flag}=a_b")).unwrap_err();
            assert!(error.starts_with(flag) && error.contains("\"a_b\""), "{error}");
        }
    }
}
