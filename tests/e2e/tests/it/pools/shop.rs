//! A machine that has joined with `join --edge`, and serves the Service of `shop.yaml`.

use e2e::{Machine, wait_for};
use serde_json::json;

use super::LIMIT;
use super::machine::{Cloud, await_success};

/// Its pool and its namespace have the name of the machine.
pub(super) struct Shop<'a> {
    pub(super) cloud: &'a mut Cloud,
    pub(super) machine: Machine,
    /// A script that requests the page from each of the Service's ClusterIPs.
    request: String,
}

impl<'a> Shop<'a> {
    /// Joins the machine, and waits until the Service answers and `edge check` passes.
    pub(super) fn open(cloud: &'a mut Cloud, machine: Machine) -> Self {
        let join = cloud.join_command(&machine, &machine.name);
        Self::open_with(cloud, machine, &join)
    }

    /// Like [`Shop::open`], with the script that joins.
    pub(super) fn open_with(cloud: &'a mut Cloud, machine: Machine, join: &str) -> Self {
        let (name, kubectl) = (&machine.name, &cloud.site.kubectl);
        cloud.add_pool(name, json!({}));
        machine.run(join);
        let objects = include_str!("../../../data/shop.yaml").replace("NODE", name);
        kubectl.with_input("apply -f -", &objects);
        let addresses = kubectl.run(&format!(
            "-n {name} get service till -o jsonpath={{.spec.clusterIPs[*]}}"
        ));
        let request = addresses.split(' ').map(|address| {
            let address = std::net::SocketAddr::new(address.parse().unwrap(), 80);
            format!("test \"$(curl -gsS -m 2 http://{address})\" = open\n")
        });
        let request = request.collect();
        let shop = Self {
            cloud,
            machine,
            request,
        };
        shop.await_service();
        await_success(&shop.machine, "the new node passes", "tombolo-node edge check");
        shop
    }

    /// Requests the Service's page on the machine.
    pub(super) fn request(&self) -> Result<String, String> {
        self.machine.try_run(&self.request)
    }

    pub(super) fn await_service(&self) {
        wait_for("the Service answers", LIMIT, || self.request());
    }

    /// Runs kubectl in the shop's namespace.
    pub(super) fn kubectl(&self, line: &str) -> String {
        let kubectl = &self.cloud.site.kubectl;
        kubectl.run(&format!("-n {} {line}", self.machine.name))
    }
}
