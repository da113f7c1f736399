//! Finds the chart of a HelmRelease.

use fleet_api::chart_version::is_exact;
use fleet_api::entry::Digest;
use fleet_api::feed::Feed;
use fleet_api::releases::Release;
use fleet_api::sources::FluxFlags;
use machinery::json::{list, text};
use machinery::meta;
use serde_json::{Value, json};

use crate::flux::inventory::is_tenants;
use crate::flux::repository;
use crate::scope::{Scope, Stop};
use crate::{Describe as _, Finding, Id, Part};

const CHART_LAYER: &str = "application/vnd.cncf.helm.chart.content.v1.tar+gzip";

/// Returns the fields of a HelmChart's spec that name the chart. Its build and warnings go to `part`.
pub(super) fn locate(
    definition: &Value,
    flags: &FluxFlags,
    scope: &Scope<'_>,
    part: &mut Part,
    release: &mut Release,
) -> Result<Value, Stop> {
    let mut locator = Locator {
        flags,
        scope,
        part,
        release,
    };
    match (
        &definition["spec"]["chart"]["spec"],
        &definition["spec"]["chartRef"],
    ) {
        (spec @ Value::Object(_), Value::Null) => locator.by_spec(spec, definition).at("spec.chart.spec"),
        (Value::Null, reference @ Value::Object(_)) => {
            locator.by_reference(reference, definition).at("spec.chartRef")
        }
        _ => Err("exactly one of chart.spec and chartRef must be set"
            .at("spec")
            .into()),
    }
}

struct Locator<'a> {
    flags: &'a FluxFlags,
    scope: &'a Scope<'a>,
    part: &'a mut Part,
    release: &'a mut Release,
}

impl Locator<'_> {
    fn by_reference(&mut self, reference: &Value, holder: &Value) -> Result<Value, Stop> {
        if reference["kind"] == "ExternalArtifact" {
            return self.by_spec(&json!({"chart": ".", "sourceRef": reference}), holder);
        }
        let source = repository::source(reference, holder, self.flags, self.scope)?;
        let located = match meta::kind(&source) {
            "HelmChart" => self.by_spec(&source["spec"], &source),
            _ => oci_chart(&source["spec"])
                .map_err(Stop::from)
                .and_then(|it| self.with_access(it, &source)),
        };
        located.of(&source)
    }

    /// `spec` is that of one of Flux's HelmCharts.
    fn by_spec(&mut self, spec: &Value, holder: &Value) -> Result<Value, Stop> {
        let [reference, files] = ["sourceRef", "valuesFiles"].map(|it| &spec[it]);
        if reference["kind"] != "HelmRepository" || !list(files).is_empty() {
            if reference["kind"] != "ExternalArtifact" && spec["reconcileStrategy"] != "Revision" {
                let source = json!([
                    Id::referenced(reference, holder),
                    spec["chart"],
                    spec["version"],
                    files
                ]);
                self.release.versioned_source = Some(format!(
                    "{:.16}",
                    Digest::from_bytes(source.to_string().as_bytes()).hex()
                ));
            }
            let built = self
                .part
                .built
                .insert(repository::chart(spec, holder, self.flags, self.scope)?);
            return Ok(Value::clone(&built.objects[0]));
        }
        let source = repository::source(reference, holder, self.flags, self.scope)?;
        let version = spec["version"]
            .as_str()
            .filter(|it| !it.is_empty())
            .unwrap_or("*");
        let located = json!({"repo": text(&source["spec"]["url"]).trim_end_matches('/'), "chart": spec["chart"], "version": version});
        self.with_access(located, &source).of(&source)
    }

    /// Adds how the repository is reached.
    fn with_access(&mut self, mut located: Value, source: &Value) -> Result<Value, Stop> {
        let spec = &source["spec"];
        match text(&spec["url"]).split_once("://") {
            Some(("oci", _)) if spec["insecure"] == true => located["plainHTTP"] = json!(true),
            Some(("oci" | "http" | "https", _)) => {}
            _ => {
                return Err("it must start with http://, https:// or oci://"
                    .at("spec.url")
                    .into());
            }
        }
        let [login, certificate] = ["secretRef", "certSecretRef"].map(|it| spec[it]["name"].as_str());
        if login.zip(certificate).is_some_and(|(a, b)| a != b) {
            return Err("a chart has only one pull secret"
                .remedy("name the same Secret as secretRef")
                .at("spec.certSecretRef")
                .into());
        }
        if let Some(name) = login.or(certificate) {
            let secret = self.scope.credentials(&Id::new(meta::namespace(source), name))?;
            if let Some(key) = ["tls.crt", "certFile", "caFile"]
                .iter()
                .find(|it| secret["data"].get(it).is_some())
            {
                return Err(format!("the key {key} of Secret {name} is not supported")
                    .remedy("a pull secret has a login and ca.crt")
                    .into());
            }
            located["chartPullSecret"] = json!({"name": meta::name(&secret)});
        }
        self.release.has_tenant_registry = is_tenants(source) && text(&spec["url"]).starts_with("oci://");
        if let Some(provider) = spec["provider"]
            .as_str()
            .filter(|it| *it != "generic" && login.is_none())
        {
            if self.release.has_tenant_registry {
                return Err(
                    format!("{provider}: a tenant does not get the controllers' cloud identity")
                        .remedy("use secretRef, or let the platform define this repository")
                        .at("spec.provider")
                        .into(),
                );
            }
            let title = Feed::from_object(source);
            self.part.warnings.push(format!("{title}: spec.provider: {provider}: the controllers need a --credential-helper for this registry"));
        }
        Ok(located)
    }
}

/// Reads the spec of an OCIRepository.
fn oci_chart(spec: &Value) -> Result<Value, Finding> {
    let url = text(&spec["url"]).trim_end_matches('/');
    let (repo, chart) = url
        .rsplit_once('/')
        .filter(|it| it.0.starts_with("oci://"))
        .ok_or("it must be oci://HOST/PATH")
        .at("spec.url")?;
    if let Some(layer) = spec["layerSelector"]["mediaType"]
        .as_str()
        .filter(|it| *it != CHART_LAYER)
    {
        return Err(format!("{layer:?}: a chart must be pushed with Helm").at("spec.layerSelector.mediaType"));
    } else if !spec["ignore"].is_null() && spec["layerSelector"]["operation"] != "copy" {
        return Err("a chart is installed with all its files".at("spec.ignore"));
    }
    let (chart, version) = match ["digest", "semver", "tag"].map(|it| text(&spec["ref"][it])) {
        // A tag cannot contain a plus sign.
        ["", "", tag] if is_exact(&tag.replace('_', "+")) => (chart.to_owned(), tag.replace('_', "+")),
        ["", "", tag] => {
            return Err(format!("{tag:?}: it must be a version of the chart")
                .remedy("or set ref.semver or ref.digest")
                .at("spec.ref.tag"));
        }
        ["", range, _] => {
            return Ok(json!({"repo": repo, "chart": chart, "version": range, "prefixedTags": true}));
        }
        [digest, ..] => (format!("{chart}@{digest}"), String::new()),
    };
    Ok(json!({"repo": repo, "chart": chart, "version": version}))
}
