//! Changes the image of the agent's own Deployment, and takes the change back if the new agent does not take over.
//!
//! A delivered Job calls [`run`], so the agent that is replaced need not know of upgrades. The change is recorded on the
//! Deployment, and every agent also [supervises](supervise) it, so it ends well without that Job.

mod check;
mod plan;

use std::convert::Infallible;
use std::time::Duration;

use clock::Env;
use fleet_api::install::agent_image;
use fleet_api::kubernetes::{DEPLOYMENTS, JOBS, LEASES, PODS};
use fleet_api::names::{AGENT, SYSTEM_NAMESPACE};
use k8s_client::{Client, DeleteOptions, ListOptions, Patch, Propagation};
use machinery::meta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

pub use self::check::check;
use self::plan::{Change, Verdict};
use crate::error::chain;
use crate::{Config, Error, HubConnector};

const NAMESPACE: Option<&str> = Some(SYSTEM_NAMESPACE);
/// On the Deployment: the image of the Job that started last. One that is being deleted may still be running.
const REQUESTED: &str = "clusters.tombolo.io/requested-image";
/// On the Deployment: a [`Failure`].
const FAILED: &str = "clusters.tombolo.io/failed-upgrade";
const POLL_PERIOD: Duration = Duration::from_secs(2);
const SUPERVISION_PERIOD: Duration = Duration::from_secs(20);

/// Why a Job has left the agent with its earlier image.
#[derive(Serialize, Deserialize)]
struct Failure {
    job: String,
    cause: String,
}

/// Runs `image` as a check, and then as the agent. Each has `timeout`. Returns what has happened.
///
/// The Job with the UID `job` retries every pod that fails. After a verdict, the further pods repeat it and change nothing.
///
/// # Errors
/// [`Error::Upgrade`] if the agent is left with its earlier image.
pub async fn run(
    member: &Client,
    job: Option<&str>,
    image: &str,
    timeout: Duration,
    env: &Env,
) -> Result<&'static str, Error> {
    let deployment = member.get_opt(&DEPLOYMENTS, NAMESPACE, AGENT).await;
    let deployment = deployment
        .map_err(Error::context("read the agent's Deployment"))?
        .unwrap_or_default();
    let failure =
        meta::annotation(&deployment, FAILED).and_then(|it| serde_json::from_str::<Failure>(it).ok());
    if let Some(failure) = failure.filter(|it| Some(it.job.as_str()) == job) {
        return Err(Error::Upgrade(failure.cause));
    }
    annotate(member, json!({REQUESTED: image, FAILED: null})).await?;
    // An earlier pod may have begun the change.
    let result = if Change::is_pending(&deployment) && agent_image(&deployment) == Some(image) {
        outcome(member, image, env).await
    } else {
        upgrade(member, image, timeout, env).await
    };
    if let (Some(job), Err(Error::Upgrade(cause))) = (job, &result) {
        let failure = json!(Failure {
            job: job.to_owned(),
            cause: cause.clone()
        });
        let _tried_again_otherwise = annotate(member, json!({FAILED: failure.to_string()})).await;
    }
    result
}

async fn annotate(member: &Client, annotations: Value) -> Result<(), Error> {
    let patch = json!({"metadata": {"annotations": annotations}});
    match member
        .patch(&DEPLOYMENTS, NAMESPACE, AGENT, None, Patch::Merge, &patch)
        .await
    {
        Err(error) if !error.is_not_found() => Err(Error::context("annotate the agent's Deployment")(error)),
        Ok(_) | Err(_) => Ok(()),
    }
}

async fn upgrade(member: &Client, image: &str, timeout: Duration, env: &Env) -> Result<&'static str, Error> {
    let deployment = settled(member, env).await?;
    match agent_image(&deployment) {
        None => return Ok("Skipped: the agent does not run in a pod"),
        Some(current) if current == image => return Ok("The agent already runs this image"),
        Some(_) => {
            run_check(
                member,
                &plan::check_job(&deployment, image, timeout),
                timeout,
                env,
            )
            .await?
        }
    }
    loop {
        let changed = plan::start(settled(member, env).await?, image, env.now() + timeout);
        if meta::annotation(&changed, REQUESTED) != Some(image) {
            return Err(Error::Upgrade("another upgrade has replaced this one".to_owned()));
        }
        match member.replace(&DEPLOYMENTS, NAMESPACE, AGENT, &changed).await {
            Err(error) if error.is_conflict() => {}
            written => {
                break written
                    .map(drop)
                    .map_err(Error::context("change the agent's Deployment"))?;
            }
        }
    }
    outcome(member, image, env).await
}

