//! `dwcp-train`: trains the models that the daemons run.

fn main() {}
