//! `bench images`: sends large images over an emulated link of 1 Gbit/s and 20 ms, beside `rsync -a` and its daemon.
//! Each DWCP transfer uses new dataplanes, so the sender has stored nothing and the receiver has hashed nothing. The
//! files are on tmpfs, or in the directory `DWCP_BENCH_DISK` if that is set. rsync runs with `--fsync`, because DWCP
//! always flushes. Wire bytes count both directions with all headers. Arguments select rows:
//!
//! - `pages`: an image of `DWCP_BENCH_MIB` (default 3072) in which 0.2 % of the 4 KiB pages are rewritten. Targets: wire
//!   bytes at most 1.2 times the changed bytes, in 0.4 of rsync's time.
//! - `shifted`: the same image with 1,000 bytes inserted after its first tenth.
//! - `sparse`: a new file of 1 TiB with 1 MiB of data, and then its next version. Target: 1 s each.
//!
//! `DWCP_BENCH_RSYNC_S` limits each run of rsync (default 60 s); 0 omits it. `DWCP_BENCH_RSYNC_FSYNC=0` omits its
//! `--fsync`.
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_benches::emulated_link::{EmulatedLink, LINKS, SECOND, rsync_daemon, start};
use dwcp_benches::reference_tools::installed;
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use dwcp_benches::wan_pair::WanPair;
use dwcp_wan::{Emulator, unavailable};
use nix::unistd::{Whence, lseek};

/// The source file, and the receiver's copy between transfers.
struct Bench {
    wan: EmulatedLink,
    scratch: Scratch,
    source: PathBuf,
    copy: PathBuf,
    random: blake3::OutputReader,
}

/// The cost of one transfer.
#[derive(Debug, Clone, Copy)]
struct Sent {
    seconds: f64,
    wire_bytes: u64,
}

/// Changes the source, and returns the number of new bytes.
type Change = fn(&mut Bench) -> Result<u64>;

fn main() -> Result<()> {
    if let Some(reason) = unavailable() {
        println!("bench images: skipped: {reason}");
        return Ok(());
    }
    let words: Vec<String> = std::env::args().skip(1).collect();
    let is_chosen = |row: &str| words.is_empty() || words.iter().any(|word| word == row);
    let scratch = if is_on_disk() { Scratch::on_disk()? } else { Scratch::new()? };
    let (source, copy) = (scratch.path().join(NAME), scratch.path().join("copy"));
    let (wan, random) = (EmulatedLink::create(&LINKS[0])?, blake3::Hasher::new().finalize_xof());
    let mut bench = Bench { wan, scratch, source, copy, random };
    println!(
        "{:<14} {:>9} {:>10} {:>10} {:>7} {:>6} {:>7} {:>11} {:>8} {:>10}",
        "row", "MiB", "changed B", "wire B", "s", "CPU s", "RSS MiB", "rsync B", "rsync s", "time ratio"
    );
    if is_chosen("pages") || is_chosen("shifted") {
        bench.create_image(setting("DWCP_BENCH_MIB", 3072) << 20)?;
    }
    let rows: [(&str, Change); 2] = [("pages", Bench::rewrite_pages), ("shifted", Bench::insert_bytes)];
    for (name, change) in rows.into_iter().filter(|(name, _)| is_chosen(name)) {
        bench.row(name, change, "-a")?;
    }
    if is_chosen("sparse") {
        File::create(&bench.source)?.set_len(SPARSE_BYTES)?;
        if bench.copy.exists() {
            fs::remove_file(&bench.copy)?;
        }
        bench.row("sparse", Bench::fill_holes, "-aS")?;
        bench.row("sparse, again", Bench::fill_holes, "-aS")?;
    }
    println!("{}, load {}", bench.wan.link.name, load());
    bench.wan.close()?;
    Ok(())
}

fn is_on_disk() -> bool {
    std::env::var_os("DWCP_BENCH_DISK").is_some()
}

