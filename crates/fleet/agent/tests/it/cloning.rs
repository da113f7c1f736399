//! Tests a cloned cluster, which has the ID of a registered one.

use std::fmt::Debug;

use fleet_api::{clusters, kubernetes, names};
use k8s_client::Patch;
use serde_json::json;
use tokio::sync::mpsc;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::harness::Fixture;

const SYSTEM: Option<&str> = Some("clusternet-system");

/// Sends each warning as the values of its fields.
struct Warnings(mpsc::UnboundedSender<String>);

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        let mut values = Vec::new();
        event.record(&mut |_: &Field, value: &dyn Debug| values.push(format!("{value:?}")));
        // The test may already have dropped the receiver.
        drop(self.0.send(values.join(" ")));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Case {
    /// It asks for another name, and could read the first one's credential.
    OtherName,
    /// It asks for the same name while the first one reports.
    InUse,
    /// Its token was issued for another name, and may not read the request.
    OwnToken,
    /// It asks for another name, and has a copy of the first one's credential.
    CopiedCredential,
}

#[tokio::test(start_paused = true)]
async fn a_clone_logs_that_its_id_is_taken_and_what_to_do() {
    for case in [
        Case::OtherName,
        Case::InUse,
        Case::OwnToken,
        Case::CopiedCredential,
    ] {
        let mut fixture = Fixture::start().await;
        let first = fixture.agent();
        let request = names::for_cluster(&fixture.approve("token-1").await);
        let (secrets, stored) = (&kubernetes::SECRETS, names::PARENT_CLUSTER_SECRET);
        fixture
            .wait(&fixture.member, secrets, SYSTEM, stored, |_| true)
            .await;
        first.stop().await;

        // From here on the member acts as the clone, with the same Lease.
        if case != Case::CopiedCredential {
            fixture.delete(&fixture.member, secrets, SYSTEM, stored).await;
        }
        let requests = &clusters::REGISTRATION_REQUESTS;
        match case {
            Case::OtherName | Case::CopiedCredential => {
                fixture.config.cluster_name = Some("edge-8".to_owned())
            }
            Case::InUse => {
                let patch = json!({"status": {"token": null}});
                let patched =
                    fixture
                        .hub
                        .patch(requests, None, &request, Some("status"), Patch::Merge, &patch);
                patched.await.unwrap();
            }
            Case::OwnToken => {
                let path = requests.path(None, Some(&request));
                fixture.denied.lock().unwrap().push(format!("GET {path}"));
            }
        }
        let (sender, mut warnings) = mpsc::unbounded_channel();
        let _tracing = runtime::trace_thread(Warnings(sender));
        let clone = fixture.agent();
        let warning = tokio::time::timeout(std::time::Duration::from_mins(1), warnings.recv());
        let warning = warning.await.unwrap().unwrap();
        assert!(
            warning.contains("the cluster id is already used by"),
            "{case:?}: {warning}"
        );
        assert!(
            warning.contains("kubectl -n clusternet-system delete lease clusternet-agent"),
            "{case:?}: {warning}"
        );
        let credential = fixture.member.get_opt(secrets, SYSTEM, stored).await.unwrap();
        assert_eq!(credential.is_some(), case == Case::CopiedCredential, "{case:?}");
        clone.stop().await;

        // The remedy works.
        fixture
            .delete(&fixture.member, &kubernetes::LEASES, SYSTEM, names::AGENT)
            .await;
        let clone = fixture.agent();
        fixture
            .wait_one(requests, None, |it| it["metadata"]["name"] != request)
            .await;
        clone.stop().await;
    }
}
