//! Reports which kernel features are in use, and why others are not, in the log and to `dwcp doctor`.
use std::fmt::Write as _;

use dwcp_sys::ipc::DaemonLink;
use dwcp_sys::proactor::{Backend, Features};

use crate::bpf;
use crate::network::rdma::NO_CONFIG;

/// A worker's start-up report.
#[derive(Debug)]
pub struct WorkerUp {
    /// The kernel features in use.
    pub features: Features,
    /// The core that it is pinned to.
    pub core: Option<usize>,
}

/// Publishes the workers' features and `rest` (the eBPF and RDMA lines) to control. Logs the lines that are not in
/// `published`, the previous text.
pub fn publish(link: &DaemonLink, workers: &[WorkerUp], rest: &str, published: &mut String) {
    let mut text = String::new();
    let cores: Vec<String> =
        workers.iter().map(|worker| worker.core.map_or("any".to_owned(), |core| core.to_string())).collect();
    // Writing to a string cannot fail.
    let _written = writeln!(text, "workers\ton\t{} on cores {}", workers.len(), cores.join(", "));
    if let Some(first) = workers.first() {
        let backend = match first.features.backend() {
            Backend::IoUring => "io_uring",
            Backend::Epoll => "epoll",
        };
        let _written = writeln!(text, "io backend\ton\t{backend}");
        for feature in first.features.iter() {
            // Hugepages and locked memory can run out after the first workers have taken theirs.
            let all = workers.iter().flat_map(|worker| worker.features.iter());
            let refusals: Vec<_> = all
                .filter(|other| other.name == feature.name)
                .filter_map(|other| other.refusal.as_ref())
                .collect();
            let (state, reason) = match refusals.first() {
                None => ("on", String::new()),
                Some(&reason) if refusals.len() == workers.len() => ("off", reason.clone()),
                Some(reason) => {
                    ("off", format!("for {} of {} workers, {reason}", refusals.len(), workers.len()))
                }
            };
            let _written = writeln!(text, "{}\t{state}\t{reason}", feature.name);
        }
    }
    text.push_str(rest);
    if text == *published {
        return;
    }
    for line in new_lines(&text, published) {
        let mut fields = line.splitn(3, '\t');
        let (name, state, reason) = (fields.next(), fields.next(), fields.next());
        tracing::info!(feature = name, state, reason, "probe");
    }
    link.node.features_writer().publish(&text);
    *published = text;
}

/// Returns the lines that have not been logged yet, except for transient start-up states.
fn new_lines<'a>(text: &'a str, published: &str) -> Vec<&'a str> {
    let is_known = |line: &str| published.lines().any(|known| known == line);
    let is_transient = |line: &str| line.ends_with(NO_CONFIG) || bpf::is_loading(line);
    text.lines().filter(|line| !is_known(line) && !is_transient(line)).collect()
}

#[cfg(all(test, feature = "ebpf"))]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_logged_once_and_not_before_it_is_decided() {
        let published =
            format!("workers\ton\t2\nebpf classifier\toff\t{NO_CONFIG}\nrdma\toff\t{NO_CONFIG}\n");
        assert_eq!(new_lines(&published, ""), ["workers\ton\t2"]);
        let text = format!("workers\ton\t2\nebpf classifier\toff\t{}\nrdma\toff\tno device\n", bpf::LOADING);
        assert_eq!(new_lines(&text, &published), ["rdma\toff\tno device"]);
    }
}
