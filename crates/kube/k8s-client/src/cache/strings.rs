//! Encodes JSON trees as tokens that refer to shared strings. The objects of one application in many clusters differ in
//! only a few strings, so each needs only a fraction of the memory of its JSON text.

use std::collections::HashMap;
use std::sync::Arc;

use serde_json::{Map, Value};

/// A type tag in the low bits, and above them a string's index, a length or a boolean.
pub(super) type Token = u32;

const TAG_BITS: u32 = 3;
const NULL: Token = 0;
const BOOL: Token = 1;
/// Followed by its items.
const ARRAY: Token = 2;
/// Followed by a string and a value for each field.
const OBJECT: Token = 3;
const STRING: Token = 4;
/// The payload is the index of the number's decimal text.
const NUMBER: Token = 5;

fn pack_token(tag: Token, payload: usize) -> Token {
    let shifted = Token::try_from(payload << TAG_BITS);
    shifted.expect("fewer than 2^29 strings or items fit in memory") | tag
}

fn unpack_token(token: Token) -> (Token, usize) {
    (token & ((1 << TAG_BITS) - 1), (token >> TAG_BITS) as usize)
}

/// A table of reference-counted strings. Two encoded trees are equal if their tokens are equal, as long as neither has
/// been released.
#[derive(Default)]
pub(super) struct StringInterner {
    indexes: HashMap<Arc<str>, usize, ahash::RandomState>,
    /// Each string, with the number of tokens that refer to it.
    slots: Vec<(Arc<str>, usize)>,
    free_slots: Vec<usize>,
}

impl StringInterner {
    /// Appends a tree's tokens, and returns the approximate size of its JSON in bytes.
    pub(super) fn encode(&mut self, tree: &Value, tokens: &mut Vec<Token>) -> usize {
        let bytes = match tree {
            Value::Null => {
                tokens.push(NULL);
                0
            }
            Value::Bool(value) => {
                tokens.push(pack_token(BOOL, usize::from(*value)));
                0
            }
            Value::Number(number) => self.intern(NUMBER, &number.to_string(), tokens),
            Value::String(text) => self.intern(STRING, text, tokens),
            Value::Array(items) => {
                tokens.push(pack_token(ARRAY, items.len()));
                items.iter().map(|it| self.encode(it, tokens)).sum()
            }
            Value::Object(fields) => {
                tokens.push(pack_token(OBJECT, fields.len()));
                let field = |(name, value): (&String, &Value)| {
                    self.intern(STRING, name, tokens) + self.encode(value, tokens)
                };
                fields.iter().map(field).sum()
            }
        };
        bytes + r#""":"","#.len()
    }

    fn intern(&mut self, tag: Token, text: &str, tokens: &mut Vec<Token>) -> usize {
        let index = self.indexes.get(text).copied().unwrap_or_else(|| {
            let index = self.free_slots.pop().unwrap_or_else(|| {
                self.slots.push(Default::default());
                self.slots.len() - 1
            });
            self.slots[index].0 = text.into();
            self.indexes.insert(Arc::clone(&self.slots[index].0), index);
            index
        });
        self.slots[index].1 += 1;
        tokens.push(pack_token(tag, index));
        text.len()
    }

    /// Consumes the tokens of one tree.
    pub(super) fn decode(&self, tokens: &mut std::slice::Iter<'_, Token>) -> Value {
        match unpack_token(*tokens.next().expect("the tokens encode a complete tree")) {
            (BOOL, value) => Value::Bool(value == 1),
            (STRING, index) => Value::from(&*self.slots[index].0),
            (NUMBER, index) => {
                Value::Number(self.slots[index].0.parse().expect("encoded from a valid number"))
            }
            (ARRAY, length) => (0..length).map(|_| self.decode(tokens)).collect(),
            (OBJECT, length) => {
                let mut fields = Map::new();
                for _ in 0..length {
                    let (_, name) = unpack_token(*tokens.next().expect("a field has a name"));
                    fields.insert(String::from(&*self.slots[name].0), self.decode(tokens));
                }
                Value::Object(fields)
            }
            _ => Value::Null,
        }
    }

    /// Frees the strings that only these tokens refer to.
    pub(super) fn release(&mut self, tokens: &[Token]) {
        for (tag, index) in tokens.iter().copied().map(unpack_token) {
            if tag == STRING || tag == NUMBER {
                let (text, count) = &mut self.slots[index];
                *count -= 1;
                if *count == 0 {
                    self.indexes.remove(&std::mem::take(text));
                    self.free_slots.push(index);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_string_is_stored_once_and_freed_with_its_last_tree() {
        let trees = [
            json!({"a": [1, "1", -1.5e300, true, false, null, "", [], {}], "own": "a"}),
            json!({"a": "1", "b": {"a": 1.0}}),
        ];
        let mut strings = StringInterner::default();
        for _ in 0..2 {
            let encoded = trees.each_ref().map(|tree| {
                let mut tokens = Vec::new();
                strings.encode(tree, &mut tokens);
                tokens
            });
            assert_eq!(strings.slots.len(), 7);
            for (tree, tokens) in trees.iter().zip(&encoded) {
                assert_eq!(strings.decode(&mut tokens.iter()), *tree);
                strings.release(tokens);
            }
            assert!(strings.indexes.is_empty());
        }
    }
}
