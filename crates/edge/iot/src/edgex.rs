//! The client of core-metadata and core-command, whose API `/api/v3` is the same in EdgeX 3 and 4.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use clock::MutexExt as _;
use http::{HeaderValue, Method, Request, header};
use iot_plan::Kind;
use k8s_client::Client;
use machinery::raw::{self, Fields};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode_byte, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};

/// The maximum size in bytes of a list page, which has up to 1,024 objects.
const MAX_PAGE_BYTES: usize = 64 << 20;
/// The maximum size in bytes of any other response. Kubernetes stores no object of this size.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// Bounds a list whose pagination never ends.
const MAX_OBJECTS: usize = 1_000_000;
/// The number of bytes quoted from an error response.
const MAX_ERROR_MESSAGE_BYTES: usize = 400;
/// The number of bytes quoted from an unexpected response.
const MAX_UNEXPECTED_BODY_BYTES: usize = 120;
const PATH_SEGMENT_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There was no response, or it was too large.
    #[error("{service}")]
    Transport {
        /// `core-metadata` or `core-command`.
        service: &'static str,
        source: k8s_client::Error,
    },
    /// EdgeX itself rejected the request.
    #[error("EdgeX returned {code}: {message}")]
    Rejected { code: u16, message: String },
    /// The response did not come from EdgeX's API, but from a gateway, for example.
    #[error("unexpected response with HTTP status {status} from --{service}-address: {body:?}")]
    Unexpected {
        /// `core-metadata` or `core-command`.
        service: &'static str,
        status: u16,
        /// The start of the body.
        body: String,
    },
    /// The token cannot be used.
    #[error("cannot read a bearer token from {}", path.display())]
    Token { path: PathBuf, source: std::io::Error },
    /// A name is too long for a URL.
    #[error("cannot build the request")]
    Request(#[from] http::Error),
}

/// The digests of the listed objects, by name.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) digests: BTreeMap<Box<str>, u64>,
    /// False if objects changed between the pages, so that some may be missing.
    pub(crate) is_complete: bool,
}

#[derive(Debug)]
pub struct EdgeX {
    metadata: Service,
    command: Service,
    timeout: Duration,
    token_file: Option<PathBuf>,
    authorization: Mutex<Option<HeaderValue>>,
    /// Request counts by service, method and HTTP status; 0 for no response.
    request_counts: Mutex<BTreeMap<(&'static str, &'static str, u16), u64>>,
}

#[derive(Debug)]
struct Service {
    name: &'static str,
    client: Client,
}

/// Percent-encodes a path segment. If the name contains a `%`, every byte is encoded. EdgeX decodes a path twice if it
/// is encoded exactly as Go would encode it, and that would corrupt such a name.
fn encode_segment(name: &str) -> String {
    if name.contains('%') {
        return name.bytes().map(percent_encode_byte).collect();
    }
    utf8_percent_encode(name, PATH_SEGMENT_ESCAPES).to_string()
}

fn object_path(kind: Kind, name: &str) -> String {
    format!("{}/name/{}", kind.path_segment(), encode_segment(name))
}

impl EdgeX {
    /// Creates a client whose calls time out after `timeout`. The token file is read now, and again on each poll.
    ///
    /// # Errors
    /// [`Error::Token`].
    pub fn new(
        metadata: Client,
        command: Client,
        timeout: Duration,
        token_file: Option<PathBuf>,
    ) -> Result<Self, Error> {
        let edgex = Self {
            metadata: Service {
                name: "core-metadata",
                client: metadata,
            },
            command: Service {
                name: "core-command",
                client: command,
            },
            timeout,
            token_file,
            authorization: Mutex::default(),
            request_counts: Mutex::default(),
        };
        edgex.reload_token()?;
        Ok(edgex)
    }

    pub(crate) fn reload_token(&self) -> Result<(), Error> {
        let Some(path) = &self.token_file else {
            return Ok(());
        };
        let read = std::fs::read(path).and_then(|bytes| {
            let text = machinery::encoding::decode(&bytes).map_err(std::io::Error::other)?;
            let token = text.trim();
            let value = HeaderValue::try_from(format!("Bearer {token}"))
                .ok()
                .filter(|_| !token.is_empty());
            value.ok_or_else(|| std::io::Error::other("expected one line of text"))
        });
        let mut value = read.map_err(|source| Error::Token {
            path: path.clone(),
            source,
        })?;
        value.set_sensitive(true);
        *self.authorization.locked() = Some(value);
        Ok(())
    }

