//! Options of `send` and `fetch` that preserve metadata beyond contents, modes and times.
use clap::Args;
use dwcp_api::TransferOptions;

/// The options, named as in rsync.
#[derive(Debug, Args)]
pub(crate) struct PreserveFlags {
    /// Preserve owner, group, devices and special files, like rsync -a: --owner --group --devices --specials
    #[arg(long, short = 'a')]
    archive: bool,
    /// Preserve hard links between regular files in the same transfer
    #[arg(long, short = 'H')]
    hard_links: bool,
    /// Preserve extended attributes: user.*, and with privilege also security.capability and trusted.*
    #[arg(long, short = 'X')]
    xattrs: bool,
    /// Preserve access control lists
    #[arg(long, short = 'A')]
    acls: bool,
    /// Preserve owners and set-user-ID bits if the receiver is permitted to; a peer's export must be `privileged`
    #[arg(long, short = 'o')]
    owner: bool,
    /// Preserve groups, under the same conditions as --owner
    #[arg(long, short = 'g')]
    group: bool,
    /// Map owners and groups by number, not by name
    #[arg(long)]
    numeric_ids: bool,
    /// Recreate device files, under the same conditions as --owner
    #[arg(long)]
    devices: bool,
    /// Recreate named pipes and sockets
    #[arg(long)]
    specials: bool,
}

impl PreserveFlags {
    /// Copies these flags into `options`.
    pub(crate) fn apply(&self, options: TransferOptions) -> TransferOptions {
        TransferOptions {
            hard_links: self.hard_links,
            xattrs: self.xattrs,
            acls: self.acls,
            owner: self.owner || self.archive,
            group: self.group || self.archive,
            numeric_ids: self.numeric_ids,
            devices: self.devices || self.archive,
            specials: self.specials || self.archive,
            ..options
        }
    }
}
