//! Real databases are backed up while they are in use, and a failed dump leaves the previous copy.
use crate::recipes::container::Container;
use crate::recipes::page::Recipe;
use crate::recipes::{assert_contains, is_installed};

const START_POSTGRESQL: &str = "
mount --mkdir -t tmpfs none /etc/postgresql; install -d -o postgres /var/lib/postgresql /run/postgresql
version=$(ls /usr/lib/postgresql | tail -n 1); pg_createcluster $version main -- --no-sync
pg_ctlcluster --skip-systemctl-redirect $version main start -o '-c dynamic_shared_memory_type=mmap' < /dev/null
runuser -u postgres -- createdb shop
runuser -u postgres -- psql shop -c 'CREATE TABLE orders AS SELECT generate_series(1, 5000) AS id'";

/// Each transaction keeps the sum of all balances at 0.
const START_APPLICATION: &str = r#"
useradd app; install -d -m 700 -o app /srv/app
runuser -u app -- sqlite3 /srv/app/app.db 'PRAGMA journal_mode = WAL; CREATE TABLE entries (balance)'
systemd-run --uid app sh -c "while echo 'BEGIN; INSERT INTO entries VALUES (1); INSERT INTO entries VALUES (-1); COMMIT;'
    do sleep 0.01; done | sqlite3 /srv/app/app.db""#;

#[test]
fn live_databases_are_backed_up_and_restored() {
    if !["pg_createcluster", "sqlite3"].into_iter().all(is_installed) {
        return;
    }
    let Some(hosts) = Container::boot(["paris", "berlin"]) else { return };
    let [paris, berlin] = &hosts;
    let recipe = Recipe::open("databases.md", &hosts);
    paris.add_peer(berlin);

    paris.ok(START_POSTGRESQL);
    recipe.ok("PostgreSQL");
    paris.ok("runuser -u postgres -- dropdb shop");
    assert_contains(&paris.run("dwcp schedules run shop").stderr, "does not exist");
    recipe.ok("Restore PostgreSQL");
    assert_eq!(
        paris.ok("runuser -u postgres -- psql -Atc 'SELECT count(*) FROM orders' shop_restored"),
        "5000"
    );

    paris.ok(START_APPLICATION);
    paris.wait_for("test -s /srv/app/app.db-wal");
    recipe.ok("SQLite");
    paris.ok("dwcp schedules run app; mv /srv/app /srv/away; install -d -o app /srv/app");
    assert_ne!(paris.run("dwcp schedules run app").code, 0);
    assert_eq!(recipe.ok("Restore SQLite"), "ok\n");
    assert_eq!(
        paris.ok("sqlite3 /srv/restored-app/app.db 'SELECT sum(balance), count(*) > 0 FROM entries'"),
        "0|1"
    );
}
