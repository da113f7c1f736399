//! Tests registration, credential renewal and registering again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use fleet_api::{clusters, kubernetes, labels, names};
use machinery::conditions::condition;
use machinery::meta;
use serde_json::{Value, json};

use crate::harness::{Fixture, NAMESPACE, expiry_of, long_lived_token};

fn ready(cluster: &Value) -> Option<&str> {
    condition(cluster, "Ready")?["status"].as_str()
}

#[tokio::test(start_paused = true)]
async fn a_member_registers_reports_and_publishes_its_credential() {
    let mut fixture = Fixture::start().await;
    fixture
        .config
        .cluster_labels
        .insert("region".into(), "north".into());
    fixture
        .member
        .create(
            &kubernetes::NAMESPACES,
            None,
            &crate::harness::namespace("clusternet-system"),
        )
        .await
        .unwrap();
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": names::APP_DEPLOYER,
        "annotations": {"kubernetes.io/service-account.name": names::APP_DEPLOYER}}, "data": {"token": "dA==", "ca.crt": "cA=="}});
    fixture
        .member
        .create(&kubernetes::SECRETS, Some("clusternet-system"), &secret)
        .await
        .unwrap();
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "labels": {"node.clusternet.io/zone": "z"}}});
    fixture
        .member
        .create(&kubernetes::NODES, None, &node)
        .await
        .unwrap();
    let agent = fixture.agent();
    let id = fixture.approve("token-1").await;

    let lease = fixture
        .member
        .get(&kubernetes::LEASES, Some("clusternet-system"), names::AGENT)
        .await
        .unwrap();
    assert_eq!(meta::uid(&lease), id, "the ID is the Lease's UID");
    let request = fixture
        .hub
        .get(&clusters::REGISTRATION_REQUESTS, None, &names::for_cluster(&id))
        .await
        .unwrap();
    assert_eq!(request["spec"]["clusterLabels"], json!({"region": "north"}));

    let cluster = fixture.await_cluster(|it| ready(it) == Some("True")).await;
    let status = &cluster["status"];
    assert!(
        status["k8sVersion"].as_str().unwrap().starts_with("v1."),
        "{status}"
    );
    assert_eq!(status["nodeStatistics"]["lostNodes"], 1);
    assert_eq!(status["heartbeatFrequencySeconds"], 180);
    let cluster = fixture
        .await_cluster(|it| meta::label(it, "node.clusternet.io/zone") == Some("z"))
        .await;
    assert_eq!(meta::label(&cluster, labels::CLUSTER_ID), Some(id.as_str()));

    let published = fixture
        .wait(
            &fixture.hub,
            &kubernetes::SECRETS,
            Some(NAMESPACE),
            names::CHILD_DEPLOYER_SECRET,
            |_| true,
        )
        .await;
    assert_eq!(published["data"]["token"], "dA==");
    agent.stop().await;
    let lease = fixture
        .member
        .get(&kubernetes::LEASES, Some("clusternet-system"), names::AGENT)
        .await
        .unwrap();
    assert_eq!(lease["spec"]["holderIdentity"], "", "released");
}

