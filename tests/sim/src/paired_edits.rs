//! The scenario of edits that are made in quick succession and belong together. Its only fault is the death of one
//! agent.

use std::collections::BTreeSet;
use std::time::Duration;

use clock::SplitMix;
use fleet_api::feed::Feed;
use fleet_api::{annotations, apps, kubernetes, labels};
use k8s_client::{Error, ListOptions, Patch};
use machinery::meta;
use serde_json::{Value, json};

use super::SimConfig;
use super::fixtures::{NAME, NAMESPACE, Strategy, namespace, shadow, subscription, templates};
use super::run::{Run, error_text};
use super::trace::Trace;
use super::transport::KillPoint;

/// The interval for polling the members.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum time for a change to reach every member.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long the state must then stay unchanged.
const STABLE_PERIOD: Duration = Duration::from_secs(2);
/// The gap between two edits that belong together.
const EDIT_GAP: Duration = Duration::from_millis(10);
/// The number of times that the set of feeds changes.
const ROUNDS: usize = 100;

/// Runs the scenario.
///
/// # Errors
/// Returns the violated invariant.
pub(crate) async fn run_scenario(config: &SimConfig, trace: &Trace) -> Result<(), String> {
    let (run, _roles) = Run::start(config, trace).await?;
    for object in templates(10) {
        run.create(&shadow(&object), namespace(&object), &object).await?;
    }
    let mut object = subscription(Strategy::Divided { floor: None }, [1, 1]);
    object["spec"]["subscribers"] = subscribers(1);
    run.create(&apps::SUBSCRIPTIONS, Some("default"), &object).await?;
    // The clusters join one by one, so the first split does not result from a single edit.
    run.await_split([5, 5]).await?;
    let pods = run.pods(0).await.map_err(to_text)?;
    for template_first in [true, false] {
        for (total, weight, split) in [(5, 0, [5, 0]), (10, 1, [5, 5])] {
            run.edit(total, weight, template_first).await.map_err(to_text)?;
            run.await_split(split).await?;
            if run.pods(0).await.map_err(to_text)? != pods {
                return Err(format!(
                    "on the way to {split:?} pods of the first cluster were replaced"
                ));
            }
        }
    }
    run.toggle_feed(config.seed).await
}

fn to_text(error: Error) -> String {
    error_text(&error)
}

/// Returns subscribers that give the first member the weight 1, and the second this weight.
fn subscribers(second: u32) -> Value {
    let subscriber = |(member, weight): (u32, u32)| {
        let name = format!("member-{member}");
        json!({"clusterAffinity": {"matchLabels": {labels::CLUSTER_NAME: name}}, "weight": weight})
    };
    json!([subscriber((1, 1)), subscriber((2, second))])
}

