//! The edge proxy's durable copy of the objects that it read from the cloud.
