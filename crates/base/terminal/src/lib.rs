//! The conventions that all subcommands of `dwcp` share with rsync's command line in `dwcp-rsync`: errors and exit
//! codes, the standard streams, and the notation of sizes, times and priorities.
pub mod clock;
pub mod exit;
pub mod output;
pub mod priority;
pub mod units;
