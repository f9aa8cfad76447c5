//! What a command will do on this host if the installed rsync runs it. rsync remembers no earlier runs, so the caller
//! compares this end with them first.
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use dwcp_abi::options::Opt;
use dwcp_api::Direction;

use super::places::{Operands, Origin, Place};
use super::request::ResolvedOptions;
use super::route::RemoteDirectory;
use crate::arguments::SyncArguments;

/// The local end of a transfer that rsync runs.
pub struct HandedOver {
    /// Whether the local paths are sources, or the destination.
    pub direction: Direction,
    /// The operands.
    pub paths: HandedPaths,
    /// The options, as far as DWCP understands them.
    pub resolved: ResolvedOptions,
    /// Set if the route was chosen automatically.
    pub routed_directory: Option<RemoteDirectory>,
}

/// The operands of a [`HandedOver`].
pub struct HandedPaths {
    /// The sources or the destination on this host.
    pub local: Vec<Vec<u8>>,
    /// The first remote operand, with its host.
    pub remote: Vec<u8>,
}

impl HandedOver {
    /// Returns `None` if the command transfers nothing between this host and another.
    pub(crate) fn of(arguments: &SyncArguments) -> Option<Self> {
        let parsed = &arguments.rsync.0;
        let is_remote = |operand: &&OsString| {
            Place::is_daemon(operand) || Place::parse(operand).is_ok_and(|place| place.host.is_some())
        };
        let bytes = |operand: &OsString| operand.as_bytes().to_vec();
        let remote = bytes(arguments.places.iter().find(is_remote)?);
        let (destination, sources) = arguments.places.split_last()?;
        if sources.is_empty() || parsed.has(Opt::ListOnly) {
            return None;
        }
        // rsync may accept a combination or a list that DWCP refuses. The switches then suffice.
        let mut resolved = parsed.resolve(None).unwrap_or_else(|_| {
            let mut switches = ResolvedOptions::default();
            parsed.switches.iter().for_each(|switch| switches.set(*switch, true));
            switches
        });
        let (direction, local) = if is_remote(&destination) {
            let sources = Vec::from_iter(sources.iter().map(bytes));
            (Direction::Send, resolved.select(sources.clone(), Origin::FileSystem).unwrap_or(sources))
        } else {
            (Direction::Fetch, vec![bytes(destination)])
        };
        let operands = Operands::parse(&arguments.places).ok();
        let routed_directory = operands.and_then(|operands| RemoteDirectory::of(parsed, &operands));
        Some(Self { direction, paths: HandedPaths { local, remote }, resolved, routed_directory })
    }
}
