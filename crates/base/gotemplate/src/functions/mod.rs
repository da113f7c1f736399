//! Template functions: Go's built-ins and sprig's. Each submodule declares its functions; this module looks them up
//! by name and checks arguments against their signatures.

mod builtin;
mod case;
mod crypto;
mod date;
mod dicts;
mod duration;
mod encoding;
mod json;
mod layout;
mod lists;
mod math;
mod paths;
mod regexes;
pub(crate) mod semver;
mod strings;
mod url;
mod values;

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::LazyLock;

pub(crate) use date::Time;
pub(crate) use regexes::RegexCache;
pub(crate) use semver::Version;

use crate::format;
use crate::runtime::{EvalError, Result, Runtime};
use crate::text;
use crate::value::{Dict, ElementType, Str, Value};

type Implementation = fn(&Call<'_>) -> Result<Value>;

/// A template function: its names separated by spaces, its signature, and its implementation.
///
/// A signature has a letter for each parameter: `a`ny, `b`ool, `d`ict, `f`loat64, `i`nt, `s`tring, `t`ime, `v`ersion.
/// A final `*` lets the last one occur any number of times.
type FunctionSpec = (&'static str, &'static str, Implementation);

const FUNCTIONS_BY_MODULE: [&[FunctionSpec]; 16] = [
    builtin::FUNCTIONS,
    case::FUNCTIONS,
    crypto::FUNCTIONS,
    date::FUNCTIONS,
    dicts::FUNCTIONS,
    duration::FUNCTIONS,
    encoding::FUNCTIONS,
    json::FUNCTIONS,
    lists::FUNCTIONS,
    math::FUNCTIONS,
    paths::FUNCTIONS,
    regexes::FUNCTIONS,
    semver::FUNCTIONS,
    strings::FUNCTIONS,
    url::FUNCTIONS,
    values::FUNCTIONS,
];

type FunctionsByName = BTreeMap<&'static str, Function>;

fn index_by_name(modules: &[&[FunctionSpec]]) -> FunctionsByName {
    let specs = modules.iter().copied().flatten();
    specs
        .flat_map(|&(names, signature, implementation)| {
            names.split(' ').map(move |name| {
                (
                    name,
                    Function {
                        name,
                        signature,
                        implementation,
                    },
                )
            })
        })
        .collect()
}

pub(crate) fn find(name: &str) -> Option<&'static Function> {
    static BY_NAME: LazyLock<FunctionsByName> = LazyLock::new(|| index_by_name(&FUNCTIONS_BY_MODULE));
    BY_NAME.get(name)
}

/// Looks up a function that a [`Host`](crate::Host) implements. Calling it yields its arguments as a JSON list.
pub(crate) fn of_host(name: &str) -> Option<&'static Function> {
    const ALL: &[FunctionSpec] = &[
        ("normalize fromYaml fromYamlArray", "s", json::arguments),
        ("toYaml", "a", json::arguments),
        ("slugify", "aa*", json::arguments),
    ];
    static BY_NAME: LazyLock<FunctionsByName> = LazyLock::new(|| index_by_name(&[ALL]));
    BY_NAME.get(name)
}

/// Looks up a method of `receiver`. The signature omits the receiver, which is passed as argument 0.
pub(crate) fn method(receiver: &Value, name: &str) -> Option<&'static Function> {
    static TIME_METHODS: LazyLock<FunctionsByName> = LazyLock::new(|| index_by_name(&[date::METHODS]));
    static VERSION_METHODS: LazyLock<FunctionsByName> = LazyLock::new(|| index_by_name(&[semver::METHODS]));
    match receiver {
        Value::Time(_) => TIME_METHODS.get(name),
        Value::Version(_) => VERSION_METHODS.get(name),
        _ => None,
    }
}

pub(crate) struct Function {
    pub(crate) name: &'static str,
    signature: &'static str,
    implementation: Implementation,
}

impl fmt::Debug for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Parameter {
    Any,
    Bool,
    Dict,
    Float,
    Int,
    String,
    Time,
    Version,
}

impl Function {
    pub(crate) fn check_argument_count(&self, count: usize) -> Result<()> {
        let (is_valid, qualifier, expected) = match self.signature.strip_suffix('*') {
            Some(letters) => (count + 1 >= letters.len(), "at least ", letters.len() - 1),
            None => (count == self.signature.len(), "", self.signature.len()),
        };
        if is_valid {
            return Ok(());
        }
        let plural = if expected == 1 { "" } else { "s" };
        Err(format!(
            "{} takes {qualifier}{expected} argument{plural}, got {count}",
            self.name
        )
        .into())
    }

    pub(crate) fn parameter(&self, index: usize) -> Parameter {
        let letters = self.signature.trim_end_matches('*').as_bytes();
        match letters.get(index).or(letters.last()) {
            Some(b'b') => Parameter::Bool,
            Some(b'd') => Parameter::Dict,
            Some(b'f') => Parameter::Float,
            Some(b'i') => Parameter::Int,
            Some(b's') => Parameter::String,
            Some(b't') => Parameter::Time,
            Some(b'v') => Parameter::Version,
            _ => Parameter::Any,
        }
    }

