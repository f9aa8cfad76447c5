//! `--super`, `--no-super` and `--fake-super`. Unlike all other options, they apply to one end of a transfer, and `-M`
//! passes them to the far end.
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use dwcp_abi::options::Opt;
use dwcp_api::{Direction, SafeguardedRequest, SyncExtraFlag};
use dwcp_terminal::exit::CliError;
use dwcp_terminal::output::plain;

use crate::arguments::ParsedOptions;

/// How each end treats the metadata that only root may set.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SuperUser {
    near: Option<Privilege>,
    far: Option<Privilege>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Privilege {
    Required,
    Unused,
    Faked,
}

impl ParsedOptions {
    pub(crate) fn super_user(&self) -> Result<SuperUser, CliError> {
        let mut ends = SuperUser::default();
        for (option, value) in &self.values {
            match option {
                Opt::RequireSuper => ends.near = Some(Privilege::Required),
                Opt::NoSuper => ends.near = Some(Privilege::Unused),
                Opt::FakeSuper => ends.near = Some(Privilege::Faked),
                Opt::RemoteOption => ends.far = Some(remote_option(value)?),
                Opt::RsyncPath if without_fake_super(value) != *value => ends.far = Some(Privilege::Faked),
                _ => {}
            }
        }
        Ok(ends)
    }
}

impl SuperUser {
    /// In a local copy, the receiver is the far end, and has the near end's option unless `-M` gives it another one.
    pub(crate) fn for_local_copy(self) -> Self {
        Self { far: self.far.or(self.near), ..self }
    }

    /// Whether the receiver has `--super`.
    pub(crate) fn is_required(self, direction: Direction) -> bool {
        self.receiver(direction) == Some(Privilege::Required)
    }

    pub(super) fn apply(self, request: &mut SafeguardedRequest) {
        let sender = if request.direction == Direction::Send { self.near } else { self.far };
        let receiver = self.receiver(request.direction);
        let flags = &mut request.sync.extra_flags;
        flags.extend((sender == Some(Privilege::Faked)).then_some(SyncExtraFlag::FakeSuperSender));
        flags.extend((receiver == Some(Privilege::Faked)).then_some(SyncExtraFlag::FakeSuperReceiver));
        if receiver == Some(Privilege::Unused) {
            flags.remove(&SyncExtraFlag::AllXattrs);
            request.options.owner = false;
            request.options.devices = false;
            request.sync.user = None;
            request.sync.usermap.clear();
        }
    }

    fn receiver(self, direction: Direction) -> Option<Privilege> {
        match direction {
            Direction::Fetch => self.near,
            // rsync passes only `--super` on.
            Direction::Send => self.far.or(self.near.filter(|near| *near == Privilege::Required)),
        }
    }
}

fn remote_option(option: &OsStr) -> Result<Privilege, CliError> {
    match option.as_bytes() {
        b"--super" => Ok(Privilege::Required),
        b"--no-super" => Ok(Privilege::Unused),
        b"--fake-super" => Ok(Privilege::Faked),
        _ => Err(CliError::usage(format!(
            "--remote-option (-M) takes only --fake-super, --super and --no-super, not '{}'",
            plain(&option.to_string_lossy())
        ))
        .with_hint("both ends get all other options; pass it without -M")),
    }
}

/// The command of `--rsync-path='rsync --fake-super'` without that option, which travels with the job.
pub(crate) fn without_fake_super(command: &OsStr) -> OsString {
    let words = command.as_bytes().split(|byte| *byte == b' ');
    let kept: Vec<_> = words.filter(|word| *word != b"--fake-super").collect();
    OsString::from_vec(kept.join(&b' '))
}