    /// The request counters in Prometheus' text format.
    pub(crate) fn metrics(&self) -> String {
        let name = "tombolo_iot_edgex_requests_total";
        let mut text =
            format!("# HELP {name} Requests to EdgeX; code 0 had no response.\n# TYPE {name} counter\n");
        for ((service, method, code), count) in &*self.request_counts.locked() {
            writeln!(
                text,
                "{name}{{service=\"{service}\",method=\"{method}\",code=\"{code}\"}} {count}"
            )
            .ok();
        }
        text
    }

    /// Sends a request, and returns the body of a 2xx response.
    async fn send(
        &self,
        service: &Service,
        method: &'static str,
        path: &str,
        body: Option<&Value>,
        limit: usize,
    ) -> Result<Bytes, Error> {
        let mut request = Request::builder().method(method).uri(format!("/api/v3/{path}"));
        if let Some(value) = &*self.authorization.locked() {
            request = request.header(header::AUTHORIZATION, value);
        }
        if method != Method::GET.as_str() {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        let request = request.body(body.map(Value::to_string).unwrap_or_default().into_bytes())?;
        let response =
            tokio::time::timeout(self.timeout, service.client.request_at_most(request, limit)).await;
        let response = response.unwrap_or_else(|_| {
            Err(k8s_client::Error::Timeout {
                request: format!("{method} /api/v3/{path}"),
                limit: self.timeout,
            })
        });
        let status = response.as_ref().map_or(0, |it| it.status().as_u16());
        *self
            .request_counts
            .locked()
            .entry((service.name, method, status))
            .or_default() += 1;
        let body = response
            .map_err(|source| Error::Transport {
                service: service.name,
                source,
            })?
            .into_body();
        if (200..300).contains(&status) {
            return Ok(body);
        }
        let parsed: Value = serde_json::from_slice(&body).unwrap_or_default();
        Err(parse_api_error(&parsed).unwrap_or_else(|| service.unexpected_response(status, &body)))
    }

    /// Sends a request, and returns the parsed response, or the single item of a 207 response.
    async fn send_and_parse(
        &self,
        service: &Service,
        method: &'static str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Error> {
        let bytes = self.send(service, method, path, body, MAX_RESPONSE_BYTES).await?;
        let mut response: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        if let Some(item) = response.get_mut(0) {
            response = item.take();
        }
        match parse_api_error(&response) {
            Some(error) => Err(error),
            None if response["apiVersion"].is_string() => Ok(response),
            None => Err(service.unexpected_response(200, &bytes)),
        }
    }

    /// One field of a successful response, which must be an object.
    async fn get_response_field(&self, service: &Service, path: &str, field: &str) -> Result<Value, Error> {
        let mut response = self.send_and_parse(service, "GET", path, None).await?;
        let object = response
            .get_mut(field)
            .filter(|it| it.is_object())
            .map(Value::take);
        object.ok_or_else(|| service.unexpected_response(200, response.to_string().as_bytes()))
    }

    pub(crate) async fn ping_metadata(&self) -> Result<(), Error> {
        self.send_and_parse(&self.metadata, "GET", "ping", None)
            .await
            .map(drop)
    }

    pub(crate) async fn ping_command(&self) -> Result<(), Error> {
        self.send_and_parse(&self.command, "GET", "ping", None)
            .await
            .map(drop)
    }

    /// Lists a kind, following all pages.
    pub(crate) async fn list(&self, kind: Kind) -> Result<Listing, Error> {
        #[derive(Deserialize)]
        struct Named {
            name: Box<str>,
        }
        let (mut listing, mut offset, mut first_total) = (Listing::default(), 0, None);
        loop {
            // A limit of -1 requests the server's maximum page size.
            let path = format!("{}/all?offset={offset}&limit=-1", kind.path_segment());
            let bytes = match self
                .send(&self.metadata, "GET", &path, None, MAX_PAGE_BYTES)
                .await
            {
                Err(Error::Rejected { code: 416, .. }) if offset > 0 => return Ok(listing),
                other => other?,
            };
            let page = Fields::from_json(&bytes).and_then(|page| {
                let items = raw::items(page.text(&format!("{}s", kind.json_field())))?;
                Ok((items, page.parse::<usize>("totalCount")?))
            });
            let (items, page_total) = page.map_err(|_| self.metadata.unexpected_response(200, &bytes))?;
            let before = listing.digests.len();
            for item in &items {
                if let Ok(Named { name }) = serde_json::from_str(item) {
                    let mut digest = DefaultHasher::new();
                    item.hash(&mut digest);
                    listing.digests.insert(name, digest.finish());
                }
            }
            offset += items.len();
            let total = *first_total.get_or_insert(page_total);
            if offset >= page_total.min(MAX_OBJECTS) || listing.digests.len() == before {
                listing.is_complete = total == page_total && listing.digests.len() == total;
                return Ok(listing);
            }
        }
    }

    /// Gets an object. Returns `None` only if EdgeX itself reports it as not found.
    pub async fn get(&self, kind: Kind, name: &str) -> Result<Option<Value>, Error> {
        match self
            .get_response_field(&self.metadata, &object_path(kind, name), kind.json_field())
            .await
        {
            Ok(object) if object["name"] == name => Ok(Some(object)),
            Ok(other) => Err(self
                .metadata
                .unexpected_response(200, other.to_string().as_bytes())),
            Err(Error::Rejected { code: 404, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Writes one object per request, because EdgeX rejects a whole batch for one invalid item.
    async fn write(&self, method: &'static str, kind: Kind, object: &Value) -> Result<(), Error> {
        let body = json!([{"apiVersion": "v3", kind.json_field(): object}]);
        self.send_and_parse(&self.metadata, method, kind.path_segment(), Some(&body))
            .await
            .map(drop)
    }

    pub async fn create(&self, kind: Kind, object: &Value) -> Result<(), Error> {
        self.write("POST", kind, object).await
    }

    /// Changes some fields of a device or service, or replaces a profile.
    pub async fn update(&self, kind: Kind, object: &Value) -> Result<(), Error> {
        self.write(if kind == Kind::Profile { "PUT" } else { "PATCH" }, kind, object)
            .await
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, kind: Kind, name: &str) -> Result<(), Error> {
        match self
            .send_and_parse(&self.metadata, "DELETE", &object_path(kind, name), None)
            .await
        {
            Ok(_) | Err(Error::Rejected { code: 404, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The `deviceCoreCommand` of a device.
    pub(crate) async fn core_commands(&self, device: &str) -> Result<Value, Error> {
        self.get_response_field(
            &self.command,
            &object_path(Kind::Device, device),
            "deviceCoreCommand",
        )
        .await
    }

    /// Issues a read command and returns its event. The URL that core-command reports is not used: it may be
    /// `localhost`.
    pub async fn read(&self, device: &str, command: &str) -> Result<Value, Error> {
        let path = format!(
            "{}/{}",
            object_path(Kind::Device, device),
            encode_segment(command)
        );
        self.get_response_field(&self.command, &path, "event").await
    }

    /// Issues a write command.
    pub async fn set(&self, device: &str, command: &str, values: &Value) -> Result<(), Error> {
        let path = format!(
            "{}/{}",
            object_path(Kind::Device, device),
            encode_segment(command)
        );
        let response = self
            .send_and_parse(&self.command, "PUT", &path, Some(values))
            .await?;
        // Some device services report a failed write with the status 200.
        match response["message"]
            .as_str()
            .filter(|it| it.contains("execWriteCmd"))
        {
            Some(message) => Err(Error::Rejected {
                code: 200,
                message: iot_plan::truncate(message, MAX_ERROR_MESSAGE_BYTES).to_owned(),
            }),
            None => Ok(()),
        }
    }
}

fn parse_api_error(response: &Value) -> Option<Error> {
    let code = response["statusCode"]
        .as_u64()
        .filter(|code| *code >= 300 && response["apiVersion"].is_string())?;
    // core-command quotes the whole response of the device service.
    let message = response["message"].as_str().unwrap_or_default();
    let quoted = message
        .split_once(", err: ")
        .and_then(|(_, rest)| serde_json::from_str::<Value>(rest).ok());
    let message = quoted
        .as_ref()
        .and_then(|it| it["message"].as_str())
        .unwrap_or(message);
    Some(Error::Rejected {
        code: code.try_into().ok()?,
        message: iot_plan::truncate(message, MAX_ERROR_MESSAGE_BYTES).to_owned(),
    })
}

impl Service {
    fn unexpected_response(&self, status: u16, body: &[u8]) -> Error {
        let body = String::from_utf8_lossy(&body[..body.len().min(MAX_UNEXPECTED_BODY_BYTES)]);
        Error::Unexpected {
            service: self.name,
            status,
            body: body.trim().to_owned(),
        }
    }
}
