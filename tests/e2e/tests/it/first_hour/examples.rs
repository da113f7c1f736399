//! Every folder of `examples/`, on simulated clusters.

use e2e::Site;

use super::Terminal;
use super::terminal::checkout;

#[test]
fn every_folder_works() {
    let Some(site) = Site::enter("first_hour::examples::every_folder_works", &[]) else {
        return;
    };
    let mut terminal = Terminal::open(&site);
    // First, because it starts the hub.
    terminal.follow(
        "examples/shop/README.md",
        "# The shop",
        &[
            ("examples/shop/serve-chart.sh", &["Serving HTTP"]),
            ("tombolo up", &["3 clusters, all ready"]),
            ("kubectl wait", &[]),
            ("kubectl get helmreleases", &["deployed"]),
        ],
    );
    terminal.until("tombolo find kind:deployment 'image:envoy*'", &["member-1"]);
    terminal.run("kubectl delete subscription shop");

    let mut folders: Vec<_> = std::fs::read_dir(checkout().join("examples"))
        .unwrap()
        .map(|it| it.unwrap().file_name())
        .collect();
    folders.sort();
    for folder in folders {
        let available = |name: &str| format!("kubectl wait subscription {name} --for=condition=Available");
        let (apply, check, words): (String, String, &[&str]) = match folder.to_str().unwrap() {
            "addons" | "demo" | "services" | "shop" | "teams" => continue,
            "devices" => (
                "kubectl apply -f examples/edge/pools.yaml -f examples/devices".into(),
                "kubectl get deployments,devices".into(),
                &["edgex-core-metadata-harbor", "main-valve"],
            ),
            "edge" => (
                "kubectl apply -f examples/edge".into(),
                "kubectl get deployments".into(),
                &["web-harbor", "web-airport"],
            ),
            "hello" => (
                "tombolo apply -f examples/hello --subscription hello --to-all".into(),
                available("hello"),
                &[],
            ),
            "nginx" => (
                "tombolo clusters label member-2 demo=nginx --overwrite && tombolo apply -f examples/nginx"
                    .into(),
                available("nginx"),
                &[],
            ),
            "rollout" => (
                "tombolo apply -f examples/rollout".into(),
                "tombolo rollout status shop".into(),
                &["Complete"],
            ),
            "search" => (
                "kubectl apply -f examples/search".into(),
                "kubectl get pediaclusters".into(),
                &["clusternet-member-1"],
            ),
            // It needs more than simulated clusters to run.
            other => (
                format!("kubectl apply --dry-run=server -f examples/{other}"),
                "true".into(),
                &[],
            ),
        };
        terminal.run(&apply);
        terminal.until(&check, words);
    }
}
