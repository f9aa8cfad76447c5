//! Gives the gate its evidence. Only one rule can set a cap at a time, so the two take turns: the time in which a node
//! yields is divided into episodes, and one episode in five is a *trial* of the rule that is not in charge.

use dwcp_inference::gate::{Losses, Source};

/// The episodes of one node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trials {
    number: u64,
    episode: Option<Episode>,
    /// The rule and the loss of the last complete episode.
    previous: Option<(Source, f64)>,
}

#[derive(Clone, Copy, Debug)]
struct Episode {
    source: Source,
    elapsed_s: f64,
    /// The time that counts, and the integral of the loss over it.
    scored_s: f64,
    loss_s: f64,
}

impl Trials {
    /// The rule that should decide now, if the gate prefers `in_charge`.
    pub fn source(&self, in_charge: Source) -> Source {
        match in_charge {
            _ if !self.is_trial() => in_charge,
            Source::Heuristic => Source::Model,
            Source::Model => Source::Heuristic,
        }
    }

    /// Records that `source` has decided for `elapsed_s`, with the measured `loss`. At the end of a trial, it returns
    /// the losses of that episode and of the one before it.
    pub fn record(&mut self, source: Source, elapsed_s: f64, loss: f64) -> Option<Losses> {
        let new = Episode { source, elapsed_s: 0.0, scored_s: 0.0, loss_s: 0.0 };
        let mut episode = self.episode.take().filter(|episode| episode.source == source).unwrap_or(new);
        // The first measurements still show the decisions of the previous episode.
        if episode.elapsed_s >= SETTLE_S {
            episode.scored_s += elapsed_s;
            episode.loss_s += elapsed_s * loss;
        }
        episode.elapsed_s += elapsed_s;
        if episode.scored_s < SCORED_S {
            self.episode = Some(episode);
            return None;
        }
        let loss = episode.loss_s / episode.scored_s;
        let before = self.previous.replace((source, loss)).filter(|_| self.is_trial());
        self.number += 1;
        match (before?, source) {
            ((Source::Heuristic, heuristic), Source::Model) => Some(Losses { heuristic, model: loss }),
            ((Source::Model, model), Source::Heuristic) => Some(Losses { heuristic: loss, model }),
            ((Source::Heuristic, _), Source::Heuristic) | ((Source::Model, _), Source::Model) => None,
        }
    }

    fn is_trial(&self) -> bool {
        self.number % EPISODES_PER_TRIAL == EPISODES_PER_TRIAL - 1
    }
}

const EPISODES_PER_TRIAL: u64 = 5;
/// An episode has these two parts.
const SETTLE_S: f64 = 6.0;
const SCORED_S: f64 = 10.0;
