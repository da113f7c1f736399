//! The command lines of the daemons that our roles replace, so that a Deployment's or a unit's keeps working. Flags that
//! mean something here are flags of our roles; the others are known to [`read`], which takes them out and says why.

use std::ffi::{OsStr, OsString};
use std::path::Path;

/// Our commands, and the programs that they replace.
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

/// Whether a flag stands alone, or has a value that may be the next word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Takes {
    /// It stands alone.
    Nothing,
    /// It has a value.
    Value,
}
use Takes::{Nothing, Value};

/// Flags for which there is nothing to do here, and why.
pub struct Idle {
    /// Their names, without dashes.
    pub flags: &'static [(&'static str, Takes)],
    /// The roles that they are idle in, all if it is empty.
    pub roles: &'static [&'static str],
    /// Why they do nothing.
    pub why: &'static str,
}

const fn everywhere(flags: &'static [(&'static str, Takes)], why: &'static str) -> Idle {
    Idle {
        flags,
        roles: &[],
        why,
    }
}

/// All such flags.
pub const IDLE: &[Idle] = &[
    everywhere(
        &[
            ("cert-dir", Value),
            ("tls-cert-file", Value),
            ("tls-private-key-file", Value),
            ("tls-sni-cert-key", Value),
        ],
        "it generates its own serving certificate",
    ),
    everywhere(
        &[("tls-cipher-suites", Value), ("tls-min-version", Value)],
        "it serves TLS 1.2 and 1.3 with a fixed set of ciphers",
    ),
    everywhere(
        &[
            ("disable-http2-serving", Nothing),
            ("http2-max-streams-per-connection", Value),
            ("permit-address-sharing", Nothing),
            ("permit-port-sharing", Nothing),
        ],
        "the listener's settings are fixed",
    ),
    everywhere(
        &[("contention-profiling", Nothing), ("profiling", Nothing)],
        "it has no profiling endpoints",
    ),
    everywhere(
        &[
            ("allow-metric-labels", Value),
            ("allow-metric-labels-manifest", Value),
            ("disabled-metrics", Value),
            ("show-hidden-metrics-for-version", Value),
        ],
        "all metrics are shown",
    ),
    everywhere(
        &[
            ("log-flush-frequency", Value),
            ("log-json-info-buffer-size", Value),
            ("log-json-split-stream", Nothing),
            ("log-text-info-buffer-size", Value),
            ("log-text-split-stream", Nothing),
        ],
        "logs go to standard error, unbuffered",
    ),
    everywhere(&[("vmodule", Value)], "use --log to filter by module"),
    everywhere(
        &[("leader-elect-resource-lock", Value)],
        "the lock is always a Lease",
    ),
    Idle {
        flags: &[("kube-api-burst", Value), ("kube-api-qps", Value)],
        roles: &["controllers", "hub", "scheduler", "search"],
        why: "the API server limits its request rate (API Priority and Fairness)",
    },
    Idle {
        flags: &[
            ("leader-elect", Nothing),
            ("leader-elect-lease-duration", Value),
            ("leader-elect-renew-deadline", Value),
            ("leader-elect-resource-name", Value),
            ("leader-elect-resource-namespace", Value),
            ("leader-elect-retry-period", Value),
        ],
        roles: &["hub"],
        why: "all hub replicas serve requests, without leader election",
    },
    Idle {
        flags: &[("peer-token", Value)],
        roles: &["hub"],
        why: "hub replicas authenticate each other with certificates",
    },
    Idle {
        flags: &[
            ("authentication-kubeconfig", Value),
            ("authentication-skip-lookup", Nothing),
            ("authentication-token-webhook-cache-ttl", Value),
            ("authentication-tolerate-lookup-failure", Nothing),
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
        why: "authentication and authorization are delegated to the API server of --kubeconfig",
    },
    Idle {
        flags: &[
            ("audit-log-compress", Nothing),
            ("audit-log-format", Value),
            ("audit-log-maxage", Value),
            ("audit-log-maxbackup", Value),
            ("audit-log-maxsize", Value),
            ("audit-log-path", Value),
            ("audit-log-version", Value),
            ("debug-socket-path", Value),
            ("enable-priority-and-fairness", Nothing),
        ],
        roles: &["hub", "search"],
        why: "it has no audit log; that of the hub cluster's API server records every request",
    },
    Idle {
        flags: &[("enable-tunnel-logging", Nothing)],
        roles: &["agent", "hub"],
        why: "use --log info,tunnel=debug for tunnel logs",
    },
    Idle {
        flags: &[("anonymous-auth-supported", Nothing)],
        roles: &["controllers"],
        why: "clients authenticate to the hub's proxy with their own service account",
    },
    Idle {
        flags: &[("enable-iptables", Nothing), ("max-requests-in-flight", Value)],
        roles: &["edge"],
        why: "they do nothing in YurtHub either",
    },
    Idle {
        flags: &[("host-control-plane-address", Value)],
        roles: &["edge"],
        why: "there is no --working-mode local",
    },
    Idle {
        flags: &[
            ("add-dir-header", Nothing),
            ("alsologtostderr", Nothing),
            ("log-backtrace-at", Value),
            ("log-dir", Value),
            ("log-file", Value),
            ("log-file-max-size", Value),
            ("logtostderr", Nothing),
            ("one-output", Nothing),
            ("skip-headers", Nothing),
            ("skip-log-headers", Nothing),
            ("stderrthreshold", Value),
        ],
        roles: &["edge", "iot", "pools", "raven"],
        why: "log lines are written to standard error",
    },
    Idle {
        flags: &[("rest-config-burst", Value), ("rest-config-qps", Value)],
        roles: &["pools"],
        why: "the workers bound its requests, and the API server's Priority and Fairness their rate",
    },
    Idle {
        flags: &[("feature-gates", Value)],
        roles: &["pools", "raven"],
        why: "it has no feature gates",
    },
    Idle {
        flags: &[("sync-raven-rules", Nothing), ("sync-raven-rules-period", Value)],
        roles: &["raven"],
        why: "links, routes and rules are checked every 10 s",
    },
    Idle {
        flags: &[("core-data-address", Value)],
        roles: &["iot"],
        why: "values are read through core-command",
    },
    Idle {
        flags: &[("storage-name", Value)],
        roles: &["search"],
        why: "storage is always SQL, and serves watches too",
    },
    Idle {
        flags: &[
            ("kube-api-content-type", Value),
            ("max-mutating-requests-inflight", Value),
            ("max-requests-inflight", Value),
            ("worker-number", Value),
        ],
        roles: &["search"],
        why: "concurrency and encoding are fixed",
    },
    Idle {
        flags: &[
            ("metrics-disable-gzip-encoding", Nothing),
            ("metrics-host", Value),
            ("metrics-port", Value),
            ("metrics-tls-config", Value),
            ("resource-synchro-metrics-labels", Value),
        ],
        roles: &["search"],
        why: "metrics are served on --secure-port, without labels for clusters and resources",
    },
];

/// A flag that was given and does nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Passed {
    /// Its name, without dashes.
    pub flag: &'static str,
    /// Why it does nothing.
    pub why: &'static str,
}

