//! The result of a trial, in which a worker encoded one chunk with the choices of both rules. Control scores it for the
//! gate and appends it to the node's training log as one line of JSON. It contains no payload and no names.
use dwcp_compression::{
    Choice,
    selector::{CANDIDATES, FEATURES, Features, Outcome, Resources},
};
use serde::{Deserialize, Serialize};

use crate::gate::Losses;

/// The number of bytes that [`is_log`] needs.
pub const HEAD_BYTES: u64 = HEAD.len() as u64;
/// A choice counts as correct if it costs at most this much more than the best one.
pub const TOLERANCE: f64 = 1.05;

const HEAD: &str = "{\"dwcp.selector-trial/1\":";

/// Whether a file that starts with `head` is a training log.
pub fn is_log(head: &[u8]) -> bool {
    head.starts_with(HEAD.as_bytes())
}

/// One trial.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct TrialRecord {
    /// The chunk's features.
    pub features: [f32; FEATURES],
    /// The chunk's length.
    pub plain_length: u32,
    /// The rate of the link.
    pub link_bytes_per_s: u64,
    /// The cores that encode, in thousandths.
    pub cores_thousandths: u32,
    /// The host's usual encoding time divided by the reference host's.
    pub slowdown: f32,
    /// The result of the heuristic's choice.
    pub heuristic: Measurement,
    /// The result of the model's choice.
    pub model: Measurement,
}

/// The result of one choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measurement {
    /// The index in [`CANDIDATES`]; `None` for raw.
    pub candidate: Option<u8>,
    /// The compressed length.
    pub coded_length: u32,
    /// The encoding time.
    pub encode_ns: u64,
}

#[derive(Serialize, Deserialize)]
enum Line {
    #[serde(rename = "dwcp.selector-trial/1")]
    Trial(TrialRecord),
}

impl TrialRecord {
    /// Whether a worker could have measured this.
    pub fn is_valid(&self) -> bool {
        let is_valid = |result: Measurement| {
            result.candidate.is_none_or(|index| usize::from(index) < CANDIDATES.len())
                && (1..=self.plain_length).contains(&result.coded_length)
        };
        Features(self.features).is_valid()
            && (0.01..=100.0).contains(&self.slowdown)
            && is_valid(self.heuristic)
            && is_valid(self.model)
    }

    /// The line for the log, with its newline.
    pub fn to_line(&self) -> String {
        serde_json::to_string(&Line::Trial(*self)).expect("numbers can be serialised") + "\n"
    }

    /// Parses a line of the log. Returns `None` if it is damaged, as after a crash.
    pub fn from_line(line: &[u8]) -> Option<Self> {
        let Line::Trial(record) = serde_json::from_slice(line).ok()?;
        record.is_valid().then_some(record)
    }

    /// The losses for the gate.
    pub fn losses(&self) -> Losses {
        let resources =
            Resources { link_bytes_per_s: self.link_bytes_per_s, cores_thousandths: self.cores_thousandths };
        let cost =
            |result: Measurement| resources.cost_ns(result.coded_length.into(), result.encode_ns as f64);
        relative_losses(cost(self.heuristic), cost(self.model))
    }

    /// The results, with their times scaled to the reference host. A codec that both rules chose appears once.
    pub fn reference_outcomes(&self) -> impl Iterator<Item = Outcome> {
        let model = Some(self.model).filter(|model| model.candidate != self.heuristic.candidate);
        [Some(self.heuristic), model].into_iter().flatten().map(|result| Outcome {
            choice: result
                .candidate
                .and_then(|index| CANDIDATES.get(usize::from(index)).copied())
                .unwrap_or(Choice::RAW),
            plain_length: self.plain_length as usize,
            coded_length: result.coded_length as usize,
            encode_ns: (result.encode_ns as f32 / self.slowdown) as u64,
        })
    }
}

/// Divides both costs by their mean, so that every chunk weighs the same in the gate, whatever the speed of its link.
pub fn relative_losses(heuristic_ns: f64, model_ns: f64) -> Losses {
    let mean = (heuristic_ns + model_ns) / 2.0;
    Losses { heuristic: heuristic_ns / mean, model: model_ns / mean }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: TrialRecord = TrialRecord {
        features: [0.5; FEATURES],
        plain_length: 4000,
        link_bytes_per_s: 1_000_000,
        cores_thousandths: 1000,
        slowdown: 2.0,
        heuristic: Measurement { candidate: None, coded_length: 4000, encode_ns: 0 },
        model: Measurement { candidate: Some(3), coded_length: 900, encode_ns: 1_000_000 },
    };

    #[test]
    fn a_line_round_trips_and_damage_is_rejected() {
        let line = RECORD.to_line();
        assert!(is_log(&line.as_bytes()[..HEAD_BYTES as usize]));
        assert_eq!(TrialRecord::from_line(line.as_bytes()), Some(RECORD));
        assert_eq!(TrialRecord::from_line(&line.as_bytes()[..line.len() - 2]), None);
        assert_eq!(TrialRecord::from_line(line.replace(":3,", ":8,").as_bytes()), None);
    }

    #[test]
    fn losses_compare_the_slower_of_encoding_and_sending() {
        // Raw takes 4 ms on the wire. The codec takes 1 ms, plus a tenth for other work.
        let Losses { heuristic, model } = RECORD.losses();
        assert!((heuristic / model - 4.0 / 1.1).abs() < 1e-9 && (heuristic + model - 2.0).abs() < 1e-9);
        assert_eq!(
            RECORD.reference_outcomes().map(|outcome| outcome.encode_ns).collect::<Vec<_>>(),
            [0, 500_000]
        );
    }
}
