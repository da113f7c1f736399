//! Compatibility with the command lines of the daemons that Tombolo replaces, so that existing Deployments and systemd
//! units keep working. Meaningful flags are defined by each role. [`filter_args`] removes the others and reports why.

use std::ffi::{OsStr, OsString};
use std::path::Path;

/// Tombolo's commands, and the programs that they replace.
pub const ROLES: &[(&str, &str)] = &[
    ("agent", "clusternet-agent"),
    ("controllers", "clusternet-controller-manager"),
    ("edge", "yurthub"),
    ("hub", "clusternet-hub"),
    ("iot", "yurt-iot-dock"),
    ("pools", "yurt-manager"),
    ("raven", "raven-agent-ds"),
    ("scheduler", "clusternet-scheduler"),
    ("search", "binding-apiserver"),
];

/// Whether a flag takes a value, which may be the next argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arity {
    Switch,
    Value,
}
use Arity::{Switch, Value};

/// A group of flags that have no effect for the same reason.
pub struct FlagGroup {
    pub flags: &'static [(&'static str, Arity)],
    /// The roles that ignore them. Empty means all roles.
    pub roles: &'static [&'static str],
    pub reason: &'static str,
}

const fn for_all_roles(flags: &'static [(&'static str, Arity)], reason: &'static str) -> FlagGroup {
    FlagGroup {
        flags,
        roles: &[],
        reason,
    }
}

