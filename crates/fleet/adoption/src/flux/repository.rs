//! Resolves a `sourceRef` to the files that Flux's source-controller would serve.

use std::sync::Arc;

use fleet_api::roots::FLUX_SYSTEM;
use fleet_api::sources::{FluxFlags, Source};
use machinery::json::{items, strings, text};
use machinery::meta;
use serde_json::{Value, json};

use super::fields;
use super::inventory::is_tenants;
use crate::request::{Artifact, Copied, Origin, Output, Repository, clean, normalize};
use crate::scope::{Scope, Stop};
use crate::{Built, Describe as _, Finding, Id, Object, Request};

const GIT: &str = "GitRepository";
const OCI: &str = "OCIRepository";
/// The limit on the includes and copies of one artifact, at all depths.
const MAX_PARTS: usize = 64;
const UNVERIFIED: &str = "only the root's own commit can be verified, and only with its --verify-secret";

fn is_system(id: &Id) -> bool {
    id.namespace == FLUX_SYSTEM && id.name == FLUX_SYSTEM
}

/// Returns a repository's `ref` as a Source would have it. The space marks a range, even one that is also a branch's name.
fn reference_of(object: &Value) -> Option<String> {
    let fields: &[_] = match meta::kind(object) {
        GIT => &[
            ("commit", ""),
            ("name", ""),
            ("tag", "refs/tags/"),
            ("semver", " "),
            ("branch", "refs/heads/"),
        ],
        _ => &[("digest", ""), ("semver", " "), ("tag", "")],
    };
    let mut all = fields.iter().map(|it| [it.1, text(&object["spec"]["ref"][it.0])]);
    all.find(|it| !it[1].is_empty()).map(|it| it.concat())
}

/// Looks up the object that `holder` refers to, and checks its fields.
pub(super) fn source(
    reference: &Value,
    holder: &Value,
    flags: &FluxFlags,
    scope: &Scope<'_>,
) -> Result<Object, Stop> {
    let (kind, id) = (text(&reference["kind"]), Id::referenced(reference, holder));
    if flags.no_cross_namespace_refs == Some(true) && id.namespace != meta::namespace(holder) {
        return Err(format!(
            "{kind} {id} is in another namespace, which Flux's --no-cross-namespace-refs forbids"
        )
        .into());
    }
    let object = match scope.object(kind, &id) {
        Err(_) if is_system(&id) && (kind == GIT || kind == OCI && scope.url().starts_with("oci://")) => {
            return Ok(json!({"kind": kind, "metadata": id}).into());
        }
        found => found?,
    };
    fields::check(&object).finish().of(&object)?;
    Ok(object)
}

/// Checks any delivered object, because `flux-system` may be defined after the Kustomizations that use it.
pub(super) fn check_system_source(object: &Value, scope: &Scope<'_>) -> Result<(), Finding> {
    let verifies = [GIT, OCI].contains(&meta::kind(object))
        && is_system(&Id::of(object))
        && !object["spec"]["verify"].is_null();
    if verifies && !Source::view(scope.root).spec().verify().is_present() {
        Err(UNVERIFIED.at("spec.verify"))
    } else {
        Ok(())
    }
}

/// Returns the files of the source that `holder` refers to.
pub(super) fn artifact(
    reference: &Value,
    holder: &Value,
    flags: &FluxFlags,
    scope: &Scope<'_>,
) -> Result<Artifact, Stop> {
    Resolver {
        flags,
        scope,
        parts: 0,
    }
    .artifact(reference, holder)
}

/// Packs the chart of a HelmChart's `spec`.
pub(super) fn chart(
    spec: &Value,
    holder: &Value,
    flags: &FluxFlags,
    scope: &Scope<'_>,
) -> Result<Arc<Built>, Stop> {
    let (reference, name) = (&spec["sourceRef"], text(&spec["chart"]));
    let (artifact, path) = if reference["kind"] == "HelmRepository" {
        let repository = remote(
            &*source(reference, holder, flags, scope)?,
            text(&spec["version"]).to_owned(),
            scope,
        )?;
        (
            Artifact {
                origin: Origin::Chart(repository, name.to_owned()),
                ..Artifact::default()
            },
            String::new(),
        )
    } else {
        (artifact(reference, holder, flags, scope)?, clean(name))
    };
    let output = Output::Chart {
        values_files: strings(&spec["valuesFiles"]).map(clean).collect(),
        ignores_missing: spec["ignoreMissingValuesFiles"] == true,
    };
    scope.build(Request {
        artifact,
        path,
        output,
    })
}

