//! What the API adds to a query: the labels of clusters, and the check of fields.

use search_api::PEDIA_CLUSTERS;
use serde_json::json;

use crate::fleet::{eventually, two_members};

#[tokio::test]
async fn fields_are_checked_and_clusters_are_selected_by_label() {
    let (host, ..) = two_members().await;
    let labels = json!({"metadata": {"labels": {"env": "prod"}}});
    host.plane.change(&PEDIA_CLUSTERS, None, "b", &labels).await;
    let find = async |terms: &str| {
        host.get(&format!("collectionresources/any?groups=*&q={terms}"))
            .await
    };
    eventually(async || {
        let answer = find("kind:cm+cluster:env%3Dprod").await;
        (answer.names() == "b/web/same")
            .then_some(())
            .ok_or(format!("{answer:?}"))
    })
    .await;
    for (terms, code, text) in [
        ("kind:cm+-cluster:env%3Ddev", 200, ""),
        ("kind:cm+cluster:env%3Ddev", 400, "no cluster has"),
        (
            "kind:cm+metadata.lables.tier:back",
            400,
            "did you mean metadata.labels.tier?",
        ),
        ("kind:cm+.metadata.lables.tier:back", 200, ""),
        ("kind:cm+metadata.finalizers:a", 200, ""),
        ("kind:cm+status.phase:Active", 400, "neither the schema"),
        ("status.phase:Active", 200, ""),
        ("status.phase:active", 400, "did you mean Active?"),
    ] {
        let answer = find(terms).await;
        let message = answer.body["message"].as_str().unwrap_or_default();
        assert!(
            answer.code == code && message.contains(text),
            "{terms}: {answer:?}"
        );
    }
}
