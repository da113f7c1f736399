//! The flags of `pools`, which are Yurt-Manager's.

use std::collections::BTreeMap;
use std::net::IpAddr;

use clap::ArgAction::Set;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use tombolo_node::flags::{Address, address, duration};

use super::roles::RoleArgs;

#[derive(Debug, Args)]
#[command(mut_arg("leader_elect_resource_namespace", |arg| arg.default_value("").hide_default_value(true).help("The Lease's namespace [default: the working namespace]")))]
#[command(mut_arg("leader_elect_resource_name", |arg| arg.help("The Lease's name [default: yurt-manager]")))]
pub(crate) struct PoolsArgs {
    #[command(flatten)]
    pub(crate) role: RoleArgs,
    #[command(flatten)]
    tls: tombolo_node::tls::TlsArgs,
    /// The controllers to run: NAME enables one, -NAME disables it, and * enables all others.
    #[arg(
        long,
        value_name = "LIST",
        value_delimiter = ',',
        default_value = "*",
        allow_hyphen_values = true
    )]
    controllers: Vec<String>,
    /// Webhooks for built-in kinds to turn off: node, pod, endpoints, endpointslice or *.
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    disable_independent_webhooks: Vec<String>,
    /// The namespace of the ServiceAccount, the webhooks' Service and CA, and the edge proxies' ConfigMaps.
    #[arg(long, value_name = "NAME", default_value = edge_api::NAMESPACE)]
    working_namespace: String,
    /// The HTTP address of /metrics; 0 disables it.
    #[arg(long, value_name = "[HOST]:PORT", default_value = ":10271", value_parser = address)]
    pub(crate) metrics_addr: Address,
    /// The HTTP address of /healthz and /readyz; 0 disables it.
    #[arg(long, value_name = "[HOST]:PORT", default_value = ":10272", value_parser = address)]
    pub(crate) health_probe_addr: Address,
    /// The port of the webhooks.
    #[arg(long, value_name = "PORT", env = "WEBHOOK_PORT", default_value_t = pools::install::WEBHOOK_PORT, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) webhook_port: u16,
    /// The address that the webhooks listen on.
    #[arg(long, default_value = "0.0.0.0", env = "TOMBOLO_BIND_ADDRESS")]
    pub(crate) bind_address: IpAddr,
    /// The DNS name or IP address at which the API server reaches this process, instead of through a Service.
    #[arg(long, value_name = "HOST", env = "WEBHOOK_HOST")]
    webhook_host: Option<String>,
    /// The Service in front of the webhooks.
    #[arg(long, value_name = "NAME", env = "SERVICE_NAME", default_value = edge_api::WEBHOOK_SERVICE)]
    webhook_service: String,
    /// Give nodes the labels, annotations and taints of their pool.
    #[arg(long, default_value_t = true, action = Set, num_args = 0..=1, default_missing_value = "true")]
    enable_sync_nodepool_configurations: bool,
    /// The maximum number of nodes in a NodeBucket.
    #[arg(long, value_name = "N", default_value = "100")]
    max_nodes_per_bucket: std::num::NonZeroUsize,
    /// The image with this program, for the Pods that upgrade static Pods, convert nodes and run `tombolo iot`.
    #[arg(long)]
    image: Option<String>,
    /// OpenYurt's node-servant image, which then upgrades static Pods instead.
    #[arg(long, value_name = "IMAGE")]
    node_servant_image: Option<String>,
    #[command(flatten)]
    workers: Workers,
    #[command(flatten, next_help_heading = "Node lifecycle")]
    lifecycle: LifecycleArgs,
}

