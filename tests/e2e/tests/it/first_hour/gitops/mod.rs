//! `docs/fleet/gitops.md`, with real Git servers, a real registry and the tools that wait.

mod chart_moves;
mod chart_objects;
mod charts;
mod from_argocd;
mod from_flux;
mod going_back;
mod install_hooks;
mod moving;
mod releases;
mod remotes;
mod roots;
mod secrets;
mod sources;
mod steps;
mod takeover;
mod transports;
mod waiting;

use std::process::Command;

use e2e::Site;

use super::Terminal;
use super::terminal::checkout;

const PAGE: &str = "docs/fleet/gitops.md";
const FUNCTIONS: &str = r#"
git config --global user.name Tester; git config --global user.email tester@example.com
member() { tombolo kubeconfig member-$1 > member && kubectl --kubeconfig member "${@:2}"; }
commit() { git -C deploy add -A && git -C deploy commit -qm "$1"; }
push() { commit "$1" && git -C deploy push -qf --tags ~/git/repos/deploy.git main; }
setting() { mkdir -p deploy/$1 && kubectl create configmap $1 --from-literal=v=$2 --dry-run=client -o yaml > deploy/$1/map.yaml; }
export TOMBOLO_SOURCE_WEBHOOK_ADDRESS=127.0.0.1:9292"#;

/// Returns whether `argocd-health.sh` can run, and otherwise skips the test.
fn requires_lua() -> bool {
    let output = Command::new("lua5.1").args(["-l", "dkjson", "-e", ""]).output();
    let is_installed = output.is_ok_and(|it| it.status.success());
    if !is_installed {
        testkit::skip("needs Debian's lua5.1 and lua-dkjson");
    }
    is_installed
}

fn open(site: &Site) -> Terminal {
    let mut terminal = Terminal::open(site);
    terminal.run(&format!(
        "export TOMBOLO_REALKUBE={:?}; PATH=$PATH:$TOMBOLO_REALKUBE/bin:{:?}{FUNCTIONS}",
        site.folder,
        checkout().join("tests/realkube")
    ));
    terminal
}

fn start_hub(terminal: &mut Terminal) {
    terminal.until(
        "tombolo up --members 3 --without search,pools --allow-local-sources --log debug 2>hub.log &",
        &["3 clusters, all ready"],
    );
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig");
}

/// Runs a command once, and checks its output.
fn expect(terminal: &mut Terminal, command: &str, text: &str) {
    e2e::contains(&terminal.run(command), &[text]);
}
