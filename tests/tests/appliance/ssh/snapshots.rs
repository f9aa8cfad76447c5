//! `--retain` and `dwcp snapshots` without a service.
use dwcp_testkit::{Need, require};

use super::local::Host;

#[test]
fn an_interrupted_snapshot_is_continued_without_changing_an_earlier_one() {
    Host::new().must(
        "mkdir s; echo a > s/a; echo b > s/b; chmod 644 s/*; dwcp sync --retain last=5 s/ far:series; first=$(readlink series/latest)
         cp -al series/$first series/.dwcp-incoming; echo stale > series/.dwcp-incoming/gone
         chmod 600 s/a; touch -d 2020-01-01 s/b; dwcp sync --retain last=5 s/ far:series
         diff -r s series/latest/; test $(stat -c %a series/latest/a) = 600
         test $(stat -c %a series/$first/a) = 644; test series/$first/b -nt s/b",
    );
}

#[test]
fn a_partial_snapshot_displaces_nothing_and_a_mirror_deletes_nothing() {
    let host = Host::new();
    host.must("mkdir s; echo a > s/a; dwcp sync --retain last=1 s/ series; readlink series/latest > first");
    assert!(host.fail("dwcp sync --retain last=1 s/ missing series").contains("missing"));
    assert!(host.fail("dwcp sync -a --delete s/ series").contains("holds snapshots"));
    host.must(
        "test -f series/*.partial/a; readlink series/latest | cmp first; test -f series/latest/a
         dwcp sync -n --retain last=1 s/ series 2>&1 | grep -f first; test -f series/$(cat first)/a",
    );
}

#[test]
fn a_job_removes_only_its_own_snapshots() {
    Host::new().must(
        "mkdir www mail; touch www/page mail/inbox
         for source in www mail mail; do dwcp sync --retain last=1 $source far:shared; done
         test -f shared/2*/www/page; test -f shared/2*/mail/inbox
         dwcp snapshots restore shared --into back 2>&1 | grep 'different jobs'; test ! -e back
         dwcp snapshots restore shared --from $(readlink shared/latest) --into back; test -f back/mail/inbox",
    );
}

#[test]
fn a_destination_inside_the_source_is_left_out() {
    Host::new().must(
        "mkdir -p s/b; touch s/b/file t
         for run in 1 2; do dwcp sync --retain last=1 s/ 's/[b]*'; done; test \"$(ls -A 's/[b]*/latest/')\" = b
         rm -r 's/[b]*'; for run in 1 2; do dwcp sync --retain last=1 s t s/b/in; done; test \"$(ls -A s/b/in/latest/s/b)\" = file",
    );
}

#[test]
fn a_restore_leaves_the_mode_of_its_existing_directory() {
    Host::new().must(
        "mkdir -p s/d; touch s/d/file s/.hidden 's/#a*'; chmod 750 s; dwcp sync --retain last=1 s/ far:series
         mkdir -m 1777 public private; chmod 700 private
         dwcp snapshots restore far:series --into public; dwcp snapshots restore series --overwrite --into private
         dwcp snapshots restore series --into new; for copy in public private new; do diff -r s $copy; done
         test \"$(stat -c %a public private new | xargs)\" = '1777 700 750'",
    );
}

#[test]
fn a_confined_key_can_only_add_snapshots_and_gets_its_owners_back() {
    if !require(&[Need::Owners]) {
        return;
    }
    let host = Host::new();
    host.must(
        "echo 'exec dwcp temporary-node --restrict jail --append-only 30d' > shell
         mkdir jail s empty; echo a > s/a; chown 1234:5678 s/a; chmod 4750 s/a
         dwcp sync --retain last=1 s/ far:series; first=$(readlink jail/series/latest)
         test $(stat -c %u jail/series/latest/a) != 1234
         dwcp sync --retain last=1 empty/ far:series
         dwcp snapshots restore far:series --from $first --into back; test $(stat -c %u:%g:%a back/a) = 1234:5678:4750",
    );
    assert!(host.fail("dwcp sync -a --delete empty/ far:").contains("append-only"));
}
