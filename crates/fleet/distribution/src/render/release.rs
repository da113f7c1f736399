//! Expands a Helm Description into one HelmRelease per chart, for the cluster's deployer.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use data_encoding::HEXLOWER;
use fleet_api::apps::{ChartReferenceView, Description, HelmChart, HelmRelease};
use fleet_api::base_state::BaseState;
use fleet_api::{annotations, apps, finalizers, reasons};
use machinery::meta::{self, OwnerReference};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::action::{Action, Next, Plan, update_patch};
use crate::labels as names;

/// The annotations that a HelmRelease takes from its HelmChart.
const CHART_ANNOTATIONS: [&str; 4] = [
    fleet_api::releases::ANNOTATION,
    annotations::KEEP,
    annotations::DRIFT,
    annotations::IGNORE_FIELDS,
];
/// Those that it takes from its Description.
const DESCRIPTION_ANNOTATIONS: [&str; 4] = [
    fleet_api::recovery::RECOVERED,
    fleet_api::terms::REPLACES,
    annotations::SYNC,
    fleet_api::run::ORDERED,
];

/// The inputs of [`plan`].
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub description: &'a Value,
    /// The HelmReleases that are labelled with the Description's UID.
    pub releases: &'a [Arc<Value>],
    /// Looks up a HelmRelease in the Description's namespace by name, regardless of its labels.
    pub get_release: &'a dyn Fn(&str) -> Option<Arc<Value>>,
    pub has_helper: HasHelper<'a>,
}

/// Returns whether the controllers have a credential helper for a repository's URL.
pub type HasHelper<'a> = &'a dyn Fn(&str) -> bool;

/// Reconciles the HelmReleases of a Description.
pub fn plan(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    let description = view.description;
    // A deployer could see a new HelmRelease before it sees the pause on its Description, unless that was created with it.
    let is_paused =
        fleet_api::pause::in_effect(description).is_some() && !fleet_api::recovery::is_held(description);
    if is_paused || meta::is_deleting(description) || !Description::view(description).is_helm() {
        return plan;
    }
    let desired = match build(description, view.has_helper) {
        Ok(desired) => desired,
        Err((reason, message)) => {
            plan.push(Action::warning(description, reason, message.clone()));
            plan.next = Next::Blocked(message);
            return plan;
        }
    };
    let (mut created, mut blocked) = (Vec::new(), Vec::new());
    for release in &desired {
        let name = meta::name(release);
        match (view.get_release)(name) {
            None => {
                plan.push(Action::Create {
                    resource: apps::HELM_RELEASES,
                    object: release.clone(),
                });
                created.push(name);
            }
            Some(current) if meta::is_deleting(&current) => blocked.push(name),
            Some(current) => update(description, &current, release, &mut plan),
        }
    }
    if !created.is_empty() {
        let note = format!("created HelmReleases: {}", created.join(", "));
        plan.push(Action::normal(description, reasons::HELM_RELEASES_CREATED, note));
    }
    let is_desired = |it: &Value| {
        desired
            .iter()
            .any(|release| meta::name(release) == meta::name(it))
    };
    for release in view
        .releases
        .iter()
        .filter(|it| !is_desired(it) && !meta::is_deleting(it))
    {
        plan.push(Action::delete(&apps::HELM_RELEASES, release));
    }
    if !blocked.is_empty() {
        plan.next = Next::Blocked(format!(
            "waiting for HelmReleases to be deleted: {}",
            blocked.join(", ")
        ));
    }
    plan
}

/// Returns the name of the copy of a HelmRelease's pull secret, which is in the same namespace.
pub fn pull_secret_name(release: &str) -> String {
    format!("{release}-pull")
}

/// Returns the digest that a Base records for its Helm Description.
pub(crate) fn digest(description: &Value) -> String {
    let spec = Description::view(description).spec();
    let content = [spec.charts().json(), spec.raw().json(), spec.chart_raw().json()];
    let hash = Sha256::digest(json!(content).to_string());
    HEXLOWER.encode(&hash)
}

