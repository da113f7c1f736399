//! Preprocesses the command line, including those written for the daemons that Tombolo replaces.

use std::ffi::OsString;

use tombolo_node::compat::{self, IgnoredFlag};

/// Returns the arguments for clap, and the compatibility flags that were ignored.
pub(crate) fn preprocess_args(args: Vec<OsString>) -> (Vec<OsString>, Vec<IgnoredFlag>) {
    let (mut args, ignored) = compat::filter_args(args);
    super::leading::move_after_command(&mut args);
    super::search::escape_negated_terms(&mut args);
    (args, ignored)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use tombolo_node::compat::{ROLES, find};

    use super::*;
    use crate::args::Cli;

    #[test]
    fn no_flag_is_both_ignored_and_supported() {
        use clap::CommandFactory as _;
        let cli = Cli::command();
        for (role, _) in ROLES {
            let command = cli.find_subcommand(role).expect("each role is a subcommand");
            for flag in command.get_arguments().filter_map(clap::Arg::get_long) {
                assert_eq!(find(role, flag), None, "{role} {flag}");
            }
        }
    }

    /// The flags are those in the `--help` of Clusternet 0.18's programs, each with a value.
    #[test]
    fn accepts_every_flag_of_clusternets_daemons() {
        let common = "--bind-address=127.0.0.1 --secure-port=8443 --cert-dir=/c --disable-http2-serving \
            --http2-max-streams-per-connection=9 --permit-address-sharing --permit-port-sharing --tls-cert-file=/c \
            --tls-cipher-suites=a,b --tls-min-version=VersionTLS12 --tls-private-key-file=/k --tls-sni-cert-key=a,b \
            --profiling=false --contention-profiling --leader-elect=true --leader-elect-lease-duration=30s \
            --leader-elect-renew-deadline=20s --leader-elect-retry-period=4s --leader-elect-resource-name=name \
            --leader-elect-resource-namespace=clusternet-system --leader-elect-resource-lock=leases \
            --log-flush-frequency=5s --log-json-info-buffer-size=0 --log-json-split-stream \
            --log-text-info-buffer-size=0 --log-text-split-stream --logging-format=text --vmodule=a=1 --v=4 \
            --kube-api-qps=50 --kube-api-burst=100 --kubeconfig=/k";
        let metrics = "--allow-metric-labels=a=b --allow-metric-labels-manifest=/m --disabled-metrics=a \
            --show-hidden-metrics-for-version=1.31";
        let registration = "--cluster-reg-token=abcdef.0123456789abcdef --cluster-reg-parent-url=https://parent:6443 \
            --cluster-reg-name=edge --cluster-reg-name-prefix=edge --cluster-reg-namespace=edge \
            --cluster-reg-type=EdgeCluster --cluster-sync-mode=Dual --cluster-labels=a=b \
            --cluster-status-update-frequency=3m --cluster-status-collect-frequency=20s \
            --labels-aggregate-threshold=0.8 --labels-aggregate-prefix=a/,b/ --use-metrics-server=false \
            --predictor-addr=http://p --predictor-direct-access=false --predictor-port=8080 \
            --enable-tunnel-logging=false \
            --feature-gates=SocketConnection=true,AppPusher=true,Recovery=true,Predictor=true";
        let hub = "--reserved-namespace=clusternet-reserved --peer-port=8123 --peer-advertise-address=10.0.0.1 \
            --peer-token=x --enable-tunnel-logging --feature-gates=SocketConnection=true,ShadowAPI=true \
            --authentication-kubeconfig=/k --authentication-skip-lookup \
            --authentication-token-webhook-cache-ttl=10s --authentication-tolerate-lookup-failure \
            --authorization-always-allow-paths=/healthz --authorization-kubeconfig=/k \
            --authorization-webhook-cache-authorized-ttl=10s --authorization-webhook-cache-unauthorized-ttl=10s \
            --client-ca-file=/c --requestheader-allowed-names=a --requestheader-client-ca-file=/c \
            --requestheader-extra-headers-prefix=a --requestheader-group-headers=a --requestheader-uid-headers=a \
            --requestheader-username-headers=a --audit-log-compress --audit-log-format=json --audit-log-maxage=1 \
            --audit-log-maxbackup=1 --audit-log-maxsize=1 --audit-log-path=- --audit-log-version=v1 \
            --debug-socket-path=/s --enable-priority-and-fairness=true";
        let controllers = "--controllers=* --threadiness=10 --reserved-namespace=clusternet-reserved \
            --anonymous-auth-supported=true --cluster-api-kubeconfig=/k \
            --feature-gates=SocketConnection=true,Deployer=true,FeedInUseProtection=true,FeedInventory=true,ClusterInit=false";
        let scheduler = "--config=/c --feature-gates=FailOver=true,FeasibleClustersToleration=true";
        for (program, specific) in [
            ("clusternet-hub", hub),
            ("clusternet-scheduler", &format!("{metrics} {scheduler}")),
            (
                "clusternet-controller-manager",
                &format!("{metrics} {controllers}"),
            ),
            ("clusternet-agent", &format!("{metrics} {registration}")),
        ] {
            let line = format!("{program} {common} {specific}");
            for form in [
                line.clone(),
                line.replace("--kubeconfig=", "--kubeconfig ")
                    .replace("--v=", "-v "),
            ] {
                let args = form.split_whitespace().map(OsString::from).collect();
                let (args, ignored) = preprocess_args(args);
                if let Err(error) = Cli::try_parse_from(args) {
                    panic!("{program}: {error}");
                }
                assert!(
                    ignored.iter().any(|it| it.flag == "cert-dir"),
                    "{program}: {ignored:?}"
                );
            }
        }
    }
}