async fn outcome(member: &Client, image: &str, env: &Env) -> Result<&'static str, Error> {
    plan::outcome(&settled(member, env).await?, image).map_err(Error::Upgrade)?;
    Ok("The agent is upgraded")
}

async fn run_check(member: &Client, job: &Value, timeout: Duration, env: &Env) -> Result<(), Error> {
    let job = member
        .create(&JOBS, NAMESPACE, job)
        .await
        .map_err(Error::context("create the Job that checks the image"))?;
    let (own, deadline) = (
        ListOptions::labels(format!("job-name={}", meta::name(&job))),
        env.now() + timeout,
    );
    let result = loop {
        sleep(POLL_PERIOD).await;
        let pods = member.list_all(&PODS, NAMESPACE, &own).await;
        match pods.map_or_else(|it| Verdict::Pending(chain(&it)), |it| plan::verdict(&it.items)) {
            Verdict::Passed => break Ok(()),
            Verdict::Pending(_) if env.now() < deadline => {}
            Verdict::Pending(cause) | Verdict::Failed(cause) => break Err(cause),
        }
    };
    let with_pod = DeleteOptions {
        propagation: Some(Propagation::Background),
        ..DeleteOptions::default()
    };
    let _expires_otherwise = member.delete(&JOBS, NAMESPACE, meta::name(&job), &with_pod).await;
    result.map_err(|it| Error::Upgrade(format!("the image failed its check: {it}")))
}

/// Confirms or reverts a change if that is due, and returns the Deployment.
async fn reconcile(member: &Client, env: &Env) -> Result<Value, k8s_client::Error> {
    let deployment = member
        .get_opt(&DEPLOYMENTS, NAMESPACE, AGENT)
        .await?
        .unwrap_or_default();
    if !Change::is_pending(&deployment) {
        return Ok(deployment);
    }
    let pods = member
        .list_all(&PODS, NAMESPACE, &ListOptions::labels(format!("app={AGENT}")))
        .await?
        .items;
    let leases = member
        .list_all(
            &LEASES,
            Some(plan::lease_namespace(&deployment)),
            &ListOptions::default(),
        )
        .await?
        .items;
    match plan::finish(&deployment, &pods, &leases, env.now()) {
        Some(finished) => member.replace(&DEPLOYMENTS, NAMESPACE, AGENT, &finished).await,
        None => Ok(deployment),
    }
}

/// Returns the Deployment once it has no change in progress.
async fn settled(member: &Client, env: &Env) -> Result<Value, Error> {
    loop {
        match reconcile(member, env).await {
            Ok(deployment) if !Change::is_pending(&deployment) => return Ok(deployment),
            Ok(_) => {}
            Err(error) if error.is_forbidden() => {
                return Err(Error::context("manage the agent's Deployment")(error));
            }
            Err(error) => {
                tracing::info!(error = %chain(&error), "cannot follow the agent's Deployment; retrying")
            }
        }
        sleep(POLL_PERIOD).await;
    }
}

/// Ends each change, also if its Job is gone.
pub async fn supervise(member: &Client, env: &Env) -> Infallible {
    loop {
        sleep(SUPERVISION_PERIOD).await;
        if let Err(error) = reconcile(member, env).await {
            tracing::debug!(error = %chain(&error), "cannot follow the agent's Deployment");
        }
    }
}

/// During a change, waits until this pod reaches the hub. It is not ready before, so the old pod keeps working.
pub async fn await_hub(config: &Config, member: &Client, hub: &dyn HubConnector) {
    while let Err(error) = may_start(config, member, hub).await {
        tracing::warn!(error = %chain(&error), "the agent cannot start yet");
        sleep(POLL_PERIOD).await;
    }
}

async fn may_start(config: &Config, member: &Client, hub: &dyn HubConnector) -> Result<(), Error> {
    match member.get_opt(&DEPLOYMENTS, NAMESPACE, AGENT).await {
        Ok(Some(deployment)) if Change::is_pending(&deployment) => {
            check::reach_hub(config, member, hub).await
        }
        Err(error) if error.api().is_none() => Err(Error::context("reach the cluster's API server")(error)),
        Ok(_) | Err(_) => Ok(()),
    }
}
