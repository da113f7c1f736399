//! A page as a value, and its templates. Every string in it is text: the templates escape all of them.

#![expect(
    clippy::let_underscore_must_use,
    reason = "in the code that askama generates for an enum"
)]

use askama::Template;
use askama::filters::HtmlSafe;
use machinery::ApiError;

use crate::oidc::Identity;

/// Worst first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Error,
    Warning,
    Busy,
    #[default]
    Neutral,
    Ok,
}

impl Health {
    /// The style sheet gives each class a symbol as well as a colour.
    pub(crate) fn class(&self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Busy => "busy",
            Self::Neutral => "neutral",
            Self::Ok => "ok",
        }
    }

    pub(crate) fn status(self, text: impl Into<String>) -> Status {
        Status {
            health: self,
            text: text.into(),
            ..Status::default()
        }
    }

    pub(crate) fn ok_or(self, is_ok: bool) -> Self {
        if is_ok { Self::Ok } else { self }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Template)]
#[template(path = "status.html", whitespace = "suppress")]
pub(crate) struct Status {
    pub(crate) health: Health,
    pub(crate) text: String,
    /// A second line.
    pub(crate) note: String,
    pub(crate) href: String,
}

impl HtmlSafe for Status {}

impl Status {
    pub(crate) fn note(self, note: impl Into<String>) -> Self {
        Self {
            note: note.into(),
            ..self
        }
    }

    pub(crate) fn link(self, href: String) -> Self {
        Self { href, ..self }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) text: String,
    /// A path that the console generated, or the HTTP URL of a commit.
    pub(crate) href: String,
}

pub(crate) fn link(text: impl Into<String>, href: String) -> Link {
    Link {
        text: text.into(),
        href,
    }
}

#[derive(Debug, Clone, PartialEq, Template)]
#[template(path = "cell.html", whitespace = "suppress")]
pub(crate) enum Cell {
    Text(String),
    /// Lines in a fixed-width font.
    Code(Vec<String>),
    Link(Link),
    Status(Status),
    /// RFC 3339. The script shows it as an age, so a page does not change with every second.
    Time(String),
    /// Like a time, but the script shows how long it is until then.
    Deadline(String),
    /// A progress bar: value, maximum and caption.
    Meter(i128, i128, String),
    /// Links. With a summary they are folded away under it.
    Names(String, Vec<Link>),
    /// An object in a tree: its depth, kind and name.
    Branch(u8, String, Link),
}

impl HtmlSafe for Cell {}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<Link> for Cell {
    fn from(link: Link) -> Self {
        Self::Link(link)
    }
}

impl From<Status> for Cell {
    fn from(status: Status) -> Self {
        Self::Status(status)
    }
}

