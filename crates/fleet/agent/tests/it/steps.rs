//! Steps, `failure` Jobs and Jobs that run once.

use std::time::Duration;

use fleet_api::run::{RUN, RUN_ONCE, STEP};
use machinery::meta;
use serde_json::{Value, json};

use crate::harness::{Fixture, namespace};
use crate::jobs::{complete, job, set_run};
use crate::member::{annotated, config_map, deployment, message, with};

fn settings(name: &str, step: &str) -> Value {
    annotated(config_map(name, json!({})), STEP, step)
}

async fn set_ready(fixture: &Fixture, ready: u8) {
    let status = json!({"observedGeneration": 1, "replicas": 1, "updatedReplicas": 1, "readyReplicas": ready, "availableReplicas": ready});
    fixture
        .patch_as(
            "kube-controller-manager",
            &deployment(),
            json!({"status": status}),
        )
        .await;
}

async fn await_message(fixture: &Fixture, text: &str) {
    fixture
        .await_description("app", |it| message(it, "Applied") == text)
        .await;
}

async fn assert_repaired(fixture: &Fixture, object: &Value) {
    fixture.remove(object).await;
    fixture.await_live(object, |_| true).await;
}

#[tokio::test(start_paused = true)]
async fn a_step_waits_for_the_lower_ones_and_deletions_come_last() {
    let (fixture, agent) = Fixture::joined().await;
    let [first, last, dropped] =
        [("first", "-1"), ("last", "10"), ("dropped", "0")].map(|it| settings(it.0, it.1));
    let migrate = annotated(job("migrate:1", None), STEP, "2");
    fixture
        .deliver("app", &[namespace("shop"), dropped.clone()])
        .await;
    let objects = [
        last.clone(),
        migrate.clone(),
        deployment(),
        first.clone(),
        namespace("shop"),
    ];
    fixture.set_description("app", &objects).await;
    await_message(&fixture, "Deployment shop/web has not started, so step 2 waits").await;
    assert_repaired(&fixture, &first).await;
    assert_eq!(fixture.live(&migrate).await, None);

    set_ready(&fixture, 1).await;
    await_message(&fixture, "Job shop/migrate must complete first, so step 10 waits").await;
    agent.kill().await;
    let running = json!({"status": {"active": 1, "startTime": "2027-01-01T00:00:00Z"}});
    fixture
        .patch_as("kube-controller-manager", &migrate, running)
        .await;
    let agent = fixture.agent();
    fixture.assert_no_writes().await;
    assert!(fixture.live(&last).await.is_none() && fixture.live(&dropped).await.is_some());
    fixture
        .patch_as(
            "kube-controller-manager",
            &migrate,
            json!({"status": {"active": 0}}),
        )
        .await;
    complete(&fixture, &migrate).await;
    fixture.await_phase("app", "Success").await;
    fixture.await_deleted(&dropped).await;

    // An outage in a low step does not close the later ones again.
    agent.stop().await;
    set_ready(&fixture, 0).await;
    fixture.remove(&migrate).await;
    let agent = fixture.agent();
    assert_repaired(&fixture, &last).await;

    // It holds the next revision, in which the Job that was cleaned up stays finished.
    fixture
        .set_description("app", &[&objects[..], &[settings("new", "10")]].concat())
        .await;
    await_message(
        &fixture,
        "Deployment shop/web has 0 of 1 replicas ready, so step 2 waits",
    )
    .await;
    set_ready(&fixture, 1).await;
    fixture.await_phase("app", "Success").await;
    assert_eq!(fixture.live(&migrate).await, None);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_failure_job_runs_once_when_the_revision_fails() {
    for (step, phase) in [("0", "Success"), ("1", "Failure")] {
        let (fixture, agent) = Fixture::joined().await;
        let alert = annotated(job("alert:1", None), RUN, "failure");
        fixture
            .set_description(
                "app",
                &[
                    namespace("shop"),
                    deployment(),
                    settings("last", step),
                    alert.clone(),
                ],
            )
            .await;
        fixture.await_live(&deployment(), |_| true).await;
        set_ready(&fixture, 0).await;
        fixture.assert_no_writes().await;
        assert_eq!(fixture.live(&alert).await, None);
        let stalled = json!({"status": {"conditions": [{"type": "Progressing", "status": "False"}]}});
        fixture
            .patch_as("kube-controller-manager", &deployment(), stalled)
            .await;
        fixture.await_live(&alert, |_| true).await;
        complete(&fixture, &alert).await;
        fixture.remove(&alert).await;
        fixture.assert_no_writes().await;
        agent.stop().await;
        let agent = fixture.agent();
        fixture.assert_no_writes().await;
        fixture.await_phase("app", phase).await;
        assert_eq!(fixture.live(&alert).await, None);
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_once_job_runs_until_any_run_has_completed() {
    // The first run lacks the annotation, as before an upgrade of the hub.
    for past in ["completed", "cleaned up", "skipped", "foreign", "unfinished"] {
        let (fixture, mut agent) = Fixture::joined().await;
        let seed = annotated(job("seed:1", None), RUN, "before");
        fixture.deliver("app", &[namespace("shop")]).await;
        agent.stop().await;
        if past == "foreign" {
            fixture.create_as("helm", &job("seed:1", None)).await;
        } else {
            let id = if past == "skipped" { "1.rollback" } else { "1.1" };
            set_run(&fixture, &[namespace("shop"), seed.clone()], id, None).await;
        }
        agent = fixture.agent();
        fixture.writes_during(Duration::from_mins(1)).await;
        if !["skipped", "unfinished"].contains(&past) {
            complete(&fixture, &seed).await;
        }
        if past == "cleaned up" {
            fixture.remove(&seed).await;
        }
        fixture.writes_during(Duration::from_mins(1)).await;
        let uid = async || fixture.live(&seed).await.map(|it| meta::uid(&it).to_owned());
        for id in ["2.2", "3.rollback", "4.4"] {
            agent.stop().await;
            let before = uid().await;
            let once = with(
                job(&format!("seed:{id}"), None),
                json!({"metadata": {"annotations": {RUN: "before", RUN_ONCE: "true"}}}),
            );
            let other = config_map(id, json!({}));
            set_run(&fixture, &[namespace("shop"), once, other.clone()], id, None).await;
            agent = fixture.agent();
            fixture.writes_during(Duration::from_mins(1)).await;
            let outcome = [uid().await != before, fixture.live(&other).await.is_none()];
            assert_eq!(outcome, [past == "unfinished"; 2], "{past} {id}");
        }
        agent.stop().await;
    }
}
