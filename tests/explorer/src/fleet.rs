//! The hub and the members that all histories share.

mod outages;

use std::sync::{Mutex, RwLock};
use std::time::Duration;

use rig::{Api, Rig};

pub(crate) use self::outages::Turn;
use crate::Options;

pub(crate) struct Fleet {
    pub(crate) options: Options,
    pub(crate) rig: Rig,
    link: Mutex<outages::Link>,
    /// Held for writing while the hub restarts.
    restart: RwLock<()>,
    pub(crate) hub: Api,
    pub(crate) members: Vec<Api>,
    /// When any history has last begun or ended a step.
    pub(crate) last_step: Mutex<Duration>,
}

impl Fleet {
    pub(crate) fn start(options: &Options) -> anyhow::Result<Self> {
        let mut rig = Rig::new("explorer", &options.rig)?;
        let (hub, members) = rig.start_fleet(options.members(), true)?;
        Ok(Self {
            options: Options {
                rig: rig.options.clone(),
                ..options.clone()
            },
            rig,
            link: Mutex::default(),
            restart: RwLock::default(),
            hub,
            members,
            last_step: Mutex::default(),
        })
    }
}
