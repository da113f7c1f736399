//! Seeded fault injection: each client must see every object's versions in order and converge with the cloud.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use clock::SplitMix;
use clock::disk::Disk as _;

use super::*;

/// A client that lists and watches as client-go's reflector does, and checks each event against its cache.
#[derive(Default)]
struct Informer {
    /// The UID and resourceVersion of each object.
    objects: BTreeMap<String, (Value, u64)>,
    version: Option<u64>,
    watch: Option<Watch>,
    lists: usize,
}

fn uids_and_versions(list: &Value) -> BTreeMap<String, (Value, u64)> {
    let items = list["items"].as_array().unwrap().iter();
    items
        .map(|item| (name(item), (item["metadata"]["uid"].clone(), version(item))))
        .collect()
}

impl Informer {
    /// Consumes the events that are currently available.
    async fn poll(&mut self, node: &Node, path: &str) {
        if self.version.is_none() {
            let reply = node.send(format!("{path}?resourceVersion=0")).await;
            if reply.code != 200 {
                return;
            }
            (self.objects, self.version) = (uids_and_versions(&reply.value), Some(version(&reply.value)));
            self.lists += 1;
        }
        if self.watch.is_none() {
            let target = format!(
                "{path}?watch=true&allowWatchBookmarks=true&resourceVersion={}",
                self.version.unwrap()
            );
            self.watch = Some(node.watch(target).await);
        }
        while let Some(watch) = &mut self.watch
            && let Ok(event) = timeout(Duration::from_millis(50), watch.event()).await
        {
            match event {
                Some((kind, _)) if kind == "ERROR" => (self.watch, self.version) = (None, None),
                Some((kind, object)) => self.apply_event(&kind, &object),
                None => self.watch = None,
            }
        }
    }

    fn apply_event(&mut self, kind: &str, object: &Value) {
        let (uid, version) = (object["metadata"]["uid"].clone(), version(object));
        assert!(
            self.version <= Some(version),
            "{kind} {object} after {:?}",
            self.version
        );
        self.version = Some(version);
        let previous = match kind {
            "BOOKMARK" => return,
            "DELETED" => self.objects.remove(&name(object)),
            _ => self.objects.insert(name(object), (uid.clone(), version)),
        };
        let in_order = match kind {
            "ADDED" => previous.is_none(),
            "MODIFIED" => previous
                .as_ref()
                .is_some_and(|(old_uid, old_version)| *old_uid == uid && *old_version < version),
            _ => previous.as_ref().is_some_and(|(old_uid, _)| *old_uid == uid),
        };
        assert!(in_order, "{kind} {object} after {previous:?}");
    }
}

/// Returns the seeds to run. Set `EDGE_SEEDS=500` to run more.
pub(super) fn seeds(default: u64) -> std::ops::Range<u64> {
    0..std::env::var("EDGE_SEEDS").map_or(default, |count| count.parse().unwrap())
}

/// Creates, changes or deletes one of a few objects. Returns the cloud's resourceVersion.
async fn mutate(cluster: &TestCluster, path: &str, random: &mut SplitMix) -> u64 {
    let name = format!("o{}", random.below(6));
    let labels = json!({"labels": {"n": random.below(1 << 30).to_string()}});
    let request = match random.below(4) {
        0 => req(format!("DELETE {path}/{name}")),
        1 => req(format!("PATCH {path}/{name}")).json(&json!({"metadata": labels})),
        _ => req(format!("POST {path}")).json(&json!({"metadata": {"name": name}})),
    };
    cluster.send(request).await;
    version(&cluster.send(path).await.ok())
}

