//! Go's time layouts, which show how `Mon Jan 2 15:04:05 MST 2006` would be written.

use jiff::civil::{Date, Time as TimeOfDay};
use jiff::tz::Offset;

use super::Time;

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const WEEKDAYS: [&str; 7] = [
    "Sunday",
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
];

/// The elements of a layout; if one is a prefix of another, the longer comes first.
///
/// The numbers are fields of the reference time: 1 month, 2 day, 002 day of the year, 3 or 15 hour, 4 minute, 5 second,
/// 06 year, 07 zone offset. A leading `0` pads with zeros and `_` with spaces. A leading `Z` writes UTC as `Z`.
const ELEMENTS: [&str; 33] = [
    "January",
    "Jan",
    "Monday",
    "Mon",
    "MST",
    "2006",
    "002",
    "01",
    "02",
    "03",
    "04",
    "05",
    "06",
    "15",
    "1",
    "2",
    "__2",
    "_2",
    "3",
    "4",
    "5",
    "PM",
    "pm",
    "-07:00:00",
    "-070000",
    "-07:00",
    "-0700",
    "-07",
    "Z07:00:00",
    "Z070000",
    "Z07:00",
    "Z0700",
    "Z07",
];

#[derive(Clone, Copy)]
enum LayoutToken<'a> {
    Literal(char),
    Element(&'static str),
    /// A point or a comma, then zeros for a fixed number of digits or nines for as many as needed.
    Fraction(&'a str),
}

fn count_digits(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_digit).count()
}

fn split_layout(mut rest: &str) -> impl Iterator<Item = LayoutToken<'_>> {
    std::iter::from_fn(move || {
        let first = rest.chars().next()?;
        let element = ELEMENTS.iter().find(|element| {
            rest.strip_prefix(**element).is_some_and(|after| match **element {
                "Jan" | "Mon" => !after.starts_with(|c: char| c.is_ascii_lowercase()),
                "_2" => !after.starts_with("006"),
                _ => true,
            })
        });
        let digits = rest
            .strip_prefix(['.', ','])
            .map_or("", |after| &after[..count_digits(after)]);
        let is_fraction = !digits.is_empty()
            && ['0', '9']
                .iter()
                .any(|digit| digits.trim_matches(*digit).is_empty());
        let (token, length) = match element {
            Some(element) => (LayoutToken::Element(element), element.len()),
            None if is_fraction => (LayoutToken::Fraction(&rest[..=digits.len()]), 1 + digits.len()),
            None => (LayoutToken::Literal(first), first.len_utf8()),
        };
        rest = &rest[length..];
        Some(token)
    })
}

pub(super) fn format(time: &Time, layout: &str) -> String {
    let mut out = String::new();
    for token in split_layout(layout) {
        match token {
            LayoutToken::Literal(c) => out.push(c),
            LayoutToken::Element(element) => out += &format_element(time, element),
            LayoutToken::Fraction(pattern) => {
                let text = format!("{}{:09}", &pattern[..1], time.civil().subsec_nanosecond());
                let text = &text[..pattern.len().min(10)];
                let is_fixed = pattern.ends_with('0');
                out += if is_fixed {
                    text
                } else {
                    text.trim_end_matches('0').trim_end_matches(['.', ','])
                };
            }
        }
    }
    out
}

fn format_element(time: &Time, element: &str) -> String {
    let civil = time.civil();
    let month = MONTHS[civil.month() as usize - 1];
    let weekday = WEEKDAYS[civil.weekday().to_sunday_zero_offset() as usize];
    let number: i16 = match element {
        "January" => return month.into(),
        "Jan" => return month[..3].into(),
        "Monday" => return weekday.into(),
        "Mon" => return weekday[..3].into(),
        "PM" => return if civil.hour() < 12 { "AM" } else { "PM" }.into(),
        "pm" => return if civil.hour() < 12 { "am" } else { "pm" }.into(),
        "MST" if time.zone.is_empty() => return format_offset(time.offset, "-0700"),
        "MST" => return time.zone.clone(),
        "2006" => civil.year(),
        "06" => civil.year().max(0) % 100,
        "01" | "1" => civil.month().into(),
        "02" | "2" | "_2" => civil.day().into(),
        "002" | "__2" => civil.day_of_year(),
        "15" => civil.hour().into(),
        "03" | "3" => ((civil.hour() + 11) % 12 + 1).into(),
        "04" | "4" => civil.minute().into(),
        "05" | "5" => civil.second().into(),
        _ => return format_offset(time.offset, element),
    };
    let width = element.len() + usize::from(number < 0);
    if element.starts_with('_') {
        format!("{number:width$}")
    } else {
        format!("{number:0width$}")
    }
}