/// Reads a whole command line: what is left for our own flags, and what was passed over. A program that is called by a
/// name in [`ROLES`] is that role; words of other commands are left alone.
pub fn read(words: Vec<OsString>) -> (Vec<OsString>, Vec<Passed>) {
    let mut words = named_by_program(words);
    let Some((index, role)) = role(&words) else {
        return (words, Vec::new());
    };
    let mut given = words.split_off(index + 1).into_iter();
    let mut passed = Vec::new();
    while let Some(word) = given.next() {
        let (name, has_value) = match word.to_str().and_then(|word| word.strip_prefix("--")) {
            // Go's programs take both spellings.
            Some(flag) => flag.split_once('=').map_or_else(
                || (flag.replace('_', "-"), false),
                |(name, _)| (name.replace('_', "-"), true),
            ),
            None => {
                words.push(word);
                continue;
            }
        };
        if let Some((takes, idle)) = find(role, &name) {
            if takes == Value && !has_value {
                given.next();
            }
            passed.push(idle);
        } else if name == "version" && role != "iot" {
            // In whatever form it was asked for. That of `iot` names EdgeX's.
            words.push("--version".into());
        } else if name.is_empty() {
            words.push(word);
        } else {
            let value = word.to_str().and_then(|word| word.split_once('='));
            words.push(value.map_or_else(
                || format!("--{name}").into(),
                |(_, value)| format!("--{name}={value}").into(),
            ));
        }
    }
    (words, passed)
}

/// A flag of a role, if it does nothing.
pub fn find(role: &str, name: &str) -> Option<(Takes, Passed)> {
    IDLE.iter().find_map(|idle| {
        let here = idle.roles.is_empty() || idle.roles.contains(&role);
        let (flag, takes) = idle.flags.iter().find(|(flag, _)| here && *flag == name)?;
        Some((*takes, Passed { flag, why: idle.why }))
    })
}

fn named_by_program(mut words: Vec<OsString>) -> Vec<OsString> {
    let program = words
        .first()
        .and_then(|word| Path::new(word).file_name())
        .and_then(OsStr::to_str);
    let role = ROLES.iter().find(|(_, name)| program == Some(name));
    if let Some((role, _)) = role {
        words.insert(1, role.into());
    }
    words
}

/// The role that a command line names, and where.
fn role(words: &[OsString]) -> Option<(usize, &'static str)> {
    let mut words = words.iter().enumerate().skip(1);
    while let Some((index, word)) = words.next() {
        let word = word.to_str()?;
        if word == "--log" {
            words.next();
        } else if !word.starts_with('-') {
            let (role, _) = ROLES.iter().find(|(role, _)| *role == word)?;
            return Some((index, role));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_line(line: &str) -> (String, Vec<&'static str>) {
        let (words, passed) = read(line.split(' ').map(OsString::from).collect());
        let words: Vec<&str> = words.iter().map(|word| word.to_str().unwrap()).collect();
        (words.join(" "), passed.iter().map(|it| it.flag).collect())
    }

    #[test]
    fn takes_out_what_does_nothing() {
        for (line, left, passed) in [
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
            // Of another role, or none.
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
            assert_eq!(read_line(line), (left.to_owned(), passed.to_vec()), "{line}");
        }
    }
}
