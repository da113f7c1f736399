//! CustomResourceDefinitions: names, versions, conversion and status.

mod status;
mod versions;

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use machinery::json::list;
use machinery::names;
use serde_json::{Value, json};

use crate::{Field, Generation, Strategy, default_field, field_mut, lookup};
use status::{APPROVAL_ANNOTATION, ApprovalState};
pub use status::{CLEANUP, TakenNames, begin_deletion, end_deletion, is_condition_true, update_status};

/// The supported `ConversionReview` versions.
pub const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

pub(crate) static CRD: Strategy = Strategy {
    status_resets: &["spec", "metadata"],
    default: Some(default),
    create: Some(|crd| {
        crd["status"] = json!({"acceptedNames": {"plural": "", "kind": ""}});
        record_storage_version(crd);
    }),
    update: Some(|crd, _| record_storage_version(crd)),
    update_status: Some(|crd, _, _| default_stored_versions(crd)),
    validate: Some(validate),
    validate_status: Some(|crd| validate_names(crd.at("status.acceptedNames"))),
    warn: Some(versions::warn_formats),
    generation: Generation::Spec,
    unconditional_update: false,
    ..Strategy::PLAIN
};

/// The name of the version in which objects are written.
pub fn storage_version(crd: &Value) -> Option<&str> {
    let mut versions = list(&crd["spec"]["versions"]).iter();
    Some(
        versions.find(|version| version["storage"] == true)?["name"]
            .as_str()
            .unwrap_or_default(),
    )
}

fn default_stored_versions(crd: &mut Value) {
    if list(&crd["status"]["storedVersions"]).is_empty() {
        record_storage_version(crd);
    }
}

fn default(crd: &mut Value) {
    default_stored_versions(crd);
    let Some(spec) = field_mut(crd, "spec") else {
        return;
    };
    versions::prune_schemas(spec);
    default_field(spec, "conversion", json!({"strategy": "None"}));
    if let Some(Value::Object(conversion)) = spec.get_mut("conversion") {
        let is_empty = |webhook: &Value| {
            webhook["clientConfig"].is_null() && list(&webhook["conversionReviewVersions"]).is_empty()
        };
        conversion.retain(|field, value| field != "webhook" || !is_empty(value));
    }
    if let Some(service) = spec.pointer_mut("/conversion/webhook/clientConfig/service") {
        default_field(service, "port", 443);
    }
    if let Some(names) = field_mut(spec, "names") {
        let kind = names["kind"].as_str().unwrap_or_default().to_owned();
        if !kind.is_empty() {
            default_field(names, "singular", kind.to_lowercase());
            default_field(names, "listKind", format!("{kind}List"));
        }
    }
}

fn record_storage_version(crd: &mut Value) {
    let mut stored = list(&crd["status"]["storedVersions"]).to_vec();
    if let Some(version) = storage_version(crd).map(Value::from)
        && !stored.contains(&version)
    {
        stored.push(version);
        machinery::meta::ensure_map(crd, "status").insert("storedVersions".to_owned(), stored.into());
    }
}

fn validate(crd: Field<'_>) {
    let spec = crd.at("spec");
    let (group, names) = (spec.at("group"), spec.at("names"));
    if !crd.is_update() {
        let expected = format!("{}.{}", names.at("plural").text(), group.text());
        for path in ["metadata.generateName", "metadata.name"] {
            let name = crd.at(path);
            name.must(
                name.is_empty() || name.text() == expected,
                "must be spec.names.plural+\".\"+spec.group",
            );
        }
    }
    group.required().is(group_name_problems);
    spec.at("scope").required().one_of(&["Cluster", "Namespaced"]);
    versions::validate(spec);
    for name in ["plural", "singular", "kind", "listKind"] {
        names.at(name).required();
    }
    validate_names(names);
    validate_conversion(spec.at("conversion"));
    if is_condition_true(crd.old(), "Established") {
        spec.at("scope").or_empty().immutable();
        names.at("kind").or_empty().immutable();
    }
    group.or_empty().immutable();
    names.at("plural").or_empty().immutable();
    validate_stored_versions(crd);
    validate_approval(crd);
    let preserve_unknown_fields = spec.at("preserveUnknownFields");
    preserve_unknown_fields.must(
        !preserve_unknown_fields.is_true(),
        "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead",
    );
}

/// Joins a name's validation errors into one message.
fn join_problems(prefix: &str, problems: &[String]) -> Vec<String> {
    Vec::from_iter((!problems.is_empty()).then(|| format!("{prefix}{}", problems.join(","))))
}

fn dns_label_problems(text: &str) -> Vec<String> {
    join_problems("", &names::dns1035_label_problems(text))
}

fn kind_name_problems(text: &str) -> Vec<String> {
    let problems = names::dns1035_label_problems(&text.to_lowercase());
    join_problems("may have mixed case, but should otherwise match: ", &problems)
}

