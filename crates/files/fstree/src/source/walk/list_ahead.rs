//! Opens and reads directories before the walk reaches them. If the walk needs one that has not been read, that one and
//! the next known ones are read concurrently. Their subdirectories are known from then on.
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dwcp_abi::wire::check_name;
use nix::sys::stat::fstat;

use super::names::{Frame, Scope, Subdirectory};
use super::selecting::sends_all_entries_of;
use crate::filters::MergeFiles;
use crate::paths::selection::Naming;
use crate::paths::temp_name::split;
use crate::source::directory::{Directory, spare_descriptors};
use crate::source::source_file;
use crate::storage::mount_point;
use crate::window::{Operation, Window};

/// The directory at the walk's current name, or `None` if the walk must open it itself and report any error.
pub(super) fn take_current(stack: &mut [Frame]) -> Option<Frame> {
    match std::mem::replace(current(stack)?, Subdirectory::Unavailable) {
        Subdirectory::Read(frame) => Some(*frame),
        Subdirectory::Pending(_) | Subdirectory::Unavailable => None,
    }
}

/// Whether the directory at the walk's current name is known to hold a file that is not excluded.
pub(super) fn current_shows_files(stack: &mut [Frame]) -> bool {
    current(stack).is_some_and(|subdirectory| subdirectory.shows_files())
}

fn current(stack: &mut [Frame]) -> Option<&mut Subdirectory> {
    if matches!(stack.last_mut()?.current_subdirectory()?, Subdirectory::Pending(_)) {
        read_next(stack);
    }
    stack.last_mut()?.current_subdirectory()
}

fn read_next(stack: &mut [Frame]) {
    let mut frontier = Frontier::default();
    stack.iter_mut().rev().for_each(|frame| frontier.add(frame));
    // The subdirectories that turn up now are needed before most of these, so each step leaves a share for them.
    let spare = spare_descriptors().min(DIRECTORIES_MAX.saturating_sub(frontier.directories));
    frontier.pending.truncate(spare / 4);
    let names_max = NAMES_MAX.min((dwcp_sys::limits::mapped_bytes() >> 14) as usize);
    let names_max = names_max.saturating_sub(frontier.names) / 4;
    // Relaxed: the counter guards no data.
    let names = AtomicUsize::new(0);
    let read = |(parent, subdirectory): (&Scope, &mut Subdirectory)| {
        if let Subdirectory::Pending(path) = subdirectory
            && names.load(Ordering::Relaxed) < names_max
        {
            let frame = open(parent, std::mem::take(path)).map(Frame::read);
            names.fetch_add(frame.as_ref().map_or(0, |frame| frame.batch.names.len()), Ordering::Relaxed);
            *subdirectory =
                frame.map_or(Subdirectory::Unavailable, |frame| Subdirectory::Read(Box::new(frame)));
        }
    };
    Window::map_each(Operation::List, frontier.pending, |(parent, _)| &parent.directory.window, read);
}

/// The directories that the walk has not reached.
#[derive(Default)]
struct Frontier<'a> {
    /// The first unread ones in walk order, each with its parent.
    pending: Vec<(&'a Scope, &'a mut Subdirectory)>,
    /// The number of those that have been read, and of their names.
    directories: usize,
    names: usize,
}

impl<'a> Frontier<'a> {
    fn add(&mut self, frame: &'a mut Frame) {
        for subdirectory in &mut frame.batch.subdirectories {
            match subdirectory {
                Subdirectory::Read(below) => {
                    self.directories += 1;
                    self.names += below.batch.names.len();
                    self.add(below);
                }
                // Siblings are read in order, so the later ones are unread too.
                Subdirectory::Pending(_) if self.pending.len() == STEP_MAX => return,
                Subdirectory::Pending(_) => self.pending.push((&frame.scope, subdirectory)),
                Subdirectory::Unavailable => {}
            }
        }
    }
}

/// Opens a subdirectory that is not excluded, if the walk would read it.
fn open(parent: &Scope, path: Vec<u8>) -> Option<Scope> {
    let settings = &parent.settings;
    let place = parent.place(&path);
    // Inside a directory that is sent whole, a name is sent for its own sake even if it also leads to listed paths.
    let naming =
        if place.naming == Naming::Implied && parent.is_whole { Naming::Found } else { place.naming };
    let is_whole = sends_all_entries_of(settings.plan, naming);
    let depth = parent.depth + 1;
    if !is_whole && place.below.is_empty() || depth >= settings.depth_max || check_name(&path).is_err() {
        return None;
    }
    let leaf = split(&path).1;
    let is_beyond = |device| settings.stays_on_file_systems && device != parent.stat.st_dev;
    // Opening a mount point could wait for its server.
    if settings.stays_on_file_systems
        && is_beyond(mount_point::status(&parent.directory, leaf, true).ok()?.st_dev)
    {
        return None;
    }
    let descriptor = source_file::open_directory(&parent.directory, leaf).ok()?;
    let stat = fstat(&descriptor).ok().filter(|stat| !is_beyond(stat.st_dev))?;
    let rules = settings.filters.enter(&parent.rules, &descriptor, &path, MergeFiles::All).ok()?;
    let directory = Directory::with_device(descriptor, stat.st_dev);
    Some(Scope {
        settings: Arc::clone(settings),
        directory,
        stat,
        path,
        depth,
        rules,
        listed: place.below,
        is_whole,
    })
}

/// The directories that are read in one step. This is the default cap of a window.
const STEP_MAX: usize = 64;
/// The limits on the directories that one walk has read ahead, and on their names.
const DIRECTORIES_MAX: usize = 1024;
const NAMES_MAX: usize = 1 << 16;
