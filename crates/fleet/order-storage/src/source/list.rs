//! The source's side of a dry run: lists a tree without reading its files.
use std::path::Path;

use dwcp_abi::wire::ErrorCode;

use super::scan::{Scan, Tree};
use crate::error::Error;
use crate::listing::{LISTING_BYTES_MAX, append_run};

/// Lists a tree for [`crate::dry_run`]. Records that exceed their memory limit spill to a file in `spill`.
///
/// # Errors
/// The source cannot be read, or its listing is too long.
pub fn list(tree: &Tree, spill: &Path) -> Result<Vec<u8>, Error> {
    let mut scan = Scan::new(tree, Some(spill))?;
    let mut listing = Vec::new();
    while let Some(entries) = scan.next_entries()? {
        if !entries.is_empty() {
            append_run(&mut listing, entries);
        }
        if listing.len() > LISTING_BYTES_MAX {
            let limit_mib = LISTING_BYTES_MAX >> 20;
            let text =
                format!("the source's listing exceeds the limit of {limit_mib} MiB; try its subdirectories");
            return Err(Error::new(ErrorCode::Io, text));
        }
    }
    // A receiver would refuse the order for the same reason.
    if scan.totals.files == 0 {
        return Err(Error::empty_source());
    }
    Ok(listing)
}
