//! Acts as the ServiceAccount of an application, which is named `NAMESPACE/NAME`.

use std::collections::BTreeSet;
use std::sync::Arc;

use fleet_api::apps::Description;
use fleet_api::kubernetes::{SECRETS, SELF_SUBJECT_ACCESS_REVIEWS, SERVICE_ACCOUNTS};
use fleet_api::releases::Release;
use fleet_api::{secret, terms};
use k8s_client::{Client, Error};
use machinery::ApiResource;
use serde_json::{Value, json};

use crate::plan::ObjectId;
use crate::problem::Problem;

/// Returns a client that acts as the ServiceAccount.
///
/// # Errors
/// If the member does not confirm that identity.
pub async fn client(member: &Client, account: &str) -> Result<Client, Error> {
    member
        .impersonating_verified(&terms::account_user(account), &[])
        .await
}

/// Returns whether the member says that the ServiceAccount does not exist.
pub async fn is_missing(member: &Client, account: &str) -> bool {
    let (namespace, name) = account.split_once('/').unwrap_or_default();
    matches!(
        member.get_opt(&SERVICE_ACCOUNTS, Some(namespace), name).await,
        Ok(None)
    )
}

/// Asks the member whether a ServiceAccount may do something to an object.
pub(crate) async fn may(
    member: &Client,
    account: &str,
    verb: &'static str,
    resource: &ApiResource,
    id: &ObjectId,
) -> Result<bool, Problem> {
    // A request for a Namespace is authorized within that namespace.
    let namespace = if id.is("", "Namespace") {
        Some(&*id.key.name)
    } else {
        id.key.namespace().filter(|_| resource.namespaced)
    };
    let reviews = &SELF_SUBJECT_ACCESS_REVIEWS;
    let review = json!({"apiVersion": reviews.api_version(), "kind": reviews.kind, "spec": {"resourceAttributes": {
        "verb": verb, "group": resource.group, "resource": resource.plural,
        "namespace": namespace.unwrap_or_default(), "name": id.key.name,
    }}});
    let failed = |error| Problem::from_error(id, "create", reviews, &error);
    let client = client(member, account).await.map_err(failed)?;
    Ok(client.create(reviews, None, &review).await.map_err(failed)?["status"]["allowed"] == true)
}

/// Returns the ServiceAccounts of a Description's manifests and releases.
pub(crate) fn named_by(description: &Value) -> Vec<String> {
    let of_charts = Description::view(description)
        .spec()
        .chart_raw()
        .iter()
        .filter_map(|raw| {
            let release = Release::of(&serde_json::from_slice(&secret::decode(raw)?).ok()?)?;
            Some(format!("{}/{}", release.definition[0], release.service_account?))
        });
    of_charts
        .chain(terms::account(description).map(str::to_owned))
        .collect()
}

/// Returns the tenant that can edit the records of a release. Helm runs the hooks in them, so a release that the hub no longer
/// describes must be uninstalled as that tenant. Whoever can write Secrets in all namespaces is no tenant.
pub(crate) async fn editor_of(
    member: &Client,
    descriptions: &[Arc<Value>],
    release: &ObjectId,
) -> Result<Option<String>, Problem> {
    let (mut editors, mut anywhere) = (Vec::new(), release.clone());
    anywhere.key.namespace.clear();
    for account in BTreeSet::from_iter(descriptions.iter().flat_map(|it| named_by(it))) {
        if may(member, &account, "create", &SECRETS, release).await?
            && !may(member, &account, "create", &SECRETS, &anywhere).await?
        {
            editors.push(account);
        }
    }
    if editors.len() > 1 {
        let message = format!(
            "the ServiceAccounts {} can all edit its records; check it, and uninstall it with Helm",
            editors.join(", ")
        );
        return Err(Problem::Rejected {
            id: release.clone(),
            message,
        });
    }
    Ok(editors.pop())
}

/// Returns the problem for a permission that a ServiceAccount lacks. More permissions for the agent would not help.
pub(crate) fn denial(account: &str, verb: &str, resource: &ApiResource, id: &ObjectId) -> Problem {
    let message = format!(
        "ServiceAccount {account} may not {verb} {}; bind it to a role that allows that",
        resource.plural
    );
    Problem::Rejected {
        id: id.clone(),
        message,
    }
}
