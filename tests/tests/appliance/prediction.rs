//! Checks that real daemons give a transfer an ETA and its path a forecast, and that the measurements are kept.
use std::time::Duration;

use dwcp_testkit::data::write_file;
use dwcp_testkit::{FaultProxy, Node, Setup, Wait, process};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

const BYTES: u64 = 24_000_000;
/// The proxy passes this much between two polls, until the test has seen enough.
const STEP_BYTES: u64 = 10_000;

#[test]
fn a_transfer_gets_an_eta_and_its_path_a_forecast_that_survives_a_restart() {
    let directory = TempDir::new().unwrap();
    let source = directory.path().join("source");
    write_file(&source, BYTES, 1).unwrap();
    let settings = json!({"prediction": {"update_interval": "1s", "confidence_level": 0.9}});
    let sender = Node::start_with(Setup::for_test("west", directory.path()).with(&settings));
    let receiver = Node::start("east", directory.path());
    let proxy = FaultProxy::stalling_after(receiver.listen(), 1_000_000);
    sender.set_peer(&receiver, &proxy.address);
    receiver.set_peer(&sender, "");
    let get = |route: &str| sender.get(&format!("/api/v1/dwcp/{route}"));
    let prints = |arguments: &[&str], text: &str| {
        let output = sender.ok(arguments);
        assert!(output.contains(text), "{text:?} is not in {output}");
    };
    let number = |value: &Value| value.as_f64().unwrap();
    assert_eq!(get("peers").unwrap()["peers"][0]["forecast"], Value::Null);

    prints(&["send", "--detach", source.to_str().unwrap(), "east:incoming/"], "1");
    let steps = Wait::up_to(Duration::from_secs(60)).every(Duration::from_millis(5));
    let eta = steps.until("the transfer has an ETA and the path a forecast", || {
        proxy.allow(STEP_BYTES);
        let eta = sender.transfer()?.get("eta")?.clone();
        get("peers")?["peers"][0]["forecast"].is_object().then_some(eta)
    });
    let [low, median, high] = ["low_seconds", "seconds", "high_seconds"].map(|name| number(&eta[name]));
    assert!(low <= median && median < high && eta["confidence"] == 0.9, "{eta}");
    prints(&["transfers", "show", "1"], " with 90 % confidence");
    proxy.open();
    sender.until("the ETA is scored", || (get("stats/prediction")?["etas_scored"] == 1).then_some(()));
    assert_eq!(sender.transfer().unwrap().get("eta"), None);
    assert!(sender.text("/metrics").unwrap().contains("\ndwcp_pba_etas_total{result=\"inside\"} "));

    let control = sender.control();
    process::signal(control, Signal::SIGTERM);
    sender.until("control has restarted", || sender.find("dwcp-control").filter(|&pid| pid != control));
    let forecast = &sender.until("control answers", || get("peers"))["peers"][0]["forecast"];
    assert!(number(&forecast["bytes_per_s"]) > 0.0 && forecast["horizon_seconds"] == 300, "{forecast}");
    prints(&["path", "east"], "\nforecast  ");
    prints(&["stats", "prediction"], "\nto-east ");
    assert!(get("prediction/traces").unwrap()["traces"].is_array());
}
