//! OCI archives that hold one index, with a single-layer image per architecture. The entry type is [`Index`].

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use crate::dist::{append_file, header, sha256};

const MEDIA_TYPE: &str = "application/vnd.oci.image";

pub(crate) struct Index<'a> {
    /// A temporary folder for the blobs.
    folder: &'a Path,
    /// The descriptor of each architecture's manifest.
    images: BTreeMap<String, Value>,
}

impl<'a> Index<'a> {
    pub(crate) fn new(folder: &'a Path) -> io::Result<Self> {
        fs::create_dir_all(folder.join("blobs/sha256"))?;
        Ok(Self {
            folder,
            images: BTreeMap::new(),
        })
    }

    pub(crate) fn architectures(&self) -> Vec<&str> {
        self.images.keys().map(String::as_str).collect()
    }

    /// Adds an image. The tar file `layer` is moved into the folder.
    pub(crate) fn add(&mut self, architecture: &str, config: &Value, layer: &Path) -> anyhow::Result<()> {
        let layer = self.store(layer, "layer.v1.tar")?;
        let config = json!({
            "architecture": architecture, "os": "linux", "config": config,
            "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]},
        });
        let manifest = json!({
            "schemaVersion": 2, "mediaType": format!("{MEDIA_TYPE}.manifest.v1+json"),
            "config": self.store_json(&config, "config")?, "layers": [layer],
        });
        let mut image = self.store_json(&manifest, "manifest")?;
        image["platform"] = json!({"architecture": architecture, "os": "linux"});
        self.insert(image)
    }

    /// Adds the images of an archive that [`Self::write`] wrote.
    pub(crate) fn merge(&mut self, archive: &Path) -> anyhow::Result<()> {
        let foreign = "it is not an archive of `cargo xtask image`";
        tar::Archive::new(File::open(archive)?).unpack(self.folder)?;
        let root = self.read("index.json").context(foreign)?;
        fs::remove_file(self.folder.join("index.json"))?;
        let index = self.read(&blob_path(&root["manifests"][0])?)?;
        for image in index["manifests"].as_array().context(foreign)? {
            self.insert(image.clone())?;
        }
        Ok(())
    }

    /// Writes the archive into the folder, and returns its path.
    pub(crate) fn write(&self, name: &str) -> anyhow::Result<PathBuf> {
        let index = json!({
            "schemaVersion": 2, "mediaType": format!("{MEDIA_TYPE}.index.v1+json"),
            "manifests": Vec::from_iter(self.images.values()),
        });
        let mut index = self.store_json(&index, "index")?;
        index["annotations"] =
            json!({"io.containerd.image.name": name, "org.opencontainers.image.ref.name": name});
        let mut blobs = vec![blob_path(&index)?];
        let mut documents = vec![
            ("oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
            ("index.json", json!({"schemaVersion": 2, "manifests": [index]})),
        ];
        for image in self.images.values() {
            let manifest = self.read(&blob_path(image)?)?;
            let (config, layer) = (
                blob_path(&manifest["config"])?,
                blob_path(&manifest["layers"][0])?,
            );
            // For `docker load` and crane. This format has no architectures.
            if self.images.len() == 1 {
                documents.push((
                    "manifest.json",
                    json!([{"Config": config, "RepoTags": [name], "Layers": [layer]}]),
                ));
            }
            blobs.extend([blob_path(image)?, config, layer]);
        }
        let path = self.folder.join("archive");
        let mut archive = tar::Builder::new(io::BufWriter::new(File::create(&path)?));
        for blob in blobs {
            append_file(&mut archive, &blob, &self.folder.join(&blob), 0o644)?;
        }
        for (file, document) in documents {
            let text = document.to_string();
            archive.append_data(&mut header(text.len() as u64, 0o644), file, text.as_bytes())?;
        }
        archive.into_inner()?.into_inner()?;
        Ok(path)
    }

    fn insert(&mut self, image: Value) -> anyhow::Result<()> {
        let architecture = image["platform"]["architecture"].as_str();
        let architecture = architecture.context("an image has no architecture")?.to_owned();
        ensure!(
            self.images.insert(architecture.clone(), image).is_none(),
            "there is already an image for {architecture}: give one archive per architecture"
        );
        Ok(())
    }

    /// Moves a file to the blobs, and returns its descriptor.
    fn store(&self, file: &Path, media_type: &str) -> anyhow::Result<Value> {
        let descriptor = json!({
            "mediaType": format!("{MEDIA_TYPE}.{media_type}"),
            "digest": format!("sha256:{}", sha256(file)?), "size": fs::metadata(file)?.len(),
        });
        fs::rename(file, self.folder.join(blob_path(&descriptor)?))?;
        Ok(descriptor)
    }

    fn store_json(&self, document: &Value, kind: &str) -> anyhow::Result<Value> {
        let file = self.folder.join("document");
        fs::write(&file, document.to_string())?;
        self.store(&file, &format!("{kind}.v1+json"))
    }

    fn read(&self, file: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_slice(&fs::read(self.folder.join(file))?)?)
    }
}

fn blob_path(descriptor: &Value) -> anyhow::Result<String> {
    let digest = descriptor["digest"]
        .as_str()
        .context("a descriptor has no digest")?;
    Ok(format!("blobs/{}", digest.replace(':', "/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_archives_keep_the_layer_of_each_architecture_and_reject_a_second() {
        let work = tempfile::tempdir().unwrap();
        let (first, second) = (work.path().join("first"), work.path().join("second"));
        let mut merged = Index::new(&first).unwrap();
        for architecture in ["arm64", "amd64"] {
            let (folder, layer) = (work.path().join(architecture), work.path().join("layer"));
            fs::write(&layer, architecture).unwrap();
            let mut index = Index::new(&folder).unwrap();
            index.add(architecture, &json!({}), &layer).unwrap();
            merged.merge(&index.write("a:1").unwrap()).unwrap();
        }
        let archive = merged.write("a:1").unwrap();

        let mut index = Index::new(&second).unwrap();
        index.merge(&archive).unwrap();
        assert_eq!(index.architectures(), ["amd64", "arm64"]);
        for (architecture, image) in &index.images {
            let manifest = index.read(&blob_path(image).unwrap()).unwrap();
            let layer = second.join(blob_path(&manifest["layers"][0]).unwrap());
            assert_eq!(&fs::read_to_string(layer).unwrap(), architecture);
        }
        let error = index.merge(&archive).unwrap_err().to_string();
        assert!(error.contains("already an image for amd64"), "{error}");
    }
}
