//! Argo CD in a member: its controllers, and its marks on objects.

use machinery::json::{items, strings};
use machinery::meta;
use serde_json::Value;

pub const GROUP: &str = "argoproj.io";
/// The annotation `APPLICATION:GROUP/KIND:NAMESPACE/NAME`.
pub const TRACKING_ID: &str = "argocd.argoproj.io/tracking-id";
/// The labels with the application's name that tracking uses by default: that of Argo CD's manifests, and that of its chart.
pub const TRACKING_LABELS: [&str; 2] = ["app.kubernetes.io/instance", "argocd.argoproj.io/instance"];
pub const HOOK: &str = "argocd.argoproj.io/hook";
pub const FIELD_MANAGER: &str = "argocd-controller";
/// On a ManagedCluster: the URL by which Applications name it.
pub const SERVER: &str = "apps.tombolo.io/server";
/// On a ManagedCluster: the comma-separated annotations that ApplicationSets see.
pub const PROTECTED: &str = "apps.tombolo.io/protected-annotations";

/// Returns the annotations of a ManagedCluster that its member cannot write.
pub fn protected_annotations(cluster: &Value) -> impl Iterator<Item = &str> {
    meta::annotation(cluster, PROTECTED)
        .unwrap_or_default()
        .split(',')
        .map(str::trim)
        .chain([SERVER, PROTECTED])
}

/// Returns the application in an object's [`TRACKING_ID`].
pub fn application_of(object: &Value) -> Option<&str> {
    meta::annotation(object, TRACKING_ID)?.split(':').next()
}

/// Returns whether a workload runs the application or ApplicationSet controller.
pub fn is_controller(workload: &Value) -> bool {
    let containers = items(&workload["spec"]["template"]["spec"]["containers"]);
    let mut words = containers.flat_map(|it| strings(&it["command"]).chain(strings(&it["args"])));
    words.any(|word| {
        [
            "argocd-application-controller",
            "argocd-applicationset-controller",
        ]
        .iter()
        .any(|it| word.rsplit('/').next() == Some(it))
    })
}

/// Returns the command that scales these workloads.
pub fn scale_command<'a>(workloads: impl IntoIterator<Item = &'a Value>, replicas: u8) -> Option<String> {
    let command = |it| {
        format!(
            "kubectl -n {} scale {} {} --replicas={replicas}",
            meta::namespace(it),
            meta::kind(it).to_lowercase(),
            meta::name(it)
        )
    };
    workloads
        .into_iter()
        .map(command)
        .reduce(|all, next| format!("{all} && {next}"))
}
