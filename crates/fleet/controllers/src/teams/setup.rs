//! The Description that creates a Team's ServiceAccount, namespaces and RoleBindings in a member. Pure.

use fleet_api::kubernetes::{NAMESPACES, SERVICE_ACCOUNTS};
use fleet_api::teams::{self, Bounds};
use fleet_api::{annotations, apps, finalizers, secret};
use machinery::meta;
use serde_json::{Value, json};

use super::rbac::{PREFIX, binding, identity, object, subject};

/// Returns the Description without its namespace. It is the same for all of the Team's clusters.
pub(super) fn description(team: &Value, bounds: &Bounds) -> Value {
    let raw = objects(teams::Team::view(team).spec(), bounds)
        .into_iter()
        .map(|it| secret::encode(it.to_string()));
    json!({
        "apiVersion": apps::DESCRIPTIONS.api_version(),
        "kind": apps::DESCRIPTIONS.kind,
        "metadata": {
            "name": format!("{PREFIX}-{}-setup", bounds.team),
            "labels": {teams::SETUP_LABEL: bounds.team},
            "finalizers": [finalizers::APP],
        },
        "spec": {"deployer": "Generic", "raw": Vec::from_iter(raw)},
    })
}

fn objects(spec: teams::TeamSpecView<'_>, bounds: &Bounds) -> Vec<Value> {
    let team = bounds.team.as_str();
    let role = spec.member_role().unwrap_or("edit");
    let level = spec.pod_security().unwrap_or("baseline");
    let [mut members, viewers] = [spec.members(), spec.viewers()].map(|people| {
        let people = people.iter().map(identity);
        Vec::from_iter(people.map(|(kind, name)| subject(kind, &format!("{}{name}", teams::IDENTITY_PREFIX))))
    });
    // The ServiceAccount is in none of the Team's namespaces, whose next owner could otherwise get its tokens.
    members.push(json!({"kind": "ServiceAccount", "namespace": teams::ACCOUNTS_NAMESPACE, "name": team}));
    let mut objects = vec![object(
        &SERVICE_ACCOUNTS,
        team,
        teams::ACCOUNTS_NAMESPACE,
        team,
        json!({}),
    )];
    for name in &bounds.namespaces {
        let mut namespace = object(&NAMESPACES, team, "", name, json!({}));
        for mode in ["enforce", "warn"] {
            meta::set_label(
                &mut namespace,
                &format!("pod-security.kubernetes.io/{mode}"),
                level,
            );
        }
        meta::set_annotation(
            &mut namespace,
            teams::DEFAULT_POD_SECURITY,
            &spec.pod_security().is_none().to_string(),
        );
        let cleanup = binding(
            team,
            name,
            "-cleanup",
            role,
            &[subject("Group", &teams::cleanup_group(name))],
        );
        for mut kept in [namespace, cleanup] {
            meta::set_annotation(&mut kept, annotations::KEEP, "true");
            objects.push(kept);
        }
        // With the role in its name, the old binding is revoked even if the member refuses the new one.
        objects.push(binding(team, name, &format!("-members:{role}"), role, &members));
        objects.push(binding(team, name, "-viewers", "view", &viewers));
    }
    objects
}