/// Returns the overridden HelmChart that a HelmRelease was rendered from. Returns `None` unless the Description matches
/// its Base's digest and the release has the Description's chart and values.
pub fn rendered_from(
    base: &Value,
    description: &Value,
    release: &Value,
    has_helper: HasHelper<'_>,
) -> Option<Value> {
    if BaseState::of(base).charts_digest()? != digest(description) {
        return None;
    }
    let desired = build(description, has_helper).ok()?;
    let index = desired
        .iter()
        .position(|it| meta::name(it) == meta::name(release))?;
    let fields = [
        "repo",
        "chart",
        "version",
        "chartPullSecret",
        "overrides",
        "patches",
    ];
    let spec = Description::view(description).spec();
    let mut chart: Value =
        serde_json::from_slice(&fleet_api::secret::decode(spec.chart_raw().at(index))?).ok()?;
    chart["metadata"] = spec.charts().at(index).json().clone();
    let is_same = |field: &&str| desired[index]["spec"][*field] == release["spec"][*field];
    fields.iter().all(is_same).then_some(chart)
}

/// Brings an existing HelmRelease up to date.
fn update(description: &Value, current: &Value, desired: &Value, plan: &mut Plan) {
    let mut spec = desired["spec"].clone();
    if HelmRelease::view(current).spec().release_name().is_none() {
        // The release predates `releaseName` and is installed under the HelmRelease's own name.
        spec.as_object_mut().and_then(|spec| spec.remove("releaseName"));
    }
    let mut patch = update_patch(current, desired, &spec);
    for key in CHART_ANNOTATIONS.into_iter().chain(DESCRIPTION_ANNOTATIONS) {
        let value = meta::annotation(desired, key);
        if meta::annotation(current, key) != value {
            patch.get_or_insert_default()["metadata"]["annotations"][key] = json!(value);
        }
    }
    if let Some(patch) = patch {
        plan.push(Action::patch(&apps::HELM_RELEASES, current, patch));
        let note = format!("HelmRelease {} updated", meta::name(current));
        plan.push(Action::normal(description, reasons::HELM_RELEASE_UPDATED, note));
    }
}

/// Returns a Description's desired HelmReleases, or an event reason and message if it is invalid.
fn build(description: &Value, has_helper: HasHelper<'_>) -> Result<Vec<Value>, (&'static str, String)> {
    let spec = Description::view(description).spec();
    let (charts, raw, chart_raw) = (spec.charts(), spec.raw(), spec.chart_raw());
    if charts.len() != raw.len() || charts.len() != chart_raw.len() {
        let message = format!(
            "charts, raw and chartRaw must have the same length, not {}, {} and {}",
            charts.len(),
            raw.len(),
            chart_raw.len()
        );
        return Err((reasons::UNEQUAL_LENGTHS, message));
    }
    let bytes = |field: &str, index: usize, text: &Value| {
        let text = text.as_str().unwrap_or_default();
        let invalid = |error| entry_error(field, index, format!("not base64: {error}"));
        BASE64.decode(text).map_err(invalid)
    };
    let mut releases = Vec::new();
    for (index, chart) in charts.iter().enumerate() {
        let values = bytes("raw", index, raw.at(index))?;
        let object = bytes("chartRaw", index, chart_raw.at(index))?;
        let object: Value = serde_json::from_slice(&object)
            .map_err(|error| entry_error("chartRaw", index, format!("not a HelmChart in JSON: {error}")))?;
        if !object["spec"].is_object() {
            return Err(entry_error(
                "chartRaw",
                index,
                "a HelmChart without a spec".to_owned(),
            ));
        }
        let release = release(description, chart, &values, &object, has_helper);
        // Names can collide, because namespace and name are joined by a hyphen and may both contain one.
        let is_same = |other: &Value| meta::name(other) == meta::name(&release);
        if let Some(other) = releases.iter().position(is_same) {
            let message = format!(
                "its HelmRelease would have the same name as that of charts[{other}], {:?}: rename one of \
                 the HelmCharts",
                meta::name(&release)
            );
            return Err(entry_error("charts", index, message));
        }
        releases.push(release);
    }
    Ok(releases)
}

fn entry_error(field: &str, index: usize, message: String) -> (&'static str, String) {
    (
        reasons::HELM_RELEASE_FAILURE,
        format!("spec.{field}[{index}]: {message}"),
    )
}

