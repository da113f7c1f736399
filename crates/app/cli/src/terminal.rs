//! Prints the progress of an operation of `application`, and asks its questions.

use std::io::Write;

use application::delete::title;
use application::write::WriteResult;
use application::{DryRunMode, Event, Observer, ObserverError};
use fleet_api::annotations::{CHANGE_SET, FROZEN_BY};
use fleet_api::change_set;
use machinery::meta;

use crate::output::ResultPrinter;
use crate::{Confirm, DeleteFlags, Error, WriteOptions};
use fleet_client::Hub;

/// The observer of a command.
pub(crate) struct Terminal<'a> {
    hub: &'a Hub,
    out: &'a mut (dyn Write + Send),
    confirm: Confirm,
    dry_run: DryRunMode,
    results: ResultPrinter<'a>,
    /// Whether only the names of deleted objects are printed.
    names_only: bool,
}

impl<'a> Terminal<'a> {
    pub(crate) fn new(hub: &'a Hub, out: &'a mut (dyn Write + Send), confirm: Confirm) -> Self {
        Self {
            hub,
            out,
            confirm,
            dry_run: DryRunMode::No,
            results: ResultPrinter::new(None),
            names_only: false,
        }
    }

    pub(crate) fn for_writes(self, options: &'a WriteOptions) -> Self {
        Self {
            dry_run: options.dry_run,
            results: ResultPrinter::new(options.output.as_ref()),
            ..self
        }
    }

    pub(crate) fn for_deletions(self, flags: &DeleteFlags) -> Self {
        Self {
            dry_run: flags.dry_run,
            names_only: flags.names_only,
            ..self
        }
    }

    /// Prints the written objects, if a format was requested.
    pub(crate) fn finish(self) -> Result<(), Error> {
        self.results.finish(self.out)
    }

    fn print(&mut self, event: Event<'_>) -> Result<(), Error> {
        let suffix = match self.dry_run {
            DryRunMode::No => "",
            DryRunMode::Client => " (dry run)",
            DryRunMode::Server => " (server dry run)",
        };
        match event {
            Event::Written { title, result } => {
                let WriteResult { mut object, action } = result;
                if meta::is_deleting(&object) {
                    self.hub.warn(&format!(
                        "{title} is being deleted, and applying it does not cancel that: apply it again once it is gone"
                    ));
                }
                // Applying the printed output must not freeze the Subscription.
                if change_set::held_by(&object).is_some() {
                    meta::ensure_annotations(&mut object).retain(|key, _| key != CHANGE_SET && key != FROZEN_BY);
                }
                self.results.add(self.out, &format!("{title} {action}{suffix}"), object)?;
            }
            Event::OverridePruned(feed) => self.hub.warn(&format!(
                "{feed} is not in the files: it is deleted (unless --prune=false)"
            )),
            Event::FeedDropped { feed, subscription } => self.hub.warn(&format!(
                "{feed} is not in the files: subscription {:?} removes it from its clusters (unless --prune=false)",
                subscription.to_string()
            )),
            Event::Deleted { name, .. } | Event::Terminating { name, is_last: true, .. } if self.names_only => {
                writeln!(self.out, "{name}")?;
            }
            Event::NothingSelected | Event::Kept { .. } | Event::Terminating { .. } if self.names_only => {}
            Event::NothingSelected => writeln!(self.out, "No resources found")?,
            Event::Kept { name, user } => writeln!(self.out, "{name} kept: subscription {user:?} uses it")?,
            Event::Deleted { object, .. } => writeln!(self.out, "{} deleted{suffix}", title(object))?,
            Event::Terminating { object, blocker, .. } => {
                if let Some(blocker) = blocker {
                    writeln!(self.out, "{} is terminating, and waits for {blocker}", title(object))?;
                }
            }
        }
        Ok(())
    }
}

impl Observer for Terminal<'_> {
    fn notify(&mut self, event: Event<'_>) -> Result<(), ObserverError> {
        Ok(self.print(event)?)
    }

    fn asks(&self) -> bool {
        self.confirm == Confirm::Ask
    }

    fn has_consent(&self) -> bool {
        self.confirm != Confirm::Skip
    }

    fn confirm(&mut self, heading: &str, losses: &[String]) -> Result<(), ObserverError> {
        Ok(self.confirm.ask(heading, losses)?)
    }
}
