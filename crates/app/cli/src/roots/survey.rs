//! What the dry run of a root finds in its clusters besides the objects: the old tool's state, and the agents' permissions.

use std::collections::{BTreeMap, BTreeSet};

use adoption::flux::live::{Comparison, missing_flags};
use adoption::{Findings, Tree};
use application::plan::Plan;
use fleet_api::feed::Feed;
use fleet_api::roots::IF_SERVED;
use fleet_api::sources::{Source, SourceFormat};
use fleet_client::resolve::{ApiDiscovery, for_object};
use fleet_client::{Hub, sanitize};
use gitops::roots::Applications;
use gitops::takeover::member::{self, Member};
use machinery::meta;
use serde_json::{Value, json};

use crate::Error;

const MAX_NAMED_CLUSTERS: usize = 5;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Note {
    Warning(String),
    Problem(String),
}

pub(super) fn name_clusters(names: &[&str]) -> String {
    match names.split_at_checked(MAX_NAMED_CLUSTERS) {
        Some((named, rest @ [_, ..])) => format!("{} and {} more", named.join(", "), rest.len()),
        Some(_) | None => names.join(", "),
    }
}

/// Prints the warnings, and returns the problems. Each is reported once, with its clusters.
pub(crate) async fn run(hub: &Hub, root: &Value, all: &Applications, plan: &Plan) -> Result<Findings, Error> {
    let (clusters, kinds) = (
        application::source::list_clusters(hub, root).await?,
        hub.discover().await?,
    );
    // Only an administrator reaches a member as its deployer, and a Team has its own account there.
    let is_deployer = !hub.has_limited_role().await
        && fleet_client::teams::tenancy(&hub.client)
            .await?
            .owner(meta::namespace(root))
            .team()
            .is_none();
    let tool = Source::view(root)
        .spec()
        .format()
        .known()
        .unwrap_or(SourceFormat::Flux);
    let title = tool.title();
    if all.expansion.instances.contains_key("") {
        hub.warn("a cluster cannot see whether an Argo CD elsewhere has stopped; stop its application and ApplicationSet controllers before the takeover");
    }
    let results = member::each(hub, &clusters, async |member| {
        let (tree, controllers) = (member.tree(root, all)?, member.controllers(tool).await?);
        let surprises = match tool {
            SourceFormat::Flux => member
                .definitions()
                .await
                .map(|it| Comparison::new(tree, &it).surprises().collect()),
            SourceFormat::Argocd => {
                gitops::takeover::argocd::surprises(&member, root, &controllers, all).await
            }
        };
        let mut warnings = surprises
            .unwrap_or_else(|it| vec![format!("{title}'s definitions are not compared with Git: {it}")]);
        warnings.extend(tool.stop_command(&controllers).map(|it| {
            format!("{title} is running; before the takeover, stop it in each of these clusters with `{it}`")
        }));
        let flags = Some(missing_flags(root, tree, &controllers).join(" ")).filter(|it| !it.is_empty());
        let mut problems = Vec::from_iter(
            flags.map(|it| format!("Flux confines its tenants, and the root would not; add {it}")),
        );
        if is_deployer {
            problems.extend(missing_permissions(&member, tree, plan, &kinds).await?);
        }
        Ok(Vec::from_iter(
            warnings
                .into_iter()
                .map(Note::Warning)
                .chain(problems.into_iter().map(Note::Problem)),
        ))
    });
    let (mut findings, mut problems) = (BTreeMap::<_, Vec<_>>::new(), Findings::default());
    for (result, cluster) in results.await.into_iter().zip(&clusters) {
        for finding in result.unwrap_or_else(|it| {
            vec![Note::Warning(format!(
                "{title} and the agent's permissions are not checked: {it}"
            ))]
        }) {
            findings.entry(finding).or_default().push(meta::name(cluster));
        }
    }
    for (finding, names) in findings {
        let names = name_clusters(&names);
        match finding {
            Note::Warning(it) => hub.warn(&sanitize(&format!("in {names}: {it}"))),
            Note::Problem(it) => problems.add(format!("in {names}: {it}")),
        }
    }
    Ok(problems)
}

/// The plan also has the objects of charts. `kinds` guesses the resources whose CRDs are yet to be installed.
async fn missing_permissions(
    member: &Member,
    tree: &Tree,
    plan: &Plan,
    kinds: &ApiDiscovery,
) -> Result<Option<String>, String> {
    if member
        .may(json!({"verb": "*", "group": "*", "resource": "*"}))
        .await?
    {
        return Ok(None);
    }
    let (mut needed, mut missing) = (BTreeSet::new(), BTreeSet::new());
    for (name, application) in tree {
        if let Some((namespace, name)) = application
            .content
            .terms
            .service_account
            .as_ref()
            .and_then(|it| it.split_once('/'))
        {
            needed.insert((
                "impersonate",
                String::new(),
                "serviceaccounts".to_owned(),
                namespace,
                name,
            ));
            continue;
        }
        let changes = plan
            .subscriptions
            .iter()
            .filter(|it| it.name == *name)
            .flat_map(|it| &it.clusters);
        let added = changes
            .filter(|it| it.cluster.namespace == meta::namespace(&member.cluster))
            .flat_map(|it| &it.added);
        let manifests = application
            .content
            .parts
            .iter()
            .flat_map(|it| &it.objects)
            .map(|it| &**it);
        for object in manifests
            .chain(added.map(|it| &**it))
            .filter(|it| !Feed::from_object(it).is_chart())
        {
            let (gvk, namespace) = (meta::gvk(object), meta::namespace(object));
            let served = member
                .resources
                .iter()
                .find(|it| it.group == gvk.group && it.kind == gvk.kind)
                .cloned();
            let guess = || {
                for_object(kinds, object, !namespace.is_empty())
                    .ok()
                    .filter(|_| meta::annotation(object, IF_SERVED).is_none())
            };
            if let Some(resource) = served.or_else(guess) {
                let plural = resource.plural.split('.').next().unwrap_or_default();
                needed.extend(
                    ["create", "patch", "delete"]
                        .map(|verb| (verb, gvk.group.clone(), plural.to_owned(), namespace, "")),
                );
            }
        }
    }
    let mut needs_all = false;
    for (verb, group, resource, namespace, name) in needed {
        if !member.may(json!({"verb": verb, "group": group, "resource": resource, "namespace": namespace, "name": name})).await? {
            // Writing a role needs all that it grants.
            needs_all |= !name.is_empty() || group == fleet_api::kubernetes::ROLES.group;
            missing.insert(match name {
                "" => format!("{group}/{resource}").trim_start_matches('/').to_owned(),
                name => format!("impersonating {namespace}/{name}"),
            });
        }
    }
    let missing = Vec::from_iter(missing);
    let flags = if needs_all {
        "--allow-all".to_owned()
    } else {
        format!("--allow {}", missing.join(" --allow "))
    };
    Ok((!missing.is_empty()).then(|| format!(
        "the agent lacks permissions for {}; apply `tombolo join --print-rights {flags}` there, with the cluster's earlier flags", missing.join(", ")
    )))
}