    /// Type-checks an argument. Go has no implicit conversions: an `int64` is not an `int`.
    pub(crate) fn check_argument(&self, runtime: &Runtime<'_>, index: usize, value: Value) -> Result<Value> {
        let expected_type = match (self.parameter(index), &value) {
            (Parameter::Any, Value::Missing) => return Ok(Value::Nil),
            (Parameter::Any, _) => return Ok(value),
            (Parameter::Dict, Value::Missing) => return runtime.nil_dict(),
            (Parameter::Dict, _) => "map[string]interface {}",
            (Parameter::Bool, _) => "bool",
            (Parameter::Float, _) => "float64",
            (Parameter::Int, _) => "int",
            (Parameter::String, _) => "string",
            (Parameter::Time, _) => "time.Time",
            (Parameter::Version, _) => "*semver.Version",
        };
        if value.type_name() == expected_type {
            return Ok(value);
        }
        Err(format!(
            "argument {} of {} must be {expected_type}, got {}",
            index + 1,
            self.name,
            value.describe_type()
        )
        .into())
    }

    pub(crate) fn call(&self, call: &Call<'_>) -> Result<Value> {
        let run = || {
            call.runtime
                .charge_scan(call.args.iter().map(Value::text_length).sum())?;
            let value = (self.implementation)(call)?;
            call.runtime.charge_new_value(&value).map(|()| value)
        };
        run().map_err(|(EvalError::Invalid(message) | EvalError::Limit(message))| {
            format!("{}: {message}", self.name).into()
        })
    }
}

/// The arguments of a call, already checked against the signature. The typed accessors rely on that check.
pub(crate) struct Call<'a> {
    runtime: &'a Runtime<'a>,
    args: &'a [Value],
}

impl<'a> Call<'a> {
    pub(crate) fn new(runtime: &'a Runtime<'a>, args: &'a [Value]) -> Self {
        Self { runtime, args }
    }

    fn bytes_arg(&self, index: usize) -> &'a Str {
        match &self.args[index] {
            Value::String(text) => text,
            _ => unreachable!("the argument was checked to be a string"),
        }
    }

    /// A string argument, for functions that work on characters.
    fn text_arg(&self, index: usize) -> String {
        text::to_string_lossy(self.bytes_arg(index))
    }

    fn int_arg(&self, index: usize) -> i64 {
        match self.args[index] {
            Value::Int(value) => value,
            _ => unreachable!("the argument was checked to be an int"),
        }
    }

    /// An `int` argument that must not be negative.
    fn count_arg(&self, index: usize) -> Result<usize> {
        usize::try_from(self.int_arg(index)).map_err(|_| "the count is negative".into())
    }

    fn dict_arg(&self, index: usize) -> &'a Rc<Dict> {
        match &self.args[index] {
            Value::Dict(dict) => dict,
            _ => unreachable!("the argument was checked to be a dict"),
        }
    }

    /// The items of an `any` argument that must be a list.
    fn list_arg(&self, index: usize) -> Result<&'a [Value]> {
        match &self.args[index] {
            Value::List(list) => Ok(&list.items),
            other => Err(format!(
                "argument {} must be a list, got {}",
                index + 1,
                other.describe_type()
            )
            .into()),
        }
    }

    /// An argument of any type as `%v` prints it.
    fn format_argument(&self, index: usize) -> Result<Str> {
        format::to_string(self.runtime, &self.args[index])
    }

    /// The indexes of the arguments from `first` on.
    fn arg_indexes_from(&self, first: usize) -> std::ops::Range<usize> {
        first..self.args.len()
    }

    fn new_list(&self, items: impl IntoIterator<Item = Value>) -> Result<Value> {
        self.runtime.new_list(ElementType::Any, items)
    }

    fn new_string_list(&self, items: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Result<Value> {
        self.runtime
            .new_list(ElementType::String, items.into_iter().map(Value::string))
    }
}

fn string(bytes: impl AsRef<[u8]>) -> Result<Value> {
    Ok(Value::string(bytes))
}

fn boolean(value: bool) -> Result<Value> {
    Ok(Value::Bool(value))
}

/// Replaces an error with `default`. Some sprig functions ignore errors this way, and have a `must` variant that fails
/// instead. An error from a resource limit is never ignored.
fn or_default(result: Result<Value>, default: Value) -> Result<Value> {
    match result {
        Err(EvalError::Invalid(_)) => Ok(default),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn function_names_are_unique() {
        let names = FUNCTIONS_BY_MODULE
            .iter()
            .copied()
            .flatten()
            .flat_map(|(names, ..)| names.split(' '));
        assert_eq!(names.count(), index_by_name(&FUNCTIONS_BY_MODULE).len());
    }
}
