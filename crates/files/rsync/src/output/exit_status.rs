//! rsync's number and description for each exit code.
use dwcp_terminal::exit::Code;

/// The exit status under the name `rsync` (rsync(1), "EXIT VALUES"). Callers retry after 11, 12, 30 and 255, and give
/// up after 1 and 5.
pub(crate) fn rsync_status(code: Code) -> u8 {
    match code {
        Code::Usage | Code::Configuration => 1,
        Code::FileSelection => 3,
        Code::Permission => 5,
        Code::General | Code::Unreachable | Code::Refused | Code::InDoubt | Code::DeadlineMissed => 12,
        Code::HungUp | Code::Interrupted | Code::Terminated => 20,
        Code::Partial => Code::SyncPartial as u8,
        Code::Timeout | Code::Unfinished => Code::SyncTimeout as u8,
        Code::Ok
        | Code::FileIo
        | Code::NoFarNode
        | Code::NoRemoteShell
        | Code::SyncPartial
        | Code::Vanished
        | Code::MaxDelete
        | Code::SyncTimeout
        | Code::NoFarProgram
        | Code::LoginFailed => code as u8,
    }
}

/// rsync's last line after a failure. Backup scripts search the log for its beginning. The descriptions are those of
/// rsync(1), "EXIT VALUES", in the wording of rsync's messages.
pub(crate) fn last_line(code: Code, status: u8) -> String {
    let description = match rsync_status(code) {
        1 => "syntax or usage error",
        3 => "errors selecting input/output files, dirs",
        5 => "error starting client-server protocol",
        11 => "error in file IO",
        12 => "error in rsync protocol data stream",
        14 => "error in IPC code",
        20 => "received SIGINT, SIGTERM, or SIGHUP",
        23 => "some files/attrs were not transferred (see previous errors)",
        24 => {
            return format!(
                "rsync warning: some files vanished before they could be transferred (code {status})"
            );
        }
        25 => "the --max-delete limit stopped deletions",
        30 => "timeout in data send/receive",
        127 => "remote command not found",
        _ => "unexplained error",
    };
    format!("rsync error: {description} (code {status})")
}
