//! The `ServiceAccount` plugin: gives each pod an account, its token and its image pull secrets.

use builtin_kinds::{field_mut, items_mut, set_field};
use machinery::meta;
use serde_json::{Value, json};

use crate::json::{items, push_to_list, text};
use crate::{EarlyExit, Lookup, LookupResults, Request};

const DEFAULT_ACCOUNT: &str = "default";
const TOKEN_VOLUME_PREFIX: &str = "kube-api-access-";
const TOKEN_MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Container list fields, each with its name in error messages.
type ContainerFields = &'static [(&'static str, &'static str)];
const REGULAR_CONTAINERS: ContainerFields =
    &[("initContainers", "init container"), ("containers", "container")];
const EPHEMERAL_CONTAINERS: ContainerFields = &[("ephemeralContainers", "ephemeral container")];

/// Gives a new pod its account, the volume with its token, and its pull secrets.
pub(super) fn apply_defaults(
    request: &Request<'_>,
    pod: &mut Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    if is_mirror(pod) {
        return check_pod(request, pod, lookups);
    }
    let account = look_up_account(request, pod, lookups)?;
    let Some(spec) = field_mut(pod, "spec") else {
        return Ok(());
    };
    if spec["serviceAccountName"].is_null() || spec["serviceAccountName"] == "" {
        set_field(spec, "serviceAccountName", DEFAULT_ACCOUNT);
        set_field(spec, "serviceAccount", DEFAULT_ACCOUNT);
    }
    let automount = |owner: &Value| owner["automountServiceAccountToken"].as_bool();
    if automount(spec).or(automount(account)).unwrap_or(true) {
        mount_token(spec, lookups)?;
    }
    if items(&spec["imagePullSecrets"]).next().is_none() {
        for secret in items(&account["imagePullSecrets"]) {
            push_to_list(spec, "imagePullSecrets", secret.clone());
        }
    }
    check_pod(request, pod, lookups)
}

/// Refuses a new pod whose ServiceAccount is missing or does not list the Secrets that the pod uses.
pub(super) fn check_pod(
    request: &Request<'_>,
    pod: &Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    let spec = &pod["spec"];
    let violation = if is_mirror(pod) {
        mirror_violation(spec).map(|action| format!("a mirror pod may not {action}"))
    } else if spec["serviceAccountName"].is_null() && spec.is_object() {
        Some(format!(
            "no service account specified for pod {}/{}",
            request.namespace,
            meta::name(pod)
        ))
    } else {
        let account = look_up_account(request, pod, lookups)?;
        let mounted = volume_secrets(spec).chain(env_secrets(spec, REGULAR_CONTAINERS));
        first_unmountable_secret(account, "secrets", mounted)
            .or_else(|| first_unmountable_secret(account, "imagePullSecrets", pull_secrets(spec)))
    };
    violation.map_or(Ok(()), |why| Err(request.forbidden(pod, &why).into()))
}

/// Like [`check_pod`], for ephemeral containers.
pub(super) fn check_ephemeral_containers(
    request: &Request<'_>,
    pod: &Value,
    lookups: &LookupResults,
) -> Result<(), EarlyExit> {
    let secret_uses = env_secrets(&pod["spec"], EPHEMERAL_CONTAINERS);
    let violation = first_unmountable_secret(look_up_account(request, pod, lookups)?, "secrets", secret_uses);
    violation.map_or(Ok(()), |why| Err(request.forbidden(pod, &why).into()))
}

/// Returns a pod's ServiceAccount; null if it is `default` and has not been created yet.
fn look_up_account<'a>(
    request: &Request<'_>,
    pod: &Value,
    lookups: &'a LookupResults,
) -> Result<&'a Value, EarlyExit> {
    let name = Some(text(&pod["spec"]["serviceAccountName"])).filter(|name| !name.is_empty());
    let (namespace, name) = (request.namespace, name.unwrap_or(DEFAULT_ACCOUNT));
    match lookups.object(("v1", "ServiceAccount"), namespace, name)? {
        Some(account) => Ok(account),
        None if name == DEFAULT_ACCOUNT => Ok(&Value::Null),
        None => {
            let why = format!(
                "error looking up service account {namespace}/{name}: serviceaccount {name:?} not found"
            );
            Err(request.forbidden(pod, &why).into())
        }
    }
}

