//! `dwcp compress analyze PATH`: measures each codec's ratio and speed on a file or directory, and derives the goodput
//! at several link speeds. It needs no daemon, reads at most [`SAMPLE_BYTES`] and writes nothing.
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Instant;

use dwcp_compression::{
    ArchiveBaseline, ArchiveIndex, BlockCodec, Choice, Decoder, Encoder, Index, Limits, MatchContext,
    MemoryBaseline, ObjectHistory, Repeats, SingleBaseline, encoded_length_max,
};
use serde::Serialize;

use crate::arguments::{Analyze, Compress};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::table::{Align, Table};
use crate::{output, units};

pub(super) fn run(context: &Context, command: &Compress) -> Result<Code, CliError> {
    let Compress::Analyze(arguments) = command;
    if let Some(baseline) = &arguments.baseline
        && let Some(directory) = [&arguments.path, baseline].into_iter().find(|path| path.is_dir())
    {
        let directory = directory.display();
        return Err(CliError::usage(format!("{directory} is a directory: --baseline compares two files")));
    }
    let sample = Sample::read(&arguments.path)?;
    let mut rows = Vec::new();
    for choice in choices() {
        rows.push(plain(&sample, choice)?);
    }
    if let Some(baseline) = &arguments.baseline {
        rows.extend(delta(arguments, baseline)?);
    }
    let analysis =
        Analysis { schema: "dwcp.compress-analysis/1", files: sample.files, bytes: sample.bytes(), rows };
    if context.json {
        output::json(&analysis)?;
    } else {
        output::result(&render(&analysis))?;
    }
    Ok(Code::Ok)
}

/// Output of `compress analyze --json`.
#[derive(Serialize)]
struct Analysis {
    schema: &'static str,
    files: usize,
    bytes: u64,
    rows: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    codec: String,
    plain_bytes: u64,
    coded_bytes: u64,
    encode_bytes_per_s: u64,
    decode_bytes_per_s: u64,
    /// Goodput at each of [`LINKS_MBIT_PER_S`], limited by the link or by one core, whichever is slower.
    plain_bytes_per_s: [u64; LINKS_MBIT_PER_S.len()],
}

impl Row {
    fn new(codec: String, plain: u64, coded: u64, encode_s: f64, decode_s: f64) -> Self {
        let rate = |seconds: f64| (plain as f64 / seconds.max(1e-9)) as u64;
        let (encode, decode) = (rate(encode_s), rate(decode_s));
        let goodput = |mbit_per_s: u64| {
            let link = (mbit_per_s * 125_000) as f64 * plain as f64 / coded.max(1) as f64;
            encode.min(decode).min(link as u64)
        };
        Self {
            codec,
            plain_bytes: plain,
            coded_bytes: coded,
            encode_bytes_per_s: encode,
            decode_bytes_per_s: decode,
            plain_bytes_per_s: LINKS_MBIT_PER_S.map(goodput),
        }
    }
}

/// Blocks sampled from a path.
struct Sample {
    blocks: Vec<Vec<u8>>,
    files: usize,
}

impl Sample {
    fn read(path: &Path) -> Result<Self, CliError> {
        let mut sample = Self { blocks: Vec::new(), files: 0 };
        let mut left = vec![path.to_owned()];
        let mut entries = 0;
        while let Some(path) = left.pop() {
            entries += 1;
            if sample.bytes() >= SAMPLE_BYTES || entries > ENTRIES_MAX {
                break;
            }
            let kind = fs::symlink_metadata(&path).map_err(|error| cannot_read(&path, &error))?.file_type();
            if kind.is_dir() {
                left.extend(children(&path)?);
            } else if kind.is_file() {
                sample.read_file(&path)?;
            }
        }
        if sample.blocks.is_empty() {
            return Err(CliError::usage(format!("{}: no data to analyze", path.display())));
        }
        Ok(sample)
    }

    fn read_file(&mut self, path: &Path) -> Result<(), CliError> {
        let mut file = File::open(path).map_err(|error| cannot_read(path, &error))?;
        self.files += 1;
        while self.bytes() < SAMPLE_BYTES {
            let mut block = Vec::new();
            let mut part = Read::by_ref(&mut file).take(BLOCK_BYTES as u64);
            part.read_to_end(&mut block).map_err(|error| cannot_read(path, &error))?;
            if block.is_empty() {
                break;
            }
            self.blocks.push(block);
        }
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.blocks.iter().map(|block| block.len() as u64).sum()
    }
}

