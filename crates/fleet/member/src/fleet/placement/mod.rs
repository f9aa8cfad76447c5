//! Stores, fetches, removes and moves data sets. The rules are in `dwcp_orchestration::placement`, the state is in
//! `crate::fleet::state::pools`, and `fleet::tasks::placement` maintains this node's copies. All data moves as orders.
mod access;
mod amendments;
mod calls;
mod change;
mod clocks;
mod damage;
mod datasets;
mod leave;
mod moves;
mod pool;
mod read_back;
mod status;
mod store;
mod verify;
mod view;
mod witnesses;

pub(crate) use access::{may_forward, pool_access};
pub(crate) use amendments::{load_amendments, store_amendments};
pub(crate) use calls::{SERVICE, answer};
pub use change::change;
pub(crate) use clocks::read_clocks;
pub(crate) use damage::{note_damage, note_damage_of_parts};
pub(crate) use datasets::{entry_condition, fetch_obstacle, own_entry, put};
pub use datasets::{fetch, remove};
pub use leave::{Readiness, check_removal, prepare_leave};
pub use moves::{Evacuation, evacuate, rebalance, rescan};
pub use pool::check_new_pool;
pub(crate) use pool::{copy_path, list_pool, own_pool};
pub(crate) use read_back::read_back;
pub use status::{dataset, datasets, pools};
pub(crate) use store::pass_on;
pub use store::store;
pub use verify::verify_dataset;
pub use view::current_view;
pub(crate) use view::{publish_pool, set_of, view};
pub(crate) use witnesses::are_witnesses_intact;
