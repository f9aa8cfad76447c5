//! Alternative names of the binary, which callers of rsync, and scripts and units of earlier versions use.
use std::ffi::{OsStr, OsString};
use std::path::Path;

use dwcp_sync_node::{HOME_OPTION, SUBCOMMAND};

/// Inserts the subcommand that an alternative name stands for. Other names are left unchanged.
pub(crate) fn rewrite(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let Some(name) = arguments.first().and_then(|first| Path::new(first).file_name()) else {
        return arguments;
    };
    // A client has put this link, or a wrapper of `dwcp sync`, into `--rsync-path`.
    let subcommand = if name == RSYNC { 1 } else { 2 };
    let is_sync = name == RSYNC || arguments.get(1).is_some_and(|second| second == "sync");
    let is_far_end =
        |rest: &[OsString]| rest == [SUBCOMMAND] || rest.len() == 3 && rest[..2] == [SUBCOMMAND, HOME_OPTION];
    if is_sync && arguments.get(subcommand..).is_some_and(is_far_end) {
        arguments.drain(1..subcommand);
        return arguments;
    }
    if name == RSYNC {
        return dwcp_rsync::words::insert_sync(arguments);
    }
    let inserted: &[&str] = match name.to_str() {
        Some("dwcp-manager" | "dwcp-api-server") => &["server"],
        Some("dwcp-config-validator" | "config-validator") => &["config", "validate"],
        _ => return arguments,
    };
    if arguments.get(1).is_some_and(|second| second == OsStr::new("--version") || second == OsStr::new("-V"))
    {
        return arguments;
    }
    arguments.splice(1..1, inserted.iter().map(OsString::from));
    arguments
}

const RSYNC: &str = "rsync";

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(arguments: &[&str]) -> Vec<OsString> {
        rewrite(arguments.iter().map(OsString::from).collect())
    }

    #[test]
    fn names_stand_for_subcommands() {
        assert_eq!(
            rewritten(&["/opt/dwcp/bin/dwcp-manager", "--config", "c"]),
            ["/opt/dwcp/bin/dwcp-manager", "server", "--config", "c"]
        );
        assert_eq!(rewritten(&["dwcp-api-server"]), ["dwcp-api-server", "server"]);
        assert_eq!(
            rewritten(&["dwcp-config-validator", "c"]),
            ["dwcp-config-validator", "config", "validate", "c"]
        );
        assert_eq!(rewritten(&["dwcp-manager", "--version"]), ["dwcp-manager", "--version"]);
        assert_eq!(rewritten(&["dwcp", "status"]), ["dwcp", "status"]);
        assert_eq!(rewritten(&["/bin/rsync", "-h"]), rewritten(&["/bin/rsync", "--help"]));
        assert_eq!(rewritten(&["rsync", "temporary-node"]), ["rsync", "temporary-node"]);
        assert_eq!(rewritten(&["dwcp", "sync", "temporary-node"]), ["dwcp", "temporary-node"]);
        assert_eq!(rewritten(&[]), Vec::<OsString>::new());
    }
}
