//! `kubectl auth can-i` below `/resources`: reports the caller's permissions in search, not in the clusters.

use std::collections::BTreeSet;

use http::request::Parts;
use http::{Method, Response, StatusCode, header};
use kube_http::authz::Attributes;
use kube_http::decode::{BodyFormat, decode};
use kube_http::{Body, RequestInfo, UserInfo, respond};
use machinery::{ApiError, Reason};
use query::{Gvr, Query, ResourceFilter};
use serde_json::{Value, json};

use super::access::{Caller, ClusterAccess, check_within_teams};
use super::clusters::VisibleClusters;
use super::{API_VERSION, Server, unknown_cluster};
use crate::sync::select::qualified_name;

const READ_VERBS: [&str; 3] = ["get", "list", "watch"];

/// The kind of self-subject review.
#[derive(Debug, Clone, Copy)]
pub(super) enum Review {
    Access,
    Rules,
}

impl Review {
    /// The review that a request creates, if any. `path` follows the cluster's name.
    pub(super) fn from_request(method: &Method, path: &str) -> Option<Self> {
        match path
            .strip_prefix("/apis/authorization.k8s.io/v1/")
            .filter(|_| method == Method::POST)?
        {
            "selfsubjectaccessreviews" => Some(Self::Access),
            "selfsubjectrulesreviews" => Some(Self::Rules),
            _ => None,
        }
    }
}

/// A caller, and the clusters that the request path selects and the caller may see.
struct Reviewer<'a> {
    api: &'a Server,
    user: &'a UserInfo,
    cluster: Option<&'a str>,
    visible_clusters: VisibleClusters,
    cluster_access: ClusterAccess,
}

