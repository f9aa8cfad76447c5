//! The queries of an order's dry run. The source's listing travels to each receiver in pages, so both ends keep it in
//! memory until its last page.
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use dwcp_abi::ipc::swarm::{LISTING_PAGE_BYTES, ListingPage};
use dwcp_abi::wire::ErrorCode;
use dwcp_order_storage::{LISTING_BYTES_MAX, Tree};

use super::context::Context;
use super::destination::dry_run_at;
use super::locations::{Location, refusal_of};
use super::queries::{Answer, Queries};
use crate::runtime_config::Refusal;

/// The listings whose last page is outstanding, least recently used first. Only query threads take the lock.
#[derive(Default)]
pub(super) struct Listings(Mutex<VecDeque<([u8; 16], Vec<u8>)>>);

/// Answers with one page of a source's listing.
pub(super) fn list(queries: &Queries, page: &ListingPage<'_>, cx: &Context) {
    let ListingPage { tree, listing: id, offset, .. } = *page;
    let location = Location::new(&tree.path, &cx.config);
    let options = tree.options;
    let filters = tree.filters.to_vec();
    let listings = Arc::clone(&queries.listings);
    let spill = cx.state_directory.clone();
    queries.start(tree.token, cx, move || {
        let listing = if offset == 0 {
            let tree = Tree { source: location.source()?, options, filters };
            dwcp_order_storage::list(&tree, &spill).map_err(|error| refusal_of(&error))?
        } else {
            listings.take(id)?
        };
        let rest = listing.get(offset as usize..).ok_or_else(lost)?;
        let bytes = rest[..rest.len().min(LISTING_PAGE_BYTES)].to_vec();
        if bytes.len() == LISTING_PAGE_BYTES {
            listings.put(id, listing);
        }
        Ok(Answer::Bytes(bytes))
    });
}

/// Takes one page of a listing. After the last, it answers with the changes that the order would make.
pub(super) fn compare(queries: &Queries, page: &ListingPage<'_>, cx: &Context) {
    let ListingPage { tree, listing: id, offset, .. } = *page;
    let location = Location::new(&tree.path, &cx.config);
    let options = tree.options;
    let filters = tree.filters.to_vec();
    let bytes = page.bytes.0.to_vec();
    let listings = Arc::clone(&queries.listings);
    let spill = cx.state_directory.clone();
    queries.start(tree.token, cx, move || {
        let mut listing = if offset == 0 { Vec::new() } else { listings.take(id)? };
        if listing.len() != offset as usize || listing.len() + bytes.len() > LISTING_BYTES_MAX {
            return Err(lost());
        }
        listing.extend_from_slice(&bytes);
        if bytes.len() == LISTING_PAGE_BYTES {
            listings.put(id, listing);
            return Ok(Answer::Bytes(Vec::new()));
        }
        let spec = dry_run_at(&location, options, &filters, &spill)?;
        let changes = dwcp_order_storage::dry_run(spec, &listing).map_err(|error| refusal_of(&error))?;
        Ok(Answer::Bytes(changes.to_bytes()))
    });
}

impl Listings {
    fn take(&self, id: [u8; 16]) -> Result<Vec<u8>, Refusal> {
        let mut listings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let index = listings.iter().position(|listing| listing.0 == id);
        index.and_then(|index| listings.remove(index)).map(|listing| listing.1).ok_or_else(lost)
    }

    /// Evicts the least recently used listing, whose author has most likely gone away.
    fn put(&self, id: [u8; 16], listing: Vec<u8>) {
        let mut listings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if listings.len() == LISTINGS_MAX {
            listings.pop_front();
        }
        listings.push_back((id, listing));
    }
}

fn lost() -> Refusal {
    let text =
        format!("the listing was dropped, because a node keeps at most {LISTINGS_MAX} at a time; retry");
    Refusal::new(ErrorCode::Busy, text)
}

const LISTINGS_MAX: usize = 4;
