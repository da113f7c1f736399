//! Chooses faults and their times from the seed, and injects them.

use std::fmt;
use std::time::Duration;

use clock::SplitMix;
use k8s_client::Patch;
use serde_json::json;

use super::cluster::{Cluster, CrashKind};
use super::fleet::Fleet;
use super::link::Link;
use super::transport::{KillPoint, KillSwitch};
use super::world;

/// A fault to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A member's tunnel breaks; the agent may reconnect immediately.
    CutTunnel { member: usize },
    /// A member's connections to the hub are refused.
    Partition { member: usize, duration: Duration },
    /// Messages between a member and the hub are silently dropped.
    Silence { member: usize, duration: Duration },
    /// The hub handles a member's requests, but responses are lost.
    LoseResponses {
        member: usize,
        per_mille: usize,
        duration: Duration,
    },
    /// A role's own cluster handles its requests, but responses are lost.
    LoseLocalResponses {
        role: usize,
        per_mille: usize,
        duration: Duration,
    },
    /// All connections of a role to its own cluster are reset, including watches.
    ResetLocal { role: usize },
    /// A control plane crashes, in the middle of a disk operation if one happens soon.
    Crash {
        cluster: usize,
        after_steps: u64,
        kind: CrashKind,
        duration: Duration,
    },
    /// A role dies at one of its writes.
    KillRole {
        role: usize,
        after_writes: u32,
        moment: KillPoint,
    },
    /// A control plane has no disk space for a while.
    FullDisk { cluster: usize, duration: Duration },
    /// Writes and watch events on a link arrive twice.
    Duplicate {
        target: LinkId,
        per_mille: usize,
        duration: Duration,
    },
    /// Watch events are delayed, so that one watch overtakes another.
    Reorder {
        target: LinkId,
        max: Duration,
        duration: Duration,
    },
    /// A cluster's clock jumps, and is corrected after a while.
    SetClock {
        cluster: usize,
        forward_ms: i64,
        duration: Duration,
    },
    /// A user deletes the Deployment in a member.
    DeleteInMember { member: usize },
    /// A user scales the Deployment in a member.
    ScaleInMember { member: usize },
}

/// Identifies a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkId {
    /// From a role to its own cluster.
    Local { role: usize },
    /// From a member's agent to the hub.
    ToHub { member: usize },
}

impl LinkId {
    fn link(self, fleet: &Fleet) -> (&Link, String) {
        match self {
            Self::Local { role } => {
                let role = &fleet.roles[role];
                (&role.link, format!("{} {}", role.cluster, role.name))
            }
            Self::ToHub { member } => {
                let member = &fleet.members[member];
                (&member.requests, member.cluster.name().to_owned())
            }
        }
    }
}

/// A fault and when it begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PlannedFault {
    pub(crate) at: Duration,
    pub(crate) fault: Fault,
}

/// The time window in which the faults of a phase begin.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FaultWindow<'a> {
    /// The length of the window.
    pub(crate) total: Duration,
    /// Moments of high activity. Most faults begin soon after one of them.
    pub(crate) busy: &'a [Duration],
}

impl FaultWindow<'_> {
    fn choose(self, random: &mut SplitMix) -> Duration {
        let below = |random: &mut SplitMix, window: Duration| {
            Duration::from_millis(
                random.below(usize::try_from(window.as_millis()).unwrap_or(usize::MAX)) as u64,
            )
        };
        match self.busy.get(random.below(self.busy.len())) {
            Some(moment) if random.below(4) > 0 => *moment + below(random, BUSY_PERIOD),
            Some(_) | None => below(random, self.total),
        }
    }
}

/// How long activity stays high after a busy moment.
const BUSY_PERIOD: Duration = Duration::from_millis(2_500);

