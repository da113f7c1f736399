//! HelmReleases with their translations.

use std::sync::Arc;

use codec::yaml;
use machinery::patch::merge_patch;

use super::*;
use crate::{Built, Fingerprint, Inputs, Object, Request};

const DELIVERED: &str = r#"
- {apiVersion: source.toolkit.fluxcd.io/v1, kind: HelmRepository, metadata: {name: charts}, spec: {url: 'https://example.com/'}}
- {apiVersion: source.toolkit.fluxcd.io/v1, kind: OCIRepository, metadata: {name: tag}, spec: {url: 'oci://example.com/a/b', ref: {tag: 1.0.0_1}}}
- {apiVersion: source.toolkit.fluxcd.io/v1, kind: OCIRepository, metadata: {name: latest}, spec: {url: 'oci://example.com/a/b'}}
- {kind: ConfigMap, metadata: {name: map}, data: {values.yaml: '{a: {b: 1, c: 1}}', list: '{1,01,TRUE}', quoted: '"1"'}}
- {kind: Secret, metadata: {name: secret}, stringData: {values.yaml: '{hidden', comma: 'hidden,too'}, data: {word: aGlkZGVu}}
- {kind: HelmRelease, metadata: {name: far}, spec: {dependsOn: [{name: near}]}}
- {kind: HelmRelease, metadata: {name: near}, spec: {dependsOn: [{name: main}, {name: far}]}}
- {kind: HelmRelease, metadata: {name: db}}
- {kind: HelmRelease, metadata: {name: flux}, spec: {chart: {spec: {chart: flux-operator}}}}
"#;

struct NoInputs;

impl Inputs for NoInputs {
    fn built(&self, _: Fingerprint, _: &Arc<Request>) -> Option<Result<Arc<Built>, crate::Findings>> {
        None
    }

    fn copy(&self, _: &str, _: &Id) -> Option<Object> {
        None
    }
}

/// Returns the HelmChart for these changes of a spec, with its annotation as `release`.
fn chart(changes: &str) -> Result<Value, Stop> {
    let mut definition = json!({"metadata": {"namespace": "apps", "name": "main"},
        "spec": {"chart": {"spec": {"chart": "web", "sourceRef": {"kind": "HelmRepository", "name": "charts"}}}}});
    merge_patch(
        &mut definition["spec"],
        &yaml::parse_one(&format!("{{{changes}}}")).unwrap(),
    );
    let all = yaml::parse_one(DELIVERED).unwrap();
    let delivered = |kind: &str, id: &Id| {
        let mut found = items(&all)
            .find(|it| it["kind"] == kind && meta::name(it) == id.name)?
            .clone();
        meta::set_text(&mut found, "namespace", &id.namespace);
        Some(found.into())
    };
    let part = translate(
        &definition,
        false,
        &FluxFlags::default(),
        &Scope::new(&Value::Null, "", &NoInputs, &delivered),
    )?;
    let mut chart = Value::clone(&part.objects[0]);
    chart["release"] = json!(Release::of(&chart));
    Ok(chart)
}

