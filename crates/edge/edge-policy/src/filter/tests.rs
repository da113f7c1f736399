use serde_json::json;

use super::Filter::*;
use super::*;

const SLICES: (&str, &str) = ("discovery.k8s.io", "endpointslices");
const SERVICES: (&str, &str) = ("", "services");

fn node(pool: &str) -> Node {
    Node {
        name: "node1".into(),
        pool: pool.into(),
        ips: Vec::new(),
        proxy_ips: vec![[169, 254, 2, 1].into()],
        proxy_port: 10268,
    }
}

fn json_bytes(value: &Value) -> Vec<u8> {
    value.to_string().into_bytes()
}

/// Returns the filtered object, or `null` if it is hidden.
fn filtered_object(filters: &[Filter], node: &Node, topology: &Topology, object: &Value) -> Value {
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
    let set: FilterSet = filters.iter().copied().collect();
    match set.apply(
        node,
        topology,
        text("namespace"),
        text("name"),
        &json_bytes(object),
    ) {
        Outcome::Unchanged => object.clone(),
        Outcome::Changed(json) => serde_json::from_slice(&json).unwrap(),
        Outcome::Hidden => Value::Null,
    }
}

fn filtered_object_with(filter: Filter, object: &Value) -> Value {
    filtered_object(&[filter], &node("foo"), &Topology::default(), object)
}

fn selected_filters(
    selection: &FilterSelector,
    agent: &str,
    verb: &str,
    (group, resource): (&str, &str),
) -> Vec<Filter> {
    selection.filters(agent, verb, group, resource).iter().collect()
}

fn service(namespace: &str, name: &str, kind: &str, annotations: Value) -> Value {
    json!({
        "metadata": {"namespace": namespace, "name": name, "annotations": annotations},
        "spec": {"type": kind, "clusterIP": "10.96.0.1", "future": {"big": 9_007_199_254_740_993_i64},
            "ports": [{"name": "https", "port": 443, "targetPort": 6443, "future": 1}, {"name": "other", "port": 80}]},
    })
}

#[test]
fn components_get_their_default_filters() {
    let selection = FilterSelector::new(FilterSet::EMPTY);
    let cases: [(_, _, _, &[Filter]); 16] = [
        (
            "kubelet/v1.34.0 (linux/amd64)",
            "list",
            SERVICES,
            &[MasterService],
        ),
        ("Kubelet", "watch", SERVICES, &[MasterService]),
        ("kubelet", "get", SERVICES, &[]),
        ("kubelet", "list", ("serving.knative.dev", "services"), &[]),
        ("kubelet", "get", ("", "configmaps"), &[InClusterConfig]),
        ("kubelet", "patch", ("", "pods"), &[ServiceEnvUpdater]),
        ("kubelet", "update", ("", "pods"), &[]),
        ("kubelet-test", "list", SERVICES, &[]),
        (
            "kube-proxy/v1",
            "watch",
            SERVICES,
            &[DiscardCloudService, NodePortIsolation],
        ),
        (
            "kube-proxy/v1",
            "list",
            SLICES,
            &[ServiceTopology, ForwardKubeSvcTraffic],
        ),
        ("CoreDNS/1.12", "watch", SLICES, &[ServiceTopology]),
        ("coredns", "watch", SERVICES, &[]),
        (
            "nginx-ingress-controller/v1",
            "list",
            ("", "endpoints"),
            &[ServiceTopology],
        ),
        ("", "list", SERVICES, &[]),
        ("yurthub/v1.7.0", "list", SERVICES, &[]),
        ("unknown-agent", "get", ("", "configmaps"), &[]),
    ];
    for (agent, verb, resource, expected) in cases {
        assert_eq!(
            selected_filters(&selection, agent, verb, resource),
            expected,
            "{agent} {verb} {resource:?}"
        );
    }
}

