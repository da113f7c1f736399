//! [`MemoryBudget`] limits the memory that one decoded body may take, in any format. The limit is needed because small
//! values take many times their wire size. Strings are charged only when they are copied, because the size of the body
//! already bounds all other strings.

use std::cell::Cell;

use serde_json::{Map, Value};

/// The approximate memory limit for a decoded body.
const MAX_BODY_BYTES: usize = 64 << 20;
/// The bytes charged for a map's first entry.
const FIRST_ENTRY_BYTES: usize = 640;
/// The bytes charged for a list's first item.
const FIRST_ITEM_BYTES: usize = 160;
/// The bytes charged for each further value in a list or map.
const FURTHER_VALUE_BYTES: usize = 64;

/// A decoded value exceeded its [`MemoryBudget`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("limit is 64 MiB for the values of a body")]
pub struct TooLarge;

/// The bytes that decoding may still allocate. The default is the limit for a request body.
#[derive(Debug, Clone)]
pub struct MemoryBudget {
    remaining_bytes: Cell<usize>,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self::new(MAX_BODY_BYTES)
    }
}

impl MemoryBudget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self {
            remaining_bytes: Cell::new(bytes),
        }
    }

    /// Returns the budget for a response that may echo a JSON request: the default plus the request's decoded size.
    pub fn for_response(request: &[u8]) -> Self {
        let unlimited = Self::new(usize::MAX);
        let request_bytes = unlimited
            .charge_json(request)
            .map_or(0, |()| usize::MAX - unlimited.remaining_bytes.get());
        Self::new(MAX_BODY_BYTES.saturating_add(request_bytes))
    }

    /// Returns whether the budget was exceeded.
    pub fn is_spent(&self) -> bool {
        self.remaining_bytes.get() == 0
    }

    #[inline]
    pub fn push(&self, items: &mut Vec<Value>, item: Value) -> Result<(), TooLarge> {
        self.charge_bytes(if items.is_empty() {
            FIRST_ITEM_BYTES
        } else {
            FURTHER_VALUE_BYTES
        })?;
        items.push(item);
        Ok(())
    }

    /// Inserts a map entry and returns the previous value.
    #[inline]
    pub fn insert(
        &self,
        map: &mut Map<String, Value>,
        key: String,
        value: Value,
    ) -> Result<Option<Value>, TooLarge> {
        self.charge_bytes(if map.is_empty() {
            FIRST_ENTRY_BYTES
        } else {
            FURTHER_VALUE_BYTES
        })?;
        Ok(map.insert(key, value))
    }

    /// Charges for a copy of a value.
    pub(crate) fn charge_copy(&self, value: &Value) -> Result<(), TooLarge> {
        match value {
            Value::Null | Value::Bool(_) | Value::Number(_) => Ok(()),
            Value::String(text) => self.charge_bytes(text.len()),
            Value::Array(items) => {
                self.charge_bytes(items.len() * FURTHER_VALUE_BYTES)?;
                items.iter().try_for_each(|item| self.charge_copy(item))
            }
            Value::Object(map) => {
                self.charge_bytes(
                    FIRST_ENTRY_BYTES
                        + map
                            .keys()
                            .map(|key| key.len() + FURTHER_VALUE_BYTES)
                            .sum::<usize>(),
                )?;
                map.values().try_for_each(|value| self.charge_copy(value))
            }
        }
    }

    /// Charges for decoding JSON, estimated from its brackets and commas.
    pub(crate) fn charge_json(&self, json: &[u8]) -> Result<(), TooLarge> {
        let (mut bytes, mut is_quoted) = (json.iter(), false);
        while let Some(&byte) = bytes.next() {
            match byte {
                b'\\' => {
                    bytes.next();
                }
                b'"' => is_quoted = !is_quoted,
                _ if is_quoted => {}
                b'{' if !bytes.as_slice().starts_with(b"}") => self.charge_bytes(FIRST_ENTRY_BYTES)?,
                b'[' => self.charge_bytes(FIRST_ITEM_BYTES)?,
                b',' => self.charge_bytes(FURTHER_VALUE_BYTES)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn charge_bytes(&self, bytes: usize) -> Result<(), TooLarge> {
        self.remaining_bytes
            .set(self.remaining_bytes.get().saturating_sub(bytes));
        if self.is_spent() { Err(TooLarge) } else { Ok(()) }
    }
}
