//! `dwcp ml` without a daemon: evaluation, and the model files of a stopped node.
use std::fs;
use std::path::Path;

use dwcp_inference::catalog::AnyModel;
use dwcp_inference::model::{Card, Component, ModelFile};
use serde_json::Value;

use crate::support::{Ran, dwcp};

/// Runs `dwcp ml` in `directory`, which is also the state directory of a stopped node.
fn ml(directory: &Path, arguments: &str) -> Ran {
    let mut command = dwcp(&["--socket", "absent.sock", "ml"]);
    Ran::of(command.args(arguments.split(' ')).current_dir(directory).env("DWCP_STATE_DIR", directory))
}

fn json(ran: &Ran) -> Value {
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    serde_json::from_str(&ran.stdout).unwrap()
}

#[test]
fn a_stopped_nodes_models_can_be_imported_exported_and_rolled_back() {
    let directory = tempfile::tempdir().unwrap();
    let run = |arguments| ml(directory.path(), arguments);
    let read = |name| fs::read(directory.path().join(name)).unwrap();
    let shipped = AnyModel::shipped(Component::Predictor).unwrap();
    let card = Card { seed: 999, ..shipped.file().card().clone() };
    let other = ModelFile::new(&card, shipped.file().tensors()).unwrap();
    fs::write(directory.path().join("other"), other.bytes()).unwrap();

    let wrong = run("import other --component=allocator");
    assert!(wrong.code == 1 && wrong.stderr.contains("for the component predictor"), "{}", wrong.stderr);
    assert_eq!(json(&run("import other --json"))["components"][0]["models"][1]["id"], other.id());
    assert_eq!(run("promote --component=predictor").code, 0);
    assert_eq!(run("export --component=predictor copy").code, 0);
    assert!(read("copy") == other.bytes());

    assert_eq!(run("rollback --component=predictor").code, 0);
    let existing = run("export --component=predictor copy");
    assert!(existing.stderr.contains("--force") && read("copy") == other.bytes(), "{}", existing.stderr);
    assert_eq!(run("export --component=predictor --force -o copy").code, 0);
    assert!(read("copy") == shipped.file().bytes());
    assert_eq!(run("rollback --component=predictor").code, 5);
}

#[test]
fn verify_names_an_unusable_model_and_fails() {
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(json(&ml(directory.path(), "verify --json"))["valid"], true);
    fs::create_dir(directory.path().join("models")).unwrap();
    fs::write(directory.path().join("models/compression_selector.safetensors"), "x").unwrap();
    let ran = ml(directory.path(), "verify");
    assert!(ran.code == 1 && ran.stdout.contains("not in the safetensors format"), "{}", ran.stdout);
    assert_eq!(ml(directory.path(), "verify --component=allocator").code, 0);
    let endless = ml(directory.path(), "verify /dev/zero");
    assert!(endless.code == 1 && endless.stderr.contains("1 MiB limit"), "{}", endless.stderr);
}

#[test]
fn eval_reports_the_documented_rows_and_is_reproducible() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    fs::create_dir(&data).unwrap();
    for trace in 1..4_u32 {
        let line = |second: u32| format!("{second} {}\n", 20 + second * second * trace % 13);
        fs::write(data.join(format!("{trace}.txt")), (0..600).map(line).collect::<String>()).unwrap();
    }
    fs::write(data.join("notes"), "not a trace").unwrap();
    let ran = ml(directory.path(), "eval --component=predictor --data data --json");
    let report = json(&ran);
    assert_eq!(report["skipped"][0]["name"], "notes");
    let rows = report["sets"][0]["rows"].as_array().unwrap();
    for name in ["last_value", "best_average", "heuristic", "model", "gated"] {
        let row = rows.iter().find(|row| row["name"] == name).unwrap();
        assert!(row["scores"]["wape"].as_f64().is_some_and(|wape| wape > 0.0 && wape < 1.0), "{row}");
    }
    assert_eq!(ml(directory.path(), "eval --component=predictor --data data --json").stdout, ran.stdout);

    let empty = ml(directory.path(), "eval --component=allocator --data data/notes");
    assert!(empty.code == 1 && empty.stderr.contains("no usable data"), "{}", empty.stderr);
    assert_eq!(ml(directory.path(), "eval --component=compression --data data --bin 5s").code, 2);
}
