//! A disk as its guest sees it, whatever its format and backing files. The server is the guest's QEMU during a backup, and
//! otherwise a `qemu-nbd` of this value's own.
use std::io;
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use super::companion::Companion;
use super::nbd::Client;
use super::state;
use super::virsh::Programs;
use crate::Problem;
use crate::record::GuestFile;

/// One version of a disk, or some ranges of it. Several threads may read at once.
pub struct Export {
    server: Server,
    bytes: u64,
    /// The ranges that are read, in order. Everything else counts as zeros.
    data: Vec<Range<u64>>,
    changes: Option<Vec<Range<u64>>>,
    idle: Mutex<Vec<Client<UnixStream>>>,
}

/// The address of an export.
pub(super) struct Server {
    pub(super) socket: String,
    pub(super) name: String,
    pub(super) process: Option<Companion>,
}

/// One line of `qemu-img map`.
#[derive(Deserialize)]
struct Extent {
    start: u64,
    length: u64,
    zero: bool,
    data: bool,
}

impl Server {
    /// Serves a disk without locking it, so that its guest can start. The caller must check that it has not changed.
    pub(super) fn reading(
        programs: &Programs,
        file: &GuestFile,
        bitmap: Option<&str>,
    ) -> Result<Self, Problem> {
        let mut image = image_of(file);
        image["force-share"] = true.into();
        let mut options = vec!["--read-only", "--shared=0"];
        options.extend(bitmap.into_iter().flat_map(|name| ["--bitmap", name]));
        Self::start(programs, file, &image, &options)
    }

    pub(super) fn writing(programs: &Programs, file: &GuestFile) -> Result<Self, Problem> {
        Self::start(programs, file, &image_of(file), &["--discard=unmap"])
    }

    fn start(
        programs: &Programs,
        file: &GuestFile,
        image: &Value,
        options: &[&str],
    ) -> Result<Self, Problem> {
        let socket = format!("{}/{:016x}.nbd", state::runtime_directory()?, super::random());
        let image = format!("json:{image}");
        let words = [&["qemu-nbd", "--persistent", "--socket", &socket], options, &[&image]].concat();
        let mut process = Companion::server(programs, &words)?;
        let mut server = Self { socket, name: String::new(), process: None };
        while server.connect().is_err() {
            if let Some(reason) = process.failure() {
                return Err(Problem::at("open", &file.path)(reason));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        server.process = Some(process);
        Ok(server)
    }

    pub(super) fn connect(&self) -> io::Result<Client<UnixStream>> {
        Client::new(UnixStream::connect(&self.socket)?, &self.name)
    }

    /// With a bitmap, `data` is false for the ranges that it marks (libvirt.org/kbase/internals/incremental-backup.html).
    fn map(&self, programs: &Programs, bitmap: Option<&str>) -> Result<Vec<Extent>, Problem> {
        let mut image =
            json!({"driver": "nbd", "server": {"type": "unix", "path": self.socket}, "export": self.name});
        if let Some(bitmap) = bitmap {
            image["x-dirty-bitmap"] = format!("qemu:dirty-bitmap:{bitmap}").into();
        }
        let map = programs.run("qemu-img", &["map", "--output=json", &format!("json:{image}")])?;
        serde_json::from_str(&map).map_err(Problem::at("read the map of", &self.socket))
    }
}

impl Export {
    /// With a bitmap, only the ranges that it marks are read.
    pub(super) fn open(programs: &Programs, server: Server, bitmap: Option<&str>) -> Result<Self, Problem> {
        let ranges = |bitmap, selects: fn(&Extent) -> bool| {
            let extents = server.map(programs, bitmap)?.into_iter().filter(selects);
            Ok(joined(extents.map(|extent| extent.start..extent.start + extent.length), 0))
        };
        let mut data = ranges(None, |extent| !extent.zero)?;
        let mut changes = None;
        if bitmap.is_some() {
            let changed = limited(ranges(bitmap, |extent| !extent.data)?);
            data = changed.iter().flat_map(|range| overlaps(&data, range.clone())).collect();
            changes = Some(changed);
        }
        let client = server.connect().map_err(Problem::at("connect to", &server.socket))?;
        Ok(Self { server, bytes: client.bytes, data, changes, idle: Mutex::new(vec![client]) })
    }

    /// The disk's size.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The ranges that have changed since the standby's version, if a bitmap knows them. All others read as zeros.
    #[must_use]
    pub fn changes(&self) -> Option<&[Range<u64>]> {
        self.changes.as_deref()
    }

    /// The ranges within `range` that may have data.
    pub fn data_in(&self, range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        overlaps(&self.data, range)
    }

    /// Reads until the buffer is full or the disk ends, and returns the number of bytes.
    ///
    /// # Errors
    /// The server has gone, or reports an error.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let count = self.bytes.saturating_sub(offset).min(buffer.len() as u64);
        buffer[..count as usize].fill(0);
        let idle = || self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let unused = idle().pop();
        let mut client = unused.map_or_else(|| self.server.connect(), Ok)?;
        for range in self.data_in(offset..offset + count) {
            client.read(
                &mut buffer[(range.start - offset) as usize..(range.end - offset) as usize],
                range.start,
            )?;
        }
        idle().push(client);
        Ok(count as usize)
    }
}

/// QEMU's description of a disk. It names every layer, so that no header can lead to another file.
pub(super) fn image_of(file: &GuestFile) -> Value {
    let layers = file.backing.iter().map(|layer| (&layer.path, &layer.format)).rev();
    layers.chain([(&file.path, &file.format)]).fold(Value::Null, |backing, (path, format)| {
        let protocol = if state::is_device(path) { "host_device" } else { "file" };
        let mut image = json!({"driver": format, "file": {"driver": protocol, "filename": path}});
        if format == "qcow2" {
            image["backing"] = backing;
        }
        image
    })
}

/// The parts of the sorted `ranges` that lie within `window`.
fn overlaps(ranges: &[Range<u64>], window: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let later = &ranges[ranges.partition_point(|range| range.end <= window.start)..];
    let clipped = later.iter().map(move |range| range.start.max(window.start)..range.end.min(window.end));
    clipped.take_while(|range| !range.is_empty())
}

/// Joins the sorted ranges that are at most `gap` apart.
fn joined(ranges: impl IntoIterator<Item = Range<u64>>, gap: u64) -> Vec<Range<u64>> {
    let mut all: Vec<Range<u64>> = Vec::new();
    for range in ranges {
        match all.last_mut() {
            Some(last) if range.start - last.end <= gap => last.end = range.end,
            Some(_) | None => all.push(range),
        }
    }
    all
}

/// Joins the closest ranges until one request can carry them all.
fn limited(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    let mut gap = 64 << 10;
    while ranges.len() > RANGES_MAX {
        ranges = joined(ranges, gap);
        gap *= 2;
    }
    ranges
}

const RANGES_MAX: usize = 200_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlaps_are_clipped_to_the_window() {
        let within = |window| Vec::from_iter(overlaps(&[0..4, 6..8, 10..20], window));
        assert_eq!(within(3..12), [3..4, 6..8, 10..12]);
        assert_eq!(within(4..6), []);
        assert_eq!(within(20..30), []);
    }

    #[test]
    fn a_limited_list_covers_every_change() {
        let changes = Vec::from_iter((0..3 * RANGES_MAX as u64).map(|n| (n * n) << 4..((n * n) << 4) + 1));
        let few = limited(changes.clone());
        assert!(few.len() <= RANGES_MAX);
        assert!(changes.into_iter().all(|range| overlaps(&few, range.clone()).eq([range])));
    }
}
