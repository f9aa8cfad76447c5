//! The guest's only program. Twenty times a second it changes 50 pages of RAM, writes a numbered record through to one of
//! its disks, prints `R` and its number twice, and checks some older pages and records. It prints `BAD` for anything that is wrong.
//!
//! The disks take the records in turn, so they are from one instant exactly if no number is missing. The program checks
//! that when it starts, prints `BOOT` with the last number, and continues from there.
//!
//! Its arguments are the offset of the records in MiB, the MiB of RAM to use, and the disks.
use std::fs::File;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::time::{Duration, Instant};

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [offset, memory] = [0, 1].map(|index| arguments[index].parse::<usize>().unwrap() << 20);
    let open =
        |path| File::options().read(true).write(true).custom_flags(O_DIRECT | O_DSYNC).open(path).unwrap();
    let disks = Disks { files: arguments[2..].iter().map(open).collect(), offset: offset as u64 };
    let mut unaligned = vec![0; SCAN_BYTES + PAGE_BYTES];
    let start = unaligned.as_ptr().align_offset(PAGE_BYTES);
    let buffer = &mut unaligned[start..start + SCAN_BYTES];
    let mut number = disks.scan(buffer);
    let mut memory = Memory::new(memory / PAGE_BYTES);
    println!("BOOT {number} {number}");
    let page = &mut buffer[..PAGE_BYTES];
    let mut checked = 0;
    loop {
        let due = Instant::now() + Duration::from_millis(50);
        number += 1;
        memory.change_and_check(number);
        page.copy_from_slice(&record(number));
        let (file, position) = disks.place(number);
        file.write_all_at(page, position).unwrap();
        println!("R {number} {number}");
        for _ in 0..2 {
            checked =
                if checked < number { (checked + 1).max(disks.oldest(number)) } else { disks.oldest(number) };
            let (file, position) = disks.place(checked);
            if file.read_exact_at(page, position).is_err() || *page != record(checked) {
                println!("BAD record {checked}");
            }
        }
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
    }
}

struct Disks {
    files: Vec<File>,
    offset: u64,
}

impl Disks {
    /// An odd stride visits every slot, and scatters the writes.
    fn place(&self, number: u64) -> (&File, u64) {
        let count = self.files.len() as u64;
        (
            &self.files[(number % count) as usize],
            self.offset + (number / count * 6007 % SLOTS) * PAGE_BYTES as u64,
        )
    }

    /// The oldest record that has not been overwritten.
    fn oldest(&self, newest: u64) -> u64 {
        newest.saturating_sub(SLOTS * self.files.len() as u64) + 1
    }

    /// Returns the highest number.
    fn scan(&self, buffer: &mut [u8]) -> u64 {
        let mut numbers = Vec::new();
        for file in &self.files {
            for start in (0..SLOTS * PAGE_BYTES as u64).step_by(SCAN_BYTES) {
                file.read_exact_at(buffer, self.offset + start).unwrap();
                for page in buffer.chunks(PAGE_BYTES).filter(|page| page.starts_with(MARK)) {
                    let number = u64::from_le_bytes(page[8..16].try_into().unwrap());
                    numbers.extend((*page == record(number)).then_some(number));
                }
            }
        }
        numbers.sort_unstable();
        let newest = numbers.last().copied().unwrap_or(0);
        if !numbers.iter().copied().eq(self.oldest(newest)..=newest) {
            println!("BAD disks: {} records up to {newest}", numbers.len());
        }
        newest
    }
}

fn record(number: u64) -> Vec<u8> {
    let mut state = number;
    let mut bytes = [*MARK, number.to_le_bytes()].concat();
    bytes.extend((2..PAGE_WORDS).flat_map(|_| random(&mut state).to_le_bytes()));
    bytes
}

/// Half of each page is random, and the rest is zero.
struct Memory {
    pages: Vec<[u64; PAGE_WORDS]>,
    sums: Vec<u64>,
    state: u64,
}

impl Memory {
    fn new(count: usize) -> Self {
        let mut memory =
            Self { pages: vec![[0; PAGE_WORDS]; count], sums: vec![0; count], state: u64::MAX / 3 };
        (0..count).for_each(|index| memory.change(index, PAGE_WORDS / 2));
        memory
    }

    /// The changes fall into the first quarter of the pages, and one in four is large.
    fn change_and_check(&mut self, round: u64) {
        for step in 0..50 {
            let index = random(&mut self.state) as usize % (self.pages.len() / 4);
            self.check(index);
            self.change(index, if step % 4 == 0 { PAGE_WORDS / 2 } else { 8 });
            self.check((round as usize * 50 + step) % self.pages.len());
        }
    }

    fn change(&mut self, index: usize, words: usize) {
        self.pages[index][..words].fill_with(|| random(&mut self.state));
        self.sums[index] = sum(&self.pages[index]);
    }

    fn check(&self, index: usize) {
        if sum(std::hint::black_box(&self.pages[index])) != self.sums[index] {
            println!("BAD page {index}");
        }
    }
}

fn sum(words: &[u64]) -> u64 {
    words.iter().fold(0, |sum, word| sum.rotate_left(7) ^ word)
}

/// SplitMix64 (Steele et al., 2014).
fn random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// The number of records on one disk.
const SLOTS: u64 = 16_384;
const PAGE_BYTES: usize = 4096;
const PAGE_WORDS: usize = PAGE_BYTES / 8;
const SCAN_BYTES: usize = 1 << 20;
const MARK: &[u8; 8] = b"a record";
/// The values of x86-64, which is the guest's architecture.
const O_DIRECT: i32 = 0o40_000;
const O_DSYNC: i32 = 0o10_000;
