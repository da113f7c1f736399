//! The kinds of OpenYurt's API groups, their CRDs, and well-known labels and annotations.