#[test]
fn the_config_map_adds_components_until_it_is_deleted() {
    let mut selection = FilterSelector::new(FilterSet::EMPTY);
    let config = json_bytes(&json!({"data": {
        "servicetopology": "foo, Cilium-Agent/1.16 ,,yurthub\nmultiplexer-proxy-b\n",
        "nodeportisolation": "zag", "discardcloudservice": "zag", "masterservice": "", "cache_agents": "*",
    }}));
    assert!(selection.configure(Some(&config)));
    assert!(!selection.configure(Some(&config)));
    for agent in ["foo", "cilium-agent/v1.17", "coredns"] {
        assert_eq!(
            selected_filters(&selection, agent, "watch", SLICES),
            [ServiceTopology],
            "{agent}"
        );
    }
    for agent in ["", "yurthub", "multiplexer-proxy-b", "zag"] {
        assert_eq!(
            selected_filters(&selection, agent, "watch", SLICES),
            [],
            "{agent}"
        );
    }
    assert_eq!(
        selected_filters(&selection, "zag", "list", SERVICES),
        [DiscardCloudService, NodePortIsolation]
    );
    assert_eq!(
        selected_filters(&selection, "kubelet", "list", SERVICES),
        [MasterService]
    );
    assert!(selection.configure(None));
    assert_eq!(selection, FilterSelector::new(FilterSet::EMPTY));
}

