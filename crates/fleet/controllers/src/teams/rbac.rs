//! The RBAC objects of a Team on the hub. Pure.

use fleet_api::clusters::ManagedCluster;
use fleet_api::install::people::{PROXY_VERBS, TEAM_MEMBER, TEAM_SEARCH, TEAM_VIEWER};
use fleet_api::kubernetes::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS};
use fleet_api::proxies;
use fleet_api::teams::{self, Bounds};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

/// The prefix of the names of a Team's generated objects.
pub(super) const PREFIX: &str = "tombolo-team";
const GROUP: &str = "rbac.authorization.k8s.io";

pub(super) fn objects(team: &Value, bounds: &Bounds, clusters: &[&Value]) -> Vec<Value> {
    let name = bounds.team.as_str();
    let spec = teams::Team::view(team).spec();
    let [mut members, viewers] =
        [spec.members(), spec.viewers()].map(|people| Vec::from_iter(people.iter().map(normalized)));
    if !bounds.namespaces.is_empty() {
        members.push(subject("User", &fleet_api::sources::account_user(Some(bounds))));
    }
    let rule = |group: &str, resource: &str, names: &[&str], verbs: &[&str]| json!({"apiGroups": [group], "resources": [resource], "resourceNames": names, "verbs": verbs});
    let mut rules = vec![
        rule(
            &teams::TEAMS.group,
            &teams::TEAMS.plural,
            &[name],
            &["get", "list", "watch"],
        ),
        rule(proxies::GROUP, teams::VIEW, &[name], &["get"]),
    ];
    let ids = Vec::from_iter(
        clusters
            .iter()
            .map(|it| ManagedCluster::view(it).spec().cluster_id()),
    );
    if !ids.is_empty() {
        rules.push(rule(proxies::GROUP, teams::AS_CALLER, &ids, PROXY_VERBS));
    }
    let (role, everyone) = (format!("{PREFIX}:{name}"), [&members[..], &viewers].concat());
    let mut objects = vec![object(&CLUSTER_ROLES, name, "", &role, json!({"rules": rules}))];
    let mut bind = |namespace: &str, suffix: &str, role: &str, subjects: &[Value]| {
        objects.extend(
            (!subjects.is_empty())
                .then(|| binding(name, namespace, &format!(":{name}{suffix}"), role, subjects)),
        );
    };
    bind("", "", &role, &everyone);
    bind("", ":search", TEAM_SEARCH, &everyone);
    for namespace in &bounds.namespaces {
        bind(namespace, ":members", TEAM_MEMBER, &members);
        bind(namespace, ":viewers", TEAM_VIEWER, &viewers);
    }
    objects
}

/// Completes `fields` to an object with a Team's label.
pub(super) fn object(
    resource: &ApiResource,
    team: &str,
    namespace: &str,
    name: &str,
    mut fields: Value,
) -> Value {
    fields["apiVersion"] = json!(resource.api_version());
    fields["kind"] = json!(resource.kind);
    fields["metadata"] = json!({"name": name, "labels": {teams::LABEL: team}});
    if resource.namespaced {
        meta::set_text(&mut fields, "namespace", namespace);
    }
    fields
}

/// Binds a ClusterRole in a namespace, or cluster-wide if that is empty.
pub(super) fn binding(team: &str, namespace: &str, suffix: &str, role: &str, subjects: &[Value]) -> Value {
    let resource = if namespace.is_empty() {
        CLUSTER_ROLE_BINDINGS
    } else {
        ROLE_BINDINGS
    };
    let mut fields = json!({"roleRef": {"apiGroup": GROUP, "kind": "ClusterRole", "name": role}});
    if !subjects.is_empty() {
        fields["subjects"] = json!(subjects);
    }
    object(&resource, team, namespace, &format!("{PREFIX}{suffix}"), fields)
}

pub(super) fn subject(kind: &str, name: &str) -> Value {
    json!({"apiGroup": GROUP, "kind": kind, "name": name})
}

/// Returns a subject as `User` or `Group`, with the name that it authenticates as.
pub(super) fn identity(subject: fleet_api::teams::SubjectView<'_>) -> (&str, String) {
    let name = subject.name();
    match subject.kind() {
        "ServiceAccount" => (
            "User",
            format!(
                "system:serviceaccount:{}:{name}",
                subject.namespace().unwrap_or_default()
            ),
        ),
        kind => (kind, name.to_owned()),
    }
}

/// A ServiceAccount is bound by its user name, so that a malformed one cannot invalidate the whole binding.
fn normalized(listed: fleet_api::teams::SubjectView<'_>) -> Value {
    let (kind, name) = identity(listed);
    subject(kind, &name)
}
