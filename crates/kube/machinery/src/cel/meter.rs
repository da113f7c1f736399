//! Limits for CEL evaluation. It counts the cost in Kubernetes' units (see `costs`) and the actual work, which bounds
//! time and memory where the cost does not, as for lists that contain each other many times.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::CelError;
use super::value::Val;
use crate::schema::Pattern;

/// The work of one step, which may make a value. Only to look at one is 1.
const STEP: u64 = 8;
/// What one evaluation may take.
const PER_EXPRESSION: Allowance = Allowance::new(1_000_000);
/// What all evaluations for one object may take together.
const PER_OBJECT: Allowance = Allowance::new(10_000_000);
/// The longest text that an expression may make, in bytes.
const MAX_TEXT: usize = 4 << 20;
/// What compiling a pattern costs an evaluation, in steps. The object also pays a step for every 16 bytes that it takes.
const COMPILE_STEPS: usize = 5_000;
/// How many patterns are kept for one object.
const MAX_PATTERNS: usize = 32;
/// How much memory a pattern may take that comes from the data: whoever writes an object may choose it.
const MAX_PATTERN_BYTES: usize = 1 << 20;
/// How much more memory the expressions of this process may keep in patterns. Others are compiled for each object.
static PATTERN_CACHE_BYTES: AtomicUsize = AtomicUsize::new(256 << 20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Allowance {
    cost: u64,
    work: u64,
}

impl Allowance {
    const NONE: Self = Self::new(0);

    const fn new(cost: u64) -> Self {
        Self {
            cost,
            work: cost * STEP,
        }
    }

    fn checked_sub(self, cost: u64, work: u64) -> Option<Self> {
        Some(Self {
            cost: self.cost.checked_sub(cost)?,
            work: self.work.checked_sub(work)?,
        })
    }
}

/// A pattern, or what is wrong with it.
type Compiled = Result<Arc<Pattern>, String>;

/// The patterns that an expression itself states, each compiled when it is first asked for.
pub(super) type Patterns = BTreeMap<String, OnceLock<CachedPattern>>;

/// A pattern that takes up some of a room as long as it is kept.
#[derive(Debug)]
pub(super) struct CachedPattern {
    pattern: Arc<Pattern>,
    capacity: &'static AtomicUsize,
}

impl CachedPattern {
    /// `None` if it does not fit.
    pub(super) fn within(capacity: &'static AtomicUsize, pattern: Arc<Pattern>) -> Option<Self> {
        let taken = capacity.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(pattern.bytes()));
        taken.ok().map(|_| Self { pattern, capacity })
    }
}

impl Drop for CachedPattern {
    fn drop(&mut self) {
        self.capacity.fetch_add(self.pattern.bytes(), Relaxed);
    }
}

/// What the evaluations for one object may still cost together, and the patterns they have in common.
#[derive(Debug)]
pub struct Budget {
    left: Allowance,
    patterns: BTreeMap<String, Compiled>,
    /// Where the object is a definition: the memory that the patterns of its schemas have taken so far.
    pub(crate) pattern_bytes: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            left: PER_OBJECT,
            patterns: BTreeMap::new(),
            pattern_bytes: 0,
        }
    }
}

impl Budget {
    /// Whether nothing is left of it. An evaluation that takes too long takes all of it.
    pub fn is_spent(&self) -> bool {
        self.left == Allowance::NONE
    }

    /// Runs an evaluation that takes no more than its own share if it takes too long, so that others can follow it.
    /// One that has to wait will start anew and pay then; only its work counts each time.
    pub(super) fn isolated<T>(
        &mut self,
        evaluation: impl FnOnce(&mut Self) -> Result<T, CelError>,
    ) -> Result<T, CelError> {
        let before = self.left;
        let outcome = evaluation(self);
        if matches!(outcome, Err(CelError::TooExpensive)) {
            self.left = before
                .checked_sub(PER_EXPRESSION.cost, PER_EXPRESSION.work)
                .unwrap_or(Allowance::NONE);
        } else if matches!(outcome, Err(CelError::Pending)) {
            self.left.cost = before.cost;
        }
        outcome
    }
}

/// What one evaluation may still cost.
pub(super) struct Meter<'b> {
    left: Allowance,
    budget: &'b mut Budget,
    literals: &'b Patterns,
}

impl<'b> Meter<'b> {
    pub(super) fn new(budget: &'b mut Budget, literals: &'b Patterns) -> Self {
        Self {
            left: PER_EXPRESSION,
            budget,
            literals,
        }
    }

