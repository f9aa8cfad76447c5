//! The options of the remote shell, and the commands that it may run at the far end.
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use dwcp_abi::options::Opt;

use crate::arguments::ParsedOptions;
use crate::plan::places::Host;
use crate::plan::request::without_fake_super;

/// How the far end is reached and started.
#[derive(Clone)]
pub struct SshPlan {
    /// The host of the remote operands.
    pub host: Host,
    /// The value of `--rsh`.
    pub shell: Option<OsString>,
    /// `-4` or `-6`.
    pub family: Option<&'static str>,
    /// The installed rsync takes over if the far end has no DWCP.
    pub has_fallback: bool,
    /// This process becomes another user after the login.
    pub changes_user: bool,
    /// The far end's program is copied to the host first.
    pub installs_program: bool,
    dwcp_path: Option<OsString>,
    rsync_path: OsString,
}

impl SshPlan {
    pub(super) fn new(parsed: &ParsedOptions, host: Host) -> Self {
        let families = [(Opt::Ipv4, "-4"), (Opt::Ipv6, "-6")];
        Self {
            host,
            shell: parsed.value(Opt::Shell).map(OsString::from),
            family: families.into_iter().find_map(|(switch, option)| parsed.has(switch).then_some(option)),
            has_fallback: parsed.has(Opt::RsyncFallback),
            changes_user: parsed.has(Opt::CopyAs),
            installs_program: parsed.has(Opt::InstallRemote),
            dwcp_path: parsed.value(Opt::Program).map(OsString::from),
            rsync_path: without_fake_super(parsed.value(Opt::RsyncPath).unwrap_or("rsync".as_ref())),
        }
    }

    /// The remote commands, in the order in which they are tried. Each attempt is a login.
    ///
    /// `installed` is the program that this client has installed there, and `cached` is the path at which any client
    /// would install it.
    pub fn commands(&self, installed: Option<&OsStr>, cached: &OsStr) -> Vec<OsString> {
        if let Some(program) = &self.dwcp_path {
            return vec![program.to_owned()];
        }
        let rsync_path = &self.rsync_path;
        let with = |program: &OsStr| replace_rsync(rsync_path, program);
        let mut commands: Vec<OsString> =
            installed.into_iter().chain([OsStr::new("dwcp")]).map(with).collect();
        // Unless rsync takes over, the command fails otherwise, so these less likely places cost nothing.
        if !self.has_fallback {
            // The path may lead to a link to dwcp, and another client may have filled the cache.
            commands.extend(rsync_path.as_bytes().contains(&b'/').then(|| rsync_path.to_owned()));
            commands.extend(installed.is_none().then(|| with(cached)));
        }
        commands.dedup();
        commands
    }
}

/// Replaces the last word of `--rsync-path` that is `rsync` or ends with `/rsync`. An earlier one may be a user's name,
/// as in `sudo -u rsync rsync`.
fn replace_rsync(command: &OsStr, program: &OsStr) -> OsString {
    let is_separator = |byte: &u8| b" \t\n;&|".contains(byte);
    let command = command.as_bytes();
    let mut end = command.len();
    for word in command.rsplit(is_separator) {
        let start = end - word.len();
        if word == b"rsync" || word.ends_with(b"/rsync") {
            return OsString::from_vec([&command[..start], program.as_bytes(), &command[end..]].concat());
        }
        end = start.saturating_sub(1);
    }
    OsString::from_vec(command.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_program_in_a_wrapped_command_is_replaced() {
        for (command, expected) in [
            ("/usr/bin/rsync", "dwcp"),
            ("sudo -u rsync rsync", "sudo -u rsync dwcp"),
            ("mkdir -p /srv/rsync&&nice rsync ", "mkdir -p /srv/rsync&&nice dwcp "),
            ("/opt/rsync/wrapper", "/opt/rsync/wrapper"),
        ] {
            assert_eq!(replace_rsync(command.as_ref(), "dwcp".as_ref()), expected);
        }
    }
}
