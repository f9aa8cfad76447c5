//! A cluster of the release is upgraded node by node while it has an order, a watch and a queued job.
use dwcp_testkit::until;

use super::{VARIABLE, assert_same_tree, roll_back, upgrade, write_tree};
use crate::compat::binaries_in;
use crate::compat::node::{Node, exists, random_bytes, sandboxed, write};

#[test]
fn an_order_a_watch_and_a_queued_job_survive_a_rolling_upgrade() {
    let Some(released) = binaries_in(VARIABLE) else { return };
    sandboxed(|| {
        let [a, b, c, d] = ['a', 'b', 'c', 'd'].map(|name| Node::start(name, &released));
        Node::form_cluster(&[&a, &b, &c]);

        // `d` is no member, and is switched off until the end.
        c.run(&format!("peers add d 127.0.0.4:9000 {}", d.identity()));
        d.run(&format!("peers add c 127.0.0.3:9000 {}", c.identity()));
        drop(d);
        write_tree("queued");
        let job = c.json("sync -a --detach queued/ d:data/queued/")["id"].take();

        // At this rate, the order would take a quarter of an hour.
        a.run("config set transport.pacing_rate=64kbps");
        write_tree("a/shared/ordered");
        write("a/shared/ordered/random", random_bytes("large", 8 << 20));
        let order = a.json("replicate a:shared/ordered --to all --into shared/ --detach")["id"].take();
        let show_order = format!("orders show {order}");
        until("a piece has arrived", || a.json(&show_order)["bytes_done"].as_u64() > Some(0));

        write("watched/first", "");
        b.run("sync -a --watch --detach watched/ c:shared/mirror/");
        let assert_work_goes_on = |step: &str, upgraded: &Node| {
            write(&format!("watched/{step}"), step);
            until(&format!("the watch sends {step}"), || exists(&format!("c/shared/mirror/{step}")));
            until("the order runs", || {
                upgraded.try_json(&show_order).is_some_and(|it| it["state"] == "running")
            });
        };
        assert_work_goes_on("none", &a);

        let b = upgrade(b);
        assert_work_goes_on("b", &b);
        let b = roll_back(b, &released);
        assert_work_goes_on("b-rolled-back", &b);
        let a = upgrade(a);
        assert_work_goes_on("a", &a);
        let c = upgrade(c);
        assert_work_goes_on("c", &c);
        let b = upgrade(b);
        assert_work_goes_on("all", &b);

        a.run("config unset transport.pacing_rate");
        until("the order is done", || a.json(&show_order)["state"] == "done");
        assert_same_tree("a/shared/ordered", "b/shared/ordered");
        assert_same_tree("a/shared/ordered", "c/shared/ordered");
        let _d = Node::start('d', &released);
        c.run(&format!("transfers follow {job}"));
        assert_same_tree("queued", "d/data/queued");
    });
}
