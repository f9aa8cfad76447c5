//! The forwarding protocol: which piece of an order a node requests from which partner. Sans-io.
