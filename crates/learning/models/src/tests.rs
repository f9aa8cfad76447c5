//! Tests of the model directory, and of the trainer's process with a script in its place.
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use dwcp_inference::catalog::AnyModel;
use dwcp_inference::model::{Card, Component, MODEL_BYTES_MAX, ModelFile};

use crate::{ChangeError, ModelDirectory, Progress, Role, TrainError, Trained, Training};

const COMPONENT: Component = Component::Allocator;

/// A valid model that `seed` identifies.
fn model(seed: u64) -> AnyModel {
    let shipped = AnyModel::shipped(COMPONENT).unwrap();
    let card = Card { seed, ..shipped.file().card().clone() };
    AnyModel::load(ModelFile::new(&card, shipped.file().tensors()).unwrap().bytes()).unwrap()
}

/// The seeds of the active, candidate and previous files.
fn seeds(directory: &ModelDirectory) -> [Option<u64>; 3] {
    let mut all = directory.inactive(COMPONENT);
    all.push(directory.active(COMPONENT));
    [Role::Active, Role::Candidate, Role::Previous].map(|role| {
        all.iter()
            .find(|stored| stored.role == role && stored.path.is_some())
            .and_then(|stored| stored.info().seed)
    })
}

#[test]
fn promotion_and_rollback_undo_each_other() {
    let state = tempfile::tempdir().unwrap();
    let directory = ModelDirectory::new(state.path());
    assert!(matches!(directory.promote(COMPONENT), Err(ChangeError::NoCandidate(_))));
    assert!(matches!(directory.roll_back(COMPONENT), Err(ChangeError::AlreadyShipped(_))));

    directory.activate(&model(101)).unwrap();
    directory.propose(&model(102)).unwrap();
    assert_eq!(seeds(&directory), [Some(101), Some(102), None]);
    directory.promote(COMPONENT).unwrap();
    directory.activate(&model(102)).unwrap();
    assert_eq!(seeds(&directory), [Some(102), None, Some(101)]);
    directory.roll_back(COMPONENT).unwrap();
    assert_eq!(seeds(&directory), [Some(101), Some(102), None]);
    directory.roll_back(COMPONENT).unwrap();
    assert_eq!(seeds(&directory), [None, Some(101), None]);
    assert_eq!(directory.active(COMPONENT).id(), Some(AnyModel::shipped(COMPONENT).unwrap().file().id()));
}

#[test]
fn an_unusable_active_file_is_explained_and_a_rollback_keeps_it() {
    let mut flipped = model(102).file().bytes().to_vec();
    let middle = flipped.len() / 2;
    flipped[middle] ^= 1;
    let other = AnyModel::shipped(Component::Predictor).unwrap().file().bytes().to_vec();
    for (bytes, reason) in [
        (Vec::new(), "not in the safetensors format"),
        (flipped, "corrupt"),
        (vec![0; MODEL_BYTES_MAX + 1], "1 MiB limit"),
        (other, "for the component predictor"),
    ] {
        let state = tempfile::tempdir().unwrap();
        let directory = ModelDirectory::new(state.path());
        directory.activate(&model(101)).unwrap();
        directory.activate(&model(102)).unwrap();
        fs::write(directory.path().join("allocator.safetensors"), &bytes).unwrap();
        let error = directory.active(COMPONENT).model.unwrap_err();
        assert!(error.contains(reason), "{error}");
        directory.roll_back(COMPONENT).unwrap();
        assert_eq!(seeds(&directory), [Some(101), None, None]);
        assert_eq!(fs::read(directory.path().join("allocator.invalid")).unwrap(), bytes);
    }
}

#[test]
fn a_fifo_in_place_of_a_model_does_not_block() {
    let state = tempfile::tempdir().unwrap();
    let directory = ModelDirectory::new(state.path());
    fs::create_dir(directory.path()).unwrap();
    let made =
        std::process::Command::new("mkfifo").arg(directory.path().join("allocator.safetensors")).status();
    assert!(made.unwrap().success());
    assert!(directory.active(COMPONENT).model.unwrap_err().contains("not a regular file"));
}

#[test]
fn an_invalid_candidate_is_not_promoted() {
    let state = tempfile::tempdir().unwrap();
    let directory = ModelDirectory::new(state.path());
    directory.activate(&model(101)).unwrap();
    fs::write(directory.path().join("allocator.candidate.safetensors"), "x").unwrap();
    assert!(matches!(directory.promote(COMPONENT), Err(ChangeError::InvalidCandidate(_))));
    assert_eq!(seeds(&directory)[0], Some(101));
}

/// Runs `script` as the trainer, in its scratch directory.
fn train_with(script: &str, limit: Duration) -> Result<Trained, TrainError> {
    let scratch = tempfile::tempdir().unwrap();
    let program = scratch.path().join("trainer");
    write_script(&program, &format!("#!/bin/sh\ncd \"$(dirname \"$0\")\"\n{script}\n"));
    let training = Training {
        program: &program,
        component: COMPONENT,
        data: &[],
        seed: 1,
        budget: Duration::from_secs(1),
        present: Some(&model(101)),
        scratch: scratch.path(),
        progress: Progress::Hidden,
    };
    training.run_within(limit)
}

/// A child writes the file. If this process had it open, another test's fork could make its exec fail with ETXTBSY.
fn write_script(path: &Path, text: &str) {
    let mut shell = std::process::Command::new("sh");
    assert!(
        shell.args(["-c", "printf %s \"$1\" > \"$2\"", "sh", text]).arg(path).status().unwrap().success()
    );
    fs::set_permissions(path, fs::Permissions::from_mode(0o700)).unwrap();
}

const REPORT: &str =
    r#"echo '{"model":"m","improved":true,"validation":{"loss":"l","candidate":1,"heuristic":2}}'"#;
const LONG: Duration = Duration::from_secs(60);

#[test]
fn the_trainer_runs_at_the_lowest_priority_and_its_model_is_checked() {
    let script = format!("[ $(nice) = 19 ] && cp present.safetensors trained.safetensors && {REPORT}");
    let trained = train_with(&script, LONG).unwrap();
    assert!(trained.result.improved);
    assert_eq!(trained.model.file().card().seed, 101);
    let garbage = train_with(&format!("echo x > trained.safetensors; {REPORT}"), LONG);
    assert!(matches!(garbage, Err(TrainError::Model(_))), "{garbage:?}");
}

#[test]
fn a_failed_training_names_its_cause() {
    for (script, limit, cause) in [
        (
            "echo 'epoch 1' >&2; echo 'dwcp-train: too little data' >&2; exit 1",
            LONG,
            "failed: too little data",
        ),
        ("echo 'epoch 1' >&2; kill -9 $$", LONG, "SIGKILL"),
        ("echo hello", LONG, "unexpected output"),
        ("exec sleep 60", Duration::from_millis(100), "was stopped"),
    ] {
        let error = train_with(script, limit).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}
