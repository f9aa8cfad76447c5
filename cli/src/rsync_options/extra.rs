//! Translates the options that need nodes newer than 0.2.0. An option is left out if it would change nothing, so that
//! such a command still works with an older peer.
use std::ffi::OsStr;

use dwcp_api::{Direction, SyncExtraFlag, SyncOptions, chmod_grants_set_id};

use super::request::{Resolved, path};
use super::{Field, Settings, Switch};
use crate::exit::CliError;

impl Settings {
    /// Completes options that have everything else.
    pub(super) fn add_extra_options(&self, resolved: &mut Resolved) -> Result<(), CliError> {
        let Resolved { options, sync, is_relative, .. } = resolved;
        self.add_basis_directories(sync)?;
        sync.temp_dir =
            self.value(Field::TempDir).map(|directory| path(directory, "temp-dir")).transpose()?;
        let joined = |field| self.all(field).map(OsStr::to_string_lossy).collect::<Vec<_>>().join(",");
        sync.usermap = joined(Field::Usermap);
        sync.groupmap = joined(Field::Groupmap);
        options.owner |= !sync.usermap.is_empty();
        options.group |= !sync.groupmap.is_empty();
        let has_paths = *is_relative || self.value(Field::FilesFrom).is_some();
        let omits_implied = self.negated.contains(&Switch::ImpliedDirs) && !self.has(Switch::ImpliedDirs);
        // rsync trusts the sender whenever there are per-directory rules.
        let trusts_sender = self.has(Switch::TrustSender)
            || crate::multicall::is_rsync() && !self.negated.contains(&Switch::TrustSender);
        let flags = [
            (SyncExtraFlag::SafeLinks, self.has(Switch::SafeLinks)),
            (
                SyncExtraFlag::CopyUnsafeLinks,
                self.has(Switch::CopyUnsafeLinks) && !self.has(Switch::CopyLinks),
            ),
            (SyncExtraFlag::IgnoreErrors, self.has(Switch::IgnoreErrors) && options.delete),
            (SyncExtraFlag::Force, self.has(Switch::Force) && !options.delete),
            (SyncExtraFlag::DelayUpdates, self.has(Switch::DelayUpdates)),
            (SyncExtraFlag::Append, self.has(Switch::Append)),
            (SyncExtraFlag::NoImpliedDirs, omits_implied && has_paths),
            (SyncExtraFlag::TrustSender, trusts_sender && !sync.rule_texts.is_empty()),
            (SyncExtraFlag::AllowChangingFiles, self.has(Switch::AllowChangingFiles)),
            (SyncExtraFlag::Atimes, self.has(Switch::Atimes)),
            (SyncExtraFlag::CopyDevices, self.has(Switch::CopyDevices)),
            (SyncExtraFlag::ChmodSetId, !options.owner && chmod_grants_set_id(&sync.chmod)),
        ];
        sync.extra_flags.extend(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag));
        Ok(())
    }

    /// Adds the parts of rsync's behaviour that need a far end newer than 0.3.0. The caller knows that it has one.
    pub(crate) fn add_newer_defaults(&self, resolved: &mut Resolved, direction: Direction) {
        let allows_changes =
            crate::multicall::is_rsync() && !self.negated.contains(&Switch::AllowChangingFiles);
        let flags = [
            (SyncExtraFlag::AllowChangingFiles, allows_changes),
            (SyncExtraFlag::Super, resolved.super_user.is_required(direction)),
            (SyncExtraFlag::AllXattrs, resolved.options.xattrs),
            (SyncExtraFlag::OmitMountPoints, self.count(Switch::OneFileSystem) > 1),
        ];
        resolved
            .sync
            .extra_flags
            .extend(flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag));
    }

    /// Adds `--link-dest`, `--compare-dest` or `--copy-dest`, which share one list.
    fn add_basis_directories(&self, sync: &mut SyncOptions) -> Result<(), CliError> {
        let kinds = [
            (Field::LinkDest, "link-dest", None),
            (Field::CompareDest, "compare-dest", Some(SyncExtraFlag::CompareDest)),
            (Field::CopyDest, "copy-dest", Some(SyncExtraFlag::CopyDest)),
        ];
        for (field, option, flag) in kinds {
            // A script that has no earlier snapshot yet passes an empty variable.
            let values = self.all(field).filter(|value| !(self.is_sync && value.is_empty()));
            let directories: Vec<_> = values.map(|value| path(value, option)).collect::<Result<_, _>>()?;
            if directories.is_empty() {
                continue;
            }
            if !sync.link_dest.is_empty() {
                return Err(CliError::usage(
                    "only one of --link-dest, --compare-dest and --copy-dest can be used",
                ));
            }
            sync.link_dest = directories;
            sync.extra_flags.extend(flag);
        }
        Ok(())
    }
}
