//! Pins the version ranges of a revision's charts to the versions that they resolved to.

use distribution::render::chart;
use fleet_api::apps::{Globalization, HELM_CHARTS, HelmChart};
use fleet_api::feed::Feed;
use fleet_client::Hub;
use machinery::json::items;
use machinery::meta;
use serde_json::{Value, json};

use super::content::find;
use crate::Error;
use crate::applied::is_override;

/// Returns the parts of a Subscription's HelmCharts that record what their version ranges resolved to.
pub(super) async fn resolutions(hub: &Hub, subscription: &Value) -> Result<Value, Error> {
    let mut charts = Vec::new();
    for feed in Feed::all_from_spec(subscription)
        .into_iter()
        .filter(Feed::is_chart)
    {
        let owner = fleet_api::copies::owns(subscription, &feed).then(|| meta::namespaced_name(subscription));
        let name =
            crate::applied::stored_name(&HELM_CHARTS, Some(&feed.namespace), &feed.name, owner.as_deref());
        let found = hub
            .client
            .get_opt(&HELM_CHARTS, Some(&feed.namespace), &name)
            .await;
        let it = found
            .map_err(Error::hub(format!("cannot get {feed}")))?
            .unwrap_or_default();
        let options = HelmChart::view(&it).spec().options();
        if fleet_api::chart_version::resolved(&it).is_some()
            || HelmChart::view(&it).status().override_versions().is_present()
        {
            charts.push(json!({
                "feed": feed.to_value(), "metadata": {"generation": meta::generation(&it)}, "status": it["status"],
                "spec": {"repo": options.repo(), "version": options.version()},
            }));
        }
    }
    Ok(charts.into())
}

/// Returns a HelmChart or an override with exact versions in place of its ranges.
fn pinned(object: &Value, resolutions: &Value) -> Value {
    let (id, mut object) = (Feed::from_object(object), object.clone());
    let feed = if is_override(&id) {
        Globalization::view(&object).target()
    } else {
        id.clone()
    };
    match items(resolutions).find(|it| Feed::from_value(&it["feed"]).is_same(&feed)) {
        Some(resolved) if is_override(&id) => object = chart::pin_ranges(&object, resolved),
        Some(resolved) => {
            if let Some(version) = fleet_api::chart_version::resolved(resolved) {
                object["spec"]["version"] = json!(version);
            }
        }
        None => {}
    }
    object
}

/// Pins the version ranges of a revision to the `recorded` resolutions, since by now they may resolve to the bad
/// version. An object that needs no write keeps its range.
pub(super) fn pin(content: &mut Value, recorded: &Value, live_content: &Value, latest: &Value) {
    for field in ["templates", "overrides"] {
        for object in content[field].as_array_mut().into_iter().flatten() {
            let exact = pinned(object, recorded);
            if find(live_content, object) != Some(object) || pinned(object, latest) != exact {
                *object = exact;
            }
        }
    }
}
