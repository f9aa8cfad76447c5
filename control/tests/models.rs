//! The life cycle of models in a running control daemon.
use dwcp_api::{ModelBytes, ModelExport};
use dwcp_inference::catalog::AnyModel;
use dwcp_inference::model::{Card, Component, MODEL_BYTES_MAX, ModelFile, encode};
use dwcp_testkit::until;
use serde_json::{Value, json};

use crate::support;
use crate::support::dataplane::FakeDataplane;
use crate::support::{Control, Site};

const MODELS: &str = "/api/v1/dwcp/ml/models";

fn other_model(component: Component) -> ModelFile {
    let shipped = AnyModel::shipped(component).unwrap();
    ModelFile::new(&Card { seed: 999, ..shipped.file().card().clone() }, shipped.file().tensors()).unwrap()
}

fn import(control: &Control, bytes: &[u8]) -> support::Response {
    control.request("POST", MODELS, &json!({"file": ModelBytes(bytes.to_vec())}).to_string())
}

fn change(control: &Control, component: Component, action: &str) -> u16 {
    control.request("POST", &format!("{MODELS}/{component}/{action}"), "").status
}

fn exported(control: &Control, component: Component) -> Vec<u8> {
    let export: ModelExport =
        serde_json::from_value(control.get(&format!("{MODELS}/{component}")).json()).unwrap();
    export.file.0
}

#[test]
fn an_imported_model_acts_only_after_promotion_and_survives_a_restart() {
    let site = Site::new();
    let mut control = site.start();
    let component = Component::Predictor;
    let (shipped, other) = (exported(&control, component), other_model(component));
    assert_eq!(change(&control, component, "promote"), 409);
    assert_eq!(import(&control, other.bytes()).json()["components"][0]["models"][1]["id"], other.id());
    assert!(exported(&control, component) == shipped);
    assert_eq!(change(&control, component, "promote"), 200);
    assert!(control.get("/api/v1/dwcp/audit").text().contains(&format!("active {}", other.id())));

    control.kill();
    let control = site.start();
    assert!(exported(&control, component) == other.bytes());
    assert_eq!(change(&control, component, "rollback"), 200);
    assert!(exported(&control, component) == shipped);
    assert_eq!(change(&control, component, "rollback"), 409);
}

#[test]
fn invalid_imports_and_training_requests_are_refused_with_the_cause() {
    let site = Site::new();
    let control = site.start();
    let model = other_model(Component::Allocator);
    let mut tensors = model.tensors().clone();
    tensors.values_mut().next().unwrap().values[0] = f32::NAN;
    for (bytes, cause) in [
        (encode(model.card(), &tensors).unwrap(), "NaN"),
        (model.bytes()[..1000].to_vec(), "safetensors"),
        (vec![0; MODEL_BYTES_MAX + 1], "1 MiB limit"),
    ] {
        let response = import(&control, &bytes);
        assert!(response.status == 422 && response.text().contains(cause), "{}", response.text());
    }
    assert_eq!(control.get(MODELS).json()["components"][2]["models"].as_array().unwrap().len(), 1);
    for (request, cause) in [
        (json!({"component": "codec"}), "use compression, predictor or allocator"),
        (json!({"component": "predictor", "budget_seconds": 0}), "from 1 to 86400"),
    ] {
        let response = control.request("POST", "/api/v1/dwcp/ml/retrain", &request.to_string());
        assert!(response.status == 422 && response.text().contains(cause), "{}", response.text());
    }
    assert_eq!(control.get("/api/v1/dwcp/jobs/1").status, 404);
}

#[test]
fn a_corrupt_model_degrades_its_component_until_it_is_rolled_back() {
    let site = Site::new();
    let _dataplane = FakeDataplane::start(site.dataplane_socket(), 1, 1);
    let control = site.start();
    let health = |status: &str| -> Value {
        until(status, || Some(control.get("/health").json()).filter(|health| health["status"] == status))
    };
    let models =
        control.get("/api/v1/dwcp/status").json()["state_directory"].as_str().unwrap().to_owned() + "/models";
    std::fs::create_dir_all(&models).unwrap();
    for (component, file, key) in [
        (Component::Compression, "compression_selector", "hde_compression"),
        (Component::Predictor, "predictor", "pba_prediction"),
        (Component::Allocator, "allocator", "itp_placement"),
    ] {
        assert_eq!(health("healthy")["components"][key]["status"], "healthy");
        std::fs::write(format!("{models}/{file}.safetensors"), "not a model").unwrap();
        let degraded = &health("degraded")["components"][key];
        assert_eq!(degraded["status"], "degraded");
        assert!(degraded["detail"].as_str().unwrap().contains("dwcp ml rollback"), "{degraded}");
        assert_eq!(control.get("/ready").status, 200);
        let metric = format!("dwcp_ml_model_unusable{{component=\"{component}\"}} 1\n");
        assert!(control.get("/metrics").text().contains(&metric));
        assert_eq!(change(&control, component, "rollback"), 200);
    }
    health("healthy");
    assert!(control.get("/api/v1/dwcp/events").text().contains("the model is unusable"));
}
