//! The key by which the participants' dataplanes identify an order.
//!
//! Every version must compute the same key. The hashed text is therefore built from a fixed list of fields, and not
//! from the types of the record, which may gain fields.
use serde::Serialize;

use super::encoding::options_json;
use super::kind::Merge;
use super::record::{Location, Order, OrderId};

/// Hashes a JSON array of everything that the participants' rights depend on.
pub(super) fn swarm_key(id: OrderId, author: &str, order: &Order) -> [u8; 16] {
    let dataset = order.dataset().map(|dataset| HashedDataset {
        name: &dataset.name,
        id: dataset.id,
        manifest: dataset.manifest.as_deref(),
    });
    let from = HashedLocation::of(&order.from);
    let into = HashedLocation::of(&order.into);
    let Order { created_ms, sources, receivers, .. } = order;
    let Merge { delete, safeguards } = order.merge();
    // The receivers of a standing order change. Its selector is hashed with the options.
    let receivers: &[String] = if order.selector().is_some() { &[] } else { receivers };
    let fields = (id, author, created_ms, sources, from, receivers, into, dataset, delete);
    let mut hasher = blake3::Hasher::new_derive_key("dwcp order key");
    hasher.update(&serde_json::to_vec(&fields).unwrap_or_default());
    // An order without safeguards and options must have the key that release 0.2.0 computes.
    if !safeguards.is_empty() {
        let fields = (safeguards.max_delete, &safeguards.backup_dir);
        hasher.update(&serde_json::to_vec(&fields).unwrap_or_default());
    }
    hasher.update(&options_json(order));
    let mut key = [0; 16];
    hasher.finalize_xof().fill(&mut key);
    key
}

#[derive(Serialize)]
struct HashedDataset<'a> {
    name: &'a str,
    id: u64,
    manifest: Option<&'a str>,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum HashedLocation<'a> {
    Export(&'a str),
    Local(&'a str),
    Pool,
}

impl<'a> HashedLocation<'a> {
    fn of(location: &'a Location) -> Self {
        match location {
            Location::Export(path) => Self::Export(path),
            Location::Local(path) => Self::Local(path),
            Location::Pool => Self::Pool,
        }
    }
}
