//! Plans the pod network across regions: what each node sets up.
