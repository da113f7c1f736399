//! Tests the preparation, allocation and validation of Services.
//!
//! A `Claim` is an allocated cluster IP or node port.

use super::*;
use crate::Problems;

/// Returns the stored spec, or the rejected fields.
fn write_service(
    spec: &Value,
    old_spec: Option<&Value>,
    taken: &mut BTreeSet<Claim>,
) -> Result<Value, String> {
    let join_field_paths = |causes: Vec<machinery::Cause>| {
        causes
            .into_iter()
            .map(|cause| cause.field)
            .collect::<Vec<_>>()
            .join(" ")
    };
    let (mut new, old) = (json!({"spec": spec}), json!({"spec": old_spec}));
    default_field(&mut new["spec"], "ports", json!([{"port": 80}]));
    default(&mut new);
    if old_spec.is_some() {
        update(&mut new, &old);
    }
    let networks = ["10.0.0.0/30", "fd00::/112", "10.9.9.9/32", "10.1.0.0/27"].map(String::from);
    let pool = Pool {
        networks: &networks,
        taken,
        random: 7,
        dry_run: false,
    };
    let allocated = pool
        .assign(&mut new["spec"], &old["spec"])
        .map_err(|error| match error {
            AllocationError::Invalid(causes) => join_field_paths(causes),
            AllocationError::Failed(why) => why,
            AllocationError::DuplicatePort(port) => format!("{port} twice"),
        })?;
    let mut problems = Problems::default();
    problems.check(&new, Some(&old), validation::validate);
    problems.check(&new, Some(&old), validation::validate_update);
    if problems.count() > 0 {
        return Err(join_field_paths(problems.into_causes()));
    }
    taken.extend(allocated);
    Ok(new["spec"].take())
}

#[test]
fn allocates_cidrs_in_order_and_the_static_band_last() {
    let mut taken = BTreeSet::new();
    let specs: Vec<Value> = (0..32)
        .map(|_| write_service(&json!({}), None, &mut taken).unwrap())
        .collect();
    for (index, address) in [(0, "10.0.0.1"), (2, "10.1.0.24"), (16, "10.1.0.1")] {
        assert_eq!(specs[index]["clusterIP"], address);
    }
    assert_eq!(specs.iter().flat_map(claims).collect::<BTreeSet<_>>().len(), 32);
    assert!(
        write_service(&json!({}), None, &mut taken)
            .unwrap_err()
            .contains("range is full")
    );
}

#[test]
fn requested_values_must_be_free_and_in_range() {
    let mut taken = BTreeSet::new();
    let with_node_port = |port: i64| json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]});
    for (spec, rejected) in [
        (json!({"clusterIP": "10.1.0.5"}), ""),
        (json!({"clusterIP": "10.1.0.05"}), "spec.clusterIPs"),
        (json!({"clusterIP": "10.1.0.31"}), "spec.clusterIPs"),
        (json!({"clusterIP": "fd00::1"}), "spec.clusterIPs[0]"),
        (
            json!({"clusterIP": "None", "type": "NodePort"}),
            "spec.clusterIPs[0]",
        ),
        (json!({"clusterIP": "None", "ipFamilies": ["IPv6"]}), ""),
        (json!({"ipFamilies": ["IPv6"]}), "spec.ipFamilies[0]"),
        (
            json!({"ipFamilyPolicy": "RequireDualStack"}),
            "spec.ipFamilyPolicy",
        ),
        (with_node_port(30_000), ""),
        (with_node_port(30_000), "spec.ports[0].nodePort"),
        (with_node_port(32_768), "spec.ports[0].nodePort"),
    ] {
        assert_eq!(
            write_service(&spec, None, &mut taken).err().unwrap_or_default(),
            rejected,
            "{spec}"
        );
    }
}

#[test]
fn reapplying_keeps_allocated_values() {
    let mut taken = BTreeSet::new();
    let manifest = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local",
        "ports": [{"name": "a", "port": 53}, {"name": "b", "port": 53, "protocol": "UDP"}]});
    let stored = write_service(&manifest, None, &mut taken).unwrap();
    assert_eq!(
        write_service(&manifest, Some(&stored), &mut taken).unwrap(),
        stored
    );
    assert_eq!(
        taken.len(),
        3,
        "an address, one port for both protocols, and the health check"
    );
}

/// The server first tries with nothing taken, and returns an error of that try.
#[test]
fn a_free_port_is_none_that_the_service_holds_or_requests() {
    let allocate = |ports: Value, old_spec: Option<&Value>| {
        let spec = json!({"type": "NodePort", "ports": ports});
        write_service(&spec, old_spec, &mut BTreeSet::new()).unwrap()
    };
    let (http, https) = (
        json!({"name": "http", "port": 80}),
        json!({"name": "https", "port": 443}),
    );
    let stored = allocate(json!([http]), None);
    // Every search starts at this port.
    let requested = &stored["ports"][0];
    for (ports, old_spec) in [
        (json!([http, https]), Some(&stored)),
        (json!([https, http]), Some(&stored)),
        (json!([https, requested]), None),
    ] {
        let spec = allocate(ports, old_spec);
        assert_eq!(node_ports(&spec).len(), 2, "{spec}");
        assert!(spec["ports"].as_array().unwrap().contains(requested), "{spec}");
    }
}

#[test]
fn every_service_type_change_is_valid() {
    let types = [
        ("ExternalName", 0),
        ("ClusterIP", 1),
        ("NodePort", 2),
        ("LoadBalancer", 2),
    ];
    for (from, _) in types {
        for (to, claim_count) in types {
            let mut taken = BTreeSet::new();
            let old = write_service(&json!({"type": from, "externalName": "a.b"}), None, &mut taken).unwrap();
            let mut new = old.clone();
            new["type"] = json!(to);
            let new = write_service(&new, Some(&old), &mut taken).unwrap();
            assert_eq!(claims(&new).count(), claim_count, "{from} to {to}");
        }
    }
}

#[test]
fn an_external_name_cannot_take_over_a_node_port() {
    let mut taken = BTreeSet::from([Claim::NodePort(30_000)]);
    let mut spec =
        json!({"type": "ExternalName", "externalName": "a.b", "ports": [{"port": 1, "nodePort": 30_000}]});
    let old = write_service(&spec, None, &mut taken).unwrap();
    spec["type"] = json!("NodePort");
    assert_eq!(
        write_service(&spec, Some(&old), &mut taken).unwrap_err(),
        "spec.ports[0].nodePort"
    );
}