pub const IGNORED: &[FlagGroup] = &[
    for_all_roles(
        &[("cert-dir", Value)],
        "name a certificate of your own with --tls-cert-file",
    ),
    FlagGroup {
        flags: &[
            ("tls-cert-file", Value),
            ("tls-cipher-suites", Value),
            ("tls-min-version", Value),
            ("tls-private-key-file", Value),
            ("tls-sni-cert-key", Value),
        ],
        roles: &["iot"],
        reason: "it has no TLS listener",
    },
    for_all_roles(
        &[
            ("disable-http2-serving", Switch),
            ("http2-max-streams-per-connection", Value),
            ("permit-address-sharing", Switch),
            ("permit-port-sharing", Switch),
        ],
        "the listener's settings are fixed",
    ),
    for_all_roles(
        &[("contention-profiling", Switch), ("profiling", Switch)],
        "it has no profiling endpoints",
    ),
    for_all_roles(
        &[
            ("allow-metric-labels", Value),
            ("allow-metric-labels-manifest", Value),
            ("disabled-metrics", Value),
            ("show-hidden-metrics-for-version", Value),
        ],
        "all metrics are shown",
    ),
    for_all_roles(
        &[
            ("log-flush-frequency", Value),
            ("log-json-info-buffer-size", Value),
            ("log-json-split-stream", Switch),
            ("log-text-info-buffer-size", Value),
            ("log-text-split-stream", Switch),
        ],
        "logs go to standard error, unbuffered",
    ),
    for_all_roles(&[("vmodule", Value)], "use --log to filter by module"),
    for_all_roles(
        &[("leader-elect-resource-lock", Value)],
        "the lock is always a Lease",
    ),
    FlagGroup {
        flags: &[("kube-api-burst", Value), ("kube-api-qps", Value)],
        roles: &["controllers", "hub", "scheduler", "search"],
        reason: "the API server limits its request rate (API Priority and Fairness)",
    },
    FlagGroup {
        flags: &[
            ("leader-elect", Switch),
            ("leader-elect-lease-duration", Value),
            ("leader-elect-renew-deadline", Value),
            ("leader-elect-resource-name", Value),
            ("leader-elect-resource-namespace", Value),
            ("leader-elect-retry-period", Value),
        ],
        roles: &["hub"],
        reason: "all hub replicas serve requests, without leader election",
    },
    FlagGroup {
        flags: &[("peer-token", Value)],
        roles: &["hub"],
        reason: "hub replicas authenticate each other with certificates",
    },
    FlagGroup {
        flags: &[
            ("authentication-kubeconfig", Value),
            ("authentication-skip-lookup", Switch),
            ("authentication-token-webhook-cache-ttl", Value),
            ("authentication-tolerate-lookup-failure", Switch),
            ("authorization-always-allow-paths", Value),
            ("authorization-kubeconfig", Value),
            ("authorization-webhook-cache-authorized-ttl", Value),
            ("authorization-webhook-cache-unauthorized-ttl", Value),
            ("client-ca-file", Value),
            ("requestheader-allowed-names", Value),
            ("requestheader-client-ca-file", Value),
            ("requestheader-extra-headers-prefix", Value),
            ("requestheader-group-headers", Value),
            ("requestheader-uid-headers", Value),
            ("requestheader-username-headers", Value),
        ],
        roles: &["hub", "search"],
        reason: "authentication and authorization are delegated to the API server of --kubeconfig",
    },
    FlagGroup {
        flags: &[
            ("audit-log-compress", Switch),
            ("audit-log-format", Value),
            ("audit-log-maxage", Value),
            ("audit-log-maxbackup", Value),
            ("audit-log-maxsize", Value),
            ("audit-log-path", Value),
            ("audit-log-version", Value),
            ("debug-socket-path", Value),
            ("enable-priority-and-fairness", Switch),
        ],
        roles: &["hub", "search"],
        reason: "it has no audit log; that of the hub cluster's API server records every request",
    },
    FlagGroup {
        flags: &[("enable-tunnel-logging", Switch)],
        roles: &["agent", "hub"],
        reason: "use --log info,tunnel=debug for tunnel logs",
    },
    FlagGroup {
        flags: &[("anonymous-auth-supported", Switch)],
        roles: &["controllers"],
        reason: "clients authenticate to the hub's proxy with their own service account",
    },
    FlagGroup {
        flags: &[("enable-iptables", Switch), ("max-requests-in-flight", Value)],
        roles: &["edge"],
        reason: "they do nothing in YurtHub either",
    },
    FlagGroup {
        flags: &[("host-control-plane-address", Value)],
        roles: &["edge"],
        reason: "there is no --working-mode local",
    },
    FlagGroup {
        flags: &[
            ("add-dir-header", Switch),
            ("alsologtostderr", Switch),
            ("log-backtrace-at", Value),
            ("log-dir", Value),
            ("log-file", Value),
            ("log-file-max-size", Value),
            ("logtostderr", Switch),
            ("one-output", Switch),
            ("skip-headers", Switch),
            ("skip-log-headers", Switch),
            ("stderrthreshold", Value),
        ],
        roles: &["edge", "iot", "pools", "raven"],
        reason: "log lines are written to standard error",
    },
    FlagGroup {
        flags: &[("rest-config-burst", Value), ("rest-config-qps", Value)],
        roles: &["pools"],
        reason: "the workers bound its requests, and the API server's Priority and Fairness their rate",
    },
    FlagGroup {
        flags: &[("feature-gates", Value)],
        roles: &["pools", "raven"],
        reason: "it has no feature gates",
    },
    FlagGroup {
        flags: &[("sync-raven-rules", Switch), ("sync-raven-rules-period", Value)],
        roles: &["raven"],
        reason: "links, routes and rules are checked every 10 s",
    },
    FlagGroup {
        flags: &[("core-data-address", Value)],
        roles: &["iot"],
        reason: "values are read through core-command",
    },
    FlagGroup {
        flags: &[("storage-name", Value)],
        roles: &["search"],
        reason: "storage is always SQL, and serves watches too",
    },
    FlagGroup {
        flags: &[
            ("kube-api-content-type", Value),
            ("max-mutating-requests-inflight", Value),
            ("max-requests-inflight", Value),
            ("worker-number", Value),
        ],
        roles: &["search"],
        reason: "concurrency and encoding are fixed",
    },
    FlagGroup {
        flags: &[
            ("metrics-disable-gzip-encoding", Switch),
            ("metrics-host", Value),
            ("metrics-port", Value),
            ("metrics-tls-config", Value),
            ("resource-synchro-metrics-labels", Value),
        ],
        roles: &["search"],
        reason: "metrics are served on --secure-port, without labels for clusters and resources",
    },
];

/// A flag that was given and has no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IgnoredFlag {
    pub flag: &'static str,
    pub reason: &'static str,
}

