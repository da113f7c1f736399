//! The `apply`, `create` and `delete` commands.

use std::io::Write;
use std::time::Duration;

use application::DryRunMode;
use application::apply::{Apply, Prune};
use application::delete::{Cascade, Delete};
use application::subscription::SubscriptionArgs;
use application::write::Tracking;

use crate::objects::read_selected;
use crate::terminal::Terminal;
use crate::{Confirm, Error, Format, Source};
use fleet_client::resolve::Selection;
use fleet_client::{Hub, SubscriptionName};

/// The options that `apply` and `create` share.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WriteOptions {
    /// `--dry-run`.
    pub dry_run: DryRunMode,
    /// Prints the resulting objects in this form, instead of a line for each.
    pub output: Option<Format>,
}

/// The flags of `apply`.
#[derive(Clone, Debug, PartialEq)]
pub struct ApplyOptions {
    /// `--server-side`.
    pub tracking: Tracking,
    /// `--subscription`.
    pub subscribe: Option<SubscriptionArgs>,
    /// `--prune`.
    pub prune: Prune,
    /// `--yes`.
    pub confirm: Confirm,
    /// `--dry-run` and `--output`.
    pub write: WriteOptions,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeleteFlags {
    /// Whether a missing object is not an error.
    pub ignore_not_found: bool,
    /// `--dry-run`.
    pub dry_run: DryRunMode,
    /// How long to wait until they are gone; `None` does not wait.
    pub wait: Option<Duration>,
    /// `--cascade`.
    pub cascade: Cascade,
    /// `--yes`.
    pub confirm: Confirm,
    /// A Subscription to delete with the objects that were applied with it. Those that another Subscription uses are
    /// kept.
    pub subscription: Option<SubscriptionName>,
    /// Prints only the names of the deleted objects (`--output name`).
    pub names_only: bool,
}

/// Creates or updates the objects in the files and, if requested, the Subscription that feeds them.
///
/// # Errors
/// As for [`application::apply::apply`].
pub async fn apply(
    hub: &Hub,
    sources: &[Source],
    options: &ApplyOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let objects = read_selected(hub, sources)?;
    warn_if_scoped(hub);
    let request = Apply {
        tracking: options.tracking.clone(),
        subscribe: options.subscribe.clone(),
        prune: options.prune,
        dry_run: options.write.dry_run,
    };
    let mut terminal = Terminal::new(hub, out, options.confirm).for_writes(&options.write);
    let outcome = application::apply::apply(hub, objects, &request, &mut terminal).await;
    // An apply that fails is all or nothing, and a dry run shows the objects that would pass.
    if outcome.is_ok() || request.dry_run != DryRunMode::No {
        terminal.finish()?;
    }
    Ok(outcome?)
}

/// Creates objects that must not exist yet.
///
/// # Errors
/// Returns an [`Error`] for the objects that fail; the others are created.
pub async fn create(
    hub: &Hub,
    sources: &[Source],
    options: &WriteOptions,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    warn_if_scoped(hub);
    let objects = read_selected(hub, sources)?;
    let mut terminal = Terminal::new(hub, out, Confirm::Skip).for_writes(options);
    let outcome = application::apply::create(hub, objects, options.dry_run, &mut terminal).await;
    terminal.finish()?;
    Ok(outcome?)
}

/// Deletes the objects that are named in files or selected, and waits until they are gone.
///
/// # Errors
/// As for [`application::delete::delete`].
pub async fn delete(
    hub: &Hub,
    sources: &[Source],
    selection: &Selection,
    flags: &DeleteFlags,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let objects = if sources.is_empty() {
        Vec::new()
    } else {
        read_selected(hub, sources)?
    };
    let request = Delete {
        ignore_not_found: flags.ignore_not_found,
        dry_run: flags.dry_run,
        wait: flags.wait,
        cascade: flags.cascade,
        subscription: flags.subscription.clone(),
    };
    let mut terminal = Terminal::new(hub, out, flags.confirm).for_deletions(flags);
    Ok(application::delete::delete(hub, objects, selection, &request, &mut terminal).await?)
}

fn warn_if_scoped(hub: &Hub) {
    if let Some(subscription) = &hub.scoped_to {
        hub.warn(&format!(
            "the kubeconfig's subscription {subscription:?} applies to kubectl and Helm only: this command changes \
             feeds only with --subscription"
        ));
    }
}
