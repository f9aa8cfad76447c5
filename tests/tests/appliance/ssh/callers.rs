//! Programs that call DWCP through a link named `rsync`: their command lines, and the output, log and exit codes that
//! they read.
use dwcp_testkit::{Need, require};

use super::local::Host;

/// A host whose `link/rsync` is DWCP, and which has a small tree in `s`.
pub(super) fn host() -> Host {
    let host = Host::new();
    host.must("mkdir -p link s/sub; ln -s \"$(command -v dwcp)\" link/rsync; echo a > s/a; echo b > s/sub/b");
    host
}

/// Runs a script with the link first in `PATH`. In it, `exits N COMMAND` checks an exit code, and `$real` is the
/// installed rsync.
pub(super) fn run(host: &Host, script: &str) {
    let exits = "exits() { wanted=$1; shift; code=0; \"$@\" || code=$?; test $code = $wanted; }";
    host.must(&format!("{exits}; real=$(command -v rsync || :); PATH=$PWD/link:$PATH; set -x; {script}"));
}

#[test]
fn ansible_finds_its_marker_only_after_a_change() {
    run(
        &host(),
        "synchronize() {
             rsync --delay-updates -F --compress --archive --rsh='sh shell' --rsync-path='env BECOME=1 rsync' \
                 '--out-format=<<CHANGED>>%i %n%L' s/ far:d > out
         }
         synchronize; grep -qx '<<CHANGED>><f+++++++++ sub/b' out; diff -r s d
         synchronize; test ! -s out",
    );
}

#[test]
fn lsyncd_selects_the_changed_paths_on_standard_input() {
    run(
        &host(),
        r"mkdir -p d/sub; touch d/sub/removed d/unlisted
          printf '/sub/\0/sub/b\0/sub/removed\0' |
              rsync -lts -r --delete --ignore-errors --force --from0 --include-from=- '--exclude=*' s/ far:d/
          test $(find d -type f | sort | paste -sd,) = d/sub/b,d/unlisted",
    );
}

#[test]
fn rsnapshot_links_unchanged_files_which_only_ii_lists() {
    run(
        &host(),
        "snapshot() { rsync -a --delete --numeric-ids --relative --delete-excluded \"$@\"; }
         snapshot far:s/ old/; snapshot -ii --link-dest=$PWD/old/ far:s/ new/ > out
         test old/s/a -ef new/s/a; grep -qx 'hf          s/a' out
         rsync -aii s/ far:old/s/ > out
         printf '.%s          %s\\n' d ./ f a d sub/ f sub/b | sort > wanted; sort out | cmp - wanted",
    );
}

#[test]
fn a_backup_script_finds_every_failure_in_the_log() {
    run(
        &host(),
        "backup() { rm -f log; rsync -D --numeric-ids -lHxitrpog --stats -h --log-file log \"$@\"; }
         backup -- s/ d/; grep -q '>f+++++++++ a$' log; exits 1 grep 'rsync[ :]' log
         exits 23 backup -- s/ missing/ d/
         grep -q 'rsync: .*No such file or directory (2)' log; grep -q 'rsync error: .*(code 23)' log
         exits 1 backup --write-batch=x s/ d/; grep -q 'rsync error: ' log
         exits 255 backup -e \"sh -c 'exit 255'\" s/ far:d/; grep -q 'rsync error: ' log",
    );
}

#[test]
fn a_full_disk_has_the_error_number_and_exit_code_of_rsync() {
    let host = host();
    if !require(&[Need::Mounts]) {
        return;
    }
    run(
        &host,
        "mkdir full; head -c 3000000 /dev/urandom > s/large
         exits 11 unshare -m sh -c 'mount -t tmpfs -o size=1m none full; rsync -av --log-file=log s/large full/' > out 2> err
         for file in log err; do grep -q 'rsync: .*No space left on device (28)$' $file; done
         grep -qx large out; exits 1 grep 'total size is' out log",
    );
}

