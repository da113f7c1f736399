//! Limits for CEL evaluation. It counts the cost in Kubernetes' units (see `costs`) and the actual work, which bounds
//! time and memory where the cost does not, as for lists that contain each other many times.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::CelError;
use super::value::Val;
use crate::schema::Pattern;

/// The work units of one evaluation step, which may allocate a value. Reading a value is 1 unit.
const STEP: u64 = 8;
/// The limit for one evaluation.
const PER_EXPRESSION: Allowance = Allowance::new(1_000_000);
/// The limit for all evaluations of one object.
const PER_OBJECT: Allowance = Allowance::new(10_000_000);
/// The maximum length of a computed string, in bytes.
const MAX_TEXT: usize = 4 << 20;
/// The steps charged to an evaluation for compiling a pattern. The object's budget is also charged a step per 16 bytes
/// of compiled size.
const COMPILE_STEPS: usize = 5_000;
/// How many patterns are cached for one object.
const MAX_PATTERNS: usize = 32;
/// The memory limit for a pattern that comes from an object, and so is untrusted.
const MAX_PATTERN_BYTES: usize = 1 << 20;
/// The remaining capacity of the process-wide pattern cache. Patterns that do not fit are compiled for each object.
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

/// A compiled pattern, or its compile error.
type Compiled = Result<Arc<Pattern>, String>;

/// An expression's literal patterns, each compiled on first use.
pub(super) type Patterns = BTreeMap<String, OnceLock<CachedPattern>>;

/// A pattern that holds cache capacity until it is dropped.
#[derive(Debug)]
pub(super) struct CachedPattern {
    pattern: Arc<Pattern>,
    capacity: &'static AtomicUsize,
}

impl CachedPattern {
    /// Reserves capacity for a pattern. Returns `None` if it does not fit.
    pub(super) fn within(capacity: &'static AtomicUsize, pattern: Arc<Pattern>) -> Option<Self> {
        let reserved = capacity.fetch_update(Relaxed, Relaxed, |remaining| {
            remaining.checked_sub(pattern.bytes())
        });
        reserved.ok().map(|_| Self { pattern, capacity })
    }
}

impl Drop for CachedPattern {
    fn drop(&mut self) {
        self.capacity.fetch_add(self.pattern.bytes(), Relaxed);
    }
}

/// The remaining cost budget and the pattern cache that all evaluations of one object share.
#[derive(Debug)]
pub struct Budget {
    remaining: Allowance,
    patterns: BTreeMap<String, Compiled>,
    /// For a CRD, the memory that its schemas' patterns use so far.
    pub(crate) pattern_bytes: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            remaining: PER_OBJECT,
            patterns: BTreeMap::new(),
            pattern_bytes: 0,
        }
    }
}

impl Budget {
    /// Returns whether the budget is exhausted. An evaluation that exceeds its own limit exhausts it.
    pub fn is_spent(&self) -> bool {
        self.remaining == Allowance::NONE
    }

    /// Runs an evaluation that is charged at most the per-expression limit, so that later ones can still run. A pending
    /// evaluation is charged only its work; its cost is charged when it restarts.
    pub(super) fn isolated<T>(
        &mut self,
        evaluation: impl FnOnce(&mut Self) -> Result<T, CelError>,
    ) -> Result<T, CelError> {
        let before = self.remaining;
        let outcome = evaluation(self);
        if matches!(outcome, Err(CelError::TooExpensive)) {
            self.remaining = before
                .checked_sub(PER_EXPRESSION.cost, PER_EXPRESSION.work)
                .unwrap_or(Allowance::NONE);
        } else if matches!(outcome, Err(CelError::Pending)) {
            self.remaining.cost = before.cost;
        }
        outcome
    }
}

/// The remaining budget of one evaluation.
pub(super) struct Meter<'b> {
    remaining: Allowance,
    budget: &'b mut Budget,
    literals: &'b Patterns,
}

impl<'b> Meter<'b> {
    pub(super) fn new(budget: &'b mut Budget, literals: &'b Patterns) -> Self {
        Self {
            remaining: PER_EXPRESSION,
            budget,
            literals,
        }
    }

    pub(super) fn remaining_steps(&self) -> usize {
        (self.remaining.work.min(self.budget.remaining.work) / STEP) as usize
    }