fn format_offset(offset: Offset, element: &str) -> String {
    if element.starts_with('Z') && offset == Offset::UTC {
        return "Z".into();
    }
    let (sign, seconds) = (
        if offset.seconds() <= -60 { '-' } else { '+' },
        offset.seconds().abs(),
    );
    let colon = if element.contains(':') { ":" } else { "" };
    let with_seconds = format!(
        "{sign}{:02}{colon}{:02}{colon}{:02}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    );
    with_seconds[..element.len()].into()
}

/// The remaining input, and the fields parsed so far.
#[derive(Default)]
struct TimeParser<'a> {
    rest: &'a str,
    year: i32,
    month: Option<i32>,
    day: Option<i32>,
    day_of_year: Option<i32>,
    hour: i32,
    minute: i32,
    second: i32,
    nanosecond: i32,
    is_afternoon: Option<bool>,
    offset_seconds: Option<i32>,
    zone: &'a str,
}

pub(super) fn parse(layout: &str, text: &str) -> Option<Time> {
    let mut parser = TimeParser {
        rest: text,
        ..TimeParser::default()
    };
    let mut tokens = split_layout(layout).peekable();
    while let Some(token) = tokens.next() {
        match token {
            LayoutToken::Literal(' ') => {
                while tokens
                    .next_if(|token| matches!(token, LayoutToken::Literal(' ')))
                    .is_some()
                {}
                if !parser.rest.is_empty() {
                    parser.rest = parser.rest.strip_prefix(' ')?.trim_start_matches(' ');
                }
            }
            LayoutToken::Literal(c) => parser.rest = parser.rest.strip_prefix(c)?,
            LayoutToken::Fraction(pattern) if pattern.ends_with('0') => {
                parser.rest = parser.rest.strip_prefix(['.', ','])?;
                parser.read_nanoseconds(pattern.len() - 1)?;
            }
            LayoutToken::Fraction(_) => parser.read_optional_fraction()?,
            LayoutToken::Element(element) => {
                parser.read_element(element)?;
                // Seconds may have a fraction that the layout does not show.
                if matches!(element, "05" | "5") && !matches!(tokens.peek(), Some(LayoutToken::Fraction(_))) {
                    parser.read_optional_fraction()?;
                }
            }
        }
    }
    parser.finish()
}

impl<'a> TimeParser<'a> {
    fn take(&mut self, length: usize) -> Option<&'a str> {
        let (taken, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(taken)
    }

    fn read_number(&mut self, min_digits: usize, max_digits: usize) -> Option<i32> {
        let length = self
            .rest
            .bytes()
            .take(max_digits)
            .take_while(u8::is_ascii_digit)
            .count();
        self.take(length).filter(|_| length >= min_digits)?.parse().ok()
    }

    /// Reads one of `names`, case-insensitively, in full or abbreviated to `length` letters, and returns its position.
    fn read_name(&mut self, names: &[&str], length: Option<usize>) -> Option<i32> {
        let mut names = names
            .iter()
            .map(|name| &name[..length.unwrap_or(name.len())])
            .zip(0..);
        let (name, index) = names.find(|(name, _)| {
            self.rest
                .get(..name.len())
                .is_some_and(|next| next.eq_ignore_ascii_case(name))
        })?;
        self.take(name.len()).map(|_| index)
    }

    fn read_nanoseconds(&mut self, length: usize) -> Option<()> {
        let digits = self
            .take(length)
            .filter(|digits| count_digits(digits) == length)?;
        self.nanosecond = format!("{digits:0<9.9}").parse().ok()?;
        Some(())
    }

    fn read_optional_fraction(&mut self) -> Option<()> {
        match self.rest.strip_prefix(['.', ',']).map(count_digits) {
            None | Some(0) => Some(()),
            Some(length) => self.take(1).and_then(|_| self.read_nanoseconds(length)),
        }
    }

