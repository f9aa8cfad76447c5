//! Chooses the seeds of an ordinary run: one tenth of those that `--all` runs. The commit selects the tenth, so that a
//! run is repeatable and successive commits cover all seeds.
use crate::shell;

/// The variables that select a simulator's seeds.
struct Simulator {
    count_variable: &'static str,
    first_variable: &'static str,
    /// A tenth of the simulator's default number of seeds.
    count: u64,
}

const SIMULATORS: [Simulator; 4] = [
    Simulator { count_variable: "DWCP_SIM_SEEDS", first_variable: "DWCP_SIM_FIRST", count: 100 },
    Simulator { count_variable: "DWCP_TUNNEL_SEEDS", first_variable: "DWCP_TUNNEL_FIRST", count: 100 },
    Simulator { count_variable: "DWCP_CONSENSUS_SEEDS", first_variable: "DWCP_CONSENSUS_FIRST", count: 25 },
    Simulator { count_variable: "DWCP_CRDT_SEEDS", first_variable: "DWCP_CRDT_FIRST", count: 100 },
];

/// The environment that selects this commit's seeds. It is empty if the user has set a number of seeds.
pub(super) fn tenth() -> Vec<(&'static str, String)> {
    let is_seed_count = |name: &str| name.starts_with("DWCP_") && name.ends_with("SEEDS");
    if std::env::vars_os().any(|(name, _)| is_seed_count(&name.to_string_lossy())) {
        return Vec::new();
    }
    let commit = shell::try_output(shell::command("git").args(["rev-parse", "HEAD"]));
    variables(&commit.unwrap_or_default())
}

fn variables(commit: &str) -> Vec<(&'static str, String)> {
    // A source archive has no commit, and runs the first tenth.
    let number = commit.get(..8).and_then(|digits| u64::from_str_radix(digits, 16).ok());
    let tenth = number.unwrap_or_default() % 10;
    let mut variables = Vec::new();
    for simulator in &SIMULATORS {
        variables.push((simulator.count_variable, simulator.count.to_string()));
        variables.push((simulator.first_variable, (tenth * simulator.count).to_string()));
    }
    variables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_select_each_tenth_and_nothing_beyond() {
        let first = |commit: &str| variables(commit).into_iter().find(|(name, _)| *name == "DWCP_SIM_FIRST");
        let commits =
            ["0000000aff", "0000000bff", "0000000cff", "00000012ff", "00000013ff", "00000014ff", ""];
        assert_eq!(
            commits.map(|commit| first(commit).unwrap().1),
            ["0", "100", "200", "800", "900", "0", "0"]
        );
    }
}
