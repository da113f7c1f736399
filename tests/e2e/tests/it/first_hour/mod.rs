//! What a new user does: the commands of the README and of the guides as they are written, the examples,
//! and joining on platforms that differ from ours.

mod addons;
mod agent_upgrades;
mod certificates;
mod charts;
mod examples;
mod gitops;
mod guards;
mod guide;
mod lost_hub;
mod manual;
mod people;
mod platforms;
mod production;
mod readme;
mod recovery;
mod services;
mod teams;
mod terminal;

use e2e::{ControlPlane, RealNode, Site};

use self::terminal::Terminal;

/// A real cluster with one node, as a context of its name in `~/.kube/config`.
struct Cluster {
    node: RealNode,
    plane: ControlPlane,
}

/// `variables` are those of [`RealNode::boot`].
fn clusters<const N: usize>(
    site: &Site,
    terminal: &mut Terminal,
    names: [&str; N],
    variables: &[(&str, &str)],
) -> [Cluster; N] {
    let mut index = 0;
    let clusters = names.map(|name| {
        index += 1;
        // The API server is not on a node, so it cannot reach a Service's address.
        let plane = ControlPlane::start_with(
            &site.bench,
            name,
            "api kcm scheduler",
            "--enable-aggregator-routing=true",
        );
        let node = RealNode::boot(site, &plane, name, index, variables);
        node.shell("ctr -n k8s.io images tag localhost/busybox:1 docker.io/library/busybox:1.37")
            .unwrap();
        // Until kube-controller-manager has created it, a bare Pod is refused, and so a chart's test fails.
        let wait = "wait --for=create serviceaccount/default --timeout=2m";
        plane.kubectl().run(wait);
        save_kubeconfig(terminal, &plane, name);
        Cluster { node, plane }
    });
    terminal.run(&format!(
        "(cd .kube && KUBECONFIG={} kubectl config view --flatten >config)",
        names.join(":")
    ));
    clusters
}

/// Writes `~/.kube/NAME`, with a user of that name so that it can be merged with others.
fn save_kubeconfig(terminal: &Terminal, plane: &ControlPlane, name: &str) {
    let kubeconfig = std::fs::read_to_string(plane.kubeconfig()).unwrap();
    let own_user = kubeconfig
        .replace("name: u,", &format!("name: {name},"))
        .replace("user: u}", &format!("user: {name}}}"));
    std::fs::write(terminal.home.join(".kube").join(name), own_user).unwrap();
}
