//! Sends TokenReviews and SubjectAccessReviews to kube-apiserver.

use futures::future::BoxFuture;
use k8s_client::Client;
use kube_http::UserInfo;
use kube_http::authz::{Attributes, Decision, Target, Verdict};
use machinery::json::entries;
use machinery::{ApiError, ApiResource};
use serde_json::{Value, json};

use crate::delegated::{AccessReviewer, TokenReviewer};

const TOKEN_REVIEWS: ApiResource =
    ApiResource::cluster("authentication.k8s.io", "v1", "tokenreviews", "TokenReview");
const ACCESS_REVIEWS: ApiResource = ApiResource::cluster(
    "authorization.k8s.io",
    "v1",
    "subjectaccessreviews",
    "SubjectAccessReview",
);

/// Delegates authentication and authorization to a cluster.
#[derive(Debug)]
pub struct ReviewClient {
    client: Client,
    is_secret: fn(&str) -> bool,
}

impl ReviewClient {
    /// Creates a reviewer. The client needs permission to create both kinds of reviews.
    pub fn new(client: Client) -> Self {
        Self {
            client,
            is_secret: |_| false,
        }
    }

    /// Omits the user extras whose keys match `is_secret`, because audit logs record reviews.
    pub fn redacting(self, is_secret: fn(&str) -> bool) -> Self {
        Self { is_secret, ..self }
    }
}

impl TokenReviewer for ReviewClient {
    fn review<'a>(&'a self, token: &'a str) -> BoxFuture<'a, Result<Option<UserInfo>, ApiError>> {
        Box::pin(async move {
            let review = json!({
                "apiVersion": TOKEN_REVIEWS.api_version(), "kind": "TokenReview", "spec": {"token": token},
            });
            let response = self
                .client
                .create(&TOKEN_REVIEWS, None, &review)
                .await
                .map_err(crate::to_api_error)?;
            let status = &response["status"];
            Ok((status["authenticated"] == true).then(|| parse_user(&status["user"])))
        })
    }
}

impl AccessReviewer for ReviewClient {
    fn review<'a>(
        &'a self,
        user: &'a UserInfo,
        attributes: &'a Attributes,
    ) -> BoxFuture<'a, Result<Decision, ApiError>> {
        Box::pin(async move {
            let review = access_review(user, attributes, self.is_secret);
            let response = self
                .client
                .create(&ACCESS_REVIEWS, None, &review)
                .await
                .map_err(crate::to_api_error)?;
            let status = &response["status"];
            let verdict = match (status["allowed"] == true, status["denied"] == true) {
                (true, _) => Verdict::Allowed,
                (false, true) => Verdict::Denied,
                (false, false) => Verdict::NoOpinion,
            };
            let text = |field: &str| status[field].as_str().unwrap_or_default().to_owned();
            Ok(Decision {
                verdict,
                reason: text("reason"),
                evaluation_error: text("evaluationError"),
            })
        })
    }
}

/// Parses Kubernetes' `UserInfo`.
pub fn parse_user(value: &Value) -> UserInfo {
    let texts = |value: &Value| -> Vec<String> {
        let all = value.as_array().map(Vec::as_slice).unwrap_or_default();
        all.iter().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    UserInfo {
        name: value["username"].as_str().unwrap_or_default().to_owned(),
        uid: value["uid"].as_str().unwrap_or_default().to_owned(),
        groups: texts(&value["groups"]),
        extra: entries(&value["extra"])
            .map(|(key, values)| (key.clone(), texts(values)))
            .collect(),
    }
}

fn access_review(user: &UserInfo, attributes: &Attributes, is_secret: fn(&str) -> bool) -> Value {
    let mut extra = user.extra.clone();
    extra.retain(|key, _| !is_secret(key));
    let mut review = json!({
        "apiVersion": ACCESS_REVIEWS.api_version(), "kind": "SubjectAccessReview",
        "spec": {"user": user.name, "uid": user.uid, "groups": user.groups, "extra": extra},
    });
    match &attributes.target {
        Target::Resource {
            group,
            version,
            resource,
            subresource,
            namespace,
            name,
        } => {
            review["spec"]["resourceAttributes"] = json!({
                "verb": attributes.verb.as_str(), "group": group.as_str(), "version": version.as_str(),
                "resource": resource.as_str(), "subresource": subresource.as_str(),
                "namespace": namespace.as_str(), "name": name.as_str(),
            });
        }
        Target::Path(path) => {
            review["spec"]["nonResourceAttributes"] = json!({"verb": attributes.verb.as_str(), "path": path});
        }
    }
    review
}
