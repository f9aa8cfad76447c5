//! The options of a transfer request. They become a request once the caller knows the nodes and their paths.
mod flags;
mod lines;
mod lists;
mod orders;
pub(crate) mod read_once;
mod resolve;
pub(crate) mod rule_files;
mod rules;
mod super_user;
mod values;

use dwcp_abi::options::Opt;
use dwcp_abi::wire::JOB_SOURCES_MAX;
use dwcp_api::{
    Direction, PathText, SafeguardedRequest, Safeguards, SyncExtraFlag, SyncFlag, SyncOptions,
    TransferOptions, TransferRequest,
};
use dwcp_job_adapter::check::check_request;
use dwcp_job_adapter::options::tree_fields;
use dwcp_terminal::exit::CliError;

use super::places::{Origin, Paths, Selections, long_list_of};
use super_user::SuperUser;
pub(super) use super_user::without_fake_super;
pub use values::bandwidth_limit;

/// The validated options, with the contents of the files that they name.
#[derive(Debug, Clone, Default)]
pub struct ResolvedOptions {
    /// Becomes [`SafeguardedRequest::options`].
    pub options: TransferOptions,
    /// `--max-delete` and `--backup-dir`.
    pub safeguards: Safeguards,
    /// Becomes [`SafeguardedRequest::sync`].
    pub sync: SyncOptions,
    /// The paths of `--files-from`.
    listed: Option<Selections>,
    /// Sources keep their paths.
    is_relative: bool,
    pub(super) super_user: SuperUser,
    /// This field and the next one take effect only through [`Self::add_temporary_defaults`].
    allows_changing_files: bool,
    omits_mount_points: bool,
    /// This takes effect only through [`Self::allow_changing_new_files`].
    allows_changing_new_files: bool,
}

impl ResolvedOptions {
    /// Sets or clears a flag, in whichever field the API has it. An option that is no flag of the API is left out.
    pub(crate) fn set(&mut self, option: Opt, is_set: bool) {
        self.sync.flags.retain(|flag| Ok(*flag) != option.try_into());
        self.sync.extra_flags.retain(|flag| Ok(*flag) != option.try_into());
        if is_set {
            self.sync.flags.extend(SyncFlag::try_from(option));
            self.sync.extra_flags.extend(SyncExtraFlag::try_from(option));
        }
        if let Some((_, field)) = tree_fields(&mut self.options).into_iter().find(|(own, _)| *own == option) {
            *field = is_set;
        }
    }

    /// Whether [`Self::select`] splits the paths of the sources, as `--relative` does without `--files-from`.
    pub fn splits_sources(&self) -> bool {
        self.is_relative && self.listed.is_none()
    }

    /// Applies `--files-from` or `--relative`: returns the directories that replace the sources, and lists the paths below
    /// them in the options.
    pub fn select(&mut self, sources: Vec<Vec<u8>>, origin: Origin) -> Result<Vec<Vec<u8>>, CliError> {
        let Selections { directories, paths } = match self.listed.take() {
            Some(listed) => listed.below(&sources)?,
            None if self.is_relative => Selections::of_relative(&sources, origin)?,
            None => return Ok(sources),
        };
        match paths {
            Paths::Short(lists) => self.sync.paths = lists,
            Paths::Long(list) => self.sync.long_list = Some(list),
        }
        Ok(directories)
    }

    /// Refuses a directory that starts with `~` for a configured peer, which would take the tilde for a name.
    pub fn refuse_home(&mut self, peer: &str) -> Result<(), CliError> {
        match self.receiver_directories().find(|directory| directory.as_bytes().starts_with(b"~")) {
            Some(directory) => {
                Err(CliError::usage(format!("{directory}: the peer {peer} has no home directories"))
                    .with_hint("name a directory in the export; write ./~ for a directory that is named ~"))
            }
            None => Ok(()),
        }
    }

    /// The values of `--backup-dir`, `--link-dest` and its relatives, and `--temp-dir`, which are paths at the receiver.
    pub fn receiver_directories(&mut self) -> impl Iterator<Item = &mut PathText> {
        self.safeguards.backup_dir.iter_mut().chain(&mut self.sync.link_dest).chain(&mut self.sync.temp_dir)
    }

    /// Adds the parts of rsync's behaviour that only temporary nodes have by default.
    pub fn add_temporary_defaults(&mut self, direction: Direction) {
        self.set(Opt::AllowChangingFiles, self.allows_changing_files);
        self.set(Opt::Super, self.super_user.is_required(direction));
        self.set(Opt::AllXattrs, self.options.xattrs);
        self.set(Opt::OmitMountPoints, self.omits_mount_points);
    }

    /// Adds rsync mode's rule for files that keep changing. The caller knows that the far end supports it.
    pub fn allow_changing_new_files(&mut self) {
        self.set(Opt::AllowChangingNewFiles, self.allows_changing_new_files);
    }

    /// The request that transfers these paths with the options.
    pub fn request(
        self,
        direction: Direction,
        peer: String,
        sources: Vec<PathText>,
        destination: PathText,
    ) -> Result<SafeguardedRequest, CliError> {
        let request = TransferRequest { direction, peer, sources, destination, options: self.options };
        let mut request = request.with_safeguards(self.safeguards);
        request.sync = self.sync;
        self.super_user.apply(&mut request);
        request.check_sync().map_err(CliError::usage)?;
        // Paths share the limits of a job's lists with the rules and the sources, so only now is it known whether they
        // fit. If the request has another fault, the node reports that.
        if (1..=JOB_SOURCES_MAX).contains(&request.sync.paths.len()) && check_request(&request).is_err() {
            request.sync.long_list = Some(long_list_of(&std::mem::take(&mut request.sync.paths))?);
        }
        Ok(request)
    }
}
