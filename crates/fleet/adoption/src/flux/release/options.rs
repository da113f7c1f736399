//! Translates how a release is installed, upgraded, uninstalled and checked for drift.

use fleet_api::annotations::{DRIFT, IGNORE_FIELDS};
use fleet_api::apps::{Remediation, RemediationStrategy};
use fleet_api::releases::{Release, SKIPS_TEST_REMEDIATION};
use machinery::json::{entries, items, strings, text};
use machinery::{duration, meta};
use serde_json::{Value, json};

use crate::{Describe as _, Finding};

/// Returns the options that all operations have.
fn common(spec: &Value, operation: &str) -> Result<Value, Finding> {
    let own = &spec[operation];
    let (field, timeout) = match own["timeout"].as_str() {
        Some(timeout) => (format!("{operation}.timeout"), timeout),
        None => ("timeout".to_owned(), spec["timeout"].as_str().unwrap_or("5m")),
    };
    let seconds = duration::parse(timeout)
        .and_then(|it| i32::try_from(it.as_secs()).ok())
        .filter(|it| *it >= 0);
    let seconds = seconds.ok_or_else(|| {
        format!("{timeout:?}: it must be a duration, such as 5m").at(format!("spec.{field}"))
    })?;
    let [no_wait, no_jobs, no_hooks] =
        ["disableWait", "disableWaitForJobs", "disableHooks"].map(|it| own[it] == true);
    Ok(json!({"timeoutSeconds": seconds, "wait": !no_wait, "waitForJob": !no_jobs, "disableHooks": no_hooks}))
}

/// Returns whether Flux undoes a failed install or upgrade.
fn is_remediated(action: &Value) -> bool {
    let remediation = &action["remediation"];
    action["strategy"]["name"] != "RetryOnFailure"
        && remediation["remediateLastFailure"]
            .as_bool()
            .unwrap_or(remediation["retries"].as_i64().is_some_and(|it| it != 0))
}

/// Returns the remediation of `install` or `upgrade`, unless it is retried without a limit.
fn remediation(spec: &Value, operation: &str) -> Option<Remediation> {
    let own = Some(&spec[operation]).filter(|it| it["strategy"]["name"] != "RetryOnFailure")?["remediation"]
        .clone();
    let retries = own["retries"]
        .as_i64()
        .map_or(0, |it| i32::try_from(it).unwrap_or(-1));
    Some(Remediation {
        retries: Some(retries),
        remediate_last_failure: own["remediateLastFailure"]
            .as_bool()
            .or((operation == "upgrade" && retries > 0).then_some(true)),
        strategy: (own["strategy"] == "uninstall").then_some(RemediationStrategy::Uninstall),
    })
}

/// Gives the HelmChart the tests of a definition, if they are enabled.
pub(super) fn add_tests(spec: &Value, chart: &mut Value, release: &mut Release) -> Result<(), Finding> {
    let test = &spec["test"];
    if test["enable"] != true {
        return Ok(());
    }
    let is_ignored = test["ignoreFailures"] == true;
    let skips_remediation = |operation: &str| {
        spec[operation]["remediation"]["ignoreTestFailures"]
            .as_bool()
            .unwrap_or(is_ignored)
    };
    let ignores = |operation: &str| is_ignored && skips_remediation(operation);
    for operation in ["install", "upgrade"]
        .into_iter()
        .filter(|it| !is_ignored && skips_remediation(it))
    {
        release.options.entry(operation.to_owned()).or_default()[SKIPS_TEST_REMEDIATION] = json!(true);
    }
    chart["spec"]["test"] = json!({"enable": true, "ignoreFailures": ignores("upgrade"), "timeoutSeconds": common(spec, "test")?["timeoutSeconds"]});
    if test["filters"][0].is_object() {
        chart["spec"]["test"]["filters"] = test["filters"].clone();
    }
    if ignores("install") != ignores("upgrade") {
        release.options.entry("install".to_owned()).or_default()["test"] =
            json!({"ignoreFailures": ignores("install")});
    }
    Ok(())
}

