//! `dwcp bench io`: measures the kernel's I/O methods and shows which ones the dataplane uses. It needs no daemon and
//! sends only over loopback.
use dwcp_sys::io_calibration::{IoMode, Measurement, TrialError, decide, measure, median, remembered};
use dwcp_sys::proactor::{Options, Proactor, ReceiveMode};
use serde::Serialize;

use crate::arguments::Bench;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::table::{Align, Table};
use crate::{output, units};

pub(super) fn run(context: &Context, command: &Bench) -> Result<Code, CliError> {
    let Bench::Io { state } = command;
    let mut measured: Vec<Result<Vec<Measurement>, String>> = IoMode::ALL.map(|_| Ok(Vec::new())).into();
    for _ in 0..ROUNDS {
        for (way, measured) in IoMode::ALL.into_iter().zip(&mut measured) {
            let Ok(found) = measured else { continue };
            match measure(way, ROUND_BYTES) {
                Ok(measurement) => found.push(measurement),
                Err(TrialError::NotOffered(why)) => *measured = Err(why),
                Err(TrialError::System(error)) => {
                    return Err(CliError::general(format!("{}: {error}", way.name())));
                }
            }
        }
    }
    let measured: Vec<_> = measured.into_iter().map(|found| found.map(|found| median(&found))).collect();
    let result = result(&measured, remembered(&state.path), features()?);
    if context.json {
        output::json(&result)?;
    } else {
        output::result(&render(&result))?;
    }
    Ok(Code::Ok)
}

/// Output of `bench io --json`.
#[derive(Serialize)]
struct BenchResult {
    schema: &'static str,
    ways: Vec<Row>,
    features: Vec<Feature>,
}

#[derive(Debug, Serialize)]
struct Row {
    way: &'static str,
    /// Absent if the kernel does not support the method or the dataplane never uses it.
    bytes_per_s: Option<u64>,
    cpu_s_per_gib: Option<f64>,
    taken: bool,
    reason: String,
}

/// A kernel feature that the proactor requests.
#[derive(Serialize)]
struct Feature {
    name: String,
    on: bool,
    reason: String,
}

/// `chosen` is the dataplane's receive mode for large spans, if it has calibrated one.
fn result(
    measured: &[Result<Measurement, String>],
    chosen: Option<ReceiveMode>,
    features: Vec<Feature>,
) -> BenchResult {
    let found = |way: IoMode| {
        let at = IoMode::ALL.iter().position(|found| *found == way)?;
        measured.get(at)?.as_ref().ok().copied()
    };
    let selector = Selector { chosen, plain: found(IoMode::Plain), late: found(IoMode::LowWater) };
    let ways = IoMode::ALL.into_iter().zip(measured).map(|(way, measured)| {
        let (taken, reason) = match measured {
            Ok(measured) => selector.decision(way, measured.copied),
            Err(why) => (false, format!("not supported here: {why}")),
        };
        let measured = measured.as_ref().ok();
        Row {
            way: way.name(),
            bytes_per_s: measured.map(|measured| measured.bytes_per_s as u64),
            cpu_s_per_gib: measured.map(|measured| (measured.cpu_s_per_gib * 1000.0).round() / 1000.0),
            taken,
            reason,
        }
    });
    let unused = UNUSED_WAYS.map(|(way, why)| Row {
        way,
        bytes_per_s: None,
        cpu_s_per_gib: None,
        taken: false,
        reason: format!("not measured: {why}"),
    });
    BenchResult { schema: "dwcp.bench-io/1", ways: ways.chain(unused).collect(), features }
}

/// Determines the receive mode for large spans: the dataplane's choice, or else the one these results imply.
struct Selector {
    chosen: Option<ReceiveMode>,
    plain: Option<Measurement>,
    late: Option<Measurement>,
}

impl Selector {
    /// Whether the dataplane uses this method, and why. `copied` is whether the kernel reported copying the data.
    fn decision(&self, way: IoMode, copied: bool) -> (bool, String) {
        let (taken, reason) = match way {
            IoMode::Plain if self.waits() => (true, "used for small frames and all TLS records"),
            IoMode::Plain => (true, "no other method is cheaper"),
            IoMode::ZeroCopy if copied => {
                (true, "tried on each low-RTT connection; over loopback the kernel reports that it copies")
            }
            IoMode::ZeroCopy => (true, "tried on each low-RTT connection; here the kernel copies nothing"),
            IoMode::LowWater => return (self.waits(), self.comparison()),
            IoMode::FileRead => (true, "every byte is hashed and checked"),
        };
        (taken, reason.to_owned())
    }

    /// Whether large frames on plaintext lanes are received with a low-water mark.
    fn waits(&self) -> bool {
        let measured_choice = || Some(decide(self.plain?, self.late?));
        self.chosen.or_else(measured_choice) == Some(ReceiveMode::LowWater)
    }