fn remote(object: &Value, reference: String, scope: &Scope<'_>) -> Result<Repository, Stop> {
    let (spec, mut secrets) = (&object["spec"], Vec::new());
    if !["", "generic", "github"].contains(&text(&spec["provider"])) {
        return Err(format!(
            "{}: the hub does not have the cluster's cloud identity",
            spec["provider"]
        )
        .remedy("use secretRef")
        .at("spec.provider")
        .into());
    }
    for field in ["secretRef", "certSecretRef"] {
        if let Some(name) = spec[field]["name"].as_str() {
            secrets.push(
                scope
                    .credentials(&Id::new(meta::namespace(object), name))
                    .at(format!("spec.{field}"))?,
            );
        }
    }
    Ok(Repository {
        url: text(&spec["url"]).to_owned(),
        reference,
        secrets,
        insecure: spec["insecure"] == true,
        source_repos: None,
        project: String::new(),
    })
}

fn origin(object: &Value, holder: &Value, scope: &Scope<'_>) -> Result<Origin, Stop> {
    let (kind, written) = (meta::kind(object), reference_of(object));
    let reference = written.as_deref().unwrap_or(if kind == GIT {
        "refs/heads/master"
    } else {
        "latest"
    });
    let is_same_kind = (kind == OCI) == scope.url().starts_with("oci://");
    let is_first = is_system(&Id::of(object)) && (kind == GIT || is_same_kind);
    let has_own_url = is_same_kind && normalize(text(&object["spec"]["url"])) == normalize(scope.url());
    // As in Flux, a tenant must bring its own credentials for that URL.
    if !is_first && (!has_own_url || is_tenants(object)) {
        return remote(object, reference.to_owned(), scope).map(Origin::Other);
    }
    let followed = Source::view(scope.root).spec().reference().unwrap_or_default();
    // A working copy or a pinned commit stands for the ref that Flux follows.
    let is_assumed = || match scope
        .object(kind, &Id::new(FLUX_SYSTEM, FLUX_SYSTEM))
        .ok()
        .and_then(|it| reference_of(&it))
    {
        Some(system) => system == reference,
        None => [followed, "main", "master", "latest"].contains(&reference.trim_start_matches("refs/heads/")),
    };
    if reference == scope.reference
        || reference.trim() == followed
        || is_first && written.is_none()
        || scope.reference.is_empty() && is_assumed()
    {
        Ok(Origin::Root)
    } else if is_first || is_system(&Id::of(holder)) && meta::kind(holder) == super::KUSTOMIZATION {
        Err(format!(
            "it is {:?}, but the root follows {:?}",
            reference.trim(),
            scope.reference
        )
        .remedy("change it or the root's --ref")
        .at("spec.ref")
        .into())
    } else {
        Ok(Origin::RootAt(reference.to_owned()))
    }
}

struct Resolver<'a> {
    flags: &'a FluxFlags,
    scope: &'a Scope<'a>,
    parts: usize,
}

