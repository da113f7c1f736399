//! Content negotiation by the `Accept` header.

use std::borrow::Cow;

use machinery::{ApiError, Reason};
use serde_json::{Value, json};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Json,
    Yaml,
    Protobuf,
}

impl Encoding {
    pub fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
            Self::Protobuf => "application/vnd.kubernetes.protobuf",
        }
    }

    /// Returns the `Content-Type` of a watch stream.
    pub fn stream_content_type(self) -> &'static str {
        match self {
            Self::Json | Self::Yaml => "application/json",
            Self::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        }
    }
}

/// The representation of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    Object,
    /// `meta.k8s.io/v1 Table`.
    Table,
    /// `meta.k8s.io/v1 PartialObjectMetadata` (or its list).
    Metadata,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Accepted {
    pub encoding: Encoding,
    pub form: Form,
    /// Whether Tables and metadata use `meta.k8s.io/v1beta1`, an alias of `v1`.
    pub beta: bool,
    /// Whether the client requested `PartialObjectMetadataList`.
    pub as_list: bool,
}

impl Accepted {
    /// Checks that the requested form suits a list or a single object.
    ///
    /// # Errors
    /// 406 for list metadata of a single object, and vice versa.
    pub fn check_shape(self, is_list: bool) -> Result<(), ApiError> {
        if self.form != Form::Metadata || self.as_list == is_list {
            return Ok(());
        }
        let text = if is_list {
            "you requested PartialObjectMetadata, but the requested object is a list"
        } else {
            "you requested PartialObjectMetadataList, but the requested object is not a list"
        };
        Err(ApiError::new(Reason::NotAcceptable, text.to_owned()))
    }

    /// Converts Tables and metadata to the requested version.
    pub fn in_version(self, value: &Value) -> Cow<'_, Value> {
        if !self.beta {
            return Cow::Borrowed(value);
        }
        let mut value = value.clone();
        to_v1beta1(&mut value);
        for row in value["rows"].as_array_mut().into_iter().flatten() {
            row.get_mut("object").map(to_v1beta1);
        }
        let items = value.get_mut("items").and_then(Value::as_array_mut);
        items.into_iter().flatten().for_each(to_v1beta1);
        Cow::Owned(value)
    }
}

fn to_v1beta1(value: &mut Value) {
    if value["apiVersion"] == "meta.k8s.io/v1" {
        value["apiVersion"] = json!("meta.k8s.io/v1beta1");
    }
}

impl Default for Accepted {
    fn default() -> Self {
        Self {
            encoding: Encoding::Json,
            form: Form::Object,
            beta: false,
            as_list: false,
        }
    }
}

/// What an endpoint supports besides JSON and YAML objects.
#[derive(Debug, Clone, Copy)]
pub struct Offer {
    pub protobuf: bool,
    /// Tables and `PartialObjectMetadata`.
    pub tables_and_metadata: bool,
}

/// Picks the best offer for an `Accept` header. An empty header means JSON.
///
/// # Errors
/// 406 if no offer is acceptable.
pub fn negotiate(accept: &str, offer: Offer) -> Result<Accepted, ApiError> {
    if accept.trim().is_empty() {
        return Ok(Accepted::default());
    }
    media_ranges(accept)
        .into_iter()
        .find_map(|clause| match_media_range(clause, offer))
        .ok_or_else(|| not_acceptable(offer))
}

/// Like [`negotiate`], for objects that may come from a newer Kubernetes. Protobuf would lose their new fields, so it
/// is chosen only for a client that accepts no other encoding.
///
/// # Errors
/// 406 if no offer is acceptable.
pub fn negotiate_lossless(accept: &str, offer: Offer) -> Result<Accepted, ApiError> {
    let best = negotiate(accept, offer)?;
    let without_protobuf = negotiate(
        accept,
        Offer {
            protobuf: false,
            ..offer
        },
    );
    Ok(without_protobuf
        .ok()
        .filter(|it| it.form == best.form)
        .unwrap_or(best))
}