    /// Describes the source of that choice and its cost in this run.
    fn comparison(&self) -> String {
        let who = match self.chosen {
            Some(_) => "as the dataplane has measured; now",
            None => "the dataplane has not measured yet; now",
        };
        let (Some(plain), Some(late)) = (self.plain, self.late) else { return who.to_owned() };
        let (cpu, rate) = (late.cpu_s_per_gib / plain.cpu_s_per_gib, late.bytes_per_s / plain.bytes_per_s);
        format!("{who} {cpu:.2} of the CPU time of RECV alone, {rate:.2} of its rate")
    }
}

/// The features that a worker's proactor gets on this host.
fn features() -> Result<Vec<Feature>, CliError> {
    let proactor =
        Proactor::open(&Options::default()).map_err(|error| CliError::general(error.to_string()))?;
    let backend =
        Feature { name: proactor.features().backend().to_string(), on: true, reason: String::new() };
    let of_proactor = proactor.features().iter().map(|feature| Feature {
        name: feature.name.to_owned(),
        on: feature.refusal.is_none(),
        reason: feature.refusal.clone().unwrap_or_default(),
    });
    let unused = UNUSED_FEATURES.map(|(name, why)| Feature {
        name: name.into(),
        on: false,
        reason: format!("not used: {why}"),
    });
    Ok([backend].into_iter().chain(of_proactor).chain(unused).collect())
}

fn render(result: &BenchResult) -> String {
    let mut ways = Table::new(&[
        ("WAY", Align::Left),
        ("RATE", Align::Right),
        ("CPU S/GIB", Align::Right),
        ("TAKEN", Align::Left),
        ("WHY", Align::Left),
    ])
    .dropping(&["CPU S/GIB"]);
    for row in &result.ways {
        ways.row([
            row.way.to_owned(),
            row.bytes_per_s.map_or("-".into(), units::rate),
            row.cpu_s_per_gib.map_or("-".into(), |seconds| format!("{seconds:.2}")),
            if row.taken { "yes" } else { "no" }.to_owned(),
            row.reason.clone(),
        ]);
    }
    let mut features = Table::new(&[("FEATURE", Align::Left), ("", Align::Left), ("WHY", Align::Left)]);
    for feature in &result.features {
        let state = if feature.on { "on" } else { "off" };
        features.row([feature.name.clone(), state.to_owned(), feature.reason.clone()]);
    }
    format!("{}\n{}", ways.render(), features.render())
}

/// Methods and features that the dataplane never uses, with the reasons. Scripts may look for these names in the output.
const UNUSED_WAYS: [(&str, &str); 3] = [
    ("SEND, multishot RECV", "chunks have their own buffers, so it would add a copy"),
    ("SEND, RECV with SQPOLL", "occupies a core that a worker could use"),
    ("file: splice", "bypasses user space, so no hashing, checksums or TLS"),
];
const UNUSED_FEATURES: [(&str, &str); 2] = [
    ("NAPI busy polling", "occupies a core to save microseconds, which is negligible on long paths"),
    ("zero-copy receive", "needs exclusive use of a NIC queue"),
];
const ROUNDS: usize = 5;
const ROUND_BYTES: u64 = 128 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_follows_the_measurements() {
        let measured = |cpu_s_per_gib| Ok(Measurement { bytes_per_s: 4e9, cpu_s_per_gib, copied: false });
        let mut all: Vec<_> = IoMode::ALL.map(|_| measured(0.5)).into();
        let late = |all: &[_], chosen| result(all, chosen, Vec::new()).ways.remove(2);
        assert!(!late(&all, None).taken);
        all[2] = measured(0.3);
        let row = late(&all, None);
        assert!(
            row.taken && row.reason.contains("not measured yet") && row.reason.contains("0.60"),
            "{row:?}"
        );
        let row = late(&all, Some(ReceiveMode::WaitAll));
        assert!(!row.taken && row.reason.starts_with("as the dataplane has measured"), "{row:?}");
        all[2] = Err("no such call".to_owned());
        let result = result(&all, Some(ReceiveMode::LowWater), Vec::new());
        assert!(!result.ways[2].taken);
        let text = render(&result);
        assert!(text.contains("not supported here: no such call") && text.contains("0.50"), "{text}");
    }

    #[test]
    fn zero_copy_reports_whether_the_kernel_copied() {
        let reason = |copied| {
            let measured = Ok(Measurement { bytes_per_s: 4e9, cpu_s_per_gib: 0.5, copied });
            result(&[measured.clone(), measured], None, Vec::new()).ways.remove(1).reason
        };
        assert!(
            reason(true).ends_with("reports that it copies") && reason(false).ends_with("copies nothing")
        );
    }
}