impl Resolver<'_> {
    fn artifact(&mut self, reference: &Value, holder: &Value) -> Result<Artifact, Stop> {
        self.parts += 1;
        if self.parts > MAX_PARTS {
            return Err(format!(
                "its sources form a cycle, or have more than {MAX_PARTS} includes and copies"
            )
            .into());
        }
        let object = source(reference, holder, self.flags, self.scope)?;
        let result = match meta::kind(&object) {
            GIT | OCI => self.repository(&object, holder),
            "ArtifactGenerator" => self.generated(&object, &reference["name"]),
            _ => Err("it is not supported as a source of files".into()),
        };
        if self.parts > MAX_PARTS {
            result
        } else {
            result.of(&object)
        }
    }

    fn repository(&mut self, object: &Value, holder: &Value) -> Result<Artifact, Stop> {
        let (spec, origin) = (&object["spec"], origin(object, holder, self.scope)?);
        let is_verified =
            matches!(origin, Origin::Root) && Source::view(self.scope.root).spec().verify().is_present();
        if !spec["verify"].is_null() && !is_verified {
            return Err(UNVERIFIED.at("spec.verify").into());
        }
        let is_unfiltered = spec["layerSelector"]["operation"] == "copy" || spec["include"][0].is_object();
        let artifact = Artifact {
            origin,
            ignore: if is_unfiltered {
                "!*"
            } else {
                text(&spec["ignore"])
            }
            .to_owned(),
            prefixes: strings(&spec["sparseCheckout"])
                .map(|it| it.trim_start_matches("./").to_owned())
                .collect(),
            has_submodules: spec["recurseSubmodules"] == true,
            is_whole: false,
        };
        if !spec["include"][0].is_object() {
            return Ok(artifact);
        }
        let mut copies = vec![Copied {
            artifact,
            ..Copied::default()
        }];
        for include in items(&spec["include"]) {
            let name = text(&include["repository"]["name"]);
            copies.push(Copied {
                artifact: self.artifact(&json!({"kind": GIT, "name": name}), object)?,
                from: clean(text(&include["fromPath"])),
                to: clean(
                    include["toPath"]
                        .as_str()
                        .filter(|it| !it.is_empty())
                        .unwrap_or(name),
                ),
                keeps_name: false,
            });
        }
        Ok(Artifact {
            origin: Origin::Copies(copies),
            ignore: text(&spec["ignore"]).to_owned(),
            ..Artifact::default()
        })
    }

    fn generated(&mut self, generator: &Value, name: &Value) -> Result<Artifact, Stop> {
        let (spec, mut copies) = (&generator["spec"], Vec::new());
        for copy in items(&spec["artifacts"])
            .filter(|it| it["name"] == *name)
            .flat_map(|it| items(&it["copy"]))
        {
            let invalid = |field: &str, problem: &str| {
                format!("{}: {problem}", copy[field]).at(format!("spec.artifacts[{name}].copy.{field}"))
            };
            let from = items(&spec["sources"]).find_map(|it| {
                Some((
                    it,
                    text(&copy["from"]).strip_prefix(&format!("@{}/", text(&it["alias"])))?,
                ))
            });
            let (reference, from) =
                from.ok_or_else(|| invalid("from", "it must start with the @alias/ of a source"))?;
            let to = text(&copy["to"])
                .strip_prefix("@artifact/")
                .ok_or_else(|| invalid("to", "it must start with @artifact/"))?;
            let directory = from.strip_suffix("/**").or((from == "**").then_some(""));
            if directory.unwrap_or(from).contains(['*', '?', '[']) {
                return Err(invalid("from", "the only supported pattern is a final **").into());
            } else if strings(&copy["exclude"]).any(|it| it.contains('/') && !it.starts_with("**/")) {
                return Err(invalid("exclude", "a pattern with a slash must start with **/").into());
            }
            let mut artifact = self.artifact(reference, generator)?;
            // Only the default exclusions apply to the result.
            artifact.ignore.extend(
                strings(&copy["exclude"])
                    .chain([".sourceignore"])
                    .flat_map(|it| ["\n", it]),
            );
            let to = clean(to);
            let slash = if !to.is_empty() && text(&copy["to"]).ends_with('/') {
                "/"
            } else {
                ""
            };
            copies.push(Copied {
                artifact,
                from: clean(directory.unwrap_or(from)),
                to: to + slash,
                keeps_name: directory.is_none(),
            });
        }
        Ok(Artifact {
            origin: Origin::Copies(copies),
            ..Artifact::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flux::kustomization::{RootKeys, build};
    use crate::{Fingerprint, Inputs};

    /// Its builds have a remote base, and their origin and output as a warning.
    struct Echo;

    impl Inputs for Echo {
        fn built(
            &self,
            _: Fingerprint,
            request: &Arc<Request>,
        ) -> Option<Result<Arc<Built>, crate::Findings>> {
            Some(Ok(Built {
                warnings: vec![format!("<{:?}> {:?}", request.artifact.origin, request.output)],
                has_remote_base: true,
                ..Built::default()
            }
            .into()))
        }

        fn copy(&self, _: &str, _: &Id) -> Option<Object> {
            None
        }
    }

    #[test]
    fn for_a_tenant_the_roots_keys_decrypt_only_the_roots_repository() {
        let (own, other) = ("https://host/platform", "https://host/tenant");
        let root = json!({"spec": {"url": own}});
        let holder = json!({"spec": {"sourceRef": {"kind": GIT, "name": "outer"}, "decryption": {"provider": "sops"}}});
        for (keys, outer, inner, expected) in [
            (RootKeys::All, other, other, true),
            (RootKeys::RootRepository, own, own, true),
            (RootKeys::RootRepository, own, other, false),
            (RootKeys::RootRepository, other, own, false),
            (RootKeys::Nothing, own, own, false),
        ] {
            let delivered = |_: &str, id: &Id| {
                let spec = if id.name == "outer" {
                    json!({"url": outer, "include": [{"repository": {"name": "inner"}}]})
                } else {
                    json!({"url": inner})
                };
                Some(json!({"apiVersion": "source.toolkit.fluxcd.io/v1", "kind": GIT, "metadata": id, "spec": spec}).into())
            };
            let scope = Scope::new(&root, "", &Echo, &delivered);
            let found = build(&holder, keys, &FluxFlags::default(), &scope)
                .unwrap()
                .0
                .warnings
                .concat();
            assert_eq!(found.contains("decryption: Some(Root)"), expected, "{found}");
        }
    }

    #[test]
    fn only_the_ref_that_the_root_follows_is_its_commit() {
        let (main, verify) = ("refs/heads/main", "verify: {secretRef: {name: a}}");
        for (root, followed, name, spec, expected) in [
            ("", main, "a", "", "RootAt(\"refs/heads/master\")"),
            ("", main, "a", "ref: {branch: main, tag: v1}", "refs/tags/v1"),
            ("", main, "a", "ref: {name: refs/heads/main}", "<Root>"),
            ("ref: 1.x", "refs/tags/1.2", "a", "ref: {semver: 1.x}", "<Root>"),
            ("", main, FLUX_SYSTEM, "ref: {branch: next}", "the root follows"),
            ("", "", FLUX_SYSTEM, "ref: {branch: next}", "<Root>"),
            ("", "", "a", "ref: {branch: next}", "RootAt"),
            (verify, main, FLUX_SYSTEM, verify, "<Root>"),
            (verify, main, "a", verify, "spec.verify"),
            (
                "flux: {noCrossNamespaceRefs: true}",
                main,
                "a",
                "",
                "another namespace",
            ),
            ("flux: {noRemoteBases: true}", main, "a", "", "a remote base"),
        ] {
            let parse = |url, rest| codec::yaml::parse_one(&format!("{{url: '{url}', {rest}}}")).unwrap();
            let (root, id) = (
                json!({"spec": parse("git@host:acme/a.git", root)}),
                Id::new(FLUX_SYSTEM, name),
            );
            let object = json!({"apiVersion": "source.toolkit.fluxcd.io/v1", "kind": GIT, "metadata": id, "spec": parse("https://host/acme/a", spec)});
            let delivered = |_: &str, wanted: &Id| (*wanted == id).then(|| object.clone().into());
            let holder =
                json!({"spec": {"sourceRef": {"kind": GIT, "namespace": FLUX_SYSTEM, "name": name}}});
            let flags = serde_json::from_value(root["spec"]["flux"].clone()).unwrap_or_default();
            let built = build(
                &holder,
                RootKeys::All,
                &flags,
                &Scope::new(&root, followed, &Echo, &delivered),
            );
            let found = built.map_or_else(|it| it.findings().to_string(), |it| it.0.warnings.concat());
            assert!(found.contains(expected), "{name} {spec}: {found}");
        }
    }
}
