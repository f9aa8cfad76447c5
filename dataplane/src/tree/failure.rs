//! What can go wrong with one entry or with a whole tree, in words that name the path and the way out.
use super::name::Shown;
use super::volumes::VolumeIndex;
use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::{Code, FailedEntry};
use nix::errno::Errno;

/// One entry that did not make it; the job goes on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// Relative path of the entry, as the sender names it.
    pub path: Vec<u8>,
    /// The object's number, where the entry is one: nothing of it should be sent.
    pub object: Option<u64>,
    /// For programs.
    pub code: Code,
    /// For people: path, cause and way out.
    pub text: String,
    /// Nothing went wrong, as with [`dwcp_abi::wire::FLAG_LEFT_OUT`].
    pub left_out: bool,
}

impl Failure {
    /// Its line at the end of the job.
    #[must_use]
    pub fn line(&self) -> String {
        failure_line(&self.path, &self.text, self.left_out)
    }
}

/// What is said of an entry, with its path marked where the text begins with that.
pub(crate) fn failure_line(path: &[u8], text: &str, is_left_out: bool) -> String {
    let shortened = shortened(path);
    let path = Shown(path).to_string();
    let begins = [&path, &shortened].into_iter().find_map(|path| text.strip_prefix(path.as_str()));
    match begins.and_then(|rest| rest.strip_prefix(": ")).filter(|_| !path.is_empty()) {
        Some(why) => FailedEntry { path: &path, is_left_out, why }.to_string(),
        None => text.to_owned(),
    }
}

/// The same where the text says nothing but why.
pub(crate) fn line_of(path: &[u8], why: &str, is_left_out: bool) -> String {
    FailedEntry { path: &Shown(path).to_string(), is_left_out, why }.to_string()
}

/// A path as texts about it begin. Those are cut where they are long, and the cause stands behind the path: so the
/// middle of a long one is left out.
pub(super) fn shortened(path: &[u8]) -> String {
    let mut shown = Shown(path).to_string();
    if shown.len() > PATH_BYTES_MAX {
        let (from, to) = (PATH_BYTES_MAX / 4, shown.len() - PATH_BYTES_MAX / 4 * 3);
        shown.replace_range(shown.floor_char_boundary(from)..shown.ceil_char_boundary(to), "…");
    }
    shown
}

/// Two of them and a cause have room in what people get to see of a text (`control/src/jobs/dataplane.rs`).
const PATH_BYTES_MAX: usize = 400;

/// Failures of a call that may have any number of them: the first are kept.
#[derive(Debug, Default)]
pub(super) struct Failures {
    pub(super) kept: Vec<Failure>,
    pub(super) count: u64,
}

impl Failures {
    /// Counts a failure.
    pub(super) fn push(&mut self, failure: Failure) {
        self.count += 1;
        if self.kept.len() < FAILURES_KEPT_MAX {
            self.kept.push(failure);
        }
    }
}

const FAILURES_KEPT_MAX: usize = 100;

/// Why a call of this module failed.
#[derive(Debug, thiserror::Error)]
pub enum TreeError {
    /// The peer's pack breaks the format: nothing after the bad entry was looked at.
    #[error("malformed pack: {0}")]
    Malformed(#[from] CodecError),
    /// The pack's bytes are not those that were sent: none of it was looked at, and it may come again.
    #[error("a pack was damaged on its way: its digest does not match; start the job again")]
    Damaged,
    /// The destination cannot be used, is full, over quota or read-only: the job should stop.
    #[error("{}", .0.text)]
    Destination(Failure),
    /// This one entry failed; the job may go on.
    #[error("{}", .0.text)]
    Entry(Failure),
}

impl TreeError {
    /// The code to report.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::Malformed(_) => Code::Protocol,
            Self::Damaged => Code::Integrity,
            Self::Destination(failure) | Self::Entry(failure) => failure.code,
        }
    }
}

