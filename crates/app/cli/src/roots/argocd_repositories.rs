//! Finds the objects in a root's clusters in which Argo CD has the credentials of repositories.

use std::collections::BTreeMap;
use std::sync::Arc;

use adoption::argocd::SECRET_TYPE;
use adoption::argocd::repository_secret::{CERTIFICATES, KNOWN_HOSTS, TYPES, secret_type};
use adoption::{Describe as _, Findings, Id, Remedy};
use fleet_api::kubernetes::{CONFIG_MAPS, SECRETS};
use fleet_api::roots::FOR_NAME;
use fleet_api::sources::{Source, SourceFormat};
use fleet_client::Hub;
use gitops::roots::Copies;
use gitops::takeover::member;
use k8s_client::ListOptions;
use machinery::json::entries;
use machinery::meta;
use serde_json::Value;

/// Returns whether the hub uses an object for fetching, so that one copy serves all clusters.
pub(super) fn is_for_fetching(id: &Id, content: &Value) -> bool {
    secret_type(content).is_some() || [KNOWN_HOSTS, CERTIFICATES].contains(&&*id.name)
}

/// Returns those objects by their `KIND/NAMESPACE/NAME`.
pub(super) async fn find(
    hub: &Hub,
    clusters: &[Arc<Value>],
    namespace: &str,
) -> Result<BTreeMap<String, Value>, Findings> {
    let options = ListOptions::labels(format!("{SECRET_TYPE} in ({})", TYPES.join(",")));
    let listed = member::all(hub, clusters, async |member| {
        let secrets = member.client.list_all(&SECRETS, Some(namespace), &options).await;
        let mut all = Vec::from_iter(
            secrets
                .map_err(member::describe)?
                .items
                .into_iter()
                .map(|it| ("secret", it)),
        );
        for name in [KNOWN_HOSTS, CERTIFICATES] {
            let found = member.client.get_opt(&CONFIG_MAPS, Some(namespace), name).await;
            all.extend(
                found
                    .map_err(member::describe)?
                    .filter(|it| entries(&it["data"]).next().is_some())
                    .map(|it| ("configmap", it)),
            );
        }
        Ok(all)
    });
    Ok(listed
        .await?
        .concat()
        .into_iter()
        .map(|(kind, it)| (format!("{kind}/{}", Id::of(&it)), it))
        .collect())
}

/// Asks for the copies of what Argo CD has for the URLs that `problems` name. `assumed` are copies that the hub lacks, and that
/// count all the same. The survey reports a cluster that cannot be read.
pub(crate) async fn missing_credentials(
    hub: &Hub,
    root: &Value,
    problems: &Findings,
    assumed: &[Value],
) -> Findings {
    let (spec, text) = (Source::view(root).spec(), problems.to_string().to_lowercase());
    if spec.format() != SourceFormat::Argocd || !text.contains("://") {
        return Findings::default();
    }
    let clusters = application::source::list_clusters(hub, root)
        .await
        .unwrap_or_default();
    let all = find(hub, &clusters, spec.argocd().namespace().unwrap_or("argocd"))
        .await
        .unwrap_or_default();
    let copies = Copies::read(&hub.client, root).await.unwrap_or_default();
    let is_copied = |object: &Value| {
        copies.objects().any(|it| it.1 == Id::of(object))
            || assumed
                .iter()
                .any(|it| meta::annotation(it, FOR_NAME) == Some(meta::name(object)))
    };
    let need = |object: &Value| match meta::name(object) {
        KNOWN_HOSTS => text.contains("ssh://").then(|| "the SSH host keys".to_owned()),
        CERTIFICATES => entries(&object["data"])
            .find(|it| text.contains(&format!("://{}", it.0)))
            .map(|it| format!("the CA of {}", it.0)),
        _ => {
            let prefix = gitops::credentials_prefix(object)
                .ok()
                .filter(|it| text.contains(it))?;
            Some(format!("a Secret for {prefix}"))
        }
    };
    let missing = all
        .into_iter()
        .filter(|it| !is_copied(&it.1))
        .filter_map(|(object, it)| {
            Some(
                format!("Argo CD has {}, and the hub does not", need(&it)?).remedy(Remedy::Copy {
                    root: Id::of(root),
                    object,
                }),
            )
        });
    missing.collect()
}