#[tokio::test(start_paused = true)]
async fn a_report_succeeds_when_the_hub_rejects_its_labels() {
    let mut fixture = Fixture::start().await;
    fixture.config.report_interval = Duration::from_mins(1);
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "labels": {"node.clusternet.io/zone": "z"}}});
    fixture
        .member
        .create(&kubernetes::NODES, None, &node)
        .await
        .unwrap();
    let path = clusters::MANAGED_CLUSTERS.path(Some(NAMESPACE), Some("edge-7"));
    fixture.denied.lock().unwrap().push(format!("PATCH {path}$"));
    let agent = fixture.agent();
    fixture.approve("token-1").await;
    let reported = async |condition: &dyn Fn(&Value) -> bool| {
        let resource = &clusters::MANAGED_CLUSTERS;
        fixture
            .wait(&fixture.hub, resource, Some(NAMESPACE), "edge-7", condition)
            .await
    };
    let first = reported(&|it| ready(it) == Some("True")).await;
    let observed_time = |it: &Value| it["status"]["lastObservedTime"].as_str().unwrap().to_owned();
    let next = reported(&|it| observed_time(it) != observed_time(&first)).await;
    let time = |it: &Value| observed_time(it).parse::<jiff::Timestamp>().unwrap();
    let between = time(&next).duration_since(time(&first));
    assert!(between.as_secs() >= 55, "reported early: {between}");
    assert_eq!(meta::label(&next, "node.clusternet.io/zone"), None);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn heartbeats_keep_an_interval_below_that_of_the_samples() {
    let mut fixture = Fixture::start().await;
    fixture.config.report_interval = Duration::from_secs(5);
    let agent = fixture.agent();
    fixture.approve("token-1").await;
    let first = fixture.await_cluster(|it| ready(it) == Some("True")).await;
    tokio::time::sleep(Duration::from_secs(7)).await;
    let next = fixture.await_cluster(|_| true).await;
    assert_ne!(
        next["status"]["lastObservedTime"],
        first["status"]["lastObservedTime"]
    );
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_reuses_the_stored_credential() {
    let (fixture, agent) = Fixture::joined().await;
    fixture.await_hub_secret(|_| true).await;
    agent.stop().await;
    fixture.tokens.lock().unwrap().remove(crate::harness::BOOTSTRAP);
    // Timestamps have a resolution of one second, and the next report must differ.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    let before = fixture
        .hub
        .get(&clusters::MANAGED_CLUSTERS, Some(NAMESPACE), "edge-7")
        .await
        .unwrap();
    let agent = fixture.agent();
    fixture
        .await_cluster(|it| {
            meta::resource_version(it) != meta::resource_version(&before) && ready(it) == Some("True")
        })
        .await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn falls_back_to_the_bootstrap_token() {
    let mut fixture = Fixture::start().await;
    fixture.config.report_interval = std::time::Duration::from_secs(10);
    let agent = fixture.agent();
    fixture.approve("token-1").await;
    fixture.await_hub_secret(|_| true).await;
    fixture.tokens.lock().unwrap().remove("token-1");
    fixture.approve("token-2").await;
    let secret = fixture
        .await_hub_secret(|it| it["data"]["token"] == "dG9rZW4tMg==")
        .await;
    assert_eq!(meta::label(&secret, labels::CLUSTER_NAME), Some("edge-7"));
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn waits_for_a_valid_token() {
    let mut fixture = Fixture::start().await;
    fixture.config.report_interval = std::time::Duration::from_secs(10);
    let agent = fixture.agent();
    fixture.approve("token-1").await;
    fixture.tokens.lock().unwrap().clear();
    fixture.approve("token-2").await;
    tokio::time::sleep(std::time::Duration::from_hours(1)).await;
    fixture
        .set_description("app", &[crate::harness::namespace("shop")])
        .await;
    fixture
        .tokens
        .lock()
        .unwrap()
        .insert(crate::harness::BOOTSTRAP.to_owned());
    fixture.await_phase("app", "Success").await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_standby_replica_opens_the_tunnel_before_the_lease_expires() {
    let mut fixture = Fixture::start().await;
    fixture.config.gates.socket_connection = true;
    let first = fixture.agent();
    fixture.approve("token-1").await;
    fixture.config.identity = "host_2".to_owned();
    let second = fixture.agent();
    // The number of tunnel clients and the Lease's holder, after so much simulated time.
    let after = async |seconds| {
        tokio::time::sleep(std::time::Duration::from_secs(seconds)).await;
        let lease = fixture
            .member
            .get(&kubernetes::LEASES, Some("clusternet-system"), names::AGENT)
            .await;
        let tunnels = std::sync::Arc::strong_count(&fixture.connector.tunnels) - 1;
        format!("{tunnels} {}", lease.unwrap()["spec"]["holderIdentity"])
    };
    assert_eq!(after(30).await, r#"1 "host_1""#);
    first.kill().await;
    assert_eq!(after(1).await, r#"0 "host_1""#);
    assert_eq!(after(5).await, r#"1 "host_1""#);
    assert_eq!(after(30).await, r#"1 "host_2""#);
    second.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_standby_replica_takes_over() {
    let (mut fixture, first) = Fixture::joined().await;
    fixture
        .set_description("app", &[crate::harness::namespace("shop")])
        .await;
    fixture.await_phase("app", "Success").await;
    fixture.config.identity = "host_2".to_owned();
    let second = fixture.agent();
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    let leases = &kubernetes::LEASES;
    let lease = fixture
        .member
        .get(leases, Some("clusternet-system"), names::AGENT)
        .await
        .unwrap();
    assert_eq!(lease["spec"]["holderIdentity"], "host_1", "the second waits");
    first.stop().await;
    fixture
        .wait(
            &fixture.member,
            leases,
            Some("clusternet-system"),
            names::AGENT,
            |it| it["spec"]["holderIdentity"] == "host_2",
        )
        .await;
    fixture
        .set_description(
            "app",
            &[
                crate::harness::namespace("shop"),
                crate::harness::namespace("more"),
            ],
        )
        .await;
    fixture
        .wait(&fixture.member, &kubernetes::NAMESPACES, None, "more", |_| true)
        .await;
    let requests = fixture
        .hub
        .list(
            &clusters::REGISTRATION_REQUESTS,
            None,
            &k8s_client::ListOptions::default(),
        )
        .await
        .unwrap();
    assert_eq!(requests.items.len(), 1, "no second registration");
    second.stop().await;
}

#[tokio::test(start_paused = true)]
async fn follows_a_rotation_of_the_hubs_ca() {
    let (fixture, agent) = Fixture::joined().await;
    let await_ca = async |ca: &str| {
        let secret = fixture
            .await_hub_secret(|it| it["data"]["ca.crt"] == fleet_api::secret::encode(ca))
            .await;
        assert_eq!(secret["data"]["token"], fleet_api::secret::encode("token-1"));
    };
    await_ca("pem").await;
    fixture.tokens.lock().unwrap().remove(crate::harness::BOOTSTRAP);

    // A token that the hub itself rejects changes nothing.
    fixture.approve("junk").await;
    fixture.tokens.lock().unwrap().remove("junk");
    tokio::time::sleep(std::time::Duration::from_mins(20)).await;
    await_ca("pem").await;

    fixture.approve_with_ca("token-1", "other pem").await;
    tokio::time::sleep(std::time::Duration::from_mins(8)).await;
    await_ca("other pem").await;
    fixture
        .set_description("app", &[crate::harness::namespace("shop")])
        .await;
    fixture.await_phase("app", "Success").await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn publishes_a_rotated_member_credential() {
    let (fixture, agent) = Fixture::joined().await;
    let (secrets, system) = (&kubernetes::SECRETS, Some("clusternet-system"));
    let published = async |token: &str| {
        fixture
            .wait(
                &fixture.hub,
                secrets,
                Some(NAMESPACE),
                names::CHILD_DEPLOYER_SECRET,
                |it| it["data"]["token"] == token,
            )
            .await;
    };
    for token in ["b25l", "dHdv"] {
        let object = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": names::APP_DEPLOYER,
            "annotations": {"kubernetes.io/service-account.name": names::APP_DEPLOYER}},
            "data": {"token": token, "ca.crt": "cA=="}});
        drop(
            fixture
                .member
                .delete(
                    secrets,
                    system,
                    names::APP_DEPLOYER,
                    &k8s_client::DeleteOptions::background(),
                )
                .await,
        );
        fixture.member.create(secrets, system, &object).await.unwrap();
        published(token).await;
    }
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn exchanges_a_long_lived_token_and_renews_expiring_ones() {
    let mut fixture = Fixture::start().await;
    fixture.config.token_lifetime = Some(std::time::Duration::from_hours(1));
    let agent = fixture.agent();
    let long_lived = long_lived_token();
    fixture.approve(&long_lived).await;
    let (secrets, system) = (&kubernetes::SECRETS, Some("clusternet-system"));
    let stored_expiry =
        |secret: &Value| expiry_of(&fleet_api::secret::text(secret, "token").unwrap_or_default());
    let renewed = async |after: Option<i64>| {
        let name = names::PARENT_CLUSTER_SECRET;
        let is_new = |it: &Value| stored_expiry(it) > after;
        let secret = fixture.wait(&fixture.member, secrets, system, name, is_new).await;
        let expiry = stored_expiry(&secret).unwrap();
        let expected = jiff::Timestamp::from_second(expiry).unwrap().to_string();
        let is_annotated = |it: &Value| {
            meta::annotation(it, fleet_api::annotations::CREDENTIAL_EXPIRY) == Some(expected.as_str())
        };
        let clusters = &clusters::MANAGED_CLUSTERS;
        fixture
            .wait(&fixture.hub, clusters, Some(NAMESPACE), "edge-7", is_annotated)
            .await;
        expiry
    };
    let first = renewed(None).await;

    // It no longer needs the old token or the bootstrap token, and keeps renewing in time.
    fixture.tokens.lock().unwrap().clear();
    tokio::time::sleep(std::time::Duration::from_mins(25)).await;
    let secret = fixture
        .member
        .get(secrets, system, names::PARENT_CLUSTER_SECRET)
        .await
        .unwrap();
    assert_eq!(stored_expiry(&secret), Some(first), "not renewed early");
    let mut last = first;
    for _ in 0..3 {
        tokio::time::sleep(std::time::Duration::from_mins(15)).await;
        last = renewed(Some(last)).await;
        tokio::time::sleep(std::time::Duration::from_mins(25)).await;
    }
    fixture
        .set_description("app", &[crate::harness::namespace("shop")])
        .await;
    fixture.await_phase("app", "Success").await;

    // A restart continues with the stored token.
    agent.stop().await;
    let agent = fixture.agent();
    fixture
        .set_description("more", &[crate::harness::namespace("more")])
        .await;
    fixture.await_phase("more", "Success").await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_token_whose_lifetime_the_hub_caps_is_used_and_renewed() {
    let mut fixture = Fixture::start().await;
    fixture.config.token_lifetime = Some(Duration::from_hours(720));
    // Long intervals keep the test fast, because every request takes real time.
    fixture.config.collect_interval = Duration::from_hours(1);
    fixture.config.report_interval = Duration::from_hours(1);
    fixture.config.lease_duration = Duration::from_mins(30);
    fixture.config.renew_deadline = Duration::from_mins(20);
    fixture.config.retry_period = Duration::from_mins(5);
    let agent = fixture.agent();
    fixture.approve(&long_lived_token()).await;
    let expiry = |secret: &Value| expiry_of(&fleet_api::secret::text(secret, "token").unwrap_or_default());
    let expires_after = async |after: Option<i64>| {
        let (system, name) = (Some("clusternet-system"), names::PARENT_CLUSTER_SECRET);
        expiry(
            &fixture
                .wait(&fixture.member, &kubernetes::SECRETS, system, name, |it| {
                    expiry(it) > after
                })
                .await,
        )
    };
    let first = expires_after(None).await;
    fixture.tokens.lock().unwrap().clear();
    tokio::time::sleep(Duration::from_hours(13)).await;
    expires_after(first).await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn keeps_the_token_if_exchange_is_disabled_or_rejected() {
    for (lifetime, is_rejected) in [(None, false), (Some(std::time::Duration::from_hours(1)), true)] {
        let mut fixture = Fixture::start().await;
        fixture.config.token_lifetime = lifetime;
        let long_lived = long_lived_token();
        fixture.issues_tokens.store(!is_rejected, Ordering::SeqCst);
        let agent = fixture.agent();
        fixture.approve(&long_lived).await;
        tokio::time::sleep(std::time::Duration::from_hours(2)).await;
        fixture
            .set_description("app", &[crate::harness::namespace("shop")])
            .await;
        fixture.await_phase("app", "Success").await;
        let (secrets, system) = (&kubernetes::SECRETS, Some("clusternet-system"));
        let secret = fixture
            .member
            .get(secrets, system, names::PARENT_CLUSTER_SECRET)
            .await
            .unwrap();
        assert_eq!(
            fleet_api::secret::text(&secret, "token"),
            Some(long_lived),
            "{lifetime:?}"
        );
        let cluster = fixture
            .hub
            .get(&clusters::MANAGED_CLUSTERS, Some(NAMESPACE), "edge-7")
            .await
            .unwrap();
        assert_eq!(
            meta::annotation(&cluster, fleet_api::annotations::CREDENTIAL_EXPIRY),
            None
        );
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_report_that_keeps_conflicting_does_not_wait_for_the_next_interval() {
    for conflicts in [3, 12] {
        let mut fixture = Fixture::start().await;
        fixture.config.report_interval = Duration::from_hours(24);
        fixture.connector.conflicts.store(conflicts, Ordering::SeqCst);
        let agent = fixture.agent();
        fixture.approve("token-1").await;
        let has_reported = |it: &Value| it["status"]["lastObservedTime"].is_string();
        fixture
            .wait(
                &fixture.hub,
                &clusters::MANAGED_CLUSTERS,
                Some(NAMESPACE),
                "edge-7",
                &has_reported,
            )
            .await;
        assert_eq!(fixture.connector.conflicts.load(Ordering::SeqCst), 0);
        agent.stop().await;
    }
}
