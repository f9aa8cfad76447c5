//! Runs the commands of the README and of the first steps in the guides, as they are printed.
use std::fs;
use std::path::Path;

use dwcp_testkit::{Fleet, Node};
use serde_json::json;

use super::data::{assert_same, write_tree};

#[test]
fn the_readme_copies_and_sends_a_directory() {
    let fleet = Fleet::start(2, |_| json!({}));
    let [paris, berlin] = &fleet[..] else { unreachable!() };
    write_tree(&paris.home.join("src"), 1000, 1);
    write_tree(&paris.home.join("srv/images"), 1000, 2);
    let hosts = [("paris", paris), ("berlin", berlin)];
    Reader::new("README.md", "## Send data", &hosts).run_at(&[berlin, berlin, berlin, berlin, paris, paris]);
    Reader::new("README.md", "If you use rsync", &hosts).run_at(&[paris]);
    assert_same(&paris.home.join("src"), &paris.home.join("dst"));
    assert_same(&paris.home.join("srv/images"), &berlin.home.join("srv/backups/images"));
}

#[test]
fn the_installation_guide_connects_two_nodes() {
    let fleet = Fleet::start(2, |_| json!({}));
    let [paris, berlin] = &fleet[..] else { unreachable!() };
    let hosts = [("paris", paris), ("berlin", berlin)];
    let mut reader = Reader::new("docs/guide/install.md", "## Connect two nodes", &hosts);
    reader.run_at(&[paris, berlin, berlin, berlin, paris]);
    assert!(reader.output.contains("berlin"), "{}", reader.output);
}

#[test]
fn the_fleet_guide_replicates_a_directory() {
    let fleet = Fleet::start(2, |_| json!({}));
    let [paris, lyon] = &fleet[..] else { unreachable!() };
    let source = paris.home.join("srv/builds/v42");
    write_tree(&source, 1000, 1);
    let hosts = [("paris", paris), ("lyon", lyon)];
    let mut reader = Reader::new("docs/guide/fleet.md", "## From three machines", &hosts);
    reader.run_at(&[paris, paris, lyon]);
    fleet.wait_for_members(2);
    reader.run_at(&[lyon, lyon, paris]);
    assert_same(&source, &lyon.home.join("srv/data/v42"));

    // The README's example for a fleet continues from here.
    paris.ok(&format!("exports add builds {}/srv/builds --members paris", paris.home.display()));
    fs::remove_dir_all(lyon.home.join("srv/data/v42")).unwrap();
    Reader::new("README.md", "To reach many sites", &hosts).run_at(&[paris]);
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
        let commands = commands.map(|command| command.trim().trim_start_matches("$ ").to_owned());
        let is_wanted = |command: &String| command.starts_with("dwcp ") || command.starts_with("install -d ");
        let commands: Vec<String> = commands.filter(is_wanted).collect();
        Self { commands: commands.into_iter(), hosts: hosts.to_vec(), output: String::new() }
    }

    /// Runs the next commands, one at each of these nodes. Each must succeed.
    fn run_at(&mut self, nodes: &[&Node]) {
        for node in nodes {
            let printed = self.commands.next().expect("the page has another command");
            let command = self.fill_in(&printed, node);
            match command.strip_prefix("dwcp ") {
                Some(words) => self.output = node.ok(words),
                None => fs::create_dir_all(command.rsplit(' ').next().unwrap()).unwrap(),
            }
        }
    }

    fn fill_in(&self, printed: &str, node: &Node) -> String {
        let mut command = printed.replace("/srv/", &format!("{}/srv/", node.home.display()));
        // The tests in `ssh` have a real login.
        command = command.replace("user@host:", "");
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