impl Run<'_> {
    /// Edits the total and the second weight, one shortly after the other.
    async fn edit(&self, total: u32, second: u32, template_first: bool) -> Result<(), Error> {
        let deployment = &templates(0)[2];
        let template = async {
            let patch = json!({"spec": {"replicas": total}});
            let target = (&shadow(deployment), namespace(deployment));
            let written = self
                .admin
                .patch(target.0, target.1, NAME, None, Patch::Merge, &patch)
                .await;
            written.map(drop)
        };
        let weights = self.patch_subscription(json!({"spec": {"subscribers": subscribers(second)}}));
        if template_first {
            template.await?;
            tokio::time::sleep(EDIT_GAP).await;
            weights.await
        } else {
            weights.await?;
            tokio::time::sleep(EDIT_GAP).await;
            template.await
        }
    }

    async fn patch_subscription(&self, patch: Value) -> Result<(), Error> {
        let written = self
            .admin
            .patch(
                &apps::SUBSCRIPTIONS,
                Some("default"),
                NAME,
                None,
                Patch::Merge,
                &patch,
            )
            .await;
        written.map(drop)
    }

    /// Waits until the Deployments of the first two members have these replica counts. Once the first has five, it must
    /// keep them.
    async fn await_split(&self, split: [u64; 2]) -> Result<(), String> {
        let started = tokio::time::Instant::now();
        let mut since = None;
        let mut reached_five = false;
        loop {
            let mut seen = [None; 2];
            for (member, seen) in seen.iter_mut().enumerate() {
                let client = self.fleet.members[member].cluster.admin_client();
                let live = client
                    .get_opt(&kubernetes::DEPLOYMENTS, Some(NAMESPACE), NAME)
                    .await;
                *seen = live
                    .map_err(to_text)?
                    .and_then(|it| it["spec"]["replicas"].as_u64());
            }
            reached_five |= seen[0] == Some(5);
            if reached_five && seen[0] != Some(5) {
                return Err(format!("on the way to {split:?} the members are to run {seen:?}"));
            }
            let is_reached = seen == split.map(Some);
            let now = tokio::time::Instant::now();
            since = since.filter(|_| is_reached).or(is_reached.then_some(now));
            if since.is_some_and(|since| now - since >= STABLE_PERIOD) {
                self.trace.line("-", &format!("the members run {split:?}"));
                return Ok(());
            }
            if now - started > TIMEOUT {
                return Err(format!("the members are never to run {split:?}, but {seen:?}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the UIDs of a member's pods.
    async fn pods(&self, member: usize) -> Result<BTreeSet<String>, Error> {
        let client = self.fleet.members[member].cluster.admin_client();
        let pods = client
            .list_all(&kubernetes::PODS, Some(NAMESPACE), &ListOptions::default())
            .await?;
        Ok(pods.items.iter().map(|pod| meta::uid(pod).to_owned()).collect())
    }

    /// Adds and removes a feed repeatedly, and checks that the last edit wins.
    async fn toggle_feed(&self, seed: u64) -> Result<(), String> {
        let mut random = SplitMix::named(seed, "flicker");
        let mut pause = move || Duration::from_millis(random.below(101) as u64);
        let subscription = subscription(Strategy::Divided { floor: None }, [1, 1]);
        let feeds = Feed::all_from_spec(&subscription);
        let fewer: Vec<_> = feeds.iter().filter(|feed| feed.kind != "Service").collect();
        let agents = self.fleet.roles.iter().filter(|role| role.name == "agent");
        let victim = agents.into_iter().find(|role| role.cluster == "member-1");
        for round in 0..ROUNDS {
            // In the second half of the rounds, each edit is applied on its own.
            let settle = (round >= ROUNDS / 2).then_some("0");
            let annotations = json!({"annotations": {annotations::SETTLE: settle}});
            let all = json!({"metadata": annotations, "spec": {"feeds": feeds}});
            self.patch_subscription(all).await.map_err(to_text)?;
            tokio::time::sleep(Duration::from_millis(20)).await;
            self.patch_subscription(json!({"spec": {"feeds": fewer}}))
                .await
                .map_err(to_text)?;
            if let Some(victim) = victim.filter(|_| round == ROUNDS * 3 / 4) {
                victim.kill_switch.arm(1, KillPoint::After);
            }
            tokio::time::sleep(pause()).await;
        }
        self.wait_until("what was taken out of the feeds stays out", |run| {
            Box::pin(run.services_left())
        })
        .await?;
        self.check_quiet().await
    }

    async fn services_left(&self) -> Vec<String> {
        let mut left = Vec::new();
        for member in &self.fleet.members[..2] {
            let client = member.cluster.admin_client();
            let found = client.get_opt(&kubernetes::SERVICES, Some(NAMESPACE), NAME).await;
            match found {
                Ok(found) => {
                    left.extend(found.map(|_| format!("the Service remains in {}", member.cluster.name())));
                }
                Err(error) => left.push(error_text(&error)),
            }
        }
        left
    }
}
