//! Decides whether the guard may be attached. It must not rate-limit a port that another service uses.
use std::collections::HashSet;
use std::fs;

use nix::sys::time::TimeValLike as _;
use nix::time::ClockId;

/// Returns a one-line reason if the guard must not attach to `port`.
pub(super) fn refusal(port: u16) -> Option<String> {
    // `/proc/self` would show the network namespace of the main thread, which may not be the guarded one.
    let tables = ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"]
        .map(|path| fs::read_to_string(path).unwrap_or_default());
    check_port(port, tables.iter().flat_map(|table| table.lines().skip(1)), &own_sockets())
}

/// Length of the kernel's tick in nanoseconds: the resolution of its coarse clocks (clock_getres(2)).
pub fn tick_ns() -> u64 {
    let resolution = ClockId::CLOCK_MONOTONIC_COARSE.res();
    let found = resolution.ok().and_then(|tick| u64::try_from(tick.num_nanoseconds()).ok());
    // Every kernel since 2.6.32 has this clock. A fallback shorter than the real tick would only lower the rates.
    found.filter(|&tick| tick > 0).unwrap_or(1_000_000)
}

fn check_port<'a>(port: u16, lines: impl Iterator<Item = &'a str>, own: &HashSet<u64>) -> Option<String> {
    let hint = "set `guard.mode: force` if this is intended";
    if port == SSH_PORT {
        return Some(format!("port {port} is used to log in over SSH: {hint}"));
    }
    let foreign =
        lines.filter_map(socket).find(|&(local, inode)| local == port && inode != 0 && !own.contains(&inode));
    foreign.map(|_| {
        format!("another process has sockets on port {port}, which the guard would rate-limit: {hint}")
    })
}

/// Parses the local port and inode from a line of /proc/net/tcp. TIME_WAIT connections have inode 0.
fn socket(line: &str) -> Option<(u16, u64)> {
    let fields: Vec<&str> = line.split_whitespace().take(10).collect();
    let port = u16::from_str_radix(fields.get(1)?.rsplit_once(':')?.1, 16).ok()?;
    Some((port, fields.get(9)?.parse().ok()?))
}

fn own_sockets() -> HashSet<u64> {
    let Ok(entries) = fs::read_dir("/proc/self/fd") else { return HashSet::new() };
    let targets = entries.flatten().filter_map(|entry| fs::read_link(entry.path()).ok());
    targets
        .filter_map(|target| target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok())
        .collect()
}

const SSH_PORT: u16 = 22;

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: [&str; 2] = [
        "   0: 00000000:2328 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 111 1 0 100",
        "   1: 0100007F:2328 0100007F:0000 06 00000000:00000000 00:00000000 00000000     0        0 0 1 0 100",
    ];

    #[test]
    fn own_sockets_and_time_wait_connections_are_allowed() {
        assert_eq!(check_port(9000, LINES.into_iter(), &HashSet::from([111])), None);
        assert_eq!(check_port(9001, LINES.into_iter(), &HashSet::new()), None);
    }

    #[test]
    fn foreign_sockets_and_the_ssh_port_are_refused() {
        let reason = check_port(9000, LINES.into_iter(), &HashSet::new()).unwrap();
        assert!(reason.contains("guard.mode: force") && reason.lines().count() == 1, "{reason}");
        assert!(check_port(22, std::iter::empty(), &HashSet::new()).unwrap().contains("log in"));
    }

    #[test]
    fn malformed_lines_are_skipped() {
        assert_eq!(check_port(9000, ["", "x", "a b:zz c d"].into_iter(), &HashSet::new()), None);
    }
}
