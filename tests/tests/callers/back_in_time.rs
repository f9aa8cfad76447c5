//! Back In Time, which finds changes and errors in rsync's output.
use crate::callers::machine::{HOME, USER, compare_with_rsync, write};

#[test]
fn back_in_time_behaves_as_with_rsync() {
    compare_with_rsync(|machine| {
        let settings = [
            &format!("path={HOME}/backup"),
            "path.host=host",
            &format!("path.user={USER}"),
            "path.profile=1",
            "include.size=1",
            "include.1.type=0",
            &format!("include.1.value={HOME}/source"),
            "exclude.size=0",
            "min_free_space.enabled=false",
            "min_free_inodes.enabled=false",
            // Its log sets an alarm, which kills the process if it expires while Python exits.
            "log_level=0",
            "notify.enabled=false",
        ];
        let lines = settings.map(|setting| format!("profile1.snapshots.{setting}\n"));
        write("config", &format!("config.version=6\n{}", lines.concat()));
        machine.fill_source();
        let snapshots = format!("backup/backintime/host/{USER}/1");
        let backup = format!("{PROGRAM} backup");
        let status = format!("ls -d {snapshots}/2* | wc -l; find {snapshots} -name failed | wc -l");
        machine.must(&format!("mkdir -p {snapshots} restored; {backup}"));
        assert_eq!(machine.outcome(&backup, &status).status, "1\n0", "nothing has changed");
        machine.must("echo more >> source/a/large; rm source/f1");
        assert_eq!(machine.outcome(&backup, &status).status, "2\n0");
        machine.must(&format!("{PROGRAM} restore $HOME/source $HOME/restored 0"));
        machine.assert_restored("restored/source");
        let failures = machine.failures(|| machine.outcome(&backup, &status));
        assert_eq!(failures.unreadable_file.status, "3\n1", "the snapshot is marked as failed");
        assert_eq!(failures.full_disk.status, "4\n2", "this one too");
        failures
    });
}

const PROGRAM: &str = "backintime --config $HOME/config";
