//! `rollout`: how far a Rollout is, and what people tell it.

use std::io::Write;
use std::sync::Arc;

use api::annotations::{RETRY, UNDO};
use api::apps::SUBSCRIPTIONS;
use api::feed::Feed;
use api::kubernetes::SECRETS;
use api::names::RESERVED_NAMESPACE;
use api::reasons;
use api::rollouts::{ROLLOUTS, RolloutPhase};
use distribution::version::Version;
use jiff::Timestamp;
use kubeio::{ListOptions, Patch, WatchOptions};
use machinery::meta;
use serde_json::{Value, json};

use crate::losses::Losses;
use crate::output::{plain, print_objects, print_table};
use crate::{Confirm, Error, Format, Hub, SubscriptionName, applied, confirm, explain, history};

/// Whether to stay until a Rollout has come to an end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Follow {
    /// It is said how far it is now.
    Now,
    /// Until it is complete, back or failed.
    ToTheEnd,
}

/// What a person tells a Rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Nothing new is to go out.
    Pause,
    /// It is to go on.
    Resume,
    /// Roll back to the previous version, or to this revision of a Subscription's history.
    Undo(Option<u64>),
    /// The version that failed is to go out again.
    Retry,
}

/// Says how far a Rollout is.
///
/// # Errors
/// [`Error::Failed`] if it failed; [`Error`] if it is not there.
pub async fn rollout_status(
    hub: &Hub,
    name: &str,
    follow: Follow,
    format: &Format,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let mut rollout = find(hub, name).await?.rollout()?;
    let is_table = matches!(format, Format::Table | Format::Wide);
    let mut said = String::new();
    while follow == Follow::ToTheEnd && !is_over(&rollout) {
        let now = summary(&rollout);
        if is_table && now != said {
            writeln!(out, "{now}")?;
            out.flush()?;
            said = now;
        }
        rollout = next(hub, &rollout).await?;
    }
    let title = summary(&rollout);
    let bad = failure(&rollout);
    if is_table {
        if title != said {
            writeln!(out, "{title}")?;
        }
        table(&rollout, out)?;
    } else {
        print_objects(out, format, vec![rollout], true)?;
    }
    bad.map_or(Ok(()), |why| Err(Error::Failed(why)))
}

/// Tells a Rollout something.
///
/// # Errors
/// [`Error`] if it is not there, or what is asked makes no sense now.
pub async fn rollout_order(
    hub: &Hub,
    name: &str,
    order: Order,
    confirm: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let rollout = match (find(hub, name).await?, order) {
        (Found::Subscription(subscription), Order::Undo(to)) => {
            return history::undo_confirmed(hub, &subscription, to, confirm, out).await;
        }
        (found, _) => found.rollout()?,
    };
    if order == Order::Undo(None) && confirm == Confirm::Ask && order.applies_to(&rollout) {
        confirm_undo(hub, &rollout).await?;
    }
    let done = order.send(hub, &rollout).await?;
    Ok(writeln!(
        out,
        "rollout.apps.tombolo.io/{} {done}",
        meta::name(&rollout)
    )?)
}

