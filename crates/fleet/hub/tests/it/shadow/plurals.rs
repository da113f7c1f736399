//! Groups that share a plural.

use std::time::Duration;

use fleet_api::kubernetes::CUSTOM_RESOURCE_DEFINITIONS;
use hub::{Config, Hub};
use kube_http::GroupHandler as _;
use runtime::CancellationToken;
use serde_json::{Value, json};

use super::{Fixture, widget_crd};

#[tokio::test(start_paused = true)]
async fn new_crd_does_not_take_over_a_plural_on_any_replica() {
    // For CRDs created in the same second, only stored templates show which came first.
    for (seconds_later, has_templates) in [(0, true), (5, true), (5, false)] {
        let env = testplane::paused_env();
        let fixture = Fixture::start_in(env.clone(), None).await;
        if has_templates {
            let widget = json!({"apiVersion": "example.io/v1", "kind": "Widget", "metadata": {"name": "w"}});
            fixture.create("/namespaces/a/widgets", &widget).await;
        }
        tokio::time::sleep(Duration::from_secs(seconds_later)).await;
        for group in ["a.example.io", "z.example.io"] {
            let mut new_crd = widget_crd();
            new_crd["metadata"]["name"] = json!(format!("widgets.{group}"));
            new_crd["spec"]["group"] = json!(group);
            fixture
                .client
                .create(&CUSTOM_RESOURCE_DEFINITIONS, None, &new_crd)
                .await
                .expect("a valid CRD");
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        let next = Hub::new(
            fixture.client.clone(),
            env,
            Config::default(),
            CancellationToken::new(),
        );
        assert!(next.shadow().refresh().await);
        let (_, running) = fixture.send("GET", "", &[], &Value::Null).await;
        for list in [running, next.shadow().discovery()] {
            let mut served = list["resources"].as_array().expect("a list").iter();
            let widgets = served.find(|it| it["name"] == "widgets").expect("an entry");
            assert_eq!(widgets["group"], "example.io", "{seconds_later} {has_templates}");
        }
    }
}
