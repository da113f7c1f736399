//! From a repository's files to the decisions about its applications. The cluster `a` has the directory `c/a`, and `b` has `c/b`.

use std::collections::BTreeMap;
use std::sync::Arc;

use distribution::directories::Directories;
use fleet_api::roots::RequiredState;
use machinery::meta;
use machinery::patch::merge_patch;
use serde_json::{Value, json};

use super::{Applications, Copies, Expander, Live, Records};
use crate::Context;
use crate::build::files::{Files, tests::commit};

mod argocd;
mod exclusions;
mod limits;
mod remedies;
mod unchanged;

fn object(api_version: &str, kind: &str, id: &str, mut fields: Value) -> String {
    let (namespace, name) = id.split_once('/').unwrap_or(("flux-system", id));
    merge_patch(
        &mut fields,
        &json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": namespace, "name": name}}),
    );
    format!("---\n{}", codec::yaml::to_string(&fields))
}

/// Returns a Kustomization of the directory `map`, unless `spec` says otherwise.
fn ks(id: &str, spec: &str) -> String {
    let mut all = json!({"interval": "1m", "prune": true, "path": "map",
        "sourceRef": {"kind": "GitRepository", "namespace": "flux-system", "name": "flux-system"}});
    merge_patch(&mut all, &codec::yaml::parse_one(&format!("{{{spec}}}")).unwrap());
    object(
        "kustomize.toolkit.fluxcd.io/v1",
        "Kustomization",
        id,
        json!({"spec": all}),
    )
}

fn map(id: &str, value: &str) -> String {
    object("v1", "ConfigMap", id, json!({"data": {"V": value}}))
}

fn binding(kind: &str, id: &str, role: &str) -> String {
    let subject = json!({"kind": "ServiceAccount", "namespace": "shop", "name": "team"});
    object(
        "rbac.authorization.k8s.io/v1",
        kind,
        id,
        json!({"roleRef": {"kind": "ClusterRole", "name": role}, "subjects": [subject]}),
    )
}

#[derive(Default)]
struct Hub {
    expander: Expander,
    live: BTreeMap<String, Live>,
    /// A patch of the root's spec.
    spec: serde_json::Map<String, Value>,
    /// A patch of the clusters' metadata, by their names.
    clusters: serde_json::Map<String, Value>,
}

impl Hub {
    /// Each directory has one file.
    async fn plan(&mut self, directories: &[(&str, String)]) -> Applications {
        self.try_plan(directories).await.unwrap()
    }

    async fn try_plan(&mut self, directories: &[(&str, String)]) -> Result<Applications, adoption::Finding> {
        let usual = [("map", map("shop/map", "${V}")), ("c/b", ks("other", ""))];
        let files = Vec::from_iter(
            usual
                .iter()
                .chain(directories)
                .map(|it| (format!("{}/all.yaml", it.0), &*it.1)),
        );
        let mut root = json!({"metadata": {"namespace": "default", "name": "r"},
            "spec": {"url": "https://git.test/r", "format": "flux", "path": "c/{{ .cluster.name }}", "clusterSelector": {}}});
        let mut clusters = json!({"a": {}, "b": {}});
        merge_patch(&mut root["spec"], &json!(self.spec));
        merge_patch(&mut clusters, &json!(self.clusters));
        let clusters = machinery::json::entries(&clusters).map(|(name, metadata)| {
            let mut cluster =
                json!({"metadata": {"namespace": name, "name": name}, "spec": {"clusterId": name}});
            merge_patch(&mut cluster["metadata"], metadata);
            Arc::new(cluster)
        });
        let context = Context {
            clusters: clusters.collect(),
            ..Context::default()
        };
        let repo = Files::of_commit(
            &commit(files.iter().map(|it| (&*it.0, it.1))),
            "",
            &context.remotes,
        );
        self.expander.invalidate();
        let expansion = self
            .expander
            .expand(
                &root,
                &crate::Target::new("", ""),
                repo,
                &context,
                &Copies::default(),
                &Records::new(&self.live),
            )
            .await?;
        Ok(Applications::new(
            &root,
            expansion.into(),
            &context.clusters,
            &self.live,
        ))
    }