impl Server {
    pub(super) async fn review(
        &self,
        review: Review,
        cluster: Option<&str>,
        caller: &Caller,
        request: &Parts,
        body: Body,
    ) -> Result<Response<Body>, ApiError> {
        let user = &caller.user;
        let content_type = request
            .headers
            .get(header::CONTENT_TYPE)
            .and_then(|it| it.to_str().ok());
        let format = BodyFormat::from_content_type(content_type.unwrap_or_default())?;
        let (requested, _) = decode(format, &kube_http::read_body(body, &user.name).await?)?;
        let (mut visible_clusters, cluster_access) = self.clusters_visible_to(caller).await?;
        if let Some(name) = cluster {
            visible_clusters.retain(|cluster| cluster.name == name);
            visible_clusters.first().ok_or_else(|| unknown_cluster(name))?;
        }
        let reviewer = Reviewer {
            api: self,
            user,
            cluster,
            visible_clusters,
            cluster_access,
        };
        let spec = &requested["spec"];
        let (kind, status) = match review {
            Review::Access => ("SelfSubjectAccessReview", reviewer.review_access(spec).await?),
            Review::Rules => (
                "SelfSubjectRulesReview",
                reviewer.review_rules(text(&spec["namespace"])).await?,
            ),
        };
        let response = json!({
            "apiVersion": "authorization.k8s.io/v1", "kind": kind, "metadata": {}, "spec": spec, "status": status,
        });
        Ok(respond::json(StatusCode::CREATED, &response))
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl Reviewer<'_> {
    async fn review_access(&self, spec: &Value) -> Result<Value, ApiError> {
        let denial = match (&spec["resourceAttributes"], &spec["nonResourceAttributes"]) {
            (requested @ Value::Object(_), Value::Null) => self.resource_denial(requested).await?,
            (Value::Null, requested @ Value::Object(_)) => {
                let root = text(&requested["path"]).split('/').nth(1);
                let is_served = requested["verb"] == "get"
                    && matches!(root, Some("api" | "apis" | "openapi" | "version"));
                (!is_served).then(|| "search serves only discovery, OpenAPI and /version".to_owned())
            }
            _ => {
                return Err(ApiError::bad_request(
                    "spec must have exactly one of resourceAttributes and nonResourceAttributes",
                ));
            }
        };
        Ok(denial.map_or(
            json!({"allowed": true}),
            |reason| json!({"allowed": false, "reason": reason}),
        ))
    }

    /// Why a request with these `resourceAttributes` would be refused.
    async fn resource_denial(&self, requested: &Value) -> Result<Option<String>, ApiError> {
        let [verb, group, resource, subresource] =
            ["verb", "group", "resource", "subresource"].map(|field| text(&requested[field]));
        if !subresource.is_empty() {
            let forwarding = &self.api.config.forwarding;
            let name = format!("{resource}/{subresource}");
            if self.cluster.is_none()
                || matches!(self.cluster_access, ClusterAccess::Teams(_))
                || !group.is_empty()
                || !forwarding.subresources.contains(&&*name)
            {
                return Ok(Some(format!("search does not forward {name}")));
            }
        } else if !READ_VERBS.contains(&verb) {
            return Ok(Some("search is read-only".to_owned()));
        }
        let mut served = self.visible_clusters.resources().into_iter();
        let Some((gvr, synced)) = served.find(|(it, _)| it.group == group && it.resource == resource) else {
            return Ok(Some(format!(
                "{} is not synchronized",
                qualified_name(resource, group)
            )));
        };
        let namespace = if synced.namespaced {
            text(&requested["namespace"])
        } else {
            ""
        };
        let search_verb = if READ_VERBS.contains(&verb) { "get" } else { verb };
        self.rbac_denial(search_verb, gvr, namespace).await
    }

    /// Returns why the caller may not read a resource, if so. Checks RBAC on `clusterpedia.io`, then the caller's
    /// Teams or the `--authorize-objects` permissions.
    async fn rbac_denial(&self, verb: &str, gvr: &Gvr, namespace: &str) -> Result<Option<String>, ApiError> {
        let cluster = self
            .cluster
            .map(|name| format!("/clusters/{name}"))
            .unwrap_or_default();
        let group = if gvr.group.is_empty() {
            "api".to_owned()
        } else {
            format!("apis/{}", gvr.group)
        };
        let path = format!(
            "/apis/{API_VERSION}/resources{cluster}/{group}/{}/{}",
            gvr.version, gvr.resource
        );
        let mut search_request = RequestInfo::parse(&Method::GET, &path, &kube_http::query::Query::default());
        search_request.verb = verb.into();
        let attributes = Attributes::from_request(&search_request);
        if !self.api.authorizer.allows(self.user, attributes.clone()).await? {
            return Ok(Some(attributes.forbidden(self.user, "").message));
        }
        if !self.api.config.authorize_objects && !matches!(self.cluster_access, ClusterAccess::Teams(_)) {
            return Ok(None);
        }
        let namespace = Some(namespace).filter(|it| !it.is_empty());
        let query = Query {
            resources: vec![ResourceFilter::from(gvr)],
            ..self
                .api
                .parse(&[], &self.visible_clusters, self.cluster, namespace)
                .await?
        };
        if let ClusterAccess::Teams(grants) = &self.cluster_access {
            return Ok(check_within_teams(grants, &self.visible_clusters, &query)
                .err()
                .map(|error| error.message));
        }
        match self
            .api
            .authorizer
            .grants(self.user, &self.visible_clusters, &query)
            .await
        {
            Ok(_) => Ok(None),
            Err(error) if error.reason == Reason::Forbidden => Ok(Some(error.message)),
            Err(error) => Err(error),
        }
    }

    async fn review_rules(&self, namespace: &str) -> Result<Value, ApiError> {
        let mut readable = BTreeSet::new();
        for (gvr, synced) in self.visible_clusters.resources() {
            let namespace = if synced.namespaced { namespace } else { "" };
            if self.rbac_denial("get", gvr, namespace).await?.is_none() {
                readable.insert((&gvr.group, &gvr.resource));
            }
        }
        let rule =
            |(group, resource)| json!({"apiGroups": [group], "resources": [resource], "verbs": READ_VERBS});
        Ok(
            json!({"resourceRules": Vec::from_iter(readable.into_iter().map(rule)), "nonResourceRules": [], "incomplete": false}),
        )
    }
}
