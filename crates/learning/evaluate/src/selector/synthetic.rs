//! Seeded generators of text, tables, numeric arrays and binary records. They widen the selector's training data, and
//! tests use them as fixtures. Each object draws its own parameters, so a family spans many compression ratios.
use std::io::Write;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rand_distr::StandardNormal;

/// A kind of generated data.
#[derive(Debug, Clone, Copy)]
pub struct Family {
    /// The family's name.
    pub name: &'static str,
    fill: fn(&mut StdRng, &mut Vec<u8>, usize),
}

/// All generators.
pub const FAMILIES: [Family; 12] = [
    Family { name: "prose", fill: prose },
    Family { name: "log", fill: log },
    Family { name: "table", fill: table },
    Family { name: "markup", fill: markup },
    Family { name: "symbols", fill: symbols },
    Family { name: "signal", fill: signal },
    Family { name: "floats", fill: floats },
    Family { name: "records", fill: records },
    Family { name: "instructions", fill: instructions },
    Family { name: "sparse", fill: sparse },
    Family { name: "duplicates", fill: duplicates },
    Family { name: "archive", fill: archive },
];

impl Family {
    /// Generates an object of `length` bytes.
    #[must_use]
    pub fn generate(&self, seed: u64, length: usize) -> Vec<u8> {
        let mut out = Vec::with_capacity(length + 4096);
        (self.fill)(&mut StdRng::seed_from_u64(seed), &mut out, length);
        out.truncate(length);
        out
    }
}

/// A value whose logarithm is uniform between those of `low` and `high`.
fn log_uniform(rng: &mut StdRng, low: f64, high: f64) -> f64 {
    low * (high / low).powf(rng.random())
}

/// An index below `count` that follows Zipf's law.
fn zipf(rng: &mut StdRng, count: usize) -> usize {
    (log_uniform(rng, 1.0, count as f64 + 1.0) as usize - 1).min(count - 1)
}

fn words(rng: &mut StdRng, count: usize) -> Vec<String> {
    const LETTERS: &[u8] = b"etaoinshrdlcumwfgypbvkjxqz";
    let mut word = |rank: usize| {
        let length = 2 + rng.random_range(0..=(rank + 2).ilog2().min(9));
        (0..length).map(|_| char::from(LETTERS[zipf(rng, 26) / 2 + zipf(rng, 13)])).collect()
    };
    (0..count).map(&mut word).collect()
}

/// Words with Zipf frequencies, and for each word a few likely successors.
fn prose(rng: &mut StdRng, out: &mut Vec<u8>, length: usize) {
    let count = log_uniform(rng, 500.0, 30_000.0) as usize;
    let (words, predictable) = (words(rng, count), rng.random_range(0.1..0.8));
    let successors: Vec<usize> = (0..4 * count).map(|_| zipf(rng, count)).collect();
    let mut word = 0;
    while out.len() < length {
        word =
            if rng.random_bool(predictable) { successors[4 * word + zipf(rng, 4)] } else { zipf(rng, count) };
        out.extend_from_slice(words[word].as_bytes());
        out.push(if rng.random_ratio(1, 12) { b'\n' } else { b' ' });
    }
}

/// A text field: a counter, a number, an identifier or some words.
struct Field {
    kind: u8,
    values: usize,
}

impl Field {
    fn new(rng: &mut StdRng) -> Self {
        Self { kind: rng.random_range(0..8), values: log_uniform(rng, 2.0, 3000.0) as usize }
    }

