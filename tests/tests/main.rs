//! Tests of the whole product, and checks of the repository. They share one binary, because each binary would compile
//! and link the same code again. Select a group by its module, as in `cargo test -p dwcp-tests tidy::`.
mod acceptance;
mod alerts;
mod appliance;
mod booted;
mod callers;
mod compat;
mod differential;
mod guests;
mod recipes;
mod storage;
mod tidy;
mod units;
mod wan;
