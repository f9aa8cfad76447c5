//! Typed outcomes. Every failure, note and wait of a transfer or an order is a [`Cause`], and so is a member's refusal of
//! a [`call`]. Code decides by its kind, errno, side and path, and never by its message.
//! The module [`released`] is the one place that reads a message, for stored data that has no typed cause.
#![no_std]

extern crate alloc;

mod bounds;
pub mod call;
mod cause;
pub mod entry;
pub mod list;
mod notes;
mod path;
pub mod released;
pub mod text;

pub use cause::{Cause, Side};
pub use dwcp_abi::wire::CauseKind;
pub use notes::{Notes, with_notes};
pub use path::{Escaped, shortened};