/// Mounts the token in every container that has no mount at the token's path.
fn mount_token(spec: &mut Value, lookups: &LookupResults) -> Result<(), EarlyExit> {
    let mut names = items(&spec["volumes"]).map(|volume| text(&volume["name"]));
    let (name, needs_volume) = match names.find(|name| name.starts_with(TOKEN_VOLUME_PREFIX)) {
        Some(name) => (name.to_owned(), false),
        None => (
            format!(
                "{TOKEN_VOLUME_PREFIX}{}",
                text(lookups.get(Lookup::RandomSuffix)?)
            ),
            true,
        ),
    };
    let mut is_mounted = false;
    for (list, _) in REGULAR_CONTAINERS {
        for container in items_mut(spec, &[list]) {
            if !items(&container["volumeMounts"]).any(|mount| mount["mountPath"] == TOKEN_MOUNT_PATH) {
                let mount = json!({"name": name, "readOnly": true, "mountPath": TOKEN_MOUNT_PATH});
                push_to_list(container, "volumeMounts", mount);
                is_mounted = true;
            }
        }
    }
    if needs_volume && is_mounted {
        let volume = json!({"name": name, "projected": {"defaultMode": 0o644, "sources": [
            {"serviceAccountToken": {"expirationSeconds": 3_607, "path": "token"}},
            {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
            {"downwardAPI": {"items": [
                {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}},
            ]}},
        ]}});
        push_to_list(spec, "volumes", volume);
    }
    Ok(())
}

/// Whether a pod is the mirror of a static pod.
fn is_mirror(pod: &Value) -> bool {
    meta::annotation(pod, "kubernetes.io/config.mirror").is_some()
}

/// Returns which forbidden reference a mirror pod has, if any. A mirror pod may not reference credentials such as
/// Secrets, because that would give its node access to them.
fn mirror_violation(spec: &Value) -> Option<&'static str> {
    const SECRET_FIELDS: [&str; 3] = ["secretName", "secretRef", "nodePublishSecretRef"];
    let has_projected_source = |kind: &str| {
        let mut sources = items(&spec["volumes"]).flat_map(|volume| items(&volume["projected"]["sources"]));
        sources.any(|source| !source[kind].is_null())
    };
    let mut sources = items(&spec["volumes"]).filter_map(Value::as_object).flatten();
    let has_secrets = sources.any(|(_, source)| SECRET_FIELDS.iter().any(|field| !source[field].is_null()))
        || has_projected_source("secret")
        || env_secrets(spec, REGULAR_CONTAINERS)
            .chain(pull_secrets(spec))
            .next()
            .is_some();
    let violations = [
        (
            !text(&spec["serviceAccountName"]).is_empty(),
            "reference service accounts",
        ),
        (has_secrets, "reference secrets"),
        (
            has_projected_source("serviceAccountToken"),
            "use ServiceAccountToken volume projections",
        ),
    ];
    violations
        .into_iter()
        .find_map(|(is_violated, action)| is_violated.then_some(action))
}

/// A description of a Secret reference for error messages, and the Secret's name.
type SecretUse<'a> = (String, &'a str);

fn volume_secrets(spec: &Value) -> impl Iterator<Item = SecretUse<'_>> {
    let names = items(&spec["volumes"]).filter_map(|volume| volume["secret"]["secretName"].as_str());
    names.map(|name| ("volume with secret.secretName".to_owned(), name))
}

fn pull_secrets(spec: &Value) -> impl Iterator<Item = SecretUse<'_>> {
    let secrets = items(&spec["imagePullSecrets"]).enumerate();
    secrets.map(|(index, secret)| (format!("imagePullSecrets[{index}].name"), text(&secret["name"])))
}

fn env_secrets(spec: &Value, lists: ContainerFields) -> impl Iterator<Item = SecretUse<'_>> {
    let containers = lists
        .iter()
        .flat_map(|(list, noun)| items(&spec[*list]).map(move |container| (noun, container)));
    containers.flat_map(|(noun, container)| {
        let env_vars = items(&container["env"]).filter_map(|variable| {
            let secret = variable["valueFrom"]["secretKeyRef"]["name"].as_str()?;
            Some((format!("envVar {}", text(&variable["name"])), secret))
        });
        let env_from = items(&container["envFrom"])
            .filter_map(|source| Some(("envFrom".to_owned(), source["secretRef"]["name"].as_str()?)));
        let name = text(&container["name"]);
        env_vars.chain(env_from).map(move |(reference, secret)| {
            (
                format!("{noun} {name} with {reference} referencing secret.secretName"),
                secret,
            )
        })
    })
}

/// Returns an error message for the first Secret that the pod uses and the ServiceAccount does not list. This check
/// applies only if the ServiceAccount has the `kubernetes.io/enforce-mountable-secrets` annotation set to true.
fn first_unmountable_secret<'a>(
    account: &Value,
    list: &str,
    mut uses: impl Iterator<Item = SecretUse<'a>>,
) -> Option<String> {
    meta::annotation(account, "kubernetes.io/enforce-mountable-secrets")
        .filter(|value| matches!(*value, "1" | "t" | "T" | "true" | "True" | "TRUE"))?;
    let (location, name) =
        uses.find(|(_, name)| !items(&account[list]).any(|listed| listed["name"] == *name))?;
    let (account, noun) = (meta::name(account), list.trim_end_matches('s'));
    Some(format!(
        "{location}=\"{name}\" is not allowed because service account {account} does not reference that {noun}"
    ))
}
