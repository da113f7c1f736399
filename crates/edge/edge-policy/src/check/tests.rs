//! The check as tables: a healthy node, and one change at a time.

use serde_json::json;

use super::images::canonical_image;
use super::*;

fn valid_for_days(count: i64) -> Validity {
    Validity {
        not_before: Timestamp::from_second(-1_000_000).unwrap(),
        not_after: Timestamp::from_second(count * 86_400).unwrap(),
    }
}

/// Runs the check on a healthy node, and returns a line `VERDICT CHECK: MESSAGE` for each finding that is not OK.
/// Before the check, `patch` is merged into the fixture `{node, pod}`, and `change` edits the input.
fn failed_findings(patch: &Value, change: impl FnOnce(&mut CheckInput<'_>)) -> String {
    let metadata =
        json!({"labels": {EDGE_WORKER_LABEL: "true"}, "annotations": {AUTONOMY_DURATION_ANNOTATION: "168h"}});
    let mut objects = json!({
        "node": {"metadata": metadata, "status": {"images": [{"names": ["docker.io/library/web:1"]}]}},
        "pod": {
            "metadata": {"namespace": "shop", "name": "p"}, "spec": {"containers": [{"image": "web:1"}]},
            "status": {"podIPs": [{"ip": "10.0.0.7"}]},
        },
    });
    machinery::patch::merge_patch(&mut objects, patch);
    let pod = objects["pod"].to_string();
    let mut input = CheckInput {
        now: Timestamp::UNIX_EPOCH,
        node: Some(&objects["node"]),
        pods: Some(vec![pod.as_bytes()]),
        uncached_dependencies: Vec::new(),
        nonexistent_dependencies: Vec::new(),
        is_serving_cert_untrusted: false,
        storage_error: None,
        serving_cert: Some(valid_for_days(8)),
        client_cert: Some(valid_for_days(300)),
        ca_cert: Some(valid_for_days(3_000)),
        client_cert_problem: None,
        ca_problem: None,
        kubelet_uses_proxy: true,
        connections: Ok(Vec::new()),
        incomplete_clients: Vec::new(),
        listeners: Listeners {
            for_pods: Some(listener("169.254.2.1")),
            ..Listeners::default()
        },
        machine: healthy_machine(),
    };
    change(&mut input);
    let report = check(&input);
    let failures = report
        .findings
        .iter()
        .filter(|finding| finding.verdict != Verdict::Ok);
    let text: String = failures
        .map(|finding| format!("{:?} {}: {}\n", finding.verdict, finding.check, finding.message))
        .collect::<Vec<_>>()
        .concat();
    assert_eq!(report.verdict == Verdict::Ok, text.is_empty());
    assert_eq!(report.verdict == Verdict::Problem, text.contains("Problem"));
    text
}

#[test]
fn checks_images_and_autonomy() {
    let duration =
        |value: Value| json!({"node": {"metadata": {"annotations": {AUTONOMY_DURATION_ANNOTATION: value}}}});
    let node_with_images =
        |count| json!({"node": {"status": {"images": vec![json!({"names": ["other"]}); count]}}});
    let always = json!([{"image": "web:1", "imagePullPolicy": "Always"}]);
    for (patch, expected) in [
        (json!({}), ""),
        (
            json!({"pod": {"spec": {"initContainers": always}}}),
            "Problem images: pod shop/p pulls web:1",
        ),
        (
            json!({"pod": {"spec": {"containers": always}, "status": {"phase": "Succeeded"}}}),
            "",
        ),
        (
            json!({"pod": {"spec": {"volumes": [{"image": {"reference": "web:2"}}]}}}),
            "Problem images: pod shop/p needs the image web:2",
        ),
        (
            json!({"pod": {"spec": {"volumes": [{"projected": {"sources": [{"podCertificate": {}}]}}]}}}),
            "Problem certificates: pod shop/p has a podCertificate volume",
        ),
        (node_with_images(0), ""),
        (
            json!({"pod": {"spec": {"containers": [{"image": "typo"}], "restartPolicy": "Never"}}}),
            "",
        ),
        (
            json!({"pod": {"spec": {"containers": always}, "metadata": {"deletionTimestamp": "2027-01-01T00:00:00Z"}}}),
            "",
        ),
        (
            duration(Value::Null),
            "Problem autonomy: the cloud would evict the pods: annotate",
        ),
        (
            json!({"node": {"metadata": {"labels": null}}}),
            "Problem autonomy: the cloud would evict the pods: label",
        ),
        (
            duration("240h".into()),
            "Problem certificates: the serving certificate expires at 1970-01-09T00:00:00Z, before",
        ),
        (
            duration("0".into()),
            "Problem certificates: the serving certificate expires at 1970-01-09T00:00:00Z, in less",
        ),
    ] {
        let findings = failed_findings(&patch, |_| {});
        assert!(
            findings.starts_with(expected) && findings.lines().count() == usize::from(!expected.is_empty()),
            "{patch}: {findings}"
        );
    }
    for (count, expected) in [
        (51, "Problem images: pod"),
        (50, "Unknown images: pod"),
        (0, "Unknown images: pod"),
    ] {
        let findings = failed_findings(&node_with_images(count), |input| {
            input.machine.runtime = Err("why".into())
        });
        assert!(findings.contains(expected), "{count}: {findings}");
    }
    assert!(failed_findings(&duration("soon".into()), |_| {}).contains(r#""soon" is not a duration"#));
}

#[test]
fn reports_each_problem_and_treats_missing_data_as_unknown() {
    fn connect(input: &mut CheckInput<'_>, host: u8, is_to_service: bool) {
        let (source, process) = ([10, 0, 0, host].into(), Some("agent".to_owned()));
        input.connections = Ok(vec![Connection {
            source,
            process,
            is_to_service,
        }]);
    }
    type Case = (fn(&mut CheckInput<'_>), &'static str);
    let cases: [Case; 19] = [
        (
            |input| input.ca_problem = Some("another CA".into()),
            "Problem certificates: another CA",
        ),
        (
            |input| input.client_cert_problem = Some("401".into()),
            "Problem certificates: 401",
        ),
        (
            |input| input.is_serving_cert_untrusted = true,
            "Problem certificates: the serving certificate is not signed",
        ),
        (
            |input| {
                input
                    .nonexistent_dependencies
                    .push(("shop/p".into(), "secrets shop/s".into()))
            },
            "Problem mirror: pod shop/p needs secrets shop/s, which does not exist",
        ),
        (
            |input| {
                input
                    .uncached_dependencies
                    .push(("shop/p".into(), "secrets shop/s".into()))
            },
            "Problem mirror: pod shop/p needs secrets shop/s",
        ),
        (
            |input| input.storage_error = Some("disk full".into()),
            "Problem mirror: the mirror is not on disk: disk full",
        ),
        (
            |input| input.pods = None,
            "Problem mirror: the list of pods is not in the mirror\nUnknown images",
        ),
        (|input| input.node = None, "Unknown autonomy"),
        (|input| input.node = None, "Unknown certificates"),
        (
            |input| input.serving_cert = None,
            "Problem certificates: the serving certificate is missing",
        ),
        (
            |input| input.client_cert = None,
            "Unknown certificates: the client",
        ),
        (
            |input| input.client_cert = Some(valid_for_days(0)),
            "Problem certificates: the client certificate expired at",
        ),
        (
            |input| input.ca_cert = Some(valid_for_days(6)),
            "Problem certificates: the cluster CA expires",
        ),
        (|input| input.now = Timestamp::MIN, "check the clock"),
        (
            |input| input.kubelet_uses_proxy = false,
            "Problem clients: no kubelet",
        ),
        (|input| input.connections = Err("why".into()), "Unknown clients"),
        (
            |input| connect(input, 7, false),
            "Problem clients: pod shop/p bypasses the proxy",
        ),
        (
            |input| connect(input, 1, false),
            r#"Problem clients: the process "agent" bypasses the proxy"#,
        ),
        (|input| connect(input, 7, true), "Unknown clients: pod shop/p"),
    ];
    for (change, expected) in cases {
        let findings = failed_findings(&json!({}), change);
        assert!(findings.contains(expected), "{expected}: {findings}");
    }
}

#[test]
fn image_names_are_compared_in_canonical_form() {
    for (image, expected) in [
        ("web", "docker.io/library/web:latest"),
        ("index.docker.io/web:1", "docker.io/library/web:1"),
        ("team/web:1", "docker.io/team/web:1"),
        ("localhost/web:1", "localhost/web:1"),
        ("host:5000/web", "host:5000/web:latest"),
        ("example.com/web:1@sha256:ab", "example.com/web@sha256:ab"),
    ] {
        assert_eq!(canonical_image(image), expected);
    }
}

const GIB: u64 = 1 << 30;

fn listener(ip: &str) -> Listener {
    Listener {
        ip: ip.parse().unwrap(),
        error: None,
        is_in_certificate: true,
    }
}

/// One disk of 100 GiB for the kubelet and the images.
fn disks(available: u64, kubelet_config: Value) -> Disks {
    let filesystem = |path: &str| Filesystem {
        path: path.to_owned(),
        bytes: Usage {
            capacity: 100 * GIB,
            available,
        },
        inodes: Usage {
            capacity: 1000,
            available: 500,
        },
    };
    Disks {
        kubelet_config,
        nodefs: filesystem("/kubelet"),
        imagefs: filesystem("/images"),
    }
}

fn plugin(config: &Value) -> NetworkPlugin {
    NetworkPlugin::Configured {
        file: "/cni.conf".to_owned(),
        programs: cni_programs(config),
        missing: Vec::new(),
    }
}

fn healthy_machine() -> Machine {
    let image = |name: &str| Image {
        names: vec![name.to_owned()],
        is_pinned: false,
    };
    Machine {
        disks: Ok(disks(
            50 * GIB,
            KubeletFlags::default().effective_config(&Value::Null, &[]),
        )),
        runtime: Ok(Runtime {
            images: vec![
                image("docker.io/library/web:1"),
                image("docker.io/library/pause:3"),
            ],
            sandbox_image: Some("pause:3".to_owned()),
        }),
        network_plugin: Ok(plugin(
            &json!({"plugins": [{"type": "flannel"}, {"type": "portmap"}]}),
        )),
        programs: Ok(vec![Program {
            name: "the kubelet",
            startup: Startup::Automatic,
            missing_files: Vec::new(),
        }]),
    }
}

#[track_caller]
fn assert_finding(findings: &str, expected: &str) {
    let count = usize::from(!expected.is_empty());
    assert!(
        findings.contains(expected) && findings.lines().count() == count,
        "{expected:?}: {findings}"
    );
}

#[test]
fn the_disk_is_compared_with_the_kubelets_effective_thresholds() {
    let only_memory =
        json!({"evictionHard": {"memory.available": "100Mi"}, "imageGCHighThresholdPercent": 100});
    let merged = json!({"evictionHard": {"imagefs.available": "0%"}, "mergeDefaultEvictionSettings": true, "imageGCHighThresholdPercent": 100});
    let soft = json!({"evictionSoft": {"nodefs.available": "30Gi"}, "evictionHard": null});
    let no_gc = "--image-gc-high-threshold 100";
    // The available MiB, the kubelet's file and flags, and the finding.
    for (available, file, flags, expected) in [
        (18 << 10, &json!({}), "", ""),
        (
            16_500,
            &json!({}),
            "",
            "Unknown disk: the disk of /images is 84% full, and an outage's logs may fill it",
        ),
        (
            15_500,
            &json!({}),
            "",
            "Problem disk: the disk of /images is 85% full, so the kubelet deletes the sandbox image",
        ),
        (
            14 << 10,
            &json!({}),
            no_gc,
            "so the kubelet evicts pods (evictionHard imagefs.available: 15%)",
        ),
        (3 << 10, &only_memory, "", ""),
        (
            10,
            &only_memory,
            "",
            "Problem disk: the disk of /kubelet is 100% full, so containers cannot start",
        ),
        (12 << 10, &merged, "", ""),
        (9 << 10, &merged, "", "(evictionHard nodefs.available: 10%)"),
        (29 << 10, &soft, "", "(evictionSoft nodefs.available: 30Gi)"),
        (
            5 << 10,
            &merged,
            "--eviction-hard=nodefs.available<2.5%,imagefs.available<100%",
            "",
        ),
        (
            50 << 10,
            &json!({}),
            "--eviction-hard=nodefs.inodesFree<60%",
            "Problem disk: the disk of /kubelet has used 50% of its inodes",
        ),
        (
            50 << 10,
            &json!({}),
            "--eviction-hard=nodefs.available<much",
            r#"Unknown disk: cannot check the disk: the kubelet's evictionHard has nodefs.available: "much""#,
        ),
    ] {
        let flags = KubeletFlags(flags.split(' ').map(str::to_owned).collect());
        let disks = disks(available << 20, flags.effective_config(file, &[]));
        assert_finding(
            &failed_findings(&json!({}), |input| input.machine.disks = Ok(disks)),
            expected,
        );
    }
    let pressure = json!({"node": {"status": {"conditions": [{"type": "DiskPressure", "status": "True"}]}}});
    assert_finding(
        &failed_findings(&pressure, |_| {}),
        "Problem disk: the Node still has",
    );
}

#[test]
fn the_sandbox_image_must_be_on_the_node() {
    // The image that the runtime names, whether `pause:3` is pinned, the available MiB, and the finding.
    for (named, is_pinned, available, expected) in [
        (
            Some("pause:4"),
            true,
            50_000,
            "Problem images: no pod can start without the sandbox image pause:4",
        ),
        (None, true, 50_000, ""),
        (
            None,
            false,
            50_000,
            "Unknown images: cannot check the sandbox image",
        ),
        (Some("pause:3"), false, 16_000, "Problem disk"),
        (Some("pause:3"), true, 16_000, "Unknown disk"),
    ] {
        let findings = failed_findings(&json!({}), |input| {
            let runtime = input.machine.runtime.as_mut().unwrap();
            (runtime.sandbox_image, runtime.images[1].is_pinned) = (named.map(str::to_owned), is_pinned);
            input.machine.disks.as_mut().unwrap().imagefs.bytes.available = available << 20;
        });
        assert_finding(&findings, expected);
    }
}

#[test]
fn a_plugin_that_no_test_has_seen_survive_is_unknown_unless_its_owner_has_verified_it() {
    let annotated = |key: &str, value: &str| json!({"node": {"metadata": {"annotations": {key: value}}}});
    let calico =
        |ipam: &str| json!({"plugins": [{"type": "calico", "ipam": {"type": ipam}}, {"type": "portmap"}]});
    let backend = "flannel.alpha.coreos.com/backend-type";
    for (config, patch, expected) in [
        (
            json!({"type": "bridge", "ipam": {"type": "host-local"}}),
            json!({}),
            "",
        ),
        (
            json!({"type": "bridge", "ipam": {"type": "dhcp"}}),
            json!({}),
            "Unknown network: no test has seen dhcp (/cni.conf)",
        ),
        (
            calico("host-local"),
            json!({}),
            "Unknown network: no test has seen calico (/cni.conf) survive a reboot offline: try it",
        ),
        (calico("calico-ipam"), json!({}), "expect it to fail"),
        (
            calico("host-local"),
            annotated(VERIFIED_ANNOTATION, "boot, network"),
            "",
        ),
        (
            calico("host-local"),
            annotated(VERIFIED_ANNOTATION, "boot"),
            "Unknown network",
        ),
        (json!({"type": "flannel"}), annotated(backend, "vxlan"), ""),
        (
            json!({"type": "flannel"}),
            annotated(backend, "wireguard"),
            "no test has seen flannel with wireguard",
        ),
    ] {
        assert_finding(
            &failed_findings(&patch, |input| input.machine.network_plugin = Ok(plugin(&config))),
            expected,
        );
    }
    let unconfigured = |input: &mut CheckInput<'_>| {
        input.machine.network_plugin = Ok(NetworkPlugin::Unconfigured("/cni".into()))
    };
    let findings = failed_findings(&annotated(VERIFIED_ANNOTATION, "network"), unconfigured);
    assert_finding(&findings, "Problem network: /cni has no configuration");
}

#[test]
fn reports_addresses_services_and_clients_that_would_not_come_back() {
    type Case = (fn(&mut CheckInput<'_>), &'static str);
    let cases: [Case; 9] = [
        (
            |input| {
                input.machine.programs.as_mut().unwrap()[0]
                    .missing_files
                    .push("/k".into())
            },
            "Problem boot: the kubelet cannot start again without /k",
        ),
        (
            |input| input.machine.programs.as_mut().unwrap()[0].startup = Startup::LostRedirect("/f".into()),
            "Problem boot: /f no longer points",
        ),
        (
            |input| input.listeners.for_pods = Some(listener("fd00::2:1")),
            "Problem network: pods have only IPv4 addresses",
        ),
        (
            |input| {
                input.listeners.for_pool = Some(Listener {
                    is_in_certificate: false,
                    ..listener("10.9.0.6")
                })
            },
            "Problem network: the pool's nodes expect the proxy at 10.9.0.6, but the serving certificate lacks",
        ),
        (
            |input| {
                input.listeners.for_pool = Some(Listener {
                    error: Some("why".into()),
                    ..listener("10.9.0.5")
                })
            },
            "at 10.9.0.5, but why",
        ),
        (
            |input| input.listeners.unreached_peers.push("n2".into()),
            "Unknown network: node n2 has never answered",
        ),
        (
            |input| {
                input.machine.programs.as_mut().unwrap()[0].startup =
                    Startup::Disabled("kubelet.service".into())
            },
            "Problem boot: the kubelet does not start at boot: run `systemctl enable kubelet.service`",
        ),
        (
            |input| input.incomplete_clients.push("shop/p".into()),
            "Problem mirror: pod shop/p has read objects",
        ),
        (
            |input| {
                input
                    .uncached_dependencies
                    .push(("shop/ended".into(), "x".into()))
            },
            "",
        ),
    ];
    for (change, expected) in cases {
        assert_finding(&failed_findings(&json!({}), change), expected);
    }
    let findings = failed_findings(&json!({}), |input| input.machine = Machine::unknown("why"));
    let checks = Vec::from_iter(findings.lines().filter_map(|line| line.split(':').next()));
    assert_eq!(
        checks,
        [
            "Unknown images",
            "Unknown disk",
            "Unknown network",
            "Unknown boot"
        ]
    );
}

#[test]
fn a_required_host_path_that_a_reboot_removes_is_unknown() {
    for (path, kind, expected) in [
        (
            "/run/printer",
            "Directory",
            "Unknown boot: pod shop/p needs the hostPath /run/printer",
        ),
        ("/tmp/license", "File", "Unknown boot"),
        ("/run/printer", "DirectoryOrCreate", ""),
        ("/run/containerd/containerd.sock", "Socket", ""),
        ("/run/", "Directory", ""),
        ("/runtime/data", "Directory", ""),
    ] {
        let patch = json!({"pod": {"spec": {"volumes": [{"hostPath": {"path": path, "type": kind}}]}}});
        assert_finding(&failed_findings(&patch, |_| {}), expected);
    }
}