/// Chooses the faults of one phase of a run.
pub(crate) fn plan(
    random: &mut SplitMix,
    fleet: &Fleet,
    max: usize,
    window: FaultWindow<'_>,
) -> Vec<PlannedFault> {
    let mut faults: Vec<PlannedFault> = (0..random.below(max + 1))
        .map(|_| PlannedFault {
            at: window.choose(random),
            fault: choose(random, (fleet.members.len(), fleet.roles.len())),
        })
        .collect();
    faults.sort_by_key(|planned| planned.at);
    faults
}

fn choose(random: &mut SplitMix, (members, roles): (usize, usize)) -> Fault {
    let kind = random.below(20);
    let member = random.below(members);
    let duration = Duration::from_millis(random.below(40_000) as u64 + 100);
    let target = |random: &mut SplitMix| {
        if random.coin() {
            LinkId::ToHub { member }
        } else {
            LinkId::Local {
                role: random.below(roles),
            }
        }
    };
    match kind {
        0 => Fault::CutTunnel { member },
        1 => Fault::Partition { member, duration },
        2 => Fault::Silence { member, duration },
        3 => Fault::LoseResponses {
            member,
            per_mille: 50 + random.below(400),
            duration,
        },
        4..=6 => Fault::Crash {
            cluster: random.below(members + 1),
            after_steps: 1 + random.below(30) as u64,
            kind: if random.below(4) == 0 {
                CrashKind::Kill
            } else {
                CrashKind::PowerLoss
            },
            duration: duration / 2,
        },
        7 | 8 => Fault::KillRole {
            role: random.below(roles),
            after_writes: 1 + random.below(6) as u32,
            moment: if random.coin() {
                KillPoint::Before
            } else {
                KillPoint::After
            },
        },
        9 => Fault::FullDisk {
            cluster: random.below(members + 1),
            duration: duration / 2,
        },
        10 => Fault::DeleteInMember { member },
        12 => Fault::ResetLocal {
            role: random.below(roles),
        },
        11 => Fault::LoseLocalResponses {
            role: random.below(roles),
            per_mille: 50 + random.below(400),
            duration: duration / 2,
        },
        13 | 14 => Fault::Duplicate {
            target: target(random),
            per_mille: 100 + random.below(900),
            duration,
        },
        15 | 16 => Fault::Reorder {
            target: target(random),
            max: Duration::from_millis(random.below(4_000) as u64 + 50),
            duration,
        },
        17 | 18 => Fault::SetClock {
            cluster: random.below(members + 1),
            forward_ms: random.below(600_000) as i64 - 300_000,
            duration,
        },
        _ => Fault::ScaleInMember { member },
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CutTunnel { .. } => f.write_str("the tunnel breaks"),
            Self::Partition { duration, .. } => write!(f, "cannot reach the parent for {duration:?}"),
            Self::Silence { duration, .. } => {
                write!(f, "messages to and from the parent vanish for {duration:?}")
            }
            Self::LoseResponses {
                per_mille, duration, ..
            } => {
                write!(
                    f,
                    "{per_mille} of 1000 answers of the parent get lost for {duration:?}"
                )
            }
            Self::ResetLocal { .. } => f.write_str("a role's connections are reset"),
            Self::LoseLocalResponses {
                per_mille, duration, ..
            } => {
                write!(
                    f,
                    "{per_mille} of 1000 answers to a role get lost for {duration:?}"
                )
            }
            Self::Crash {
                after_steps,
                kind,
                duration,
                ..
            } => {
                write!(
                    f,
                    "{kind:?} within {after_steps} disk steps, back after {duration:?}"
                )
            }
            Self::KillRole {
                after_writes, moment, ..
            } => {
                write!(f, "a role is to die at its write {after_writes} ({moment:?})")
            }
            Self::FullDisk { duration, .. } => write!(f, "no disk space for {duration:?}"),
            Self::Duplicate {
                per_mille, duration, ..
            } => {
                write!(
                    f,
                    "{per_mille} of 1000 writes and events arrive twice for {duration:?}"
                )
            }
            Self::Reorder { max, duration, .. } => {
                write!(f, "events come up to {max:?} late for {duration:?}")
            }
            Self::SetClock {
                forward_ms, duration, ..
            } => {
                write!(f, "the clock is set by {forward_ms} ms for {duration:?}")
            }
            Self::DeleteInMember { .. } => f.write_str("somebody deletes the Deployment"),
            Self::ScaleInMember { .. } => f.write_str("somebody scales the Deployment"),
        }
    }
}