    /// Also makes the applications Ready.
    async fn deliver(&mut self, directories: &[(&str, String)]) -> Applications {
        let all = self.plan(directories).await;
        for (name, planned) in all.planned.iter().filter(|it| it.1.problems().is_empty()) {
            let mut source = planned.source.clone();
            source["status"] = json!({"observedGeneration": 0, "revision": {"renderedDigest": planned.digest.to_string()},
                "conditions": [{"type": "Ready", "status": "True"}, {"type": "Synced", "status": "True"}]});
            let bound = Vec::from_iter(
                planned
                    .directories
                    .iter()
                    .map(|it| format!("{0}/{0}", it.trim_start_matches("c/"))),
            );
            self.live.insert(
                name.clone(),
                Live {
                    source: source.into(),
                    subscription: json!({"status": {"bindingClusters": bound}}).into(),
                },
            );
        }
        all
    }
}

fn held(all: &Applications) -> String {
    let held = all.planned.iter().filter(|it| !it.1.problems().is_empty());
    Vec::from_iter(held.map(|it| &it.0[2..])).join(" ")
}

#[tokio::test]
async fn a_bad_definition_holds_only_its_application_and_names_its_file() {
    for (definitions, expected, message) in [
        (ks("x", "typo: 1"), "x", "spec.typo"),
        (ks("x", "path: missing"), "x", "missing"),
        (ks("x", "path: nested, typo: 1"), "child x", "spec.typo"),
        (
            ks("x", "dependsOn: [{name: z}]")
                + &ks("z", "dependsOn: [{name: x}]")
                + &ks("w", "dependsOn: [{name: x}]"),
            "x z",
            "r.x -> r.z -> r.x",
        ),
        (
            ks("x", "dependsOn: [{name: z}]"),
            "x",
            "no application defines Kustomization flux-system/z",
        ),
        (
            ks("x", "postBuild: {substituteFrom: [{kind: Secret, name: s}]}"),
            "x",
            "source copy r secret/flux-system/s",
        ),
        (ks("x", "path: again"), "x", "defined differently"),
    ] {
        let all = Hub::default()
            .plan(&[
                ("c/a", definitions + &ks("good", "")),
                ("nested", ks("child", "")),
                ("again", ks("x", "")),
            ])
            .await;
        let holds = all.planned["r.x"].holds.to_string();
        assert_eq!(held(&all), expected, "{holds}");
        assert!(
            holds.contains(message) && holds.contains("c/a/all.yaml: line "),
            "{holds}"
        );
    }
}

#[tokio::test]
async fn a_tenant_defines_only_what_its_service_account_could_create() {
    for (role, tenant, expected) in [
        ("admin", ks("shop/x", ""), "user"),
        ("view", ks("shop/x", ""), "shop.x user"),
        ("cluster-admin", ks("x", ""), "user x"),
        (
            "cluster-admin",
            ks("x", "") + &binding("ClusterRoleBinding", "shop/own", "cluster-admin"),
            "user x",
        ),
        ("cluster-admin", ks("rbac", ""), "shop.team user"),
        // Otherwise `user` would have its variables.
        ("cluster-admin", map("vars", "forged"), "user"),
    ] {
        let top = ks("shop/team", "path: tenant, serviceAccountName: team")
            + &ks("rbac", "path: rbac")
            + &ks(
                "user",
                "postBuild: {substituteFrom: [{kind: ConfigMap, name: vars}]}",
            );
        let all = Hub::default()
            .plan(&[
                ("c/a", top),
                ("rbac", binding("RoleBinding", "shop/team", role)),
                ("tenant", tenant.clone()),
            ])
            .await;
        assert_eq!(held(&all), expected, "{role} {tenant}");
    }
}

