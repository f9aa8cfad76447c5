//! Prints and logs a transfer in rsync's formats, and chooses its exit code. The input is the [`Settings`] of a plan
//! and the reports of a node.
mod checksums;
mod console;
mod exit_code;
mod exit_status;
mod failures;
mod format;
mod info;
mod items;
mod listing;
mod log_file;
mod meter;
mod outcome;
mod printer;
mod settings;
mod stats;

use dwcp_api::{DetailedReport, Transfer};

pub use console::Verbosity;
pub use failures::Failure;
pub use items::{Flow, arrange, escaped};
pub use listing::{ListPrinter, LsPrinter};
pub use outcome::Owners;
pub use printer::Printer;

pub(crate) use console::Console;
pub(crate) use exit_status::{last_line, rsync_status};
pub(crate) use failures::marked;
pub(crate) use format::{Format, Notation};
pub(crate) use info::{INFO_HELP, Info};
pub(crate) use items::Backups;
pub(crate) use log_file::LogFile;
pub(crate) use meter::Scope;
pub(crate) use settings::Settings;

/// A transfer that has ended.
pub struct Ended {
    /// Its final state, with all failures and their causes.
    pub transfer: Transfer,
    /// `None` if the transfer ended before the receiver had finished.
    pub report: Option<DetailedReport>,
}
