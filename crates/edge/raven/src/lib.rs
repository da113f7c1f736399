//! The network agent on each node: tunnels between regions.
