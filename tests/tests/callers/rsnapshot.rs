//! rsnapshot with `one_fs`, whose source is a file system with another one inside.
use crate::callers::machine::{HOME, compare_with_rsync, write};

#[test]
fn rsnapshot_behaves_as_with_rsync() {
    compare_with_rsync(|machine| {
        let settings = [
            "config_version 1.2",
            &format!("snapshot_root {HOME}/backup/"),
            &format!("cmd_rsync {HOME}/bin/rsync"),
            "retain daily 2",
            "one_fs 1",
            "link_dest 1",
            &format!("logfile {HOME}/log"),
            &format!("backup {HOME}/source/ host/\n"),
        ];
        write("config", &settings.join("\n").replace(' ', "\t"));
        machine.fill_source();
        let newest = format!("backup/daily.0/host{HOME}/source");
        let previous = newest.replace("daily.0", "daily.1");
        machine.must(&format!(
            "touch source/mounted/foreign; {BACKUP}
             echo more >> source/a/large; rm source/f1; {BACKUP}
             test {newest}/f2 -ef {previous}/f2; test -f {previous}/f1
             rsync -a {newest}/ restored/; rm source/mounted/foreign"
        ));
        machine.assert_restored("restored");
        let status = format!("tail -1 log | cut -d ' ' -f 2-; ls {newest}/a | grep -v ^f");
        let failures = machine.failures(|| machine.outcome(BACKUP, &status));
        assert_eq!([failures.unreadable_file.code, failures.full_disk.code], [2, 1]);
        failures
    });
}

const BACKUP: &str = "rsnapshot -c config daily";
