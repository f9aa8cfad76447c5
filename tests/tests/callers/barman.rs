//! Barman, which copies the files of a PostgreSQL server over ssh while pgbench changes them.
use std::process::Stdio;

use dwcp_testkit::postgres::Server;
use dwcp_testkit::{Process, until};

use crate::callers::machine::{Failures, HOME, Machine, USER, compare_with_rsync, shrink_backup_disk, write};

#[test]
fn barman_behaves_as_with_rsync() {
    compare_with_rsync(|machine| {
        let _sshd = start_sshd(machine);
        let mut server = start_database(machine);
        let cluster = server.path("cluster").display().to_string();
        let pgbench = format!("exec pgbench -h 127.0.0.1 -p {} -U dwcp postgres", server.port);
        machine.must(&format!("{pgbench} -i -q"));
        let load = spawn(machine, &format!("{pgbench} -n -R 400 -T 3600"));
        let history = || server.sql("postgres", "select count(*) from pgbench_history");
        until("pgbench runs", || history() != "0");
        // The second backup links unchanged files, and compares the others by checksum.
        for _ in 0..2 {
            let before = history();
            machine.must(BACKUP);
            assert_ne!(history(), before, "the database was idle");
        }
        drop(load);
        let clients = "select count(*) from pg_stat_activity where application_name = 'pgbench'";
        until("pgbench has ended", || server.sql("postgres", clients) == "0");
        let content = server.sql("postgres", CONTENT);
        let last_segment = server.sql("postgres", "select pg_walfile_name(pg_switch_wal())");
        until("the log is archived", || {
            server.sql("postgres", "select last_archived_wal from pg_stat_archiver") >= last_segment
        });
        machine.must(&format!(
            "{BARMAN} archive-wal db; {BARMAN} recover --remote-ssh-command '{SSH}' db latest $HOME/restored"
        ));

        let status = format!("{BARMAN} list-backups db | head -1 | grep -o FAILED");
        machine.must(&format!("echo secret > {cluster}/secret; chmod 0 {cluster}/secret"));
        let unreadable_file = machine.outcome(BACKUP, &status);
        machine.must(&format!("grep 'secret.*Permission denied (13)' output; rm -f {cluster}/secret"));
        machine.must(&format!("head -c 20M /dev/urandom > {cluster}/huge"));
        shrink_backup_disk();
        let full_disk =
            machine.outcome(BACKUP, "grep -o 'ERROR:\\|No space left on device' output | sort -u");
        assert_eq!([unreadable_file.code, full_disk.code], [1, 1]);

        server.crash();
        machine.must(&format!("rm -r {cluster}; mv restored {cluster}"));
        server.start();
        assert_eq!(server.sql("postgres", CONTENT), content);
        Failures { unreadable_file, full_disk }
    });
}

fn start_sshd(machine: &Machine) -> Process {
    machine.must("ssh-keygen -q -t ed25519 -N '' -f key");
    write("ssh_config", &format!("Port 2222\nIdentityFile {HOME}/key\n{CLIENT_CONFIG}"));
    let sshd = spawn(
        machine,
        "exec /usr/sbin/sshd -D -f /dev/null -p 2222 -h $HOME/key -oStrictModes=no -oPidFile=none \
             -oAuthorizedKeysFile=$HOME/key.pub -oSetEnv=PATH=$PATH",
    );
    until("sshd listens", || std::net::TcpStream::connect("127.0.0.1:2222").is_ok());
    sshd
}

/// Starts a server that archives its write-ahead log for Barman.
fn start_database(machine: &Machine) -> Server {
    let mut server = Server::new().unwrap();
    let settings = [
        "[barman]",
        &format!("barman_user = {USER}"),
        &format!("barman_home = {HOME}/barman"),
        &format!("log_file = {HOME}/log"),
        "[db]",
        "description = test",
        &format!("basebackups_directory = {HOME}/backup"),
        &format!("ssh_command = {SSH}"),
        &format!("conninfo = host=127.0.0.1 port={} user=dwcp dbname=postgres", server.port),
        "backup_method = rsync",
        "backup_options = concurrent_backup",
        "reuse_backup = link",
        "archiver = on",
        "immediate_checkpoint = true",
        // The limit makes the copy of a table last for hundreds of transactions.
        "bandwidth_limit = 20000",
    ];
    write("config", &settings.join("\n"));
    machine.must("mkdir -p barman/db/incoming");
    let archive = format!("cp %p {HOME}/segment && mv {HOME}/segment {HOME}/barman/db/incoming/%f");
    server.sql("postgres", "alter system set archive_mode = on");
    server.sql("postgres", &format!("alter system set archive_command = '{archive}'"));
    server.crash();
    server.start();
    machine.must(&format!("{BARMAN} switch-wal --force --archive db"));
    server
}

fn spawn(machine: &Machine, script: &str) -> Process {
    Process::spawn(machine.command(script).stdout(Stdio::null()).stderr(Stdio::null())).unwrap()
}

const BARMAN: &str = "barman -c config";
const BACKUP: &str = "barman -c config backup --wait db";
const SSH: &str = "ssh -F /run/home/ssh_config 127.0.0.1";
const CLIENT_CONFIG: &str = "LogLevel error\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nKexAlgorithms curve25519-sha256\n";
const CONTENT: &str = "select md5(string_agg(a::text, '' order by aid)), (select count(*) from pgbench_history) \
    from pgbench_accounts a";