/// How long a crash waits for a disk operation, and a kill switch for a write.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(15);

impl Fault {
    /// Injects the fault and, if it has a duration, waits for it and undoes it.
    pub(crate) async fn inject(self, fleet: &Fleet) {
        let cluster = |index: usize| match index.checked_sub(1) {
            None => &fleet.hub,
            Some(member) => &fleet.members[member].cluster,
        };
        let record = |name: &str| fleet.trace.fault(name, &self.to_string());
        match self {
            Self::CutTunnel { member } => {
                let member = &fleet.members[member];
                record(member.cluster.name());
                member.tunnel.reset();
            }
            Self::Partition { member, duration } => self.isolate(fleet, member, Link::refuse, duration).await,
            Self::Silence { member, duration } => self.isolate(fleet, member, Link::silence, duration).await,
            Self::LoseResponses {
                member,
                per_mille,
                duration,
            } => {
                let target = LinkId::ToHub { member };
                self.degrade_link(fleet, target, |link| link.set_loss(per_mille), duration)
                    .await;
            }
            Self::LoseLocalResponses {
                role,
                per_mille,
                duration,
            } => {
                let target = LinkId::Local { role };
                self.degrade_link(fleet, target, |link| link.set_loss(per_mille), duration)
                    .await;
            }
            Self::Duplicate {
                target,
                per_mille,
                duration,
            } => {
                self.degrade_link(fleet, target, |link| link.set_duplication(per_mille), duration)
                    .await;
            }
            Self::Reorder {
                target,
                max,
                duration,
            } => {
                self.degrade_link(fleet, target, |link| link.set_max_delay(max), duration)
                    .await;
            }
            Self::ResetLocal { role } => {
                let (link, name) = LinkId::Local { role }.link(fleet);
                record(&name);
                link.reset();
            }
            Self::Crash {
                cluster: index,
                after_steps,
                kind,
                duration,
            } => {
                crash(fleet, cluster(index), &self, after_steps, kind, duration).await;
            }
            Self::KillRole {
                role,
                after_writes,
                moment,
            } => {
                let kill_switch = &fleet.roles[role].kill_switch;
                kill_at(kill_switch, after_writes, moment).await;
            }
            Self::FullDisk {
                cluster: index,
                duration,
            } => {
                record(cluster(index).name());
                fill_disk(fleet, cluster(index), duration).await;
            }
            Self::SetClock {
                cluster: index,
                forward_ms,
                duration,
            } => {
                record(cluster(index).name());
                set_clock(fleet, cluster(index), forward_ms, duration).await;
            }
            Self::DeleteInMember { member } => {
                let cluster = allow_manual_change(fleet, member);
                if delete_deployment(cluster).await.is_ok() {
                    record(cluster.name());
                }
            }
            Self::ScaleInMember { member } => {
                let cluster = allow_manual_change(fleet, member);
                if scale_deployment(cluster).await.is_ok() {
                    record(cluster.name());
                }
            }
        }
    }
}

impl Fault {
    /// Disconnects a member from the hub for a while.
    async fn isolate(&self, fleet: &Fleet, member: usize, cut: fn(&Link), duration: Duration) {
        let member = &fleet.members[member];
        let name = member.cluster.name();
        fleet.trace.fault(name, &self.to_string());
        let links = [&member.requests, &member.tunnel];
        links.into_iter().for_each(cut);
        tokio::time::sleep(duration).await;
        links.into_iter().for_each(Link::restore);
        fleet.trace.line(name, "reaches the parent again");
    }