#[tokio::test(start_paused = true)]
async fn watches_stay_open_and_ordered_through_resets_outages_and_leader_failures() {
    for seed in seeds(8) {
        let (cluster, mut random) = (TestCluster::seeded(seed).await, SplitMix::new(seed));
        let metadata =
            json!({"name": "leader-hub-site", "labels": {"openyurt.io/configmap-name": "leader-hub-site"}});
        let data = json!({"leaders": "edge-1/10.0.0.1", "pool-scoped-metadata": "/v1/secrets", "enable-leader-election": "true"});
        cluster.create_system_config_map(metadata, data).await;
        let (path, nodes) = (
            "/api/v1/namespaces/default/secrets",
            [cluster.start_node(1).await, cluster.start_node(2).await],
        );
        let mut informers = [Informer::default(), Informer::default()];
        for _ in 0..80 {
            for (informer, node) in informers.iter_mut().zip(&nodes) {
                informer.poll(node, path).await;
            }
            let latest = mutate(&cluster, path, &mut random).await;
            let node = &nodes[random.below(2)];
            let link = if random.coin() {
                &node.link
            } else {
                &nodes[0].pool_link
            };
            match random.below(10) {
                0 => node.set_online(false).await,
                1 | 2 => node.set_online(true).await,
                3 => link.reset(),
                4 | 5 => link.state().break_after_bytes = Some(random.below(1_500)),
                6 => node.link.state().compacted_version = latest,
                7 => nodes[0].pool_link.state().is_down = random.coin(),
                _ => sleep(Duration::from_millis(random.below(5_000) as u64)).await,
            }
        }
        let expected = uids_and_versions(&cluster.send(path).await.ok());
        for (informer, node) in informers.iter_mut().zip(&nodes) {
            node.set_online(true).await;
            eventually(async || {
                informer.poll(node, path).await;
                informer.objects == expected
            })
            .await;
            assert_eq!(informer.lists, 1, "seed {seed}: a watch broke");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn clients_converge_after_power_losses() {
    for seed in seeds(4) {
        let (cluster, mut random) = (TestCluster::seeded(seed).await, SplitMix::new(seed));
        let (mut node, mut informer) = (cluster.start_node(1).await, Informer::default());
        for _ in 0..40 {
            mutate(&cluster, CONFIG_MAPS, &mut random).await;
            informer.poll(&node, CONFIG_MAPS).await;
            match random.below(6) {
                0 => node = node.crash_offline(random.next()).await,
                1 | 2 => node.set_online(true).await,
                _ => sleep(Duration::from_millis(random.below(200) as u64)).await,
            }
        }
        node.set_online(true).await;
        let expected = uids_and_versions(&cluster.send(CONFIG_MAPS).await.ok());
        eventually(async || {
            informer.poll(&node, CONFIG_MAPS).await;
            informer.objects == expected
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_truncated_list_is_never_served_or_stored() {
    let cluster = TestCluster::start().await;
    cluster.create_config_map("a", "web").await;
    let node = cluster.start_node(1).await;
    node.link.state().break_after_bytes = Some(100);
    assert_eq!(node.send(CONFIG_MAPS).await.code, 503);
    let size = node.send(CONFIG_MAPS).await.ok().to_string().len();
    cluster.create_config_map("b", "web").await;
    for cut in (0..size).step_by(37) {
        node.link.state().break_after_bytes = Some(cut);
        assert_eq!(node.send(CONFIG_MAPS).await.names(), ["a"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_fails_queued_writes_but_not_reads() {
    let cluster = TestCluster::start().await;
    cluster.create_pod("p", "edge-1").await;
    let node = cluster.start_node(1).await;
    let mut watch = node.watch(format!("{PODS}?watch=true")).await;
    watch.expect("ADDED p").await;
    node.disk.set_capacity(Some(0));
    cluster.create_pod("q", "edge-1").await;
    watch.expect("ADDED q").await;
    node.set_online(false).await;
    assert_eq!(node.send(PODS).await.names(), ["p", "q"]);
    assert_eq!(
        node.send(req(format!("PATCH {PODS}/p/status")).json(&json!({})))
            .await
            .code,
        503
    );
    assert!(node.proxy.status().storage_error.is_some());
    node.disk.set_capacity(None);
    eventually(async || node.proxy.status().storage_error.is_none()).await;
    assert_eq!(node.crash_offline(1).await.send(PODS).await.names(), ["p", "q"]);
}

#[tokio::test(start_paused = true)]
async fn disconnected_watchers_leak_no_resources() {
    let cluster = TestCluster::start().await;
    let node = cluster.start_node(1).await;
    sleep(Duration::from_secs(1)).await;
    let (proxy_refcount, connections) = (Arc::strong_count(&node.proxy), node.link.open_responses());
    let mut watches = Vec::new();
    for number in 0..2_000 {
        watches.push(
            node.watch(format!(
                "{CONFIG_MAPS}?watch=true&labelSelector=app!%3D{}",
                number % 20
            ))
            .await,
        );
    }
    assert_eq!(node.link.open_responses(), connections + 20);
    cluster.create_config_map("a", "web").await;
    watches[1_999].expect("ADDED a").await;
    drop(watches);
    eventually(async || {
        (Arc::strong_count(&node.proxy), node.link.open_responses()) == (proxy_refcount, connections)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_watcher_gets_410_without_blocking_other_watchers() {
    let cluster = TestCluster::start().await;
    cluster.create_config_map("a", "web").await;
    let node = cluster.start_node(1).await;
    let target = format!("{CONFIG_MAPS}?watch=true");
    let (mut stalled, mut reading) = (node.watch(&target).await, node.watch(&target).await);
    stalled.expect("ADDED a").await;
    reading.expect("ADDED a").await;
    for round in 0..5 {
        cluster
            .patch(
                &format!("{CONFIG_MAPS}/a"),
                json!({"data": {"k": round.to_string().repeat(600_000)}}),
            )
            .await;
        reading.expect("MODIFIED a").await;
    }
    sleep(Duration::from_secs(60)).await;
    assert_eq!(stalled.expect("ERROR").await["code"], 410);
    reading.expect_silence().await;
}

#[tokio::test(start_paused = true)]
async fn an_endless_response_is_read_only_as_fast_as_its_client_reads() {
    let env = testplane::paused_env();
    let sent = Arc::new(AtomicUsize::new(0));
    let counter = sent.clone();
    let cloud = Cloud::from_fn(env.clone(), String::new(), move |_, request| {
        let (counter, chunk) = (counter.clone(), Bytes::from(vec![b' '; 1 << 20]));
        let chunks = futures::stream::repeat_with(move || {
            counter.fetch_add(1, Ordering::Relaxed);
            Ok(chunk.clone())
        });
        let response = request
            .uri()
            .path()
            .starts_with(PODS)
            .then(|| Response::new(Body::from_stream(chunks)));
        Box::pin(async { response.ok_or_else(|| "connection refused".into()) })
    });
    let (config, mirror) = (
        Arc::new(Config::for_node("edge-1", "site")),
        Mirror::in_memory(&env),
    );
    let supervisor = &mut runtime::Supervisor::new(CancellationToken::new());
    let proxy = Proxy::with_mirror(config, cloud, mirror, env, &mut Default::default(), supervisor).unwrap();
    for (target, buffered_mib) in [("", 33), ("/p", 33), ("/p/log", 0)] {
        let request = req(format!("{PODS}{target}")).request.map(Body::from);
        let mut response = proxy
            .clone()
            .handle(request, Peer::default(), Listener::Loopback)
            .await;
        response.body_mut().frame().await.unwrap().unwrap();
        sleep(Duration::from_secs(10)).await;
        assert_eq!(
            sent.swap(0, Ordering::Relaxed),
            buffered_mib + 1,
            "MiB for {target:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_byte_in_the_mirror_never_shortens_the_kubelets_pod_list() {
    let cluster = TestCluster::start().await;
    let node = cluster.start_node(1).await;
    let mut watch = node.watch(format!("{PODS}?watch=true")).await;
    for name in ["p", "q", "r"] {
        cluster.create_pod(name, "edge-1").await;
        watch.expect(&format!("ADDED {name}")).await;
    }
    let Node { disk, config, .. } = node.restart_offline().await;
    let mut random = SplitMix::new(1);
    let mut codes = BTreeSet::new();
    for round in 0..30 {
        let disk = disk.after_crash(0);
        for name in disk.list().unwrap() {
            let mut bytes = disk.read(&name).unwrap().to_vec();
            // The first round corrupts the last byte. The order of the log's frames varies, but that byte always
            // belongs to the second copy of a commit.
            let at = if round == 0 {
                bytes.len() - 1
            } else {
                random.below(bytes.len())
            };
            bytes[at] ^= 0x10;
            disk.insert_durable(&name, &bytes);
        }
        let node = Node::start(cluster.clone(), config.clone(), disk, false).await;
        let reply = node.send(PODS).await;
        codes.insert(reply.code);
        assert!(reply.code == 503 || reply.names() == ["p", "q", "r"]);
        node.set_online(true).await;
        assert_eq!(
            node.send(format!("{PODS}?resourceVersion=0")).await.names(),
            ["p", "q", "r"]
        );
        node.stop.cancel();
    }
    assert_eq!(Vec::from_iter(codes), [200, 503]);
}

#[tokio::test(start_paused = true)]
async fn a_node_converted_offline_imports_the_yurthub_cache() {
    let (cluster, folder) = (TestCluster::start().await, tempfile::tempdir().unwrap());
    let gone = cluster.create_pod("gone", "edge-1").await;
    let cached = [
        ("pods", &gone),
        ("pods", &cluster.create_pod("p", "edge-1").await),
        ("configmaps", &cluster.create_config_map("a", "web").await),
    ];
    for (resource, object) in cached {
        let directory = folder.path().join(format!("kubelet/{resource}.v1.core/default"));
        std::fs::create_dir_all(&directory).unwrap();
        std::fs::write(directory.join(name(object)), object.to_string()).unwrap();
    }
    cluster.delete(&format!("{PODS}/gone")).await;
    let disk = SimDisk::new(1);
    let mirror = Mirror::open(Arc::new(disk.clone()), b"secret", &cluster.env).unwrap();
    mirror.import_yurthub(folder.path()).unwrap().unwrap();
    let node = Node::start(
        cluster.clone(),
        Arc::new(Config::for_node("edge-1", "site")),
        disk,
        false,
    )
    .await;
    let pods_on_node = |node: &str| format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}");
    let pods = node
        .send(format!("{}&resourceVersion=0", pods_on_node("edge-1")))
        .await;
    let mut watch = node
        .watch(format!(
            "{}&watch=true&resourceVersion={}",
            pods_on_node("edge-1"),
            version(&pods.value)
        ))
        .await;
    assert_eq!(pods.names(), ["gone", "p"]);
    assert_eq!(
        node.send(pods_on_node("edge-2")).await.code,
        503,
        "an unconfirmed empty pod list must not be served"
    );
    assert_eq!(
        node.send(format!("{CONFIG_MAPS}?fieldSelector=metadata.name%3Da"))
            .await
            .names(),
        ["a"]
    );
    node.send(format!("{PODS}/p")).await.ok();
    node.set_online(true).await;
    watch.expect("DELETED gone").await;
}
