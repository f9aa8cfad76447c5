//! The reference tools for the delta benchmark.
use std::fs;

use anyhow::{Result, anyhow, ensure};
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::bench::corpus::Versions;
use zstd_safe::{CCtx, CParameter, DCtx, DParameter};

use super::Row;
use crate::harness::measure::{Cost, children_cpu, run_command, thread_cpu_s};
use crate::runner::tool;

/// `zstd -LEVEL --patch-from`, with the parameters that the command sets (`FIO_adjustParamsForPatchFromMode` in
/// programs/fileio.c, zstd 1.5.7).
pub(crate) fn patch_from(pair: &Versions, level: i32) -> Result<Row> {
    let error = |code| anyhow!("zstd: {}", zstd_safe::get_error_name(code));
    let length = pair.target.len().max(pair.baseline.len());
    let window_log = (usize::BITS - length.leading_zeros()).clamp(10, 31);
    let mut blocks = vec![0; zstd_safe::compress_bound(pair.target.len())];
    let start = thread_cpu_s()?;
    let mut context = CCtx::create();
    context.set_parameter(CParameter::CompressionLevel(level)).map_err(error)?;
    context.set_parameter(CParameter::WindowLog(window_log)).map_err(error)?;
    context.set_parameter(CParameter::EnableLongDistanceMatching(true)).map_err(error)?;
    context.set_parameter(CParameter::ChecksumFlag(true)).map_err(error)?;
    context.ref_prefix(&pair.baseline).map_err(error)?;
    let bytes = context.compress2(&mut blocks[..], &pair.target).map_err(error)?;
    let encode_s = thread_cpu_s()? - start;
    let mut plain = vec![1; pair.target.len()];
    let start = thread_cpu_s()?;
    let mut context = DCtx::create();
    context.set_parameter(DParameter::WindowLogMax(31)).map_err(error)?;
    context.ref_prefix(&pair.baseline).map_err(error)?;
    let length = context.decompress(&mut plain[..], &blocks[..bytes]).map_err(error)?;
    let decode_s = thread_cpu_s()? - start;
    ensure!(length == pair.target.len() && plain == pair.target, "{} did not round-trip", pair.name);
    Ok(Row { bytes, encode_s, decode_s, ..Row::default() })
}

/// Encodes with `xdelta3 -9`.
pub(crate) fn xdelta(pair: &Versions) -> Result<Row> {
    let mut command = tool("xdelta3")?;
    let scratch = Scratch::new()?;
    let [target, baseline, delta] = ["target", "baseline", "delta"].map(|name| scratch.path().join(name));
    fs::write(&target, &pair.target)?;
    fs::write(&baseline, &pair.baseline)?;
    let window = pair.baseline.len().next_power_of_two().max(1 << 20).to_string();
    command.args(["-9", "-f", "-e", "-B", &window, "-s"]).args([&baseline, &target, &delta]);
    let encode_s = Cost::of(children_cpu, || run_command(&mut command).map(drop))?.cpu_s;
    Ok(Row { bytes: delta.metadata()?.len() as usize, encode_s, decode_s: f64::NAN, ..Row::default() })
}
