//! `--copy-as=USER[:GROUP]`: this process becomes another user before it touches a file of the transfer. As in rsync, the
//! remote shell, the log and the lists still have the rights of the caller.
use nix::unistd::{Gid, Group, Uid, User, geteuid, setgid, setgroups, setuid};

use crate::exit::CliError;

/// The user and the group of `--copy-as`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Account {
    user: Uid,
    group: Gid,
}

impl Account {
    pub(super) fn look_up(text: &str) -> Result<Self, CliError> {
        if !geteuid().is_root() {
            return Err(CliError::usage("--copy-as needs root"));
        }
        let unknown = || CliError::usage(format!("--copy-as: '{text}' is not a known USER or USER:GROUP"));
        Self::parse(text).ok_or_else(unknown)
    }

    fn parse(text: &str) -> Option<Self> {
        let (user, group) = text.split_once(':').unwrap_or((text, ""));
        let user = match user.parse() {
            Ok(number) => Uid::from_raw(number),
            Err(_) => User::from_name(user).ok()??.uid,
        };
        let group = match group.parse() {
            Ok(number) => Gid::from_raw(number),
            Err(_) if group.is_empty() => User::from_uid(user).ok()??.gid,
            Err(_) => Group::from_name(group).ok()??.gid,
        };
        Some(Self { user, group })
    }

    /// Changes all threads of this process permanently.
    pub(super) fn assume(self) -> Result<(), CliError> {
        let changed =
            setgroups(&[self.group]).and_then(|()| setgid(self.group)).and_then(|()| setuid(self.user));
        changed.map_err(|errno| {
            CliError::general(format!("--copy-as: cannot change the user: {}", errno.desc()))
        })
    }
}