/// A failed step, before it is known which entry and which job it belongs to.
#[derive(Debug, Clone)]
pub(super) struct Problem {
    pub(super) code: Code,
    pub(super) text: String,
    /// Every further entry would fail too.
    pub(super) stops_job: bool,
    /// Nothing is wrong: what is there is of a kind that is not sent.
    pub(super) left_out: bool,
}

impl Problem {
    /// A refusal that no system call is to blame for.
    pub(super) fn new(code: Code, path: &[u8], text: &str) -> Self {
        Self { code, text: format!("{}: {text}", shortened(path)), stops_job: false, left_out: false }
    }

    /// A system call that failed while it tried to `action` the path.
    pub(super) fn system(errno: Errno, action: &str, path: &[u8]) -> Self {
        let (cause, way_out, hidden) = (errno.desc(), way_out(errno), hidden(errno, path));
        let text = format!("{}: cannot {action}: {cause}{way_out}{hidden}", shortened(path));
        Self { code: code(errno), text, stops_job: false, left_out: false }
    }

    /// As [`Problem::system`], for a source or destination path. `EXDEV` means that a symlink leaves the export.
    pub(super) fn resolving(errno: Errno, action: &str, path: &[u8]) -> Self {
        let (code, cause) = match errno {
            Errno::EXDEV => (Code::Forbidden, LEAVES_EXPORT),
            Errno::ELOOP => (Code::Io, "too many levels of symbolic links; check the links in the path"),
            Errno::ENOTDIR => {
                (Code::Io, "Not a directory; a file is in the way: remove it or choose another path")
            }
            _ => return Self::system(errno, action, path),
        };
        Self::new(code, path, &format!("cannot {action}: {cause}"))
    }

    /// As [`Problem::system`], for a call on the file system of this index: what is full or read-only there will
    /// be so for the next entry, and the destination's own file system ends the job.
    pub(super) fn storage(errno: Errno, action: &str, path: &[u8], volume: VolumeIndex) -> Self {
        let stops_job = volume.is_root() && matches!(errno, Errno::ENOSPC | Errno::EDQUOT | Errno::EROFS);
        Self { stops_job, ..Self::system(errno, action, path) }
    }

    /// Names the entry.
    pub(super) fn of(self, path: &[u8], object: Option<u64>) -> Failure {
        Failure { path: path.to_vec(), object, code: self.code, text: self.text, left_out: self.left_out }
    }
}

/// A system call that failed while it tried to `action` a path, for the peer that named it.
pub(crate) fn refusal(errno: Errno, action: &str, path: &[u8]) -> (Code, String) {
    let Problem { code, text, .. } = Problem::system(errno, action, path);
    (code, text)
}

const LEAVES_EXPORT: &str = "a symbolic link in the path leads out of the export; export its target, or choose \
    another path";

fn code(errno: Errno) -> Code {
    match errno {
        Errno::ENOSPC | Errno::EDQUOT => Code::NoSpace,
        Errno::EACCES | Errno::EPERM | Errno::EROFS => Code::Forbidden,
        Errno::ENOENT => Code::NotFound,
        Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM => Code::Busy,
        _ => Code::Io,
    }
}

/// What people see in their shell and a service does not (systemd.exec(5): PrivateTmp=, ProtectHome=).
fn hidden(errno: Errno, path: &[u8]) -> &'static str {
    let is_below = |places: [&[u8]; 2]| places.iter().any(|place| path.starts_with(place));
    match errno {
        Errno::ENOENT if is_below([b"/tmp/", b"/var/tmp/"]) => {
            "; a service has a /tmp of its own: use another place, such as /srv"
        }
        Errno::ENOENT | Errno::EACCES if is_below([b"/home/", b"/root/"]) => {
            "; a service sees no home directories: use another place, such as /srv"
        }
        _ => "",
    }
}

