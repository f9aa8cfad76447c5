//! Creates named pipes, sockets and device nodes at the receiver. They are never opened.
use dwcp_abi::wire::{Entry, EntryExtension, EntryHeader, ErrorCode, Node, NodeKind, extension_records};
use nix::errno::Errno;
use nix::sys::stat::{FileStat, SFlag, makedev, mknodat};

use crate::destination::dir_cache::Directory;
use crate::error::EntryError;
use crate::metadata;
use crate::metadata::Policy;
use crate::metadata::refused::UnappliedMetadata;
use crate::policies::Policies;

/// The node type and device number in an entry's records.
pub(crate) fn node(extra: &[u8]) -> Option<Node> {
    extension_records(extra).map_while(Result::ok).find_map(|extra| match extra {
        EntryExtension::Node(node) => Some(node),
        EntryExtension::Digest(_)
        | EntryExtension::Attribute(_)
        | EntryExtension::User(_)
        | EntryExtension::Group(_)
        | EntryExtension::Similar(_)
        | EntryExtension::Allocated(_)
        | EntryExtension::Sparse(_)
        | EntryExtension::FirstName(_)
        | EntryExtension::CopyOf(_)
        | EntryExtension::Content(_)
        | EntryExtension::ExitStatus(_)
        | EntryExtension::AccessTime(_)
        | EntryExtension::Part(_) => None,
    })
}

/// Returns the node of an entry if the job may create it.
pub(crate) fn admit(plan: &Policies, entry: &Entry<'_>) -> Result<Node, EntryError> {
    let Some(node) = node(entry.extra) else {
        return Err(EntryError::new(
            ErrorCode::Protocol,
            entry.name,
            "the entry does not specify the type of the special file",
        ));
    };
    let is_allowed = if is_device(node) { plan.metadata.devices } else { plan.metadata.specials };
    if is_allowed { Ok(node) } else { Err(EntryError::new(ErrorCode::Forbidden, entry.name, NOT_CREATED)) }
}

fn is_device(node: Node) -> bool {
    match node.kind {
        NodeKind::Fifo | NodeKind::Socket => false,
        NodeKind::Character | NodeKind::Block => true,
    }
}

/// Whether an existing file has the node's type and device number.
pub(crate) fn matches_node(stat: &FileStat, node: Node) -> bool {
    stat.st_mode & SFlag::S_IFMT.bits() == kind(node).bits()
        && (!is_device(node) || stat.st_rdev == number(node))
}

/// Creates a node with mode 0600, then applies its metadata.
pub(crate) fn make(
    directory: &Directory,
    name: &[u8],
    node: Node,
    policy: Policy,
    header: &EntryHeader,
) -> Result<UnappliedMetadata, Errno> {
    let make = || mknodat(directory, name, kind(node), metadata::mode(0o600), number(node));
    match make() {
        Err(Errno::EEXIST) => {
            crate::destination::files::remove(directory, name);
            make()
        }
        Err(Errno::EACCES) => metadata::open_up(directory).and_then(|()| make()),
        other => other,
    }?;
    policy.finish_named(directory, name, header)
}

pub(crate) fn kind(node: Node) -> SFlag {
    match node.kind {
        NodeKind::Fifo => SFlag::S_IFIFO,
        NodeKind::Socket => SFlag::S_IFSOCK,
        NodeKind::Character => SFlag::S_IFCHR,
        NodeKind::Block => SFlag::S_IFBLK,
    }
}

fn number(node: Node) -> u64 {
    if is_device(node) { makedev(node.major.into(), node.minor.into()) } else { 0 }
}

const NOT_CREATED: &str = "special files of this kind are not created: the job needs --specials or --devices, and \
    devices from a peer also need `privileged` in `exports`";
