//! In some runs, the Sources that are never deleted post commit statuses to the Git server, through its outages.

use fleet_api::kubernetes::SECRETS;
use fleet_api::sources::{SOURCES, Source};
use machinery::meta;
use serde_json::json;

use super::layout::{BASE, ROOT};
use super::{DEFAULT, Git};

impl Git<'_> {
    pub(super) async fn start_reports(&self) -> Result<(), String> {
        let data = json!({"token": fleet_api::secret::encode("token")});
        let secret =
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "report"}, "data": data});
        self.run.create(&SECRETS, DEFAULT, &secret).await?;
        for name in [ROOT]
            .into_iter()
            .chain(self.author.layout.format.is_none().then_some(BASE))
        {
            let report = json!({"provider": "github", "secretRef": {"name": "report"}, "context": name});
            self.run
                .patch(&SOURCES, DEFAULT, name, &json!({"spec": {"report": report}}))
                .await?;
        }
        Ok(())
    }

    /// Once the fleet has converged, the newest commit has succeeded, and no commit is pending.
    pub(super) fn wrong_statuses(&self) -> Vec<String> {
        let mut statuses = self.server.statuses();
        let head = self.head();
        for source in self
            .sources()
            .iter()
            .filter(|it| Source::view(it).spec().report().is_present())
        {
            statuses
                .entry((meta::name(source).to_owned(), head.id.clone()))
                .or_default();
        }
        statuses.retain(|(_, commit), it| {
            it["state"] == "pending" || *commit == head.id && it["state"] != "success"
        });
        statuses
            .iter()
            .map(|((source, commit), it)| format!("{source} has posted {it} for {commit:.8}"))
            .collect()
    }
}
