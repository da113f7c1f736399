//! docs/getting-started.md from top to bottom, with two real clusters.

use e2e::Site;

use super::terminal::{Expectation, checkout};
use super::{Terminal, clusters};

const PAGE: &str = "docs/getting-started.md";

/// The page's `console` blocks show the rest of what is expected.
const SECTIONS: [(&str, &[Expectation<'_>]); 6] = [
    (
        "## 1. Run the demo",
        &[
            ("tombolo up", &["/login?token=", "Ctrl-C stops everything"]),
            ("tombolo status", &["nginx"]),
        ],
    ),
    (
        "## 2. Join two real clusters",
        &[
            ("tombolo up", &["kubeconfig: "]),
            ("tombolo agent", &["joined the hub"]),
            ("tombolo agent", &["joined the hub"]),
            ("tombolo clusters", &["stage=staging", "stage=production"]),
            ("tombolo kubeconfig", &[]),
            ("kubectl --kubeconfig", &["west Ready"]),
        ],
    ),
    ("## 3. Deliver from Git", &[]),
    ("## 4. Go through staging first", &[]),
    ("## 5. Watch a bad commit roll back", &[]),
    ("## 6. Clean up", &[]),
];

#[test]
fn every_command_works() {
    let page = std::fs::read_to_string(checkout().join(PAGE)).unwrap();
    let numbered = |line: &&str| {
        line.strip_prefix("## ")
            .is_some_and(|it| it.starts_with(char::is_numeric))
    };
    assert_eq!(
        page.lines().filter(numbered).collect::<Vec<_>>(),
        SECTIONS.map(|(heading, _)| heading)
    );

    let Some(site) = Site::enter("first_hour::guide::every_command_works", &[]) else {
        return;
    };
    let mut terminal = Terminal::open(&site);
    terminal.run("git config --global user.name Tester; git config --global user.email tester@example.com");
    let members = clusters(
        &site,
        &mut terminal,
        ["west", "east"],
        &[("PROXY_KUBECONFIG", "none")],
    );
    for (heading, expectations) in SECTIONS {
        terminal.follow(PAGE, heading, expectations);
        if heading.contains("Join") {
            agents_have_only_the_permissions_of_their_pods(&mut terminal);
        }
        if heading.contains("bad commit") {
            let commands = terminal
                .run("kubectl --kubeconfig .kube/east -n hello get replicasets -o jsonpath={..command}");
            assert!(
                commands.contains("/www") && !commands.contains("/srv"),
                "{commands}"
            );
        }
    }
    for member in &members {
        let left = member
            .plane
            .kubectl()
            .run("get deployments,clusterroles -A -o name");
        assert!(!left.contains("hello") && !left.contains("clusternet"), "{left}");
    }
}

/// They were started with an administrator's kubeconfig.
fn agents_have_only_the_permissions_of_their_pods(terminal: &mut Terminal) {
    terminal.run(
        "kubectl create clusterrole extra --verb get --resource pods --dry-run=client -o yaml >role.yaml",
    );
    terminal.run("tombolo apply -f role.yaml --subscription extra --to-all");
    terminal.until(
        "kubectl get subscription extra -o jsonpath={.status}",
        &["tombolo join --allow"],
    );
    terminal.until(
        "tombolo status extra || true",
        &["tombolo join --print-rights --allow-all | kubectl --context"],
    );
    terminal.run("tombolo delete -f role.yaml --subscription extra");
}
