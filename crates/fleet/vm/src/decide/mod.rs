//! The decisions, without I/O. [`Procedure`] runs a sync or a move, and [`local`] has the commands that need only one
//! host. Both see a host as a [`View`], and change it through [`Action`]s.
mod action;
mod admission;
mod checkpoints;
mod handover;
pub mod local;
mod overlays;
mod pass;
mod procedure;
mod recovery;
mod steps;
mod view;

pub use action::{Action, Stage};
pub use admission::is_conflict;
pub use checkpoints::Basis;
pub use procedure::Procedure;
pub use steps::{End, Goal, Input, Outcome, Plan, Settings, Step};
pub use view::{Domain, Overlay, Shape, State, View};

use crate::record::Record;

fn store(record: Record) -> Action {
    Action::Store(Box::new(record))
}