#[test]
fn only_the_link_has_the_exit_codes_of_rsync() {
    run(
        &host(),
        "exits 3 dwcp sync -a -e \"sh -c 'exit 255'\" s/ far:d
         exits 2 dwcp sync --no-such-option s/ d
         exits 14 rsync -a -e ./no-such-shell s/ far:d
         exits 127 rsync -a --no-rsync-fallback --dwcp-path=no-such-program s/ far:d
         exits 11 rsync -a s/ no/such/parent
         exits 30 rsync -a --timeout=1 -e \"sh -c 'exec sleep 600'\" s/ far:d
         rsync --version | head -1 | grep -q '^rsync  version 3\\.'; dwcp sync -V | head -1 | grep -q ^dwcp",
    );
}

#[test]
fn a_hint_does_not_name_the_service() {
    let errors = Host::new().fail("dwcp sync -a /tmp/no-such-source.$$/ d/");
    assert!(errors.contains("check the path") && !errors.contains("service"), "{errors}");
}

#[test]
fn a_lone_source_is_listed() {
    run(
        &host(),
        "test \"$(rsync far:s/ | cut -c47- | xargs)\" = '. a sub'
         rsync -a --delete --list-only s d > out; test ! -e d
         grep -Eq '^-rw-[-rw]{6} {14}2 [0-9/]{10} [0-9:]{8} s/sub/b$' out
         exits 23 rsync missing",
    );
}

#[test]
fn changes_are_printed_while_the_transfer_runs() {
    // At this rate, the transfer would take an hour.
    run(
        &host(),
        "head -c 40000000 /dev/urandom > s/large
         for operands in 's/ far:pushed' 'far:s/ pulled'; do
             : > out; rsync -ai --bwlimit=10 $operands >> out & trap 'kill $!' EXIT
             timeout 120 sh -c 'until grep -q \"f+++++++++ large\" out; do sleep 0.1; done'
             trap - EXIT; kill $!; exits 20 wait $!
         done",
    );
}

#[test]
fn hundreds_of_sources_are_one_transfer() {
    run(
        &host(),
        "mkdir m; (cd m; seq 260 | xargs touch); mv s/sub m; mkdir -p d/sub; touch d/kept d/sub/extra
         rsync -aH --delete m/* far:d/; rm d/kept; diff -r m d
         rsync -aH 'far:m/*' pulled; diff -r m pulled
         mkdir -p $(seq -f n/%g 260); for n in $(seq 260); do : > n/$n/$n; done
         for n in 1 200 99; do printf %${n}s > n/$n/same; done
         rsync -a n/*/* merged; test $(ls merged | wc -l) = 261; cmp n/1/same merged/same
         ln -f n/1/1 n/260/260; touch merged/extra
         exits 23 rsync -a --delete n/*/ missing/ merged; test -e merged/extra
         rsync -aH --delete n/*/ far:merged; test $(ls merged | wc -l) = 261; test merged/1 -ef merged/260
         ln -s ../../s/a n/99/link
         rsync -aL --remove-source-files 'far:n/*/*' moved; cmp s/a moved/link; cmp merged/same moved/same
         test $(find n -type f | wc -l) = 2; test ! -e n/1/same",
    );
}

#[test]
fn the_installed_rsync_serves_a_host_without_dwcp_and_gets_the_lists_again() {
    if !require(&[Need::Program("rsync")]) {
        return;
    }
    let host = host();
    host.must(
        "mkdir bare; ln -s \"$(command -v rsync)\" bare; echo 'shift; PATH=$PWD/bare; eval \"$*\"' > plain",
    );
    run(
        &host,
        "mkdir d; touch d/kept d/extra s/c; mkfifo pipe; echo c > pipe &
         echo kept | rsync -a -e 'sh plain' --streams 2 --delete --exclude-from=- --exclude-from pipe s/ far:d 2> err
         grep -q 'has no DWCP' err; test \"$(ls d | xargs)\" = 'a kept sub'
         exits 3 dwcp sync -a -e 'sh plain' s/ far:e; test ! -e e
         exits 127 env PATH=$PWD/link rsync -a -e '/bin/sh plain' s/ far:e",
    );
}

