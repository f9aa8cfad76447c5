//! ACLs between hosts on which the same users and groups have other numbers.
use dwcp_testkit::{Need, require};

use super::local::Host;

/// Runs a script with a source `s` whose entries have ACLs. `has DIR TEXT` tests the named entries of all of them.
fn run(script: &str) {
    if require(&[Need::Mounts, Need::Owners, Need::Program("setfacl")]) {
        Host::new().must_with_mounts(&format!("{SETUP}\n{script}"));
    }
}

const SETUP: &str = r#"
    accounts() {
        printf 'root:x:0:0::/:\nann:x:%s:0::/:\nbob:x:%s:0::/:\n' $2 $3 > $1.passwd
        printf 'root:x:0:\nthe-staff-of-a-directory@ad.example.org:x:%s:\n' $4 > $1.group
        echo "mount --bind $1.passwd /etc/passwd; mount --bind $1.group /etc/group" > $1
    }
    accounts near 5001 5002 6001; accounts far 5002 5001 6002; . ./near
    echo 'shift; exec unshare --mount sh -ec ". ./far; $*"' > shell
    mkdir -p s/sub; echo small > s/small; head -c 300000 /dev/urandom > s/sub/large
    acl=u:5001:r,u:5002:w,u:7000:x,g:6001:r; setfacl -R -m $acl s; setfacl -d -m $acl s/sub
    has() {
        for entry in "-a $1" "-a $1/small" "-a $1/sub" "-d $1/sub" "-a $1/sub/large"; do
            test "$(getfacl -cnE $entry | grep '[0-9]' | xargs)" = "$2"
        done
    }
    near='user:5001:r-- user:5002:-w- user:7000:--x group:6001:r--'
    far='user:5001:-w- user:5002:r-- user:7000:--x group:6002:r--'"#;

#[test]
fn acls_are_mapped_by_name_before_they_are_compared() {
    run(r#"dwcp sync -rtA s/ host:t/; has t "$far"
        found=$(dwcp sync -aAi s/ host:t/ 2>&1); test -z "$found"
        dwcp sync -aA host:t/ back/; has back "$near"
        dwcp sync -aA --link-dest=../t s/ host:linked/; test t/small -ef linked/small
        dwcp sync -aA --numeric-ids s/ host:old/; has old "$near"
        dwcp sync -aA --link-dest=../old s/ host:new/; has new "$far"; has old "$near"
        dwcp sync -aA s/ host:old/; has old "$far""#);
}

#[test]
fn maps_and_fake_super_apply_to_acls() {
    run(r#"dwcp sync -aA --usermap=ann:9,7000:ann --chown=:8 s/ host:t/
        has t 'user:9:r-- user:5001:-w- user:5002:--x group:8:r--'
        dwcp sync -aA -M--fake-super s/ host:fake/
        found=$(dwcp sync -aAi -M--fake-super s/ host:fake/ 2>&1); test -z "$found"
        dwcp sync -aA -M--fake-super --numeric-ids host:fake/ stored/; has stored "$far"
        dwcp sync -aA -M--fake-super host:fake/ back/; has back "$near""#);
}
