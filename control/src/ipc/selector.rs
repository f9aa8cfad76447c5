//! Sends the compression selector's model to the dataplane, and passes the workers' reports to its gate.
use std::os::unix::net::UnixStream;

use dwcp_abi::codec::SHORT_BYTES_MAX;
use dwcp_abi::ipc::{
    CANDIDATE_RAW, CodecResult, CodecTrial, ModelEnd, ModelPart, ModelRole, SelectorCounts, Setup,
};
use dwcp_compression::selector::Features;
use dwcp_inference::gate::{Fallback, Mode, Source};
use dwcp_inference::model::Component;
use dwcp_inference::selector::Model;
use dwcp_inference::selector::log::{Measurement, TrialRecord};
use dwcp_sys::ipc::{LinkError, send_message};

use crate::models::Choice;
use crate::selector::SelectorHandle;

/// Remembers which model the dataplane has on one connection.
#[derive(Default)]
pub(super) struct ModelSender {
    /// The mode is part of what was sent, because it selects the forest.
    sent: Option<(ModelEnd, Mode)>,
}

impl ModelSender {
    /// Whether the model or its role has changed, so that a new configuration is due.
    pub(super) fn is_outdated(&self, handle: &SelectorHandle) -> bool {
        let choice = handle.models.compression();
        self.sent != Some((describe(&choice), choice.mode))
    }

    /// Sends the model unless the dataplane has it. The rest of a configuration must follow.
    pub(super) fn send(&mut self, handle: &SelectorHandle, socket: &UnixStream) -> Result<(), LinkError> {
        let choice = handle.models.compression();
        let end = describe(&choice);
        if self.sent.replace((end, choice.mode)) == Some((end, choice.mode)) {
            return Ok(());
        }
        let forest =
            choice.loaded.map(|loaded| loaded.model.forest_in(choice.mode).to_bytes()).unwrap_or_default();
        for bytes in forest.chunks(SHORT_BYTES_MAX) {
            send_message(socket, &Setup::ModelPart(ModelPart { bytes }))?;
        }
        send_message(socket, &Setup::ModelEnd(end))
    }
}

fn describe(choice: &Choice<Model>) -> ModelEnd {
    let Some(loaded) = &choice.loaded else {
        return ModelEnd { model: [0; 12], role: ModelRole::Unused, percent: 0 };
    };
    let role = match choice.source {
        Source::Heuristic => ModelRole::Shadow,
        Source::Model => ModelRole::Acting,
    };
    ModelEnd {
        model: loaded.file.id().as_bytes().try_into().unwrap_or_default(),
        role,
        percent: choice.percent,
    }
}

pub(super) fn handle_trial(handle: &SelectorHandle, trial: &CodecTrial) {
    let (Ok(model_id), Some(record)) = (str::from_utf8(&trial.model_id), to_record(trial)) else {
        tracing::debug!(component = "hde", "ignored an invalid codec trial");
        return;
    };
    handle.models.record(Component::Compression, model_id, record.losses());
    handle.selector.handle_trial(model_id, record);
}

fn to_record(trial: &CodecTrial) -> Option<TrialRecord> {
    let measurement = |result: CodecResult| Measurement {
        candidate: Some(result.candidate).filter(|candidate| *candidate != CANDIDATE_RAW),
        coded_length: result.coded_length,
        encode_ns: result.encode_ns,
    };
    let record = TrialRecord {
        features: Features::from_bytes(&trial.features)?.0,
        plain_length: trial.plain_length,
        link_bytes_per_s: trial.link_bytes_per_s,
        cores_thousandths: trial.cores_thousandths,
        slowdown: trial.slowdown_thousandths as f32 / 1000.0,
        heuristic: measurement(trial.heuristic),
        model: measurement(trial.model),
    };
    record.is_valid().then_some(record)
}

pub(super) fn handle_counts(handle: &SelectorHandle, counts: &SelectorCounts) {
    handle.selector.set_slowdown(counts.slowdown_thousandths);
    for (source, count) in [(Source::Heuristic, counts.heuristic), (Source::Model, counts.model)] {
        handle.models.count_decisions(Component::Compression, source, count.into());
    }
    let fallbacks = [
        (Fallback::Missing, counts.missing),
        (Fallback::OutOfRange, counts.out_of_range),
        (Fallback::NotFinite, counts.not_finite),
    ];
    for (reason, count) in fallbacks.into_iter().filter(|(_, count)| *count > 0) {
        handle.models.count_fallbacks(Component::Compression, reason, count.into());
    }
}

#[cfg(test)]
mod tests {
    use dwcp_abi::codec::Encoded;
    use dwcp_compression::selector::Forest;
    use dwcp_sys::ipc::receive_message;

    use super::*;

    /// Calls `send`, and returns the bytes of the model and the message that ends it.
    fn sent(sender: &mut ModelSender, handle: &SelectorHandle) -> Option<(Vec<u8>, ModelEnd)> {
        let (ours, theirs) = UnixStream::pair().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(move || sender.send(handle, &ours).unwrap());
            let (mut model, mut buffer) = (Vec::new(), Vec::new());
            loop {
                match Setup::decode(receive_message(&theirs, &mut buffer).unwrap()?).unwrap() {
                    Setup::ModelPart(part) => model.extend_from_slice(part.bytes),
                    Setup::ModelEnd(end) => return Some((model, end)),
                    other => panic!("{other:?}"),
                }
            }
        })
    }

    #[test]
    fn the_model_is_sent_once_and_again_after_trials_demote_it() {
        let state = tempfile::tempdir().unwrap();
        let (handle, mut sender) = (crate::app::App::for_test(state.path()).selector, ModelSender::default());
        let (bytes, end) = sent(&mut sender, &handle).unwrap();
        let loaded = handle.models.compression().loaded.unwrap();
        assert_eq!(&Forest::from_bytes(&bytes).unwrap(), &**loaded.model.forest_in(Mode::Auto));
        assert_eq!(end.role, ModelRole::Acting);
        assert!(!sender.is_outdated(&handle) && sent(&mut sender, &handle).is_none());

        let trial = CodecTrial {
            model_id: end.model,
            features: Features::default().to_bytes(),
            plain_length: 4000,
            link_bytes_per_s: 1000,
            cores_thousandths: 1000,
            slowdown_thousandths: 1000,
            model: CodecResult { candidate: CANDIDATE_RAW, coded_length: 4000, encode_ns: 0 },
            heuristic: CodecResult { candidate: 3, coded_length: 1000, encode_ns: 1 },
        };
        for ignored in
            [CodecTrial { model_id: [b'0'; 12], ..trial }, CodecTrial { features: [0xff; 48], ..trial }]
        {
            (0..100).for_each(|_| handle_trial(&handle, &ignored));
            assert!(!sender.is_outdated(&handle));
        }
        (0..100).for_each(|_| handle_trial(&handle, &trial));
        assert!(sender.is_outdated(&handle));
        assert_eq!(sent(&mut sender, &handle), Some((bytes, ModelEnd { role: ModelRole::Shadow, ..end })));
    }
}