#[test]
fn the_installed_rsync_speaks_its_own_protocol() {
    if !require(&[Need::RsyncDaemon]) {
        return;
    }
    run(
        &host(),
        "client=$(PATH=${PATH#*:}; command -v rsync); $client -a s/ far:d; diff -r s d
         printf '[m]\\npath = %s\\nuse chroot = no\\nuid = %s\\ngid = %s\\n' \"$PWD/s\" $(id -u) $(id -g) > conf
         rsync -a -e 'sh shell' --rsync-path='rsync --config=conf' --port 1 far::m/ e 2> err
         grep -q 'names an rsync daemon' err; diff -r s e",
    );
}

#[test]
fn an_installed_program_is_verified_and_found_again() {
    // The stand-in for the static program calls the one under test, which the far end's PATH lacks.
    let host = host();
    host.must(
        r#"dwcp=$(command -v dwcp); mkdir own far tools; ln "$dwcp" own/dwcp || cp "$dwcp" own/dwcp
           printf '#!/bin/sh\nexec %s "$@"\n' "$dwcp" > own/dwcp-remote-$(uname -m)
           for tool in sh uname sha256sum mkdir rm cat chmod sync mv; do ln -s "$(command -v $tool)" tools; done
           echo 'shift; echo >> logins; PATH=$PWD/tools; cd far; export HOME=$PWD; eval "$*"' > shell"#,
    );
    run(
        &host,
        r#"mv tools/cat cat; printf '#!/bin/sh\n../cat; echo\n' > tools/cat; chmod +x tools/cat
           exits 1 own/dwcp sync -a --install-remote s/ far:d 2> err
           grep -q 'another SHA-256' err; found=$(ls far/.cache/dwcp); test -z "$found"; mv cat tools/cat
           own/dwcp sync -a --install-remote s/ far:d; diff -r s far/d
           cmp own/dwcp-remote-* far/.cache/dwcp/dwcp-remote
           rm logins; dwcp sync -a s/a far:e; test $(wc -l < logins) = 1
           rm -r .cache; dwcp sync -a s/a far:f 2> err; cmp s/a far/f; test ! -s err
           rm -r far/.cache; exits 3 dwcp sync -a s/a far:g 2> err; grep -q 'dwcp: .*not found' err"#,
    );
}

#[test]
fn list_of_files_may_be_on_the_other_host() {
    run(
        &host(),
        r#"echo sub/b > "it's a list"
           rsync -a "--files-from=:it's a list" far:s/ pulled/; test $(find pulled -type f) = pulled/sub/b
           rsync -a "--files-from=far:it's a list" s/ far:pushed/; diff -r pulled pushed
           exits 1 rsync -a --files-from=:missing far:s/ none/ 2> errors; grep -q 'cannot read missing' errors
           exits 1 rsync -a --files-from=third:list far:s/ none/; test ! -e none"#,
    );
}

#[test]
fn old_args_split_remote_sources() {
    run(
        &host(),
        "rsync -a --old-args 'far:s/a s/sub/b' d/; test -f d/a -a -f d/b
         RSYNC_OLD_ARGS=1 rsync -a s/a 'far:with\\ space'; test -f 'with space'
         RSYNC_OLD_ARGS=1 rsync -as 'far:with space' d/; test -f 'd/with space'",
    );
}

#[test]
fn stop_time_ends_a_transfer_that_is_too_slow() {
    run(
        &host(),
        "rsync -a --stop-after=60 s/ d/; diff -r s d
         exits 1 rsync -a --stop-at=2000-01-01T00:00 s/ d/
         head -c 20M /dev/urandom > s/large
         exits 30 rsync -a --bwlimit=20 --stop-at=2s s/ far:d/; test ! -e d/large",
    );
}