#[tokio::test]
async fn the_flags_of_flux_apply_and_its_controllers_are_not_delivered() {
    let pod = json!({"spec": {"containers": [{"args": ["--default-service-account=tenant"]}]}});
    let controller = object(
        "apps/v1",
        "Deployment",
        "kustomize-controller",
        json!({"spec": {"template": pod}}),
    );
    let all = Hub::default()
        .plan(&[("c/a", ks("shop/x", "") + &controller)])
        .await;
    assert_eq!(
        all.variants("r.shop.x")
            .next()
            .unwrap()
            .1
            .content
            .terms
            .service_account
            .as_deref(),
        Some("shop/tenant")
    );
    let top = all.build("r.flux-system", &Directories::default(), &[]).directory;
    assert_eq!((top.objects.len(), top.skipped.len()), (0, 1));
    let all = Hub::default()
        .plan(&[("c/a", ks("flux", "path: flux")), ("flux", controller)])
        .await;
    assert!(
        all.problems[0]
            .to_string()
            .ends_with(r#"spec.flux to {"defaultServiceAccount":"tenant"}"#),
        "{:?}",
        all.problems
    );
}

#[tokio::test]
async fn a_commit_changes_only_the_applications_that_read_it() {
    let top = ks(
        "x",
        "postBuild: {substituteFrom: [{kind: ConfigMap, name: vars}]}",
    ) + &ks("vars", "path: vars")
        + &ks("z", "");
    let mut hub = Hub::default();
    let before = hub
        .plan(&[("c/a", top.clone()), ("vars", map("vars", "one"))])
        .await;
    let after = hub.plan(&[("c/a", top), ("vars", map("vars", "two"))]).await;
    let changed = after
        .planned
        .iter()
        .filter(|it| it.1.digest != before.planned[it.0].digest);
    assert_eq!(Vec::from_iter(changed.map(|it| it.0)), ["r.vars", "r.x"]);
    assert_eq!(
        after.build("r.x", &Directories::default(), &[]).directory.objects[0]["data"]["V"],
        "two"
    );
    assert!(std::ptr::eq(before.parts("r.z")[0], after.parts("r.z")[0]));
}

#[tokio::test]
async fn a_dependent_waits_for_what_flux_would() {
    for (spec, expected) in [
        ("", "r.db"),
        ("wait: true", "r.child r.db r.db*"),
        (
            "healthChecks: [{kind: ConfigMap, namespace: shop, name: own}]",
            "r.db own",
        ),
        (
            "healthChecks: [{kind: Kustomization, name: child}]",
            "r.child r.db",
        ),
    ] {
        let top = ks("x", "dependsOn: [{name: db}]") + &ks("db", &format!("path: db, {spec}"));
        let all = Hub::default()
            .plan(&[("c/a", top), ("db", ks("child", "") + &map("shop/own", ""))])
            .await;
        let requires = all
            .variants("r.x")
            .flat_map(|it| &it.1.content.terms.requires)
            .filter(|it| !it.initially);
        let names = requires.map(|it| match &it.state {
            RequiredState::Applied => it.subscription.clone(),
            RequiredState::Available => format!("{}*", it.subscription),
            RequiredState::Object(feed) => feed.name.clone(),
        });
        assert_eq!(Vec::from_iter(names).join(" "), expected, "{spec}");
    }
}

#[tokio::test]
async fn a_definition_that_leaves_is_deleted_only_if_flux_would() {
    let stored = json!({"path": "", "objects": [{"feed": {"apiVersion": "v1", "kind": "ConfigMap", "name": "map"}}], "directories": {"c/a": {"objects": [0]}}});
    let stored: Directories = serde_json::from_value(stored).unwrap();
    let parent = |spec: &str| ks("parent", &format!("path: nested, {spec}"));
    for (own, above, (top, nested), expected) in [
        ("", "", (parent(""), ""), "deleted"),
        ("prune: false", "", (parent(""), ""), "kept"),
        ("deletionPolicy: Orphan", "", (parent(""), ""), "kept"),
        ("", "prune: false", (parent("prune: false"), ""), "kept"),
        ("", "", (parent("prune: false"), ""), "kept"),
        (
            "",
            "deletionPolicy: Orphan",
            (parent("deletionPolicy: Orphan"), ""),
            "deleted",
        ),
        ("", "deletionPolicy: Orphan", (ks("z", ""), ""), "kept"),
        ("", "", (ks("z", ""), ""), "deleted"),
        ("", "", (parent(""), "kind: ["), "held"),
        (
            "",
            "",
            (parent(""), &ks("x", "").replace("Kustomization", "Kustomisation")),
            "held",
        ),
        (
            "",
            "",
            (
                parent(""),
                "{apiVersion: helm.toolkit.fluxcd.io/v2, kind: Helmrelease, metadata: {name: x}}",
            ),
            "held",
        ),
        ("", "", (parent("suspend: true"), ""), "held"),
        ("", "", ("kind: [".to_owned(), ""), "held"),
        ("", "", (map("z", ""), ""), "held"),
        ("", "", (ks("flux-system", "path: c/a"), ""), "held"),
    ] {
        let mut hub = Hub::default();
        hub.deliver(&[("c/a", parent(above)), ("nested", ks("x", own))])
            .await;
        let files = [("c/a", top), ("nested", nested.to_owned())];
        let all = hub.deliver(&files).await;
        let is_finished = hub
            .plan(&files)
            .await
            .finished
            .iter()
            .any(|it| meta::name(it) == "r.x");
        let outcome = match (
            &all.planned["r.x"].holds[..],
            is_finished,
            &all.build("r.x", &stored, &[]).directory.per_cluster.unwrap()["c/a"],
        ) {
            ([], true, Ok(it)) if it.objects.is_empty() && it.hold.is_none() => {
                ["deleted", "kept"][it.skipped.len()]
            }
            ([_], false, Ok(it)) if it.hold.is_some() => "held",
            other => panic!("{other:?}"),
        };
        assert_eq!(outcome, expected, "{own}; {above}; {files:?}");
    }
}

#[tokio::test]
async fn nesting_is_limited() {
    let names = Vec::from_iter((0..40).map(|it| format!("d{it}")));
    let parents = ["c/a"].into_iter().chain(names.iter().map(String::as_str));
    let files = Vec::from_iter(
        parents
            .zip(&names)
            .map(|(parent, name)| (parent, ks(name, &format!("path: {name}")))),
    );
    assert_eq!(held(&Hub::default().plan(&files).await), "d31");
}

#[tokio::test]
async fn a_mark_that_no_cluster_has_seen_keeps_only_what_it_was_for() {
    let chart = json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart", "namespace": "default", "name": "shop.db"});
    let stored = json!({"path": "", "objects": [{"feed": chart}, {"feed": {"apiVersion": "v1", "kind": "Secret", "name": "s"}}],
        "directories": {"c/a": {"objects": [0, 1]}, "c/b": {"objects": [0, 1]}}});
    let stored: Directories = serde_json::from_value(stored).unwrap();
    let release = object(
        "helm.toolkit.fluxcd.io/v2",
        "HelmRelease",
        "shop/db",
        json!({"spec": {"suspend": true}}),
    );
    let marked = object(
        "v1",
        "Secret",
        "shop/s",
        json!({"metadata": {"labels": {"kustomize.toolkit.fluxcd.io/prune": "disabled"}}}),
    );
    for (spec, last, expected) in [
        ("path: marked, typo: 1", "x", [1, 0]),
        ("path: marked, components: [missing]", "x", [1, 0]),
        ("path: db, components: [missing]", "z", [1, 0]),
        ("suspend: true", "z", [2, 0]),
        ("path: db", "z", [1, 0]),
        ("path: db", "x", [1, 0]),
    ] {
        let mut hub = Hub::default();
        let first = hub
            .plan(&[
                ("c/a", ks("x", spec)),
                ("c/b", ks("x", "")),
                ("db", release.clone()),
                ("marked", marked.clone()),
            ])
            .await;
        hub.live.insert(
            "r.x".to_owned(),
            Live {
                source: first.planned["r.x"].source.clone().into(),
                ..Live::default()
            },
        );
        let all = hub.plan(&[("c/a", ks(last, "")), ("c/b", ks(last, ""))]).await;
        let variants = all.build("r.x", &stored, &[]).directory.per_cluster.unwrap();
        assert_eq!(
            Vec::from_iter(variants.values().flatten().map(|it| it.skipped.len())),
            expected,
            "{spec} {last}"
        );
    }
}

#[tokio::test]
async fn an_object_that_is_removed_as_pruning_begins_is_named() {
    let all = Hub::default().plan(&[("c/a", ks("x", ""))]).await;
    for keeps in [false, true] {
        let stored = json!({"path": "", "objects": [{"feed": {"apiVersion": "v1", "kind": "Secret", "name": "s"}}],
            "directories": {"c/a": {"objects": [0], "terms": 0}}, "terms": [{"keeps": keeps}]});
        let warnings = all
            .build("r.x", &serde_json::from_value(stored).unwrap(), &[])
            .directory
            .warnings;
        assert_eq!(
            warnings.concat().contains("Secret s is not deleted"),
            keeps,
            "{warnings:?}"
        );
    }
}

/// Returns all holds, and whether the tenant's releases may use a credential helper. The platform lets `shop/team` apply the directory `tenant`.
async fn tenants_result(platform: &str, tenant: &str) -> String {
    let ciphertext = object(
        "v1",
        "Secret",
        "shop/s",
        json!({"stringData": {"a": "ENC[AES256_GCM,data:a]"}, "sops": {}}),
    );
    let top = ks("shop/team", "path: tenant, serviceAccountName: team")
        + &binding("RoleBinding", "shop/team", "admin")
        + platform;
    let all = Hub::default()
        .plan(&[
            ("c/a", top),
            ("tenant", tenant.to_owned()),
            ("secret", ciphertext),
            (
                "admin",
                binding("ClusterRoleBinding", "shop/all", "cluster-admin"),
            ),
        ])
        .await;
    let holds = String::from_iter(all.planned.values().map(|it| it.problems().to_string()));
    let releases = all.parts("r.shop.team").into_iter().flat_map(|it| &it.objects);
    let uses_helper = releases
        .filter(|it| fleet_api::releases::is_translated(it) && !fleet_api::releases::is_stopped(it))
        .map(|it| fleet_api::releases::may_use_helper(it));
    holds + &String::from_iter(uses_helper.map(|it| format!("helper={it}")))
}

fn source(kind: &str, name: &str, spec: &str) -> String {
    let spec = codec::yaml::parse_one(&format!("{{{spec}}}")).unwrap();
    object(
        "source.toolkit.fluxcd.io/v1",
        kind,
        &format!("shop/{name}"),
        json!({"spec": spec}),
    )
}

#[tokio::test]
async fn only_the_platforms_repository_at_the_roots_url_has_the_roots_credentials() {
    let from = |kind: &str, name: &str| {
        ks(
            "shop/x",
            &format!("serviceAccountName: team, sourceRef: {{kind: {kind}, namespace: shop, name: {name}}}"),
        )
    };
    let generator = object(
        "source.extensions.fluxcd.io/v1beta1",
        "ArtifactGenerator",
        "shop/all",
        json!({"spec": {"sources": [{"alias": "g", "kind": "GitRepository", "name": "git"}],
            "artifacts": [{"name": "made", "copy": [{"from": "@g/**", "to": "@artifact/"}]}]}}),
    );
    let including = source(
        "GitRepository",
        "outer",
        "url: 'https://git.test/r', ref: {branch: main}, include: [{repository: {name: git}}]",
    );
    let release = object(
        "helm.toolkit.fluxcd.io/v2",
        "HelmRelease",
        "shop/x",
        json!({"spec": {"chart": {"spec": {"chart": "map", "sourceRef": {"kind": "GitRepository", "name": "git"}}}}}),
    );
    let own_secret = "source copy r secret/shop/login";
    for user in [
        from("GitRepository", "git"),
        from("GitRepository", "outer"),
        from("ExternalArtifact", "made") + &generator,
        release,
    ] {
        for spec in [
            "url: 'https://git.test/r', ref: {branch: main}",
            "url: 'ssh://git@GIT.test/r.git', ref: {tag: v1}",
        ] {
            let git = source(
                "GitRepository",
                "git",
                &format!("{spec}, secretRef: {{name: login}}"),
            );
            let found = tenants_result(&including, &(git.clone() + &user)).await;
            assert!(found.contains(own_secret), "{user}{spec}: {found}");
            let found = tenants_result(&(git + &including), &user).await;
            assert!(!found.contains(own_secret), "{user}{spec}: {found}");
        }
    }
}

#[tokio::test]
async fn the_roots_keys_are_not_for_a_tenant() {
    let x = |spec: &str| {
        ks(
            "shop/x",
            &format!("path: secret, decryption: {{provider: sops}}, {spec}"),
        )
    };
    let (as_team, admin) = (x("serviceAccountName: team"), ks("z", "path: admin"));
    // This root has no keys, so a Kustomization that would get them is told to add some.
    let (granted, denied) = (
        "give the root its keys with --decryption-secret",
        "a tenant does not get the root's keys",
    );
    for (platform, tenant, expected) in [
        (&*x(""), "", granted),
        (&as_team, "", granted),
        ("", &as_team, denied),
        ("", &x(""), denied),
        (&admin, &as_team, granted),
    ] {
        let found = tenants_result(platform, tenant).await;
        assert!(found.contains(expected), "{platform}{tenant}: {found}");
    }
    assert_eq!(
        tenants_result("", &ks("shop/x", "decryption: {provider: sops}")).await,
        ""
    );
}

#[tokio::test]
async fn a_tenants_registry_gets_no_credential_helper() {
    for (kind, url, chart) in [
        (
            "OCIRepository",
            "url: 'oci://r.test/web', ref: {tag: 1.0.0}",
            "chartRef: {kind: OCIRepository, name: r}",
        ),
        (
            "HelmRepository",
            "url: 'oci://r.test'",
            "chart: {spec: {chart: web, sourceRef: {kind: HelmRepository, name: r}}}",
        ),
    ] {
        let spec = codec::yaml::parse_one(&format!("{{{chart}}}")).unwrap();
        let release = object(
            "helm.toolkit.fluxcd.io/v2",
            "HelmRelease",
            "shop/x",
            json!({"spec": spec}),
        );
        for (provider, expected) in [
            ("generic", "helper=false"),
            ("aws", "a tenant does not get the controllers' cloud identity"),
        ] {
            let registry = source(kind, "r", &format!("{url}, provider: {provider}"));
            assert_eq!(tenants_result(&registry, &release).await, "helper=true");
            let found = tenants_result("", &(registry + &release)).await;
            assert!(found.contains(expected), "{kind} {provider}: {found}");
        }
    }
}

#[tokio::test]
async fn a_fault_holds_only_its_directory_which_keeps_its_listing() {
    let content =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "shop", "name": "old"}});
    let stored = json!({"path": "", "objects": [{"feed": fleet_api::feed::Feed::from_object(&content), "content": content}], "directories": {"c/a": {"objects": [0]}}});
    let invalid = "healthCheckExprs: [{apiVersion: v1, kind: Pod, current: 'a +'}]";
    for (spec, fails_wave) in [
        ("path: missing", true),
        ("typo: 1", true),
        (invalid, true),
        ("suspend: true", false),
    ] {
        let all = Hub::default()
            .plan(&[("c/a", ks("x", spec)), ("c/b", ks("x", ""))])
            .await;
        let planned = &all.planned["r.x"];
        assert_eq!(
            (planned.holds.len(), planned.partial_holds.len()),
            (0, usize::from(fails_wave)),
            "{spec}"
        );
        let built = all
            .build("r.x", &serde_json::from_value(stored.clone()).unwrap(), &[])
            .directory;
        let variants = built.per_cluster.iter().flatten().flat_map(|it| it.1);
        let found = variants.map(|it| {
            (
                meta::name(&built.objects[it.objects[0]]),
                it.hold.as_ref().map(|it| it.fails_wave),
            )
        });
        assert_eq!(
            Vec::from_iter(found),
            [("old", Some(fails_wave)), ("map", None)],
            "{spec}"
        );
    }
}

#[tokio::test]
async fn a_child_stops_with_its_parent_unless_its_applied_definition_is_known() {
    for (edit, is_suspended) in [("", false), ("nameSuffix: -new", true)] {
        let mut hub = Hub::default();
        hub.deliver(&[("c/a", ks("parent", "path: nested")), ("nested", ks("x", ""))])
            .await;
        // The earlier commit cannot be fetched here.
        let all = hub
            .plan(&[
                ("c/a", ks("parent", "path: nested, suspend: true")),
                ("nested", ks("x", edit)),
            ])
            .await;
        assert_eq!(all.planned["r.x"].suspended_by.is_some(), is_suspended, "{edit}");
    }
}

#[tokio::test]
async fn two_applications_conflict_only_if_their_content_differs() {
    for (spec, count) in [
        ("prune: false", 0),
        ("commonMetadata: {labels: {a: b}}", 1),
        ("postBuild: {substitute: {V: a}}", 1),
    ] {
        let all = Hub::default()
            .plan(&[("c/a", ks("x", "") + &ks("z", spec))])
            .await;
        assert_eq!(all.conflicts().len(), count, "{spec}");
    }
}