fn way_out(errno: Errno) -> &'static str {
    match errno {
        Errno::ENOSPC => "; free space or choose another destination",
        Errno::EDQUOT => "; raise the quota or choose another destination",
        Errno::EROFS => {
            "; mount it writable, let the service write there (ReadWritePaths=), or choose another destination"
        }
        Errno::EACCES => "; give the user that runs dwcp-dataplane the right to do so",
        // What nobody may do, root included, or only the owner.
        Errno::EPERM => {
            "; it or its directory may be immutable (`lsattr` shows that, `chattr -i` ends it), or the user that \
                runs dwcp-dataplane lacks the right to do so"
        }
        Errno::EISDIR | Errno::ENOTEMPTY | Errno::EEXIST => {
            "; a directory of that name is in the way: remove it or choose another destination"
        }
        Errno::ENOTDIR | Errno::ELOOP => {
            "; a file or link is in the way, and links are not followed: remove it or choose another path"
        }
        Errno::ENAMETOOLONG => "; shorten the name or choose a file system that allows it",
        Errno::EMFILE | Errno::ENFILE => "; raise the limit of open files (LimitNOFILE)",
        Errno::EFBIG => "; choose a file system that allows files of this size",
        Errno::ENOENT => "; check the path, or choose another one",
        Errno::EOPNOTSUPP | Errno::ENOSYS => "; its file system does not support this: choose another one",
        Errno::EIO => "; its disk may be failing: see what the kernel says there (`dmesg`)",
        Errno::ENOMEM => "; free memory there, or raise the limit (MemoryMax=)",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_host_lacks_for_a_moment_is_tried_again() {
        let codes = [Errno::EMFILE, Errno::ENFILE, Errno::ENOMEM, Errno::ENOENT, Errno::EACCES]
            .map(|errno| refusal(errno, "open it", b"in/a").0);
        assert_eq!(codes, [Code::Busy, Code::Busy, Code::Busy, Code::NotFound, Code::Forbidden]);
    }

    #[test]
    fn a_line_marks_the_path_that_it_begins_with() {
        let problem = Problem { left_out: true, ..Problem::new(Code::Io, b"a: b\n", "a pipe") };
        let line = problem.of(b"a: b\n", None).line();
        let entry = FailedEntry { path: r"a: b\n", is_left_out: true, why: "a pipe" };
        assert_eq!(FailedEntry::parse(&line), Some(entry));
        // The source as it was named, and not as it would arrive.
        let problem = Problem::new(Code::Io, b"/srv/a", "a pipe");
        assert_eq!(problem.of(b"a", None).line(), "/srv/a: a pipe");
    }

    #[test]
    fn a_long_path_leaves_room_for_the_cause() {
        let path = ["é".repeat(100), "d/".repeat(435), "leaf".to_owned()].concat();
        let problem = Problem::system(Errno::ENOSPC, "write it", path.as_bytes());
        let text = &problem.text;
        assert!(text.len() < 1024 && text.contains("/leaf: cannot write it: "), "{text}");
        // Programs get all of it.
        let line = problem.of(path.as_bytes(), None).line();
        assert_eq!(FailedEntry::parse(&line).map(|entry| entry.path), Some(path.as_str()));
    }

    #[test]
    fn what_happens_to_anybody_has_a_way_out() {
        for errno in [Errno::ENOENT, Errno::EIO, Errno::ENOMEM, Errno::EACCES, Errno::ENOSPC] {
            let text = Problem::system(errno, "read it", b"/srv/a").text;
            assert!(text.contains(&format!("{}; ", errno.desc())), "{text}");
        }
    }

    #[test]
    fn what_not_even_root_may_do_has_a_way_out_of_its_own() {
        let text = |errno| Problem::system(errno, "put it in place", b"in/a").text;
        assert!(text(Errno::EPERM).contains("lsattr") && !text(Errno::EACCES).contains("lsattr"));
    }

    #[test]
    fn what_a_service_does_not_see_is_said() {
        let text = |errno, path: &[u8]| Problem::system(errno, "read it", path).text;
        assert!(text(Errno::ENOENT, b"/tmp/a").contains("a /tmp of its own"));
        assert!(text(Errno::EACCES, b"/home/ada/a").contains("no home directories"));
        assert!(!text(Errno::ENOENT, b"/srv/a").contains("service"));
    }
}
