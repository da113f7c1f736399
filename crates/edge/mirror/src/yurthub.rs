//! Reads YurtHub's cache folder: `<component>/<resource>.<version>.<group>/[<namespace>/]<name>`, one JSON file per
//! object. Older releases name the second level `<resource>`. Nothing here writes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::Deserialize;

use crate::object::Key;
use crate::{ImportError, NODE_PRINCIPAL, Object, StreamKey};

/// Several times the largest object that an API server accepts.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// The result of an import.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ImportCounts {
    pub streams: usize,
    pub objects: usize,
    /// How many files were not a readable object.
    pub skipped: usize,
}

type ObjectsByStream = BTreeMap<StreamKey, BTreeMap<Key, Object>>;

/// The resourceVersion as a number, which is how YurtHub orders versions.
pub(crate) fn revision(object: &Object) -> u64 {
    object.resource_version.parse().unwrap_or(0)
}

/// Reads the caches of the components that used the node's identity. Other components are skipped, because they used
/// tokens whose permissions cannot be checked offline.
pub(crate) fn read(folder: &Path) -> Result<(BTreeMap<StreamKey, Vec<Object>>, ImportCounts), ImportError> {
    let (mut node_resources, mut multiplexer_resources) = (ObjectsByStream::new(), ObjectsByStream::new());
    let mut skipped = 0;
    for (component, entry) in entries(folder)? {
        let resources = match component.as_str() {
            "kubelet" | "yurthub" => &mut node_resources,
            name if name.starts_with("multiplexer-proxy-") => &mut multiplexer_resources,
            _ => continue,
        };
        let Entry::Directory(path) = entry else { continue };
        for (name, entry) in entries(&path)? {
            if let Entry::Directory(path) = entry {
                skipped += read_resource(&name, &path, resources)?;
            }
        }
    }
    // The multiplexer's lists are complete. Other copies of its resources are left over from older releases.
    node_resources.append(&mut multiplexer_resources);
    let objects = node_resources.values().map(BTreeMap::len).sum();
    let imported = ImportCounts {
        streams: node_resources.len(),
        objects,
        skipped,
    };
    let lists = node_resources
        .into_iter()
        .map(|(key, objects)| (key, objects.into_values().collect()));
    Ok((lists.collect(), imported))
}

/// Returns how many files were skipped.
fn read_resource(
    directory_name: &str,
    path: &Path,
    resources: &mut ObjectsByStream,
) -> Result<usize, ImportError> {
    let mut parts = directory_name.splitn(3, '.');
    let resource = parts.next().unwrap_or_default();
    if matches!(
        resource,
        "events" | "partialobjectmetadata" | "partialobjectmetadatas"
    ) {
        return Ok(0);
    }
    let key = |group: &str, version: &str| StreamKey {
        principal: NODE_PRINCIPAL.into(),
        group: group.into(),
        version: version.into(),
        resource: resource.into(),
        ..StreamKey::default()
    };
    // An empty directory is an empty list, which the kubelet needs to sync its informers.
    let list_key = match (resource, parts.next(), parts.next()) {
        // Never import an empty list of pods, because the kubelet would stop all running pods.
        ("pods", ..) => None,
        (_, Some(version), Some("core")) => Some(key("", version)),
        (_, Some(version), Some(group)) => Some(key(group, version)),
        ("csidrivers", ..) => Some(key("storage.k8s.io", "v1")),
        ("runtimeclasses", ..) => Some(key("node.k8s.io", "v1")),
        _ => None,
    };
    if let Some(key) = list_key {
        resources.entry(key).or_default();
    }
    let mut skipped = 0;
    for file in object_files(path)? {
        let (api_version, object) = match read_object(&file) {
            Ok(read) => read,
            Err(error) => {
                // Log only the error kind: a parser's message may quote a Secret.
                tracing::warn!(path = %file.display(), error = %error.kind(), "skipping a file of YurtHub's cache");
                skipped += 1;
                continue;
            }
        };
        let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
        let objects = resources.entry(key(group, version)).or_default();
        if objects
            .get(&object.key())
            .is_none_or(|existing| revision(existing) < revision(&object))
        {
            objects.insert(object.key(), object);
        }
    }
    Ok(skipped)
}

/// The files in a resource's directory and in its namespaces' directories.
fn object_files(path: &Path) -> Result<Vec<PathBuf>, ImportError> {
    let mut all_entries = Vec::new();
    for entry in entries(path)?.into_values() {
        match entry {
            Entry::File(_) => all_entries.push(entry),
            Entry::Directory(namespace) => all_entries.extend(entries(&namespace)?.into_values()),
        }
    }
    let files = all_entries.into_iter().filter_map(|entry| match entry {
        Entry::File(path) => Some(path),
        Entry::Directory(_) => None,
    });
    Ok(files.collect())
}

/// An object and its `apiVersion`.
fn read_object(path: &Path) -> io::Result<(String, Object)> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct TypeMeta {
        api_version: String,
    }
    if fs::metadata(path)?.len() > MAX_FILE_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let bytes = fs::read(path)?;
    // The file ends with a newline, which would split an event of a JSON watch.
    let json = bytes.trim_ascii();
    let TypeMeta { api_version } = serde_json::from_slice(json)?;
    Ok((api_version, Object::from_json(json)?))
}

enum Entry {
    File(PathBuf),
    Directory(PathBuf),
}

/// Lists the files and subdirectories of a directory by name. Symbolic links are skipped.
///
/// If `tmp_x` exists, it is returned in place of `x`. YurtHub renames `x` to `tmp_x` while it writes a new `x`, so
/// after a crash `tmp_x` is the complete file.
fn entries(path: &Path) -> Result<BTreeMap<String, Entry>, ImportError> {
    let list = || {
        let (mut current, mut backups) = (BTreeMap::new(), BTreeMap::new());
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let classified = match entry.file_type()? {
                kind if kind.is_dir() => Entry::Directory(entry.path()),
                kind if kind.is_file() => Entry::File(entry.path()),
                _ => continue,
            };
            let name = entry.file_name().to_string_lossy().into_owned();
            match name.strip_prefix("tmp_") {
                Some(original) => backups.insert(original.to_owned(), classified),
                None => current.insert(name, classified),
            };
        }
        current.append(&mut backups);
        io::Result::Ok(current)
    };
    match list() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
        listed => listed.map_err(|source| ImportError {
            path: path.to_owned(),
            source,
        }),
    }
}