/// Asks if going back would delete data, which is in a feed that only the newer version has.
async fn confirm_undo(hub: &Hub, rollout: &Value) -> Result<(), Error> {
    let key = format!(
        "{}/{}",
        meta::namespace(rollout),
        text(&rollout["spec"], "subscription")
    );
    let name: SubscriptionName = key.parse()?;
    let mut all = applied::subscriptions(hub, Some(&name)).await?;
    let Some(subscription) = all.iter_mut().find(|it| applied::qualified(it) == key) else {
        return Ok(());
    };
    let options = ListOptions::default();
    let secrets = hub
        .client
        .list_all(&SECRETS, Some(RESERVED_NAMESPACE), &options)
        .await;
    let secrets = secrets.unwrap_or_default().items;
    let secret = |name: &str| {
        secrets
            .iter()
            .find(|it| meta::name(it) == name)
            .cloned()
            .map(Arc::new)
    };
    let with_feeds_of = |field: &str| {
        let version = Version::load(text(&rollout["status"], field), subscription, &secret).ok()?;
        let mut it = subscription.clone();
        it["spec"]["feeds"] = version.templates().map(|(feed, _)| feed.to_value()).collect();
        Some(it)
    };
    let Some((now, then)) = with_feeds_of("targetVersion").zip(with_feeds_of(earlier(rollout))) else {
        let feeds = Feed::all_from_spec(subscription)
            .into_iter()
            .filter(confirm::holds_data);
        let feeds: Vec<String> = feeds.map(|it| confirm::describe(&it)).collect();
        let heading =
            "The earlier version cannot be read. If it lacks one of these, that is deleted with its data:";
        return Confirm::Ask.ask(heading, &feeds);
    };
    *subscription = now;
    let mut losses = Losses::new(&all);
    losses.write(None, &then);
    losses.confirm(hub, Confirm::Ask).await
}

/// The field of the status that names the version that an undo returns to.
fn earlier(rollout: &Value) -> &'static str {
    if rollout["status"]["stableVersion"] == rollout["status"]["targetVersion"] {
        "previousVersion"
    } else {
        "stableVersion"
    }
}

impl Order {
    /// Whether it makes sense for a Rollout in this state.
    pub fn applies_to(self, rollout: &Value) -> bool {
        order_patch(rollout, self).is_ok()
    }

    /// Patches a Rollout, and returns the word for what was done.
    ///
    /// # Errors
    /// [`Error`] if it does not apply, or the hub refuses it.
    pub async fn send(self, hub: &Hub, rollout: &Value) -> Result<&'static str, Error> {
        let (namespace, name) = (Some(meta::namespace(rollout)), meta::name(rollout));
        let (patch, done) = order_patch(rollout, self)?;
        let patched = hub
            .client
            .patch(&ROLLOUTS, namespace, name, None, Patch::Merge, &patch)
            .await;
        patched.map_err(Error::hub(format!("cannot update Rollout {name}")))?;
        Ok(done)
    }
}

/// Prints the revisions of a Subscription that has no Rollout.
///
/// # Errors
/// [`Error`] if there is no such Subscription, or it has no history.
pub async fn rollout_history(
    hub: &Hub,
    name: &str,
    format: &Format,
    now: Timestamp,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    match find(hub, name).await? {
        Found::Subscription(subscription) => history::print(hub, &subscription, format, now, out).await,
        Found::Rollout(rollout) => Err(Error::Missing(format!(
            "Rollout {0} keeps versions instead of a history: `tombolo rollout status {0}` shows them",
            meta::name(&rollout)
        ))),
    }
}

/// What a name on the command line stands for.
enum Found {
    /// The Rollout of that name, or the one in charge of the Subscription of that name.
    Rollout(Value),
    /// A Subscription without a Rollout.
    Subscription(Value),
}

impl Found {
    fn rollout(self) -> Result<Value, Error> {
        match self {
            Self::Rollout(rollout) => Ok(rollout),
            Self::Subscription(it) => Err(Error::Missing(format!(
                "Subscription {0}/{1} has no Rollout: `tombolo status {0}/{1}` shows its state",
                meta::namespace(&it),
                meta::name(&it)
            ))),
        }
    }
}