#[test]
fn disabled_filters_are_never_selected() {
    let kube_proxy_filters = |disabled| {
        let mut selection = FilterSelector::new(disabled);
        selection.configure(Some(br#"{"data":{"discardcloudservice":"kube-proxy"}}"#));
        selected_filters(&selection, "kube-proxy", "list", SERVICES)
    };
    assert_eq!(kube_proxy_filters(FilterSet::parse(["*"]).unwrap()), []);
    assert_eq!(
        kube_proxy_filters(FilterSet::parse([" nodeportisolation", ""]).unwrap()),
        [DiscardCloudService]
    );
    assert_eq!(kube_proxy_filters(FilterSet::EDGE_ONLY), [NodePortIsolation]);
    let error = FilterSet::parse(["masterservice", "topology"])
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with(r#"unknown filter "topology"; the filters are servicetopology, "#),
        "{error}"
    );
}

#[test]
fn only_the_kubernetes_service_points_at_the_proxy() {
    let kubernetes = service("default", "kubernetes", "ClusterIP", json!({}));
    let mut expected = kubernetes.clone();
    expected["spec"]["clusterIP"] = json!("169.254.2.1");
    expected["spec"]["clusterIPs"] = json!(["169.254.2.1"]);
    expected["spec"]["ports"][0]["port"] = json!(10268);
    assert_eq!(filtered_object_with(MasterService, &kubernetes), expected);
    for (namespace, name) in [("default", "other"), ("other", "kubernetes")] {
        let other = service(namespace, name, "ClusterIP", json!({}));
        assert_eq!(filtered_object_with(MasterService, &other), other);
    }
}

#[test]
fn cloud_services_are_hidden() {
    for (namespace, name, kind, discard, hidden) in [
        ("default", "a", "LoadBalancer", json!("true"), true),
        ("default", "a", "LoadBalancer", json!("false"), false),
        ("default", "a", "LoadBalancer", json!(null), false),
        ("default", "a", "NodePort", json!("true"), false),
        (
            "kube-system",
            "x-tunnel-server-internal-svc",
            "ClusterIP",
            json!(null),
            true,
        ),
        (
            "default",
            "x-tunnel-server-internal-svc",
            "ClusterIP",
            json!(null),
            false,
        ),
    ] {
        let service = service(namespace, name, kind, json!({"svc.openyurt.io/discard": discard}));
        assert_eq!(
            filtered_object_with(DiscardCloudService, &service).is_null(),
            hidden,
            "{service}"
        );
    }
}

#[test]
fn node_ports_are_open_in_the_listed_pools() {
    for (kind, rule, pool, is_visible) in [
        ("NodePort", "-foo", "foo", false),
        ("NodePort", "foo", "bar", false),
        ("LoadBalancer", "foo", "bar", false),
        ("NodePort", "bar, foo", "foo", true),
        ("NodePort", "*", "foo", true),
        ("NodePort", "foo,-foo", "foo", true),
        ("NodePort", "-foo,foo", "foo", false),
        ("NodePort", "*,-foo", "foo", false),
        ("NodePort", "-foo,*", "bar", true),
        ("NodePort", "-*,*", "bar", false),
        ("NodePort", "-foo,*", "", true),
        ("NodePort", "", "foo", false),
        ("NodePort", " ,-", "foo", false),
        ("ClusterIP", "-foo", "foo", true),
    ] {
        let service = service("default", "a", kind, json!({"nodeport.openyurt.io/listen": rule}));
        let filtered = filtered_object(&[NodePortIsolation], &node(pool), &Topology::default(), &service);
        assert_eq!(filtered == service, is_visible, "{kind} {rule:?} in {pool:?}");
        assert_eq!(filtered.is_null(), !is_visible);
    }
    let plain = service("default", "a", "NodePort", json!(null));
    assert_eq!(filtered_object_with(NodePortIsolation, &plain), plain);
}

#[test]
fn only_the_kubeconfig_line_of_kube_proxy_is_commented_out() {
    let config_map = |name: &str, config: &str| json!({"metadata": {"namespace": "kube-system", "name": name}, "data": {"config.conf": config, "kubeconfig.conf": "kubeconfig: x"}});
    for line_ending in ["\n", "\r\n"] {
        let before = format!(
            "clientConnection:{line_ending}      kubeconfig: /var/lib/kube-proxy/kubeconfig.conf{line_ending}  qps: 0"
        );
        let after = before.replace("  kubeconfig:", "  #kubeconfig:");
        for config in [&before, &after] {
            assert_eq!(
                filtered_object_with(InClusterConfig, &config_map("kube-proxy", config)),
                config_map("kube-proxy", &after)
            );
        }
        assert_eq!(
            filtered_object_with(InClusterConfig, &config_map("other", &before)),
            config_map("other", &before)
        );
    }
}

#[test]
fn the_kubernetes_slice_is_redirected_only_for_the_proxys_ip_family() {
    let slice = |name: &str, family: &str| {
        json!({
            "metadata": {"namespace": "default", "name": name}, "addressType": family, "future": true,
            "endpoints": [{"addresses": ["172.16.0.14"]}, {"addresses": ["172.16.0.15"]}],
            "ports": [{"name": "https", "port": 6443, "protocol": "TCP"}],
        })
    };
    for (ip, family, other) in [("169.254.2.1", "IPv4", "IPv6"), ("fd00::2:1", "IPv6", "IPv4")] {
        let node = Node {
            proxy_ips: vec![ip.parse().unwrap()],
            ..node("foo")
        };
        let filtered =
            |slice: &Value| filtered_object(&[ForwardKubeSvcTraffic], &node, &Topology::default(), slice);
        let mut expected = slice("kubernetes", family);
        expected["endpoints"] = json!([{"addresses": [ip], "conditions": {"ready": true}}]);
        expected["ports"][0]["port"] = json!(10268);
        assert_eq!(filtered(&slice("kubernetes", family)), expected);
        for unchanged in [slice("kubernetes", other), slice("foo", family)] {
            assert_eq!(filtered(&unchanged), unchanged);
        }
    }
}

#[test]
fn pods_get_the_proxys_address_in_their_own_ip_family() {
    let parse = |ips: &[&str]| Vec::from_iter(ips.iter().map(|ip| ip.parse().unwrap()));
    let (v4, v6) = ("169.254.2.1", "fd00::2:1");
    // The Service's ClusterIP, the Node's addresses, and the proxy's address in the Service and in a pod's `env`.
    for (cluster_ip, ips, in_service, in_env) in [
        ("10.96.0.1", &["10.0.0.5"][..], v4, v4),
        ("fd96::1", &["fd09::5"], v6, v6),
        ("fd96::1", &["fd09::5", "10.0.0.5"], v6, v4),
        ("10.96.0.1", &[], v4, v4),
    ] {
        let node = Node {
            ips: parse(ips),
            proxy_ips: parse(&[v4, v6]),
            ..node("foo")
        };
        let filtered =
            |filter, object: &Value| filtered_object(&[filter], &node, &Topology::default(), object);
        let metadata = json!({"namespace": "default", "name": "kubernetes"});
        let service = json!({"metadata": metadata, "spec": {"clusterIP": cluster_ip}});
        assert_eq!(filtered(MasterService, &service)["spec"]["clusterIP"], in_service);
        let pod = json!({"metadata": metadata, "spec": {"containers": [{"env": [{"name": "KUBERNETES_SERVICE_HOST"}]}]}});
        assert_eq!(
            filtered(ServiceEnvUpdater, &pod)["spec"]["containers"][0]["env"][0]["value"],
            in_env
        );
    }
}

#[test]
fn service_variables_are_replaced_but_never_added() {
    let env = |host: &str, port: &str| {
        json!([
            {"name": "KUBERNETES_SERVICE_HOST", "value": host}, {"name": "OTHER", "value": "x"},
            {"name": "KUBERNETES_SERVICE_PORT", "value": port, "future": 1},
        ])
    };
    let pod = |host, port| {
        json!({"metadata": {"name": "p"}, "spec": {
            "initContainers": [{"env": env(host, port)}], "ephemeralContainers": [{"env": env(host, port)}],
            "containers": [{"name": "without"}, {"env": [{"name": "OTHER"}]}, {"env": env(host, port)}],
        }})
    };
    assert_eq!(
        filtered_object_with(ServiceEnvUpdater, &pod("some-host", "1234")),
        pod("169.254.2.1", "10268")
    );
}

fn topology(key: &str, pool: &[Value]) -> Topology {
    let mut topology = Topology::default();
    let service = service(
        "default",
        "web",
        "ClusterIP",
        json!({"openyurt.io/topologyKeys": key}),
    );
    topology.set_service("default", "web", Some(&json_bytes(&service)));
    let pool: Vec<_> = pool.iter().map(json_bytes).collect();
    topology.set_pool(pool.iter().map(Vec::as_slice));
    topology
}

/// Builds a v1 EndpointSlice, a v1beta1 EndpointSlice and an Endpoints object from a subset of five test endpoints.
fn endpoint_objects(indexes: &[usize]) -> [Value; 3] {
    let nodes = [Some("node1"), Some("node2"), Some("node1"), Some("node3"), None];
    let list = |endpoint: fn(usize, Option<&str>) -> Value| -> Vec<_> {
        indexes.iter().map(|&i| endpoint(i, nodes[i])).collect()
    };
    let slice = |endpoints| {
        json!({
            "metadata": {"namespace": "default", "name": "web-abc", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4", "endpoints": endpoints, "future": [1],
        })
    };
    let addresses = list(|i, node| json!({"ip": i, "nodeName": node}));
    let subset = json!({"addresses": addresses, "notReadyAddresses": addresses, "ports": [{"port": 80}]});
    [
        slice(list(
            |i, node| json!({"addresses": [i], "nodeName": node, "future": "x"}),
        )),
        slice(list(
            |i, node| json!({"addresses": [i], "topology": {"kubernetes.io/hostname": node}}),
        )),
        json!({"metadata": {"namespace": "default", "name": "web"}, "subsets": Vec::from_iter((!indexes.is_empty()).then_some(subset))}),
    ]
}

#[test]
fn endpoints_stay_on_the_node_or_in_the_pool() {
    const ALL: &[usize] = &[0, 1, 2, 3, 4];
    let pool = |nodes: &[&str]| vec![json!({"status": {"nodes": nodes}})];
    let buckets = vec![
        json!({"nodes": [{"name": "node2"}]}),
        json!({"nodes": [{"name": "node3"}]}),
    ];
    let cases: [(_, _, _, &[usize]); 9] = [
        ("kubernetes.io/hostname", "a", pool(&["node1", "node3"]), &[0, 2]),
        ("openyurt.io/nodepool", "a", pool(&["node1", "node3"]), &[0, 2, 3]),
        ("kubernetes.io/zone", "a", pool(&["node1", "node3"]), &[0, 2, 3]),
        ("openyurt.io/nodepool", "a", buckets, &[0, 1, 2, 3]),
        ("openyurt.io/nodepool", "", vec![], &[0, 2]),
        ("openyurt.io/nodepool", "a", pool(&["node9"]), &[0, 2]),
        ("openyurt.io/nodepool", "a", vec![json!({"status": {}})], &[0, 2]),
        ("openyurt.io/nodepool", "a", vec![], &[0, 2]),
        ("something/else", "a", pool(&["node1"]), ALL),
    ];
    for (key, pool_name, pool, expected_indexes) in cases {
        let topology = topology(key, &pool);
        let filtered = endpoint_objects(ALL)
            .map(|object| filtered_object(&[ServiceTopology], &node(pool_name), &topology, &object));
        assert_eq!(filtered, endpoint_objects(expected_indexes), "{key} {pool:?}");
    }
    let topology = topology("openyurt.io/nodepool", &[]);
    let filtered = endpoint_objects(&[1, 3, 4])
        .map(|object| filtered_object(&[ServiceTopology], &node("a"), &topology, &object));
    assert_eq!(filtered, endpoint_objects(&[]));
}

#[test]
fn topology_reports_the_changes_that_alter_endpoints() {
    let mut topology = topology("kubernetes.io/hostname", &[]);
    let [mut slice, _, endpoints] = endpoint_objects(&[1]);
    for object in [&slice, &endpoints] {
        assert_eq!(service_of(&json_bytes(object)).as_deref(), Some("web"));
        assert!(topology.has_service_topology(&json_bytes(object)));
    }
    slice["metadata"]["namespace"] = json!("other");
    assert_eq!(
        filtered_object(&[ServiceTopology], &node("a"), &topology, &slice),
        slice
    );
    slice["metadata"] = json!({"namespace": "default", "name": "web"});
    assert_eq!(service_of(&json_bytes(&slice)), None);
    assert_eq!(
        filtered_object(&[ServiceTopology], &node("a"), &topology, &slice),
        slice
    );

    let annotated = |key| {
        json_bytes(&service(
            "default",
            "web",
            "NodePort",
            json!({"openyurt.io/topologyKeys": key}),
        ))
    };
    assert!(!topology.set_service("default", "web", Some(&annotated("kubernetes.io/hostname"))));
    assert!(topology.set_service("default", "web", Some(&annotated("openyurt.io/nodepool"))));
    assert!(topology.set_service("default", "web", None));
    assert!(!topology.set_service("default", "web", Some(&annotated(""))));
    let pool: &[u8] = br#"{"status":{"nodes":["a"]}}"#;
    assert_eq!(
        [
            topology.set_pool([pool]),
            topology.set_pool([pool]),
            topology.set_pool([]),
            topology.set_pool([&b"{}"[..]])
        ],
        [true, false, false, true]
    );
    assert_eq!(topology, Topology::default());
}

#[test]
fn endpoints_use_the_report_of_their_own_node() {
    // Columns: the stored endpoint, the reporting node, its report (`UID READINESS IP...`), a special case, the result.
    // The endpoint is the pod `u` on the node `n`. Its state is `+` (ready and serving), `s` (serving but not ready),
    // `p` (ready only through `publishNotReadyAddresses`) or `-` (neither ready nor serving).
    for (stored, node_name, pod, special_case, expected) in [
        ("10.0.0.1 +", "n", "u ready 10.0.0.1", "", "10.0.0.1 +"),
        ("10.0.0.1 +", "n", "u ready fd00::2 10.0.0.2", "", "10.0.0.2 +"),
        ("fd00::1 +", "n", "u ready 10.0.0.2 fd00::2", "", "fd00::2 +"),
        ("10.0.0.1 -", "n", "u ready 10.0.0.2", "", "10.0.0.2 +"),
        ("10.0.0.1 +", "n", "u unready 10.0.0.2", "", "10.0.0.2 -"),
        ("10.0.0.1 +", "n", "u unready 10.0.0.2", "published", "10.0.0.2 p"),
        ("10.0.0.1 +", "n", "u ready", "published", "10.0.0.1 -"),
        ("fd00::1 +", "n", "u ready 10.0.0.2", "", "fd00::1 -"),
        ("10.0.0.1 +", "n", "successor ready 10.0.0.2", "", "10.0.0.1 -"),
        ("10.0.0.1 +", "other", "u unready 10.0.0.2", "", "10.0.0.1 +"),
        ("10.0.0.1 -", "n", "u ready 10.0.0.2", "terminating", "10.0.0.2 s"),
    ] {
        let objects = |text: &str| {
            let (ip, state) = text.split_once(' ').unwrap();
            let metadata = json!({"namespace": "default", "name": "web", "labels": {"kubernetes.io/service-name": "web"}});
            let (target, is_ready) = (json!({"kind": "Pod", "uid": "u"}), "+p".contains(state));
            let conditions = json!({
                "ready": is_ready, "serving": "+s".contains(state), "terminating": special_case == "terminating",
            });
            let endpoints = json!([
                {"addresses": [ip], "nodeName": "n", "targetRef": target, "conditions": conditions},
                {"addresses": ["10.0.0.9"], "nodeName": "n"},
            ]);
            let mut subset = json!({"addresses": [], "notReadyAddresses": []});
            subset[if is_ready {
                "addresses"
            } else {
                "notReadyAddresses"
            }] = json!([{"ip": ip, "nodeName": "n", "targetRef": target}]);
            let mut objects =
                vec![json!({"metadata": metadata, "addressType": "IP", "endpoints": endpoints})];
            // Endpoints objects do not list terminating pods.
            objects.extend(
                (special_case != "terminating").then(|| json!({"metadata": metadata, "subsets": [subset]})),
            );
            objects
        };
        let words: Vec<&str> = pod.split(' ').collect();
        let state = PodState {
            ips: words[2..].iter().map(|ip| ip.parse().unwrap()).collect(),
            ready: words[1] == "ready",
        };
        let mut topology = Topology::default();
        let service =
            json!({"metadata": {}, "spec": {"publishNotReadyAddresses": special_case == "published"}});
        assert_eq!(
            topology.set_service("default", "web", Some(&json_bytes(&service))),
            special_case == "published"
        );
        topology.reported = [
            (
                "n".to_owned(),
                PodStates::from([(
                    "u".to_owned(),
                    PodState {
                        ips: vec![[10, 0, 0, 1].into()],
                        ready: true,
                    },
                )])
                .into(),
            ),
            (
                node_name.to_owned(),
                PodStates::from([(words[0].to_owned(), state)]).into(),
            ),
        ]
        .into();
        let filtered = Vec::from_iter(
            objects(stored)
                .iter()
                .map(|object| filtered_object(&[ServiceTopology], &node("a"), &topology, object)),
        );
        assert_eq!(
            filtered,
            objects(expected),
            "{stored}, {node_name}: {pod} {special_case}"
        );
    }
}

#[test]
fn pod_readiness_uses_the_kubelet_status_and_readiness_gates() {
    for (phase, gate, containers, ips, ready) in [
        ("Running", "True", "True", 1, true),
        ("Running", "False", "True", 1, false),
        ("Running", "True", "False", 1, false),
        ("Failed", "True", "False", 0, false),
    ] {
        let conditions = [
            ("Ready", "False"),
            ("gate", gate),
            ("ContainersReady", containers),
        ]
        .map(|(name, status)| json!({"type": name, "status": status}));
        let state = PodState::of(&json!({
            "spec": {"readinessGates": [{"conditionType": "gate"}]},
            "status": {"phase": phase, "podIPs": [{"ip": "10.0.0.1"}], "conditions": conditions},
        }));
        assert_eq!(
            (state.ips.len(), state.ready),
            (ips, ready),
            "{phase} {gate} {containers}"
        );
    }
}

#[test]
fn hidden_objects_are_removed_from_lists_but_not_from_gets() {
    let set = FilterSet::from_iter([MasterService, DiscardCloudService]);
    let body = |value: &Value| {
        let filtered = set.apply_to_body(&node("a"), &Topology::default(), &json_bytes(value));
        filtered.map(|json| serde_json::from_slice::<Value>(&json).unwrap())
    };
    let list =
        |items: &[&Value]| json!({"kind": "ServiceList", "metadata": {"continue": "x"}, "items": items});
    let plain = service("default", "a", "ClusterIP", json!({}));
    let hidden = service(
        "default",
        "b",
        "LoadBalancer",
        json!({"svc.openyurt.io/discard": "true"}),
    );
    let kubernetes = service("default", "kubernetes", "ClusterIP", json!({}));
    let redirected = filtered_object_with(MasterService, &kubernetes);
    assert_eq!(
        body(&list(&[&plain, &hidden, &kubernetes])),
        Some(list(&[&plain, &redirected]))
    );
    assert_eq!(body(&kubernetes), Some(redirected));
    for unchanged in [
        list(&[&plain]),
        list(&[]),
        json!({"items": null}),
        hidden,
        json!({"kind": "Status"}),
        json!([1]),
    ] {
        assert_eq!(body(&unchanged), None, "{unchanged}");
    }
}

/// Replaces each value of each object by each wrong type in turn.
#[test]
fn malformed_objects_never_cause_a_panic_or_invalid_json() {
    fn collect_pointers(value: &Value, pointer: String, pointers: &mut Vec<String>) {
        for (key, child) in value.as_object().into_iter().flatten() {
            collect_pointers(child, format!("{pointer}/{}", key.replace('/', "~1")), pointers);
        }
        for (index, child) in value.as_array().into_iter().flatten().enumerate() {
            collect_pointers(child, format!("{pointer}/{index}"), pointers);
        }
        pointers.push(pointer);
    }
    let mut topology = topology("kubernetes.io/hostname", &[]);
    topology.reported.insert("node1".into(), Default::default());
    let mut objects = endpoint_objects(&[0, 1]).to_vec();
    let endpoint = json!({
        "addresses": ["10.0.0.1"], "ip": "10.0.0.1", "nodeName": "node1", "targetRef": {"kind": "Pod", "uid": "u"},
        "conditions": {"ready": true},
    });
    objects.push(json!({"metadata": {}, "endpoints": [endpoint], "subsets": [{"addresses": [endpoint]}]}));
    objects.push(service(
        "default",
        "a",
        "NodePort",
        json!({"nodeport.openyurt.io/listen": "*"}),
    ));
    objects.push(json!({"spec": {"containers": [{"env": [{"name": "KUBERNETES_SERVICE_HOST"}, {}]}]}, "data": {"config.conf": "kubeconfig: x"}}));
    for object in objects {
        let mut all = Vec::new();
        collect_pointers(&object, String::new(), &mut all);
        for pointer in all {
            for wrong_type in [json!(null), json!(1), json!("x"), json!([1]), json!({})] {
                let mut object = object.clone();
                *object.pointer_mut(&pointer).unwrap() = wrong_type;
                for (namespace, name) in [("default", "kubernetes"), ("kube-system", "kube-proxy")] {
                    if let Outcome::Changed(json) =
                        FilterSet::ALL.apply(&node("a"), &topology, namespace, name, &json_bytes(&object))
                    {
                        assert!(serde_json::from_slice::<Value>(&json).unwrap().is_object());
                    }
                }
            }
        }
    }
    assert_eq!(
        FilterSet::ALL.apply(&node("a"), &topology, "default", "kubernetes", b"k8s\0"),
        Outcome::Unchanged
    );
}
