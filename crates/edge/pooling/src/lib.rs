//! The plans of the node pool controllers, and the defaults and validation of their kinds.
