//! Finds the moment of a fault by counting the programs' file operations with inotify(7). Unlike a delay, a count means
//! the same step on a fast machine and on a busy one.
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use dwcp_transfersim::Rng;
use nix::poll::{PollFd, PollFlags, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use crate::differential::outcome::entries;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    Start,
    /// After this many reads of the sources' files and directories.
    Read(u64),
    /// After this many creations, writes and renames.
    Write(u64),
    /// After this many names have been removed in any tree.
    Removal(u64),
}

impl Moment {
    pub(crate) fn generate(rng: &mut Rng) -> Self {
        let most = rng.pick(&[3, 8, 20]);
        let count = rng.between(1, most);
        rng.pick(&[
            Self::Read(count),
            Self::Write(count),
            Self::Write(count),
            Self::Removal(count.div_ceil(4)),
        ])
    }
}

pub(crate) struct Operations {
    inotify: OwnedFd,
    /// Counting starts with the first read, because no program can notice a disk that was missing from its start.
    has_read: bool,
}

impl Operations {
    pub(crate) fn watch(root: &Path) -> Self {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).unwrap();
        for (path, _) in entries(root, Path::new("")).iter().filter(|(_, status)| status.is_dir()) {
            let own = if path.starts_with("dst") {
                WatchFlags::CREATE | WatchFlags::MODIFY | WatchFlags::MOVED_TO
            } else {
                WatchFlags::ACCESS
            };
            inotify::add_watch(&inotify, root.join(path), own | WatchFlags::DELETE | WatchFlags::MOVED_FROM)
                .unwrap();
        }
        Self { inotify, has_read: false }
    }

    /// Returns whether the moment has come before `gives_up` held.
    pub(crate) fn wait_for(&mut self, moment: Moment, gives_up: impl Fn() -> bool) -> bool {
        let (mut remaining, counted) = match moment {
            Moment::Start => return true,
            Moment::Read(count) => (count, ReadFlags::ACCESS),
            Moment::Write(count) => (count, ReadFlags::CREATE | ReadFlags::MODIFY | ReadFlags::MOVED_TO),
            Moment::Removal(count) => (count, ReadFlags::DELETE | ReadFlags::MOVED_FROM),
        };
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(&self.inotify, &mut buffer);
        while remaining > 0 {
            if let Ok(event) = reader.next() {
                self.has_read |= event.events().contains(ReadFlags::ACCESS);
                remaining -= u64::from(self.has_read && event.events().intersects(counted));
            } else if poll(&mut [PollFd::new(self.inotify.as_fd(), PollFlags::POLLIN)], POLL_MS) == Ok(0)
                && gives_up()
            {
                return false;
            }
        }
        true
    }
}

const POLL_MS: u8 = 50;
