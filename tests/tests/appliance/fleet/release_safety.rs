//! A rollback stays within its group, and a release keeps the data of a site.
use std::fs;
use std::io::Write as _;

use super::data::names;
use super::placement::assert_fails;
use super::releases::calls;
use super::shops::{self, assert_code, build, live, release, version};

#[test]
fn a_rollback_installs_only_a_build_of_its_own_group() {
    let fleet = shops::start(2);
    let [paris, lyon, tokyo] = &fleet[..] else { unreachable!() };
    let send = |content: &str, name: &str, to: &str| {
        fs::create_dir(build(paris, content)).unwrap();
        fs::write(build(paris, content).join("VERSION"), content).unwrap();
        paris.ok(&format!(
            "replicate paris:builds/{content}/ --to {to} --into data/live --atomic --keep --name {name}"
        ));
    };
    for name in ["v1", "v2"] {
        for site in ["lyon", "tokyo"] {
            send(&format!("{site}-{name}"), name, site);
        }
    }
    assert_eq!(shops::destination(paris)["history"].as_array().unwrap().len(), 1);
    assert_fails(paris, "releases rollback data/live v1", 2, "choose the sites");
    assert_fails(paris, "releases rollback data/live 2 --to lyon", 2, "this whole group");
    paris.ok("releases rollback data/live v1 --to lyon");
    assert_eq!([version(lyon), version(tokyo)], ["lyon-v1", "tokyo-v2"]);

    // The sites have no earlier release in common, so each returns to its own.
    send("merged", "v3", "tier=edge");
    assert_fails(paris, "releases rollback data/live v1", 2, "this whole group");
    paris.ok("releases rollback data/live");
    assert_eq!([version(lyon), version(tokyo)], ["lyon-v1", "tokyo-v2"]);

    send("rebuilt", "v3", "tier=edge");
    send("common", "v4", "tier=edge");
    send("tokyo-v4", "v4", "tokyo");
    assert_fails(paris, "releases rollback data/live v3 --to tier=edge", 2, "ambiguous");
    paris.ok("releases rollback data/live --to tier=edge");
    assert_eq!([version(lyon), version(tokyo)], ["rebuilt", "tokyo-v4"]);
}

#[test]
fn a_site_that_returns_to_its_group_loses_no_local_data() {
    let fleet = shops::start(1);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    assert_code(&release(paris, "v1", ""), 0);
    for (round, loses_records) in [(1, false), (2, true)] {
        for name in ["VERSION", "notes"] {
            fs::write(live(lyon).join(name), format!("{name} {round}")).unwrap();
        }
        paris.ok("cluster label lyon tier=repair");
        lyon.until("it has left the group", || shops::destination(lyon)["unselected"][0]["name"] == "lyon");
        // Its own write follows the deletion of its end.
        lyon.until("its part is gone", || names(&lyon.home.join("state/swarms")).is_empty());
        lyon.ok("cluster set left yes");
        if loses_records {
            fs::remove_dir_all(lyon.home.join("state/releases")).unwrap();
        }
        paris.ok("cluster label lyon tier=edge");
        lyon.until("it has the release again", || version(lyon) == "v1" && calls(lyon).len() > round);
        for name in ["VERSION", "notes"] {
            let copies =
                fs::read_dir(lyon.home.join("data")).unwrap().map(|it| it.unwrap().path().join(name));
            let contents: Vec<String> = copies.filter_map(|path| fs::read_to_string(path).ok()).collect();
            assert!(contents.contains(&format!("{name} {round}")), "{name} in round {round}: {contents:?}");
        }
    }
}

#[test]
fn excluded_data_stays_in_place_and_other_local_data_is_saved() {
    let fleet = shops::start(1);
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    for name in ["v1", "v2"] {
        fs::create_dir_all(build(paris, name).join("var")).unwrap();
        fs::write(build(paris, name).join("VERSION"), name).unwrap();
    }
    assert_code(&release(paris, "v1", "--exclude *.db --exclude /journal"), 0);
    let mut journal = fs::File::create(live(lyon).join("journal")).unwrap();
    for name in ["var/till.db", "notes"] {
        fs::write(live(lyon).join(name), name).unwrap();
    }
    for (name, flags, note) in
        [("v2", "--exclude *.db --exclude /journal", "stay behind"), ("v3", "", ".live.dwcp-saved-")]
    {
        let finished = release(paris, name, flags);
        assert!(finished.code == 0 && finished.output().contains(note), "{finished:?}");
        paris.ok("releases verify data/live");
    }
    paris.ok("releases rollback data/live");
    journal.write_all(b"12.50").unwrap();
    assert_eq!(fs::read(live(lyon).join("journal")).unwrap(), b"12.50");
    assert!(live(lyon).join("var/till.db").exists());
    assert!(
        fs::read_dir(lyon.home.join("data")).unwrap().any(|it| it.unwrap().path().join("notes").exists())
    );
}
