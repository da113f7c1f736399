//! The `ServiceAccount` plugin: gives each pod an account, its token and its image pull secrets.

use builtin_kinds::{field_mut, items_mut, set_field};
use machinery::meta;
use serde_json::{Value, json};

use crate::json::{items, push, text};
use crate::{Facts, Lookup, Request, Stop};

const DEFAULT: &str = "default";
const VOLUME_PREFIX: &str = "kube-api-access-";
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Container list fields, each with its name in error messages.
type Containers = &'static [(&'static str, &'static str)];
const REGULAR: Containers = &[("initContainers", "init container"), ("containers", "container")];
const EPHEMERAL: Containers = &[("ephemeralContainers", "ephemeral container")];

/// Gives a new pod its account, the volume with its token, and its pull secrets.
pub(super) fn assign(request: &Request<'_>, pod: &mut Value, facts: &Facts) -> Result<(), Stop> {
    if is_mirror(pod) {
        return check(request, pod, facts);
    }
    let account = look_up_account(request, pod, facts)?;
    let Some(spec) = field_mut(pod, "spec") else {
        return Ok(());
    };
    if spec["serviceAccountName"].is_null() || spec["serviceAccountName"] == "" {
        set_field(spec, "serviceAccountName", DEFAULT);
        set_field(spec, "serviceAccount", DEFAULT);
    }
    let automount = |owner: &Value| owner["automountServiceAccountToken"].as_bool();
    if automount(spec).or(automount(account)).unwrap_or(true) {
        mount_token(spec, facts)?;
    }
    if items(&spec["imagePullSecrets"]).next().is_none() {
        for secret in items(&account["imagePullSecrets"]) {
            push(spec, "imagePullSecrets", secret.clone());
        }
    }
    check(request, pod, facts)
}

/// Refuses a new pod whose ServiceAccount is missing or does not list the Secrets that the pod uses.
pub(super) fn check(request: &Request<'_>, pod: &Value, facts: &Facts) -> Result<(), Stop> {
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
        let account = look_up_account(request, pod, facts)?;
        let mounted = volume_secrets(spec).chain(env_secrets(spec, REGULAR));
        first_unmountable_secret(account, "secrets", mounted)
            .or_else(|| first_unmountable_secret(account, "imagePullSecrets", pull_secrets(spec)))
    };
    violation.map_or(Ok(()), |why| Err(request.forbidden(pod, &why).into()))
}

/// Like [`check`], for ephemeral containers.
pub(super) fn check_ephemeral(request: &Request<'_>, pod: &Value, facts: &Facts) -> Result<(), Stop> {
    let used = env_secrets(&pod["spec"], EPHEMERAL);
    let violation = first_unmountable_secret(look_up_account(request, pod, facts)?, "secrets", used);
    violation.map_or(Ok(()), |why| Err(request.forbidden(pod, &why).into()))
}

/// Returns a pod's ServiceAccount; null if it is `default` and has not been created yet.
fn look_up_account<'a>(request: &Request<'_>, pod: &Value, facts: &'a Facts) -> Result<&'a Value, Stop> {
    let name = Some(text(&pod["spec"]["serviceAccountName"])).filter(|name| !name.is_empty());
    let (namespace, name) = (request.namespace, name.unwrap_or(DEFAULT));
    match facts.object(("v1", "ServiceAccount"), namespace, name)? {
        Some(account) => Ok(account),
        None if name == DEFAULT => Ok(&Value::Null),
        None => {
            let why = format!(
                "error looking up service account {namespace}/{name}: serviceaccount {name:?} not found"
            );
            Err(request.forbidden(pod, &why).into())
        }
    }
}

/// Mounts the token in every container that has no mount at the token's path.
fn mount_token(spec: &mut Value, facts: &Facts) -> Result<(), Stop> {
    let mut names = items(&spec["volumes"]).map(|volume| text(&volume["name"]));
    let (name, is_new) = match names.find(|name| name.starts_with(VOLUME_PREFIX)) {
        Some(name) => (name.to_owned(), false),
        None => (
            format!("{VOLUME_PREFIX}{}", text(facts.get(Lookup::Suffix)?)),
            true,
        ),
    };
    let mut is_used = false;
    for (list, _) in REGULAR {
        for container in items_mut(spec, &[list]) {
            if !items(&container["volumeMounts"]).any(|mount| mount["mountPath"] == MOUNT_PATH) {
                let mount = json!({"name": name, "readOnly": true, "mountPath": MOUNT_PATH});
                push(container, "volumeMounts", mount);
                is_used = true;
            }
        }
    }
    if is_new && is_used {
        let volume = json!({"name": name, "projected": {"defaultMode": 0o644, "sources": [
            {"serviceAccountToken": {"expirationSeconds": 3_607, "path": "token"}},
            {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
            {"downwardAPI": {"items": [
                {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}},
            ]}},
        ]}});
        push(spec, "volumes", volume);
    }
    Ok(())
}

/// Whether a pod is the mirror of a static pod.
fn is_mirror(pod: &Value) -> bool {
    meta::annotation(pod, "kubernetes.io/config.mirror").is_some()
}

/// Returns a forbidden reference in a mirror pod, which would give its node access to credentials.
fn mirror_violation(spec: &Value) -> Option<&'static str> {
    const SECRET_FIELDS: [&str; 3] = ["secretName", "secretRef", "nodePublishSecretRef"];
    let projects = |kind: &str| {
        let mut sources = items(&spec["volumes"]).flat_map(|volume| items(&volume["projected"]["sources"]));
        sources.any(|source| !source[kind].is_null())
    };
    let mut sources = items(&spec["volumes"]).filter_map(Value::as_object).flatten();
    let has_secrets = sources.any(|(_, source)| SECRET_FIELDS.iter().any(|field| !source[field].is_null()))
        || projects("secret")
        || env_secrets(spec, REGULAR)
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
            projects("serviceAccountToken"),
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

fn env_secrets(spec: &Value, lists: Containers) -> impl Iterator<Item = SecretUse<'_>> {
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

/// Returns the first Secret reference that the ServiceAccount does not list, if it enforces mountable secrets.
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
