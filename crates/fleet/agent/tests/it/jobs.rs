//! A Job that finished is not run again until its template changes.

use std::time::Duration;

use machinery::meta;
use serde_json::{Value, json};

use crate::harness::{World, namespace};
use crate::member::{message, object};

fn job(image: &str, ttl: Option<u32>) -> Value {
    let pod = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "main", "image": image}]}});
    object(
        "batch/v1",
        "Job",
        "migrate",
        json!({"spec": {"ttlSecondsAfterFinished": ttl, "template": pod}}),
    )
}

async fn complete(world: &World, job: &Value) {
    let time = "2027-01-01T00:00:00Z";
    let conditions = ["SuccessCriteriaMet", "Complete"].map(|it| json!({"type": it, "status": "True"}));
    let status = json!({"succeeded": 1, "startTime": time, "completionTime": time, "conditions": conditions});
    world
        .patch_as("kube-controller-manager", job, json!({"status": status}))
        .await;
}

fn has_succeeded(description: &Value) -> bool {
    description["status"]["manifestStatuses"][1]["observedStatus"]["succeeded"] == 1
}

#[tokio::test(start_paused = true)]
async fn a_job_runs_once_for_each_template() {
    for ttl in [Some(0), None] {
        let (world, mut agent) = World::joined().await;
        for job in [job("migrate:1", ttl), job("migrate:2", ttl)] {
            world.deliver("app", &[namespace("shop"), job.clone()]).await;
            complete(&world, &job).await;
            world.remove(&job).await;
            world.described("app", has_succeeded).await;
            agent.stop().await;
            agent = world.agent();
            world.stays_quiet().await;
            assert_eq!(world.live(&job).await, None);
            assert!(has_succeeded(&world.phase("app", "Success").await));
        }
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_edited_job_replaces_the_one_that_is_there() {
    let (world, agent) = World::joined().await;
    world
        .deliver("app", &[namespace("shop"), job("migrate:1", None)])
        .await;
    complete(&world, &job("", None)).await;
    world.described("app", has_succeeded).await;
    assert!(!has_succeeded(
        &world
            .deliver("app", &[namespace("shop"), job("migrate:2", None)])
            .await
    ));
    let live = world.live(&job("", None)).await.unwrap();
    assert_eq!(
        live["spec"]["template"]["spec"]["containers"][0]["image"],
        "migrate:2"
    );
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_job_that_is_deleted_before_it_finishes_is_created_again() {
    for job in [job("migrate:1", Some(0)), job("migrate:1", None)] {
        let (world, agent) = World::joined().await;
        world.deliver("app", &[namespace("shop"), job.clone()]).await;
        let first = world.live(&job).await.unwrap();
        world.remove(&job).await;
        world.until(&job, |it| meta::uid(it) != meta::uid(&first)).await;
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_expired_while_the_agent_was_away_is_not_run_again() {
    let (world, agent) = World::joined().await;
    let job = job("migrate:1", Some(0));
    world.deliver("app", &[namespace("shop"), job.clone()]).await;
    agent.stop().await;
    complete(&world, &job).await;
    world.remove(&job).await;
    let agent = world.agent();
    let is_told = |it: &Value| message(it, "Warnings").contains("cleaned up before its result was seen");
    assert!(!has_succeeded(&world.described("app", is_told).await));
    assert_eq!(world.writes_during(Duration::from_mins(5)).await, [""; 0]);
    agent.stop().await;
}
