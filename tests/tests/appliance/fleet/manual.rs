//! Runs the commands of the README and of the first steps in the guides, as they are printed.
use std::fs;
use std::path::Path;

use dwcp_testkit::{Fleet, Node};
use serde_json::json;

use super::data::{assert_same, write_tree};

#[test]
fn the_readme_leads_to_a_first_send_in_three_commands_and_then_to_a_cluster() {
    let fleet = Fleet::start(3, |index| json!({"node": {"name": (["paris", "berlin", "lyon"][index])}}));
    let [paris, berlin, lyon] = &fleet[..] else { unreachable!() };
    write_tree(&paris.home.join("src"), 1000, 1);
    write_tree(&paris.home.join("srv/images"), 1000, 2);
    write_tree(&paris.home.join("srv/builds/v42"), 1000, 3);
    let mut reader = Reader::new("README.md", "## Use it in place of rsync", &[]);
    reader.run_at(&[paris]);
    assert_same(&paris.home.join("src"), &paris.home.join("dst"));
    reader.run_at(&[berlin, paris, paris]);
    assert_same(&paris.home.join("srv/images"), &berlin.home.join("srv/backups/images"));
    reader.run_at(&[paris, paris, lyon, paris]);
    assert_same(&paris.home.join("srv/builds/v42"), &lyon.home.join("srv/data/v42"));
}

#[test]
fn the_pairing_guide_connects_two_nodes_by_fingerprint() {
    let fleet = Fleet::start(2, |_| json!({}));
    let [paris, berlin] = &fleet[..] else { unreachable!() };
    let hosts = [("paris", paris), ("berlin", berlin)];
    let mut reader = Reader::new("docs/guide/pairing.md", "## Pair by fingerprint", &hosts);
    reader.run_at(&[paris, berlin, berlin, paris]);
    assert!(reader.output.contains("berlin"), "{}", reader.output);
}

#[test]
fn the_fleet_guide_replicates_a_directory() {
    let fleet = Fleet::start(2, |_| json!({}));
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let source = paris.home.join("srv/builds/v42");
    write_tree(&source, 1000, 1);
    let hosts = [("paris", paris), ("lyon", lyon)];
    Reader::new("docs/guide/fleet.md", "## From three machines", &hosts).run_at(&[paris, paris, lyon, paris]);
    assert_same(&source, &lyon.home.join("srv/data/v42"));
}

/// Follows a page, and fills in what a user would: addresses, fingerprints and invitations.
struct Reader<'a> {
    commands: std::vec::IntoIter<String>,
    /// The nodes, by the names that the page gives them.
    hosts: Vec<(&'static str, &'a Node)>,
    /// What the last `dwcp` command printed.
    output: String,
}

impl<'a> Reader<'a> {
    /// Starts at the first occurrence of `start`. The nodes run already, so commands that build or start one are omitted.
    fn new(page: &str, start: &str, hosts: &[(&'static str, &'a Node)]) -> Self {
        let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page)).unwrap();
        let rest = &text[text.find(start).unwrap_or_else(|| panic!("{page} lacks '{start}'"))..];
        let lines = rest.split("```").skip(1).step_by(2).flat_map(str::lines);
        let commands = lines.flat_map(|line| line.split('#').next().unwrap().split("&&"));
        let commands =
            commands.map(|command| command.split_once("$ ").map_or(command, |(_prompt, rest)| rest).trim());
        let commands: Vec<String> =
            commands.filter_map(|command| Some(command.strip_prefix("dwcp ")?.to_owned())).collect();
        Self { commands: commands.into_iter(), hosts: hosts.to_vec(), output: String::new() }
    }

    /// Runs the next commands, one at each of these nodes. Each must succeed.
    fn run_at(&mut self, nodes: &[&Node]) {
        for node in nodes {
            let printed = self.commands.next().expect("the page has another command");
            fs::create_dir_all(node.home.join("srv")).unwrap();
            self.output = node.ok(&self.fill_in(&printed, node));
        }
    }

    fn fill_in(&self, printed: &str, node: &Node) -> String {
        let mut command = printed.replace("/srv/", &format!("{}/srv/", node.home.display()));
        // The tests in `ssh` have a real login.
        command = command.replace("user@host:", "");
        // The page's time of day may be only a moment away.
        command = command.replace("--by 06:00", "--by 1h");
        command = command.replace("INVITATION", self.output.lines().next().unwrap_or_default());
        for (name, host) in &self.hosts {
            let domain = format!("{name}.example.net");
            if command.contains(&domain) {
                let setting = |key: &str| host.ok(&format!("config get {key}")).trim().to_owned();
                let status = host.get("/api/v1/dwcp/status").unwrap();
                command = command.replace("sha256:…", status["fingerprint"].as_str().unwrap());
                command = command.replace(&format!("{domain}:9000"), &setting("peer.listen"));
                command = command.replace(&format!("{domain}:6000"), &setting("consensus.listen"));
            }
        }
        command
    }
}
