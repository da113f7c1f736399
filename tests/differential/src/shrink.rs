//! Makes the example of a difference smaller for as long as it shows that difference.

use std::time::Duration;

use anyhow::Result;

use crate::Suite;
use crate::mutate::{places, remove};
use crate::report::Finding;
use crate::session::Step;

/// So many fields of one example are tried without.
const ATTEMPTS: usize = 16;
/// Shorter fields, in bytes of JSON, are not worth an attempt.
const SMALL: usize = 60;

impl Finding<'_> {
    /// Takes the steps as the example if they show the difference.
    async fn attempt(&mut self, suite: &Suite, steps: Vec<Step>) -> Result<bool> {
        let (answer, faults) = suite.play(self.kind, &steps, Duration::ZERO).await?;
        let same = faults
            .into_iter()
            .find(|fault| fault.signature == self.difference.signature);
        Ok(same
            .map(|same| (self.steps, self.answer, self.difference) = (steps, answer, same))
            .is_some())
    }

    /// Leaves out the requests that do not matter.
    pub(crate) async fn drop_steps(&mut self, suite: &Suite) -> Result<()> {
        if let [first, _, _, .., last] = self.steps.as_slice() {
            self.attempt(suite, vec![first.clone(), last.clone()]).await?;
        }
        for index in (0..self.steps.len() - 1).rev() {
            let mut steps = self.steps.clone();
            steps.remove(index);
            self.attempt(suite, steps).await?;
        }
        Ok(())
    }

    /// Leaves out fields that do not matter, the largest first, from all bodies at once.
    pub(crate) async fn drop_fields(&mut self, suite: &Suite) -> Result<()> {
        let mut needed = ["", "/metadata", "/spec"].map(String::from).to_vec();
        for _ in 0..ATTEMPTS {
            let sized = self.steps.iter().flat_map(|step| {
                let open = places(&step.body, None)
                    .into_iter()
                    .filter(|(pointer, _)| !needed.contains(pointer));
                open.filter_map(|(pointer, _)| {
                    Some((step.body.pointer(&pointer)?.to_string().len(), pointer))
                })
            });
            let Some((SMALL.., pointer)) = sized.max() else {
                break;
            };
            let mut steps = self.steps.clone();
            for step in &mut steps {
                remove(&mut step.body, &pointer);
            }
            if !self.attempt(suite, steps).await? {
                needed.push(pointer);
            }
        }
        Ok(())
    }
}
