//! The state of one rendering: it counts steps and memory against the limits, and owns every list and dict.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use serde_json::Value as Json;

use crate::functions::RegexCache;
use crate::limits::{MAX_ALLOCATED_BYTES, MAX_STEPS, MAX_VALUE_DEPTH};
use crate::text::check_string_length;
use crate::value::{Dict, ElementType, List, Str, Value};
use crate::{Host, Inputs};

#[derive(Debug)]
pub(crate) enum EvalError {
    /// An error that Go also reports. Some functions ignore it and return a default.
    Invalid(String),
    /// A limit is reached, which always ends the rendering.
    Limit(String),
}

impl<T: Into<String>> From<T> for EvalError {
    fn from(message: T) -> Self {
        Self::Invalid(message.into())
    }
}

pub(crate) type Result<T> = std::result::Result<T, EvalError>;

/// Estimates of the memory that containers take besides their contents.
const LIST_BYTES: usize = 96;
pub(crate) const DICT_BYTES: usize = 640;
pub(crate) const ENTRY_BYTES: usize = 96;
const STRING_BYTES: usize = 32;

const BYTES_PER_STEP: usize = 64;

pub(crate) struct Runtime<'a> {
    host: Option<Host>,
    pub(crate) inputs: Inputs<'a>,
    pub(crate) regexes: RegexCache,
    steps_left: Cell<usize>,
    bytes_left: Cell<usize>,
    lists: RefCell<Vec<Rc<List>>>,
    dicts: RefCell<Vec<Rc<Dict>>>,
}

/// Frees containers one at a time. With reference counting alone, a long chain would overflow the stack and a
/// cycle would leak.
impl Drop for Runtime<'_> {
    fn drop(&mut self) {
        for dict in self.dicts.get_mut() {
            dict.entries.borrow_mut().clear();
        }
        // Drop the newest list first. A list can only contain older lists, so dropping one never recurses into
        // another.
        while self.lists.get_mut().pop().is_some() {}
    }
}

impl<'a> Runtime<'a> {
    /// Creates a runtime and converts the data, which counts only against the depth limit.
    pub(crate) fn new(data: &Json, inputs: Inputs<'a>, host: Option<Host>) -> Result<(Self, Value)> {
        let runtime = Self {
            host,
            inputs,
            regexes: RegexCache::default(),
            steps_left: Cell::new(usize::MAX),
            bytes_left: Cell::new(usize::MAX),
            lists: RefCell::default(),
            dicts: RefCell::default(),
        };
        let data = match host {
            Some(_) => runtime.convert_json(data, |_| None, 0)?,
            None => runtime.convert_json(data, |number| number.as_i64().map(Value::Int64), 0)?,
        };
        runtime.steps_left.set(MAX_STEPS);
        runtime.bytes_left.set(MAX_ALLOCATED_BYTES);
        Ok((runtime, data))
    }

    /// Charges `count` steps against the execution limit, [`MAX_STEPS`].
    pub(crate) fn charge_steps(&self, count: usize) -> Result<()> {
        let remaining = self.steps_left.get().checked_sub(count);
        let remaining = remaining.ok_or_else(|| {
            EvalError::Limit(format!(
                "rendering takes more than the limit of {MAX_STEPS} steps"
            ))
        })?;
        self.steps_left.set(remaining);
        Ok(())
    }

    /// Charges one step, and more for reading or writing that many bytes.
    pub(crate) fn charge_scan(&self, bytes: usize) -> Result<()> {
        self.charge_steps(1 + bytes / BYTES_PER_STEP)
    }

    /// Checks `depth` against the nesting limit, then charges the steps for scanning `value`.
    pub(crate) fn charge_visit(&self, value: &Value, depth: usize) -> Result<()> {
        check_depth(depth)?;
        self.charge_scan(value.text_length())
    }

    /// Charges an allocation against the memory limit, [`MAX_ALLOCATED_BYTES`].
    pub(crate) fn charge_memory(&self, bytes: usize) -> Result<()> {
        let remaining = self.bytes_left.get().checked_sub(bytes).ok_or_else(|| {
            EvalError::Limit(format!(
                "rendering allocates more than the limit of {MAX_ALLOCATED_BYTES} bytes"
            ))
        })?;
        self.bytes_left.set(remaining);
        Ok(())
    }

    /// Charges the memory of a value that a function has just made. Containers are charged as they are built.
    pub(crate) fn charge_new_value(&self, value: &Value) -> Result<()> {
        match value {
            Value::String(text) if Rc::strong_count(text) == 1 => {
                check_string_length(text.len())?;
                self.charge_memory(STRING_BYTES + text.len())
            }
            Value::Time(_) | Value::Version(_) => self.charge_memory(LIST_BYTES + 2 * value.text_length()),
            _ => Ok(()),
        }
    }

    /// Charges a value that goes into a container.
    fn charge_element(&self, value: &Value, slot_bytes: usize) -> Result<()> {
        match value {
            Value::String(text) if Rc::strong_count(text) == 1 => {
                self.charge_memory(slot_bytes + STRING_BYTES + text.len())
            }
            _ => self.charge_memory(slot_bytes),
        }
    }

