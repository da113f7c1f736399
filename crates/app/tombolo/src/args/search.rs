//! The flags of search.

use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use anyhow::Context as _;
use clap::ArgAction::Set;
use clap::{ArgGroup, Args, ValueEnum};
use standalone::{SearchConfig, SearchPart};

use super::fleet::HubArgs;
use super::roles::RoleArgs;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("period").multiple(true).conflicts_with_all(["watch", "count_by", "compare", "sort_by", "reverse"]))]
pub(crate) struct FindArgs {
    /// Terms that must all match: kind:pod, is:unhealthy, status:CrashLoopBackOff, image:nginx*, cluster:edge-*,
    /// cluster:env=prod, ns:web, name:api-*, label:app=web, age:<1d, app:shop, app:NAMESPACE/shop, is:unmanaged,
    /// is:retained, any field such as spec.replicas:>3, or a part of a name.
    /// A leading - negates a term; OR and parentheses combine terms.
    #[arg(required_unless_present_any = ["period", "count_by"], value_name = "TERM")]
    pub(crate) terms: Vec<String>,
    /// The same as the term ns:NAME.
    #[arg(short, long, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// Keep running and print changes.
    #[arg(short, long)]
    pub(crate) watch: bool,
    /// Exit with 3 if a cluster could not be searched completely.
    #[arg(long, conflicts_with = "watch")]
    pub(crate) strict: bool,
    /// Count the objects for each value of these fields, separated by commas: cluster, namespace, kind, name, image,
    /// status, app, label:KEY or a field path. With app, -o wide adds the repository, path and commit of its Source.
    #[arg(long, value_name = "FIELDS", conflicts_with = "watch")]
    pub(crate) count_by: Option<String>,
    /// Show how the one object that matches differs between clusters.
    #[arg(long, conflicts_with_all = ["watch", "count_by", "sort_by", "reverse", "limit", "no_headers"])]
    pub(crate) compare: bool,
    /// List what was created, changed and deleted since an age such as 1h, or a time such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "WHEN", group = "period")]
    pub(crate) changed_since: Option<String>,
    /// List what was created, changed and deleted before an age or a time.
    #[arg(long, value_name = "WHEN", group = "period")]
    pub(crate) changed_before: Option<String>,
    /// Show the old and new values of each change.
    #[arg(long, requires = "period", conflicts_with_all = ["watch", "count_by", "compare", "sort_by"])]
    pub(crate) diff: bool,
    /// Also list and show changes of the status.
    #[arg(long, requires = "period", conflicts_with_all = ["watch", "count_by", "compare", "sort_by"])]
    pub(crate) show_status: bool,
    /// Sort by a field as for --count-by, by age, or by a JSONPath expression as kubectl does.
    #[arg(long, value_name = "FIELD", conflicts_with = "watch")]
    pub(crate) sort_by: Option<String>,
    /// Sort in descending order.
    #[arg(long, requires = "sort_by", conflicts_with = "watch")]
    pub(crate) reverse: bool,
    /// Print at most this many rows, after sorting.
    #[arg(long, value_name = "N", conflicts_with = "watch")]
    pub(crate) limit: Option<NonZeroUsize>,
    /// Print tables without a header.
    #[arg(long)]
    pub(crate) no_headers: bool,
    /// How to print: table, wide, csv, json, yaml, name, jsonpath=TEMPLATE, custom-columns=HEADER:PATH,…. With
    /// --count-by, prometheus prints the configuration that scrapes the counts.
    #[arg(short, long, default_value = "table", value_name = "FORMAT")]
    pub(crate) output: cli::FindOutput,
    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

/// The flags that `up` and `search` share.
#[derive(Debug, Args)]
pub(crate) struct SearchArgs {
    /// The search database configuration, in Clusterpedia's format [default: SQLite in the data directory].
    #[arg(long, value_name = "FILE", env = "TOMBOLO_STORAGE_CONFIG")]
    storage_config: Option<PathBuf>,
    /// Clusterpedia's feature gates, NAME=true|false separated by commas.
    #[arg(long, default_value = "")]
    pub(super) feature_gates: String,
    /// Accept kubeconfigs in objects that run programs or read files. Whoever writes one then controls this process.
    #[arg(long)]
    allow_unsafe_kubeconfigs: bool,
    /// Authorize each query by cluster, namespace and resource, with RBAC rules of the group search.tombolo.io.
    #[arg(long)]
    authorize_objects: bool,
    /// How long the history of changes is kept; 0 turns it off.
    #[arg(long, default_value = "7d", value_name = "DURATION")]
    history_retention: String,
    /// The most history that is kept.
    #[arg(long, default_value = "1Gi", value_name = "SIZE")]
    history_size: String,
    /// Do not import member clusters automatically.
    #[arg(long)]
    no_member_import: bool,
    /// Subresources that are forwarded to clusters, such as pods/log or exec.
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    allowed_proxy_subresources: Vec<String>,
    /// Proxy requests below /clusters/NAME/proxy to the cluster.
    #[arg(long, value_name = "BOOL", default_value_t = false, action = Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    enable_proxy_path_for_forward_request: bool,
    /// Also forward requests about resources that are not synchronized.
    #[arg(long, value_name = "BOOL", default_value_t = false, action = Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_forward_unsync_resource_request: bool,
    /// Use the PediaCluster's credential for forwarded requests that have none.
    #[arg(long, value_name = "BOOL", default_value_t = false, action = Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_pediacluster_config_for_proxy_request: bool,
}

impl SearchArgs {
    pub(crate) fn config(&self) -> anyhow::Result<SearchConfig> {
        let read = |path: &PathBuf| {
            let storage = || {
                let text = machinery::encoding::decode(&std::fs::read(path)?)?;
                Ok::<_, anyhow::Error>(catalog::StorageConfig::parse(&text, &|name| {
                    std::env::var(name).ok()
                })?)
            };
            storage().with_context(|| format!("--storage-config {}", path.display()))
        };
        let forwarding = search::Forwarding {
            subresources: Vec::new(),
            enable_proxy_path: self.enable_proxy_path_for_forward_request,
            allow_unsynced_resources: self.allow_forward_unsync_resource_request,
            use_cluster_credential: self.allow_pediacluster_config_for_proxy_request,
        };
        Ok(SearchConfig {
            storage_file: self.storage_config.clone(),
            search: search::Config {
                gates: search::Gates::parse(&self.feature_gates)?,
                allow_unsafe_kubeconfigs: self.allow_unsafe_kubeconfigs,
                authorize_objects: self.authorize_objects,
                forwarding: forwarding.with_subresources(&self.allowed_proxy_subresources)?,
                ..search::Config::default()
            }
            .with_history(&self.history_retention, &self.history_size)?
            .check()?,
            storage: self.storage_config.as_ref().map(read).transpose()?,
            skip_members: self.no_member_import,
            ..SearchConfig::default()
        })
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum PartName {
    /// The search API (Clusterpedia's apiserver).
    Api,
    /// The synchronization (clustersynchro-manager).
    Sync,
    /// The import controllers (controller-manager).
    Import,
}

impl From<PartName> for SearchPart {
    fn from(name: PartName) -> Self {
        match name {
            PartName::Api => Self::Api,
            PartName::Sync => Self::Sync,
            PartName::Import => Self::Import,
        }
    }
}

#[derive(Debug, Args)]
#[command(mut_arg("leader_elect_resource_namespace", |arg| arg.default_value(search_api::NAMESPACE)))]
#[command(mut_arg("leader_elect_resource_name", |arg| arg.help("The Lease of the synchronization [default: clusterpedia-clustersynchro-manager]")))]
pub(crate) struct SearchRoleArgs {
    #[command(flatten)]
    pub(crate) role: RoleArgs,
    #[command(flatten)]
    pub(crate) search: SearchArgs,
    /// The directory of the SQLite database.
    #[arg(
        long,
        default_value = ".tombolo",
        value_name = "DIR",
        env = "TOMBOLO_DATA_DIR"
    )]
    pub(crate) data_dir: PathBuf,
    /// The port of the aggregated API, health checks and metrics.
    #[arg(long, default_value_t = 443, env = "TOMBOLO_SECURE_PORT")]
    pub(crate) secure_port: u16,
    /// The address to listen on.
    #[arg(long, default_value = "0.0.0.0", env = "TOMBOLO_BIND_ADDRESS")]
    pub(crate) bind_address: IpAddr,
    #[command(flatten)]
    pub(crate) tls: tombolo_node::tls::TlsArgs,
    /// The namespace of the Secrets that PediaClusters refer to, and of the serving CA.
    #[arg(long, default_value = search_api::NAMESPACE, env = "CLUSTERPEDIA_NAMESPACE")]
    pub(crate) namespace: String,
    /// Synchronize the PediaClusters with this spec.shardingName.
    #[arg(long, default_value = "", value_name = "NAME")]
    pub(crate) sharding_name: String,
    /// The page size of lists from a cluster; 0 means 500.
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub(crate) page_size: u32,
    /// Parts that run in other processes, on the same PostgreSQL or MySQL database.
    #[arg(long, value_name = "PART", value_enum, value_delimiter = ',')]
    pub(crate) without: Vec<PartName>,
}

/// A product whose manifests are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Component {
    /// Hub, scheduler and controllers.
    Fleet,
    /// Search and import policies.
    Search,
    /// Node pools, devices, the RBAC and configuration of edge proxies, and Raven's privileged DaemonSet.
    Edge,
}

