//! Importing YurtHub's cache folder.

use std::fs;
use std::path::Path;

use clock::disk::SimDisk;
use mirror::{ImportCounts, Integrity, Mirror};
use serde_json::json;

use crate::{open, stream_key};

/// Writes files given as `path apiVersion resourceVersion`. A bare path is an empty file, or a directory if it ends in `/`.
fn folder(lines: &[&str]) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for line in lines {
        let words: Vec<_> = line.split(' ').collect();
        let path = root.path().join(words[0]);
        if line.ends_with('/') {
            fs::create_dir_all(&path).unwrap();
            continue;
        }
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let parts: Vec<_> = words[0]
            .split('/')
            .map(|part| part.trim_start_matches("tmp_"))
            .collect();
        let text = words.get(2).map(|version| {
            let namespace = if parts.len() > 3 { parts[2] } else { "" };
            let metadata = json!({"namespace": namespace, "name": parts.last(), "resourceVersion": version});
            format!(
                "{}\n",
                json!({"apiVersion": words[1], "kind": "Any", "metadata": metadata})
            )
        });
        fs::write(path, text.unwrap_or_default()).unwrap();
    }
    root
}

fn describe_streams(mirror: &Mirror) -> Vec<String> {
    let describe = |info: mirror::StreamInfo| {
        assert_eq!(
            (info.key.principal.as_str(), info.integrity),
            (mirror::NODE_PRINCIPAL, Integrity::Imported)
        );
        let (key, objects) = (&info.key, mirror.snapshot(&info.key).unwrap().objects);
        assert!(objects.iter().all(|object| object.bytes.ends_with(b"}")));
        format!(
            "{}/{}/{} {} {objects:?}",
            key.group, key.version, key.resource, info.resource_version
        )
    };
    mirror.streams().into_iter().map(describe).collect()
}

fn import(folder: &Path) -> (Vec<String>, ImportCounts) {
    let disk = SimDisk::new(1);
    let imported = open(&disk).import_yurthub(folder).unwrap().unwrap();
    (describe_streams(&open(&disk.after_crash(1))), imported)
}

#[test]
fn the_caches_of_components_with_the_node_identity_are_merged() {
    let folder = folder(&[
        "kubelet/pods.v1.core/default/a v1 9",
        "kubelet/pods.v1.core/kube-system/b v1 12",
        "kubelet/pods.v1.core/default/truncated",
        "kubelet/pods.v1.core/default/extra/too-deep v1 1",
        "kubelet/nodes.v1.core/edge-1 v1 3",
        "kubelet/leases.v1.coordination.k8s.io/kube-node-lease/edge-1 coordination.k8s.io/v1 4",
        "kubelet/runtimeclasses.v1.node.k8s.io/",
        "kubelet/events.v1.core/default/e v1 5",
        "kubelet/partialobjectmetadatas.v1.meta.k8s.io/nodes.v1.core/edge-1 meta.k8s.io/v1 6",
        "kubelet/configmaps.v1.core/kube-system/both v1 10",
        "yurthub/configmaps.v1.core/kube-system/both v1 9",
        "yurthub/configmaps.v1.core/kube-system/yurt-hub-cfg v1 2",
        "kubelet/services.v1.core/default/left-over v1 1",
        "multiplexer-proxy-edge-1/services.v1.core/default/kubernetes v1 7",
        "some-operator/secrets.v1.core/default/not-the-nodes v1 8",
        "_internal/restmapper/cache-crd-restmapper.conf",
        "version",
    ]);
    let outside = self::folder(&["kubelet/pods/default/outside v1 1"]);
    std::os::unix::fs::symlink(
        outside.path().join("kubelet/pods/default"),
        folder.path().join("kubelet/pods.v1.core/link"),
    )
    .unwrap();
    let (streams, imported) = import(folder.path());
    let expected = [
        "/v1/configmaps 10 [kube-system/both@10, kube-system/yurt-hub-cfg@2]",
        "/v1/nodes 3 [/edge-1@3]",
        "/v1/pods 12 [default/a@9, kube-system/b@12]",
        "/v1/services 7 [default/kubernetes@7]",
        "coordination.k8s.io/v1/leases 4 [kube-node-lease/edge-1@4]",
        "node.k8s.io/v1/runtimeclasses 0 []",
    ];
    assert_eq!(streams, expected);
    assert_eq!(
        imported,
        ImportCounts {
            streams: 6,
            objects: 7,
            skipped: 1
        }
    );
}

#[test]
fn the_old_layout_and_interrupted_writes_are_read() {
    let folder = folder(&[
        "kubelet/pods/default/a v1 2",
        "kubelet/pods/default/tmp_a v1 1",
        "kubelet/pods/default/tmp_b v1 3",
        "kubelet/services/default/partial v1 5",
        "kubelet/tmp_services/default/complete v1 4",
        "kubelet/csinodes/edge-1 storage.k8s.io/v1 6",
        "kubelet/csidrivers/",
    ]);
    let expected = [
        "/v1/pods 3 [default/a@1, default/b@3]",
        "/v1/services 4 [default/complete@4]",
        "storage.k8s.io/v1/csidrivers 0 []",
        "storage.k8s.io/v1/csinodes 6 [/edge-1@6]",
    ];
    assert_eq!(import(folder.path()).0, expected);
}

#[test]
fn an_empty_pods_directory_is_not_imported_as_an_empty_list() {
    let folder = folder(&["kubelet/pods.v1.core/default/truncated"]);
    assert!(import(folder.path()).0.is_empty());
    assert_eq!(import(&folder.path().join("absent")).1, ImportCounts::default());
}

#[test]
fn the_import_is_atomic_and_runs_once_despite_crashes() {
    let folder = folder(&[
        "kubelet/pods.v1.core/default/a v1 1",
        "kubelet/nodes.v1.core/edge-1 v1 2",
    ]);
    for step in 1..16 {
        let disk = SimDisk::new(step);
        disk.crash_at(step);
        open(&disk).import_yurthub(folder.path()).unwrap();
        disk.restart();
        let mirror = open(&disk);
        mirror.import_yurthub(folder.path()).unwrap();
        assert_eq!(describe_streams(&mirror).len(), 2, "step {step}");
        assert!(
            mirror.remove_stream(&stream_key("node", "pods"))
                && mirror.remove_stream(&stream_key("node", "nodes"))
        );
        mirror.flush().unwrap();
        assert_eq!(open(&disk).import_yurthub(folder.path()).unwrap(), None);
    }
}
