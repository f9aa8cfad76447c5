//! Stores, fetches, removes and moves data sets. The rules are in `dwcp_fleet::placement`, the state is in
//! `crate::pools`, and `tasks::fleet::placement` maintains this node's copies. All data moves as orders.
mod access;
mod calls;
mod datasets;
mod moves;
mod pool;
mod read_back;
mod status;
mod store;
mod view;

pub(crate) use access::pool_access;
pub(crate) use calls::{SERVICE, answer};
pub(crate) use datasets::{fetch, own_entry, put, remove};
pub(crate) use moves::{Evacuation, evacuate, prepare_leave, rebalance, rescan};
pub(crate) use pool::{copy_path, list_pool, own_pool};
pub(crate) use read_back::read_back;
pub(crate) use status::{dataset, datasets, pools};
pub(crate) use store::{pass_on, store};
pub(crate) use view::{publish_pool, set_of, view};
