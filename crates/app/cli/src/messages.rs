//! Words the errors of `application` for the command line, where a remedy is a flag.

use application::Error;
use application::ownership::OwnershipError;
use application::subscription::Problem;

/// Returns the message of an error that wraps no others.
pub(crate) fn message(error: &Error) -> String {
    #[expect(clippy::wildcard_enum_match_arm, reason = "most messages name no flag")]
    match error {
        Error::NoTeamCluster { selector, bounds } => format!(
            "{}: it matches none of the Team's clusters",
            bounds.outside_clusters(format!("--to {selector:?}"))
        ),
        Error::ForeignOverride { object, named, owner } => {
            format!("{object}: spec.subscription names {named}, but --subscription is {owner}")
        }
        Error::Ownership(problem) if matches!(**problem, OwnershipError::Ambiguous { .. }) => {
            format!("{error}; choose one with --subscription")
        }
        Error::Subscription { name, problem } => match problem {
            Problem::AmongTheObjects => format!("{error}: remove it there, or leave out --subscription"),
            Problem::NoSelector => format!("{error}: say where it goes with --to SELECTOR or --to-all"),
            Problem::SeveralSubscribers(_) => format!(
                "{error}: leave out --to and --to-all to keep them, or change them with `tombolo edit subscription`"
            ),
            Problem::OtherSelector(_) => format!(
                "{error}: leave out --to and --to-all to use it as it is, or change its selector with `tombolo edit \
                 subscription {} -n {}`, which removes its objects from the clusters that no longer match",
                name.name, name.namespace
            ),
            Problem::NoFeeds => error.to_string(),
        },
        Error::EmptySelector => format!("{error}: use --to-all if that is meant"),
        Error::NoSubscription(_) => format!("{error}; if it is gone, add --ignore-not-found"),
        Error::NothingToOrphan => {
            "--cascade=orphan needs a Subscription to delete; to keep one object in the member \
             clusters, annotate its template with apps.tombolo.io/keep=true"
                .to_owned()
        }
        Error::InUse { .. } => format!("{error}, or delete the Subscription too with --subscription"),
        Error::StillTerminating {
            title,
            limit,
            blocker,
        } => {
            format!("{title} is still terminating after {limit:?} (--timeout), and waits for {blocker}")
        }
        Error::Unreported { .. } => format!("{error} (--timeout)"),
        Error::Unfinished { name, .. } => format!("{error} (--timeout); see `tombolo status {name}`"),
        Error::History(error) => crate::history::message(error),
        Error::Rollout(error) => crate::rollout::message(error),
        Error::Metadata(error) => crate::metadata::message(error),
        Error::Explain(error) => crate::explain::message(error),
        _ => error.to_string(),
    }
}

/// Parses the value of `--to`.
///
/// # Errors
/// If it is no label selector, is empty, or has an operator that a Subscription lacks.
pub fn parse_selector(text: &str) -> Result<application::subscription::ClusterSelector, crate::Error> {
    Ok(text.parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remedy_names_the_flag_or_command() {
        for text in ["", " "] {
            let error = parse_selector(text).expect_err(text).to_string();
            assert!(error.contains("--to-all"), "{error}");
        }
        for (problem, remedy) in [
            (Problem::NoSelector, "--to-all"),
            (
                Problem::OtherSelector(String::new()),
                "edit subscription web -n shop",
            ),
        ] {
            let name = "shop/web".parse().unwrap();
            let error = crate::Error::from(Error::Subscription { name, problem });
            assert!(
                matches!(&error, crate::Error::Usage(text) if text.contains(remedy)),
                "{error}"
            );
        }
    }
}