#[derive(Debug, Args)]
pub(crate) struct ComponentArgs {
    /// The products to include.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "fleet")]
    pub(crate) components: Vec<Component>,
}

/// Prefixes each negated term of `find`, such as `-status.phase:Running`, with a space, so that it is not parsed as a
/// flag.
pub(super) fn escape_negated_terms(argv: &mut [std::ffi::OsString]) {
    let mut rest = argv.iter_mut().skip(1);
    while let Some(arg) = rest.next() {
        match arg.to_str() {
            Some("find") => break,
            Some("--log") => drop(rest.next()),
            Some(flag) if flag.starts_with("--") => {}
            Some(_) | None => return,
        }
    }
    for arg in rest {
        let term = arg.to_str().and_then(|arg| arg.strip_prefix('-'));
        let is_key = |key: &str| !key.starts_with('-') && !key.split('[').next().unwrap_or(key).contains('=');
        if term.is_some_and(|term| {
            term.starts_with('(') || term.split_once(':').is_some_and(|(key, _)| is_key(key))
        }) {
            *arg = format!(" {}", arg.display()).into();
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::args::{Cli, ClientCommand, Command, preprocess_args};

    #[test]
    fn reads_a_storage_config_with_bom_crlf_or_utf16() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let flags = <super::SearchArgs as clap::Args>::augment_args(clap::Command::new("search"));
        let flags = flags.get_matches_from(["search", "--storage-config", file.path().to_str().unwrap()]);
        let args = <super::SearchArgs as clap::FromArgMatches>::from_arg_matches(&flags).unwrap();
        let text = "\u{feff}type: sqlite\r\ndsn: é.db\r\n";
        for bytes in [
            text.as_bytes().to_vec(),
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(
                format!("{:?}", args.config().unwrap().storage),
                "Some(SQLite é.db)"
            );
        }
    }

    #[test]
    fn rejects_conflicting_flags_of_find() {
        let parse = |flags: &str| Cli::try_parse_from(format!("tombolo find web {flags}").split(' '));
        assert!(
            parse("--count-by=image --sort-by=image --reverse --limit=1 --no-headers --strict -ocsv").is_ok()
        );
        for flags in [
            "-w --count-by=image",
            "-w --sort-by=name",
            "-w --limit=1",
            "-w --reverse",
            "-w --compare",
            "--compare --count-by=image",
            "--compare --sort-by=name",
            "--compare --reverse",
            "--compare --limit=1",
            "--compare --no-headers",
            "--reverse",
            "--limit=0",
            "--diff",
            "--show-status",
            "-w --diff",
            "--changed-since=1h -w",
            "--changed-since=1h --count-by=kind",
            "--changed-before=1h --compare",
            "--changed-before=1h --sort-by=name",
        ] {
            assert!(parse(flags).is_err(), "{flags}");
        }
    }

    #[test]
    fn negated_terms_and_flags_mix_in_any_order() {
        let line = "tombolo --log info find -ns:a -w kind:pod -status.phase:Running -( -a[b=c].d:e ) -ocustom-columns=N:.metadata.name";
        let (argv, _) = preprocess_args(line.split(' ').map(Into::into).collect());
        let Command::Client(ClientCommand::Find(args)) = Cli::parse_from(argv).command else {
            panic!("unexpected command");
        };
        assert!(args.watch);
        assert_eq!(
            args.terms,
            [
                " -ns:a",
                "kind:pod",
                " -status.phase:Running",
                " -(",
                " -a[b=c].d:e",
                ")"
            ]
        );
    }
}