    /// Charges a cost in Kubernetes' units.
    pub(super) fn charge(&mut self, cost: u64) -> Result<(), CelError> {
        self.take(cost, 0)
    }

    pub(super) fn step(&mut self, steps: usize) -> Result<(), CelError> {
        self.take(0, (steps as u64).saturating_mul(STEP))
    }

    /// Charges the work of producing a value or error. Bytes are decoded on each access.
    pub(super) fn charge_result(&mut self, value: Option<&Val<'_>>) -> Result<(), CelError> {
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

    /// Charges for a deep comparison of a value.
    pub(super) fn charge_comparison(&mut self, value: &Val<'_>) -> Result<(), CelError> {
        self.take(0, value.weight(self.remaining.work as usize) as u64)
    }

    fn take(&mut self, cost: u64, work: u64) -> Result<(), CelError> {
        match (
            self.remaining.checked_sub(cost, work),
            self.budget.remaining.checked_sub(cost, work),
        ) {
            (Some(remaining), Some(total)) => {
                self.remaining = remaining;
                self.budget.remaining = total;
                Ok(())
            }
            (remaining, _) => {
                // Exhaust the budget, so that short-circuiting cannot suppress this error.
                self.remaining = Allowance::NONE;
                self.budget.remaining = Allowance::NONE;
                Err(if remaining.is_none() {
                    CelError::TooExpensive
                } else {
                    CelError::OutOfBudget
                })
            }
        }
    }

    /// Charges for traversing a value, and returns its weight.
    pub(super) fn weigh(&mut self, value: &Val<'_>) -> Result<usize, CelError> {
        let weight = value.weight(self.remaining_steps());
        self.step(weight)?;
        Ok(weight)
    }

    /// Charges for a string of this size before it is allocated.
    pub(super) fn charge_string(&mut self, bytes: usize) -> Result<(), CelError> {
        self.check_length(bytes)?;
        self.step(bytes / 64)
    }

    /// Checks a string's length against the limit.
    pub(super) fn check_length(&self, bytes: usize) -> Result<(), CelError> {
        if bytes > MAX_TEXT {
            return Err(CelError::Evaluate(format!(
                "a string may not be longer than {MAX_TEXT} bytes"
            )));
        }
        Ok(())
    }

    pub(super) fn show(&mut self, value: &Val<'_>) -> Result<String, CelError> {
        self.charge_string(value.max_show_bytes())?;
        Ok(value.show())
    }

    /// Returns a compiled pattern, and charges for matching it against `text`.
    pub(super) fn pattern(&mut self, pattern: &str, text: &str) -> Result<Arc<Pattern>, CelError> {
        self.step((text.len() / 64 + 1).saturating_mul(pattern.len() / 4 + 1))?;
        if let Some(cached) = self.literals.get(pattern).and_then(OnceLock::get) {
            return Ok(cached.pattern.clone());
        }
        let compiled = match self.budget.patterns.get(pattern) {
            Some(cached) => cached.clone(),
            None => self.compile(pattern)?,
        };
        compiled.map_err(|problem| CelError::Evaluate(format!("bad pattern: {problem}")))
    }

    /// Compiles a pattern, charges for it and caches it: with the expression if it is a literal, otherwise for this
    /// object.
    fn compile(&mut self, text: &str) -> Result<Compiled, CelError> {
        self.step(COMPILE_STEPS)?;
        let literals = self.literals.get(text);
        let limit = literals.map_or(MAX_PATTERN_BYTES, |_| Pattern::SIZE_LIMIT);
        let compiled = Pattern::with_size_limit(text, limit).map(Arc::new);
        let work = (compiled.as_deref().map_or(limit, Pattern::bytes) / 16) as u64 * STEP;
        // Exempt this evaluation from the charge, because one pattern can exceed its whole limit.
        self.remaining.work += work;
        self.take(0, work)?;
        if let (Some(slot), Ok(pattern)) = (literals, &compiled)
            && let Some(cached) = CachedPattern::within(&PATTERN_CACHE_BYTES, pattern.clone())
        {
            slot.get_or_init(|| cached);
            return Ok(compiled);
        }
        if self.budget.patterns.len() >= MAX_PATTERNS {
            self.budget.patterns.clear();
        }
        self.budget.patterns.insert(text.to_owned(), compiled.clone());
        Ok(compiled)
    }
}
