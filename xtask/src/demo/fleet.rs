//! `demo --fleet`: four sites form a cluster and are promised a deadline for replicating a tree. One receiver is killed
//! during the transfer and started again, and the promise is kept. Then all sites switch to a release, and a fifth site
//! joins and catches up. A canary stops a bad release, and a backup yields to a neighbour. Two of the sites are behind NAT.
mod canary;
mod neighbour;
mod standing;

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use dwcp_testkit::data::{Random, seed_of};

use super::{Afterwards, cleanup::Janitor, json::Fields as _, nat, node::Node, star, verify, work_dir};

/// paris is the source, lima is killed, and oslo joins late.
const NAMES: [&str; 5] = ["paris", "lyon", "tokyo", "lima", "oslo"];
/// The indices of tokyo and lima.
const BEHIND_NAT: [usize; 2] = [2, 3];
const LARGE_FILE_BYTES: u64 = 20 << 20;
const SMALL_FILES: u64 = 200;
const SMALL_FILE_BYTES: u64 = 20 << 10;
/// The transfer takes about 15 s, but a promise on links that were probed only once has a wide margin.
const DEADLINE: Duration = Duration::from_secs(180);
const DOWNTIME: Duration = Duration::from_secs(3);
const SPACE_BYTES: u64 = 512 << 20;
/// The exit code of `dwcp` for a deadline that cannot be promised.
const DEADLINE_REFUSED: i32 = 5;

/// Runs the fleet demo and registers every resource that it creates for cleanup.
///
/// # Errors
/// A command fails, the promise is broken, or a copy differs from the source.
pub(super) fn show(programs: &Path, afterwards: Afterwards, janitor: &mut Janitor) -> Result<()> {
    let run = work_dir::find(SPACE_BYTES)?;
    janitor.directory(&run)?;
    fs::create_dir_all(&run).with_context(|| run.display().to_string())?;
    let (mut sites, network) = star::create(NAMES.len(), programs, afterwards, janitor);
    println!("\ndemo: five sites on {}; their files are in {}", network.description, run.display());
    let mut dialling_out = Vec::new();
    for index in BEHIND_NAT {
        match nat::private_site(&sites[index], index, janitor) {
            Ok(site) => {
                println!("demo: {} is behind NAT, with no open port", NAMES[index]);
                sites[index] = site;
            }
            Err(error) => {
                println!(
                    "demo: NAT is off, so {} only acts as if it had no open port: {error:#}",
                    NAMES[index]
                );
                dialling_out.push(index);
            }
        }
    }
    let start = |(name, site)| Node::start(name, site, &run, programs, janitor);
    let nodes: Vec<Node> = NAMES.into_iter().zip(sites).map(start).collect::<Result<_>>()?;
    dialling_out.iter().try_for_each(|&index| self::run(&nodes[index], "config set fleet.dial_out=true"))?;
    perform(&nodes, janitor)?;
    let second = neighbour::start(&nodes[0], &run, programs, janitor)?;
    neighbour::show(&nodes[0], &second, &nodes[1], &nodes[4])?;
    if afterwards == Afterwards::Keep {
        super::print_keep_instructions(&run, programs, &nodes.iter().chain([&second]).collect::<Vec<_>>());
    }
    Ok(())
}

fn perform(nodes: &[Node], janitor: &mut Janitor) -> Result<()> {
    let (latecomer, members) = nodes.split_last().context("the demo needs nodes")?;
    let (paris, others) = (&members[0], &members[1..]);
    run(paris, "cluster init")?;
    export(paris, "read", &[])?;
    join(paris, others)?;
    run(&others[0], "config set fleet.relay=100Mbps")?;
    others[0].wait_until("to become a relay", || {
        let roster = paris.try_json(&["cluster", "status"])?;
        Ok(roster.list("members").iter().any(|member| member.text("relay") == "true").then_some(()))
    })?;
    run(paris, "cluster status")?;
    replicate(members, janitor)?;
    standing::show(members, latecomer)?;
    canary::show(nodes)
}

/// Joins nodes to the cluster of paris, and opens one directory at each of them to its orders.
fn join(paris: &Node, nodes: &[Node]) -> Result<()> {
    let token = format!("cluster token --count {} --label tier=edge", nodes.len());
    println!("\n{}$ dwcp {token}", paris.name);
    let invitations = crate::shell::run_quietly(paris.dwcp().args(token.split(' ')))?;
    ensure!(invitations.lines().count() == nodes.len(), "unexpected invitations: {invitations}");
    for (node, invitation) in nodes.iter().zip(invitations.lines()) {
        node.show(
            "cluster join --token INVITATION",
            &["cluster", "join", "--token", invitation].map(OsStr::new),
        )?;
    }
    nodes.iter().try_for_each(|node| export(node, "write", &[]))
}

