//! Functions on values of any type: defaults, reflection, deep comparison and copying.

use std::rc::Rc;

use super::{Call, FunctionSpec, boolean, string};
use crate::runtime::{Result, Runtime};
use crate::value::Value;

/// Each entry is the space-separated names, the signature and the implementation. A signature has one letter per
/// parameter: `a` any, `b` bool, `s` string. A final `*` makes the last parameter variadic.
pub(super) const FUNCTIONS: &[FunctionSpec] = &[
    ("default", "aa*", |call| {
        Ok(call
            .args
            .get(1)
            .filter(|given| given.is_truthy())
            .unwrap_or(&call.args[0])
            .clone())
    }),
    ("empty", "a", |call| boolean(!call.args[0].is_truthy())),
    ("coalesce", "a*", |call| {
        Ok(call
            .args
            .iter()
            .find(|value| value.is_truthy())
            .cloned()
            .unwrap_or(Value::Nil))
    }),
    ("all", "a*", |call| {
        boolean(call.args.iter().all(Value::is_truthy))
    }),
    ("any", "a*", |call| {
        boolean(call.args.iter().any(Value::is_truthy))
    }),
    ("ternary", "aab", |call| {
        Ok(call.args[usize::from(!call.args[2].is_truthy())].clone())
    }),
    ("fail", "s", |call| Err(call.text_arg(0).into())),
    ("typeOf", "a", |call| string(call.args[0].type_name())),
    ("typeIs", "sa", |call| {
        boolean(first_argument_equals(call, call.args[1].type_name()))
    }),
    ("typeIsLike", "sa", |call| {
        let name = call.args[1].type_name();
        boolean(
            first_argument_equals(call, name) || first_argument_equals(call, name.trim_start_matches('*')),
        )
    }),
    ("kindOf", "a", |call| string(reflect_kind(&call.args[0]))),
    ("kindIs", "sa", |call| {
        boolean(first_argument_equals(call, reflect_kind(&call.args[1])))
    }),
    ("deepEqual", "aa", |call| {
        boolean(deep_equal(call.runtime, &call.args[0], &call.args[1], 0)?)
    }),
    ("deepCopy mustDeepCopy", "a", |call| match &call.args[0] {
        Value::Nil => Err("cannot copy a missing value or null".into()),
        value => deep_copy(call.runtime, value, 0),
    }),
    ("env expandenv", "a*", |_| {
        Err("disabled: templates cannot read the environment".into())
    }),
    ("getHostByName", "a*", |_| {
        Err("disabled: templates cannot query DNS".into())
    }),
];

fn first_argument_equals(call: &Call<'_>, name: &str) -> bool {
    **call.bytes_arg(0) == *name.as_bytes()
}

fn reflect_kind(value: &Value) -> &'static str {
    match value {
        Value::Missing | Value::Nil => "invalid",
        Value::List(_) => "slice",
        Value::Dict(_) => "map",
        Value::Time(_) => "struct",
        Value::Version(_) => "ptr",
        _ => value.type_name(),
    }
}

/// Go's `reflect.DeepEqual`: values of different types differ, so the `int` 1 is not the `int64` 1.
pub(super) fn deep_equal(runtime: &Runtime<'_>, a: &Value, b: &Value, depth: usize) -> Result<bool> {
    runtime.charge_visit(a, depth)?;
    match (a, b) {
        _ if a.type_name() != b.type_name() => Ok(false),
        (Value::List(a), Value::List(b)) if Rc::ptr_eq(a, b) => Ok(true),
        (Value::Dict(a), Value::Dict(b)) if Rc::ptr_eq(a, b) => Ok(true),
        (Value::List(a), Value::List(b)) => {
            let mut is_equal = (a.is_nil, a.items.len()) == (b.is_nil, b.items.len());
            let mut pairs = a.items.iter().zip(&b.items);
            while is_equal && let Some((a, b)) = pairs.next() {
                is_equal = deep_equal(runtime, a, b, depth + 1)?;
            }
            Ok(is_equal)
        }
        (Value::Dict(a), Value::Dict(b)) => {
            let mut is_equal = (a.is_nil, a.len()) == (b.is_nil, b.len());
            let (a, b) = (a.entries.borrow(), b.entries.borrow());
            let mut pairs = a.iter().zip(b.iter());
            while is_equal && let Some(((a_key, a), (b_key, b))) = pairs.next() {
                runtime.charge_scan(a_key.len())?;
                is_equal = a_key == b_key && deep_equal(runtime, a, b, depth + 1)?;
            }
            Ok(is_equal)
        }
        (Value::Bool(a), Value::Bool(b)) => Ok(a == b),
        (Value::Float(a), Value::Float(b)) => Ok(a == b),
        (Value::String(a), Value::String(b)) => Ok(a == b),
        (Value::Time(a), Value::Time(b)) => Ok(a == b),
        (Value::Version(a), Value::Version(b)) => Ok(a.original == b.original),
        _ => Ok(a.as_integer() == b.as_integer()),
    }
}

fn deep_copy(runtime: &Runtime<'_>, value: &Value, depth: usize) -> Result<Value> {
    runtime.charge_visit(value, depth)?;
    match value {
        Value::List(list) if !list.is_nil => runtime.try_new_list(
            list.element_type,
            list.items.iter().map(|item| deep_copy(runtime, item, depth + 1)),
        ),
        Value::Dict(dict) if !dict.is_nil => {
            let copy = runtime.empty_dict(dict.element_type)?;
            for (key, item) in dict.entries.borrow().iter() {
                runtime.insert(&copy, Rc::clone(key), deep_copy(runtime, item, depth + 1)?)?;
            }
            Ok(Value::Dict(copy))
        }
        _ => Ok(value.clone()),
    }
}
