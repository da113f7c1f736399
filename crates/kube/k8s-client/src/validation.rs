//! Query parameters for all requests of a client, such as field validation, and the warnings that a server sends with
//! its responses.

use std::sync::Arc;

use http::header::WARNING;
use http::{Method, Uri};

use crate::client::Client;

/// How a server treats unknown and duplicate fields (the `fieldValidation` parameter).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldValidation {
    /// Rejects the request.
    Strict,
    /// Drops them with a warning. This is the server's default.
    Warn,
    /// Drops them silently.
    Ignore,
}

impl Client {
    /// Requests this validation in every create, update and patch.
    #[must_use]
    pub fn with_field_validation(self, validation: FieldValidation) -> Self {
        let value = match validation {
            FieldValidation::Strict => "Strict",
            FieldValidation::Warn => "Warn",
            FieldValidation::Ignore => "Ignore",
        };
        self.with_parameter("fieldValidation", value, |method, _| {
            [Method::POST, Method::PUT, Method::PATCH].contains(method)
        })
    }

    /// Adds a query parameter to the requests that `applies` selects by method and path, unless it is already set.
    /// If this is called twice with the same key, the later call wins.
    #[must_use]
    pub fn with_parameter(self, key: &str, value: &str, applies: fn(&Method, &str) -> bool) -> Self {
        let prefix = format!("{key}=");
        let pair = crate::query_string(&[(key, value)])
            .get(1..)
            .unwrap_or(&prefix)
            .to_owned();
        let transport = self.transport().with_middleware(move |mut request, send| {
            let query = request.uri().query();
            if applies(request.method(), request.uri().path())
                && !query
                    .unwrap_or_default()
                    .split('&')
                    .any(|it| it.starts_with(&prefix))
            {
                let separator = if query.is_some() { '&' } else { '?' };
                match Uri::try_from(format!("{}{separator}{pair}", request.uri())) {
                    Ok(uri) => *request.uri_mut() = uri,
                    Err(error) => return Box::pin(std::future::ready(Err(error.into()))),
                }
            }
            send(request)
        });
        self.with_transport(transport)
    }

    /// Passes the text of every `Warning` header to `handler`, including those of failed requests.
    /// It replaces an earlier handler.
    #[must_use]
    pub fn with_warning_handler(self, handler: impl Fn(&str) + Send + Sync + 'static) -> Self {
        /// Marks a request that has passed the latest handler, which is the outermost.
        #[derive(Clone)]
        struct HasHandler;

        let handler = Arc::new(handler);
        let transport = self.transport().with_middleware(move |mut request, send| {
            if request.extensions_mut().insert(HasHandler).is_some() {
                return send(request);
            }
            let (response, handler) = (send(request), Arc::clone(&handler));
            Box::pin(async move {
                let response = response.await?;
                for header in response.headers().get_all(WARNING) {
                    for text in warning_texts(&String::from_utf8_lossy(header.as_bytes())) {
                        handler(&text);
                    }
                }
                Ok(response)
            })
        });
        self.with_transport(transport)
    }
}

/// The texts in a `Warning` header: `299 AGENT "TEXT" ["DATE"]`, separated by commas (RFC 7234, section 5.5).
fn warning_texts(header: &str) -> Vec<String> {
    let (mut texts, mut before, mut chars) = (Vec::new(), String::new(), header.chars());
    while let Some(c) = chars.next() {
        if c != '"' {
            before.push(c);
            continue;
        }
        let mut text = String::new();
        while let Some(c) = chars.next().filter(|c| *c != '"') {
            text.extend(if c == '\\' { chars.next() } else { Some(c) });
        }
        if before.trim_start_matches([',', ' ']).starts_with("299 ") {
            texts.push(text);
        }
        before.clear();
    }
    texts
}

#[cfg(test)]
mod tests {
    use machinery::ApiResource;
    use serde_json::json;

    use super::*;
    use crate::Patch;
    use crate::fake::{FakeServer, json_response};

    #[test]
    fn reads_the_texts_of_warning_headers() {
        for (header, expected) in [
            (r#"299 - "unknown field \"a\"""#, &["unknown field \"a\""][..]),
            (r#"299 - "a, b" "a date", 299 x "c""#, &["a, b", "c"]),
            (r#"110 - "stale""#, &[]),
            ("", &[]),
        ] {
            assert_eq!(warning_texts(header), expected, "{header}");
        }
    }

    #[tokio::test]
    async fn only_the_latest_handler_gets_a_warning() {
        let (fake, (sender, received)) = (FakeServer::default(), std::sync::mpsc::channel());
        let mut client = fake.client();
        for name in ["earlier", "latest"] {
            let sender = sender.clone();
            client = client.with_warning_handler(move |text| sender.send(format!("{name}: {text}")).unwrap());
        }
        let mut response = json_response(&json!({}));
        let warning = http::HeaderValue::from_static(r#"299 - "deprecated""#);
        response.headers_mut().insert(WARNING, warning);
        fake.queue_response(response);
        client.get_path("/api").await.unwrap();
        assert_eq!(Vec::from_iter(received.try_iter()), ["latest: deprecated"]);
    }

    #[tokio::test]
    async fn only_writes_ask_for_validation() {
        let (fake, object) = (FakeServer::default(), json!({}));
        let client = fake.client().with_field_validation(FieldValidation::Strict);
        let nodes = ApiResource::cluster("", "v1", "nodes", "Node");
        for _ in 0..3 {
            fake.queue_response(json_response(&object));
        }
        client.get(&nodes, None, "a").await.unwrap();
        client.create(&nodes, None, &object).await.unwrap();
        let patched = client.dry_run_patch(&nodes, None, "a", Patch::Merge, &object);
        patched.await.unwrap();
        assert_eq!(
            fake.requests(),
            [
                "GET /api/v1/nodes/a",
                "POST /api/v1/nodes?fieldValidation=Strict",
                "PATCH /api/v1/nodes/a?dryRun=All&fieldValidation=Strict",
            ]
        );
    }
}
