//! Uninstalls a release that has no HelmRelease any more, once the deployer has decided so.

use std::convert::Infallible;
use std::sync::Arc;

use clock::Env;
use deletion::Cause;
use deployer::{Removal, team};
use distribution::mask::Redactor;
use fleet_api::annotations::ORIGIN;
use fleet_api::kubernetes;
use helm_plan::command::Operation;
use helm_plan::spec::Target;
use helm_plan::{markers, ownership, stored};
use k8s_client::{CancellationToken, Client, ListOptions};
use machinery::meta;
use runtime::Chain;
use serde_json::json;

use crate::admission::{Admission, Requests, Verdict, Write};
use crate::error::Error;
use crate::program::{Helm, Job};

impl Helm {
    /// Returns a function that uninstalls releases in a cluster with Helm's default options and their own `disableHooks`, until `stop`.
    pub fn uninstaller(&self, cluster: &Client, env: &Env, stop: &CancellationToken) -> deployer::Uninstall {
        let parts = (self.clone(), cluster.clone(), env.clone(), stop.clone());
        Arc::new(move |target, tenant| {
            let (helm, cluster, env, stop) = parts.clone();
            Box::pin(async move {
                let failed = |error: k8s_client::Error| Chain(&error).to_string();
                let owner = team::of_namespace(&cluster, &target.namespace).await;
                let owner = owner.map_err(failed)?.filter(|_| tenant.is_none());
                let mut cluster = match &owner {
                    Some(owner) => team::cleanup_client(&cluster, owner, &target.namespace)
                        .await
                        .map_err(failed)?,
                    None => cluster,
                };
                let options = ListOptions::labels(stored::selector(&target));
                let marked = cluster
                    .list(&kubernetes::SECRETS, Some(&target.namespace), &options)
                    .await;
                let marked = marked.map_err(failed)?.items;
                let recorded = marked
                    .iter()
                    .find_map(markers::account)
                    .map(|it| format!("{}/{}", it.0, it.1));
                if let Some(account) = tenant.or(recorded).filter(|_| owner.is_none()) {
                    cluster = deployer::account::client(&cluster, &account)
                        .await
                        .map_err(failed)?;
                }
                let has_no_hooks = marked
                    .iter()
                    .any(|it| meta::label(it, markers::NO_HOOKS) == Some("true"));
                let (admission, requests) = Admission::channel();
                let job = Job {
                    edits: crate::gateway::Edits::default(),
                    operation: Operation::Uninstall,
                    target: &target,
                    spec: &json!({"disableHooks": has_no_hooks}),
                    content: None,
                    admission,
                    takes_ownership: false,
                };
                let result = tokio::select! {
                    biased;
                    result = helm.execute(&job, &cluster, &env, &stop) => result,
                    never = Box::pin(admit_hooks(&cluster, &target, requests)) => match never {},
                };
                result.map_err(|error| {
                    // Without a HelmRelease, nothing says which values came from a Secret.
                    let newest = stored::StoredRevision::newest(marked).ok().flatten();
                    let redactor =
                        newest.map(|it| Redactor::new(&it.values).with_public_values(&it.defaults));
                    error.redacted(&redactor.unwrap_or_default()).to_string()
                })
            })
        })
    }

    /// Checks that the binary can be run.
    ///
    /// # Errors
    /// If it is missing or its version is not supported.
    pub async fn check(&self) -> Result<(), Error> {
        self.major(&CancellationToken::new()).await.map(drop)
    }
}

/// Asks the rule about what Helm would replace with a hook. The release's own objects have passed it.
async fn admit_hooks(cluster: &Client, target: &Target, mut requests: Requests) -> Infallible {
    let hub = Arc::default();
    while let Some((write, reply)) = requests.recv().await {
        let verdict = match write {
            Write::Delete(mut live) if !ownership::belongs_to(&live, target) => {
                if ownership::is_hook(&live) && meta::annotation(&live, ORIGIN).is_none() {
                    meta::set_annotation(&mut live, ORIGIN, markers::CREATED);
                }
                let decided = Removal::new(cluster, &[], &hub)
                    .replacement(&live, Cause::Hook)
                    .await;
                decided.map_or(Verdict::Refuse, |it| it.map_or(Verdict::Skip, |_| Verdict::Allow))
            }
            Write::Delete(_) | Write::Revision(_) | Write::Update(_) | Write::Unscale(_) => Verdict::Allow,
        };
        // Helm may have given up.
        reply.send(verdict).ok();
    }
    std::future::pending().await
}
