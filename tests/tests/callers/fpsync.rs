//! fpsync, which runs several copies at once, each with a list of files or, with `-E`, of directories.
use crate::callers::machine::{Failures, Machine, compare_with_rsync};

#[test]
fn fpsync_by_files_behaves_as_with_rsync() {
    compare_with_rsync(|machine| scenario(machine, ""));
}

#[test]
fn fpsync_by_directories_behaves_as_with_rsync() {
    compare_with_rsync(|machine| scenario(machine, "-E"));
}

fn scenario(machine: &Machine, option: &str) -> Failures {
    let fpsync = format!("fpsync {option} -v -n 2 -f 50 -t $HOME/queue -d $HOME/jobs");
    let backup = format!("{fpsync} $HOME/source/ $HOME/backup/");
    machine.fill_source();
    machine.must(&format!("{backup}; echo more >> source/a/large; {backup}"));
    machine.must(&format!("mkdir restored; {fpsync} $HOME/backup/ $HOME/restored/"));
    machine.assert_restored("restored");
    let status = "grep -o 'completed with[a-z ]*error' output; ls backup/a | grep -v ^f";
    let failures = machine.failures(|| machine.outcome(&backup, status));
    assert_eq!([failures.unreadable_file.code, failures.full_disk.code], [1, 1]);
    failures
}