/// The entries of a directory, sorted so that every run samples the same files.
fn children(path: &Path) -> Result<Vec<PathBuf>, CliError> {
    let entries = fs::read_dir(path).map_err(|error| cannot_read(path, &error))?;
    let paths: Result<Vec<_>, _> = entries.map(|entry| entry.map(|entry| entry.path())).collect();
    let mut paths = paths.map_err(|error| cannot_read(path, &error))?;
    paths.sort_by(|left, right| right.cmp(left));
    Ok(paths)
}

/// The codecs and levels that a node selects from.
fn choices() -> Vec<Choice> {
    let zstd = [1, 3, 6, 9, 12, 15].into_iter().filter_map(|level| Choice::new(BlockCodec::Zstd, level).ok());
    [Choice::RAW, Choice::LZ4, Choice::SNAPPY].into_iter().chain(zstd).collect()
}

fn plain(sample: &Sample, choice: Choice) -> Result<Row, CliError> {
    let limits = limits(BLOCK_BYTES)?;
    let (mut encoder, mut decoder) = (Encoder::new(limits), Decoder::new(limits));
    let (mut coded, mut plain) = (vec![0; encoded_length_max(BLOCK_BYTES)], vec![0; BLOCK_BYTES]);
    let (mut bytes, mut encode_s, mut decode_s) = (0, 0.0, 0.0);
    for block in &sample.blocks {
        let start = Instant::now();
        let length = encoder.encode(block, choice, &mut coded).map_err(failed)?.length;
        encode_s += start.elapsed().as_secs_f64();
        let start = Instant::now();
        decoder.decode(&coded[..length], block.len() as u32, &mut plain).map_err(failed)?;
        decode_s += start.elapsed().as_secs_f64();
        bytes += length as u64;
    }
    let level = if choice.level() > 0 { format!(" {}", choice.level()) } else { String::new() };
    let codec = format!("{:?}{level}", choice.codec()).to_lowercase();
    Ok(Row::new(codec, sample.bytes(), bytes, encode_s, decode_s))
}

/// Encodes the start of a file as a delta in up to three ways. It is encoded chunk by chunk (as in a transfer), with
/// archives unpacked (as on a slow path), and in long blocks (the codec's best case).
fn delta(arguments: &Analyze, baseline: &Path) -> Result<Vec<Row>, CliError> {
    let target = head(&arguments.path)?;
    let bytes = head(baseline)?;
    let known = MemoryBaseline::new(&bytes);
    let index = Index::new(&bytes);
    let Some(against) = MatchContext::whole(&known, &index) else {
        return Err(CliError::general("the baseline is empty"));
    };
    let measure = |name, method| measure_delta(name, &target, &against, method);
    let mut rows = vec![measure("delta", Method::Chunks)?];
    if ArchiveIndex::is_archive(&known) {
        rows.push(measure("delta, unpacked", Method::Unpacked)?);
    }
    rows.push(measure("delta, whole", Method::LongBlocks)?);
    Ok(rows)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Chunks,
    Unpacked,
    LongBlocks,
}

