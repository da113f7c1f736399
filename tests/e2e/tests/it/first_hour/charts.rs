//! The charts and their alert rules, with real Helm and promtool.

use std::collections::BTreeMap;

use e2e::{Site, contains};
use serde_json::{Value, json};

use super::Terminal;

const FLAGS: &str = "--replicas 3 --requests cpu=1 --limits memory=1Gi --node-selector pool=true --toleration a:NoSchedule --image-pull-secret pull";
const VALUES: &str = "replicas: 3, resources: {requests: {cpu: \"1\"}, limits: {memory: 1Gi}}, nodeSelector: {pool: \"true\"}, \
    tolerations: [{key: a, operator: Exists, effect: NoSchedule}], imagePullSecrets: [{name: pull}]";

/// Removes the charts' annotations, and the empty fields that it leaves for unset values.
fn normalize(value: &mut Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.values_mut().for_each(normalize);
        fields.retain(|key, it| {
            let is_unset =
                it.is_null() || ["annotations", "nodeSelector"].contains(&&**key) && *it == json!({});
            !is_unset && !["helm.sh/resource-policy", "checksum/bootstrap"].contains(&&**key)
        });
    }
    value.as_array_mut().into_iter().flatten().for_each(normalize);
}

fn assert_same(terminal: &mut Terminal, command: &str, values: &str, chart: &str) {
    let mut objects = |command: &str| {
        terminal.run(&format!("{command} > out.yaml"));
        let mut objects =
            codec::yaml::parse(&std::fs::read_to_string(terminal.home.join("out.yaml")).unwrap()).unwrap();
        objects.iter_mut().for_each(normalize);
        BTreeMap::from_iter(
            objects
                .into_iter()
                .map(|it| (format!("{} {}", it["kind"], it["metadata"]), it)),
        )
    };
    let expected = objects(command);
    for helm in ["helm3", "helm4"] {
        let rendered = objects(&format!("{values} | {helm} template deploy/charts/{chart} -f -"));
        assert_eq!(
            Vec::from_iter(rendered.keys()),
            Vec::from_iter(expected.keys()),
            "{command}"
        );
        expected
            .iter()
            .for_each(|(id, it)| assert_eq!(rendered[id], *it, "{command}"));
    }
}

#[test]
fn charts_render_what_the_commands_print() {
    let Some(site) = Site::enter("first_hour::charts::charts_render_what_the_commands_print", &[]) else {
        return;
    };
    let terminal = &mut Terminal::with_charts(&site);
    terminal.until("tombolo up --members 1 &", &["all ready"]);
    terminal.run("export KUBECONFIG=.tombolo/kubeconfig");
    for (flags, values) in [
        ("", ""),
        (
            "--feature-gates MultiClusterService=true",
            "fleet: {featureGates: MultiClusterService=true}",
        ),
        (
            &format!("--components fleet,search,edge --search-storage-secret db {FLAGS}"),
            &format!("search: {{enabled: true, storageSecret: db}}, edge: {{enabled: true}}, {VALUES}"),
        ),
        (
            "--components search --replicas 2 --openshift --search-volume-size 1Ti --search-storage-class ssd --search-arg=-v",
            "fleet: {enabled: false}, replicas: 2, openshift: true, search: {enabled: true, volumeSize: 1Ti, storageClass: ssd, args: [-v]}",
        ),
        (
            "--source-webhook --compat-anonymous-proxy --admin-namespaces a,b --child-label-prefix a/ --child-label-prefix b/",
            "fleet: {sourceWebhook: true, compatAnonymousProxy: true, adminNamespaces: [a, b], childLabelPrefixes: [a/, b/]}",
        ),
    ] {
        assert_same(
            terminal,
            &format!("tombolo install --image i:1 {flags}"),
            &format!("echo '{{image: i:1, {values}}}'"),
            "tombolo",
        );
    }
    for flags in [
        "",
        FLAGS,
        "--label a=b,c=d --allow nodes --allow x.io/things/status",
        "--allow-all --teams --team-role admin",
        "--metered --feature-gates MultiClusterService=true,Predictor=false",
    ] {
        let join = format!(
            "tombolo join --name 007 --parent-url https://127.0.0.1:1 --skip-checks --image i:1 {flags}"
        );
        assert_same(terminal, &join, &format!("{join} --helm-values"), "tombolo-agent");
    }
    for (values, field) in [
        ("replicas=2", "image"),
        ("image=i,replicaCount=2", "replicaCount"),
        ("image=i,replicas=0", "replicas"),
    ] {
        contains(
            &terminal.run(&format!("! helm template deploy/charts/tombolo --set {values}")),
            &[field],
        );
    }
    adoption_leaves_no_field_to_kubectl(terminal);
    every_alert_is_tested_and_documented(terminal);
    terminal.follow(
        "docs/operate/monitoring.md",
        "## Scrape a hub without Kubernetes",
        &[],
    );
    let url = "$(kubectl config view --minify -o jsonpath={..server})/metrics";
    terminal.until(
        &format!("curl -fs --cacert .tombolo/pki/ca.crt --oauth2-bearer $(cat token) {url} | grep tombolo_ | tee metrics"),
        &["tombolo_clusters{ready=\"true\"} 1", "unreadable_resources 0", "database_up 1", "\"serving\"", "\"webhook-ca\"", "\"join-token\""],
    );
    terminal.run("promtool check metrics < metrics");
}

fn adoption_leaves_no_field_to_kubectl(terminal: &mut Terminal) {
    let join = "tombolo join --name old --parent-url https://127.0.0.1:1 --skip-checks --image i:1";
    let adopt = format!(
        "{join} --helm-values | helm install agent deploy/charts/tombolo-agent -n clusternet-system -f - --take-ownership --force-conflicts"
    );
    terminal.run(&format!(
        "{join} --node-selector stale=yes | kubectl apply --server-side -f -"
    ));
    let refusal = terminal.run(&format!("! {adopt}"));
    terminal.run(&format!(
        "{} && {adopt}",
        refusal.split_once("after: ").unwrap().1.lines().next().unwrap()
    ));
    assert_eq!(
        terminal.run(
            "kubectl -n clusternet-system get deployment clusternet-agent -o jsonpath={..nodeSelector.stale}"
        ),
        ""
    );
}

fn every_alert_is_tested_and_documented(terminal: &mut Terminal) {
    terminal.run("tests=$CHECKOUT/tests/e2e/data/alerts-test.yaml; promtool test rules $tests");
    let rendered = terminal.run("helm template deploy/charts/tombolo --set image=i,monitoring.enabled=true -s templates/monitoring.yaml");
    let objects = codec::yaml::parse(&rendered).unwrap();
    let rules = objects.iter().find(|it| it["kind"] == "PrometheusRule").unwrap();
    for rule in rules["spec"]["groups"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|it| it["rules"].as_array().unwrap())
    {
        terminal.run(&format!(
            "grep -qw {0} $tests && grep -qx '### '{0} $CHECKOUT/docs/operate/troubleshooting.md",
            rule["alert"]
        ));
    }
}
