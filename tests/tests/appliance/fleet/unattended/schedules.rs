//! A schedule whose sender has stopped raises an alert at its receiver.
use super::{Monitored, sample};

#[test]
fn the_receiver_reports_a_stopped_sender() {
    let monitored = Monitored::start(1);
    let [paris, lyon] = &monitored.fleet[..] else { unreachable!() };
    lyon.export("backups", "--access read-write --members paris");
    let source = paris.home.join("data");
    std::fs::create_dir(&source).unwrap();
    paris.ok(&format!(
        "schedules add often --every 10s --retain last=2 --now {} lyon:backups/often",
        source.display()
    ));
    let overdue = || sample(lyon, "dwcp_incoming_schedule_overdue{peer=\"paris\",schedule=\"often\"}");

    paris.kill();
    lyon.until("the run is overdue", || overdue() == Some(1));
    if let Some(prometheus) = &monitored.prometheus {
        prometheus.wait_for_alert("DWCPScheduleOverdue lyon", true);
    }
    paris.restart();
    lyon.until("a run has arrived", || overdue() == Some(0));
    if let Some(prometheus) = &monitored.prometheus {
        prometheus.wait_for_alert("DWCPScheduleOverdue lyon", false);
    }
}