fn release(
    description: &Value,
    chart: ChartReferenceView<'_>,
    values: &[u8],
    object: &Value,
    has_helper: HasHelper<'_>,
) -> Value {
    let mut spec = object["spec"].clone();
    // The API server would default these fields, and an override may have removed them.
    for (field, default) in [("createNamespace", json!(true)), ("timeoutSeconds", json!(300))] {
        if spec[field].is_null() {
            spec[field] = default;
        }
    }
    spec["releaseName"] = json!(fleet_api::releases::name_of(object, chart.name()));
    let name = format!(
        "{}-{}-{}",
        meta::name(description),
        chart.namespace(),
        chart.name()
    );
    let options = HelmChart::view(object).spec().options();
    if options
        .chart_pull_secret()
        .name()
        .is_some_and(|it| !it.is_empty())
        || has_helper(options.repo())
            && fleet_api::teams::of(description).is_none()
            && fleet_api::releases::may_use_helper(object)
    {
        spec["chartPullSecret"] =
            json!({"namespace": meta::namespace(description), "name": pull_secret_name(&name)});
    } else if let Some(spec) = spec.as_object_mut() {
        spec.remove("chartPullSecret");
    }
    let values = values.trim_ascii();
    if !values.is_empty() {
        spec["overrides"] = json!(BASE64.encode(values));
    }
    let mut owner = OwnerReference::controller_of(description);
    owner.api_version = apps::DESCRIPTIONS.api_version();
    owner.kind = apps::DESCRIPTIONS.kind.to_string();
    let mut labels = meta::labels(object).cloned().unwrap_or_default();
    // A chart's author must not choose the identity that installs it.
    labels.remove(fleet_api::teams::LABEL);
    labels.extend(names::inherited(&apps::DESCRIPTIONS, description));
    let mut release = json!({
        "apiVersion": apps::HELM_RELEASES.api_version(), "kind": apps::HELM_RELEASES.kind,
        "metadata": {
            "namespace": meta::namespace(description),
            "name": name,
            "labels": labels, "finalizers": [finalizers::APP],
            "ownerReferences": [owner.to_value()],
        },
        "spec": spec,
    });
    for (source, key) in CHART_ANNOTATIONS
        .map(|key| (object, key))
        .into_iter()
        .chain(DESCRIPTION_ANNOTATIONS.map(|key| (description, key)))
    {
        if let Some(value) = meta::annotation(source, key) {
            meta::set_annotation(&mut release, key, value);
        }
    }
    release
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::World;

    const NAMESPACE: &str = "ns-a";
    const NAME: &str = "app-x7k2p-helm";

    fn chart(name: &str, spec: &Value) -> Value {
        json!({"apiVersion": "apps.clusternet.io/v1alpha1", "kind": "HelmChart",
            "metadata": {"namespace": "foo", "name": name, "labels": {"team": "shop"}}, "spec": spec})
    }

    fn mysql() -> Value {
        chart(
            "mysql",
            &json!({"repo": "https://charts", "chart": "mysql", "version": "8.6.2", "targetNamespace": "db"}),
        )
    }

    fn put_description(world: &mut World, charts: &[(Value, &str)]) {
        let encode = |text: String| json!(BASE64.encode(text));
        let names = charts
            .iter()
            .map(|(it, _)| json!({"namespace": "foo", "name": meta::name(it)}));
        let spec = json!({
            "deployer": "Helm", "charts": names.collect::<Value>(),
            "raw": charts.iter().map(|(_, values)| encode((*values).to_owned())).collect::<Value>(),
            "chartRaw": charts.iter().map(|(it, _)| encode(it.to_string())).collect::<Value>(),
        });
        let labels = json!({"clusters.clusternet.io/cluster-id": "id-a", "apps.clusternet.io/subs.uid": "s"});
        world.put(
            &apps::DESCRIPTIONS,
            json!({"metadata": {"namespace": NAMESPACE, "name": NAME, "uid": "d", "labels": labels}, "spec": spec}),
        );
    }

    fn reconcile(world: &World) -> Plan {
        let description = world.get(&apps::DESCRIPTIONS, NAMESPACE, NAME).unwrap();
        plan(&View {
            description,
            releases: &world.labelled(&apps::HELM_RELEASES, "apps.clusternet.io/config.uid", "d"),
            get_release: &|name| world.get(&apps::HELM_RELEASES, NAMESPACE, name).cloned(),
            has_helper: &|_| false,
        })
    }

    fn release(world: &World, chart: &str) -> Value {
        let name = format!("{NAME}-foo-{chart}");
        Value::clone(world.get(&apps::HELM_RELEASES, NAMESPACE, &name).unwrap())
    }

    #[test]
    fn creates_one_release_per_chart() {
        let mut world = World::default();
        let plain = chart(
            "web",
            &json!({"repo": "oci://r", "chart": "w", "targetNamespace": "web", "createNamespace": false}),
        );
        put_description(&mut world, &[(mysql(), " {\"a\":1}\n"), (plain, "")]);
        world.apply(&reconcile(&world));
        assert!(!reconcile(&world).has_writes());
        assert_eq!(world.events, ["HelmReleasesCreated"]);
        let sql = release(&world, "mysql");
        assert_eq!(
            sql["spec"],
            json!({"repo": "https://charts", "chart": "mysql", "version": "8.6.2", "targetNamespace": "db",
                "createNamespace": true, "timeoutSeconds": 300, "releaseName": "mysql",
                "overrides": BASE64.encode("{\"a\":1}")})
        );
        assert_eq!(
            sql["metadata"]["labels"],
            json!({"team": "shop", "clusternet.io/created-by": "clusternet-controller-manager",
                "apps.clusternet.io/config.kind": "Description", "apps.clusternet.io/config.name": NAME,
                "apps.clusternet.io/config.namespace": NAMESPACE, "apps.clusternet.io/config.uid": "d",
                "clusters.clusternet.io/cluster-id": "id-a", "apps.clusternet.io/subs.uid": "s"})
        );
        assert_eq!(sql["metadata"]["finalizers"], json!([finalizers::APP]));
        assert_eq!(meta::controller(&sql).unwrap().uid, "d");
        let web = release(&world, "web")["spec"].clone();
        assert_eq!(
            (&web["createNamespace"], &web["overrides"]),
            (&json!(false), &Value::Null)
        );
    }

    #[test]
    fn follows_its_description() {
        let mut world = World::default();
        let secret = json!({"repo": "https://charts", "chart": "mysql", "targetNamespace": "db",
            "chartPullSecret": {"name": "pull"}});
        put_description(
            &mut world,
            &[(chart("mysql", &secret), "a: 1"), (chart("web", &secret), "")],
        );
        world.apply(&reconcile(&world));
        put_description(&mut world, &[(mysql(), "a: 2")]);
        world.apply(&reconcile(&world));
        assert!(!reconcile(&world).has_writes());
        assert_eq!(world.events, ["HelmReleasesCreated", "HelmReleaseUpdated"]);
        let spec = release(&world, "mysql")["spec"].clone();
        assert_eq!(spec["overrides"], BASE64.encode("a: 2"));
        assert_eq!(spec["chartPullSecret"], Value::Null);
        assert!(meta::is_deleting(&release(&world, "web")), "its chart is gone");

        put_description(&mut world, &[(mysql(), "a: 2"), (chart("web", &secret), "")]);
        let Next::Blocked(message) = reconcile(&world).next else {
            panic!("expected a blocked plan")
        };
        assert!(message.contains("app-x7k2p-helm-foo-web"), "{message}");
        world.release(
            &apps::HELM_RELEASES,
            NAMESPACE,
            "app-x7k2p-helm-foo-web",
            finalizers::APP,
        );
        world.apply(&reconcile(&world));
        assert!(!meta::is_deleting(&release(&world, "web")));
    }

    #[test]
    fn a_release_has_the_keep_annotation_of_its_chart() {
        let mut world = World::default();
        for keep in [Some("true"), None, Some("true")] {
            let mut chart = mysql();
            chart["metadata"]["annotations"] = json!({annotations::KEEP: keep});
            put_description(&mut world, &[(chart, "")]);
            world.apply(&reconcile(&world));
            assert_eq!(
                meta::annotation(&release(&world, "mysql"), annotations::KEEP),
                keep
            );
        }
    }

    #[test]
    fn adopts_an_existing_release_without_renaming_it() {
        let mut world = World::default();
        put_description(&mut world, &[(mysql(), "")]);
        let name = format!("{NAME}-foo-mysql");
        let old = json!({"metadata": {"namespace": NAMESPACE, "name": name}, "spec": {"chart": "mysql"}});
        world.put(&apps::HELM_RELEASES, old);
        world.apply(&reconcile(&world));
        assert!(!reconcile(&world).has_writes());
        let sql = release(&world, "mysql");
        assert_eq!(sql["spec"]["releaseName"], Value::Null);
        assert_eq!(meta::controller(&sql).unwrap().uid, "d");
    }

    #[test]
    fn does_not_trust_objects_that_a_member_edited() {
        let mut world = World::default();
        let mut private = mysql();
        private["spec"]["chartPullSecret"] = json!({"name": "login"});
        private["metadata"]["namespace"] = json!("overridden");
        put_description(&mut world, &[(private.clone(), "")]);
        world.apply(&reconcile(&world));
        let description = Value::clone(world.get(&apps::DESCRIPTIONS, NAMESPACE, NAME).unwrap());
        let base = json!({"metadata": {"annotations": {annotations::CHARTS_DIGEST: digest(&description)}}});
        let sql = release(&world, "mysql");
        let copy = json!({"namespace": NAMESPACE, "name": format!("{NAME}-foo-mysql-pull")});
        assert_eq!(sql["spec"]["chartPullSecret"], copy);
        let found = rendered_from(&base, &description, &sql, &|_| false).unwrap();
        assert_eq!(
            (meta::namespace(&found), &found["spec"]),
            ("foo", &private["spec"])
        );

        let mut edited = sql.clone();
        edited["spec"]["repo"] = json!("https://other");
        assert_eq!(rendered_from(&base, &description, &edited, &|_| false), None);
        private["spec"]["chartPullSecret"]["name"] = json!("another");
        let mut edited = description.clone();
        edited["spec"]["chartRaw"][0] = json!(BASE64.encode(private.to_string()));
        assert_eq!(rendered_from(&base, &edited, &sql, &|_| false), None);
        assert_eq!(rendered_from(&json!({}), &description, &sql, &|_| false), None);
    }

    #[test]
    fn two_charts_do_not_share_a_release() {
        let mut world = World::default();
        put_description(&mut world, &[(mysql(), ""), (mysql(), "")]);
        let mut description = Value::clone(world.get(&apps::DESCRIPTIONS, NAMESPACE, NAME).unwrap());
        description["spec"]["charts"] =
            json!([{"namespace": "a-b", "name": "c"}, {"namespace": "a", "name": "b-c"}]);
        world.put(&apps::DESCRIPTIONS, description);
        let plan = reconcile(&world);
        assert!(!plan.has_writes());
        let Next::Blocked(message) = plan.next else {
            panic!("expected a blocked plan")
        };
        assert!(
            message.starts_with("spec.charts[1]: ") && message.contains("charts[0]"),
            "{message}"
        );
    }

    #[test]
    fn reports_an_invalid_description() {
        let error_for = |field: &str, list: Value| {
            let mut world = World::default();
            put_description(&mut world, &[(mysql(), "")]);
            let mut description = Value::clone(world.get(&apps::DESCRIPTIONS, NAMESPACE, NAME).unwrap());
            description["spec"][field] = list;
            world.put(&apps::DESCRIPTIONS, description);
            let plan = reconcile(&world);
            assert!(!plan.has_writes());
            world.apply(&plan);
            let Next::Blocked(message) = plan.next else {
                panic!("invalid {field} was accepted")
            };
            (world.events.pop().unwrap(), message)
        };
        for (field, list, reason, expected) in [
            ("raw", json!([]), "UnequalLengths", "not 1, 0 and 1"),
            (
                "raw",
                json!(["%"]),
                "HelmReleaseFailure",
                "spec.raw[0]: not base64",
            ),
            (
                "chartRaw",
                json!([BASE64.encode("{")]),
                "HelmReleaseFailure",
                "spec.chartRaw[0]: not a HelmChart",
            ),
            (
                "chartRaw",
                json!([BASE64.encode("[]")]),
                "HelmReleaseFailure",
                "spec.chartRaw[0]: a HelmChart without a spec",
            ),
        ] {
            let (actual, message) = error_for(field, list);
            assert_eq!(actual, reason);
            assert!(message.contains(expected), "{message}");
        }
    }
}