/// Splits a command line into the arguments to parse and the ignored flags. A program invoked by a name in [`ROLES`]
/// runs that role. The arguments of other commands are unchanged.
pub fn filter_args(args: Vec<OsString>) -> (Vec<OsString>, Vec<IgnoredFlag>) {
    let mut args = insert_role(args);
    let Some((index, role)) = find_role(&args) else {
        return (args, Vec::new());
    };
    let mut remaining = args.split_off(index + 1).into_iter();
    let mut ignored_flags = Vec::new();
    while let Some(arg) = remaining.next() {
        let (name, has_value) = match arg.to_str().and_then(|arg| arg.strip_prefix("--")) {
            // Go programs accept both `_` and `-`.
            Some(flag) => flag.split_once('=').map_or_else(
                || (flag.replace('_', "-"), false),
                |(name, _)| (name.replace('_', "-"), true),
            ),
            None => {
                args.push(arg);
                continue;
            }
        };
        if let Some((arity, ignored)) = find(role, &name) {
            if arity == Value && !has_value {
                remaining.next();
            }
            ignored_flags.push(ignored);
        } else if name == "version" && role != "iot" {
            // Any value is dropped. For `iot`, `--version` names the EdgeX release instead.
            args.push("--version".into());
        } else if name.is_empty() {
            args.push(arg);
        } else {
            let value = arg.to_str().and_then(|arg| arg.split_once('='));
            args.push(value.map_or_else(
                || format!("--{name}").into(),
                |(_, value)| format!("--{name}={value}").into(),
            ));
        }
    }
    (args, ignored_flags)
}

pub fn find(role: &str, name: &str) -> Option<(Arity, IgnoredFlag)> {
    IGNORED.iter().find_map(|ignored| {
        let applies = ignored.roles.is_empty() || ignored.roles.contains(&role);
        let (flag, arity) = ignored.flags.iter().find(|(flag, _)| applies && *flag == name)?;
        Some((
            *arity,
            IgnoredFlag {
                flag,
                reason: ignored.reason,
            },
        ))
    })
}

fn insert_role(mut args: Vec<OsString>) -> Vec<OsString> {
    let program = args
        .first()
        .and_then(|arg| Path::new(arg).file_name())
        .and_then(OsStr::to_str);
    let role = ROLES.iter().find(|(_, name)| program == Some(name));
    if let Some((role, _)) = role {
        args.insert(1, role.into());
    }
    args
}

fn find_role(args: &[OsString]) -> Option<(usize, &'static str)> {
    let mut args = args.iter().enumerate().skip(1);
    while let Some((index, arg)) = args.next() {
        let arg = arg.to_str()?;
        if arg == "--log" {
            args.next();
        } else if !arg.starts_with('-') {
            let (role, _) = ROLES.iter().find(|(role, _)| *role == arg)?;
            return Some((index, role));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter_line(line: &str) -> (String, Vec<&'static str>) {
        let (args, ignored_flags) = filter_args(line.split(' ').map(OsString::from).collect());
        let args: Vec<&str> = args.iter().map(|arg| arg.to_str().unwrap()).collect();
        (args.join(" "), ignored_flags.iter().map(|it| it.flag).collect())
    }

    #[test]
    fn removes_ignored_flags() {
        for (line, remaining, ignored_flags) in [
            ("tombolo scheduler", "tombolo scheduler", &[][..]),
            (
                "tombolo scheduler --profiling --v 2",
                "tombolo scheduler --v 2",
                &["profiling"],
            ),
            (
                "tombolo scheduler --cert-dir /x --config=f",
                "tombolo scheduler --config=f",
                &["cert-dir"],
            ),
            (
                "tombolo --log debug scheduler --cert_dir=/x --kube-api-qps=5",
                "tombolo --log debug scheduler",
                &["cert-dir", "kube-api-qps"],
            ),
            // Flags of another role, or commands that are not roles.
            (
                "tombolo agent --kube-api-qps=5 --peer-token x",
                "tombolo agent --kube-api-qps=5 --peer-token x",
                &[],
            ),
            ("tombolo apply --profiling", "tombolo apply --profiling", &[]),
            ("tombolo get agent --v 2", "tombolo get agent --v 2", &[]),
            ("tombolo --log hub get --v 2", "tombolo --log hub get --v 2", &[]),
            (
                "/x/clusternet-hub --leader-elect=true",
                "/x/clusternet-hub hub",
                &["leader-elect"],
            ),
            (
                "clusternet-agent --version=json",
                "clusternet-agent agent --version",
                &[],
            ),
            (
                "tombolo hub -v=2 --bind_address=::",
                "tombolo hub -v=2 --bind-address=::",
                &[],
            ),
            ("tombolo", "tombolo", &[]),
        ] {
            assert_eq!(
                filter_line(line),
                (remaining.to_owned(), ignored_flags.to_vec()),
                "{line}"
            );
        }
    }
}
