//! Tiny training runs.
use std::{fs, path::Path};

use dwcp_compression::selector::{FeatureProbe, reference_ns_per_byte};
use dwcp_evaluate::selector::synthetic::FAMILIES;
use dwcp_inference::selector::log::Measurement;

use super::*;

const TINY: Effort = Effort {
    file_bytes_max: 8 << 20,
    generated_rounds: 6,
    generated_bytes_max: 64 << 10,
    size_trees: 12,
    time_trees: 12,
};

fn request(data: &Path) -> Request {
    Request { data: vec![data.to_owned()], sources: Vec::new(), seed: 3, budget: None, present: None }
}

#[test]
fn training_on_files_beats_the_heuristic_and_is_reproducible() {
    let root = tempfile::tempdir().unwrap();
    for seed in 0..40 {
        // The heuristic misjudges small alphabets and binary records.
        let family = FAMILIES[[4, 7][seed % 2]];
        fs::write(root.path().join(seed.to_string()), family.generate(seed as u64, 64 << 10)).unwrap();
    }
    let Trained { model, validation } = train_with(&request(root.path()), &TINY).unwrap();
    assert!(validation.is_improvement(), "{validation:?}");
    assert_eq!(Model::from_file(&model).unwrap().forest().parts().time.count, 0);
    assert_eq!(train_with(&request(root.path()), &TINY).unwrap().model.bytes(), model.bytes());
}

/// Logs trials of a text on which Zstandard level 3 reaches a ratio of 0.1 in twice the usual time.
fn write_log(directory: &Path, count: usize) -> Features {
    let plain_length = 128 << 10;
    let features = FeatureProbe::new().features(&FAMILIES[0].generate(1, plain_length as usize));
    let encode_ns = (2.0 * reference_ns_per_byte(3, 0.1) * plain_length as f32) as u64;
    let result = Measurement { candidate: Some(3), coded_length: plain_length / 10, encode_ns };
    let record = TrialRecord {
        features: features.0,
        plain_length,
        link_bytes_per_s: 1 << 24,
        cores_thousandths: 1000,
        slowdown: 1.0,
        heuristic: result,
        model: result,
    };
    fs::write(directory.join("log"), record.to_line().repeat(count) + "{\"damaged").unwrap();
    features
}

#[test]
fn training_on_a_log_learns_size_and_time() {
    let root = tempfile::tempdir().unwrap();
    let features = write_log(root.path(), TRIALS_MIN);
    let Trained { model, validation } = train_with(&request(root.path()), &TINY).unwrap();
    assert!(validation.loss == "log_error" && validation.is_improvement(), "{validation:?}");
    let prediction = Model::from_file(&model).unwrap().forest().predict(&features).unwrap();
    assert!((0.08..0.13).contains(&prediction.log_ratio[3].exp()), "{prediction:?}");
    assert!((1.7..2.2).contains(&prediction.log_time[3].exp()), "{prediction:?}");
}

#[test]
fn too_little_data_is_refused_with_the_amount_needed() {
    let root = tempfile::tempdir().unwrap();
    write_log(root.path(), TRIALS_MIN - 1);
    let error = train_with(&request(root.path()), &TINY).unwrap_err().to_string();
    assert!(error.contains("49 logged trials") && error.contains("50 trials"), "{error}");
}
