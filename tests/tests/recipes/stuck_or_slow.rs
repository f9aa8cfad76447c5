//! One transfer meets each fault in the page's first table and two rate limits. The commands name and remove them.
use crate::recipes::container::Container;
use crate::recipes::page::{Recipe, code_spans, rows};

const STUCK: &str = "Find out why it waits";
const SLOW: &str = "Find out why it is slow";

#[test]
fn the_commands_name_each_cause_and_the_transfer_finishes() {
    let Some(hosts) = Container::boot(["paris", "berlin"]) else { return };
    let [paris, berlin] = &hosts;
    let recipe = Recipe::open("stuck-or-slow.md", &hosts);
    let messages = |heading| -> Vec<&str> {
        rows(recipe.section(heading)).iter().flat_map(|row| code_spans(row[0])).collect()
    };
    let [unreachable, no_space, no_dataplane, paused] = messages(STUCK)[..] else {
        panic!("a row has no test")
    };
    let [limited] = messages(SLOW)[..] else { panic!("a row has no test") };
    let wait_for_message =
        |heading, message: &str| recipe.wait_for(heading, |output| output.contains(message));
    paris.add_peer(berlin);

    // Under either limit, the transfer would take longer than the test's timeout.
    berlin.ok("systemctl stop dwcp");
    paris.ok("head -c 48M /dev/urandom > /srv/large.img
              dwcp config set transport.bandwidth_limit=2Mbps
              dwcp send --detach --bwlimit 2Mbps /srv/large.img berlin:backups/");
    wait_for_message(STUCK, unreachable);
    assert_ne!(recipe.run("Test the connection").code, 0);
    paris.ok("dwcp transfers pause 1");
    wait_for_message(STUCK, paused);

    berlin.ok("systemctl start dwcp");
    paris.ok("systemctl stop dwcp-dataplane");
    recipe.ok("Resume it");
    wait_for_message(STUCK, no_dataplane);
    paris.ok("systemctl start dwcp-dataplane");
    wait_for_message(SLOW, limited);
    recipe.ok("Test the connection");

    berlin.ok("mount -o remount,size=64M /srv; ! cat /dev/zero > /srv/filler");
    wait_for_message(STUCK, no_space);
    berlin.ok("rm /srv/filler");
    recipe.ok("Resume it");

    recipe.ok("Remove a limit");
    assert_eq!(berlin.ok("cksum < /srv/backups/large.img"), paris.ok("cksum < /srv/large.img"));
}