#[derive(Debug, PartialEq)]
pub(crate) struct Problem {
    pub(crate) status: Status,
    pub(crate) since: Option<Cell>,
    pub(crate) causes: Vec<Cell>,
    pub(crate) hints: Vec<(&'static str, String)>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Tile {
    pub(crate) link: Link,
    pub(crate) status: Status,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Wave {
    pub(crate) name: String,
    pub(crate) status: Status,
    pub(crate) progress: Cell,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Action {
    label: &'static str,
    href: String,
    /// `link` leads to a page; `confirm` writes.
    kind: &'static str,
}

impl Action {
    pub(crate) fn link(label: &'static str, href: String) -> Self {
        Self {
            label,
            href,
            kind: "link",
        }
    }

    pub(crate) fn confirm(label: &'static str, href: String) -> Self {
        Self {
            label,
            href,
            kind: "confirm",
        }
    }

    fn id(&self) -> String {
        match self.kind {
            "confirm" => self.kind.to_owned(),
            _ => self.label.trim_end_matches('…').to_lowercase().replace(' ', "-"),
        }
    }
}

/// A text field that reloads its page with a parameter.
#[derive(Debug, PartialEq)]
pub(crate) struct Field {
    pub(crate) label: &'static str,
    pub(crate) name: &'static str,
    pub(crate) placeholder: &'static str,
    pub(crate) value: String,
    /// The page's other parameters that stay.
    pub(crate) kept: Vec<(String, String)>,
}

impl Field {
    /// A regular expression that matches only the value.
    fn pattern(&self) -> String {
        self.value
            .chars()
            .map(|it| it.escape_unicode().to_string())
            .collect()
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Column {
    /// A second line follows a newline.
    pub(crate) title: String,
    /// The page sorted by this column; empty if it cannot be.
    pub(crate) href: String,
    /// The value of `aria-sort`.
    pub(crate) order: &'static str,
}

impl From<String> for Column {
    fn from(title: String) -> Self {
        Self {
            title,
            ..Self::default()
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Event {
    pub(crate) time: Cell,
    pub(crate) status: Status,
    pub(crate) application: Option<Cell>,
    pub(crate) fields: Cell,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Bar {
    pub(crate) caption: Vec<Cell>,
    pub(crate) value: i128,
    /// The page with what is counted, or empty.
    pub(crate) href: String,
}

/// Boxes and the lines between them, in the coordinates of the SVG.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Drawing {
    /// What a screen reader says.
    pub(crate) label: String,
    pub(crate) width: i32,
    pub(crate) height: i32,
    pub(crate) boxes: Vec<((i32, i32), Status)>,
    pub(crate) lines: Vec<Line>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Line {
    pub(crate) from: (i32, i32),
    pub(crate) to: (i32, i32),
    /// Where its caption is, if there is room for one.
    pub(crate) caption_at: Option<(i32, i32)>,
    pub(crate) status: Status,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Block {
    /// A sentence, and the command that it refers to.
    Hint(String, String),
    Notice(Status),
    Problems(Vec<Problem>),
    /// Headline numbers: the link is the title, and the status text is the number.
    Figures(Vec<Tile>),
    Tiles(Vec<Tile>),
    /// Tiles for a large fleet.
    Dots(Vec<Tile>),
    /// A row with fewer cells than there are columns is the heading of a group.
    Table(Vec<Column>, Vec<Vec<Cell>>),
    Paragraph(String),
    /// The heading of the blocks that follow.
    Group(Tile),
    /// A caption, and links of which one is the current page.
    Tabs(&'static str, Vec<(Link, bool)>),
    /// The longest value, and each bar's caption and value.
    Bars(i128, Vec<Bar>),
    Timeline(Vec<Event>),
    /// A title, and lines with their CSS class.
    Diff(String, Vec<(&'static str, String)>),
    /// The input of an action, which is previewed on submission.
    Input(Field),
    Facts(Vec<(&'static str, Cell)>),
    Chips(Vec<Cell>),
    Legend(Vec<Status>),
    Waves(Vec<Wave>),
    Actions(Vec<Action>),
    /// A filter or query, which applies as the user types.
    Field(Field),
    Drawing(Drawing),
    Yaml(String),
    Log(String),
    /// Lines of several logs: the index and the name of their container, and their text.
    Logs(Vec<(usize, String, String)>),
    /// A caption, and links to other pages.
    Pager(String, Vec<Link>),
}

impl Block {
    pub(crate) fn hint(text: impl Into<String>, command: impl Into<String>) -> Self {
        Self::Hint(text.into(), command.into())
    }

    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self::hint(text, "")
    }

    pub(crate) fn table<const N: usize>(head: [&str; N], rows: impl IntoIterator<Item = [Cell; N]>) -> Self {
        Self::Table(
            head.map(|it| it.to_owned().into()).into(),
            rows.into_iter().map(Vec::from).collect(),
        )
    }

    pub(crate) fn without_columns(mut self, titles: &[&str]) -> Self {
        if let Self::Table(head, rows) = &mut self {
            let cells = rows.iter_mut().flat_map(|row| row.iter_mut().zip(head.iter()));
            cells
                .filter(|(_, column)| titles.contains(&&*column.title))
                .for_each(|(cell, _)| *cell = "".into());
        }
        self.without_empty_columns()
    }

    pub(crate) fn without_empty_columns(mut self) -> Self {
        if let Self::Table(head, rows) = &mut self {
            for column in (0..head.len()).rev() {
                if rows
                    .iter()
                    .all(|row| row.get(column).is_none_or(|it| *it == "".into()))
                {
                    head.remove(column);
                    rows.iter_mut()
                        .filter(|row| row.len() > column)
                        .for_each(|row| drop(row.remove(column)));
                }
            }
        }
        self
    }

    pub(crate) fn failure(what: &str, error: &ApiError) -> Self {
        Self::Notice(
            Health::Warning
                .status(format!("Cannot read {what}"))
                .note(&error.message),
        )
    }

    pub(crate) fn loading() -> Self {
        Self::Notice(Health::Busy.status("Loading…"))
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Section {
    /// Empty for standalone blocks.
    pub(crate) title: &'static str,
    /// Whether it has a frame even without a title.
    is_card: bool,
    pub(crate) subtitle: String,
    /// Whether it shares a row with its neighbor on a wide screen.
    pub(crate) is_half: bool,
    pub(crate) blocks: Vec<Block>,
}

impl Section {
    pub(crate) fn new(title: &'static str, blocks: impl IntoIterator<Item = Block>) -> Self {
        Self {
            title,
            blocks: blocks.into_iter().collect(),
            ..Self::default()
        }
    }

    pub(crate) fn card(blocks: impl IntoIterator<Item = Block>) -> Self {
        Self {
            is_card: true,
            ..Self::new("", blocks)
        }
    }

    pub(crate) fn subtitled(self, subtitle: impl Into<String>) -> Self {
        Self {
            subtitle: subtitle.into(),
            ..self
        }
    }

    pub(crate) fn half(self) -> Self {
        Self {
            is_half: true,
            ..self
        }
    }

    fn id(&self) -> String {
        self.title.to_lowercase().replace(' ', "-")
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Page {
    /// The breadcrumbs above the title.
    pub(crate) context: Vec<Cell>,
    pub(crate) title: String,
    pub(crate) status: Option<Status>,
    pub(crate) actions: Vec<Action>,
    /// Sections without blocks are omitted.
    pub(crate) sections: Vec<Section>,
}

impl Page {
    pub(crate) fn message(title: &str, blocks: impl IntoIterator<Item = Block>) -> Self {
        Self {
            title: title.to_owned(),
            sections: vec![Section::new("", blocks)],
            ..Self::default()
        }
    }

    pub(crate) fn failure(error: &ApiError) -> Self {
        let title = match error.code {
            404 => "Not found",
            401 | 403 => "Not allowed",
            400..500 => "That did not work",
            _ => "The hub cannot be read",
        };
        Self::message(title, [Block::Notice(Health::Error.status(&error.message))])
    }

    /// The title of the browser's tab.
    pub(crate) fn tab(&self) -> String {
        let status = self.status.as_ref().filter(|it| it.health < Health::Neutral);
        let status = status.map(|it| format!(": {}", it.text)).unwrap_or_default();
        format!("{}{status} · Tombolo", self.title)
    }
}

/// The part of a document that live updates replace.
#[derive(Template)]
#[template(path = "main.html", whitespace = "minimize")]
pub(crate) struct Main<'a> {
    pub(crate) page: &'a Page,
    pub(crate) csrf: &'a str,
}

impl HtmlSafe for Main<'_> {}

#[derive(Template)]
#[template(path = "document.html", whitespace = "minimize")]
pub(crate) struct Document<'a> {
    pub(crate) main: Main<'a>,
    /// The path of a page that updates itself; empty for a message.
    pub(crate) path: &'a str,
    pub(crate) server: &'a str,
    pub(crate) user: Option<&'a Identity>,
}

/// Renders a template. Bidirectional overrides are replaced, because they make text read as something else.
pub(crate) fn to_html(template: &impl Template) -> String {
    template.to_string().replace(
        |it| matches!(it, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'),
        "\u{fffd}",
    )
}

#[cfg(test)]
mod tests;
