//! Stores JSON trees so that equal strings and equal subtrees exist once. The objects of one application in many
//! clusters differ in only a few values, so each needs only a fraction of the memory of its JSON text.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use serde_json::{Map, Value};

/// A JSON value: a type tag in the low bits, and above them an index into a [`Table`], or a boolean. Two values are
/// equal if their tokens are, as long as neither has been released.
pub(super) type Token = u32;

const TAG_BITS: u32 = 3;
const NULL: Token = 0;
const BOOL: Token = 1;
const ARRAY: Token = 2;
/// A JSON object, whose children alternate between field names and values.
const OBJECT: Token = 3;
const STRING: Token = 4;
/// Stored as its decimal text.
const NUMBER: Token = 5;

fn pack_token(tag: Token, payload: usize) -> Token {
    let shifted = Token::try_from(payload << TAG_BITS);
    shifted.expect("fewer than 2^29 distinct values fit in memory") | tag
}

fn unpack_token(token: Token) -> (Token, usize) {
    (token & ((1 << TAG_BITS) - 1), (token >> TAG_BITS) as usize)
}

/// Distinct values with reference counts.
struct Table<T: ?Sized> {
    indexes: HashMap<Arc<T>, usize, ahash::RandomState>,
    slots: Vec<(Option<Arc<T>>, usize)>,
    free_slots: Vec<usize>,
}

impl<T: ?Sized> Default for Table<T> {
    fn default() -> Self {
        Self {
            indexes: HashMap::default(),
            slots: Vec::new(),
            free_slots: Vec::new(),
        }
    }
}

impl<T: ?Sized + Eq + Hash> Table<T> {
    /// Adds a reference to a value. Returns its index, and whether it is new.
    fn acquire<'a>(&mut self, value: &'a T) -> (usize, bool)
    where
        &'a T: Into<Arc<T>>,
    {
        if let Some(&index) = self.indexes.get(value) {
            self.slots[index].1 += 1;
            return (index, false);
        }
        let index = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push((None, 0));
            self.slots.len() - 1
        });
        let value: Arc<T> = value.into();
        self.indexes.insert(Arc::clone(&value), index);
        self.slots[index] = (Some(value), 1);
        (index, true)
    }

    fn get(&self, index: usize) -> &T {
        self.slots[index].0.as_ref().expect("a token holds a reference")
    }

    /// Drops a reference, and returns the value if that was the last.
    fn release(&mut self, index: usize) -> Option<Arc<T>> {
        let (value, count) = &mut self.slots[index];
        *count -= 1;
        let value = value.take_if(|_| *count == 0)?;
        self.indexes.remove(&value);
        self.free_slots.push(index);
        Some(value)
    }
}

#[derive(Default)]
pub(super) struct Interner {
    strings: Table<str>,
    /// The child lists of arrays and objects. Each list holds one reference to each of its children.
    children: Table<[Token]>,
}

impl Interner {
    /// Returns a tree's token, which must be [released](Self::release), and the approximate size of its JSON in bytes.
    pub(super) fn encode(&mut self, tree: &Value) -> (Token, usize) {
        let mut stack = Vec::with_capacity(128);
        let bytes = self.push(tree, &mut stack);
        (stack[0], bytes)
    }

    fn push(&mut self, tree: &Value, stack: &mut Vec<Token>) -> usize {
        let (start, mut bytes) = (stack.len(), r#""":"","#.len());
        match tree {
            Value::Null => stack.push(NULL),
            Value::Bool(value) => stack.push(pack_token(BOOL, usize::from(*value))),
            Value::Number(number) => bytes += self.push_text(NUMBER, &number.to_string(), stack),
            Value::String(text) => bytes += self.push_text(STRING, text, stack),
            Value::Array(items) => {
                for item in items {
                    bytes += self.push(item, stack);
                }
                self.reduce(ARRAY, start, stack);
            }
            Value::Object(fields) => {
                for (name, value) in fields {
                    bytes += self.push_text(STRING, name, stack) + self.push(value, stack);
                }
                self.reduce(OBJECT, start, stack);
            }
        }
        bytes
    }

    fn push_text(&mut self, tag: Token, text: &str, stack: &mut Vec<Token>) -> usize {
        stack.push(pack_token(tag, self.strings.acquire(text).0));
        text.len()
    }

    /// Pops the tokens from index `start` on, and interns the array or object that has them as its children.
    fn reduce(&mut self, tag: Token, start: usize, stack: &mut Vec<Token>) {
        let (index, is_new) = self.children.acquire(&stack[start..]);
        if !is_new {
            stack[start..].iter().for_each(|it| self.release(*it));
        }
        stack.truncate(start);
        stack.push(pack_token(tag, index));
    }

    pub(super) fn decode(&self, token: Token) -> Value {
        match unpack_token(token) {
            (BOOL, value) => Value::Bool(value == 1),
            (STRING, index) => Value::from(self.strings.get(index)),
            (NUMBER, index) => Value::Number(
                self.strings
                    .get(index)
                    .parse()
                    .expect("encoded from a valid number"),
            ),
            (ARRAY, index) => self
                .children
                .get(index)
                .iter()
                .map(|it| self.decode(*it))
                .collect(),
            (OBJECT, index) => {
                let mut fields = Map::new();
                for [name, value] in self.children.get(index).as_chunks().0 {
                    fields.insert(
                        self.strings.get(unpack_token(*name).1).to_owned(),
                        self.decode(*value),
                    );
                }
                Value::Object(fields)
            }
            _ => Value::Null,
        }
    }

    /// Drops one reference to a tree, and frees the subtrees that are no longer referenced.
    pub(super) fn release(&mut self, token: Token) {
        match unpack_token(token) {
            (STRING | NUMBER, index) => drop(self.strings.release(index)),
            (ARRAY | OBJECT, index) => {
                if let Some(children) = self.children.release(index) {
                    children.iter().for_each(|it| self.release(*it));
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_value_is_stored_once_and_freed_with_its_last_tree() {
        let list = json!([1, "1", -1.5e300, true, false, null, "", [], {}]);
        let trees = [
            json!({"a": list, "own": "a"}),
            json!({"a": list, "b": [{"a": 1.0}, ["a", 1.0], list]}),
            json!({"a": list, "own": "a"}),
        ];
        let mut interner = Interner::default();
        for _ in 0..2 {
            let tokens = trees.each_ref().map(|tree| interner.encode(tree).0);
            assert!(tokens[0] != tokens[1] && tokens[0] == tokens[2]);
            assert_eq!(
                (interner.strings.slots.len(), interner.children.slots.len()),
                (7, 6)
            );
            for (tree, token) in trees.iter().zip(tokens) {
                assert_eq!(interner.decode(token), *tree);
                interner.release(token);
            }
            assert!(interner.strings.indexes.is_empty() && interner.children.indexes.is_empty());
        }
    }
}
