//! What DWCP prints under the name `rsync`, compared with rsync itself if the text can be identical.
use dwcp_testkit::{Need, require};

use super::callers::{host, run};

#[test]
fn every_failure_is_named_on_standard_error_and_in_the_log() {
    run(
        &host(),
        r#"(cd s; seq 150 | xargs touch; seq 150 | xargs chmod 0)
           if cat s/1; then limited='setpriv --bounding-set -dac_override,-dac_read_search'; fi
           for operands in 's/ far:pushed' 'far:s/ pulled'; do
               rm -f log; exits 23 $limited rsync -a --log-file=log $operands 2> err
               for file in err log; do test $(grep -c 'rsync: .*Permission denied (13)$' $file) = 150; done
               test $(grep -c ^rsync err) = 151
           done
           exits 23 $limited dwcp sync -a s/ d 2> err; test $(grep -c '^dwcp: failed: .*denied' err) = 150"#,
    );
}

#[test]
fn a_log_that_cannot_be_written_does_not_stop_the_transfer() {
    run(
        &host(),
        "for log in absent/log /dev/full; do
             rsync -a --log-file=$log s/ d 2> err; diff -r s d; test $(grep -c log-file err) = 1; rm -r d
         done",
    );
}

#[test]
fn output_that_cannot_be_written_does_not_stop_the_transfer() {
    run(
        &host(),
        r#"for tool in rsync 'dwcp sync'; do
               $tool -avi --stats --progress s/ far:d > /dev/full 2> err; diff -r s d; rm -r d
               test $(grep -c 'warning: cannot write' err) = 1
               exits 23 $tool -avi --progress --log-file=/dev/full s/ absent far:d > /dev/full 2>&1; diff -r s d; rm -r d
               ($tool -ai s/ far:d 2> err; echo $? > status) | true; diff -r s d; rm -r d
               test "$(cat status err)" = 0
           done
           exits 1 dwcp sync -ain s/ d > /dev/full; exits 1 dwcp sync --list-only s/ > /dev/full"#,
    );
}

#[test]
fn listings_and_changes_are_those_of_rsync() {
    if !require(&[Need::Program("rsync")]) {
        return;
    }
    // The order of changes depends on the duration of a transfer, and a listed directory has no size.
    run(
        &host(),
        r#"same() {
               $real "$@" s/ theirs/ > wanted; rsync "$@" s/ ours/ > found
               for file in wanted found; do LC_ALL=C grep -av '^d[r-]\|^created' $file | sort -o $file; done
               diff wanted found
           }
           seq 9999 > s/large; mkfifo s/pipe; ln s/pipe s/pipe2; ln -s a s/link; touch "s/$(printf '\351')" 's/\#351'
           find s -exec touch -h -d 2020-01-01 {} +
           for option in -H --no-human-readable -h -hh -8; do same -a --list-only $option; done
           same -aiH8
           for name in m z x; do ln s/large s/$name; done; same -aiHO
           echo more >> s/large; same -aHO --checksum-choice=md5 '--out-format=%i %n%L %l %C'
           touch -d 2021-01-01 s/large; same -aicHO
           mkdir s/dir; touch theirs/a ours/a s/new s/dir/new; same -auO --existing --info=skip"#,
    );
}

#[test]
fn stats_count_the_literal_and_the_matched_data() {
    // These sizes get a patch, a delta against a signature, and a comparison of segments.
    run(
        &host(),
        r#"value() { sed -n "s/^$1: \([0-9]*\) bytes/\1/p" out; }
           for size in 100000 3000000 70000000; do
               head -c $size /dev/urandom > s/f; rm -rf d; rsync -a --stats --no-h s/ far:d > out
               test $(value 'Literal data') = $((size + 4)); test $(value 'Matched data') = 0
               grep -qx 'Number of created files: 5 (reg: 3, dir: 2)' out
               head -c 9000 /dev/urandom | dd of=s/f bs=1000 seek=20 conv=notrunc; touch -d 2020-01-01 s/f
               rsync -a --stats --no-h far:s/ d > out; literal=$(value 'Literal data')
               test $literal -ge 8900; test $literal -le 40000; test $(value 'Matched data') = $((size - literal))
           done"#,
    );
}

#[test]
fn progress_has_the_form_of_rsync() {
    run(
        &host(),
        r#"end=' 100% +[0-9.]+[kMG]B/s +0:[0-9:]{5} \(xfr#'; head -c 4000000 /dev/urandom > s/large
           rsync -a --info=progress2 s/ d > out 2> err; test ! -s err; grep -Eq "4,000,004${end}3, to-chk=0/" out
           rsync -aP s/ far:e > out; grep -A1 -x large out | grep -Eq "4,000,000$end"
           rsync -aP --bwlimit=10 s/large slow > running & trap 'kill $!' EXIT
           timeout 120 sh -c 'until grep -q % running; do sleep 0.1; done'
           trap - EXIT; kill $!; exits 20 wait $!; grep -qx large running; exits 1 grep 100% running"#,
    );
}

#[test]
fn a_hangup_is_logged_unless_it_is_ignored() {
    run(
        &host(),
        r#"head -c 40000000 /dev/urandom > s/large
           start() {
               : > log; "$@" -a --bwlimit=10 --log-file=log s/large far:d/ & trap 'kill $!' EXIT
               timeout 120 sh -c 'until grep -q large log; do sleep 0.1; done'; trap - EXIT
           }
           start env --default-signal setsid rsync; kill -HUP -$!; exits 20 wait $!
           grep -q 'rsync error: .*(code 20)' log
           start nohup dwcp sync; ignored=$(sed -n 's/^SigIgn:.*\(.\)$/\1/p' /proc/$!/status)
           kill $!; exits 143 wait $!; test $((0x$ignored & 1)) = 1"#,
    );
}

#[test]
fn messages_can_go_to_standard_error() {
    run(
        &host(),
        "for option in --msgs2stderr --stderr=a; do
             rsync -ain $option s/ d > out 2> err; test ! -s out; grep -q sub/b err
         done
         rsync -ain --stderr=errors s/ d | grep -q sub/b; exits 1 rsync -a --stderr=x s/ d",
    );
}

#[test]
fn an_argument_that_ends_in_a_blank_gets_a_warning() {
    run(&host(), "rsync -a --exclude='a ' s/ d 2> err; diff -r s d; grep -q 'ends in a blank' err");
}
