//! Tests of the engine through its public API, in virtual time.
mod api;
mod share;
mod tunnel;
