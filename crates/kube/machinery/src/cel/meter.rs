//! Limits for CEL evaluation. Two quantities are counted: the cost in Kubernetes' units (see `costs`), and the actual
//! work. The cost alone does not bound time and memory, for example when a list contains another list many times.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::CelError;
use super::value::Val;
use crate::schema::Pattern;

/// The work units of one evaluation step, which may allocate a value. Reading a value is 1 unit.
const WORK_PER_STEP: u64 = 8;
/// The limit for one evaluation.
const EXPRESSION_LIMIT: CostAndWork = CostAndWork::new(1_000_000);
/// The limit for all evaluations of one object.
const OBJECT_LIMIT: CostAndWork = CostAndWork::new(10_000_000);
/// The maximum length of a computed string, in bytes.
const MAX_STRING_BYTES: usize = 4 << 20;
/// The steps charged to an evaluation for compiling a pattern. The object's budget is also charged a step per 16 bytes
/// of compiled size.
const COMPILE_STEPS: usize = 5_000;
/// How many patterns are cached for one object.
const MAX_CACHED_PATTERNS: usize = 32;
/// The memory limit for a pattern that comes from an object, and so is untrusted.
const MAX_PATTERN_BYTES: usize = 1 << 20;
/// The remaining capacity of the process-wide pattern cache. Patterns that do not fit are compiled for each object.
static PATTERN_CACHE_BYTES: AtomicUsize = AtomicUsize::new(256 << 20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CostAndWork {
    cost: u64,
    work: u64,
}

impl CostAndWork {
    const ZERO: Self = Self::new(0);

    const fn new(cost: u64) -> Self {
        Self {
            cost,
            work: cost * WORK_PER_STEP,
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
type CompileResult = Result<Arc<Pattern>, String>;

/// An expression's literal patterns, each compiled on first use.
pub(super) type LiteralPatterns = BTreeMap<String, OnceLock<CachedPattern>>;

/// A pattern that holds cache capacity until it is dropped.
#[derive(Debug)]
pub(super) struct CachedPattern {
    pattern: Arc<Pattern>,
    capacity: &'static AtomicUsize,
}

impl CachedPattern {
    /// Reserves capacity for a pattern. Returns `None` if it does not fit.
    pub(super) fn try_reserve(capacity: &'static AtomicUsize, pattern: Arc<Pattern>) -> Option<Self> {
        let reserved = capacity.try_update(Relaxed, Relaxed, |remaining| {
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
    remaining: CostAndWork,
    patterns: BTreeMap<String, CompileResult>,
    /// For a CRD, the memory that its schemas' patterns use so far.
    pub(crate) pattern_bytes: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            remaining: OBJECT_LIMIT,
            patterns: BTreeMap::new(),
            pattern_bytes: 0,
        }
    }
}

impl Budget {
    /// Returns whether the budget is exhausted. This also happens as soon as one evaluation exceeds the per-expression
    /// limit.
    pub fn is_spent(&self) -> bool {
        self.remaining == CostAndWork::ZERO
    }

    /// Runs an evaluation and charges the budget at most the per-expression limit, so that later expressions can still
    /// run after one that is too expensive. If the evaluation ends as `Pending`, only its work is charged. Its cost is
    /// charged when it is run again.
    pub(super) fn with_expression_limit<T>(
        &mut self,
        evaluation: impl FnOnce(&mut Self) -> Result<T, CelError>,
    ) -> Result<T, CelError> {
        let before = self.remaining;
        let outcome = evaluation(self);
        if matches!(outcome, Err(CelError::TooExpensive)) {
            self.remaining = before
                .checked_sub(EXPRESSION_LIMIT.cost, EXPRESSION_LIMIT.work)
                .unwrap_or(CostAndWork::ZERO);
        } else if matches!(outcome, Err(CelError::Pending)) {
            self.remaining.cost = before.cost;
        }
        outcome
    }
}

/// The remaining budget of one evaluation.
pub(super) struct Meter<'b> {
    remaining: CostAndWork,
    budget: &'b mut Budget,
    literal_patterns: &'b LiteralPatterns,
}

impl<'b> Meter<'b> {
    pub(super) fn new(budget: &'b mut Budget, literal_patterns: &'b LiteralPatterns) -> Self {
        Self {
            remaining: EXPRESSION_LIMIT,
            budget,
            literal_patterns,
        }
    }

    pub(super) fn remaining_steps(&self) -> usize {
        (self.remaining.work.min(self.budget.remaining.work) / WORK_PER_STEP) as usize
    }

    /// Charges a cost in Kubernetes' units.
    pub(super) fn charge_cost(&mut self, cost: u64) -> Result<(), CelError> {
        self.deduct(cost, 0)
    }

    pub(super) fn charge_steps(&mut self, steps: usize) -> Result<(), CelError> {
        self.deduct(0, (steps as u64).saturating_mul(WORK_PER_STEP))
    }

    /// Charges the work of producing a value or an error. A bytes value is also charged for its length, because it is
    /// decoded from base64 on each access.
    pub(super) fn charge_result(&mut self, value: Option<&Val<'_>>) -> Result<(), CelError> {
        let decoded = if let Some(Val::Bytes(bytes)) = value {
            bytes.len() / 8
        } else {
            0
        };
        if value.is_none() && self.budget.is_spent() {
            Ok(())
        } else {
            self.deduct(0, 1 + decoded as u64)
        }
    }

    /// Charges for a deep comparison of a value.
    pub(super) fn charge_comparison(&mut self, value: &Val<'_>) -> Result<(), CelError> {
        self.deduct(0, value.traversal_size(self.remaining.work as usize) as u64)
    }

    fn deduct(&mut self, cost: u64, work: u64) -> Result<(), CelError> {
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
                self.remaining = CostAndWork::ZERO;
                self.budget.remaining = CostAndWork::ZERO;
                Err(if remaining.is_none() {
                    CelError::TooExpensive
                } else {
                    CelError::OutOfBudget
                })
            }
        }
    }

    /// Charges for traversing a value, and returns its traversal size.
    pub(super) fn charge_traversal(&mut self, value: &Val<'_>) -> Result<usize, CelError> {
        let size = value.traversal_size(self.remaining_steps());
        self.charge_steps(size)?;
        Ok(size)
    }

    /// Charges for a string of this size before it is allocated.
    pub(super) fn charge_string(&mut self, bytes: usize) -> Result<(), CelError> {
        self.check_length(bytes)?;
        self.charge_steps(bytes / 64)
    }

    /// Checks a string's length against the limit.
    pub(super) fn check_length(&self, bytes: usize) -> Result<(), CelError> {
        if bytes > MAX_STRING_BYTES {
            return Err(CelError::Evaluate(format!(
                "a string may not be longer than {MAX_STRING_BYTES} bytes"
            )));
        }
        Ok(())
    }

    pub(super) fn format_value(&mut self, value: &Val<'_>) -> Result<String, CelError> {
        self.charge_string(value.max_display_bytes())?;
        Ok(value.to_display_string())
    }

    /// Returns a compiled pattern, and charges for matching it against `text`.
    pub(super) fn compiled_pattern(&mut self, pattern: &str, text: &str) -> Result<Arc<Pattern>, CelError> {
        self.charge_steps((text.len() / 64 + 1).saturating_mul(pattern.len() / 4 + 1))?;
        if let Some(cached) = self.literal_patterns.get(pattern).and_then(OnceLock::get) {
            return Ok(cached.pattern.clone());
        }
        let compiled = match self.budget.patterns.get(pattern) {
            Some(cached) => cached.clone(),
            None => self.compile(pattern)?,
        };
        compiled.map_err(|problem| CelError::Evaluate(format!("bad pattern: {problem}")))
    }

    /// Compiles a pattern, charges for it and caches it. A literal pattern is cached with the expression if the
    /// process-wide cache has capacity. Any other pattern is cached only for the current object.
    fn compile(&mut self, text: &str) -> Result<CompileResult, CelError> {
        self.charge_steps(COMPILE_STEPS)?;
        let cache_slot = self.literal_patterns.get(text);
        let limit = cache_slot.map_or(MAX_PATTERN_BYTES, |_| Pattern::SIZE_LIMIT);
        let compiled = Pattern::with_size_limit(text, limit).map(Arc::new);
        let work = (compiled.as_deref().map_or(limit, Pattern::bytes) / 16) as u64 * WORK_PER_STEP;
        // Charge the compiled size to the object's budget only. One pattern can exceed the whole limit of an
        // evaluation, so this evaluation is credited the same amount first.
        self.remaining.work += work;
        self.deduct(0, work)?;
        if let (Some(slot), Ok(pattern)) = (cache_slot, &compiled)
            && let Some(cached) = CachedPattern::try_reserve(&PATTERN_CACHE_BYTES, pattern.clone())
        {
            slot.get_or_init(|| cached);
            return Ok(compiled);
        }
        if self.budget.patterns.len() >= MAX_CACHED_PATTERNS {
            self.budget.patterns.clear();
        }
        self.budget.patterns.insert(text.to_owned(), compiled.clone());
        Ok(compiled)
    }
}
