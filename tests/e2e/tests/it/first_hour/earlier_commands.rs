//! The `apply`, `rollout undo` and `delete` of each earlier release against this hub: a right result, or a refusal.

use e2e::Site;

use super::Terminal;

const FUNCTIONS: &str = r#"
map() { echo "--- {apiVersion: v1, kind: ConfigMap, metadata: {name: $1, namespace: default}, data: {v: '$2'}}"; }
# The first release has no applications, and writes only the objects of its files.
is_first() { ! $1 apply --help | grep -e --subscription >/dev/null; }
deliver() { map $name $2 | $1 apply -f - $(is_first $1 || echo --subscription ${3:-$name} --to ${4:-clusters.clusternet.io/cluster-name=member-1}); }
remove() {
    is_first $old || { map $name 0 | $old delete -f - --subscription $name; return; }
    kubectl get subscription $name -o yaml | $old delete -f - && { map $name 0 | $old delete -f - || echo kept; }
}
value() { kubectl --kubeconfig member-${1:-1} get configmap $name --ignore-not-found -o jsonpath='{.data.v}' | sed 's/^/</'; echo '>'; }
export KUBECONFIG=.tombolo/kubeconfig
"#;

/// Runs a command that must give member-1 the value `right`, or fail and leave the one that it has. Returns whether it succeeded.
fn right_or_refused(terminal: &mut Terminal, command: &str, right: &str) -> bool {
    let before = terminal.run("value");
    let output = terminal.run(&format!("{command} && echo SUCCEEDED || true"));
    let has_succeeded = output.contains("SUCCEEDED");
    terminal.until("kubectl get subscription $name --ignore-not-found -o name | xargs -r kubectl wait --for condition=Available --timeout 2s", &[]);
    let expected = if has_succeeded { right } else { before.trim() };
    terminal.until(&format!("test \"$(value)\" = '{expected}' || ! value"), &[]);
    has_succeeded
}

#[test]
fn an_earlier_release_gets_a_right_result_or_a_refusal() {
    let Some(programs) = std::env::var_os("TOMBOLO_EARLIER_BINARIES") else {
        return testkit::skip(
            "TOMBOLO_EARLIER_BINARIES is not set; tests/e2e/skew.sh builds the earlier releases",
        );
    };
    let Some(site) = Site::enter(
        "first_hour::earlier_commands::an_earlier_release_gets_a_right_result_or_a_refusal",
        &[],
    ) else {
        return;
    };
    let terminal = &mut Terminal::open(&site);
    terminal.until(
        "tombolo up --members 2 --without search,pools &",
        &["2 clusters, all ready"],
    );
    terminal.run(&format!(
        "{FUNCTIONS} for it in 1 2; do tombolo kubeconfig member-$it >member-$it; done"
    ));
    let second = "clusters.clusternet.io/cluster-name=member-2";
    for (index, program) in std::env::split_paths(&programs).enumerate() {
        // On its own.
        terminal.run(&format!(
            "old={program:?} name=own{index}; ! is_first $old || deliver tombolo 0"
        ));
        assert!(right_or_refused(terminal, "deliver $old 1", "<1>"));
        assert!(right_or_refused(terminal, "deliver $old 2", "<2>"));
        right_or_refused(terminal, "$old rollout undo $name", "<1>");

        // After revisions that it has not made.
        for version in [3, 4, 5] {
            assert!(right_or_refused(
                terminal,
                &format!("deliver tombolo {version}"),
                &format!("<{version}>")
            ));
        }
        right_or_refused(terminal, "$old rollout undo $name", "<4>");
        right_or_refused(terminal, "deliver $old 6", "<6>");
        terminal.run("tombolo rollout history $name");
        right_or_refused(terminal, "remove", ">");

        // With a template of which another application has its own content.
        for (first, then) in [
            ("deliver tombolo 1", "deliver tombolo other $name-b"),
            ("deliver tombolo other $name-b", "deliver tombolo 1"),
        ] {
            terminal.run(&format!("name=copy{index}-{}", first.len()));
            terminal.run(
                &[first, then]
                    .join(" && ")
                    .replace("$name-b", &format!("$name-b {second}")),
            );
            terminal.until("value; value 2", &["<1> <other>"]);
            if right_or_refused(terminal, "deliver $old 2", "<2>") {
                right_or_refused(terminal, "$old rollout undo $name", "<1>");
            }
            right_or_refused(terminal, "remove", ">");
            terminal.run("kubectl wait subscription $name-b --for condition=Available");
            assert_eq!(terminal.run("value 2").trim(), "<other>", "{program:?}");
        }
    }
}
