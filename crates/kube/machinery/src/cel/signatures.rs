//! The signatures of CEL functions and operators (`signatures.txt`), and overload matching.

use std::sync::LazyLock;

use super::ast::CallStyle;
use super::types::{OPTIONAL, Type};

/// One overload from the table. A method's receiver is its first parameter.
pub(super) struct Signature {
    name: &'static str,
    style: CallStyle,
    parameter_types: &'static str,
    result_type: &'static str,
    /// The type that is substituted for `T`.
    substitution: &'static str,
}

/// The parsed table, whose lines are `NAMES : TYPES -> TYPE [for TYPES]`. A name with a leading dot is a method. `A`
/// and `B` are type parameters, and `T` stands for each of the types after `for`.
static SIGNATURES: LazyLock<Vec<Signature>> = LazyLock::new(|| {
    let mut all = Vec::new();
    let lines = include_str!("signatures.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (line, substitution) = line.split_once(" for ").unwrap_or((line, ""));
        let (names, types) = line.split_once(" :").expect("each line has names");
        let (parameter_types, result_type) = types.split_once("-> ").expect("each line has a result");
        for name in names.split(' ') {
            let (style, name) = name
                .strip_prefix('.')
                .map_or((CallStyle::Function, name), |name| (CallStyle::Method, name));
            all.extend(substitution.split(' ').map(|substitution| Signature {
                name,
                style,
                parameter_types,
                result_type,
                substitution,
            }));
        }
    }
    all
});

/// Returns all overloads of a function.
pub(super) fn overloads(name: &str) -> impl Iterator<Item = &'static Signature> {
    SIGNATURES.iter().filter(move |signature| signature.name == name)
}

/// The types bound to the parameters `A` and `B`.
type Bindings<'a> = [Type<'a>; 2];

impl Signature {
    /// Returns the result type if the overload matches these argument types.
    pub(super) fn result_type_for<'a>(&self, style: CallStyle, types: &[Type<'a>]) -> Option<Type<'a>> {
        let parameter_types = self.parameter_types.split_whitespace();
        if style != self.style || parameter_types.clone().count() != types.len() {
            return None;
        }
        let mut bindings = [Type::Unbound, Type::Unbound];
        for (type_name, argument_type) in parameter_types.zip(types) {
            self.bind_type_parameters(type_name, argument_type, &mut bindings)?;
        }
        Some(self.build_type(self.result_type, &bindings))
    }

    /// Splits a type into its name and type parameters.
    fn split_type_name(&self, type_name: &'static str) -> (&'static str, Vec<&'static str>) {
        let type_name = if type_name == "T" {
            self.substitution
        } else {
            type_name
        };
        match type_name
            .strip_suffix('>')
            .and_then(|type_name| type_name.split_once('<'))
        {
            Some(("map", both)) => ("map", both.splitn(2, ',').collect()),
            Some(("optional", inner)) => (OPTIONAL, vec![inner]),
            Some((name, inner)) => (name, vec![inner]),
            None => (type_name, Vec::new()),
        }
    }

    fn bind_type_parameters<'a>(
        &self,
        type_name: &'static str,
        argument_type: &Type<'a>,
        bindings: &mut Bindings<'a>,
    ) -> Option<()> {
        let (name, type_parameters) = self.split_type_name(type_name);
        if let "A" | "B" = name {
            let bound = &mut bindings[usize::from(name == "B")];
            *bound = bound.unify(argument_type)?;
            return Some(());
        }
        self.build_type(type_name, &[Type::Unbound, Type::Unbound])
            .unify(argument_type)?;
        let mut parameters = type_parameters.into_iter().zip(argument_type.parameters());
        parameters.try_for_each(|(type_name, argument_type)| {
            self.bind_type_parameters(type_name, argument_type, bindings)
        })
    }

    fn build_type<'a>(&self, type_name: &'static str, bindings: &Bindings<'a>) -> Type<'a> {
        match self.split_type_name(type_name) {
            (name @ ("A" | "B"), _) => bindings[usize::from(name == "B")].clone(),
            ("dyn", _) => Type::Dyn,
            (name, type_parameters) => Type::Named(
                name,
                type_parameters
                    .into_iter()
                    .map(|type_name| self.build_type(type_name, bindings))
                    .collect(),
            ),
        }
    }
}
