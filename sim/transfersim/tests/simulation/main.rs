//! Seeded runs of the transfer simulator, and of the engine and the decoders on arbitrary input.
mod decoders;
mod engine_input;
mod fuzz_targets;
mod paths;
mod transfers;