async fn find(hub: &Hub, text: &str) -> Result<Found, Error> {
    let (own, name) = explain::subscription_name(text.strip_prefix("rollout/").unwrap_or(text))?;
    let namespace = hub.scope.of(&ROLLOUTS, own)?;
    let title = format!("{}/{name}", namespace.unwrap_or_default());
    match hub.client.get(&ROLLOUTS, namespace, name).await {
        Ok(rollout) => return Ok(Found::Rollout(rollout)),
        Err(error) if error.is_not_found() => {}
        Err(error) => return Err(Error::hub(format!("cannot get Rollout {title}"))(error)),
    }
    let subscription = hub.client.get_opt(&SUBSCRIPTIONS, namespace, name).await;
    let subscription = subscription
        .map_err(Error::hub(format!("cannot get Subscription {title}")))?
        .ok_or_else(|| Error::Missing(format!("Rollout or Subscription {title} not found")))?;
    let all = match hub
        .client
        .list_all(&ROLLOUTS, namespace, &ListOptions::default())
        .await
    {
        // The hub has no CRD for them.
        Err(error) if error.is_not_found() => Vec::new(),
        listed => listed.map_err(Error::hub("cannot list Rollouts"))?.items,
    };
    let own = all.into_iter().filter(|it| it["spec"]["subscription"] == name);
    let own: Vec<Arc<Value>> = own.map(Arc::new).collect();
    Ok(match distribution::rollout::in_charge(&own) {
        Some(rollout) => Found::Rollout(Value::clone(rollout)),
        None => Found::Subscription(subscription),
    })
}

/// A Rollout's next state, when there is one.
async fn next(hub: &Hub, rollout: &Value) -> Result<Value, Error> {
    let (namespace, name) = (Some(meta::namespace(rollout)), meta::name(rollout));
    let options = WatchOptions {
        field_selector: format!("metadata.name={name}"),
        resource_version: meta::resource_version(rollout).to_owned(),
        ..WatchOptions::default()
    };
    let lost = || Error::hub(format!("cannot watch Rollout {name}"));
    let mut changes = hub
        .client
        .watch(&ROLLOUTS, namespace, &options)
        .await
        .map_err(lost())?;
    // Whatever it is that comes, or if the watch ends: what counts is how things are then.
    match changes.next().await {
        Some(Err(error)) if !error.is_expired() => Err(lost()(error)),
        Some(_) | None => hub.client.get(&ROLLOUTS, namespace, name).await.map_err(lost()),
    }
}

fn phase(rollout: &Value) -> Option<RolloutPhase> {
    // What is said of an earlier edit says nothing.
    let seen = rollout["status"]["observedGeneration"].as_i64();
    let phase = rollout["status"]["phase"].as_str().and_then(RolloutPhase::parse);
    phase.filter(|_| seen == Some(meta::generation(rollout)))
}

fn is_over(rollout: &Value) -> bool {
    phase(rollout).is_some_and(distribution::rollout::is_final)
}

fn failure(rollout: &Value) -> Option<String> {
    let name = meta::name(rollout);
    match phase(rollout)? {
        RolloutPhase::Failed => Some(format!(
            "Rollout {name} failed; retry with `tombolo rollout retry {name}`, or roll back with `tombolo rollout \
             undo {name}`"
        )),
        RolloutPhase::RollingBack | RolloutPhase::RolledBack => Some(format!(
            "Rollout {name} was rolled back; fix the templates, or retry with `tombolo rollout retry {name}`"
        )),
        RolloutPhase::Progressing | RolloutPhase::Paused | RolloutPhase::Complete => {
            blocked(rollout).map(|why| {
                format!(
                    "Rollout {name} is blocked, the latest version cannot be delivered: {}",
                    plain(why)
                )
            })
        }
    }
}

/// Why the newest content cannot go out.
fn blocked(rollout: &Value) -> Option<&str> {
    let progressing = condition(rollout, "Progressing")?;
    (progressing["reason"] == reasons::ROLLOUT_BLOCKED).then(|| text(progressing, "message"))
}

fn condition<'a>(rollout: &'a Value, kind: &str) -> Option<&'a Value> {
    let conditions = rollout["status"]["conditions"].as_array();
    conditions.into_iter().flatten().find(|it| it["type"] == kind)
}

fn text<'a>(value: &'a Value, field: &str) -> &'a str {
    value[field].as_str().unwrap_or("-")
}

/// One line.
fn summary(rollout: &Value) -> String {
    let status = &rollout["status"];
    format!(
        "{}: wave {}, {} cluster(s) updated: {}",
        text(status, "phase"),
        text(status, "wave"),
        text(status, "updated"),
        plain(message(rollout, "Progressing")),
    )
}

