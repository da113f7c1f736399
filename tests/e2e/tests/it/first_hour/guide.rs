//! docs/getting-started.md from top to bottom, with two real clusters.

use e2e::Site;

use super::terminal::{Expectation, checkout};
use super::{Terminal, clusters};

const PAGE: &str = "docs/getting-started.md";

const SECTIONS: [(&str, &[Expectation<'_>]); 8] = [
    (
        "## 1. Run the demo",
        &[
            (
                "tombolo up",
                &[
                    "nginx runs in all of them",
                    "/login?token=",
                    "Ctrl-C stops everything",
                ],
            ),
            ("tombolo status", &["nginx"]),
            ("tombolo explain", &["member-3"]),
        ],
    ),
    ("## 2. Start a hub", &[("tombolo up", &["kubeconfig: "])]),
    (
        "## 3. Join two real clusters",
        &[
            ("tombolo agent", &["joined the hub"]),
            ("tombolo agent", &["joined the hub"]),
            ("tombolo clusters", &["west", "east", "env=prod"]),
            ("tombolo kubeconfig", &[]),
            ("kubectl --kubeconfig", &["west Ready"]),
        ],
    ),
    (
        "## 4. Deliver an application",
        &[
            ("tombolo exec", &["Hello from the fleet"]),
            ("kubectl --kubeconfig", &["2/2"]),
            ("tombolo render", &["site: west"]),
        ],
    ),
    (
        "## 5. Break it, and roll it back",
        &[
            ("tombolo status hello", &["west", "east", "CrashLoopBackOff"]),
            ("tombolo logs", &["/srv"]),
            ("tombolo status", &["hello"]),
        ],
    ),
    (
        "## 6. Search all clusters",
        &[
            ("tombolo find", &["west", "east"]),
            ("kubectl --kubeconfig", &["west", "east"]),
        ],
    ),
    (
        "## 7. Keep an edge node working offline",
        &[
            ("kubectl get nodepools", &["web-harbor", "web-airport"]),
            ("kubectl --kubeconfig", &["kubernetes"]),
            ("tombolo edge status", &["offline since"]),
            ("kubectl --kubeconfig", &["kubernetes"]),
            ("tombolo up", &["kubeconfig: "]),
            ("tombolo edge status", &["online since"]),
        ],
    ),
    ("## 8. Clean up", &[]),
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
