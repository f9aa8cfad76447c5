//! rsync's command line and output formats (rsync(1)), for `dwcp sync` and the commands that share its options.
//!
//! ```text
//! words         the program's arguments, with rsync's spellings rewritten for the parser
//!   │
//! arguments/    the options in their order, and the operands; their values are not checked yet
//!   │
//! plan/         the checked Plan: places, route, options of the request, and settings of the output
//!   │
//!   │           the caller runs the plan: it starts nodes and follows the job (cli/src/sync)
//!   ▼
//! output/       itemized changes, formats, progress, statistics, the log file, failures and the exit code
//! ```
//!
//! Data moves only down this list. A plan contains no arguments, so neither the code that runs it nor the output can
//! consult them. This crate contacts no host: the caller supplies the two facts that a plan needs through [`Hosts`].
//!
//! A [`Call`] surrounds all these steps, because even a line that does not parse ends with rsync's last message and
//! exit status, or is handed to the installed rsync.
//!
//! `send`, `fetch` and orders have their own operands, and use only [`RsyncOptions`].
mod arguments;
mod call;
mod mode;
mod output;
mod plan;
pub mod words;

pub use arguments::{CheckArguments, LsArguments, RsyncOptions, SyncArguments};
pub use call::Call;
pub use mode::is_rsync;
pub use output::{
    Ended, Failure, Flow, ListPrinter, LsPrinter, Owners, Printer, Verbosity, arrange, escaped,
};
pub use plan::{
    CheckOperand, CheckPlan, HandedOver, HandedPaths, Host, Hosts, JobPlan, ListPlan, LsPlan, Operands,
    Origin, Plan, RemoteDirectory, ResolvedOptions, RoutePlan, Run, SshPlan, Supervision, TransferPlan,
    WatchPlan, bandwidth_limit, is_remote, split_at_marker,
};
