//! Acts as the ServiceAccount of an application, which is named `NAMESPACE/NAME`.

use fleet_api::kubernetes::{SELF_SUBJECT_ACCESS_REVIEWS, SERVICE_ACCOUNTS};
use fleet_api::terms;
use k8s_client::{Client, Error};
use machinery::ApiResource;
use serde_json::json;

use crate::plan::ObjectId;
use crate::problem::Problem;

pub fn client(member: &Client, account: &str) -> Client {
    member.impersonating(&terms::account_user(account), &[])
}

/// # Errors
/// If the request fails.
pub async fn exists(member: &Client, account: &str) -> Result<bool, Error> {
    let (namespace, name) = account.split_once('/').unwrap_or_default();
    Ok(member
        .get_opt(&SERVICE_ACCOUNTS, Some(namespace), name)
        .await?
        .is_some())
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
    let response = client(member, account).create(reviews, None, &review).await;
    Ok(
        response.map_err(|error| Problem::from_error(id, "create", reviews, &error))?["status"]["allowed"]
            == true,
    )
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
