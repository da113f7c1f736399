//! Lists objects, with resource versions, pagination and selectors.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Response;
use kube_http::body::Body;
use kube_http::options::{ListOptions, Match};
use machinery::{ApiError, Reason};
use serde_json::{Value, json};
use storage_api::{Error, Key, ListRequest, ObjectSource, Page, Revision};

use super::ApiCall;
use super::present::{self, ListMeta};
use crate::error;
use crate::selection::Selection;

/// How long a continue token can keep reading at the revision of its first page. The value is Kubernetes' compaction
/// interval.
const TOKEN_TTL_SECONDS: i64 = 300;

/// The position where a list continues: after an object, at a revision (0 for the newest).
#[derive(Debug, PartialEq, Eq)]
struct ContinueToken {
    revision: u64,
    /// When the first page was read, in seconds since 1970.
    started_at: i64,
    namespace: String,
    name: String,
    /// The number of objects on further pages, if it is known.
    remaining: Option<usize>,
}

impl ContinueToken {
    fn encode(&self) -> String {
        let value = json!({"v": "meta.k8s.io/v1", "rv": self.revision, "began": self.started_at,
            "start": [self.namespace, self.name], "left": self.remaining});
        URL_SAFE_NO_PAD.encode(value.to_string())
    }

    fn decode(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()?;
        let value: Value = serde_json::from_slice(&bytes).ok()?;
        Some(Self {
            revision: value["rv"].as_u64()?,
            started_at: value["began"].as_i64().unwrap_or(0),
            namespace: value["start"][0].as_str()?.to_owned(),
            name: value["start"][1].as_str()?.to_owned(),
            remaining: value["left"].as_u64().and_then(|count| count.try_into().ok()),
        })
    }
}

pub(crate) fn is_valid_continue_token(text: &str) -> bool {
    ContinueToken::decode(text).is_some()
}

/// Returns the revision to list at.
fn list_revision(call: &ApiCall<'_>, options: &ListOptions) -> Result<Option<Revision>, ApiError> {
    if options.revision.is_empty() {
        return Ok(None);
    }
    let revision = parse_revision(&options.revision)?;
    let exact = match options.version_match {
        Some(Match::Exact) => true,
        Some(Match::NotOlderThan) => false,
        None => options.limit > 0,
    };
    if exact && revision.0 > 0 {
        return Ok(Some(revision));
    }
    check_revision_reached(call, &options.revision)?;
    Ok(None)
}

/// Checks that the store has reached the requested revision, since the response must not be older.
pub(super) fn check_revision_reached(call: &ApiCall<'_>, requested: &str) -> Result<(), ApiError> {
    if requested.is_empty() {
        return Ok(());
    }
    let requested = parse_revision(requested)?;
    let newest = call.server.source().revision();
    if requested > newest {
        return Err(error::from_source(Error::Future { requested, newest }));
    }
    Ok(())
}

/// Parses a client's resourceVersion.
pub(super) fn parse_revision(text: &str) -> Result<Revision, ApiError> {
    text.parse().map(Revision).map_err(|_| {
        ApiError::bad_request(format!(
            "invalid resource version: resourceVersion: Invalid value: \"{text}\": not a number"
        ))
    })
}

pub(super) enum PageResult {
    Page(Page, ListMeta),
    /// The continue token's revision has expired.
    Expired(Response<Body>),
}

pub(super) async fn list(call: &mut ApiCall<'_>) -> Result<Response<Body>, ApiError> {
    let mut options = ListOptions::from_query(false, call.query)?;
    if options.revision == "0" {
        // Ignore the limit for `resourceVersion=0`. Kubernetes never paginates such a list, so a client might not ask
        // for the next page.
        options.limit = 0;
    }
    let selection = Selection::new(&call.served, &options)?;
    match read_page(call, &options, &selection).await? {
        PageResult::Page(page, meta) => present::list(call, page.objects, &meta).await,
        PageResult::Expired(response) => Ok(response),
    }
}

/// Lists a page. The current state of one name in a namespace is looked up instead, as in kube-apiserver.
async fn list_or_get(
    source: &dyn ObjectSource,
    request: &ListRequest<'_>,
    name: Option<&str>,
) -> Result<Page, Error> {
    if let (Some(namespace), Some(name), None, None) = (request.namespace, name, request.at, request.after) {
        let revision = source.revision();
        let found = source.get(&Key::new(request.resource, namespace, name)).await?;
        // After a concurrent write, the revision of the result is unknown.
        if source.revision() == revision {
            return Ok(Page {
                objects: Vec::from_iter(found.filter(|it| (request.filter)(it))),
                revision,
                more: false,
                remaining: None,
            });
        }
    }
    source.list(request).await
}

