//! What one template, and one rendering of it, may use. Going beyond a limit is an error that states it.
//!
//! The limits on depth keep parsing and rendering within 1 MiB of stack, also without optimization.

/// The text of a template.
pub const MAX_SOURCE_BYTES: usize = 256 << 10;

/// Blocks and parentheses inside each other, in the text. A chain of `else if` counts as one.
pub const MAX_NESTING: usize = 50;

/// Blocks, parentheses and `template` calls inside each other, while rendering.
pub const MAX_CALL_DEPTH: usize = 100;

/// Lists and dicts inside each other: in the data, and wherever a value is printed, compared, copied or merged. A dict
/// that contains itself ends here.
pub const MAX_VALUE_DEPTH: usize = 150;

/// The output, and any one string that a function makes.
pub const MAX_STRING_BYTES: usize = 4 << 20;

/// All strings, lists and dicts that a rendering makes, whether or not they are still in use. The data does not count.
pub const MAX_ALLOCATED_BYTES: usize = 64 << 20;

/// The work of a rendering. A step is an action, an argument, a loop iteration, an element visited, or 64 bytes read.
/// Regular expressions cost more, by their size.
pub const MAX_STEPS: usize = 1_000_000;

/// A regular expression as written.
pub const MAX_PATTERN_BYTES: usize = 8 << 10;

/// Groups, repetitions, alternatives and sequences inside each other, in a regular expression.
pub const MAX_PATTERN_NESTING: usize = 32;

/// A regular expression once compiled.
pub const MAX_REGEX_BYTES: usize = 1 << 20;

/// An error's message; a longer one is cut.
pub const MAX_MESSAGE_BYTES: usize = 1_024;
