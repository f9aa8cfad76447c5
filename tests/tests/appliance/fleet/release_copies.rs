//! A release does not depend on its build directory, and an unreadable build never becomes a release.
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use dwcp_testkit::{Need, require};

use super::data::assert_same;
use super::shops::{self, assert_code, build, live, release, replace, version, wait_until_current};

#[test]
fn the_hub_alone_serves_a_release_whose_build_is_changed_or_removed() {
    let fleet = shops::start(2);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    tokyo.kill();
    assert_code(&release(paris, "v1", "--succeed-at 50%"), 0);
    let expected = paris.home.join("expected");
    replace(&build(paris, "v1"), &expected);
    fs::write(build(paris, "v1").join("bin/app"), "another build").unwrap();
    lyon.kill();
    tokyo.restart();
    wait_until_current(paris, &fleet[2..], "v1");
    assert_same(&expected, &live(tokyo));

    tokyo.kill();
    fs::remove_dir_all(live(tokyo)).unwrap();
    fs::remove_dir_all(build(paris, "v1")).unwrap();
    paris.restart();
    tokyo.restart();
    wait_until_current(paris, &fleet[2..], "v1");
    assert_same(&expected, &live(tokyo));
}

#[test]
fn the_hub_serves_a_rollback_to_a_release_that_no_site_keeps() {
    let fleet = shops::start(1);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    for version in ["v1", "v2", "v3", "v4"] {
        assert_code(&release(paris, version, ""), 0);
        fs::rename(build(paris, version), paris.home.join(version)).unwrap();
    }
    paris.ok("releases rollback data/live v1");
    assert_same(&paris.home.join("v1"), &live(lyon));
}

#[test]
fn an_unreadable_build_is_refused_before_it_is_recorded() {
    if !require(&[Need::Program("setpriv")]) {
        return;
    }
    let fleet = shops::start(1);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    assert_code(&release(paris, "v1", ""), 0);
    let next = build(paris, "v2");
    replace(&build(paris, "v1"), &next);
    fs::write(next.join("VERSION"), "v2").unwrap();
    let set_mode =
        |path: &str, mode| fs::set_permissions(next.join(path), Permissions::from_mode(mode)).unwrap();
    set_mode("VERSION", 0o000);
    shops::obey_modes(paris, &next.join("VERSION"));
    wait_until_current(paris, &fleet[1..], "v1");
    for path in ["VERSION", "bin/app", "bin"] {
        set_mode(path, 0o000);
        let refused = release(paris, "v2", "");
        set_mode(path, 0o755);
        assert_code(&refused, 2);
        assert!(
            refused.stderr.contains(path) && refused.stderr.contains("readable or exclude it"),
            "{refused:?}"
        );
    }
    assert!(!paris.is_ok("/api/v1/dwcp/orders/2"));
    set_mode("bin/app", 0o000);
    assert_code(&release(paris, "v2", "--exclude /bin/app"), 0);
    assert_eq!(version(lyon), "v2");
}