    pub(super) fn left(&self) -> usize {
        (self.left.work.min(self.budget.left.work) / STEP) as usize
    }

    /// Pays a price.
    pub(super) fn charge(&mut self, cost: u64) -> Result<(), CelError> {
        self.take(cost, 0)
    }

    pub(super) fn step(&mut self, steps: usize) -> Result<(), CelError> {
        self.take(0, (steps as u64).saturating_mul(STEP))
    }

    /// Counts that a value, or an error, was come by: bytes are decoded each time.
    pub(super) fn touch(&mut self, value: Option<&Val<'_>>) -> Result<(), CelError> {
        let decoded = if let Some(Val::Bytes(bytes)) = value {
            bytes.len() / 8
        } else {
            0
        };
        if value.is_none() && self.budget.is_spent() {
            Ok(())
        } else {
            self.take(0, 1 + decoded as u64)
        }
    }

    /// Counts that all of a value is compared.
    pub(super) fn charge_comparison(&mut self, value: &Val<'_>) -> Result<(), CelError> {
        self.take(0, value.weight(self.left.work as usize) as u64)
    }

    fn take(&mut self, cost: u64, work: u64) -> Result<(), CelError> {
        match (
            self.left.checked_sub(cost, work),
            self.budget.left.checked_sub(cost, work),
        ) {
            (Some(left), Some(total)) => {
                self.left = left;
                self.budget.left = total;
                Ok(())
            }
            (left, _) => {
                // nothing that follows makes up for this
                self.left = Allowance::NONE;
                self.budget.left = Allowance::NONE;
                Err(if left.is_none() {
                    CelError::TooExpensive
                } else {
                    CelError::OutOfBudget
                })
            }
        }
    }

    /// Charges for looking at all of a value, and tells its weight.
    pub(super) fn weigh(&mut self, value: &Val<'_>) -> Result<usize, CelError> {
        let weight = value.weight(self.left());
        self.step(weight)?;
        Ok(weight)
    }

    /// Charges for a text of so many bytes that is about to be made.
    pub(super) fn charge_string(&mut self, bytes: usize) -> Result<(), CelError> {
        self.check_length(bytes)?;
        self.step(bytes / 64)
    }

    /// Whether a text may be so many bytes long.
    pub(super) fn check_length(&self, bytes: usize) -> Result<(), CelError> {
        if bytes > MAX_TEXT {
            return Err(CelError::Evaluate(format!(
                "a text may not be longer than {MAX_TEXT} bytes"
            )));
        }
        Ok(())
    }

    pub(super) fn show(&mut self, value: &Val<'_>) -> Result<String, CelError> {
        self.charge_string(value.max_show_bytes())?;
        Ok(value.show())
    }

    /// A pattern that will be looked for in a text.
    pub(super) fn pattern(&mut self, pattern: &str, text: &str) -> Result<Arc<Pattern>, CelError> {
        self.step((text.len() / 64 + 1).saturating_mul(pattern.len() / 4 + 1))?;
        if let Some(cached) = self.literals.get(pattern).and_then(OnceLock::get) {
            return Ok(cached.pattern.clone());
        }
        let compiled = match self.budget.patterns.get(pattern) {
            Some(known) => known.clone(),
            None => self.compile(pattern)?,
        };
        compiled.map_err(|problem| CelError::Evaluate(format!("bad pattern: {problem}")))
    }

    /// Pays for a pattern and keeps it: with the expression that states it, else for this object.
    fn compile(&mut self, text: &str) -> Result<Compiled, CelError> {
        self.step(COMPILE_STEPS)?;
        let literals = self.literals.get(text);
        let limit = literals.map_or(MAX_PATTERN_BYTES, |_| Pattern::SIZE_LIMIT);
        let compiled = Pattern::with_size_limit(text, limit).map(Arc::new);
        let work = (compiled.as_deref().map_or(limit, Pattern::bytes) / 16) as u64 * STEP;
        // Not at this evaluation's expense: a single pattern can be more than all it has.
        self.left.work += work;
        self.take(0, work)?;
        if let (Some(place), Ok(pattern)) = (literals, &compiled)
            && let Some(cached) = CachedPattern::within(&PATTERN_CACHE_BYTES, pattern.clone())
        {
            place.get_or_init(|| cached);
            return Ok(compiled);
        }
        if self.budget.patterns.len() >= MAX_PATTERNS {
            self.budget.patterns.clear();
        }
        self.budget.patterns.insert(text.to_owned(), compiled.clone());
        Ok(compiled)
    }
}
