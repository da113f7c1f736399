//! The pods of an upgrade's Job, in a member that runs no pods.

use std::time::Duration;

use fleet_api::install::{self, AgentOptions};
use fleet_api::kubernetes::DEPLOYMENTS;
use fleet_api::names::SYSTEM_NAMESPACE;
use testplane::TestPlane;
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn a_further_pod_repeats_the_verdict_and_another_job_tries_again() {
    let (env, timeout) = (testplane::paused_env(), Duration::from_mins(1));
    let plane = TestPlane::start(&env).await;
    plane.create_namespaces(&[SYSTEM_NAMESPACE]).await;
    let options = AgentOptions {
        image: "old",
        hub_url: "https://hub",
        name: None,
        sync_mode: None,
        replicas: 1,
        has_ca: false,
    };
    plane
        .create(&DEPLOYMENTS, Some(SYSTEM_NAMESPACE), &install::agent(&options))
        .await;
    for (job, is_tried) in [("a", true), ("a", false), ("b", true)] {
        let started = Instant::now();
        let error = agent::upgrade::run(&plane.client, Some(job), "new", timeout, &env)
            .await
            .unwrap_err();
        assert_eq!(
            error.to_string(),
            "the image failed its check: its Job has no pod"
        );
        assert_eq!(started.elapsed() >= timeout, is_tried, "{job}");
    }
}
