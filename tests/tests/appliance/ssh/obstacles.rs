//! A nightly job gets past an old backup that is in its way, and past a mount that it does not read.
use dwcp_testkit::mount::in_private_namespace;
use dwcp_testkit::{Need, require};

use super::callers::{host, run};

#[test]
fn the_backups_of_a_directory_give_way_to_those_of_the_file_that_has_replaced_it() {
    run(
        &host(),
        "night() { dwcp sync -a --delete --backup-dir ../old s/ far:d/; diff -r s d; }
         for round in 1 2; do
             rm -r s/sub; mkdir s/sub; echo $round > s/sub/b; night
             rm -r s/sub; echo monday > s/sub; night; echo tuesday > s/sub; night
             test $(cat old/sub) = monday -a $(cat old/sub.~$round~/b) = $round
         done
         mkdir d/a~; echo mine > d/a~/note; echo other > s/a; dwcp sync -ab s/ d/
         test $(cat d/a~/note) = mine -a $(cat d/a~~) = a",
    );
}

#[test]
fn one_file_system_touches_neither_a_hung_nor_a_dead_mount() {
    if !require(&[Need::Mounts, Need::Fuse, Need::Program("bindfs")]) {
        return;
    }
    in_private_namespace(|| {
        run(
            &host(),
            r#"mkdir served s/sub/nas; touch served/file; chmod 750 served
               bindfs -f -o attr_timeout=0,entry_timeout=0 served s/sub/nas > /dev/null 2>&1 & server=$!
               trap 'kill -KILL $server || :; umount -l s/sub/nas' EXIT
               timeout 20 sh -c 'until test -e s/sub/nas/file; do sleep 0.1; done'
               for signal in STOP KILL; do
                   kill -$signal $server
                   for options in -axxm -axAX; do
                       mkdir -p d/sub/nas; touch d/gone; timeout -s KILL 20 dwcp sync $options --delete s/ d/
                       test -f d/sub/b -a ! -e d/gone
                   done
                   test $(stat -c %a d/sub/nas) = 750
                   touch d/sub/nas/kept; timeout -s KILL 20 dwcp sync -ax --delete far:s/ d/; rm d/sub/nas/kept
               done"#,
        );
    });
}
