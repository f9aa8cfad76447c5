//! The keys of the learned components.
use std::time::Duration;

use dwcp_config::{Config, Diagnostic, MlMode, parse_with_warnings};

fn load(text: &str) -> (Config, Vec<String>) {
    let loaded = parse_with_warnings(text, "config.yaml").unwrap();
    (loaded.config, loaded.warnings.iter().map(Diagnostic::to_string).collect())
}

#[test]
fn prediction_keys_take_effect_under_both_spellings() {
    let (config, _) =
        load("prediction: {model: datacenter, prediction_horizon: 10m, confidence_level: 99.9%}\n");
    let prediction = config.prediction;
    assert_eq!(prediction.sequence_length(false), 10);
    assert_eq!(prediction.prediction_horizon, Duration::from_secs(600));
    assert_eq!(prediction.confidence_level.0, 0.999);
    assert!(!load("hde: {ml_enabled: false}\n").0.compression.ml_enabled);
}

/// Version 0.1.0 accepted any value for these keys.
#[test]
fn invalid_values_of_formerly_ignored_keys_only_warn() {
    for text in [
        "prediction: {model_type: arima}\n",
        "prediction: {window: 7}\n",
        "prediction: on\n",
        "hde: {ml_enabled: [1]}\n",
    ] {
        let (config, warnings) = load(text);
        assert_eq!(config, Config::default(), "{text}");
        assert!(warnings.iter().any(|warning| warning.contains("is ignored: ")), "{text}: {warnings:?}");
    }
    assert!(parse_with_warnings("ml: {predictor: {mode: on}}\n", "config.yaml").is_err());
}

#[test]
fn a_mode_behind_a_disabled_switch_warns() {
    let (config, warnings) = load("prediction: {enabled: false}\nml: {predictor: {mode: learned}}\n");
    assert_eq!(config.ml.predictor, MlMode::Learned);
    assert!(warnings[0].contains("has no effect because `prediction.enabled` is false"), "{warnings:?}");
}

#[test]
fn an_address_turns_the_selector_service_on() {
    assert!(!Config::default().selector.enabled);
    assert!(load("selector: {listen: '127.0.0.1:5000'}\n").0.selector.enabled);
    assert!(!load("selector: {listen: '127.0.0.1:5001', enabled: false}\n").0.selector.enabled);
}
