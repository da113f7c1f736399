//! The check `images`: whether the pods' images and the sandbox image are on the node.

use std::collections::BTreeSet;

use machinery::json::items;
use serde_json::Value;

use super::{CheckInput, Findings, Verdict, pod_name};

/// The kubelet's default `nodeStatusMaxImages`. A list of this length may be truncated.
const MAX_IMAGES: usize = 50;

/// The container runtime's images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Runtime {
    pub images: Vec<Image>,
    /// The image that every pod's sandbox runs, if the runtime reports it. containerd 2.0 only pins it.
    pub sandbox_image: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// Its ID, tags and digests.
    pub names: Vec<String>,
    /// Whether the kubelet's image GC leaves it alone.
    pub is_pinned: bool,
}

impl Runtime {
    fn local_sandbox_image(&self) -> Option<&Image> {
        self.images.iter().find(|image| match &self.sandbox_image {
            Some(wanted) => image
                .names
                .iter()
                .any(|name| canonical_image(name) == canonical_image(wanted)),
            None => image.is_pinned,
        })
    }

    pub(super) fn is_sandbox_image_pinned(&self) -> bool {
        self.local_sandbox_image().is_some_and(|image| image.is_pinned)
    }
}

fn check_sandbox_image(runtime: &Result<Runtime, String>) -> Option<(Verdict, String)> {
    let unknown = |reason: &str| {
        Some((
            Verdict::Unknown,
            format!("cannot check the sandbox image: {reason}"),
        ))
    };
    match runtime {
        Err(reason) => unknown(reason),
        Ok(runtime) if runtime.local_sandbox_image().is_some() => None,
        Ok(Runtime {
            sandbox_image: None, ..
        }) => unknown("the container runtime neither names nor pins one"),
        Ok(Runtime {
            sandbox_image: Some(image),
            ..
        }) => Some((
            Verdict::Problem,
            format!("no pod can start without the sandbox image {image}, which is not on the node: pull it"),
        )),
    }
}

/// An image reference with its registry, and with either a tag or a digest.
pub(super) fn canonical_image(image: &str) -> String {
    let (name, digest) = image.split_once('@').unwrap_or((image, ""));
    let tagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    let (name, tag) = tagged.unwrap_or((name, "latest"));
    let (registry, path) = match name.split_once('/') {
        Some(("index.docker.io", path)) => ("docker.io", path),
        Some((host, path)) if host == "localhost" || host.contains(['.', ':']) => (host, path),
        _ => ("docker.io", name),
    };
    let library = if registry == "docker.io" && !path.contains('/') {
        "library/"
    } else {
        ""
    };
    match digest {
        "" => format!("{registry}/{library}{path}:{tag}"),
        digest => format!("{registry}/{library}{path}@{digest}"),
    }
}

pub(super) fn check(input: &CheckInput<'_>) -> Findings {
    let (Some(node), Some(_)) = (input.node, &input.pods) else {
        return vec![(
            Verdict::Unknown,
            "the images cannot be checked without the Node and its pods".to_owned(),
        )];
    };
    // The Node's list lags, and may be truncated.
    let (local_images, is_list_complete): (BTreeSet<String>, _) = if let Ok(runtime) = &input.machine.runtime
    {
        let names = runtime.images.iter().flat_map(|image| &image.names);
        (names.map(|name| canonical_image(name)).collect(), true)
    } else {
        let node_images = || items(&node["status"]["images"]);
        let names = node_images().flat_map(|image| items(&image["names"]));
        let names = names.filter_map(Value::as_str).map(canonical_image);
        (names.collect(), ![0, MAX_IMAGES].contains(&node_images().count()))
    };
    let mut findings = Vec::from_iter(check_sandbox_image(&input.machine.runtime));
    for pod in input.pods() {
        let (name, spec) = (pod_name(&pod), &pod["spec"]);
        let containers = items(&spec["initContainers"]).chain(items(&spec["containers"]));
        let containers = containers.map(|container| (&container["image"], &container["imagePullPolicy"]));
        let volumes = items(&spec["volumes"])
            .map(|volume| (&volume["image"]["reference"], &volume["image"]["pullPolicy"]));
        for (image, policy) in containers.chain(volumes) {
            let Some(image) = image.as_str() else { continue };
            if policy == "Always" {
                findings.push((
                    Verdict::Problem,
                    format!("{name} pulls {image} with imagePullPolicy: Always"),
                ));
            }
            if !local_images.contains(&canonical_image(image)) {
                findings.push(if is_list_complete {
                    (
                        Verdict::Problem,
                        format!("{name} needs the image {image}, which is not on the node"),
                    )
                } else {
                    let remedy = "set the kubelet's nodeStatusMaxImages to -1";
                    (
                        Verdict::Unknown,
                        format!("{name} needs {image}, and the Node does not list all images: {remedy}"),
                    )
                });
            }
        }
    }
    findings
}
