//! A Job that finished is not run again until its template changes.

use std::time::Duration;

use fleet_api::apps::DESCRIPTIONS;
use fleet_api::run::{RUN_ID, RUNS};
use machinery::meta;
use serde_json::{Value, json};

use crate::harness::{Fixture, NAMESPACE, namespace};
use crate::member::{annotated, config_map, deployment, message, object, with};

pub(crate) fn job(image: &str, ttl: Option<u32>) -> Value {
    let pod = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "main", "image": image}]}});
    object(
        "batch/v1",
        "Job",
        "migrate",
        json!({"spec": {"ttlSecondsAfterFinished": ttl, "template": pod}}),
    )
}

pub(crate) async fn complete(fixture: &Fixture, job: &Value) {
    let time = "2027-01-01T00:00:00Z";
    let conditions = ["SuccessCriteriaMet", "Complete"].map(|it| json!({"type": it, "status": "True"}));
    let status = json!({"succeeded": 1, "startTime": time, "completionTime": time, "conditions": conditions});
    fixture
        .patch_as("kube-controller-manager", job, json!({"status": status}))
        .await;
}

fn has_succeeded(description: &Value) -> bool {
    description["status"]["manifestStatuses"][1]["observedStatus"]["succeeded"] == 1
}

#[tokio::test(start_paused = true)]
async fn a_job_runs_once_for_each_template() {
    for ttl in [Some(0), None] {
        let (fixture, mut agent) = Fixture::joined().await;
        for job in [job("migrate:1", ttl), job("migrate:2", ttl)] {
            fixture.deliver("app", &[namespace("shop"), job.clone()]).await;
            complete(&fixture, &job).await;
            fixture.remove(&job).await;
            fixture.await_description("app", has_succeeded).await;
            agent.stop().await;
            agent = fixture.agent();
            fixture.assert_no_writes().await;
            assert_eq!(fixture.live(&job).await, None);
            assert!(has_succeeded(&fixture.await_phase("app", "Success").await));
        }
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_edited_job_replaces_the_existing_one() {
    let (fixture, agent) = Fixture::joined().await;
    fixture
        .deliver("app", &[namespace("shop"), job("migrate:1", None)])
        .await;
    complete(&fixture, &job("", None)).await;
    fixture.await_description("app", has_succeeded).await;
    assert!(!has_succeeded(
        &fixture
            .deliver("app", &[namespace("shop"), job("migrate:2", None)])
            .await
    ));
    let live = fixture.live(&job("", None)).await.unwrap();
    assert_eq!(
        live["spec"]["template"]["spec"]["containers"][0]["image"],
        "migrate:2"
    );
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_refused_replacement_is_reported_and_the_job_stays() {
    let (fixture, agent) = Fixture::joined().await;
    let rules = json!([{"apiGroups": ["batch"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["jobs"]}]);
    let validations = json!([{"expression": "false", "message": "no more Jobs"}]);
    fixture
        .deliver("app", &[namespace("shop"), job("migrate:1", None)])
        .await;
    let policy = [
        ("ValidatingAdmissionPolicy", json!({"matchConstraints": {"resourceRules": rules}, "validations": validations})),
        ("ValidatingAdmissionPolicyBinding", json!({"policyName": "jobs", "validationActions": ["Deny"]})),
    ]
    .map(|(kind, spec)| json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": "jobs"}, "spec": spec}));
    fixture.deliver("policy", &policy).await;
    fixture
        .set_description("app", &[namespace("shop"), job("migrate:2", None)])
        .await;
    fixture
        .await_description("app", |it| message(it, "Applied").contains("no more Jobs"))
        .await;
    assert!(fixture.live(&job("", None)).await.is_some());
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_job_that_is_deleted_before_it_finishes_is_created_again() {
    for job in [job("migrate:1", Some(0)), job("migrate:1", None)] {
        let (fixture, agent) = Fixture::joined().await;
        fixture.deliver("app", &[namespace("shop"), job.clone()]).await;
        let first = fixture.live(&job).await.unwrap();
        fixture.remove(&job).await;
        fixture
            .await_live(&job, |it| meta::uid(it) != meta::uid(&first))
            .await;
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_expired_during_downtime_is_not_run_again() {
    let (fixture, agent) = Fixture::joined().await;
    let job = job("migrate:1", Some(0));
    fixture.deliver("app", &[namespace("shop"), job.clone()]).await;
    agent.stop().await;
    complete(&fixture, &job).await;
    fixture.remove(&job).await;
    let agent = fixture.agent();
    let is_reported = |it: &Value| message(it, "Warnings").contains("cleaned up before its result was seen");
    assert!(!has_succeeded(
        &fixture.await_description("app", is_reported).await
    ));
    assert_eq!(fixture.writes_during(Duration::from_mins(5)).await, [""; 0]);
    agent.stop().await;
}

fn before(job: Value) -> Value {
    annotated(job, fleet_api::run::RUN, "before")
}

fn is_waiting(description: &Value) -> bool {
    message(description, "Applied") == "Job shop/migrate must complete first"
        && description["status"]["observedGeneration"] == meta::generation(description)
}

#[tokio::test(start_paused = true)]
async fn nothing_else_changes_until_a_before_job_has_completed() {
    for ttl in [Some(0), None] {
        let (fixture, agent) = Fixture::joined().await;
        let [mounted, other, dropped] =
            ["mounted", "other", "dropped"].map(|name| move |value| config_map(name, json!({"v": value})));
        fixture
            .deliver(
                "app",
                &[namespace("shop"), mounted("1"), other("1"), dropped("1")],
            )
            .await;
        let volumes = json!({"volumes": [{"name": "c", "configMap": {"name": "mounted"}}]});
        let job = with(
            before(job("migrate:1", ttl)),
            json!({"spec": {"template": {"spec": volumes}}}),
        );
        fixture
            .set_description("app", &[namespace("shop"), job.clone(), mounted("2"), other("2")])
            .await;
        fixture.await_description("app", is_waiting).await;
        agent.kill().await;
        let agent = fixture.agent();
        fixture.assert_no_writes().await;
        for (object, value) in [(mounted(""), "2"), (other(""), "1"), (dropped(""), "1")] {
            assert_eq!(fixture.live(&object).await.unwrap()["data"]["v"], value);
        }
        complete(&fixture, &job).await;
        fixture.remove(&job).await;
        fixture.await_phase("app", "Success").await;
        assert_eq!(fixture.live(&other("")).await.unwrap()["data"]["v"], "2");
        assert_eq!(
            (fixture.live(&dropped("")).await, fixture.live(&job).await),
            (None, None)
        );
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_before_job_replaces_an_earlier_run_unless_that_is_at_work() {
    let (fixture, agent) = Fixture::joined().await;
    fixture.deliver("app", &[namespace("shop")]).await;
    let foreign = fixture
        .create_as("argocd-controller", &job("migrate:0", None))
        .await;
    fixture
        .set_description("app", &[namespace("shop"), before(job("migrate:1", None))])
        .await;
    let first = fixture
        .await_live(&foreign, |it| meta::uid(it) != meta::uid(&foreign))
        .await;
    let running = json!({"status": {"active": 1, "ready": 1, "startTime": "2027-01-01T00:00:00Z"}});
    fixture.patch_as("kube-controller-manager", &first, running).await;
    fixture
        .await_description("app", |it| {
            it["status"]["manifestStatuses"][1]["observedStatus"]["ready"] == 1
        })
        .await;
    fixture
        .set_description("app", &[namespace("shop"), before(job("migrate:2", None))])
        .await;
    fixture.assert_no_writes().await;
    fixture
        .patch_as("kube-controller-manager", &first, json!({"status": {"ready": 0}}))
        .await;
    fixture
        .await_live(&first, |it| meta::uid(it) != meta::uid(&first))
        .await;
    fixture.await_description("app", is_waiting).await;
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_before_job_with_an_unknown_result_does_not_count() {
    let (fixture, agent) = Fixture::joined().await;
    let (job, other) = (before(job("migrate:1", Some(0))), config_map("other", json!({})));
    fixture
        .set_description("app", &[namespace("shop"), job.clone(), other.clone()])
        .await;
    fixture.await_description("app", is_waiting).await;
    agent.stop().await;
    fixture.remove(&job).await;
    let agent = fixture.agent();
    let description = fixture.await_phase("app", "Failure").await;
    assert!(message(&description, "Applied").contains("was deleted before its result was seen"));
    assert_eq!(fixture.live(&other).await, None);
    agent.stop().await;
}

/// Sets a Description's objects and what the controllers have decided about its Jobs, while no agent runs.
pub(crate) async fn set_run(fixture: &Fixture, objects: &[Value], id: &str, runs: Option<&str>) {
    fixture.set_description("app", objects).await;
    let patch = json!({"metadata": {"annotations": {RUN_ID: id, RUNS: runs}}});
    fixture
        .patch(&fixture.hub, &DESCRIPTIONS, Some(NAMESPACE), "app", &patch)
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_revision_from_before_the_record_runs_its_jobs_if_its_workload_never_ran() {
    let (unverified, verified) = (Some(r#"{"since": 3}"#), Some(r#"{"completed": [4]}"#));
    for (past, runs, is_run) in [
        ("web:0", unverified, true),
        ("web:1", unverified, false),
        ("web:0", verified, false),
        ("web:0", None, false),
    ] {
        let (fixture, agent) = Fixture::joined().await;
        let mut old = deployment();
        old["spec"]["template"]["spec"]["containers"][0]["image"] = json!(past);
        fixture.deliver("app", &[namespace("shop"), old.clone()]).await;
        agent.stop().await;
        let owner = meta::OwnerReference::controller_of(&fixture.live(&old).await.unwrap()).to_value();
        let set = with(
            old,
            json!({"kind": "ReplicaSet", "metadata": {"ownerReferences": [owner]}}),
        );
        fixture.create_as("kube-controller-manager", &set).await;
        let job = before(job("migrate:1", None));
        set_run(
            &fixture,
            &[namespace("shop"), job.clone(), deployment()],
            "4.rollback",
            runs,
        )
        .await;
        let agent = fixture.agent();
        if is_run {
            fixture.await_description("app", is_waiting).await;
            complete(&fixture, &job).await;
            fixture.await_phase("app", "Success").await;
        }
        fixture
            .await_live(&deployment(), |it| {
                it["spec"]["template"]["spec"]["containers"][0]["image"] == "web:1"
            })
            .await;
        fixture.assert_no_writes().await;
        assert_eq!(fixture.live(&job).await.is_some(), is_run, "{past} {runs:?}");
        agent.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_revision_from_before_the_record_runs_its_jobs_where_it_has_no_workload() {
    let (fixture, agent) = Fixture::joined().await;
    agent.stop().await;
    let objects = [namespace("shop"), before(job("migrate:1", None)), deployment()];
    set_run(&fixture, &objects, "4.rollback", Some(r#"{"since": 3}"#)).await;
    let agent = fixture.agent();
    fixture.await_description("app", is_waiting).await;
    assert_eq!(fixture.live(&deployment()).await, None);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_retried_revision_runs_only_its_after_jobs() {
    let (fixture, agent) = Fixture::joined().await;
    agent.stop().await;
    let migrate = before(job("migrate:1", None));
    let smoke = annotated(
        with(migrate.clone(), json!({"metadata": {"name": "smoke"}})),
        fleet_api::run::RUN,
        "after",
    );
    set_run(
        &fixture,
        &[namespace("shop"), migrate.clone(), smoke.clone()],
        "2.4.after",
        None,
    )
    .await;
    let agent = fixture.agent();
    fixture.await_live(&smoke, |_| true).await;
    assert_eq!(fixture.live(&migrate).await, None);
    agent.stop().await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_applied_while_a_job_cannot_be_read() {
    let (fixture, agent) = Fixture::joined().await;
    agent.stop().await;
    let job = annotated(
        before(job("migrate:1", None)),
        fleet_api::annotations::IGNORE_FIELDS,
        "no pointer",
    );
    set_run(&fixture, &[namespace("shop"), job, deployment()], "1.1", None).await;
    let agent = fixture.agent();
    fixture.await_phase("app", "Failure").await;
    assert_eq!(fixture.live(&deployment()).await, None);
    agent.stop().await;
}
