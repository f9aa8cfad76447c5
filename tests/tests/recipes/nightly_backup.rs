//! The timer runs the backup, and each kind of failure reaches the webhook and leaves the mirror intact.
use crate::recipes::assert_contains;
use crate::recipes::container::Container;
use crate::recipes::page::Recipe;

const MIRROR: &str = "/srv/backups/paris/current";
const WEBHOOK: &str = r#"
echo 127.0.0.1 alerts.example.net >> /etc/hosts
systemd-run python3 -c '
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        Path("/root/alert").write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()
HTTPServer(("127.0.0.1", 80), Handler).serve_forever()'
"#;

#[test]
fn the_timer_backs_up_and_failures_raise_the_alert() {
    let Some(hosts) = Container::boot(["paris", "berlin"]) else { return };
    let [paris, berlin] = &hosts;
    let recipe = Recipe::open("nightly-backup.md", &hosts);
    paris.ok(WEBHOOK);
    paris.wait_for(": < /dev/tcp/127.0.0.1/80");
    paris.ok("mount --mkdir -t tmpfs data /srv/data; cd /srv/data
              echo good > report.txt; chown 1234 report.txt; mkdir mail; touch mail/{1..1001}");
    recipe.ok("Create the units");
    assert_eq!(paris.ok("systemd-analyze verify /etc/systemd/system/backup* 2>&1 | sed -n /backup/p"), "");
    recipe.ok("Check the backup and the alert");
    assert_eq!(berlin.listing(MIRROR), paris.listing("/srv/data"));
    assert_contains(&take_alert(paris), "The backup of paris has failed.");

    // With an old stamp, the timer has missed a night and elapses immediately.
    paris.ok("echo overwritten > /srv/data/report.txt
              systemctl stop backup.timer
              touch -d '2 days ago' /var/lib/systemd/timers/stamp-backup.timer
              systemctl start backup.timer");
    berlin.wait_for(&format!("grep overwritten {MIRROR}/report.txt"));
    paris.wait_for("systemctl is-active backup | grep -x inactive");
    paris.ok("systemctl stop backup.timer; test ! -e alert");
    recipe.ok("Restore a file");
    assert_eq!(paris.ok("cd /srv/data; cat report.txt; stat -c %u report.txt"), "good\n1234");

    let assert_alert = |cause: &str| {
        assert_ne!(paris.run("systemctl reset-failed; systemctl start backup").code, 0);
        assert_contains(&take_alert(paris), cause);
        assert_eq!(berlin.ok(&format!("find {MIRROR} -type f | wc -l")), "1002");
    };
    paris.ok("rm -r /srv/data/mail");
    assert_alert("--max-delete");
    paris.ok("umount /srv/data");
    assert_alert("/srv/data is not mounted");
    berlin.ok("systemctl stop ssh");
    assert_alert("cannot log in");
}

fn take_alert(host: &Container) -> String {
    host.wait_for("test -s alert; systemctl is-active backup-alert | grep -x inactive");
    host.ok("cat alert; rm alert")
}
