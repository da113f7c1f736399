//! What the dry run of a root finds in its clusters besides the objects: the old tool's state, the values of releases, and the agents' permissions.

use std::collections::BTreeSet;

use adoption::flux::live::{Comparison, missing_flags};
use adoption::{Describe as _, Finding, Findings, Tree};
use application::plan::Plan;
use fleet_api::feed::Feed;
use fleet_api::helm_values::layers::Layered;
use fleet_api::kubernetes::{CONFIG_MAPS, SECRETS};
use fleet_api::releases::VALUES;
use fleet_api::roots::IF_SERVED;
use fleet_api::sources::{Source, SourceFormat};
use fleet_client::Hub;
use fleet_client::resolve::{ApiDiscovery, for_object};
use gitops::roots::Applications;
use gitops::takeover::member::{self, Member};
use machinery::meta;
use serde_json::{Value, json};

use crate::Error;

const MAX_NAMED_CLUSTERS: usize = 5;

/// What a dry run has found.
#[derive(Default)]
pub(crate) struct Found {
    /// The most important first.
    pub(crate) warnings: Findings,
    pub(crate) errors: Findings,
}

pub(crate) fn name_clusters(names: &[&str]) -> String {
    match names.split_at_checked(MAX_NAMED_CLUSTERS) {
        Some((named, rest @ [_, ..])) => format!("{} and {} more", named.join(", "), rest.len()),
        Some(_) | None => names.join(", "),
    }
}

/// Returns each finding once, with the names of its clusters.
fn merge<'a>(all: impl Iterator<Item = (&'a str, &'a Findings)>) -> Findings {
    let mut merged = Vec::<(&Finding, Vec<&str>)>::new();
    for (cluster, finding) in all.flat_map(|(cluster, all)| all.iter().map(move |it| (cluster, it))) {
        match merged.iter_mut().find(|it| it.0 == finding) {
            Some((_, clusters)) => clusters.push(cluster),
            None => merged.push((finding, vec![cluster])),
        }
    }
    merged
        .into_iter()
        .map(|(it, clusters)| it.clone().within(format!("in {}", name_clusters(&clusters))))
        .collect()
}

pub(crate) async fn run(hub: &Hub, root: &Value, all: &Applications, plan: &Plan) -> Result<Found, Error> {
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

    let results = member::each(hub, &clusters, async |member| {
        let (tree, controllers) = (member.tree(root, all)?, member.controllers(tool).await?);
        let surprises = match tool {
            SourceFormat::Flux => member
                .definitions()
                .await
                .map(|it| Comparison::new(tree, &it).surprises()),
            SourceFormat::Argocd => {
                gitops::takeover::argocd::surprises(&member, root, &controllers, all).await
            }
        };
        let mut found = Found::default();
        if let Some(command) = tool.stop_command(&controllers) {
            let remedy = format!("before the takeover, stop it in each of these clusters with `{command}`");
            found.warnings.add(format!("{title} is running").remedy(remedy));
        }
        found
            .warnings
            .add(surprises.unwrap_or_else(|it| {
                format!("{title}'s definitions are not compared with Git: {it}").into()
            }));
        let values = missing_values(&member, tree).await;
        found
            .warnings
            .add(values.unwrap_or_else(|it| format!("the values of releases are not checked: {it}").into()));
        let flags = missing_flags(root, tree, &controllers).join(" ");
        if !flags.is_empty() {
            found
                .errors
                .add("Flux confines its tenants, and the root would not".remedy(format!("add {flags}")));
        }
        if is_deployer {
            found.errors.add(Findings::from_iter(
                missing_permissions(&member, tree, plan, &kinds).await?,
            ));
        }
        Ok(found)
    });
    let unchecked = |it| Found {
        warnings: format!("{title} and the agent's permissions are not checked: {it}").into(),
        ..Found::default()
    };
    let results = Vec::from_iter(results.await.into_iter().map(|it| it.unwrap_or_else(unchecked)));
    let named = || clusters.iter().map(|it| meta::name(it)).zip(&results);
    let mut warnings = Findings::default();
    if all.expansion.instances.contains_key("") {
        let remedy = "stop its application and ApplicationSet controllers before the takeover";
        warnings.add("a cluster cannot see whether an Argo CD elsewhere has stopped".remedy(remedy));
    }
    warnings.add(merge(named().map(|it| (it.0, &it.1.warnings))));
    Ok(Found {
        warnings,
        errors: merge(named().map(|it| (it.0, &it.1.errors))),
    })
}

/// Names the Secrets and ConfigMaps that releases would read in a cluster, and that it lacks.
async fn missing_values(member: &Member, tree: &Tree) -> Result<Findings, String> {
    let releases = tree.values().flat_map(|it| it.content.parts.iter().skip(1));
    let values = releases.filter_map(|it| Layered::split(&it.objects.first()?[VALUES]).ok());
    let required = values
        .flat_map(|it| it.layers)
        .filter(|it| it.value.is_none() && !it.optional && !it.name.is_empty());
    let mut missing = Vec::new();
    for (is_secret, namespace, name) in
        BTreeSet::from_iter(required.map(|it| (it.is_secret(), it.namespace.unwrap_or_default(), it.name)))
    {
        let resource = if is_secret { SECRETS } else { CONFIG_MAPS };
        if member
            .client
            .get_opt(&resource, Some(&namespace), &name)
            .await
            .map_err(member::describe)?
            .is_none()
        {
            missing.push(format!("{}/{namespace}/{name}", resource.kind.to_lowercase()));
        }
    }
    let finding = format!("releases would wait for the values in {}", missing.join(", "))
        .remedy("create these there, unless an operator does");
    Ok(missing.first().map(|_| finding).into_iter().collect())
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
