//! The pods of an upgrade's Job, in a member that runs no pods.

use std::time::Duration;

use clock::Env;
use fleet_api::install::{self, AgentOptions};
use fleet_api::kubernetes::DEPLOYMENTS;
use fleet_api::names::SYSTEM_NAMESPACE;
use serde_json::{Value, json};
use testplane::TestPlane;
use tokio::time::Instant;

const TIMEOUT: Duration = Duration::from_mins(1);

async fn member(env: &Env, image: &str, annotations: Value) -> TestPlane {
    let plane = TestPlane::start(env).await;
    plane.create_namespaces(&[SYSTEM_NAMESPACE]).await;
    let options = AgentOptions {
        image,
        hub_url: "https://hub",
        name: None,
        sync_mode: None,
        replicas: 1,
        has_ca: false,
    };
    let mut deployment = install::agent(&options);
    deployment["metadata"]["annotations"] = annotations;
    plane
        .create(&DEPLOYMENTS, Some(SYSTEM_NAMESPACE), &deployment)
        .await;
    plane
}

#[tokio::test(start_paused = true)]
async fn a_further_pod_ends_the_change_that_a_lost_one_has_begun() {
    let env = testplane::paused_env();
    let change = json!({"from": "old", "to": "new", "deadline": env.now() + TIMEOUT});
    let plane = member(&env, "new", json!({install::UPGRADE: change.to_string()})).await;
    let error = agent::upgrade::run(&plane.client, Some("a"), "new", TIMEOUT, &env)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("was rolled back"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_further_pod_repeats_the_verdict_and_another_job_tries_again() {
    let env = testplane::paused_env();
    let plane = member(&env, "old", json!({})).await;
    for (job, is_tried) in [("a", true), ("a", false), ("b", true)] {
        let started = Instant::now();
        let error = agent::upgrade::run(&plane.client, Some(job), "new", TIMEOUT, &env)
            .await
            .unwrap_err();
        assert_eq!(
            error.to_string(),
            "the image failed its check: its Job has no pod"
        );
        assert_eq!(started.elapsed() >= TIMEOUT, is_tried, "{job}");
    }
}