    /// Degrades a link for a while.
    async fn degrade_link(
        &self,
        fleet: &Fleet,
        target: LinkId,
        degrade: impl FnOnce(&Link),
        duration: Duration,
    ) {
        let (link, name) = target.link(fleet);
        fleet.trace.fault(&name, &self.to_string());
        degrade(link);
        tokio::time::sleep(duration).await;
        link.set_loss(0);
        link.set_duplication(0);
        link.set_max_delay(Duration::ZERO);
    }
}

/// Kills a role at a write, if it makes that many writes in time.
async fn kill_at(kill_switch: &KillSwitch, writes: u32, moment: KillPoint) {
    kill_switch.arm(writes, moment);
    tokio::time::sleep(TRIGGER_TIMEOUT).await;
    kill_switch.disarm();
}

async fn fill_disk(fleet: &Fleet, cluster: &Cluster, duration: Duration) {
    cluster.disk.set_capacity(Some(cluster.disk.used_bytes()));
    tokio::time::sleep(duration).await;
    cluster.disk.set_capacity(None);
    fleet.trace.line(cluster.name(), "has disk space again");
}

async fn set_clock(fleet: &Fleet, cluster: &Cluster, forward_ms: i64, duration: Duration) {
    let jump = |millis| {
        cluster.clock.jump(millis);
        fleet
            .trace
            .with_world(|world| world.going_back.observe_clock_jump(millis));
    };
    jump(forward_ms);
    tokio::time::sleep(duration).await;
    jump(-forward_ms);
    fleet.trace.line(cluster.name(), "has the right time again");
}

/// Exempts the effects of a user's change to the Deployment from the invariants.
fn allow_manual_change(fleet: &Fleet, member: usize) -> &Cluster {
    let cluster = &fleet.members[member].cluster;
    let key = world::deployment(world::APP_NAMESPACE, "nginx");
    fleet
        .trace
        .with_world(|world| world.allow_manual_change(cluster.name(), key));
    cluster
}

async fn delete_deployment(cluster: &Cluster) -> Result<(), k8s_client::Error> {
    let options = k8s_client::DeleteOptions::background();
    let client = cluster.admin_client();
    client
        .delete(
            &fleet_api::kubernetes::DEPLOYMENTS,
            Some("web"),
            "nginx",
            &options,
        )
        .await
}

async fn scale_deployment(cluster: &Cluster) -> Result<(), k8s_client::Error> {
    let (client, patch) = (cluster.admin_client(), json!({"spec": {"replicas": 5}}));
    let deployments = &fleet_api::kubernetes::DEPLOYMENTS;
    client
        .patch(deployments, Some("web"), "nginx", None, Patch::Merge, &patch)
        .await
        .map(drop)
}

async fn crash(
    fleet: &Fleet,
    cluster: &Cluster,
    fault: &Fault,
    after_steps: u64,
    kind: CrashKind,
    duration: Duration,
) {
    let (Ok(_guard), Ok(process)) = (cluster.crash_lock.try_lock(), cluster.endpoint.process()) else {
        // The cluster is already crashing; one crash at a time is enough.
        return;
    };
    cluster.disk.crash_at(cluster.disk.steps() + after_steps);
    // If no write happens in time, the crash comes between two writes.
    drop(tokio::time::timeout(TRIGGER_TIMEOUT, process.dead.cancelled()).await);
    fleet.trace.fault(cluster.name(), &fault.to_string());
    cluster.crash(kind);
    tokio::time::sleep(duration).await;
    // Assume that an operator frees disk space before the restart.
    cluster.disk.set_capacity(None);
    if let Err(error) = cluster.start().await {
        let error = runtime::Chain(&*error).to_string();
        fleet
            .trace
            .violation(format!("{} does not start again: {error}", cluster.name()));
    }
}
