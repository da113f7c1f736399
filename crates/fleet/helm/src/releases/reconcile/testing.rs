//! Runs a chart's tests once for each revision.

use std::sync::{Arc, Mutex};

use clock::MutexExt as _;
use fleet_api::apps::HelmOptions;
use fleet_api::reasons;
use helm_plan::command::Operation;
use helm_plan::status::{Failure, State};
use helm_plan::stored::StoredRevision;
use helm_plan::testing::{self, Outcome};
use helm_plan::{markers, spec};
use machinery::meta;
use serde_json::{Value, json};

use super::guard::Run;
use super::{Pass, PassError};

impl Pass<'_> {
    /// Fails if a test of a deployed revision has failed, or returns a warning if that is ignored. A failed test runs again if
    /// the pass `is_sync`.
    pub(super) async fn check_tests(
        &mut self,
        stored: &StoredRevision,
        is_sync: bool,
    ) -> Result<Option<String>, PassError> {
        let spec = Operation::Test.spec(&self.release);
        let options = HelmOptions::view(&spec).test();
        if options.enable() != Some(true) {
            return Ok(None);
        }
        let settings = json!([options.filters().json(), spec::timeout(&spec).as_secs()]);
        let (outcome, is_new) = match Outcome::of(stored, &settings) {
            Some(known) if known.failure.is_none() || !is_sync => (known, false),
            // A takeover runs no hook.
            None if !is_sync && markers::is_rendered_by_flux(&self.release, stored) => {
                let test = stored.failed_test(|it| testing::selects(options, it));
                let failure = test
                    .as_ref()
                    .map(|it| format!("its test {it} has failed under Flux"));
                (
                    Outcome {
                        options: settings,
                        failure,
                        test,
                    },
                    false,
                )
            }
            Some(_) | None => (self.run_tests(stored, &spec, settings).await?, true),
        };
        let Some(message) = outcome.failure else {
            return Ok(None);
        };
        let operation = if stored.revision == 1 {
            Operation::Install
        } else {
            Operation::Upgrade
        };
        let spec = operation.spec(&self.release);
        if HelmOptions::view(&spec).test().ignore_failures() == Some(true) {
            return Ok(Some(message));
        }
        self.failed_test = outcome.test;
        let failure = Failure {
            reason: reasons::TEST_FAILED,
            message,
        };
        if is_new && spec[fleet_api::releases::SKIPS_TEST_REMEDIATION] != true {
            return Err(Box::pin(self.remediate(operation, &stored.target(), failure)).await);
        }
        Err(self.exhausted().unwrap_or(PassError::Failed(failure)))
    }

    async fn run_tests(
        &mut self,
        stored: &StoredRevision,
        spec: &Value,
        settings: Value,
    ) -> Result<Outcome, PassError> {
        let (target, options) = (stored.target(), HelmOptions::view(spec).test());
        let mut outcome = Outcome {
            options: settings,
            ..Outcome::default()
        };
        if let Some(revision) = stored.with_tests(|it| testing::selects(options, it))? {
            self.publish(&State::Running(Operation::Test), Some((&target, Some(stored))))
                .await?;
            let (mut run, revision) = (
                Run::new(Operation::Test, &target, Some(stored)),
                Arc::new(Mutex::new(revision)),
            );
            run.revision = Some(Arc::clone(&revision));
            match Box::pin(self.execute(&mut run, None)).await {
                Err(PassError::Failed(failure)) if failure.reason == reasons::HELM_RELEASE_FAILURE => {
                    outcome.test =
                        StoredRevision::from_secret(revision.locked().clone())?.failed_test(|_| true);
                    let test = outcome
                        .test
                        .as_ref()
                        .map_or("a test".to_owned(), |it| format!("the test {it}"));
                    let seconds = spec::timeout(spec).as_secs();
                    outcome.failure = Some(if helm_plan::output::is_timeout(&failure.message) {
                        format!(
                            "{test} of release {target} did not finish within its test timeout of {seconds} s"
                        )
                    } else {
                        format!("{test} of release {target} failed: {}", failure.message)
                    });
                }
                result => result?,
            }
        }
        let newest = self
            .read(&target)
            .await?
            .filter(|it| it.revision == stored.revision);
        let changed = || PassError::Waiting(format!("release {target} was changed concurrently"));
        let mut secret = newest.ok_or_else(changed)?.secret;
        meta::set_annotation(&mut secret, testing::ANNOTATION, &json!(outcome).to_string());
        self.write(&secret).await?;
        Ok(outcome)
    }
}
