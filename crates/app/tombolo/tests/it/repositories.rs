//! Repositories that were written for Argo CD, Flux or Helm.

use e2e::Up;
use e2e::cli::{eventually, expect};
use fleet_api::kubernetes::{CONFIG_MAPS, DEPLOYMENTS};
use machinery::{ApiResource, meta};
use serde_json::{Value, json};

use super::revisions::{await_object, own, settings, write};
use super::{git, start_fleet};

const JOBS: ApiResource = ApiResource::namespaced("batch", "v1", "jobs", "Job");
const HOOK: &str = "argocd.argoproj.io/hook";

fn pod(image: &str, annotations: &Value) -> Value {
    json!({"metadata": {"labels": {"app": image.split(':').next()}, "annotations": annotations},
        "spec": {"containers": [{"name": "main", "image": image}]}})
}

/// `behavior` is an annotation of the simulated pod, as `NAME=VALUE`.
fn job(prefix: &str, hook: &str, behavior: &str) -> Value {
    let (name, value) = behavior.split_once('=').unwrap_or(("exit-code", "0"));
    let mut pod = pod("task:1", &json!({format!("members.tombolo.io/{name}"): value}));
    pod["spec"]["restartPolicy"] = json!("Never");
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"generateName": prefix, "annotations": {HOOK: hook}},
        "spec": {"backoffLimit": 0, "template": pod}})
}

fn web(version: u8, failure: &str) -> Value {
    let pod = pod(
        &format!("web:{version}"),
        &json!({"members.tombolo.io/fail": failure}),
    );
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": pod}})
}

struct Repository(Up);

impl Repository {
    fn new() -> Self {
        let up = start_fleet("1", &[]);
        git(&up, "init -b main deploy");
        Self(up)
    }

    fn commit(&self, file: &str, objects: &[Value]) {
        write(&self.0, &format!("deploy/{file}"), objects);
        git(&self.0, "-C deploy add .");
        git(&self.0, "-C deploy commit -m change");
    }

    fn add(&self, name: &str, flags: &str, wanted: &[&str]) {
        let url = self.0.folder.path().join("deploy");
        expect(
            &self.0,
            format!("source add {name} --to-all --url {} {flags}", url.display()).trim(),
            0,
            wanted,
        );
    }

    fn push(&self, objects: &[Value]) {
        self.commit("app.yaml", objects);
        expect(&self.0, "source sync web", 0, &[]);
    }

    fn await_live(&self, resource: &ApiResource, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
        await_object(&self.0, "member-1", resource, ("default", name), condition)
    }

    fn live(&self, resource: &ApiResource, name: &str) -> Value {
        self.await_live(resource, name, |_| true)
    }

    fn image(&self) -> Value {
        self.live(&DEPLOYMENTS, "web")["spec"]["template"]["spec"]["containers"][0]["image"].clone()
    }

    fn job_uids(&self) -> [String; 2] {
        ["migrate", "smoke"].map(|it| meta::uid(&self.live(&JOBS, it)).to_owned())
    }

    fn await_healthy(&self) {
        eventually(&self.0, "get source web", 0, &["True"]);
        eventually(&self.0, "status", 0, &["No problems"]);
    }
}

fn with_hooks(deployment: Value, migration: &str) -> Vec<Value> {
    vec![
        deployment,
        job("migrate-", "PreSync", migration),
        job("smoke-", "PostSync", ""),
    ]
}

#[test]
fn hooks_run_once_for_each_commit_and_not_for_a_rollback() {
    let repository = Repository::new();
    repository.commit("app.yaml", &with_hooks(web(1, ""), ""));
    repository.add("web", "", &[]);
    repository.await_healthy();
    let first = repository.job_uids();
    repository.push(&with_hooks(web(2, ""), ""));
    repository.await_healthy();
    let second = repository.job_uids();
    assert!(
        first
            .iter()
            .zip(&second)
            .all(|it| !it.0.is_empty() && !it.1.is_empty() && it.0 != it.1)
    );

    repository.push(&with_hooks(web(3, ""), "exit-code=1"));
    eventually(
        &repository.0,
        "status",
        1,
        &["Job default/migrate", "BackoffLimitExceeded"],
    );
    eventually(&repository.0, "get source web -o yaml", 0, &["type: Stalled"]);
    let failed = repository.job_uids();
    assert_eq!((repository.image(), &failed[1]), (json!("web:2"), &second[1]));
    expect(&repository.0, "sync web", 0, &[]);
    repository.await_live(&JOBS, "migrate", |it| {
        meta::uid(it) != failed[0] && it["status"]["failed"] == 1
    });

    let before = repository.job_uids();
    expect(&repository.0, "rollout undo web --to-revision 1", 0, &[]);
    eventually(
        &repository.0,
        "status",
        0,
        &["1/1 available", "rolled back on the hub"],
    );
    assert_eq!(
        (repository.image(), repository.job_uids()),
        (json!("web:1"), before.clone())
    );

    repository.push(&with_hooks(web(4, "ImagePullBackOff"), ""));
    eventually(&repository.0, "status", 1, &["ImagePullBackOff"]);
    let after = repository.job_uids();
    assert!(
        after[0] != before[0] && after[1] == before[1],
        "only the migration has run"
    );
}

