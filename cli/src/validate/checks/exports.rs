//! The part of check I7 that concerns the exports: the dataplane can use the directory of each one.
use std::path::Path;

use dwcp_config::Config;

use crate::checks::finding::{Outcome, SUDO, all, fail, skip};
use crate::checks::{self, Check, shown};
use crate::units;
use crate::validate::facts::Facts;
use crate::validate::loopback;
use crate::view::DataplaneView;

pub(super) fn usable(facts: &Facts<'_>) -> Outcome {
    let mut config = facts.config.as_ref()?.clone();
    // A killed validation may have left this export, and the loopback test has removed it since.
    config.exports.retain(|export| export.name != loopback::NAME);
    let host = &facts.system.host;
    let runtime = facts.installation.as_ref()?.runtime_directory.as_ref();
    let runtime = runtime.map(|directory| host.locate(directory.as_path()));
    let mut view = DataplaneView::at(runtime.as_deref());
    let pid = facts.daemons[1].pid;
    let sees_dataplane = pid.is_some_and(|pid| host.path(&format!("proc/{pid}/root")).is_dir());
    if facts.is_packaged() && !sees_dataplane {
        // Control's sandbox hides both the dataplane's root and granted paths, so doctor's checks would be wrong here.
        all(config.exports.iter().map(|export| exists_for_dataplane(&mut view, &export.path)))?;
    } else {
        let checks = checks::exports::checks(host, pid, &config);
        all(checks::exports::compared(checks, &config, &mut view).into_iter().map(Check::outcome))?;
    }
    Ok(summary(&config))
}

fn exists_for_dataplane(view: &mut DataplaneView, path: &Path) -> Outcome {
    let name = shown(path);
    // With this suffix, the lookup succeeds only in a directory that the dataplane may search.
    match view.stat(&path.join(".")) {
        Some(Ok(())) => Ok(String::new()),
        Some(Err(errno)) => {
            Err(fail(format!("{name}: {}", errno.desc()), "run `sudo dwcp doctor` on the node"))
        }
        None => Err(skip(format!("the dataplane cannot be asked about {name}"), SUDO)),
    }
}

fn summary(config: &Config) -> String {
    match config.exports.len() {
        0 => "the node has no exports".to_owned(),
        count => format!("the dataplane can use {}", units::count(count as u64, "export", "exports")),
    }
}
