//! Tests that leaving cleans up both the hub and the member, and is idempotent.

use agent::{Credential, HubConnector, LeaveOptions, leave};
use fleet_api::{annotations, apps, clusters, kubernetes, labels, names};
use machinery::meta;
use serde_json::json;

use crate::harness::{BOOTSTRAP, Fixture, NAMESPACE, namespace};

/// Returns a member whose agent has applied a Description and stopped, and its cluster ID.
async fn with_an_application() -> (Fixture, String) {
    let (fixture, agent) = Fixture::joined().await;
    fixture.set_description("app", &[namespace("shop")]).await;
    fixture.await_phase("app", "Success").await;
    let lease = fixture
        .member
        .get(&kubernetes::LEASES, Some("clusternet-system"), names::AGENT)
        .await
        .unwrap();
    let id = meta::uid(&lease).to_owned();
    let labels_patch = json!({"metadata": {"labels": {labels::CREATED_BY: labels::CREATED_BY_AGENT, labels::CLUSTER_ID: id}}});
    fixture
        .patch(
            &fixture.hub,
            &kubernetes::NAMESPACES,
            None,
            NAMESPACE,
            &labels_patch,
        )
        .await;
    agent.stop().await;
    (fixture, id)
}

#[tokio::test(start_paused = true)]
async fn kept_objects_are_unmanaged_and_can_be_adopted() {
    let (fixture, _) = with_an_application().await;
    let namespaces = &kubernetes::NAMESPACES;
    let before = fixture.member.get(namespaces, None, "shop").await.unwrap();
    let keeping = LeaveOptions {
        remove_objects: false,
        ..LeaveOptions::default()
    };
    let report = leave(&fixture.member, Some(&fixture.hub), &keeping)
        .await
        .unwrap();
    assert_eq!(report.remaining, Vec::<String>::new());
    assert_eq!(report.kept, ["Namespace shop"]);
    fixture
        .await_gone(&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app")
        .await;
    let kept = fixture.member.get(namespaces, None, "shop").await.unwrap();
    assert_eq!(meta::uid(&kept), meta::uid(&before));
    assert_eq!(meta::annotation(&kept, annotations::OWNED_BY_DESCRIPTION), None);
    // It joins again, and another Description lists the same object.
    fixture
        .await_gone(&fixture.hub, namespaces, None, NAMESPACE)
        .await;
    fixture
        .hub
        .create(namespaces, None, &namespace(NAMESPACE))
        .await
        .unwrap();
    let agent = fixture.agent();
    fixture.approve("token-2").await;
    fixture.set_description("other", &[namespace("shop")]).await;
    fixture.await_phase("other", "Success").await;
    let adopted = fixture.member.get(namespaces, None, "shop").await.unwrap();
    assert_eq!(meta::uid(&adopted), meta::uid(&before));
    assert_eq!(
        meta::annotation(&adopted, annotations::OWNED_BY_DESCRIPTION),
        Some(format!("{NAMESPACE}.other").as_str())
    );
    agent.stop().await;
}

/// Objects of a kind that cannot be listed may be left behind, so each such kind is reported.
#[tokio::test(start_paused = true)]
async fn reports_kinds_that_cannot_be_listed() {
    let (fixture, _) = with_an_application().await;
    let credential = Credential {
        token: BOOTSTRAP.to_owned(),
        ca: None,
    };
    let hub = fixture.connector.connect(&credential).unwrap();
    let fail_list = |kind: &machinery::ApiResource| {
        let list = format!(
            "GET /apis/{}/namespaces/{NAMESPACE}/{}",
            kind.api_version(),
            kind.plural
        );
        let mut unavailable = fixture.unavailable.lock().unwrap();
        unavailable.extend([format!("{list}?"), format!("{list}$")]);
    };
    // The HelmReleases show which releases belong to the fleet, so nothing is removed without them.
    fail_list(&apps::HELM_RELEASES);
    let report = leave(&fixture.member, Some(&hub), &LeaveOptions::default())
        .await
        .unwrap();
    assert!(report.removed.is_empty() && report.remains_on_hub, "{report:?}");
    assert!(
        report.remaining[0].starts_with("the Helm releases: "),
        "{report:?}"
    );
    fixture.unavailable.lock().unwrap().clear();
    let kinds = [clusters::MANAGED_CLUSTERS, apps::BASES, apps::DESCRIPTIONS];
    kinds.iter().for_each(fail_list);
    let report = leave(&fixture.member, Some(&hub), &LeaveOptions::default())
        .await
        .unwrap();
    for kind in &kinds {
        let expected = format!("every {} in {NAMESPACE}: ", kind.kind);
        let is_reported = report.remaining.iter().any(|it| it.starts_with(&expected));
        assert!(is_reported, "{expected} {report:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_finishes_after_hub_errors() {
    for unavailable in ["GET /", "DELETE /", "DELETE /apis/clusters.clusternet.io/"] {
        let (fixture, _) = with_an_application().await;
        let credential = Credential {
            token: BOOTSTRAP.to_owned(),
            ca: None,
        };
        let (hub, options) = (
            fixture.connector.connect(&credential).unwrap(),
            LeaveOptions::default(),
        );
        fixture
            .unavailable
            .lock()
            .unwrap()
            .extend([unavailable.to_owned()]);
        let first = leave(&fixture.member, Some(&hub), &options).await.unwrap();
        assert!(first.remains_on_hub, "{unavailable}");
        let second = leave(&fixture.member, Some(&fixture.hub), &options)
            .await
            .unwrap();
        assert_eq!(second.remaining, Vec::<String>::new());
        for kind in [clusters::MANAGED_CLUSTERS, clusters::REGISTRATION_REQUESTS] {
            let found = fixture.hub.list(&kind, None, &Default::default()).await.unwrap();
            assert!(found.items.is_empty(), "{unavailable}: {}", kind.kind);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_left_behind() {
    let (fixture, id) = with_an_application().await;

    let report = leave(&fixture.member, Some(&fixture.hub), &LeaveOptions::default())
        .await
        .unwrap();
    assert_eq!(report.remaining, Vec::<String>::new());
    assert!(!report.removed.is_empty());
    for (client, resource, namespace, name) in [
        (&fixture.hub, &apps::DESCRIPTIONS, Some(NAMESPACE), "app"),
        (
            &fixture.hub,
            &clusters::MANAGED_CLUSTERS,
            Some(NAMESPACE),
            "edge-7",
        ),
        (&fixture.hub, &kubernetes::NAMESPACES, None, NAMESPACE),
        (
            &fixture.hub,
            &clusters::REGISTRATION_REQUESTS,
            None,
            names::for_cluster(&id).as_str(),
        ),
        (&fixture.member, &kubernetes::NAMESPACES, None, "shop"),
        (
            &fixture.member,
            &kubernetes::SECRETS,
            Some("clusternet-system"),
            names::PARENT_CLUSTER_SECRET,
        ),
        (
            &fixture.member,
            &kubernetes::SECRETS,
            Some("clusternet-system"),
            names::AGENT_KEY_SECRET,
        ),
        (
            &fixture.member,
            &kubernetes::LEASES,
            Some("clusternet-system"),
            names::AGENT,
        ),
    ] {
        fixture.await_gone(client, resource, namespace, name).await;
    }
    let again = leave(&fixture.member, Some(&fixture.hub), &LeaveOptions::default())
        .await
        .unwrap();
    assert_eq!(again, agent::LeaveReport::default());
}
