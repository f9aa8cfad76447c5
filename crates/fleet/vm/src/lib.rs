//! Standbys and moves of libvirt guests, for `dwcp vm`. `docs/design/guests.md` explains the protocol.
//!
//! ```text
//! decide/    sans-io: the next step, from the records and domains of both hosts
//!    │ steps
//!    ▼
//! the caller (cli/src/vm) logs in, sends the disks, and passes each request to the near or the far host
//!    │ requests
//!    ▼
//! libvirt/   one host: its record, `virsh`, `qemu-img` and `qemu-nbd`
//! ```
//!
//! This crate moves no data between hosts, and links no library of libvirt.
pub mod decide;
pub mod libvirt;
mod problem;
pub mod record;

pub use problem::Problem;
