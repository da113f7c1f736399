//! Flux in a member: its controllers, and its marks on objects.

use std::collections::{BTreeMap, BTreeSet};

use machinery::json::{items, text};
use machinery::meta;
use serde_json::Value;

use crate::roots::is_running;

/// The labels that name an object's Kustomization.
pub const NAME_LABEL: &str = "kustomize.toolkit.fluxcd.io/name";
pub const NAMESPACE_LABEL: &str = "kustomize.toolkit.fluxcd.io/namespace";
pub const FINALIZER: &str = "finalizers.fluxcd.io";
pub const FIELD_MANAGER: &str = "kustomize-controller";
/// The reason of a Description's condition `Applied` while Flux or Argo CD holds it.
pub const RUNNING: &str = "FluxRunning";
const OPERATOR: &str = "flux-operator";

pub fn is_flux_group(group: &str) -> bool {
    group.ends_with(".fluxcd.io")
}

/// Returns the namespace and name of the Kustomization in an object's labels.
pub fn kustomization_of(object: &Value) -> Option<(&str, &str)> {
    meta::label(object, NAMESPACE_LABEL).zip(meta::label(object, NAME_LABEL))
}

/// Returns whether an object has the labels of a Kustomization or HelmRelease.
pub fn is_labelled(object: &Value) -> bool {
    kustomization_of(object).is_some() || meta::label(object, "helm.toolkit.fluxcd.io/name").is_some()
}

/// Other projects have a `helm-controller` too, and a mirrored image may have any prefix.
fn runs(deployment: &Value, program: &str) -> bool {
    let images = items(&deployment["spec"]["template"]["spec"]["containers"]).map(|it| text(&it["image"]));
    let images = Vec::from_iter(images);
    let is_flux = meta::namespace(deployment) == crate::roots::FLUX_SYSTEM
        || meta::label(deployment, "app.kubernetes.io/part-of") == Some("flux")
        || images.iter().any(|it| it.contains("flux"));
    let has_image = images
        .iter()
        .any(|it| it.rsplit('/').next().and_then(|it| it.split([':', '@']).next()) == Some(program));
    let is_shard = program != OPERATOR && meta::name(deployment).starts_with(program);
    is_flux && (has_image || is_shard || meta::name(deployment) == program)
}

/// Returns whether a Deployment is one of the controllers that apply objects, a shard of one, or the operator.
pub fn is_controller(deployment: &Value) -> bool {
    ["kustomize-controller", "helm-controller", OPERATOR]
        .iter()
        .any(|it| runs(deployment, it))
}

/// Returns the command that stops the running controllers among a member's Deployments. The operator goes first, because it
/// would start the others again.
pub fn stop_command<'a>(deployments: impl IntoIterator<Item = &'a Value>) -> Option<String> {
    let mut groups: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    for it in deployments
        .into_iter()
        .filter(|it| is_controller(it) && is_running(it))
    {
        groups
            .entry((!runs(it, OPERATOR), meta::namespace(it)))
            .or_default()
            .insert(meta::name(it));
    }
    let commands = groups.into_iter().map(|((_, namespace), names)| {
        format!(
            "kubectl -n {namespace} scale deployment {} --replicas=0",
            Vec::from_iter(names).join(" ")
        )
    });
    commands.reduce(|all, next| format!("{all} && {next}"))
}

#[test]
fn finds_running_controllers_in_any_namespace() {
    let all = [
        (
            "flux-system",
            "source-controller",
            "fluxcd/source-controller:v1",
            1,
            1,
        ),
        ("flux-system", "flux-operator-mcp", "x/flux-operator-mcp:v1", 1, 1),
        (
            "kube-system",
            "helm-controller",
            "rancher/helm-controller:v1",
            1,
            1,
        ),
        ("flux-system", "helm-controller", "mirror/a", 0, 0),
        ("flux-system", "helm-controller-shard1", "mirror/a", 0, 1),
        ("flux-system", "kustomize-controller", "mirror/b", 1, 0),
        (
            "gitops",
            "applier",
            "mirror:5000/fluxcd/kustomize-controller@sha256:0",
            1,
            1,
        ),
        ("tools", "main", "x/flux-operator:v1", 1, 1),
    ]
    .map(|(namespace, name, image, desired, running)| {
        serde_json::json!({
            "metadata": {"namespace": namespace, "name": name}, "status": {"replicas": running},
            "spec": {"replicas": desired, "template": {"spec": {"containers": [{"image": image}]}}},
        })
    });
    assert_eq!(stop_command(&all[..4]), None);
    assert_eq!(
        stop_command(&all).unwrap(),
        "kubectl -n tools scale deployment main --replicas=0 && \
         kubectl -n flux-system scale deployment helm-controller-shard1 kustomize-controller --replicas=0 && \
         kubectl -n gitops scale deployment applier --replicas=0"
    );
}