    pub(crate) fn new_list(
        &self,
        element_type: ElementType,
        items: impl IntoIterator<Item = Value>,
    ) -> Result<Value> {
        self.try_new_list(element_type, items.into_iter().map(Ok))
    }

    /// Builds a list item by item, so that an endless iterator ends at the memory limit.
    pub(crate) fn try_new_list(
        &self,
        element_type: ElementType,
        items: impl Iterator<Item = Result<Value>>,
    ) -> Result<Value> {
        let mut stored = Vec::new();
        for item in items {
            let item = item?;
            self.charge_element(&item, size_of::<Value>())?;
            stored.push(item);
        }
        stored.shrink_to_fit();
        self.register_list(List {
            element_type,
            is_nil: false,
            items: stored,
        })
    }

    pub(crate) fn nil_list(&self, element_type: ElementType) -> Result<Value> {
        self.register_list(List {
            element_type,
            is_nil: true,
            items: Vec::new(),
        })
    }

    fn register_list(&self, list: List) -> Result<Value> {
        self.charge_memory(LIST_BYTES)?;
        let list = Rc::new(list);
        self.lists.borrow_mut().push(Rc::clone(&list));
        Ok(Value::List(list))
    }

    pub(crate) fn new_dict(
        &self,
        element_type: ElementType,
        entries: impl IntoIterator<Item = (Str, Value)>,
    ) -> Result<Value> {
        let dict = self.empty_dict(element_type)?;
        for (key, value) in entries {
            self.insert(&dict, key, value)?;
        }
        Ok(Value::Dict(dict))
    }

    pub(crate) fn empty_dict(&self, element_type: ElementType) -> Result<Rc<Dict>> {
        self.charge_memory(DICT_BYTES)?;
        let dict = Rc::new(Dict {
            element_type,
            is_nil: false,
            entries: RefCell::default(),
        });
        self.dicts.borrow_mut().push(Rc::clone(&dict));
        Ok(dict)
    }

    pub(crate) fn nil_dict(&self) -> Result<Value> {
        self.charge_memory(LIST_BYTES)?;
        Ok(Value::Dict(Rc::new(Dict {
            element_type: ElementType::Any,
            is_nil: true,
            entries: RefCell::default(),
        })))
    }

    pub(crate) fn insert(&self, dict: &Dict, key: Str, value: Value) -> Result<()> {
        if dict.is_nil {
            return Err("cannot write to a missing dict".into());
        }
        self.charge_scan(key.len())?;
        let key_bytes = if Rc::strong_count(&key) == 1 { key.len() } else { 0 };
        self.charge_element(&value, ENTRY_BYTES + key_bytes)?;
        dict.entries.borrow_mut().insert(key, value);
        Ok(())
    }

    /// A snapshot of the entries in key order, for a walk during which the dict may change.
    pub(crate) fn snapshot_entries(&self, dict: &Dict) -> Result<Vec<(Str, Value)>> {
        self.charge_steps(dict.len())?;
        let entries = dict.entries.borrow();
        Ok(entries
            .iter()
            .map(|(key, value)| (Rc::clone(key), value.clone()))
            .collect())
    }

    /// Converts JSON. A number that `to_integer` does not accept is a `float64`.
    pub(crate) fn convert_json(
        &self,
        json: &Json,
        to_integer: fn(&serde_json::Number) -> Option<Value>,
        depth: usize,
    ) -> Result<Value> {
        check_depth(depth)?;
        match json {
            Json::Null => Ok(Value::Nil),
            Json::Bool(value) => Ok(Value::Bool(*value)),
            Json::Number(number) => {
                Ok(to_integer(number).unwrap_or(Value::Float(number.as_f64().unwrap_or_default())))
            }
            Json::String(text) => Ok(Value::string(text)),
            Json::Array(items) => self.try_new_list(
                ElementType::Any,
                items
                    .iter()
                    .map(|item| self.convert_json(item, to_integer, depth + 1)),
            ),
            Json::Object(entries) => {
                let dict = self.empty_dict(ElementType::Any)?;
                let has_string_maps = self.host.is_some_and(|it| (it.has_string_maps)(json));
                for (key, value) in entries {
                    let value = match self.convert_json(value, to_integer, depth + 1)? {
                        Value::Dict(it) if has_string_maps => {
                            self.new_dict(ElementType::String, self.snapshot_entries(&it)?)?
                        }
                        other => other,
                    };
                    self.insert(&dict, key.as_bytes().into(), value)?;
                }
                Ok(Value::Dict(dict))
            }
        }
    }

    /// A random number below `bound`, which is not 0.
    pub(crate) fn random_below(&self, bound: u64) -> Result<u64> {
        self.charge_steps(1)?;
        let mut bytes = [0; 16];
        (self.inputs.random)(&mut bytes);
        Ok((u128::from_le_bytes(bytes) % u128::from(bound)) as u64)
    }
}

fn check_depth(depth: usize) -> Result<()> {
    if depth > MAX_VALUE_DEPTH {
        let message =
            format!("a value contains itself or is nested deeper than the limit of {MAX_VALUE_DEPTH}");
        return Err(EvalError::Limit(message));
    }
    Ok(())
}
