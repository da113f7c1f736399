//! Machines join and reboot offline in IPv6 and dual-stack clusters, and behind an HTTPS proxy.

use std::process::Command;

use e2e::{Process, contains, wait_for};
use serde_json::json;

use super::LIMIT;
use super::machine::{Cloud, await_success, boot, enter};
use super::shop::Shop;

const PASSWORD: &str = "open-sesame";

/// Reads a ConfigMap as a client in a pod does, and writes the server's address and the answer to the machine's `/run`.
const CLIENT: &str = r#"cd /var/run/secrets/kubernetes.io/serviceaccount
host=$KUBERNETES_SERVICE_HOST; case $host in *:*) host=[$host]; esac
until curl -gfsS -m 5 --cacert ca.crt -H "Authorization: Bearer $(cat token)" -w '\nfrom %{remote_ip} port %{remote_port}' \
  "https://$host:$KUBERNETES_SERVICE_PORT/api/v1/namespaces/shop/configmaps/till" >/output/new; do sleep 1; done
mv /output/new /output/answer; exec sleep 3600"#;

/// Checks that the Service answers and that a pod reaches the API through the proxy, online and after an offline
/// reboot. Returns the pod's output.
fn assert_works_offline(shop: &Shop) -> String {
    shop.kubectl("create role client --verb=get --resource=configmaps");
    shop.kubectl("create rolebinding client --role=client --serviceaccount=shop:default");
    shop.cloud.site.apply(&json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client", "namespace": "shop"},
        "spec": {
            "nodeName": "shop",
            "containers": [{
                "name": "c", "image": "localhost/host:1", "command": ["sh", "-c", CLIENT],
                "volumeMounts": [{"name": "usr", "mountPath": "/usr"}, {"name": "output", "mountPath": "/output"}],
            }],
            "volumes": [
                {"name": "usr", "hostPath": {"path": "/usr"}},
                {"name": "output", "hostPath": {"path": "/run/client", "type": "DirectoryOrCreate"}},
            ],
        },
    }));
    let (machine, read) = (&shop.machine, "cat /run/client/answer");
    let online = await_success(machine, "the pod reaches the API", read);
    contains(&online, &["\"open\"", "port 10268"]);
    await_success(machine, "the node passes", "tombolo-node edge check");

    machine.cut();
    machine.power_cycle();
    shop.await_service();
    let offline = await_success(machine, "the pod reaches the API offline", read);
    contains(&offline, &["\"open\"", online.lines().last().unwrap()]);
    offline
}

/// Runs a shop in a cluster with these Service ranges, whose primary family is IPv6.
fn run_on_ipv6(test: &str, services: &str) {
    let variables = [("ADVERTISE", "fd77::1"), ("SVC_CIDR", services)];
    let Some(network) = enter(&format!("pools::networks::{test}"), &variables) else {
        return;
    };
    let mut cloud = Cloud::start(&network, "cloud");
    cloud.add_kube_proxy();
    let shop = Shop::open(&mut cloud, boot(&network, "shop", 1));
    let addresses = shop.kubectl("get pods -o jsonpath={.items[0].status.podIPs[*].ip}");
    assert_eq!(addresses.split(' ').count(), services.split(',').count());
    // curl verifies that the certificate has this address.
    let pool_port =
        "curl -gsS -m 5 --cacert /etc/kubernetes/pki/ca.crt https://[fd77::101]:10269/api/v1/services";
    await_success(&shop.machine, "the pool's port is served", pool_port);

    let answer = assert_works_offline(&shop);
    assert!(answer.lines().last().unwrap().contains(':'), "{answer}");
    await_success(&shop.machine, "the pool's port is served offline", pool_port);
}

#[test]
fn a_node_of_an_ipv6_cluster_reboots_offline() {
    run_on_ipv6("a_node_of_an_ipv6_cluster_reboots_offline", "fd96::/112");
}

#[test]
fn a_node_of_a_dual_stack_cluster_reboots_offline() {
    run_on_ipv6(
        "a_node_of_a_dual_stack_cluster_reboots_offline",
        "fd96::/112,10.96.0.0/16",
    );
}

#[test]
fn a_machine_joins_through_an_https_proxy_and_only_root_can_read_its_password() {
    if !testkit::is_on_path("tinyproxy") {
        return testkit::skip("needs Debian's tinyproxy-bin");
    }
    let test = "pools::networks::a_machine_joins_through_an_https_proxy_and_only_root_can_read_its_password";
    let Some(network) = enter(test, &[]) else {
        return;
    };
    let configuration = network.folder.join("tinyproxy.conf");
    std::fs::write(
        &configuration,
        format!("Listen 10.77.0.1\nPort 3128\nBasicAuth shop {PASSWORD}\n"),
    )
    .unwrap();
    let mut tinyproxy = Command::new("tinyproxy");
    let _proxy = Process::start(
        "tinyproxy",
        tinyproxy.args(["-d", "-c"]).arg(configuration),
        &network.folder,
    );
    let mut cloud = Cloud::start(&network, "cloud");
    cloud.add_kube_proxy();
    let machine = boot(&network, "shop", 1);
    let join = cloud.join_command(&machine, "shop");

    let firewall = "-A INPUT -s 10.77.0.101 -p tcp --syn ! --dport 3128 -j REJECT --reject-with tcp-reset";
    assert!(
        Command::new("iptables")
            .args(firewall.split(' '))
            .status()
            .unwrap()
            .success()
    );
    let request = format!("curl -ksS -m 5 {}/version", cloud.site.plane.url());
    contains(&machine.try_run(&request).unwrap_err(), &["Failed to connect"]);
    let without_password = format!("{request} --proxy 10.77.0.1:3128");
    wait_for("the HTTPS proxy asks for the password", LIMIT, || {
        let (Ok(output) | Err(output)) = machine.try_run(&without_password);
        output.contains("407").then_some(()).ok_or(output)
    });

    // The kubelet's service and root's shell have the settings.
    let join = format!(
        "(umask 077; echo HTTPS_PROXY=http://shop:{PASSWORD}@10.77.0.1:3128 >/etc/default/kubelet; sync /etc/default/kubelet)
        export $(cat /etc/default/kubelet); {join} 2>&1 | tee /tmp/join.log; exit $PIPESTATUS"
    );
    let shop = Shop::open_with(&mut cloud, machine, &join);
    let as_nobody = "setpriv --reuid=nobody --regid=nogroup --clear-groups";
    let readable = shop.machine.run(&format!(
        "{as_nobody} grep -rshI {PASSWORD} /etc /var /run /tmp || true
        {as_nobody} systemctl show tombolo-edge; journalctl; ps -o args= -C tombolo-edge; tombolo-node edge status"
    ));
    contains(&readable, &["ExecStart="]);
    assert_eq!(readable.lines().find(|it| it.contains(PASSWORD)), None);

    assert_works_offline(&shop);
    shop.machine.restore();
    shop.kubectl("patch configmap till -p '{\"data\": {\"index.html\": \"closed\"}}'");
    let read =
        "curl -fsS -m 5 -A kubelet 127.0.0.1:10261/api/v1/namespaces/shop/configmaps/till | grep closed";
    await_success(&shop.machine, "the rebooted proxy reconnects", read);
}
