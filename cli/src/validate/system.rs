//! The host that the checks inspect: its files, its commands and its clock.
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::time::{ClockId, clock_gettime};

use crate::checks::host::Host;
use crate::server::locate;

/// Everything that the checks learn without the API or the network.
pub(super) struct System {
    pub(super) host: Host,
    pub(super) runner: Box<dyn Runner>,
    /// The time since boot.
    pub(super) uptime: Duration,
    /// The prefix under which this command is installed.
    pub(super) prefix: PathBuf,
    /// The installed dataplane, if there is one.
    pub(super) dataplane: Option<PathBuf>,
}

impl System {
    pub(super) fn real() -> Self {
        let own = std::env::current_exe().unwrap_or_default();
        Self {
            host: Host::new("/"),
            runner: Box::new(Programs),
            uptime: clock_gettime(ClockId::CLOCK_BOOTTIME).map(Duration::from).unwrap_or_default(),
            prefix: own.ancestors().nth(2).unwrap_or(Path::new("/usr")).to_owned(),
            dataplane: locate::program("dwcp-dataplane", &own).ok(),
        }
    }

    /// The sorted absolute paths of the entries in `directory` whose names end with `suffix`.
    pub(super) fn list(&self, directory: &Path, suffix: &str) -> io::Result<Vec<PathBuf>> {
        let names =
            self.host.locate(directory).read_dir()?.flatten().take(ENTRIES_MAX).map(|e| e.file_name());
        let names = names.filter(|name| name.to_string_lossy().ends_with(suffix));
        let mut paths: Vec<PathBuf> = names.map(|name| directory.join(name)).collect();
        paths.sort();
        Ok(paths)
    }

    /// The last whole lines of a regular file, up to [`READ_BYTES_MAX`]. A symbolic link is not followed, because the
    /// node's user must not be able to direct root to another file.
    pub(super) fn tail(&self, path: &Path) -> io::Result<String> {
        let flags = (OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits();
        let file = OpenOptions::new().read(true).custom_flags(flags).open(self.host.locate(path))?;
        if !file.metadata()?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        tail(&file)
    }
}

fn tail(mut file: &File) -> io::Result<String> {
    let start = file.metadata()?.len().saturating_sub(READ_BYTES_MAX);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(READ_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(if start == 0 { &*text } else { text.split_once('\n').map_or("", |(_, rest)| rest) }.to_owned())
}

/// Runs the host's programs.
pub(super) trait Runner {
    fn run(&self, program: &str, arguments: &[&str]) -> io::Result<Ran>;
}

/// The result of a program.
pub(super) struct Ran {
    pub(super) succeeded: bool,
    /// Standard output and standard error together.
    pub(super) output: String,
}

/// Runs real programs, each for at most [`COMMAND_TIMEOUT`].
struct Programs;

impl Runner for Programs {
    fn run(&self, program: &str, arguments: &[&str]) -> io::Result<Ran> {
        // Unlike a pipe, a file need not be drained while the program runs.
        let output = File::from(memfd_create("output", MFdFlags::MFD_CLOEXEC)?);
        let mut command = Command::new(program);
        command.args(arguments).env("LC_ALL", "C").env("SYSTEMD_COLORS", "0").stdin(Stdio::null());
        let mut child = command.stdout(output.try_clone()?).stderr(output.try_clone()?).spawn()?;
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(Ran { succeeded: status.success(), output: tail(&output)? });
            }
            if Instant::now() >= deadline {
                child.kill()?;
                child.wait()?;
                return Err(io::Error::other(format!("no result within {} s", COMMAND_TIMEOUT.as_secs())));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
const READ_BYTES_MAX: u64 = 4 << 20;
const ENTRIES_MAX: usize = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_reports_its_status_and_both_streams() {
        let ran = Programs.run("sh", &["-c", "echo out; echo error >&2; exit 3"]).unwrap();
        assert_eq!((ran.succeeded, ran.output.as_str()), (false, "out\nerror\n"));
        assert!(Programs.run("/nonexistent/program", &[]).is_err());
    }
}