fn group_name_problems(text: &str) -> Vec<String> {
    match names::dns1123_subdomain_problems(text).as_slice() {
        [] => crate::formats::problem_unless(text.contains('.'), "should be a domain with at least one dot"),
        problems => join_problems("", problems),
    }
}

fn validate_names(names: Field<'_>) {
    names.at("plural").optional().is(dns_label_problems);
    names.at("singular").optional().is(dns_label_problems);
    let kind = names.at("kind").optional().is(kind_name_problems);
    let list = names.at("listKind").optional().is(kind_name_problems);
    list.must(
        !kind.is_set() || kind.value != list.value,
        "kind and listKind may not be the same",
    );
    for list_name in ["shortNames", "categories"] {
        names.at(list_name).each(|item| {
            item.is(dns_label_problems);
        });
    }
}

fn validate_conversion(conversion: Field<'_>) {
    let strategy = conversion.at("strategy");
    let preserves_unknown_fields = conversion.root().at("spec.preserveUnknownFields").is_true();
    strategy.must(
        !preserves_unknown_fields || strategy.text() == "None",
        "must be None if spec.preserveUnknownFields is true",
    );
    strategy.required().one_of(&["None", "Webhook"]);
    let client_config = conversion
        .at("webhook.clientConfig")
        .reported_as("webhookClientConfig");
    let review_versions = conversion
        .at("webhook.conversionReviewVersions")
        .reported_as("conversionReviewVersions");
    if strategy.text() != "Webhook" {
        for field in [client_config, review_versions.optional()] {
            field.forbid_if_set("should not be set when strategy is not set to Webhook");
        }
        return;
    }
    client_config
        .required_as("required when strategy is set to Webhook")
        .then(crate::admission::validate_client_config);
    // Validate `caBundle` only if the stored CRD is established and its bundle is usable. A new CRD may hold a
    // placeholder until a certificate is injected, and does not become established until then.
    let crd = conversion.root();
    if is_condition_true(crd.old(), "Established") && has_usable_ca_bundle(crd.old()) {
        let why = "unable to load root certificates: unable to parse bytes as PEM block";
        client_config
            .at("caBundle")
            .must(has_usable_ca_bundle(crd.value), why);
    }
    let mut seen_versions = BTreeSet::new();
    for version in review_versions.items() {
        if seen_versions.insert(version.text()) {
            version.is(names::dns1035_label_problems);
        } else {
            version.invalid("duplicate version");
        }
    }
    let is_supported = seen_versions.is_empty()
        || REVIEW_VERSIONS
            .iter()
            .any(|supported| seen_versions.contains(supported));
    review_versions
        .required()
        .must(is_supported, "must include at least one of v1, v1beta1");
}

/// Returns whether the conversion webhook's CA bundle is unset or holds PEM certificates.
fn has_usable_ca_bundle(crd: &Value) -> bool {
    let bundle = lookup(crd, "spec.conversion.webhook.clientConfig.caBundle");
    let pem = STANDARD
        .decode(bundle.as_str().unwrap_or_default())
        .unwrap_or_default();
    pem.is_empty() || String::from_utf8_lossy(&pem).contains("-----BEGIN CERTIFICATE-----")
}

fn validate_stored_versions(crd: Field<'_>) {
    let (stored, versions) = (crd.at("status.storedVersions"), crd.at("spec.versions"));
    if stored.is_empty() {
        return stored.invalid("must have at least one stored version");
    }
    let mut unmatched_versions: BTreeSet<&str> = stored.items().map(|name| name.text()).collect();
    for version in versions.list() {
        let name = version["name"].as_str().unwrap_or_default();
        let is_valid = unmatched_versions.remove(name) || version["storage"] != true;
        stored.must(is_valid, format_args!("must have the storage version {name}"));
    }
    for version in (0..stored.len())
        .rev()
        .map(|index| stored.item(index))
        .filter(|version| unmatched_versions.remove(version.text()))
    {
        let name = version.text();
        version.invalid(format_args!(
            "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions \
             until a storage migration ensures no data remains persisted in {name} and removes {name} from \
             status.storedVersions"
        ));
    }
}

fn validate_approval(crd: Field<'_>) {
    let Some(approval) = ApprovalState::from_crd(crd.value) else {
        return;
    };
    let annotations = crd.at("metadata.annotations");
    let annotation = annotations.key(APPROVAL_ANNOTATION);
    if ApprovalState::from_crd(crd.old()) == Some(approval) {
        return;
    }
    match approval {
        ApprovalState::Missing => annotation.report_required(&approval.message("")),
        ApprovalState::Invalid => annotation.invalid(approval.message("")),
        ApprovalState::Approved | ApprovalState::Unapproved => {}
    }
}
