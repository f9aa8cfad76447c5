//! Tests of the gates' connection to the model files and the configuration, and of the job list.
use dwcp_api::TrainingState;
use dwcp_inference::model::{Card, ModelFile};

use super::*;

const COMPONENT: Component = Component::Allocator;

fn record_wins(models: &Models, model_id: &str) {
    for index in 0..100 {
        models.record(COMPONENT, model_id, Losses { heuristic: 2.0 + f64::from(index % 3), model: 1.0 });
    }
}

fn active_id(models: &Models) -> String {
    models.active(COMPONENT).id().unwrap()
}

/// Activates a copy of the built-in model, which is not trusted as that one is.
fn import(models: &Models, seed: u64) -> ModelFile {
    let shipped = AnyModel::shipped(COMPONENT).unwrap();
    let card = Card { seed, ..shipped.file().card().clone() };
    let file = ModelFile::new(&card, shipped.file().tensors()).unwrap();
    models.directory.activate(&AnyModel::load(file.bytes()).unwrap()).unwrap();
    assert!(models.refresh() && !models.refresh());
    file
}

#[test]
fn a_new_model_must_earn_its_own_promotion() {
    let state = tempfile::tempdir().unwrap();
    let models = Models::open(state.path(), &Config::default());
    assert_eq!(models.allocator().source, Source::Model, "the built-in model is trusted");
    let old_id = import(&models, 998).id();
    record_wins(&models, &old_id);
    assert_eq!(models.allocator().source, Source::Model);
    models.reload(COMPONENT);
    assert_eq!(models.allocator().source, Source::Model, "reading the same model keeps the evidence");

    let file = import(&models, 999);
    record_wins(&models, &old_id);
    assert_eq!((models.allocator().source, models.status(COMPONENT).scored), (Source::Heuristic, 0));
    record_wins(&models, &file.id());
    assert_eq!(models.allocator().source, Source::Model);
    models.record_drift(COMPONENT);
    assert!(models.status(COMPONENT).reason.contains("drifted"));
}

#[test]
fn by_default_the_built_in_models_act() {
    let state = tempfile::tempdir().unwrap();
    let models = Models::open(state.path(), &Config::default());
    let sources = Component::ALL.map(|component| models.status(component).source);
    assert_eq!(sources, [Source::Model; 3]);

    models.record_drift(Component::Predictor);
    models.store_evidence();
    let status = Models::open(state.path(), &Config::default()).status(Component::Predictor);
    assert!(status.source == Source::Heuristic && status.reason.contains("demoted"), "{status:?}");

    let shipped = AnyModel::shipped(Component::Compression).unwrap();
    let card = Card { seed: 999, ..shipped.file().card().clone() };
    let imported = ModelFile::new(&card, shipped.file().tensors()).unwrap();
    models.directory.activate(&AnyModel::load(imported.bytes()).unwrap()).unwrap();
    models.refresh();
    assert_eq!(models.compression().source, Source::Heuristic, "another model starts in shadow");
}

#[test]
fn an_actor_of_release_0_2_leaves_the_node_healthy_and_never_acts() {
    let state = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.ml.allocator = MlMode::Learned;
    let models = Models::open(state.path(), &config);
    let shipped = AnyModel::shipped(COMPONENT).unwrap();
    let card = Card { schema: 1, ..shipped.file().card().clone() };
    let old = ModelFile::new(&card, shipped.file().tensors()).unwrap();
    models.directory.activate(&AnyModel::load(old.bytes()).unwrap()).unwrap();
    models.refresh();
    let status = models.status(COMPONENT);
    assert!(status.source == Source::Heuristic && !status.is_degraded, "{status:?}");
    assert!(status.reason.contains("dwcp ml rollback"), "{status:?}");
}

#[test]
fn a_promotion_and_a_demotion_survive_a_restart() {
    let state = tempfile::tempdir().unwrap();
    let restart = |models: Models| {
        models.store_evidence();
        Models::open(state.path(), &Config::default())
    };
    let models = Models::open(state.path(), &Config::default());
    record_wins(&models, &import(&models, 999).id());
    let models = restart(models);
    assert_eq!((models.allocator().source, models.status(COMPONENT).scored), (Source::Model, 100));
    models.record_drift(COMPONENT);
    let models = restart(models);
    record_wins(&models, &active_id(&models));
    assert_eq!(models.allocator().source, Source::Heuristic, "the hour after a demotion has not passed");
}

#[test]
fn an_invalid_model_never_acts_and_degrades_only_if_the_mode_needs_it() {
    let state = tempfile::tempdir().unwrap();
    std::fs::create_dir(state.path().join("models")).unwrap();
    std::fs::write(state.path().join("models/predictor.safetensors"), "x").unwrap();
    let mut config = Config::default();
    config.ml.predictor = MlMode::Learned;
    let models = Models::open(state.path(), &config);
    let choice = models.predictor();
    assert!(choice.source == Source::Heuristic && choice.loaded.is_none());
    models.count_decisions(Component::Predictor, Source::Heuristic, 3);
    let status = models.status(Component::Predictor);
    assert!(status.is_degraded);
    assert_eq!(status.counters.fallbacks[Fallback::Missing as usize], 3);

    config.prediction.enabled = false;
    config.compression.ml_enabled = false;
    models.configure(&config);
    assert!(!models.status(Component::Predictor).is_degraded);
    let choice = models.compression();
    assert!(choice.mode == Mode::Heuristic && choice.loaded.is_none());
}

#[test]
fn a_job_that_a_restart_interrupts_is_reported_as_failed() {
    let directory = tempfile::tempdir().unwrap();
    let jobs = TrainingJobs::open(directory.path());
    let id = jobs.start(COMPONENT).unwrap().id;
    assert!(matches!(jobs.start(Component::Predictor), Err(StartError::Busy(busy)) if busy == id));

    let jobs = TrainingJobs::open(directory.path());
    assert_eq!(jobs.find(id).unwrap().state, TrainingState::Failed);
    assert_eq!(jobs.start(COMPONENT).unwrap().id, id + 1);
}
