//! The workers, with their rates and load.
use dwcp_api::CoreStatus;

use super::gauge;
use crate::cores::{self, Column};
use crate::table::Align;

pub(super) fn table(workers: &[CoreStatus], columns: usize) -> String {
    cores::table(workers, &[BUSY]).render_unwrapped(columns)
}

/// A worker's load as a gauge.
const BUSY: Column = ("BUSY", Align::Left, |core| core.busy_ratio.map_or_else(|| "-".to_owned(), gauge));