/// Gives the HelmChart the options of an upgrade, and `release` those that differ from them. Returns warnings.
pub(super) fn add(
    spec: &Value,
    chart: &mut Value,
    release: &mut Release,
) -> Result<Vec<&'static str>, Finding> {
    let (install, upgrade) = (&spec["install"], &spec["upgrade"]);
    let [creates_namespace, replaces] = ["createNamespace", "replace"].map(|it| install[it] == true);
    // Flux documents Skip as the default of an upgrade, but its controller has Create.
    let [install_crds, upgrade_crds] = [install, upgrade].map(|it| it["crds"].as_str().unwrap_or("Create"));
    let is_client_side = match text(&upgrade["serverSideApply"]) {
        "" | "auto" => install["serverSideApply"] == false,
        mode => mode == "disabled",
    };
    // These are for an agent that knows no remediation. Helm's atomic operations always wait.
    let is_atomic = |action: &Value| is_remediated(action) && action["disableWait"] != true;
    let switches = [
        ("atomic", is_atomic(install)),
        ("upgradeAtomic", is_atomic(upgrade)),
        ("replace", replaces),
        ("force", upgrade["force"] == true && is_client_side),
        ("skipCRDs", install_crds == "Skip" && upgrade_crds == "Skip"),
        ("replaceCRDs", upgrade_crds == "CreateReplace"),
    ];
    let options = meta::ensure_map(chart, "spec");
    options.insert("createNamespace".to_owned(), json!(creates_namespace));
    options.extend(
        switches
            .iter()
            .filter(|it| it.1)
            .map(|it| (it.0.to_owned(), json!(true))),
    );
    options.extend(
        entries(&common(spec, "upgrade")?)
            .filter(|it| *it.1 != false)
            .map(|it| (it.0.clone(), it.1.clone())),
    );
    for (operation, crds) in [
        (
            "install",
            json!({"skipCRDs": install_crds == "Skip", "replaceCRDs": install_crds == "CreateReplace"}),
        ),
        ("upgrade", json!({"createCRDs": upgrade_crds == "Create"})),
        ("uninstall", Value::Null),
    ] {
        let (common, validation) = (
            common(spec, operation)?,
            entries(&spec[operation]).filter(|it| it.0.ends_with("Validation")),
        );
        for (key, value) in entries(&common).chain(entries(&crds)).chain(validation) {
            if options.get(key).unwrap_or(&Value::Bool(false)) != value {
                release.options.entry(operation.to_owned()).or_default()[key] = value.clone();
            }
        }
    }
    for (field, operation) in [
        ("installRemediation", "install"),
        ("upgradeRemediation", "upgrade"),
    ] {
        options.extend(remediation(spec, operation).map(|it| (field.to_owned(), json!(it))));
    }
    add_tests(spec, chart, release)?;
    let drift = &spec["driftDetection"];
    add_drift(drift, chart)?;
    let warnings = [
        (
            upgrade["force"] == true && !is_client_side,
            "spec.upgrade.force has no effect unless upgrade.serverSideApply is disabled",
        ),
        (
            items(&drift["ignore"]).any(|it| it["target"].is_object()),
            "spec.driftDetection.ignore: the paths are ignored in all objects of the release",
        ),
    ];
    Ok(warnings.iter().filter(|it| it.0).map(|it| it.1).collect())
}

fn add_drift(drift: &Value, chart: &mut Value) -> Result<(), Finding> {
    let policy = match text(&drift["mode"]) {
        "enabled" => "repair",
        "warn" => "report",
        _ => "ignore",
    };
    meta::set_annotation(chart, DRIFT, policy);
    let paths = Vec::from_iter(
        items(&drift["ignore"])
            .flat_map(|it| strings(&it["paths"]))
            .filter(|_| policy != "ignore"),
    );
    if let Some(path) = paths
        .iter()
        .find(|it| !it.starts_with('/') || it.contains([',', ' ']))
    {
        return Err(format!("{path:?}: it must name a field, such as /spec/replicas")
            .at("spec.driftDetection.ignore"));
    } else if !paths.is_empty() {
        meta::set_annotation(chart, IGNORE_FIELDS, &paths.join(","));
    }
    Ok(())
}
