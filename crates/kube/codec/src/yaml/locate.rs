//! Finds a field's position in YAML source, for errors that arise after parsing.

use granit_parser::{Event, Parser, Span};

/// Returns the 1-based line and column of a path such as `.spec.ports[0]`. If the source does not contain the path,
/// returns the position of its closest ancestor. `document` is a 0-based index that counts only the documents that are
/// mappings or lists.
pub fn locate(text: &str, document: usize, path: &str) -> Option<(usize, usize)> {
    let mut options = granit_parser::Options::default();
    options.set_emit_comments(false);
    let mut parser = Parser::new_from_str_with_options(text, options);
    let mut events = std::iter::from_fn(|| parser.next_event()?.ok());
    let mut location = None;
    for _ in 0..=document {
        let root = events
            .find(|event| matches!(event.0, Event::MappingStart { .. } | Event::SequenceStart { .. }))?;
        location = locate_in_node(&mut events, root, Some(path));
    }
    location.map(|span| (span.start.line(), span.start.col() + 1))
}

/// Consumes a node's events and returns the position of `path` in it. `path` is relative to the node, or `None` if the
/// field is not in this node.
fn locate_in_node<'a>(
    events: &mut dyn Iterator<Item = (Event<'a>, Span)>,
    (start, span): (Event<'a>, Span),
    path: Option<&str>,
) -> Option<Span> {
    let mut location = path.map(|_| span);
    if !matches!(start, Event::MappingStart { .. } | Event::SequenceStart { .. }) {
        return location;
    }
    for index in 0_usize.. {
        let next = events.next()?;
        let (segment, value) = match (&start, &next.0) {
            (_, Event::MappingEnd { .. } | Event::SequenceEnd { .. }) => break,
            (Event::MappingStart { .. }, Event::Scalar { value: key, .. }) => {
                (format!(".{key}"), events.next()?)
            }
            _ => (format!("[{index}]"), next),
        };
        let rest = path.and_then(|path| path.strip_prefix(&segment));
        location = locate_in_node(
            events,
            value,
            rest.filter(|path| path.is_empty() || path.starts_with(['.', '['])),
        )
        .or(location);
    }
    location
}