/// The flags of `nodelifecycle`, which are kube-controller-manager's.
#[derive(Debug, Args)]
struct LifecycleArgs {
    /// How long a node that has never reported may be unresponsive before it is marked unhealthy.
    #[arg(long, value_name = "DURATION", default_value = "60s")]
    node_startup_grace_period: String,
    /// How long a running node may be unresponsive before it is marked unhealthy.
    #[arg(long, value_name = "DURATION", default_value = "40s")]
    node_monitor_grace_period: String,
    /// Nodes per second whose Pods are evicted in a healthy zone.
    #[arg(long, value_name = "RATE", default_value = "0.1", value_parser = non_negative)]
    node_eviction_rate: f64,
    /// Nodes per second whose Pods are evicted in a large unhealthy zone.
    #[arg(long, value_name = "RATE", default_value = "0.01", value_parser = non_negative)]
    secondary_node_eviction_rate: f64,
    /// A zone with more nodes than this is large. Evictions stop in smaller zones that are unhealthy.
    #[arg(long, value_name = "N", default_value_t = 50)]
    large_cluster_size_threshold: usize,
    /// A zone is unhealthy when this share of its nodes, and at least three, are not ready.
    #[arg(long, value_name = "SHARE", default_value = "0.55", value_parser = non_negative)]
    unhealthy_zone_threshold: f64,
}

impl LifecycleArgs {
    fn settings(&self) -> anyhow::Result<pools::LifecycleSettings> {
        Ok(pools::LifecycleSettings {
            startup_grace: duration("--node-startup-grace-period", &self.node_startup_grace_period)?,
            monitor_grace: duration("--node-monitor-grace-period", &self.node_monitor_grace_period)?,
            eviction_rate: self.node_eviction_rate,
            secondary_eviction_rate: self.secondary_node_eviction_rate,
            large_zone: self.large_cluster_size_threshold,
            unhealthy_share: self.unhealthy_zone_threshold,
        })
    }
}

fn non_negative(text: &str) -> Result<f64, &'static str> {
    let number = text
        .parse()
        .ok()
        .filter(|number: &f64| number.is_finite() && *number >= 0.0);
    number.ok_or("expected a number that is 0 or more")
}

impl PoolsArgs {
    pub(crate) fn config(&self) -> anyhow::Result<pools::Config> {
        let non_empty = |list: &[String]| list.iter().filter(|item| !item.is_empty()).cloned().collect();
        let config = pools::Config {
            working_namespace: self.working_namespace.clone(),
            controllers: non_empty(&self.controllers),
            workers: self.workers.0.clone(),
            disabled_webhooks: non_empty(&self.disable_independent_webhooks),
            sync_node_attributes: self.enable_sync_nodepool_configurations,
            max_nodes_per_bucket: self.max_nodes_per_bucket.get(),
            node_lifecycle: self.lifecycle.settings()?,
            tls: self.tls.options(),
            image: self.image.clone(),
            node_servant_image: self.node_servant_image.clone(),
        };
        config.validate()?;
        Ok(config)
    }

    pub(crate) fn endpoint(&self) -> pools::Endpoint {
        match self.webhook_host.clone().filter(|host| !host.is_empty()) {
            Some(host) => pools::Endpoint::Url {
                host,
                port: self.webhook_port,
            },
            None => pools::Endpoint::Service(self.webhook_service.clone()),
        }
    }
}

/// The flags for the number of workers, and their controllers.
const WORKER_FLAGS: [(&str, &str); 19] = [
    ("concurrent-csr-approver-workers", "csrapprover"),
    ("concurrent-daemonpod-updater-workers", "daemonpodupdater"),
    ("concurrent-endpoints-workers", "servicetopologyendpoints"),
    (
        "concurrent-endpointslice-workers",
        "servicetopologyendpointslices",
    ),
    ("concurrent-gateway-dns-workers", "gatewaydns"),
    (
        "concurrent-gateway-internal-svc-workers",
        "gatewayinternalservice",
    ),
    ("concurrent-gateway-pickup-workers", "gatewaypickup"),
    ("concurrent-gateway-public-svc-workers", "gatewaypublicservice"),
    ("concurrent-hubleader-workers", "hubleader"),
    ("concurrent-hubleaderconfig-workers", "hubleaderconfig"),
    ("concurrent-hubleaderrbac-workers", "hubleaderrbac"),
    ("concurrent-load-balancer-set-workers", "loadbalancerset"),
    ("concurrent-node-bucket-workers", "nodebucket"),
    ("concurrent-nodepool-workers", "nodepool"),
    ("concurrent-platform-administrator-workers", "platformadmin"),
    ("concurrent-podbinding-workers", "podbinding"),
    ("concurrent-yurtappset-workers", "yurtappset"),
    ("concurrent-yurtnodeconversion-workers", "yurtnodeconversion"),
    ("concurrent-yurtstaticset-workers", "yurtstaticset"),
];