#[test]
fn a_release_has_the_names_options_and_values_of_flux() {
    let long = format!("targetNamespace: {}", "a".repeat(49));
    let short = format!("{}-8fe6b066ace2", "a".repeat(40));
    let secret =
        "values: {a: {b: 0}}, valuesFrom: [{kind: Secret, name: secret, valuesKey: word, targetPath: a.b}]";
    for (changes, pointer, expected) in [
        (
            "",
            "/spec",
            "{repo: 'https://example.com', chart: web, version: '*', targetNamespace: apps, createNamespace: false, timeoutSeconds: 300, wait: true, waitForJob: true, \
             installRemediation: {retries: 0}, upgradeRemediation: {retries: 0}}",
        ),
        (
            "targetNamespace: shop",
            "/release",
            "{name: shop-main, definition: [apps, main], storageNamespace: apps, options: {upgrade: {createCRDs: true}}}",
        ),
        (
            "targetNamespace: shop, releaseName: db",
            "/metadata/name",
            "shop.db",
        ),
        (&long, "/release/name", &short),
        (
            "chart: null, chartRef: {kind: OCIRepository, name: tag}",
            "/spec/version",
            "1.0.0+1",
        ),
        (
            "dependsOn: [{name: db, namespace: data}, {name: flux}]",
            "/release/dependsOn",
            "[[data, db]]",
        ),
        (
            "install: {crds: CreateReplace, timeout: 1m}, upgrade: {crds: Create}, uninstall: {disableHooks: true}",
            "/release/options",
            "{install: {replaceCRDs: true, timeoutSeconds: 60}, upgrade: {createCRDs: true}, uninstall: {disableHooks: true}}",
        ),
        (
            "upgrade: {remediation: {retries: 2}}",
            "/spec/upgradeAtomic",
            "true",
        ),
        (
            "upgrade: {remediation: {retries: 2}, strategy: {name: RetryOnFailure}}",
            "/spec/upgradeAtomic",
            "null",
        ),
        (
            "values: {a: {b: 2}}, valuesFrom: [{kind: ConfigMap, name: map}]",
            "/values",
            "a: {b: 2, c: 1}",
        ),
        (
            r"valuesFrom: [{kind: ConfigMap, name: map, valuesKey: list, targetPath: 'a\.b[1]'}]",
            "/values",
            "a.b: [null, [1, '01', true]]",
        ),
        (
            "valuesFrom: [{kind: ConfigMap, name: map, valuesKey: quoted, targetPath: a}]",
            "/values",
            "a: '1'",
        ),
        (
            "values: {a: 2}, valuesFrom: [{kind: ConfigMap, name: map, valuesKey: quoted, targetPath: a}]",
            "/values",
            "a: 2",
        ),
        (secret, "/values", "a: {b: 0}"),
        (secret, "/sealedValues/values", "a: {b: hidden}"),
    ] {
        check(changes, pointer, expected);
    }
}

fn check(changes: &str, pointer: &str, expected: &str) {
    assert_eq!(
        chart(changes).unwrap().pointer(pointer).unwrap_or_default(),
        &yaml::parse_one(expected).unwrap(),
        "{changes}"
    );
}

#[test]
fn tests_patches_and_remediation_are_options_of_the_helm_chart() {
    check(
        "upgrade: {remediation: {retries: 2, strategy: uninstall}}",
        "/spec/upgradeRemediation",
        "{retries: 2, remediateLastFailure: true, strategy: Uninstall}",
    );
    check(
        "install: {strategy: {name: RetryOnFailure}}",
        "/spec/installRemediation",
        "null",
    );
    let test = "test: {enable: true, timeout: 1m, ignoreFailures: true}, upgrade: {remediation: {ignoreTestFailures: false}}";
    check(
        test,
        "/spec/test",
        "{enable: true, ignoreFailures: false, timeoutSeconds: 60}",
    );
    check(test, "/release/options/install/test", "{ignoreFailures: true}");
    check(
        "postRenderers: [{kustomize: {images: [{name: a, newTag: b}]}}]",
        "/spec/patches",
        "[{name: 'spec.postRenderers[0].kustomize.images[0]', image: {name: a, newTag: b}, optional: true}]",
    );
    check(
        "valuesFrom: [{kind: Secret, name: none}, {kind: ConfigMap, name: map}]",
        "/release/valuesFrom",
        "[Secret/none]",
    );
}

#[test]
fn a_hold_names_its_field_and_no_value_of_a_secret() {
    for (changes, expected) in [
        ("chart: null", "spec: exactly one"),
        ("releaseName: A", "spec.releaseName: \"A\""),
        ("timeout: soon", "spec.timeout: \"soon\""),
        ("values: [1]", "spec.values: it must be a map"),
        (
            "chart: null, chartRef: {kind: OCIRepository, name: latest}",
            "apps/latest: spec.ref.tag",
        ),
        (
            "dependsOn: [{name: far}]",
            "spec.dependsOn: it is part of a cycle",
        ),
        (
            "dependsOn: [{name: none}]",
            "no application defines HelmRelease apps/none",
        ),
        (
            "valuesFrom: [{kind: Secret, name: secret}]",
            "spec.valuesFrom[0]: key values.yaml of Secret apps/secret",
        ),
        (
            "valuesFrom: [{kind: Secret, name: secret, valuesKey: comma, targetPath: a}]",
            "set literal",
        ),
        (
            "values: {a: 1}, valuesFrom: [{kind: Secret, name: secret, valuesKey: word, targetPath: a.b}]",
            "another type",
        ),
    ] {
        let Err(Stop::Hold(message) | Stop::Missing(message)) = chart(changes) else {
            panic!("{changes} does not hold")
        };
        let message = message.to_string();
        assert!(
            message.contains(expected) && !message.contains("hidden"),
            "{message}"
        );
    }
}