    fn read_element(&mut self, element: &str) -> Option<()> {
        let min_digits = if element.starts_with('0') {
            element.len()
        } else {
            1
        };
        for _ in element.matches('_') {
            self.rest = self.rest.strip_prefix(' ').unwrap_or(self.rest);
        }
        match element {
            "January" => self.month = Some(self.read_name(&MONTHS, None)? + 1),
            "Jan" => self.month = Some(self.read_name(&MONTHS, Some(3))? + 1),
            "Monday" => _ = self.read_name(&WEEKDAYS, None)?,
            "Mon" => _ = self.read_name(&WEEKDAYS, Some(3))?,
            "2006" => self.year = self.read_number(4, 4)?,
            "06" => {
                self.year = self
                    .read_number(2, 2)
                    .map(|year| year + if year < 69 { 2000 } else { 1900 })?
            }
            "01" | "1" => self.month = Some(self.read_number(min_digits, 2)?),
            "02" | "2" | "_2" => self.day = Some(self.read_number(min_digits, 2)?),
            "002" | "__2" => self.day_of_year = Some(self.read_number(min_digits, 3)?),
            "15" => self.hour = self.read_number(1, 2)?,
            "03" | "3" => self.hour = self.read_number(min_digits, 2).filter(|hour| *hour <= 12)?,
            "04" | "4" => self.minute = self.read_number(min_digits, 2)?,
            "05" | "5" => self.second = self.read_number(min_digits, 2)?,
            "PM" | "pm" => {
                self.is_afternoon = Some(match (element, self.take(2)?) {
                    ("PM", "PM") | ("pm", "pm") => true,
                    ("PM", "AM") | ("pm", "am") => false,
                    _ => return None,
                });
            }
            "MST" => self.zone = self.take(zone_length(self.rest)?)?,
            _ if element.starts_with('Z') && self.rest.starts_with('Z') => {
                self.zone = self.take(1).map(|_| "UTC")?
            }
            _ => self.offset_seconds = Some(self.read_offset(element)?),
        }
        Some(())
    }

    fn read_offset(&mut self, element: &str) -> Option<i32> {
        let sign = [1, -1][usize::try_from(self.read_name(&["+", "-"], None)?).ok()?];
        let mut seconds = self.read_number(2, 2).filter(|hours| *hours <= 24)? * 3600;
        for unit in [60, 1].into_iter().take(element.matches("00").count()) {
            if element.contains(':') {
                self.rest = self.rest.strip_prefix(':')?;
            }
            seconds += self.read_number(2, 2).filter(|count| *count <= 60)? * unit;
        }
        Some(sign * seconds)
    }

    fn finish(self) -> Option<Time> {
        let hour = match (self.is_afternoon, self.hour) {
            (Some(true), hour @ ..12) => hour + 12,
            (Some(false), 12) => 0,
            (_, hour) => hour,
        };
        let mut date = Date::new(
            self.year as i16,
            self.month.unwrap_or(1) as i8,
            self.day.unwrap_or(1) as i8,
        )
        .ok()?;
        if let Some(day_of_year) = self.day_of_year {
            date = date.with().day_of_year(day_of_year as i16).build().ok()?;
        }
        let is_consistent =
            |parsed: Option<i32>, actual: i8| parsed.is_none_or(|parsed| parsed == i32::from(actual));
        if !self.rest.is_empty()
            || !is_consistent(self.month, date.month())
            || !is_consistent(self.day, date.day())
        {
            return None;
        }
        let time_of_day =
            TimeOfDay::new(hour as i8, self.minute as i8, self.second as i8, self.nanosecond).ok()?;
        // A zone abbreviation alone does not determine the offset.
        let seconds = self.offset_seconds.filter(|_| self.zone != "UTC").unwrap_or(0);
        let offset = Offset::from_seconds(seconds).ok()?;
        Some(Time {
            instant: offset.to_timestamp(date.to_datetime(time_of_day)).ok()?,
            offset,
            zone: if self.zone.is_empty() && seconds == 0 {
                "UTC"
            } else {
                self.zone
            }
            .into(),
        })
    }
}

/// The length of the zone abbreviation that the text starts with: `CET`, `AEST` or `+03`.
fn zone_length(text: &str) -> Option<usize> {
    if let Some(digits) = text.strip_prefix(['+', '-']) {
        let length = count_digits(digits);
        return (text.len() >= 3 && length <= 4 && digits[..length].parse::<u8>().ok()? <= 23)
            .then_some(1 + length);
    }
    match text.bytes().take_while(u8::is_ascii_uppercase).count() {
        _ if text.starts_with("UTC") => Some(3),
        3 => Some(3),
        length @ (4 | 5) if text[..length].ends_with('T') || &text[..length] == "WITA" => Some(length),
        _ => None,
    }
}