impl Bench {
    /// Writes an incompressible image and its copy. It repeats after [`UNIQUE_BYTES`], so that a file system with
    /// reflinks can hold a large one.
    fn create_image(&mut self, size: u64) -> Result<()> {
        let (mut file, mut block) = (File::create(&self.source)?, vec![0; 1 << 20]);
        for _ in 0..size.min(UNIQUE_BYTES) >> 20 {
            self.random.fill(&mut block);
            io::Write::write_all(&mut file, &block)?;
        }
        for at in (UNIQUE_BYTES..size).step_by(UNIQUE_BYTES as usize) {
            io::copy(&mut File::open(&self.source)?.take(UNIQUE_BYTES.min(size - at)), &mut file)?;
        }
        fs::copy(&self.source, &self.copy)?;
        Ok(())
    }

    fn rewrite_pages(&mut self) -> Result<u64> {
        let pages = fs::metadata(&self.source)?.len() / PAGE_BYTES;
        self.write_randomly(pages / 500, PAGE_BYTES)
    }

    fn fill_holes(&mut self) -> Result<u64> {
        self.write_randomly(16, 64 << 10)
    }

    /// Writes `count` blocks of new data at random aligned offsets.
    fn write_randomly(&mut self, count: u64, bytes: u64) -> Result<u64> {
        let file = File::options().write(true).open(&self.source)?;
        let (blocks, mut block, mut index) =
            (file.metadata()?.len() / bytes, vec![0; bytes as usize], [0; 8]);
        for _ in 0..count {
            self.random.fill(&mut block);
            self.random.fill(&mut index);
            file.write_all_at(&block, u64::from_le_bytes(index) % blocks * bytes)?;
        }
        Ok(count * bytes)
    }

    fn insert_bytes(&mut self) -> Result<u64> {
        let (mut old, mut inserted) = (File::open(&self.source)?, [0; 1000]);
        fs::remove_file(&self.source)?;
        let (mut new, front) = (File::create(&self.source)?, old.metadata()?.len() / 10);
        self.random.fill(&mut inserted);
        io::copy(&mut (&old).take(front), &mut new)?;
        io::Write::write_all(&mut new, &inserted)?;
        old.seek(SeekFrom::Start(front))?;
        io::copy(&mut old, &mut new)?;
        Ok(inserted.len() as u64)
    }

    /// Changes the source and sends it, once for each program.
    fn row(&mut self, name: &str, change: Change, rsync_options: &str) -> Result<()> {
        let changed = change(self)?;
        let (ours, cpu, resident_bytes) = self.dwcp()?;
        let limit = Duration::from_secs(setting("DWCP_BENCH_RSYNC_S", 60));
        let mut rsync = format!("{:>11} {:>8} {:>10}", "-", "-", "-");
        if installed("rsync") && !limit.is_zero() {
            // The copy is current again, so rsync gets its own change. It cannot finish a sparse file in any case.
            if fs::metadata(&self.source)?.len() < SPARSE_BYTES {
                change(self)?;
            }
            rsync = match self.rsync(rsync_options, limit)? {
                Some(Sent { seconds, wire_bytes }) => {
                    format!("{wire_bytes:>11} {seconds:>8.2} {:>10.2}", ours.seconds / seconds)
                }
                None => format!("{:>11} {:>8} {:>10}", "-", format!("> {}", limit.as_secs()), "-"),
            };
        }
        let (mib, cpu_s) = (fs::metadata(&self.source)?.len() >> 20, cpu.as_secs_f64());
        let (Sent { seconds, wire_bytes }, resident_mib) = (ours, resident_bytes >> 20);
        println!(
            "{name:<14} {mib:>9} {changed:>10} {wire_bytes:>10} {seconds:>7.2} {cpu_s:>6.1} {resident_mib:>7} {rsync}"
        );
        Ok(())
    }

