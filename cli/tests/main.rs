//! Tests of the `dwcp` command as a process.
mod admin;
mod certificates;
mod compress;
mod config_warnings;
mod doctor;
mod exit_codes;
mod ml;
mod paths;
mod progress;
mod releases;
mod rendering;
mod rollback;
mod streaming;
mod supervising;
mod support;
mod tuning;
