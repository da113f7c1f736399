//! The signatures of CEL functions and operators (`signatures.txt`), and overload matching.

use std::sync::LazyLock;

use super::ast::Style;
use super::types::{OPTIONAL, Type};

/// One form of a function, in the words of the table; a method's receiver is the first that it takes.
pub(super) struct Signature {
    name: &'static str,
    style: Style,
    parameter_types: &'static str,
    result_type: &'static str,
    /// What `T` stands for.
    each: &'static str,
}

static SIGNATURES: LazyLock<Vec<Signature>> = LazyLock::new(|| {
    let mut all = Vec::new();
    let lines = include_str!("signatures.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (line, each) = line.split_once(" for ").unwrap_or((line, ""));
        let (names, types) = line.split_once(" :").expect("each line has names");
        let (parameter_types, result_type) = types.split_once("-> ").expect("each line has a result");
        for name in names.split(' ') {
            let (style, name) = name
                .strip_prefix('.')
                .map_or((Style::Function, name), |name| (Style::Method, name));
            all.extend(each.split(' ').map(|each| Signature {
                name,
                style,
                parameter_types,
                result_type,
                each,
            }));
        }
    }
    all
});

/// Every form of the functions of a name.
pub(super) fn overloads(name: &str) -> impl Iterator<Item = &'static Signature> {
    SIGNATURES.iter().filter(move |signature| signature.name == name)
}

/// What `A` and `B` stand for.
type Bindings<'a> = [Type<'a>; 2];

impl Signature {
    /// What it gives for values of these types, if it takes them.
    pub(super) fn result<'a>(&self, style: Style, types: &[Type<'a>]) -> Option<Type<'a>> {
        let parameter_types = self.parameter_types.split_whitespace();
        if style != self.style || parameter_types.clone().count() != types.len() {
            return None;
        }
        let mut bindings = [Type::Unbound, Type::Unbound];
        for (word, found) in parameter_types.zip(types) {
            self.bind(word, found, &mut bindings)?;
        }
        Some(self.build(self.result_type, &bindings))
    }

    /// The name in a word, and the words of its parameters.
    fn split(&self, word: &'static str) -> (&'static str, Vec<&'static str>) {
        let word = if word == "T" { self.each } else { word };
        match word.strip_suffix('>').and_then(|word| word.split_once('<')) {
            Some(("map", both)) => ("map", both.splitn(2, ',').collect()),
            Some(("optional", inner)) => (OPTIONAL, vec![inner]),
            Some((name, inner)) => (name, vec![inner]),
            None => (word, Vec::new()),
        }
    }

    fn bind<'a>(&self, word: &'static str, found: &Type<'a>, bindings: &mut Bindings<'a>) -> Option<()> {
        let (name, words) = self.split(word);
        if let "A" | "B" = name {
            let bound = &mut bindings[usize::from(name == "B")];
            *bound = bound.join(found)?;
            return Some(());
        }
        self.build(word, &[Type::Unbound, Type::Unbound]).join(found)?;
        let mut parameters = words.into_iter().zip(found.parts().1);
        parameters.try_for_each(|(word, found)| self.bind(word, found, bindings))
    }

    fn build<'a>(&self, word: &'static str, bindings: &Bindings<'a>) -> Type<'a> {
        match self.split(word) {
            (name @ ("A" | "B"), _) => bindings[usize::from(name == "B")].clone(),
            ("dyn", _) => Type::Dyn,
            (name, words) => Type::Named(
                name,
                words.into_iter().map(|word| self.build(word, bindings)).collect(),
            ),
        }
    }
}