fn message<'a>(rollout: &'a Value, kind: &str) -> &'a str {
    condition(rollout, kind).map_or("the controllers have not processed it yet", |it| {
        text(it, "message")
    })
}

/// The waves, and what failed.
fn table(rollout: &Value, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let status = &rollout["status"];
    let short = |field: &str| distribution::rollout::short(text(status, field)).to_owned();
    writeln!(
        out,
        "target {}, stable {}, failed {}",
        short("targetVersion"),
        short("stableVersion"),
        short("failedVersion")
    )?;
    let numbers = ["clusters", "updated", "available", "failed", "unreachable"];
    let mut header = vec!["WAVE".to_owned()];
    header.extend(numbers.map(str::to_uppercase));
    header.push("STATE".to_owned());
    let waves = status["waves"].as_array().map(Vec::as_slice).unwrap_or_default();
    let is_complete = phase(rollout) == Some(RolloutPhase::Complete);
    let rows: Vec<Vec<String>> = waves
        .iter()
        .map(|wave| {
            let mut row = vec![text(wave, "name").to_owned()];
            row.extend(numbers.map(|field| wave[field].as_i64().unwrap_or(0).to_string()));
            let state = match (&wave["startedAt"], &wave["completedAt"]) {
                (_, Value::String(_)) => "Complete",
                (Value::String(_), _) => "Progressing",
                (_, _) if is_complete => "Complete",
                (_, _) => "Pending",
            };
            row.push(state.to_owned());
            row
        })
        .collect();
    print_table(out, &header, &rows)?;
    for failure in status["failures"].as_array().into_iter().flatten() {
        let reason = plain(text(failure, "reason"));
        writeln!(out, "{}: {reason}", text(failure, "cluster"))?;
    }
    Ok(())
}

