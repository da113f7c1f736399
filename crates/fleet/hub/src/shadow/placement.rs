//! Decides where the write of a template is stored, and whose permission it needs. Pure.
//!
//! An application writes the shared template in place, unless another application uses it. A request that names no
//! application reaches only shared templates, and may not change one that has copies.

/// How the request's application relates to the template.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Writer {
    /// The request names no application.
    Unscoped,
    /// It has neither the feed nor a copy.
    Joining,
    /// It reads the shared template.
    Sharing,
    /// It reads its copy.
    Owning,
}

/// What the write changes in the template that the request has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Edit {
    Create,
    Nothing,
    /// Only what is not delivered, such as `managedFields`.
    Bookkeeping,
    Content,
}

/// The other applications with the feed. A *rival* is one that reads the shared template.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Others {
    pub(super) has_copy: bool,
    pub(super) has_rival: bool,
    /// Whether a rival has the feed already, and is not just about to add it.
    pub(super) is_delivered: bool,
    /// Whether a command is changing a rival. It may not know of a joining application, and write in place.
    pub(super) is_changing: bool,
}

/// The Subscriptions that the caller must be allowed to patch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Permission {
    Nobody,
    Own,
    AllUsers,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    InPlace,
    /// The rivals' template stays as it is, and the application shares it.
    Share,
    /// The application lists a copy that is missing.
    RestoreCopy,
    /// A new copy if the controllers deliver copies. Otherwise the write is refused.
    CopyOrRefuse,
    /// The same, but otherwise in place: the second of two equal applies then still finds the template of the first.
    CopyOrInPlace,
    /// Applications differ in the template, and the request names none.
    Ambiguous,
}

/// Whether the result of [`place`] depends on the other applications, which take a lookup.
pub(super) fn needs_others(writer: Writer, edit: Edit) -> bool {
    writer == Writer::Joining || writer != Writer::Owning && edit != Edit::Nothing
}

pub(super) fn place(writer: Writer, edit: Edit, others: Others) -> (Permission, Outcome) {
    use Edit::{Bookkeeping, Content, Create, Nothing};
    use Outcome::{Ambiguous, CopyOrInPlace, CopyOrRefuse, InPlace, RestoreCopy, Share};
    use Permission::{AllUsers, Nobody, Own};
    use Writer::{Joining, Owning, Sharing, Unscoped};

    let unscoped = if others.has_copy { Ambiguous } else { InPlace };
    match (writer, edit) {
        (Unscoped | Sharing | Owning, Nothing) => (Nobody, InPlace),
        (Unscoped, Create) => (Nobody, unscoped),
        (Unscoped, Bookkeeping | Content) => (AllUsers, unscoped),
        (Owning, Create) => (Own, RestoreCopy),
        (Owning, Bookkeeping | Content) => (Own, InPlace),
        (Joining | Sharing, _) if !others.has_rival => (if others.has_copy { Own } else { Nobody }, InPlace),
        (Joining, Nothing | Bookkeeping) if others.is_changing => (Own, CopyOrRefuse),
        (Joining, Nothing) | (Joining | Sharing, Bookkeeping) => (Nobody, Share),
        (Joining | Sharing, Create) if !others.is_delivered => (Own, CopyOrInPlace),
        (Joining | Sharing, Create | Content) => (Own, CopyOrRefuse),
    }
}

#[cfg(test)]
mod tests {
    use super::Edit::*;
    use super::Outcome::*;
    use super::Permission::*;
    use super::Writer::*;
    use super::*;

    #[test]
    fn a_write_never_changes_what_another_application_delivers() {
        for (writer, edit, facts, expected) in [
            (Unscoped, Nothing, "copy", (Nobody, InPlace)),
            (Unscoped, Create, "", (Nobody, InPlace)),
            (Unscoped, Create, "copy", (Nobody, Ambiguous)),
            (Unscoped, Content, "rival delivered", (AllUsers, InPlace)),
            (Unscoped, Bookkeeping, "copy", (AllUsers, Ambiguous)),
            (Owning, Nothing, "rival", (Nobody, InPlace)),
            (Owning, Content, "rival delivered", (Own, InPlace)),
            (Owning, Create, "", (Own, RestoreCopy)),
            (Sharing, Nothing, "rival changing", (Nobody, InPlace)),
            (Sharing, Content, "", (Nobody, InPlace)),
            (Sharing, Content, "copy", (Own, InPlace)),
            (Sharing, Content, "rival", (Own, CopyOrRefuse)),
            (Sharing, Bookkeeping, "rival changing", (Nobody, Share)),
            (Joining, Create, "", (Nobody, InPlace)),
            (Joining, Create, "rival changing", (Own, CopyOrInPlace)),
            (Joining, Create, "rival delivered", (Own, CopyOrRefuse)),
            (Joining, Nothing, "copy", (Own, InPlace)),
            (Joining, Nothing, "rival delivered", (Nobody, Share)),
            (Joining, Nothing, "rival changing", (Own, CopyOrRefuse)),
            (Joining, Bookkeeping, "rival delivered", (Nobody, Share)),
            (Joining, Content, "rival delivered", (Own, CopyOrRefuse)),
        ] {
            let has = |fact| facts.contains(fact);
            let others = Others {
                has_copy: has("copy"),
                has_rival: has("rival"),
                is_delivered: has("delivered"),
                is_changing: has("changing"),
            };
            assert_eq!(
                place(writer, edit, others),
                expected,
                "{writer:?} {edit:?} {facts}"
            );
            assert!(
                needs_others(writer, edit) || place(writer, edit, Others::default()) == expected,
                "{writer:?} {edit:?}"
            );
        }
    }
}
