//! The end of some runs: the Sources begin to verify, and get an unsigned commit and then a signed one.

use fleet_api::kubernetes::SECRETS;
use fleet_api::sources::{SOURCES, SYNCED};
use machinery::{conditions, meta};
use serde_json::{Value, json};

use super::checks::{commit_of, describe};
use super::{DEFAULT, Git};

impl Git<'_> {
    pub(super) async fn require_signatures(&mut self) -> Result<(), String> {
        let (applied, data) = (
            self.head(),
            json!({"key": fleet_api::secret::encode("ssh-ed25519 AAAA")}),
        );
        let secret =
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "signers"}, "data": data});
        self.run.create(&SECRETS, DEFAULT, &secret).await?;
        for source in self.sources() {
            let patch = json!({"spec": {"verify": {"secretRef": {"name": "signers"}}}});
            self.run
                .patch(&SOURCES, DEFAULT, meta::name(&source), &patch)
                .await?;
        }
        self.wait_until_unverified(&applied.id).await?;
        self.start_git_fault();
        let source = self.author.any_source();
        self.author.release(&source, None);
        self.commit("unsigned").await?;
        self.wait_until_unverified(&applied.id).await?;
        self.commit("signed").await?;
        self.server.sign(&self.head());
        self.run.wait_for_faults(std::mem::take(&mut self.faults)).await?;
        self.wait("the signed commit runs", |it| self.unmet(it)).await
    }

    async fn wait_until_unverified(&self, applied: &str) -> Result<(), String> {
        let message = format!("main@{:.8}: it is not signed", self.head().id);
        let refuses = |source: &Value| {
            commit_of(source) == applied
                && conditions::condition(source, SYNCED).is_some_and(|it| it["message"] == message)
        };
        self.poll("the Sources refuse the unsigned commit", async || {
            Ok(self
                .sources()
                .iter()
                .filter(|it| !refuses(it))
                .map(describe)
                .collect())
        })
        .await
    }
}
