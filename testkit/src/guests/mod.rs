//! Hosts with libvirt, and an emulated guest that checks its own RAM and disks, for the tests and the benchmark of
//! `dwcp vm`. `cargo xtask setup --for guests` installs what they need.
mod console;
mod guest;
mod hypervisor;
#[expect(dead_code, reason = "`Guest` compiles it as a program; it is a module only so that it is linted")]
mod program;
pub mod sequence;

use std::path::{Path, PathBuf};

pub use console::{Consoles, Record};
pub use guest::{Disk, Guest};
pub use hypervisor::{Confinement, Hypervisor};

use crate::Need;

/// What a [`Hypervisor`] needs.
pub const NEEDS: &[Need] = &[
    Need::Mounts,
    Need::NetworkNamespaces,
    Need::OtherUsers,
    Need::Program("/usr/sbin/libvirtd"),
    Need::Program("/usr/sbin/sshd"),
    Need::Program("virsh"),
    Need::Program("qemu-system-x86_64"),
    Need::Program("busybox"),
];

/// The directory of Debian's packages that `cargo xtask setup` unpacks.
fn unpacked(name: &str) -> PathBuf {
    let target = crate::process::build_directory();
    target.parent().unwrap_or(Path::new("/")).join("vm").join(name)
}
