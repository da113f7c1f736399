//! The flags for the pods that `install` and `join` print.

use clap::Args;
use machinery::names::{is_dns1123_subdomain, validate_label_key, validate_label_value};
use machinery::quantity::Quantity;
use serde_json::{Value, json};

#[derive(Debug, Args)]
#[group(requires = "image")]
pub(crate) struct WorkloadArgs {
    /// The replicas of each Deployment, spread over nodes and with a PodDisruptionBudget. Search on SQLite has one
    /// [default: 1, or what the Deployment was scaled to].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) replicas: Option<u16>,
    /// The resource requests of each Deployment's pods, such as `cpu=200m,memory=256Mi`.
    #[arg(long, value_name = "NAME=QUANTITY", value_delimiter = ',', value_parser = resource)]
    requests: Vec<String>,
    /// The resource limits of each Deployment's pods.
    #[arg(long, value_name = "NAME=QUANTITY", value_delimiter = ',', value_parser = resource)]
    limits: Vec<String>,
    /// A label of the nodes that the Deployments may run on; may be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = super::status::label)]
    node_selector: Vec<String>,
    /// A taint that the Deployments tolerate; may be repeated.
    #[arg(long, value_name = "KEY[=VALUE][:EFFECT]", value_parser = toleration)]
    toleration: Vec<Value>,
    /// A Secret for pulling the image, in each workload's namespace; may be repeated.
    #[arg(long, value_name = "NAME", value_parser = pull_secret)]
    image_pull_secret: Vec<Value>,
    /// Do not keep the pods off edge nodes. GKE Autopilot refuses that node affinity.
    #[arg(long)]
    no_node_affinity: bool,
    /// A TLS Secret, in each workload's namespace, whose certificate the roles of the fleet and search serve.
    #[arg(long, value_name = "NAME", value_parser = |it: &str| pull_secret(it).map(|_| it.to_owned()))]
    tls_secret: Option<String>,
}

pub(super) fn quantity(text: &str) -> Result<String, String> {
    match Quantity::from_json(&json!(text)) {
        Ok(_) if !text.starts_with('-') => Ok(text.to_owned()),
        Ok(_) | Err(_) => Err(format!("{text:?} is not a quantity such as 200m or 10Gi")),
    }
}

fn resource(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some(("cpu" | "memory" | "ephemeral-storage", amount)) => quantity(amount).map(|_| text.to_owned()),
        _ => Err("expected cpu=, memory= or ephemeral-storage= and a quantity".to_owned()),
    }
}

pub(crate) fn pull_secret(name: &str) -> Result<Value, String> {
    is_dns1123_subdomain(name)
        .map(|()| json!({"name": name}))
        .map_err(|it| it.to_string())
}

pub(crate) fn toleration(text: &str) -> Result<Value, String> {
    let (taint, effect) = text.split_once(':').unwrap_or((text, ""));
    let (key, value) = taint.split_once('=').unwrap_or((taint, ""));
    validate_label_key(key).map_err(|problem| format!("invalid key {key:?}: {problem}"))?;
    validate_label_value(value).map_err(|problem| format!("invalid value {value:?}: {problem}"))?;
    if !["", "NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect) {
        return Err(format!(
            "the effect {effect:?} is not NoSchedule, PreferNoSchedule or NoExecute"
        ));
    }
    let fields = [
        ("key", key),
        ("value", value),
        ("effect", effect),
        ("operator", if key == taint { "Exists" } else { "" }),
    ];
    Ok(fields.into_iter().filter(|it| !it.1.is_empty()).collect())
}

impl From<&WorkloadArgs> for manifests::Workloads {
    fn from(args: &WorkloadArgs) -> Self {
        let map = |pairs: &[String]| {
            (!pairs.is_empty()).then(|| Value::from_iter(pairs.iter().filter_map(|it| it.split_once('='))))
        };
        let mut resources = Value::Null;
        for (field, pairs) in [("requests", &args.requests), ("limits", &args.limits)] {
            if let Some(amounts) = map(pairs) {
                resources[field] = amounts;
            }
        }
        Self {
            replicas: json!(args.replicas),
            resources,
            node_selector: json!(map(&args.node_selector)),
            tolerations: args.toleration.clone(),
            pull_secrets: args.image_pull_secret.clone(),
            omits_node_affinity: args.no_node_affinity,
            tls_secret: args.tls_secret.clone(),
        }
    }
}