#[test]
fn a_rollout_takes_a_failed_migration_back_and_retries_it() {
    let repository = Repository::new();
    let rollout = own(
        "Rollout",
        "web",
        &json!({"subscription": "web", "progressDeadline": "10s", "waves": [{"name": "all", "count": "100%"}]}),
    );
    let app = |version, migration| {
        let mut objects = with_hooks(web(version, ""), migration);
        objects[1]["spec"]["activeDeadlineSeconds"] = json!(600);
        objects.truncate(2);
        objects.push(rollout.clone());
        objects
    };
    repository.commit("app.yaml", &app(1, ""));
    repository.add("web", "", &[]);
    repository.await_healthy();
    repository.push(&app(2, "exit-code=1"));
    eventually(&repository.0, "get rollout web", 0, &["RolledBack"]);
    let failed = repository.live(&JOBS, "migrate");
    assert_eq!(
        (repository.image(), &failed["status"]["failed"]),
        (json!("web:1"), &json!(1))
    );
    expect(&repository.0, "rollout retry web", 0, &[]);
    repository.await_live(&JOBS, "migrate", |it| {
        !it.is_null() && meta::uid(it) != meta::uid(&failed)
    });
}

#[test]
fn a_dependency_is_met_when_its_jobs_have_completed() {
    let repository = Repository::new();
    let migration = |behavior| {
        let mut job = job("", "Sync", behavior);
        job["metadata"] = json!({"name": "migrate"});
        [job]
    };
    repository.commit("db/job.yaml", &migration("exit-after=10m"));
    repository.commit("web/app.yaml", &[web(1, "")]);
    repository.add("db", "--path db", &[]);
    repository.add("web", "--path web --depends-on db", &[]);
    eventually(
        &repository.0,
        "status",
        1,
        &["default/db, which has a Job that has not completed"],
    );
    assert_eq!(repository.image(), Value::Null);
    repository.commit("db/job.yaml", &migration(""));
    expect(&repository.0, "source sync db", 0, &[]);
    repository.await_healthy();
}

#[test]
fn skipped_objects_are_released_and_old_pods_keep_their_configuration() {
    let repository = Repository::new();
    let marked = |name, key: &str, value| {
        let mut object = settings(name, "1");
        meta::set_annotation(&mut object, key, value);
        object
    };
    repository.commit("ignored.yaml", &[settings("ignored", "1")]);
    repository.commit(
        "app.yaml",
        &[
            web(1, ""),
            settings("conf-1", "1"),
            settings("skipped", "1"),
            marked("test", "helm.sh/hook", "test"),
        ],
    );
    repository.add("web", "", &["ConfigMap test is a Helm test"]);
    eventually(
        &repository.0,
        "status",
        0,
        &["1/1 available", "Source default/web has warnings"],
    );

    repository.commit("app.yaml", &[web(1, ""), job("clean-", "PreDelete", "")]);
    expect(&repository.0, "source sync web", 1, &["Job clean-", "PreDelete"]);

    std::fs::write(
        repository.0.folder.path().join("deploy/.sourceignore"),
        "ignored.yaml\n",
    )
    .unwrap();
    let skipped = marked("skipped", HOOK, "Skip");
    repository.push(&[
        web(2, "ImagePullBackOff"),
        settings("conf-2", "1"),
        skipped.clone(),
    ]);
    eventually(&repository.0, "status", 1, &["ImagePullBackOff"]);
    assert!(repository.live(&CONFIG_MAPS, "conf-1").is_object());
    repository.push(&[web(3, ""), settings("conf-3", "1"), skipped]);
    for name in ["conf-1", "conf-2", "test"] {
        repository.await_live(&CONFIG_MAPS, name, Value::is_null);
    }
    for name in ["ignored", "skipped"] {
        let is_released =
            |it: &Value| meta::annotation(it, fleet_api::annotations::OWNED_BY_DESCRIPTION).is_none();
        assert!(
            repository.await_live(&CONFIG_MAPS, name, is_released).is_object(),
            "{name}"
        );
    }
    repository.await_healthy();
}