/// Reads the requested page.
pub(super) async fn read_page(
    call: &ApiCall<'_>,
    options: &ListOptions,
    selection: &Selection,
) -> Result<PageResult, ApiError> {
    let token = match options.token.as_str() {
        "" => None,
        text => {
            let token = ContinueToken::decode(text).ok_or_else(|| {
                ApiError::bad_request(
                    "invalid continue token: continue key is not valid: it was not issued by this server",
                )
            })?;
            if !matches!(options.revision.as_str(), "" | "0") {
                return Err(ApiError::bad_request(
                    "specifying resource version is not allowed when using continue",
                ));
            }
            Some(token)
        }
    };
    let revision = match &token {
        Some(token) => Some(Revision(token.revision)).filter(|revision| revision.0 > 0),
        None => list_revision(call, options)?,
    };
    let now = call.server.env().now().as_second();
    let started_at = token
        .as_ref()
        .filter(|_| revision.is_some())
        .map_or(now, |token| token.started_at);
    if now.saturating_sub(started_at) >= TOKEN_TTL_SECONDS && revision < Some(call.server.source().revision())
    {
        return Ok(PageResult::Expired(expired_token(call, token.as_ref())));
    }
    let namespace = match (call.served.namespaced, call.info.namespace.as_str()) {
        (false, _) => None,
        (true, "") => selection.exact_namespace(),
        (true, namespace) => Some(namespace),
    };
    let selects_all = selection.is_everything();
    let filter = |object: &storage_api::Object| selects_all || selection.matches(object);
    let request = ListRequest {
        resource: &call.served.storage,
        namespace,
        filter: &filter,
        at: revision,
        after: token
            .as_ref()
            .map(|token| (token.namespace.as_str(), token.name.as_str())),
        limit: usize::try_from(options.limit).unwrap_or(0),
    };
    let view = selection.view(&call.served);
    let source = call.source_for_view(view.as_ref());
    let page = match list_or_get(source, &request, options.fields.exact_name()).await {
        Ok(page) => page,
        Err(Error::Expired { .. }) if token.is_some() => {
            return Ok(PageResult::Expired(expired_token(call, token.as_ref())));
        }
        Err(Error::Expired { .. }) => {
            return Err(ApiError::new(
                Reason::Expired,
                "The resourceVersion for the provided list is too old.",
            ));
        }
        Err(error) => return Err(error::from_source(error)),
    };
    let from_token = token.and_then(|previous| previous.remaining?.checked_sub(page.objects.len()));
    let remaining = page.remaining.or(from_token).filter(|_| selects_all);
    let token = match page.objects.last() {
        Some(last) if page.more => Some(
            ContinueToken {
                revision: page.revision.0,
                started_at,
                namespace: last.key.namespace.to_string(),
                name: last.key.name.to_string(),
                remaining,
            }
            .encode(),
        ),
        _ => None,
    };
    let meta = ListMeta {
        revision: page.revision.to_string(),
        remaining: remaining.filter(|_| token.is_some()),
        token,
    };
    Ok(PageResult::Page(page, meta))
}

/// Returns 410 with a token that continues at the newest revision.
fn expired_token(call: &ApiCall<'_>, token: Option<&ContinueToken>) -> Response<Body> {
    let error = ApiError::new(
        Reason::Expired,
        "The provided continue parameter is too old to display a consistent list result. You can start a new \
         list without the continue parameter, or use the continue token in this response to retrieve the \
         remainder of the results. Continuing with the provided token results in an inconsistent list - objects \
         that were created, modified, or deleted between the time the first chunk was returned and now may show \
         up in the list.",
    );
    let mut status = error.to_value();
    if let Some(token) = token {
        let next = ContinueToken {
            revision: 0,
            started_at: 0,
            namespace: token.namespace.clone(),
            name: token.name.clone(),
            remaining: None,
        };
        status["metadata"] = json!({"continue": next.encode()});
    }
    kube_http::respond::status_object(&error, status, call.accepted.encoding)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continue_tokens_round_trip() {
        let token = ContinueToken {
            revision: 7,
            started_at: 9,
            namespace: "a".to_owned(),
            name: "b/c".to_owned(),
            remaining: Some(3),
        };
        assert_eq!(ContinueToken::decode(&token.encode()), Some(token));
        assert_eq!(ContinueToken::decode("nonsense"), None);
        assert_eq!(ContinueToken::decode(""), None);
    }
}
