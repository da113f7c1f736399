//! Getting and listing templates.

use fleet_api::apps::Manifest;
use fleet_api::feed::Feed;
use fleet_api::labels::{CONFIG_GROUP, CONFIG_KIND, CONFIG_NAME, CONFIG_NAMESPACE};
use http::{Response, StatusCode};
use kube_http::Body;
use kube_http::options::ListOptions;
use machinery::selector::{FieldOp, FieldSelector};
use machinery::{ApiError, ApiResource};
use serde_json::Value;

use super::feeds::Scope;
use super::hub_client::Parameters;
use super::template::{label_value, only_shared};
use super::{Context, Shadow};

impl Shadow {
    pub(super) async fn get(&self, ctx: &Context<'_>) -> Result<Response<Body>, ApiError> {
        kube_http::options::min_resource_version(&ctx.query)?;
        let object = ctx.view().object(&self.manifest(ctx).await?);
        ctx.object(StatusCode::OK, object)
    }

    pub(super) async fn list(
        &self,
        ctx: &Context<'_>,
        options: &ListOptions,
    ) -> Result<Response<Body>, ApiError> {
        let list = self.read_list(ctx, options).await?;
        let view = ctx.view();
        let items: Vec<Value> = items(ctx, &list, options).map(|it| view.object(it)).collect();
        ctx.list(items, &list["metadata"])
    }

    /// Lists Manifests with the client's pagination and resource version options.
    pub(super) async fn read_list(
        &self,
        ctx: &Context<'_>,
        options: &ListOptions,
    ) -> Result<Value, ApiError> {
        let parameters = ["limit", "continue", "resourceVersion", "resourceVersionMatch"]
            .into_iter()
            .fold(Parameters::default(), |all, key| {
                all.add(key, ctx.query.get(key).unwrap_or_default())
            })
            .add("labelSelector", &selector(ctx, options)?);
        self.list_manifests(ctx, parameters).await
    }

    pub(super) async fn read_all(&self, ctx: &Context<'_>, options: &ListOptions) -> Result<Value, ApiError> {
        let parameters = Parameters::default().add("labelSelector", &selector(ctx, options)?);
        self.list_manifests(ctx, parameters).await
    }

    async fn list_manifests(&self, ctx: &Context<'_>, parameters: Parameters) -> Result<Value, ApiError> {
        let listed = self.client.list_manifests(parameters).await;
        let (mut list, audience) = (
            listed.map_err(|error| ctx.translate(error, ""))?,
            self.audience(ctx, "get").await?,
        );
        if let Some(items) = list["items"].as_array_mut() {
            items.retain(|it| audience.withholder(it).is_none());
        }
        Ok(list)
    }
}

pub(super) fn items<'a>(
    ctx: &Context<'_>,
    list: &'a Value,
    options: &ListOptions,
) -> impl Iterator<Item = &'a Value> + use<'a> {
    let mut all = Vec::from_iter(machinery::json::list(&list["items"]));
    all.retain(|it| {
        matches_fields(it, &options.fields)
            && ctx
                .application
                .iter()
                .all(|scope| is_listed(scope, ctx.is_endpoint(), it))
    });
    all.into_iter()
}

/// Whether an application's lists have a Manifest. The endpoint has selected those of its feeds by label.
pub(super) fn is_listed(scope: &Scope, is_endpoint: bool, manifest: &Value) -> bool {
    scope.content().reads(manifest)
        && (is_endpoint || scope.has_feed(&Feed::from_object(Manifest::view(manifest).template())))
}

/// Whether a field selector matches a Manifest's template. A field that is not set is empty.
pub(super) fn matches_fields(manifest: &Value, fields: &FieldSelector) -> bool {
    fields.requirements().iter().all(|requirement| {
        let value = requirement
            .path
            .split('.')
            .fold(Manifest::view(manifest).template(), |value, key| &value[key]);
        let is_equal = match value {
            Value::Null => requirement.value.is_empty(),
            Value::String(text) => *text == requirement.value,
            Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
                requirement.value.parse::<Value>().is_ok_and(|it| it == *value)
            }
        };
        is_equal == (requirement.op == FieldOp::Eq)
    })
}

/// Translates the request's selectors into a label selector over Manifests.
pub(super) fn selector(ctx: &Context<'_>, options: &ListOptions) -> Result<String, ApiError> {
    let selectable = &ctx.kind.descriptor().selectable;
    let is_known = |path: &str| {
        matches!(path, "metadata.name" | "metadata.namespace") || selectable.iter().any(|it| it == path)
    };
    if let Some(unknown) = options
        .fields
        .requirements()
        .iter()
        .find(|it| !is_known(&it.path))
    {
        return Err(ApiError::bad_request(format!(
            "field label not supported: {}",
            unknown.path
        )));
    }
    let selector = build_selector(ctx.resource(), ctx.namespace(), ctx.name(), options);
    Ok(match &ctx.application {
        Some(scope) if ctx.is_endpoint() => format!("{selector},{}", scope.label),
        Some(_) => selector,
        None => only_shared(&selector),
    })
}

fn build_selector(resource: &ApiResource, namespace: &str, name: &str, options: &ListOptions) -> String {
    let mut terms = vec![
        format!("{CONFIG_KIND}={}", resource.kind),
        format!("{CONFIG_GROUP}={}", resource.group),
    ];
    if !namespace.is_empty() {
        terms.push(format!("{CONFIG_NAMESPACE}={}", label_value(namespace)));
    }
    if !name.is_empty() {
        terms.push(format!("{CONFIG_NAME}={}", label_value(name)));
    }
    for requirement in options.fields.requirements() {
        let label = match requirement.path.as_str() {
            "metadata.name" => CONFIG_NAME,
            "metadata.namespace" => CONFIG_NAMESPACE,
            _ => continue,
        };
        let op = match requirement.op {
            FieldOp::Eq => "=",
            FieldOp::NotEq => "!=",
        };
        terms.push(format!("{label}{op}{}", label_value(&requirement.value)));
    }
    if !options.labels.is_everything() {
        terms.push(options.labels.to_string());
    }
    terms.join(",")
}

#[cfg(test)]
mod tests {
    use kube_http::query::Query;

    use super::*;

    #[test]
    fn selector_includes_kind_and_group() {
        let deployments = ApiResource::namespaced("apps", "v1", "deployments", "Deployment");
        let select = |namespace: &str, query: &str| {
            let options = ListOptions::from_query(false, &Query::parse(query)).unwrap();
            build_selector(&deployments, namespace, "", &options)
        };
        let check = |namespace: &str, query: &str, rest: &str| {
            let expected = format!(
                "apps.clusternet.io/config.kind=Deployment,apps.clusternet.io/config.group=apps{rest}"
            );
            assert_eq!(select(namespace, query), expected);
        };
        check("", "", "");
        check("shop", "", ",apps.clusternet.io/config.namespace=shop");
        check("", "labelSelector=a in (b,c),!d", ",a in (b,c),!d");
        check(
            "",
            "fieldSelector=metadata.name=web",
            ",apps.clusternet.io/config.name=web",
        );
        check(
            "",
            "fieldSelector=metadata.namespace!=shop",
            ",apps.clusternet.io/config.namespace!=shop",
        );
    }
}
