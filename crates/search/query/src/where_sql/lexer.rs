//! The tokens of `whereSQL`.

const MAX_TOKENS: usize = 4_000;

/// Longer symbols come before their prefixes.
const SYMBOLS: [&str; 17] = [
    "->>", "#>>", "->", "#>", "::", "<=", ">=", "<>", "!=", "==", "=", "<", ">", "(", ")", ",", ".",
];

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Token {
    /// A keyword or an identifier, in lower case.
    Word(String),
    Text(String),
    Number(f64),
    Symbol(&'static str),
    Placeholder,
    End,
}

impl Token {
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Word(word) => format!("{word:?}"),
            Self::Text(text) => format!("the string {text:?}"),
            Self::Number(number) => format!("the number {number}"),
            Self::Symbol(symbol) => format!("{symbol:?}"),
            Self::Placeholder => "\"?\"".into(),
            Self::End => "the end".into(),
        }
    }
}

pub(super) fn tokenize(text: &str) -> Result<Vec<Token>, String> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let (token, after) = next_token(first, rest)?;
        tokens.push(token);
        rest = after.trim_start();
        if tokens.len() > MAX_TOKENS {
            return Err(format!("the expression has more than {MAX_TOKENS} tokens"));
        }
    }
    Ok(tokens)
}

fn next_token(first: char, text: &str) -> Result<(Token, &str), String> {
    if let Some(symbol) = SYMBOLS.into_iter().find(|symbol| text.starts_with(symbol)) {
        return Ok((Token::Symbol(symbol), &text[symbol.len()..]));
    }
    let split_while = |continues: fn(char) -> bool| {
        text.split_at(
            text[1..]
                .find(|c| !continues(c))
                .map_or(text.len(), |end| end + 1),
        )
    };
    match first {
        '?' => Ok((Token::Placeholder, &text[1..])),
        '\'' => read_quoted(first, &text[1..]).map(|(text, rest)| (Token::Text(text), rest)),
        '"' | '`' => read_quoted(first, &text[1..]).map(|(word, rest)| (Token::Word(word), rest)),
        '0'..='9' | '-' => {
            let (digits, rest) = split_while(|c| c.is_ascii_digit() || c == '.');
            let number = crate::parse_number(digits).ok_or_else(|| {
                format!("{digits:?} is not a number; comments and arithmetic are not supported")
            })?;
            Ok((Token::Number(crate::compare::check_exact_bound(number)?), rest))
        }
        'a'..='z' | 'A'..='Z' | '_' => {
            let (word, rest) = split_while(|c| c.is_ascii_alphanumeric() || c == '_');
            Ok((Token::Word(word.to_ascii_lowercase()), rest))
        }
        _ => Err(format!("{first:?} is not supported")),
    }
}

/// Returns the text up to the closing quote, with doubled quotes unescaped, and the remaining input.
fn read_quoted(quote: char, mut rest: &str) -> Result<(String, &str), String> {
    let mut text = String::new();
    loop {
        let (part, after) = rest
            .split_once(quote)
            .ok_or_else(|| format!("a {quote} is not closed"))?;
        text.push_str(part);
        let Some(more) = after.strip_prefix(quote) else {
            return Ok((text, after));
        };
        text.push(quote);
        rest = more;
    }
}