/// What an order changes, and the word for it.
fn order_patch(rollout: &Value, order: Order) -> Result<(Value, &'static str), Error> {
    let name = meta::name(rollout);
    let status = &rollout["status"];
    let target = &status["targetVersion"];
    let nothing = |why: &str| Error::Missing(format!("Rollout {name}: {why}"));
    match order {
        Order::Pause => Ok((json!({"spec": {"paused": true}}), "paused")),
        Order::Resume => Ok((json!({"spec": {"paused": null}}), "resumed")),
        Order::Undo(Some(_)) => Err(nothing(
            "--to-revision is only for a Subscription without a Rollout",
        )),
        Order::Undo(None) => {
            if target.is_null() {
                return Err(nothing("no version has been rolled out yet"));
            }
            if status[earlier(rollout)].is_null() {
                return Err(nothing("there is no earlier version to roll back to"));
            }
            if status["failedVersion"] == *target && status["phase"] != "Failed" {
                return Err(nothing("it is already rolling back or rolled back"));
            }
            let annotations = json!({UNDO: target, RETRY: null});
            Ok((json!({"metadata": {"annotations": annotations}}), "undone"))
        }
        Order::Retry => {
            if status["failedVersion"].is_null() || status["failedVersion"] != *target {
                return Err(nothing("its current version has not failed"));
            }
            let annotations = json!({RETRY: target, UNDO: null});
            Ok((json!({"metadata": {"annotations": annotations}}), "retried"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rollout(status: Value) -> Value {
        json!({"metadata": {"name": "web", "generation": 1}, "status": status})
    }

    #[test]
    fn an_order_that_makes_no_sense_is_refused() {
        for (order, status, expected) in [
            (Order::Pause, json!({}), "paused"),
            (Order::Resume, json!({}), "resumed"),
            (
                Order::Undo(None),
                json!({}),
                "Rollout web: no version has been rolled out yet",
            ),
            (
                Order::Undo(None),
                json!({"targetVersion": "b"}),
                "Rollout web: there is no earlier version to roll back to",
            ),
            (
                Order::Undo(None),
                json!({"targetVersion": "b", "stableVersion": "a"}),
                "undone",
            ),
            (
                Order::Undo(None),
                json!({"targetVersion": "b", "stableVersion": "b"}),
                "Rollout web: there is no earlier version to roll back to",
            ),
            (
                Order::Undo(None),
                json!({"targetVersion": "b", "stableVersion": "b", "previousVersion": "a"}),
                "undone",
            ),
            (
                Order::Undo(None),
                json!({"phase": "Failed", "targetVersion": "b", "failedVersion": "b", "stableVersion": "a"}),
                "undone",
            ),
            (
                Order::Undo(None),
                json!({"phase": "RolledBack", "targetVersion": "b", "failedVersion": "b", "stableVersion": "a"}),
                "Rollout web: it is already rolling back or rolled back",
            ),
            (
                Order::Retry,
                json!({"targetVersion": "b"}),
                "Rollout web: its current version has not failed",
            ),
            (
                Order::Retry,
                json!({"targetVersion": "b", "failedVersion": "a"}),
                "Rollout web: its current version has not failed",
            ),
            (
                Order::Retry,
                json!({"targetVersion": "b", "failedVersion": "b"}),
                "retried",
            ),
        ] {
            let said = match order_patch(&rollout(status.clone()), order) {
                Ok((_, done)) => done.to_owned(),
                Err(error) => error.to_string(),
            };
            assert_eq!(said, expected, "{order:?} {status}");
        }
        let failed = rollout(json!({"targetVersion": "b", "failedVersion": "b"}));
        let (patch, _) = order_patch(&failed, Order::Retry).unwrap();
        assert_eq!(
            patch,
            json!({"metadata": {"annotations": {RETRY: "b", UNDO: null}}})
        );
    }

    #[test]
    fn says_how_far_it_is() {
        let rollout = rollout(json!({
            "observedGeneration": 1, "phase": "RolledBack", "wave": "1/2", "updated": "0/3",
            "targetVersion": "0123456789", "failedVersion": "0123456789", "stableVersion": "abcdefghij",
            "waves": [
                {"name": "canary", "clusters": 1, "updated": 0, "available": 0, "failed": 1, "unreachable": 0,
                 "startedAt": "2026-01-01T00:00:00Z"},
                {"name": "rest", "clusters": 2, "updated": 0, "available": 0, "failed": 0, "unreachable": 1},
            ],
            "failures": [{"cluster": "edge-7", "reason": "Deployment shop/web is not available\u{1b}[2J"}],
            "conditions": [{"type": "Progressing", "message": "all are back\nand more"}],
        }));
        let mut out = Vec::new();
        table(&rollout, &mut out).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "target 01234567, stable abcdefgh, failed 01234567\n\
             WAVE     CLUSTERS   UPDATED   AVAILABLE   FAILED   UNREACHABLE   STATE\n\
             canary   1          0         0           1        0             Progressing\n\
             rest     2          0         0           0        1             Pending\n\
             edge-7: Deployment shop/web is not available^[[2J\n"
        );
        assert_eq!(
            summary(&rollout),
            "RolledBack: wave 1/2, 0/3 cluster(s) updated: all are back..."
        );
        assert!(failure(&rollout).unwrap().contains("tombolo rollout retry web"));
    }

    #[test]
    fn what_is_said_of_an_earlier_edit_is_not_the_end() {
        let mut rollout = rollout(json!({"observedGeneration": 1, "phase": "Complete"}));
        assert!(is_over(&rollout));
        rollout["metadata"]["generation"] = json!(2);
        assert!(!is_over(&rollout) && failure(&rollout).is_none());
    }

    #[test]
    fn what_cannot_go_out_is_no_success_though_the_version_before_is_everywhere() {
        let blocked = json!({
            "type": "Progressing", "status": "False", "reason": "RolloutBlocked", "message": "ConfigMap a/b does not exist",
        });
        let rollout = rollout(json!({"observedGeneration": 1, "phase": "Complete", "conditions": [blocked]}));
        let why = failure(&rollout).unwrap();
        assert!(why.contains("ConfigMap a/b does not exist"), "{why}");
    }
}
