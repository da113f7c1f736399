//! Ingresses and IngressClasses.

use serde_json::json;

use crate::formats::{
    dns_label, dns_subdomain, dns1035_label, domain_prefixed_path, path_segment, problem_unless,
    wildcard_subdomain,
};
use crate::paths::{self, Literal::Text};
use crate::{Field, Generation, Strategy, ip};

/// The deprecated predecessor of `ingressClassName`.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

pub(crate) static INGRESS: Strategy = Strategy {
    validate: Some(validate),
    validate_status: Some(|ingress| {
        ingress
            .at("status.loadBalancer.ingress")
            .each(ip::validate_load_balancer_ingress);
    }),
    warn: Some(|ingress| {
        let is_annotated = ingress.at("metadata.annotations").key(CLASS_ANNOTATION).is_set();
        if is_annotated && !ingress.is_update() && !ingress.has("spec.ingressClassName") {
            ingress.warn(format_args!(
                "annotation \"{CLASS_ANNOTATION}\" is deprecated, please use 'spec.ingressClassName' instead"
            ));
        }
    }),
    warn_status: Some(ip::warn_load_balancer),
    generation: Generation::Spec,
    ..Strategy::PLAIN
};

pub(crate) static INGRESS_CLASS: Strategy = Strategy {
    default: Some(|class| paths::apply_defaults(class, &[("spec.parameters.scope", Text("Cluster"))])),
    validate: Some(|class| {
        class
            .at("spec.controller")
            .max_length(250)
            .required()
            .is(domain_prefixed_path);
        class
            .at("spec.parameters")
            .then(validate_reference)
            .then(validate_scope);
    }),
    validate_update: Some(|class| {
        class.at("spec.controller").immutable();
    }),
    generation: Generation::Spec,
    ..Strategy::PLAIN
};

fn validate(ingress: Field) {
    let spec = ingress.at("spec");
    spec.with_value(&spec.value["rules"]).must(
        spec.count_set_fields(&["defaultBackend", "rules"]) > 0,
        "either `defaultBackend` or `rules` must be specified",
    );
    spec.at("defaultBackend").then(validate_backend);
    spec.at("rules").each(|rule| {
        rule.at("host").is(ip::not_an_ip_problems).then(validate_host);
        if rule.has("http") {
            rule.at("http.paths").required().each(validate_http_path);
        }
    });
    spec.at("tls").each(|tls| {
        tls.at("hosts").each(validate_host);
        tls.at("secretName").is(dns_subdomain);
    });
    let class = spec.at("ingressClassName").is(dns_subdomain);
    let annotations = ingress.at("metadata.annotations").reported_as("annotations");
    let class_annotation = annotations.key(CLASS_ANNOTATION).reported_as(CLASS_ANNOTATION);
    if !ingress.is_update() && class.is_set() && class_annotation.is_set() {
        class_annotation.must(
            class_annotation.value == class.value,
            "must match `ingressClassName` when both are specified",
        );
    }
}

fn validate_host(host: Field) {
    host.is(if host.text().contains('*') {
        wildcard_subdomain
    } else {
        dns_subdomain
    });
}

fn validate_http_path(route: Field) {
    let (path_type, path) = (route.at("pathType"), route.at("path"));
    match path_type.value.as_str() {
        None => return path_type.report_required("pathType must be specified"),
        Some("Exact" | "Prefix") => {
            path.or_empty()
                .is(absolute_path_problems)
                .is(normalized_path_problems);
        }
        Some("ImplementationSpecific") => {
            path.is(absolute_path_problems);
        }
        Some(_) => path_type.unsupported(&["Exact", "ImplementationSpecific", "Prefix"]),
    }
    validate_backend(route.at("backend"));
}

fn absolute_path_problems(path: &str) -> Vec<String> {
    problem_unless(path.starts_with('/'), "must be an absolute path")
}

fn normalized_path_problems(path: &str) -> Vec<String> {
    let parts = ["//", "/./", "/../", "%2f", "%2F"]
        .into_iter()
        .filter(|part| path.contains(part));
    let bad_suffixes = ["/..", "/."].into_iter().filter(|end| path.ends_with(end));
    parts
        .map(|part| format!("must not contain '{part}'"))
        .chain(bad_suffixes.map(|end| format!("cannot end with '{end}'")))
        .collect()
}

fn validate_backend(backend: Field) {
    let reject = |why| backend.with_value(&json!("")).invalid(why);
    match (backend.get("service"), backend.get("resource")) {
        (None, None) => reject("resource or service backend is required"),
        (Some(_), Some(_)) => reject("cannot set both resource and service backends"),
        (None, Some(resource)) => validate_reference(resource),
        (Some(service), None) => {
            service.at("name").required().is(dns1035_label);
            match (service.get("port.name"), service.get("port.number")) {
                (None, None) => backend.report_required("port name or number is required"),
                (Some(_), Some(_)) => reject("cannot set both port name & port number"),
                (Some(port), None) | (None, Some(port)) => {
                    port.validate_port();
                }
            }
        }
    }
}

fn validate_reference(reference: Field) {
    reference.at("apiGroup").is(dns_subdomain);
    reference.at("kind").required().is(path_segment);
    reference.at("name").required().is(path_segment);
}

fn validate_scope(parameters: Field) {
    let (scope, namespace) = (parameters.at("scope"), parameters.at("namespace"));
    match (scope.one_of(&["Cluster", "Namespace"]).text(), namespace.is_set()) {
        ("Cluster", true) => namespace.forbidden("`parameters.scope` is set to 'Cluster'"),
        ("Namespace", false) => namespace.report_required("`parameters.scope` is set to 'Namespace'"),
        ("Namespace", true) => {
            namespace.is(dns_label);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::rejections;

    #[test]
    fn paths_are_validated_by_path_type() {
        for (kind, path, rejected) in [
            ("Prefix", "/a/.b/c..", ""),
            ("Prefix", "a", "Invalid path"),
            ("Exact", "/a%2Fb", "Invalid path"),
            ("Exact", "/a//..", "Invalid path, Invalid path"),
            ("ImplementationSpecific", "/a//..", ""),
            ("ImplementationSpecific", "a", "Invalid path"),
            ("Regex", "a", "NotSupported pathType"),
        ] {
            let item =
                json!({"pathType": kind, "path": path, "backend": {"resource": {"kind": "K", "name": "n"}}});
            assert_eq!(rejections(validate_http_path, &item, None), rejected, "{item}");
        }
    }

    #[test]
    fn a_backend_has_exactly_one_port() {
        for (port, rejected) in [
            (json!({"number": 80}), ""),
            (json!({}), "Required spec.defaultBackend"),
            (json!({"name": "a", "number": 80}), "Invalid spec.defaultBackend"),
            (
                json!({"number": 70_000}),
                "Invalid spec.defaultBackend.service.port.number",
            ),
        ] {
            let ingress = json!({"spec": {"defaultBackend": {"service": {"name": "s", "port": port}}}});
            assert_eq!(rejections(validate, &ingress, None), rejected, "{ingress}");
        }
    }
}