    fn write(&self, rng: &mut StdRng, words: &[String], out: &mut Vec<u8>) {
        let value = zipf(rng, self.values);
        let written = match self.kind {
            0 => write!(out, "{}", 1_700_000_000 + out.len() / self.values),
            1 => write!(out, "{}", rng.random_range(0..self.values)),
            2 => write!(out, "{:.3}", rng.random::<f64>() * self.values as f64),
            3 => write!(out, "{:016x}", (value as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            4 => (0..6).try_for_each(|_| write!(out, "{} ", words[zipf(rng, words.len())])),
            _ => write!(out, "{}", words[value % words.len()]),
        };
        written.expect("writing to a vector cannot fail");
    }
}

/// Constant text, followed by a variable field.
struct Slot {
    prefix: String,
    field: Field,
}

/// Writes lines from `templates`, each chosen by Zipf's law.
fn lines(rng: &mut StdRng, words: &[String], templates: &[Vec<Slot>], out: &mut Vec<u8>, length: usize) {
    while out.len() < length {
        for slot in &templates[zipf(rng, templates.len())] {
            out.extend_from_slice(slot.prefix.as_bytes());
            slot.field.write(rng, words, out);
        }
        out.push(b'\n');
    }
}

fn log(rng: &mut StdRng, out: &mut Vec<u8>, length: usize) {
    let (words, count, wordy) = (words(rng, 2000), log_uniform(rng, 2.0, 300.0), rng.random_range(2..14));
    let mut template = |_| {
        let time = Slot { prefix: "2024-05-01 ".into(), field: Field { kind: 0, values: 40 } };
        let slots = (0..rng.random_range(1..5)).map(|_| {
            let text = (0..rng.random_range(1..wordy)).map(|_| format!(" {}", words[zipf(rng, 2000)]));
            Slot { prefix: text.collect::<String>() + "=", field: Field::new(rng) }
        });
        [time].into_iter().chain(slots).collect()
    };
    let templates: Vec<Vec<Slot>> = (0..count as usize).map(&mut template).collect();
    lines(rng, &words, &templates, out, length);
}

fn table(rng: &mut StdRng, out: &mut Vec<u8>, length: usize) {
    let words = words(rng, 3000);
    let row =
        (0..rng.random_range(3..16)).map(|_| Slot { prefix: ",".into(), field: Field::new(rng) }).collect();
    lines(rng, &words, &[row], out, length);
}

/// Records with named and indented fields, like JSON or XML.
fn markup(rng: &mut StdRng, out: &mut Vec<u8>, length: usize) {
    let (words, indent, count) = (words(rng, 3000), " ".repeat(zipf(rng, 24)), 1 + zipf(rng, 8));
    let mut record = |_| {
        let slots = (0..rng.random_range(4..40)).map(|_| {
            let (outer, inner) = (&words[rng.random_range(0..300)], &words[rng.random_range(0..300)]);
            Slot { prefix: format!("\",\n{indent}\"{outer}_{inner}\": \""), field: Field::new(rng) }
        });
        slots.collect()
    };
    let templates: Vec<Vec<Slot>> = (0..count).map(&mut record).collect();
    lines(rng, &words, &templates, out, length);
}

/// Independent symbols from a small alphabet, like DNA, decimal digits, hexadecimal or base64.
fn symbols(rng: &mut StdRng, out: &mut Vec<u8>, length: usize) {
    let (alphabet, width) = ([4, 10, 16, 20, 64, 85][rng.random_range(0..6)], rng.random_range(60..200));
    while out.len() < length {
        out.extend((0..width).map(|_| b'#' + rng.random_range(0..alphabet)));
        out.push(b'\n');
    }
}

/// A noisy autoregressive signal of 8-, 16- or 32-bit integers with silent stretches, like audio or images.
fn signal(rng: &mut StdRng, out: &mut Vec<u8>, length: usize) {
    let (width, silence) = ([1, 2, 2, 4][rng.random_range(0..4)], zipf(rng, 600));
    let (noise, mut level) = (log_uniform(rng, 0.2, if width == 1 { 10.0 } else { 500.0 }), 0.0);
    while out.len() < length {
        for _ in 0..rng.random_range(200..600) {
            level = 0.98 * level + noise * rng.sample::<f64, _>(StandardNormal);
            out.extend_from_slice(&((level + 12.0 * noise) as i32).to_le_bytes()[..width]);
        }
        out.resize(out.len() + (silence - 1.min(silence)) * width, 0);
    }
}

/// Floating-point numbers of 16, 32 or 64 bits, some of them rounded, like model weights or measurements.
fn floats(rng: &mut StdRng, out: &mut Vec<u8>, length: usize) {
    let (format, steps) = (rng.random_range(0..3), log_uniform(rng, 10.0, 1e8));
    while out.len() < length {
        let value = (rng.sample::<f64, _>(StandardNormal) * steps).round() / steps;
        match format {
            0 => out.extend_from_slice(&(value as f32).to_le_bytes()[2..]),
            1 => out.extend_from_slice(&(value as f32).to_le_bytes()),
            _ => out.extend_from_slice(&value.to_le_bytes()),
        }
    }
}

/// Fixed-size binary records of counters, pointers and small numbers, like indexes and symbol tables.
fn records(rng: &mut StdRng, out: &mut Vec<u8>, length: usize) {
    let mut fields: Vec<(Field, u64)> =
        (0..2 + zipf(rng, 12)).map(|_| (Field::new(rng), rng.random())).collect();
    while out.len() < length {
        for (field, state) in &mut fields {
            let value = zipf(rng, field.values) as u64;
            match field.kind {
                0..3 => *state = state.wrapping_add(8 * (value / 16 + 1)),
                3..6 => *state = value,
                6 => *state = (value + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15),
                _ => {}
            }
            out.extend_from_slice(&state.to_le_bytes()[..if field.kind % 3 == 1 { 4 } else { 8 }]);
        }
    }
}

/// Short byte strings with random operands and repeated idioms, like machine code.
fn instructions(rng: &mut StdRng, out: &mut Vec<u8>, length: usize) {
    let opcodes: Vec<[u8; 6]> = (0..2000).map(|_| [0; 6].map(|_| (zipf(rng, 256) * 73) as u8)).collect();
    let (operands, idioms) = (rng.random_range(0.02..0.3), rng.random_range(0.05..0.4));
    while out.len() < length {
        if out.len() > 64 && rng.random_bool(idioms) {
            let start = out.len() - 32 - zipf(rng, out.len() - 32);
            out.extend_from_within(start..start + 4 + zipf(rng, 28));
        }
        let opcode = zipf(rng, opcodes.len());
        out.extend_from_slice(&opcodes[opcode][..2 + opcode % 5]);
        if rng.random_bool(operands) {
            out.extend_from_slice(&rng.random_range(-200_000_i32..200_000).to_le_bytes());
        }
    }
}

/// Runs of zero pages between runs of other data, like disk and memory images.
fn sparse(rng: &mut StdRng, out: &mut Vec<u8>, length: usize) {
    let (empty, pages) = (rng.random_range(0.2..1.0), 1 + zipf(rng, 64));
    let mut content = Vec::new();
    [records, instructions, random, archive][rng.random_range(0..4)](rng, &mut content, length);
    for run in content.chunks_mut(4096 * pages) {
        if rng.random_bool(empty) {
            run.fill(0);
        }
    }
    out.append(&mut content);
}

/// Data in which long stretches repeat at distances that a small sample cannot reveal.
fn duplicates(rng: &mut StdRng, out: &mut Vec<u8>, length: usize) {
    let (repeated, stretch) = (rng.random_range(0.1..0.8), log_uniform(rng, 40.0, 8000.0) as usize);
    let mut content = Vec::new();
    [prose, instructions, markup, log][rng.random_range(0..4)](rng, &mut content, length);
    for fresh in content.chunks(stretch) {
        if out.len() > stretch && rng.random_bool(repeated) {
            let start = rng.random_range(out.len().saturating_sub(200_000)..out.len() - stretch);
            out.extend_from_within(start..start + stretch);
        } else {
            out.extend_from_slice(fresh);
        }
    }
}

/// Members of different kinds, padded like a tar file.
fn archive(rng: &mut StdRng, out: &mut Vec<u8>, length: usize) {
    while out.len() < length {
        let (mut member, size) = (Vec::new(), log_uniform(rng, 10_000.0, 400_000.0) as usize);
        let kinds = [prose, log, markup, signal, records, instructions, random, random];
        kinds[rng.random_range(0..kinds.len())](rng, &mut member, size);
        out.append(&mut member);
        out.resize(out.len().next_multiple_of(512) + 512, 0);
    }
}

fn random(rng: &mut StdRng, out: &mut Vec<u8>, length: usize) {
    out.resize(length, 0);
    rng.fill(&mut out[..]);
}
