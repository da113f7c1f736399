//! Keeps one node pool's device objects and its EdgeX in step.
