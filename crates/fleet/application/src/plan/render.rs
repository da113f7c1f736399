//! Reads what the hub has rendered of a Subscription for one cluster.

use fleet_api::annotations::{KUBECTL_LAST_APPLIED, LAST_APPLIED};
use fleet_api::base_state::BaseState;
use fleet_api::feed::Feed;
use fleet_client::Hub;
use fleet_client::definitions::Access;
use machinery::meta;
use serde_json::{Value, json};

use super::compare::{Content, decode};
use super::{Edits, read_live_state};
use crate::{Error, mask};

/// What the hub has rendered of a Subscription for one cluster.
#[derive(Debug)]
pub struct Rendered {
    /// The objects of the cluster's Descriptions. A HelmChart has its values, and secret values are masked.
    pub objects: Vec<Value>,
    /// Why the latest edit is not rendered, if it is not.
    pub blocked: Option<String>,
    /// An object that is shown without its content, because its Payload cannot be read.
    pub unread: Option<Feed>,
}

/// Reads what is rendered of the Subscription `name` for a cluster.
///
/// # Errors
/// Returns an [`Error`] if the Subscription or the cluster does not exist, or a Description cannot be read.
pub async fn render(hub: &Hub, name: &str, cluster: &str) -> Result<Rendered, Error> {
    let (subscription, member) = (
        fleet_client::subscriptions::get(hub, name, Access::Read).await?,
        fleet_client::clusters::find(hub, cluster).await?,
    );
    let mut live = read_live_state(hub, &subscription).await?;
    for objects in [&mut live.bases, &mut live.descriptions] {
        objects.retain(|it| meta::namespace(it) == meta::namespace(&member) && !meta::is_deleting(it));
    }
    let decode_all =
        |all: &[std::sync::Arc<Value>]| all.iter().map(|it| decode(it)).collect::<Result<Vec<_>, _>>();
    let mut contents = decode_all(&live.descriptions)?.concat();
    // A Team's member may not read Payloads.
    if contents.iter().any(|it| !matches!(it, Content::Full(_))) {
        live.render(&subscription, &Edits(Vec::new()).hub_objects(hub).await?);
        live.read_payloads(&hub.client)
            .await
            .map_err(Error::hub("cannot get a Payload"))?;
    }
    let rendered = decode_all(&live.unedited)?.concat();
    for content in &mut contents {
        content.resolve(&live.payloads);
        // Only its cluster can read an encrypted Secret, so its type and metadata come from its template.
        if let Content::Sealed(feed) = content
            && is_secret(feed)
            && let Some(plain) = rendered.iter().find(|it| it.feed() == *feed)
        {
            content.clone_from(plain);
        }
    }
    let blocked = live.bases.iter().find_map(|it| BaseState::of(it).blocked());
    Ok(Rendered {
        objects: contents.iter().map(printable).collect(),
        blocked: blocked.map(str::to_owned),
        unread: contents
            .iter()
            .find(|it| matches!(it, Content::Digest(_)))
            .map(Content::feed),
    })
}

fn is_secret(feed: &Feed) -> bool {
    feed.kind == "Secret" && feed.api_version == "v1"
}

fn printable(content: &Content) -> Value {
    let feed = content.feed();
    masked(match content {
        Content::Full(object) => object.clone(),
        Content::Digest(_) | Content::Sealed(_) => json!({
            "apiVersion": feed.api_version, "kind": feed.kind, "metadata": {"namespace": feed.namespace, "name": feed.name},
            "data": "(not shown: it is of an earlier revision, and its Payload cannot be read)",
        }),
    })
}

/// Returns an object as it is printed: without secret values, and without the annotation that deployers drop.
pub fn masked(mut object: Value) -> Value {
    let feed = Feed::from_object(&object);
    // Unlike a live object's annotations, a template's are as its author wrote them.
    let authored = std::mem::take(meta::ensure_annotations(&mut object));
    mask::object(&mut object);
    let annotations = meta::ensure_annotations(&mut object);
    *annotations = authored;
    annotations.retain(|key, _| key != KUBECTL_LAST_APPLIED && key != LAST_APPLIED);
    if annotations.is_empty() {
        meta::ensure_metadata(&mut object).remove("annotations");
    }
    if let Some(secret) = object.as_object_mut().filter(|_| is_secret(&feed)) {
        secret.remove("stringData");
        // This is no valid object, so applying the output cannot overwrite the real one.
        secret.insert("data".to_owned(), json!(mask::MASKED));
    }
    object
}
