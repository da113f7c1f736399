//! docs/fleet/services.md on three real clusters: pods of the hub cluster call pods of two members through kube-proxy.

use e2e::{IMAGE, Site};

use super::{Terminal, clusters};

const PAGE: &str = "docs/fleet/services.md";

/// Waits until exactly these nodes answer, with `failed` if any call fails. Each cluster's node has its name.
fn answers(terminal: &mut Terminal, expected: &str) {
    terminal.until("echo \"<$(call | xargs)>\"", &[&format!("<{expected}>")]);
}

#[test]
fn traffic_leaves_a_lost_cluster_and_returns() {
    let Some(site) = Site::enter_with_image(
        "first_hour::services::traffic_leaves_a_lost_cluster_and_returns",
        &[],
    ) else {
        return;
    };
    let terminal = &mut Terminal::with_charts(&site);
    let [_hub, _west, east] = clusters(&site, terminal, ["hub", "west", "east"], &[]);
    terminal.run(&format!("IMAGE={IMAGE}"));
    terminal.follow(
        "docs/operate/install.md",
        "## Join two real clusters",
        &[("tombolo clusters", &["west", "east"])],
    );
    for heading in [
        "## Enable the feature",
        "## Export the Service",
        "## Import and call it",
    ] {
        terminal.follow(PAGE, heading, &[]);
    }
    answers(terminal, "east west");

    // Only the link to the hub fails, so the pods still answer.
    let link = "INPUT -s 10.77.103.0/24 -p tcp --dport ${HUB##*:} -j DROP";
    terminal.run(&format!("iptables -I {link}"));
    terminal.until("sources", &["east Silent"]);
    answers(terminal, "east west");

    east.node.cut();
    answers(terminal, "failed west");
    terminal.follow(PAGE, "## Take a failed cluster out", &[]);
    answers(terminal, "west");

    terminal.follow(PAGE, "## Bring it back", &[]);
    terminal.run("kubectl patch subscription web --type merge -p 'spec: {clusterTolerations: [{operator: Exists, key: clusters.clusternet.io/unschedulable, tolerationSeconds: 0}]}'");
    terminal.until("sources", &["east ReplicasMoved"]);
    answers(terminal, "west");

    east.node.restore();
    terminal.run(&format!("iptables -D {link}"));
    terminal.until(
        "kubectl get subscription web -o jsonpath={.status.replicas}",
        &["[1,1]"],
    );
    answers(terminal, "east west");

    // A silent cluster that is no longer selected has no share at all.
    east.node.cut();
    terminal.until("sources", &["east ReplicasMoved"]);
    terminal.run("tombolo clusters label east env=test --overwrite");
    terminal.until(
        "kubectl get subscription web -o jsonpath={.status.replicas}",
        &["[2]"],
    );
    answers(terminal, "west");
    terminal.until("sources", &["east ReplicasMoved"]);
    terminal.run("kubectl delete managedcluster -A --field-selector metadata.name=east --wait=false");
    terminal.until("echo \"<$(sources | xargs)>\"", &["<west>"]);
    terminal.follow(PAGE, "## Clean up", &[]);
}
