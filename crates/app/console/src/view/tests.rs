//! No string of a page becomes markup.

use super::*;

#[test]
#[expect(clippy::too_many_lines, reason = "one entry for each kind of block")]
fn markup_in_any_string_stays_text() {
    const BAD: &str = "\"'><img src=x>";
    let bad = || BAD.to_owned();
    let status = || Health::Error.status(BAD).note(BAD).link(bad());
    let tiles = || {
        vec![Tile {
            link: link(BAD, bad()),
            status: status(),
        }]
    };
    let cells = || {
        vec![
            BAD.into(),
            Cell::Code(vec![bad()]),
            link(BAD, bad()).into(),
            status().into(),
            Cell::Time(bad()),
            Cell::Deadline(bad()),
            Cell::Branch(1, bad(), link(BAD, bad())),
            Cell::Meter(1, 2, bad()),
            Cell::Names(bad(), vec![link(BAD, bad())]),
        ]
    };
    let line = Line {
        from: (0, 0),
        to: (1, 1),
        caption_at: Some((0, 0)),
        status: status(),
    };
    let field = || Field {
        label: BAD,
        name: BAD,
        placeholder: BAD,
        value: bad(),
        kept: vec![(bad(), bad())],
    };
    let blocks = [
        Block::hint(BAD, BAD),
        Block::Notice(status()),
        Block::Problems(vec![Problem {
            status: status(),
            since: None,
            causes: cells(),
            hints: vec![(BAD, bad())],
        }]),
        Block::Figures(tiles()),
        Block::Tiles(tiles()),
        Block::Dots(tiles()),
        Block::Table(
            vec![
                format!("{BAD}\n{BAD}").into(),
                Column {
                    title: bad(),
                    href: bad(),
                    order: BAD,
                },
            ],
            vec![cells(), vec![BAD.into()]],
        ),
        Block::Paragraph(bad()),
        Block::Group(tiles().remove(0)),
        Block::Tabs(BAD, vec![(link(BAD, bad()), true)]),
        Block::Bars(
            1,
            vec![Bar {
                caption: cells(),
                value: 1,
                href: bad(),
            }],
        ),
        Block::Timeline(vec![Event {
            time: BAD.into(),
            status: status(),
            application: Some(BAD.into()),
            fields: BAD.into(),
        }]),
        Block::Diff(bad(), vec![(BAD, bad())]),
        Block::Input(field()),
        Block::Facts(vec![(BAD, BAD.into())]),
        Block::Chips(cells()),
        Block::Legend(vec![status()]),
        Block::Waves(vec![Wave {
            name: bad(),
            status: status(),
            progress: BAD.into(),
        }]),
        Block::Actions(vec![Action::link(BAD, bad()), Action::confirm(BAD, bad())]),
        Block::Field(field()),
        Block::Drawing(Drawing {
            label: bad(),
            width: 1,
            height: 1,
            boxes: vec![((0, 0), status())],
            lines: vec![line],
        }),
        Block::Yaml(bad()),
        Block::Log(bad()),
        Block::Logs(vec![(0, bad(), bad())]),
        Block::Pager(bad(), vec![link(BAD, bad())]),
    ];
    for block in blocks {
        let (name, sections) = (format!("{block:?}"), vec![Section::new("Title", [block])]);
        let page = Page {
            sections,
            ..Page::default()
        };
        let html = Main {
            page: &page,
            csrf: "",
        }
        .to_string();
        assert!(
            html.contains("&#60;img") && !html.contains("<img") && !html.contains("\"'"),
            "{name}: {html}"
        );
    }
    let sections = vec![Section::new(BAD, [Block::loading()]).subtitled(BAD)];
    let page = Page {
        context: cells(),
        title: bad(),
        status: Some(status()),
        actions: vec![Action::confirm(BAD, bad())],
        sections,
    };
    let html = Document {
        main: Main {
            page: &page,
            csrf: BAD,
        },
        path: BAD,
        server: BAD,
        user: Some(&Identity {
            name: bad(),
            groups: vec![bad()],
            has_group_overage: false,
        }),
    }
    .to_string();
    assert!(!html.contains("<img src=x") && !html.contains("\"'"), "{html}");
}

#[test]
fn no_text_reverses_what_follows_it() {
    for control in ['\u{202a}', '\u{202e}', '\u{2066}', '\u{2069}'] {
        let page = Page::message("", [Block::Log(format!("a{control}b שלום"))]);
        assert!(
            to_html(&Main {
                page: &page,
                csrf: ""
            })
            .contains("a\u{fffd}b שלום")
        );
    }
}
