//! Measures one link: first tuned iperf3, then a first DWCP transfer of as many bytes as iperf3 delivered. Each tool gets
//! a new emulator with the same seed.
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use dwcp_benches::iperf3::Iperf3;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::wan_pair::WanPair;
use dwcp_wan::Emulator;

use crate::links::Case;

/// The results of both tools on a link.
pub(crate) struct Trial {
    pub(crate) case: Case,
    pub(crate) iperf3: Run,
    pub(crate) dwcp: Run,
}

/// One tool's result.
pub(crate) struct Run {
    bytes: u64,
    seconds: f64,
    /// The fraction of segments that were retransmitted.
    pub(crate) resent: f64,
    void: Option<String>,
}

impl Trial {
    pub(crate) fn measure(case: &Case, scratch: &Scratch) -> Result<Self> {
        let iperf3 = Run::measure(case, |wan| Iperf3::Tuned.run(wan, case.seconds()))?;
        let dwcp =
            Run::measure(case, |wan| dwcp(wan, &scratch.child(&case.number.to_string())?, iperf3.bytes))?;
        Ok(Self { case: case.clone(), iperf3, dwcp })
    }

    /// DWCP's goodput divided by iperf3's.
    pub(crate) fn ratio(&self) -> f64 {
        self.dwcp.utilisation(&self.case) / self.iperf3.utilisation(&self.case)
    }

    /// Why the result is invalid, if it is.
    pub(crate) fn void(&self) -> Option<String> {
        let mut runs = [("DWCP", &self.dwcp), ("iperf3", &self.iperf3)].into_iter();
        runs.find_map(|(name, run)| Some(format!("{} ({name})", run.void.as_ref()?)))
    }
}

impl Run {
    fn measure(case: &Case, tool: impl FnOnce(&Emulator) -> Result<(u64, f64)>) -> Result<Self> {
        let wan = Emulator::start(&case.link()?)?;
        let (bytes, seconds) = tool(&wan)?;
        let tcp = wan.first().tcp_totals()?;
        let resent = tcp.resent as f64 / (tcp.sent + tcp.resent).max(1) as f64;
        Ok(Self { bytes, seconds, resent, void: wan.stop()?.void() })
    }

    /// The goodput as a fraction of the link's rate.
    pub(crate) fn utilisation(&self, case: &Case) -> f64 {
        self.bytes as f64 * 8.0 / self.seconds / case.rate_bits_per_s as f64
    }
}

/// Times a transfer between nodes that have never connected, from the request until the file is verified and stored.
fn dwcp(wan: &Emulator, scratch: &Scratch, bytes: u64) -> Result<(u64, f64)> {
    let source = scratch.path().join("source");
    write_incompressible(&source, bytes)?;
    scratch.keep_free(bytes)?;
    let mut pair = WanPair::start(scratch, wan.first(), wan.second(), Emulator::ADDRESSES[1])?;
    let begun = Instant::now();
    pair.send(&source)?;
    let seconds = begun.elapsed().as_secs_f64();
    Ok((std::fs::metadata(pair.export_dir().join("source"))?.len(), seconds))
}

fn write_incompressible(path: &Path, bytes: u64) -> Result<()> {
    let (mut file, mut stream, mut block) =
        (File::create(path)?, blake3::Hasher::new().finalize_xof(), vec![0; 1 << 20]);
    for start in (0..bytes).step_by(block.len()) {
        stream.fill(&mut block);
        file.write_all(&block[..(bytes - start).min(1 << 20) as usize])?;
    }
    Ok(())
}