    /// Returns the cost, the CPU time of both nodes, and the larger of their peak resident sizes.
    fn dwcp(&self) -> Result<(Sent, Duration, u64)> {
        let mut nodes =
            WanPair::start(&self.scratch, self.wan.first(), self.wan.second(), Emulator::ADDRESSES[1])?;
        let destination = nodes.export_dir().join(NAME);
        let ((), sent) = self.timed(&destination, || nodes.send(&self.source))?;
        let (cpu, (sender, receiver)) = (nodes.cpu()?, nodes.peak_resident_bytes()?);
        drop(nodes);
        let (source, copy) = (File::open(&self.source)?, File::open(&self.copy)?);
        let is_dense = source.metadata()?.len() < SPARSE_BYTES;
        let is_same = has_data_of(&source, &copy)? && (is_dense || has_data_of(&copy, &source)?);
        ensure!(is_same, "the copy differs from its source");
        Ok((sent, cpu, sender.max(receiver)))
    }

    /// Returns `None` if rsync is killed at the limit.
    fn rsync(&self, options: &str, limit: Duration) -> Result<Option<Sent>> {
        let (_daemon, to) = rsync_daemon(&self.wan, &self.scratch, PORT)?;
        let mut client = Command::new("rsync");
        client
            .args([options, "--ignore-times"])
            .args((setting("DWCP_BENCH_RSYNC_FSYNC", 1) == 1).then_some("--fsync"))
            .arg(&self.source)
            .arg(format!("rsync://{SECOND}:{PORT}/data/"));
        let (is_done, sent) = self.timed(&to.join(NAME), || {
            let (mut running, begun) =
                (start(self.wan.first(), client.stdout(Stdio::null()))?, Instant::now());
            while begun.elapsed() < limit {
                if let Some(status) = running.try_wait()? {
                    ensure!(status.success(), "rsync: {status}");
                    return Ok(true);
                }
                sleep(Duration::from_millis(5));
            }
            Ok(false)
        })?;
        Ok(is_done.then_some(sent))
    }

    /// Moves the copy to `destination` for the duration of a transfer. Both files are flushed first.
    fn timed<T>(&self, destination: &Path, transfer: impl FnOnce() -> Result<T>) -> Result<(T, Sent)> {
        File::open(&self.source)?.sync_all()?;
        if self.copy.exists() {
            File::open(&self.copy)?.sync_all()?;
            fs::rename(&self.copy, destination)?;
        }
        let size = fs::metadata(&self.source)?.len();
        if !is_on_disk() && size < SPARSE_BYTES {
            self.scratch.keep_free(size + size / 8)?;
        }
        let ((result, seconds), counted) = self.wan.count(|| {
            let begun = Instant::now();
            Ok((transfer()?, begun.elapsed().as_secs_f64()))
        })?;
        fs::rename(destination, &self.copy)?;
        Ok((result, Sent { seconds, wire_bytes: counted.all.bytes + counted.back.bytes }))
    }
}

/// Whether `second` has the size of `first`, and its bytes outside its holes.
fn has_data_of(first: &File, second: &File) -> Result<bool> {
    let (size, mut at) = (first.metadata()?.len(), 0);
    let (mut own, mut other) = (vec![0; 1 << 20], vec![0; 1 << 20]);
    if second.metadata()?.len() != size {
        return Ok(false);
    }
    while let Ok(start) = lseek(first, at, Whence::SeekData) {
        let length = (size - start as u64).min(own.len() as u64) as usize;
        first.read_exact_at(&mut own[..length], start as u64)?;
        second.read_exact_at(&mut other[..length], start as u64)?;
        if own[..length] != other[..length] {
            return Ok(false);
        }
        at = start + length as i64;
    }
    Ok(true)
}

const NAME: &str = "image";
const PORT: u16 = 5_203;
const PAGE_BYTES: u64 = 4096;
const UNIQUE_BYTES: u64 = 3 << 30;
const SPARSE_BYTES: u64 = 1 << 40;