fn export(node: &Node, access: &str, options: &[&OsStr]) -> Result<()> {
    let data = node.incoming();
    let mut words = vec![OsStr::new("exports"), OsStr::new("add"), OsStr::new("data"), data.as_os_str()];
    words.extend(["--access", access, "--members", "paris"].map(OsStr::new));
    words.extend(options);
    node.show(&words.join(OsStr::new(" ")).to_string_lossy(), &words)
}

fn replicate(nodes: &[Node], janitor: &mut Janitor) -> Result<()> {
    let [paris, lyon, tokyo, lima] = nodes else { bail!("the demo needs four nodes") };
    let source = paris.incoming().join("v42");
    write_tree(&source, LARGE_FILE_BYTES, SMALL_FILES)?;
    let order = "replicate paris:data/v42 --to tier=edge --into data/";

    // A real order would run while the links are measured, and could deliver the tree before it is refused.
    println!(
        "\ndemo: the links cannot carry this tree in three seconds, so a dry run must refuse that deadline"
    );
    let dry_run = format!("{order} --by 3s --dry-run");
    println!("\n{}$ dwcp {dry_run}", paris.name);
    let refusal = paris.dwcp().args(dry_run.split(' ')).output().context("start dwcp")?;
    let quote = String::from_utf8_lossy(&refusal.stdout);
    print!("{quote}{}", String::from_utf8_lossy(&refusal.stderr));
    let is_refused = refusal.status.code() == Some(DEADLINE_REFUSED) && quote.contains("can be promised");
    ensure!(is_refused, "the dry run did not refuse the deadline: {}", refusal.status);

    let submitted = Instant::now();
    run(paris, &format!("{order} --by {}s --detach", DEADLINE.as_secs()))?;
    let id = paris.try_json(&["orders"])?.list("orders").first().context("no order is listed")?.text("id");
    let route = format!("/api/v1/dwcp/orders/{id}");
    let share = lima.wait_until("to receive a third of the tree", || {
        // The order is unknown here until this member has applied it.
        let Some(order) = lima.get(&route) else { return Ok(None) };
        let own = order.list("receivers").iter().find(|part| part.text("name") == lima.name);
        Ok(own
            .map(|part| part.number("bytes_done") / order.number("bytes_total"))
            .filter(|share| *share > 0.33))
    })?;
    lima.kill();
    ensure!(share < 1.0, "lima had the whole tree before it could be killed");
    println!("\ndemo: lima was killed (kill -9) when it had {:.0} % of the tree", share * 100.0);
    std::thread::sleep(DOWNTIME);
    run(lyon, &format!("orders show {id}"))?;
    lima.start_server(janitor)?;
    println!("\ndemo: lima is running again");

    run(tokyo, &format!("orders follow {id}"))?;
    let took = submitted.elapsed();
    run(paris, &format!("orders show {id}"))?;
    ensure!(took <= DEADLINE, "the promise was broken: the order took {:.1} s", took.as_secs_f64());
    let mut equal = verify::Equal::default();
    for node in [lyon, tokyo, lima] {
        equal = equal.and(verify::compare(&source, &node.incoming().join("v42"))?);
    }
    println!(
        "\nPromised within {} s, and done after {:.1} s. Compared by BLAKE2b-512 with the source: {} files with \
         {} MiB at three sites",
        DEADLINE.as_secs(),
        took.as_secs_f64(),
        equal.files,
        equal.bytes >> 20
    );
    Ok(())
}

/// Prints and runs a command whose arguments contain no spaces.
fn run(node: &Node, command: &str) -> Result<()> {
    node.show(command, &command.split(' ').map(OsStr::new).collect::<Vec<_>>())
}

/// Writes random data, so that compression does not shorten the transfer.
fn write_tree(root: &Path, large_file_bytes: u64, small_files: u64) -> Result<()> {
    let mut random = Random::new(seed_of(&root.to_string_lossy()));
    let mut write = |name: &str, bytes| random.write_file(&root.join(name), bytes);
    write("image", large_file_bytes)?;
    (0..small_files).try_for_each(|number| write(&format!("modules/{number:03}"), SMALL_FILE_BYTES))
}