/// Times the delta encoder and the decoder.
fn measure_delta(
    name: &str,
    target: &[u8],
    against: &MatchContext<'_>,
    method: Method,
) -> Result<Row, CliError> {
    let block_bytes = if method == Method::LongBlocks { LONG_BLOCK_BYTES } else { BLOCK_BYTES };
    let limits = limits(dwcp_compression::BLOCK_PLAIN_MAX as usize)?;
    let mut encoder = Encoder::new(limits);
    let mut decoder = Decoder::new(limits);
    let mut block = vec![0; encoded_length_max(block_bytes)];
    let mut plain = vec![0; block_bytes];
    let mut repeats = Repeats::default();
    let mut hint = 0;
    let mut coded_bytes = 0;
    let mut decode_s = 0.0;
    let start = Instant::now();
    let map = (method == Method::Unpacked).then(|| ArchiveIndex::build(against.baseline));
    let map = map.transpose().map_err(failed)?;
    for (offset, chunk) in (0..).step_by(block_bytes).zip(target.chunks(block_bytes)) {
        let before = MemoryBaseline::with_id(against.baseline.id(), &target[..offset]);
        let mut own = ObjectHistory { before: &before, repeats: &mut repeats };
        let coded = encoder
            .encode_delta_in(chunk, Some(&mut own), against, hint, LEVEL, &mut block)
            .map_err(failed)?;
        hint = coded.hint_next;
        let unpack = |index| {
            let archive = ArchiveBaseline { baseline: against.baseline, index };
            encoder.encode_archive(chunk, Some(&before), archive, LEVEL, coded.encoded.length, &mut block)
        };
        let unpacked = map.as_ref().map(unpack).transpose().map_err(failed)?.flatten();
        let length = unpacked.unwrap_or(coded.encoded).length;
        coded_bytes += length as u64;
        let known = SingleBaseline(Some(against.baseline), Some(&before));
        let decode_start = Instant::now();
        decoder.decode_with(&block[..length], chunk.len() as u32, &known, &mut plain).map_err(failed)?;
        decode_s += decode_start.elapsed().as_secs_f64();
    }
    let encode_s = start.elapsed().as_secs_f64() - decode_s;
    Ok(Row::new(name.to_owned(), target.len() as u64, coded_bytes, encode_s, decode_s))
}

fn head(path: &Path) -> Result<Vec<u8>, CliError> {
    let file = File::open(path).map_err(|error| cannot_read(path, &error))?;
    let mut bytes = Vec::new();
    file.take(SAMPLE_BYTES).read_to_end(&mut bytes).map_err(|error| cannot_read(path, &error))?;
    Ok(bytes)
}

fn render(analysis: &Analysis) -> String {
    let mut table = Table::new(&[
        ("CODEC", Align::Left),
        ("BYTES", Align::Right),
        ("SAVED", Align::Right),
        ("ENCODE", Align::Right),
        ("DECODE", Align::Right),
        ("AT 100 MBIT/S", Align::Right),
        ("AT 1 GBIT/S", Align::Right),
        ("AT 10 GBIT/S", Align::Right),
    ])
    .dropping(&["BYTES", "DECODE", "AT 10 GBIT/S"]);
    for row in &analysis.rows {
        let saved = 1000.0 - 1000.0 * row.coded_bytes as f64 / row.plain_bytes.max(1) as f64;
        // A slightly negative value rounds to -0.0; adding 0.0 normalizes it.
        let saved = saved.round() / 10.0 + 0.0;
        let [slow, middle, fast] = row.plain_bytes_per_s.map(units::rate);
        table.row([
            row.codec.clone(),
            units::bytes(row.coded_bytes),
            format!("{saved:.1} %"),
            units::rate(row.encode_bytes_per_s),
            units::rate(row.decode_bytes_per_s),
            slow,
            middle,
            fast,
        ]);
    }
    let files = if analysis.files == 1 { "1 file".to_owned() } else { format!("{} files", analysis.files) };
    format!("{files}, {} sampled, one core\n{}", units::bytes(analysis.bytes), table.render())
}

fn limits(plain_length_max: usize) -> Result<Limits, CliError> {
    Limits::new(plain_length_max as u32, 1000).map_err(failed)
}

fn failed(error: impl std::fmt::Display) -> CliError {
    CliError::general(error.to_string())
}

fn cannot_read(path: &Path, error: &std::io::Error) -> CliError {
    CliError::general(format!("cannot read {}: {error}", path.display()))
}

const LINKS_MBIT_PER_S: [u64; 3] = [100, 1000, 10_000];

/// Maximum number of bytes sampled.
const SAMPLE_BYTES: u64 = 64 * 1024 * 1024;

/// Maximum number of files and directories visited.
const ENTRIES_MAX: usize = 10_000;

/// The size of a chunk on the wire.
const BLOCK_BYTES: usize = 512 * 1024;
const LONG_BLOCK_BYTES: usize = 4 << 20;

/// Zstandard level for literals that are not in the baseline.
const LEVEL: u8 = 3;