/// Picks one of the `offered` media types. The first is the default.
///
/// # Errors
/// 406 if none is acceptable.
pub fn media_type(accept: &str, offered: &[&'static str]) -> Result<&'static str, ApiError> {
    let first = offered.first().copied();
    if accept.trim().is_empty() {
        return first.ok_or_else(|| not_acceptable_error(offered));
    }
    let find = |clause: &str| match clause.split(';').next().unwrap_or_default().trim() {
        "*/*" | "application/*" => first,
        media => offered
            .iter()
            .find(|offer| offer.eq_ignore_ascii_case(media))
            .copied(),
    };
    media_ranges(accept)
        .into_iter()
        .find_map(find)
        .ok_or_else(|| not_acceptable_error(offered))
}

/// Returns the accepted media ranges, best first.
fn media_ranges(accept: &str) -> Vec<&str> {
    let mut clauses: Vec<(f32, &str)> = accept
        .split(',')
        .map(|clause| (quality(clause), clause.trim()))
        .filter(|(quality, _)| *quality > 0.0)
        .collect();
    clauses.sort_by(|a, b| b.0.total_cmp(&a.0));
    clauses.into_iter().map(|(_, clause)| clause).collect()
}

fn quality(clause: &str) -> f32 {
    parameters(clause)
        .find(|(key, _)| *key == "q")
        .and_then(|(_, value)| value.parse().ok())
        .unwrap_or(1.0)
}

fn parameters(clause: &str) -> impl Iterator<Item = (&str, &str)> {
    clause
        .split(';')
        .skip(1)
        .filter_map(|parameter| parameter.split_once('='))
        .map(|(key, value)| (key.trim(), value.trim().trim_matches('"')))
}

fn match_media_range(clause: &str, offer: Offer) -> Option<Accepted> {
    let media = clause.split(';').next().unwrap_or_default().trim();
    let encoding = match media.to_ascii_lowercase().as_str() {
        "application/json" | "*/*" | "application/*" => Encoding::Json,
        "application/yaml" | "text/yaml" => Encoding::Yaml,
        "application/vnd.kubernetes.protobuf" if offer.protobuf => Encoding::Protobuf,
        _ => return None,
    };
    let parameter = |name: &str| {
        parameters(clause)
            .find(|(key, _)| *key == name)
            .map(|(_, value)| value)
    };
    let form = match parameter("as") {
        None => Form::Object,
        Some(_) if !offer.tables_and_metadata || parameter("g") != Some("meta.k8s.io") => return None,
        Some("Table") => Form::Table,
        Some("PartialObjectMetadata" | "PartialObjectMetadataList") => Form::Metadata,
        Some(_) => return None,
    };
    let beta = match (form, parameter("v")) {
        (Form::Object, _) | (_, Some("v1")) => false,
        (_, Some("v1beta1")) => true,
        (_, _) => return None,
    };
    if (form == Form::Table || beta) && encoding == Encoding::Protobuf {
        return None;
    }
    Some(Accepted {
        encoding,
        form,
        beta,
        as_list: parameter("as") == Some("PartialObjectMetadataList"),
    })
}

fn not_acceptable(offer: Offer) -> ApiError {
    let mut accepted = vec!["application/json", "application/yaml"];
    if offer.protobuf {
        accepted.push("application/vnd.kubernetes.protobuf");
    }
    not_acceptable_error(&accepted)
}

fn not_acceptable_error(accepted: &[&str]) -> ApiError {
    ApiError::new(
        Reason::NotAcceptable,
        format!(
            "only the following media types are accepted: {}",
            accepted.join(", ")
        ),
    )
}

pub(crate) fn accepts_gzip(header: &str) -> bool {
    header.split(',').any(|clause| {
        let name = clause.split(';').next().unwrap_or_default().trim();
        name.eq_ignore_ascii_case("gzip") && quality(clause) > 0.0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protobuf_is_the_last_choice_for_newer_objects() {
        let offer = Offer {
            protobuf: true,
            tables_and_metadata: true,
        };
        for (rest, expected) in [
            (",application/json", Encoding::Json),
            (", */*", Encoding::Json),
            ("", Encoding::Protobuf),
            (
                ";as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json",
                Encoding::Protobuf,
            ),
        ] {
            let accept = format!("{}{rest}", Encoding::Protobuf.content_type());
            assert_eq!(
                negotiate_lossless(&accept, offer).unwrap().encoding,
                expected,
                "{accept}"
            );
        }
    }

    #[test]
    fn follows_the_accept_header() {
        let all = Offer {
            protobuf: true,
            tables_and_metadata: true,
        };
        let custom = Offer {
            protobuf: false,
            tables_and_metadata: true,
        };
        let check = |accept: &str, offer: Offer| match negotiate(accept, offer) {
            Ok(accepted) => format!("{:?} {:?}", accepted.encoding, accepted.form),
            Err(error) => error.code.to_string(),
        };
        let kubectl = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        assert_eq!(check("", all), "Json Object");
        assert_eq!(check("*/*", all), "Json Object");
        assert_eq!(check(kubectl, all), "Json Table");
        assert_eq!(
            check(
                kubectl,
                Offer {
                    protobuf: true,
                    tables_and_metadata: false
                }
            ),
            "Json Object"
        );
        let go = "application/vnd.kubernetes.protobuf, application/json";
        assert_eq!(check(go, all), "Protobuf Object");
        assert_eq!(check(go, custom), "Json Object");
        assert_eq!(check("application/vnd.kubernetes.protobuf", custom), "406");
        assert_eq!(
            check("application/json;q=0.5,application/yaml", all),
            "Yaml Object"
        );
        assert_eq!(
            check(
                "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
                all
            ),
            "Protobuf Metadata"
        );
        assert_eq!(check("text/html", all), "406");
        let media = |accept: &str| media_type(accept, &["application/json", "application/x@v1"]).ok();
        assert_eq!(media(""), Some("application/json"));
        assert_eq!(media("text/html, */*;q=0.1"), Some("application/json"));
        assert_eq!(
            media("application/json;q=0.5, application/x@v1"),
            Some("application/x@v1")
        );
        assert_eq!(media("text/html"), None);
        assert!(accepts_gzip("deflate, gzip;q=0.8") && !accepts_gzip("gzip;q=0") && !accepts_gzip(""));
    }
}
