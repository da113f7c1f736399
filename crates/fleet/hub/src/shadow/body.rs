//! Request bodies.

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use kube_http::Body;
use kube_http::decode::{self, BodyFormat};
use machinery::{ApiError, Reason};
use serde_json::Value;

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Patch {
    /// RFC 6902.
    Json(Value),
    /// RFC 7386.
    Merge(Value),
    Strategic(Value),
    Apply(Value),
}

/// A decoded body, with a message for each duplicate field.
pub(crate) struct Decoded<T> {
    pub(crate) value: T,
    pub(crate) duplicates: Vec<String>,
}

pub(crate) async fn read(user: &str, headers: &HeaderMap, body: Body) -> Result<Decoded<Value>, ApiError> {
    let bytes = kube_http::read_body(body, user).await?;
    let (value, duplicates) = decode::decode(BodyFormat::from_content_type(media_type(headers))?, &bytes)?;
    if codec::protobuf::has_unknown_fields(&bytes) {
        let message = format!(
            "{} has fields of a newer Kubernetes, which the hub cannot read in protobuf; send it as JSON or YAML",
            fleet_api::feed::Feed::from_object(&value)
        );
        return Err(ApiError::new(Reason::UnsupportedMediaType, message));
    }
    Ok(Decoded { value, duplicates })
}

/// Reads a body of options. An empty body is `null`.
pub(crate) async fn read_optional(user: &str, headers: &HeaderMap, body: Body) -> Result<Value, ApiError> {
    let bytes = kube_http::read_body(body, user).await?;
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    let (value, _) = decode::decode(BodyFormat::from_content_type(media_type(headers))?, &bytes)?;
    Ok(value)
}

pub(crate) async fn read_patch(
    user: &str,
    headers: &HeaderMap,
    body: Body,
) -> Result<Decoded<Patch>, ApiError> {
    type Constructor = fn(Value) -> Patch;
    let types: [(&str, Constructor); 4] = [
        ("application/json-patch+json", Patch::Json),
        ("application/merge-patch+json", Patch::Merge),
        ("application/strategic-merge-patch+json", Patch::Strategic),
        ("application/apply-patch+yaml", Patch::Apply),
    ];
    let media_type = media_type(headers);
    let Some((name, wrap)) = types.iter().find(|(name, _)| *name == media_type) else {
        return Err(decode::unsupported(&types.map(|(name, _)| name)));
    };
    let bytes = kube_http::read_body(body, user).await?;
    let (value, duplicates) = if name.ends_with("yaml") {
        decode::decode(BodyFormat::Yaml, &bytes)?
    } else {
        decode::json(&bytes)?
    };
    let is_valid = match wrap(Value::Null) {
        Patch::Json(_) => value.is_array(),
        Patch::Merge(_) | Patch::Strategic(_) | Patch::Apply(_) => value.is_object(),
    };
    if !is_valid {
        return Err(ApiError::bad_request(format!(
            "the request body is not a valid {name} patch"
        )));
    }
    Ok(Decoded {
        value: wrap(value),
        duplicates,
    })
}

pub(crate) fn media_type(headers: &HeaderMap) -> &str {
    let text = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    text.unwrap_or_default()
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use serde_json::json;

    use super::*;

    fn headers(media_type: &'static str) -> HeaderMap {
        [(CONTENT_TYPE, HeaderValue::from_static(media_type))]
            .into_iter()
            .collect()
    }

    #[tokio::test]
    async fn decodes_json_and_yaml() {
        for (media_type, body) in [
            ("application/json; charset=utf-8", "{\"a\":1}"),
            ("application/yaml", "a: 1\n"),
            ("", "{\"a\":1}"),
        ] {
            let read = read("ann", &headers(media_type), Body::from(body)).await;
            assert_eq!(read.map(|read| read.value), Ok(json!({"a": 1})), "{media_type}");
        }
        assert_eq!(
            read_optional("ann", &HeaderMap::new(), Body::empty()).await,
            Ok(Value::Null)
        );
        let duplicated = read("ann", &HeaderMap::new(), Body::from("{\"a\":1,\"a\":2}")).await;
        assert_eq!(
            duplicated.map(|read| read.duplicates),
            Ok(vec!["duplicate field \"a\"".to_owned()])
        );
    }

    #[tokio::test]
    async fn accepts_four_patch_types_and_rejects_others() {
        let check = async |media_type: &'static str, body: &'static str| {
            let read = read_patch("ann", &headers(media_type), Body::from(body)).await;
            read.map(|read| read.value).map_err(|error| error.code)
        };
        assert_eq!(
            check("application/apply-patch+yaml", "a: 1").await,
            Ok(Patch::Apply(json!({"a": 1})))
        );
        assert_eq!(
            check("application/json-patch+json", "[]").await,
            Ok(Patch::Json(json!([])))
        );
        assert_eq!(check("application/json-patch+json", "{}").await, Err(400));
        assert_eq!(check("application/merge-patch+json", "[]").await, Err(400));
        assert_eq!(check("application/merge-patch+json", "{").await, Err(400));
        assert_eq!(check("application/json", "{}").await, Err(415));
        let code = async |media_type: &'static str, body: Body| {
            read("ann", &headers(media_type), body)
                .await
                .map(|_| ())
                .map_err(|error| error.code)
        };
        assert_eq!(code("text/plain", Body::from("{}")).await, Err(415));
        assert_eq!(code("", Body::from("[".repeat(100_000))).await, Err(400));
        assert_eq!(code("", Body::from(vec![b' '; (3 << 20) + 1])).await, Err(413));
    }
}
