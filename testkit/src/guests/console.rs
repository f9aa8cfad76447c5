//! Follows what a guest prints on each of its hosts, and judges it.
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::Hypervisor;
use crate::Wait;

/// The lines of one guest on several hosts, in the order of their arrival.
pub struct Consoles(Arc<Mutex<Vec<Line>>>);

struct Line {
    host: usize,
    at: Instant,
    text: String,
}

/// A write that the guest has seen acknowledged.
#[derive(Debug, Clone, Copy)]
pub struct Record {
    /// Its number.
    pub number: u64,
    /// The index of the host.
    pub host: usize,
    /// When the guest printed it, within a few milliseconds.
    pub at: Instant,
}

impl Consoles {
    /// Starts following a guest that has not run yet.
    pub fn follow(guest: &str, hosts: &[&Hypervisor]) -> Self {
        let lines = Arc::default();
        let (weak, paths) =
            (Arc::downgrade(&lines), hosts.iter().map(|host| host.path(&path(guest))).collect());
        std::thread::spawn(move || read(&weak, paths));
        Self(lines)
    }

    /// All records so far.
    pub fn records(&self) -> Vec<Record> {
        let lines = self.lines();
        lines
            .iter()
            .filter_map(|line| {
                Some(Record { number: number(&line.text, "R ")?, host: line.host, at: line.at })
            })
            .collect()
    }

    /// The last record that each boot has found on the disks.
    pub fn boots(&self) -> Vec<u64> {
        self.lines().iter().filter_map(|line| number(&line.text, "BOOT ")).collect()
    }

    /// How many lines contain this text.
    pub fn count(&self, text: &str) -> usize {
        self.lines().iter().filter(|line| line.text.contains(text)).count()
    }

    /// Waits until the guest has written ten more records on this host.
    pub fn wait_for_work(&self, host: usize) -> Result<()> {
        let since = Instant::now();
        let has_worked = || {
            self.records()
                .iter()
                .rev()
                .take_while(|record| record.at > since)
                .filter(|record| record.host == host)
                .count()
                >= 10
        };
        let waited = Wait::up_to(Duration::from_secs(300))
            .try_until("the guest works", || has_worked() || self.count("BAD") > 0);
        waited.and_then(|()| self.check()).map_err(|error| {
            error.context(format!(
                "its last lines: {:?}",
                Vec::from_iter(self.lines().iter().rev().take(20).map(|line| &line.text))
            ))
        })
    }

    /// Fails if the guest has found anything wrong, or if two copies have written the same record.
    pub fn check(&self) -> Result<()> {
        let mut written = BTreeSet::new();
        for Line { text, host, .. } in self.lines().iter() {
            ensure!(!text.contains("BAD") && !text.contains("panic"), "host {host}: {text}");
            // An older standby writes the later records again.
            if let Some(last) = number(text, "BOOT ") {
                written.retain(|number| *number <= last);
            }
            ensure!(
                number(text, "R ").is_none_or(|number| written.insert(number)),
                "two copies have written {text}"
            );
        }
        Ok(())
    }

    /// The longest time between two records since then, or after the last one.
    pub fn longest_stall(&self, since: Instant) -> Duration {
        let times = self.records().into_iter().map(|record| record.at).filter(|at| *at > since);
        let times = Vec::from_iter([since].into_iter().chain(times).chain([Instant::now()]));
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// The time between the last record on one host and the first on another, for the latest move.
    pub fn downtime(&self) -> Option<Duration> {
        self.records()
            .windows(2)
            .rfind(|pair| pair[0].host != pair[1].host)
            .map(|pair| pair[1].at - pair[0].at)
    }

    fn lines(&self) -> MutexGuard<'_, Vec<Line>> {
        self.0.lock().expect("the reader does not panic")
    }
}

pub(super) fn path(guest: &str) -> String {
    format!("/var/lib/libvirt/images/{guest}.log")
}

/// A move can cut a line in two, and the firmware leaves its last line open, so only two equal numbers count.
fn number(line: &str, prefix: &str) -> Option<u64> {
    let (first, second) = line.rsplit_once(prefix)?.1.split_once(' ')?;
    first.parse().ok().filter(|_| first == second)
}

fn read(lines: &Weak<Mutex<Vec<Line>>>, paths: Vec<PathBuf>) {
    let mut offsets = vec![0; paths.len()];
    let mut buffer = vec![0; 64 << 10];
    while let Some(lines) = lines.upgrade() {
        for (host, path) in paths.iter().enumerate() {
            let length =
                File::open(path).and_then(|file| file.read_at(&mut buffer, offsets[host])).unwrap_or(0);
            let Some(end) = buffer[..length].iter().rposition(|byte| *byte == b'\n') else { continue };
            offsets[host] += end as u64 + 1;
            let text = String::from_utf8_lossy(&buffer[..end]);
            let new =
                text.lines().map(|text| Line { host, at: Instant::now(), text: text.trim().to_owned() });
            lines.lock().expect("a caller does not panic with the lock").extend(new);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}
