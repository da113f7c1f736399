//! Triggers an update of a Service's Endpoints and EndpointSlices when the Service's topology changes. This is needed
//! because YurtHub filters such an object again only when the object itself changes. An annotation on each object
//! records the topology for which it was last updated.

use edge_api::keys::{APPLIED_TOPOLOGY_ANNOTATION, TOPOLOGY_KEYS_ANNOTATION, UPDATE_TRIGGER_ANNOTATION};
use jiff::Timestamp;
use machinery::reconcile::{Action, Plan};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

/// The topology of a Service, if it has one.
pub fn topology_keys(service: &Value) -> Option<&str> {
    meta::annotation(service, TOPOLOGY_KEYS_ANNOTATION).filter(|keys| !keys.is_empty())
}

/// Keeps the Endpoints fields that [`plan`] reads, with the Service's name as `service`.
pub fn project_endpoints(endpoints: Value) -> Value {
    project(&endpoints, Some(meta::name(&endpoints)))
}

/// Like [`project_endpoints`], for an EndpointSlice. A slice that Kubernetes mirrors from an Endpoints object gets no
/// `service` and is not written, because it inherits the annotations of that object.
pub fn project_slice(slice: Value) -> Value {
    let manager = meta::label(&slice, "endpointslice.kubernetes.io/managed-by");
    let service = meta::label(&slice, "kubernetes.io/service-name");
    project(
        &slice,
        service.filter(|_| manager != Some("endpointslicemirroring-controller.k8s.io")),
    )
}

fn project(object: &Value, service: Option<&str>) -> Value {
    json!({
        "metadata": {"namespace": meta::namespace(object), "name": meta::name(object), "uid": meta::uid(object)},
        "service": service.filter(|_| !meta::is_deleting(object)),
        "applied": meta::annotation(object, APPLIED_TOPOLOGY_ANNOTATION),
    })
}

/// Plans the annotation patch for a projected object whose Service's topology differs from the recorded topology.
pub fn plan(resource: &ApiResource, object: &Value, service: &Value, now: Timestamp) -> Plan {
    let desired = topology_keys(service);
    Plan::from_iter((object["applied"].as_str() != desired).then(|| {
        let annotations = json!({
            APPLIED_TOPOLOGY_ANNOTATION: desired, UPDATE_TRIGGER_ANNOTATION: now.as_second().to_string(),
        });
        Action::patch(
            resource,
            object,
            json!({"metadata": {"annotations": annotations}}),
        )
    }))
}
