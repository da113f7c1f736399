//! Tests that releases without a HelmRelease are removed, in any state that Helm leaves them in.

use std::sync::Arc;

use agent::{LeaveOptions, leave};
use fleet_api::annotations::{KEEP, ORIGIN, OWNED_BY_DESCRIPTION};
use fleet_api::kubernetes::{NAMESPACES, SECRETS};
use futures::future::BoxFuture;
use helm::{Helm, Invocation, Model};
use helm_plan::stored::StoredRevision;
use k8s_client::{Client, DeleteOptions, ListOptions};
use machinery::meta;
use serde_json::{Value, json};

use crate::harness::{Fixture, NAMESPACE, namespace};

const DEFAULT: Option<&str> = Some("default");

fn revision(name: &str, number: usize, status: &str, origin: &str) -> Value {
    let record = json!({"version": number, "info": {"status": status}, "chart": {"metadata": {}}});
    let labels = json!({"owner": "helm", "name": name, "version": number.to_string(), "status": status, ORIGIN: origin});
    json!({
        "apiVersion": "v1", "kind": "Secret", "data": {"release": helm_plan::stored::pack(&record)},
        "metadata": {"name": format!("{name}.v{number}"), "labels": labels},
    })
}

async fn revisions(member: &Client, selector: &str) -> Vec<Value> {
    let selector = ListOptions::labels(selector);
    member.list_all(&SECRETS, DEFAULT, &selector).await.unwrap().items
}

/// Fails after it has recorded that an uninstall has begun, and finishes at the next attempt.
struct InterruptedHelm;

impl Model for InterruptedHelm {
    fn execute<'a>(&'a self, invocation: Invocation<'a>) -> BoxFuture<'a, Result<(), helm::Error>> {
        Box::pin(async move {
            let (member, name) = (invocation.cluster, invocation.arguments.last().unwrap());
            let history = revisions(member, &format!("name={name}")).await;
            let newest = history.last().unwrap();
            if meta::label(newest, "status") != Some("uninstalling") {
                let begun = revision(name, history.len(), "uninstalling", "created");
                let replaced = member
                    .replace(&SECRETS, DEFAULT, meta::name(newest), &begun)
                    .await;
                replaced.unwrap();
                return Err(helm::Error::Failed("interrupted".to_owned()));
            }
            let options = DeleteOptions::background();
            for secret in &history {
                let deleted = member
                    .delete(&SECRETS, DEFAULT, meta::name(secret), &options)
                    .await;
                deleted.unwrap();
            }
            Ok(())
        })
    }
}

const REMOVED: [&str; 3] = ["deployed.v1", "uninstalling.v1", "upgrading.v2"];
const KEPT: [&str; 4] = ["adopted.v1", "by-hand.v2", "kept.v1", "kept.v2"];

/// Returns a member with releases in each state that Helm can leave them in.
async fn with_releases() -> Fixture {
    let mut fixture = Fixture::start().await;
    fixture.config.helm = Helm::modelled(Arc::new(InterruptedHelm));
    let owner = format!("{NAMESPACE}.app-helm");
    let owned = json!({OWNED_BY_DESCRIPTION: owner});
    let kept = json!({OWNED_BY_DESCRIPTION: owner, KEEP: "true"});
    for (name, number, status, origin, annotations) in [
        ("deployed", 1, "deployed", "created", &owned),
        ("uninstalling", 1, "uninstalling", "created", &json!({})),
        ("upgrading", 1, "deployed", "created", &owned),
        ("upgrading", 2, "pending-upgrade", "created", &json!({})),
        ("kept", 1, "deployed", "created", &kept),
        ("kept", 2, "pending-upgrade", "created", &json!({})),
        ("adopted", 1, "uninstalling", "adopted", &json!({})),
        ("by-hand", 2, "deployed", "created", &json!({})),
    ] {
        let mut secret = revision(name, number, status, origin);
        secret["metadata"]["annotations"] = annotations.clone();
        fixture.member.create(&SECRETS, DEFAULT, &secret).await.unwrap();
    }
    fixture
}

async fn assert_only_kept_remain(member: &Client) {
    let remaining = revisions(member, "owner=helm").await;
    assert_eq!(remaining.iter().map(meta::name).collect::<Vec<_>>(), KEPT);
}

#[tokio::test(start_paused = true)]
async fn an_agent_removes_orphans_after_interrupted_helm_operations() {
    let fixture = with_releases().await;
    let agent = fixture.agent();
    fixture.approve("token-1").await;
    for name in REMOVED {
        fixture.await_gone(&fixture.member, &SECRETS, DEFAULT, name).await;
    }
    agent.stop().await;
    assert_only_kept_remain(&fixture.member).await;
}

#[tokio::test(start_paused = true)]
async fn leaving_again_finishes_interrupted_helm_operations() {
    let fixture = with_releases().await;
    let options = LeaveOptions {
        helm: fixture.config.helm.clone(),
        ..LeaveOptions::default()
    };
    for failures in [2, 0] {
        let report = leave(&fixture.member, None, &options).await.unwrap();
        assert_eq!(report.remaining.len(), failures, "{report:?}");
    }
    assert_only_kept_remain(&fixture.member).await;
}

/// Uninstalls nothing, and fails with the names of the objects that it would delete.
struct DryRunHelm;

impl Model for DryRunHelm {
    fn execute<'a>(&'a self, invocation: Invocation<'a>) -> BoxFuture<'a, Result<(), helm::Error>> {
        Box::pin(async move {
            let name = invocation.arguments.last().unwrap();
            let history = revisions(invocation.cluster, &format!("name={name}")).await;
            let objects = StoredRevision::newest(history).unwrap().unwrap().objects();
            let names = Vec::from_iter(objects.iter().map(meta::name));
            Err(helm::Error::Failed(format!("would delete {names:?}")))
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_namespace_of_a_chart_stays_with_a_release_that_is_kept() {
    let fixture = Fixture::start().await;
    let member = &fixture.member;
    for name in ["empty", "shop"] {
        let mut live = namespace(name);
        live["metadata"]["annotations"] =
            json!({"meta.helm.sh/release-name": "base", "meta.helm.sh/release-namespace": "default"});
        member.create(&NAMESPACES, None, &live).await.unwrap();
    }
    let (mut base, mut kept) = (
        revision("base", 1, "deployed", "created"),
        revision("kept", 1, "deployed", "created"),
    );
    let manifest = format!("{}\n---\n{}", namespace("empty"), namespace("shop"));
    let record = json!({"version": 1, "info": {}, "chart": {"metadata": {}}, "manifest": manifest});
    base["data"]["release"] = helm_plan::stored::pack(&record);
    meta::set_annotation(&mut kept, KEEP, "true");
    for (mut secret, namespace) in [(base, DEFAULT), (kept, Some("shop"))] {
        meta::set_annotation(
            &mut secret,
            OWNED_BY_DESCRIPTION,
            &format!("{NAMESPACE}.app-helm"),
        );
        member.create(&SECRETS, namespace, &secret).await.unwrap();
    }
    // The kept release is given up first, and loses its annotation.
    let ids = [deployer::release::id(&helm_plan::spec::Target {
        namespace: "shop".to_owned(),
        name: "kept".to_owned(),
    })];
    deployer::Removal::new(member, &ids, &std::sync::Arc::default())
        .run()
        .await;
    let options = LeaveOptions {
        helm: Helm::modelled(Arc::new(DryRunHelm)),
        ..LeaveOptions::default()
    };
    let report = leave(member, None, &options).await.unwrap();
    assert!(
        report.remaining[0].contains(r#"would delete ["empty"]"#),
        "{report:?}"
    );
}
