//! Splits a query into terms, operators and parentheses, and joins command-line arguments into a query.

/// A character of a term, and whether it was quoted or escaped.
pub(super) type Symbol = (char, bool);

pub(super) enum Token<'a> {
    Term(Term<'a>),
    Open,
    Close,
    Or,
    And,
    /// `NOT`, or the `-` of `-(`.
    Not,
}

#[derive(Default)]
pub(super) struct Term<'a> {
    pub(super) text: &'a str,
    pub(super) negated: bool,
    /// The raw key, because a field path has quotes of its own.
    pub(super) key: Option<&'a str>,
    pub(super) value: Vec<Symbol>,
}

/// Joins command-line words into the parameter `q`. Blanks and stray quotes in a word's value are escaped; `*` and `,`
/// keep their meaning. A word that is a query of several terms stays as it is.
pub fn find_query(words: &[String]) -> String {
    let is_query = |tokens: Vec<Token<'_>>| {
        let is_bare = |token: &Token<'_>| matches!(token, Token::Term(Term { key: None, .. }));
        matches!(tokens[..], [_] | [Token::Open | Token::Not, ..])
            || tokens.iter().any(|token| matches!(token, Token::Or | Token::And))
            || !tokens.iter().any(is_bare)
    };
    let escape = |word: &String| {
        if tokenize(word).is_ok_and(is_query) {
            return word.clone();
        }
        let key_end = word.match_indices(':').map(|(end, _)| end).find(|end| {
            matches!(
                tokenize(&word[..=*end]).as_deref(),
                Ok([Token::Term(Term { key: Some(_), .. })])
            )
        });
        let (key, value) = word.split_at(key_end.unwrap_or(0));
        let mut escaped = key.to_owned();
        for c in value.chars() {
            if c.is_whitespace() || "'\"\\()".contains(c) {
                escaped.push('\\');
            }
            escaped.push(c);
        }
        escaped
    };
    words.iter().map(escape).collect::<Vec<_>>().join(" ")
}

pub(super) fn tokenize(text: &str) -> Result<Vec<Token<'_>>, String> {
    let (mut tokens, mut depth) = (Vec::new(), 0_usize);
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let word = rest.split(|c: char| c.is_whitespace() || "()".contains(c)).next();
        let (token, length) = match (word.unwrap_or_default(), rest.as_bytes()) {
            (_, [b'(', ..]) => (Token::Open, 1),
            (_, [b')', ..]) => (Token::Close, 1),
            (_, [b'-', b'(', ..]) => (Token::Not, 1),
            ("OR", _) => (Token::Or, 2),
            ("AND", _) => (Token::And, 3),
            ("NOT", _) => (Token::Not, 3),
            _ => {
                let term = Term::parse_term(rest, depth)?;
                let length = term.text.len();
                (Token::Term(term), length)
            }
        };
        depth += usize::from(matches!(token, Token::Open));
        depth = depth.saturating_sub(usize::from(matches!(token, Token::Close)));
        tokens.push(token);
        rest = rest[length..].trim_start();
    }
    Ok(tokens)
}

/// Iterates over the characters of a text with their offsets. Quotes and backslashes are not returned; they mark the
/// characters that they protect as quoted. An unclosed quote or a trailing backslash yields an error as the last item.
pub(super) fn symbols(text: &str) -> impl Iterator<Item = Result<(usize, Symbol), String>> {
    let (mut chars, mut quote) = (text.char_indices(), None);
    std::iter::from_fn(move || {
        while let Some((at, c)) = chars.next() {
            match (c, quote) {
                ('\\', _) => {
                    let escaped = chars.next().map(|(at, c)| (at, (c, true)));
                    return Some(escaped.ok_or_else(|| "a backslash ends the query".into()));
                }
                (c, Some(open)) if c == open => quote = None,
                ('\'' | '"', None) => quote = Some(c),
                _ => return Some(Ok((at, (c, quote.is_some())))),
            }
        }
        quote.take().map(|quote| Err(format!("a {quote} is not closed")))
    })
}

pub(super) fn symbols_to_string(value: &[Symbol]) -> String {
    value.iter().map(|(c, _)| c).collect()
}

impl<'a> Term<'a> {
    /// Parses the term at the start of the text. `depth` is the number of open parentheses around the term. If it is
    /// above zero, an unmatched `)` ends the term.
    fn parse_term(text: &'a str, depth: usize) -> Result<Self, String> {
        let mut term = Self {
            text,
            negated: text.starts_with('-'),
            ..Self::default()
        };
        let start = usize::from(term.negated);
        let (mut open, mut in_brackets) = (0_usize, false);
        for symbol in symbols(text).skip(start) {
            let (at, symbol) = symbol?;
            match symbol {
                (c, false) if c.is_whitespace() || (c == ')' && open == 0 && depth > 0) => {
                    term.text = &text[..at];
                    break;
                }
                (':', false) if term.key.is_none() && !in_brackets => {
                    term.key = Some(&text[start..at]);
                    term.value.clear();
                    continue;
                }
                ('(', false) => open += 1,
                (')', false) => open = open.saturating_sub(1),
                (c @ ('[' | ']'), false) => in_brackets = c == '[',
                _ => {}
            }
            term.value.push(symbol);
        }
        Ok(term)
    }
}