/// The values of [`WORKER_FLAGS`], by controller.
#[derive(Debug)]
struct Workers(BTreeMap<&'static str, usize>);

impl Args for Workers {
    fn augment_args(command: Command) -> Command {
        command.args(WORKER_FLAGS.map(|(flag, controller)| {
            let default = if controller == "nodepool" { "16" } else { "3" };
            let arg = Arg::new(flag).long(flag).value_name("N").default_value(default);
            let help = format!("Objects that {controller} reconciles at a time");
            arg.value_parser(clap::value_parser!(u16))
                .help(help)
                .help_heading("Workers")
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Workers {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let parse_flag = |(flag, controller)| Some((controller, usize::from(*matches.get_one::<u16>(flag)?)));
        Ok(Self(WORKER_FLAGS.into_iter().filter_map(parse_flag).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|workers| *self = workers)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Cli, Command, RoleCommand, preprocess_args};

    fn parse(line: &str) -> Result<PoolsArgs, clap::Error> {
        let (argv, _) = preprocess_args(line.split_whitespace().map(Into::into).collect());
        let Command::Role(RoleCommand::Pools(args)) = Cli::try_parse_from(argv)?.command else {
            panic!("unexpected command");
        };
        Ok(*args)
    }

    #[test]
    fn accepts_the_command_line_of_yurt_manager() {
        let args = parse(
            "/usr/local/bin/yurt-manager --metrics-addr=:10271 --health-probe-addr=127.0.0.1:1 --webhook-port=10273 \
             --logtostderr=true --v=4 --working-namespace=edge --leader-elect-resource-name=cloud-yurt-manager \
             --leader-elect-resource-lock=leases --controllers -nodebucket,-platformadmin,* --disable-independent-webhooks= \
             --rest-config-qps 50 --rest-config-burst=100 --feature-gates=A=true --concurrent-nodepool-workers=7 \
             --concurrent-gateway-dns-workers=1 --enable-sync-nodepool-configurations=false --max-nodes-per-bucket=5",
        )
        .unwrap();
        let config = args.config().unwrap();
        assert_eq!(
            (
                config.workers["nodepool"],
                config.max_nodes_per_bucket,
                config.sync_node_attributes
            ),
            (7, 5, false)
        );
        assert_eq!(config.node_lifecycle, pools::LifecycleSettings::default());
        assert!(config.enabled_controllers().all(|it| it.alias != "nodebucket"));
        let addresses = [args.metrics_addr, args.health_probe_addr].map(|it| it.0.unwrap().to_string());
        assert_eq!(addresses, ["0.0.0.0:10271", "127.0.0.1:1"]);
    }

    #[test]
    fn rejects_invalid_flags() {
        for flag in [
            "--max-nodes-per-bucket=0",
            "--webhook-port=0",
            "--metrics-addr=10271",
            "--metrics-addr=:x",
            "--node-eviction-rate=NaN",
        ] {
            assert!(parse(&format!("tombolo pools {flag}")).is_err(), "{flag}");
        }
        assert!(
            parse("tombolo pools --controllers=nodepools")
                .unwrap()
                .config()
                .is_err()
        );
    }
}
