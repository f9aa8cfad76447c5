//! A list for `--files-from` that exceeds the limits of a request gives the same result as a short one.
use super::local::Host;
use crate::appliance::sync::LONG_LIST;

/// Runs `command` with the list `short` and with the list `long`, each time on fresh trees `s` and `d`. Their final
/// state, the output and the exit code must be equal. `check` then examines the second run.
fn compare(paths: &str, command: &str, check: &str) {
    Host::new().must(&format!(
        "printf '%s\\n' {paths} > paths; {LONG_LIST}
         for list in short long; do
             rm -rf s d; mkdir -p s/$deep s/a/sub s/b/c s/whole d/whole d/elsewhere; ln -s elsewhere d/b
             touch s/$deep/f s/a/f s/a/unlisted s/a/sub/f s/b/c/f s/whole/f d/whole/extra d/kept; ln s/a/f s/link
             code=0; ({command}) > output 2>&1 || code=$?
             (echo $code; sort output; find s d -printf '%p %y %n %m\\n' | sort) > $list.result
         done
         diff short.result long.result; {check}"
    ));
}

#[test]
fn a_local_copy_deletes_links_and_reports_missing_paths() {
    compare(
        "whole link gone/f ./a/f a/sub link",
        "dwcp sync -arHi --delete --ignore-errors --files-from=$list s/ d/",
        "test $code = 23; grep -q gone/f output; test d/link -ef d/a/f -a -f d/a/sub/f -a -f d/kept
         test ! -e d/whole/extra -a ! -e d/a/unlisted",
    );
}

#[test]
fn a_pull_reads_a_remote_list_with_several_starting_directories() {
    compare(
        "b/c/f a/./sub/f whole/./f",
        "dwcp sync -a --no-implied-dirs --files-from=:$list far:s/ d/",
        "test $code = 0 -a -f d/elsewhere/c/f -a -f d/sub/f -a -f d/f -a -f d/$deep/f",
    );
}

#[test]
fn a_push_moves_the_paths_on_standard_input() {
    compare(
        "whole/ a/f",
        "tr '\\n' '\\0' < $list | dwcp sync -a --remove-source-files --from0 --files-from=- s/ far:d/",
        "test $code = 0 -a -f d/whole/f -a -f d/a/f -a ! -e s/a/f -a ! -e s/whole/f -a -f s/a/unlisted",
    );
}
