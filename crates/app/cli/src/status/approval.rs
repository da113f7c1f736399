//! Prints what the approval of a manually synced application would apply.

use std::io::Write;

use application::preview::Preview;
use fleet_api::rollouts::Rollout;
use fleet_client::{Hub, sanitize};
use fleet_status::overview::Snapshot;
use machinery::meta;
use runtime::Chain;

pub(super) async fn print(
    hub: &Hub,
    snapshot: &Snapshot,
    out: &mut (dyn Write + Send),
) -> std::io::Result<()> {
    for rollout in &snapshot.rollouts {
        let view = Rollout::view(rollout);
        let own = snapshot.subscriptions.iter().find(|it| {
            (meta::namespace(it), meta::name(it)) == (meta::namespace(rollout), view.spec().subscription())
        });
        let Some(subscription) =
            own.filter(|_| view.unapproved_wave().is_some() && !view.spec().cluster_gates().is_empty())
        else {
            continue;
        };
        let [stable, target] =
            [view.status().stable_version(), view.status().target_version()].map(Option::unwrap_or_default);
        let changes = match Preview::of_versions(hub, subscription, stable, target).await {
            Ok(preview) => preview.changes,
            Err(error) => {
                hub.warn(&format!(
                    "cannot show what an approval applies: {}",
                    Chain(&error)
                ));
                continue;
            }
        };
        writeln!(
            out,
            "\nAn approval applies{}",
            if changes.is_empty() {
                " no change."
            } else if stable.is_empty() {
                " the first revision, which takes over the objects that exist:"
            } else {
                ":"
            }
        )?;
        for change in changes {
            writeln!(out, "{}: {}", sanitize(&change.feed.to_string()), change.verb())?;
            for (before, after) in change
                .before
                .iter()
                .zip(&change.after)
                .filter(|_| !change.feed.is_chart())
            {
                crate::diff::changes(Some(before), after)
                    .iter()
                    .try_for_each(|it| writeln!(out, "  {}", sanitize(it)))?;
            }
        }
    }
    Ok(())
}
