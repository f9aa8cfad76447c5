//! `dwcp doctor`: checks the host, the configuration and the daemon, and suggests a fix for each finding. It changes
//! nothing.
use dwcp_sys::identity::STATE_DIRECTORY;
use serde::Serialize;

use crate::arguments::{Doctor, StateDirectory};
use crate::checks::host::{self, Host};
use crate::checks::{Check, Verdict, cluster, disk_space, exports, node, paths, ports, role, sync_only};
use crate::configuration::{self, Node};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, Colour};

/// Runs every check. Exits 1 if any fails.
pub(crate) async fn run(context: &Context, arguments: &Doctor) -> Result<Code, CliError> {
    let checks = checks(context, arguments).await?;
    let failed = checks.iter().any(|check| check.verdict == Verdict::Fail);
    if context.json {
        output::json(&Report { schema: "dwcp.doctor/1", healthy: !failed, checks })?;
    } else {
        output::result(&render(&checks, context.colour))?;
    }
    Ok(if failed { Code::General } else { Code::Ok })
}

/// The output of `doctor --json` with default paths.
pub(crate) async fn findings(context: &Context) -> Result<impl Serialize + use<>, CliError> {
    let state = StateDirectory { path: STATE_DIRECTORY.into() };
    let arguments = Doctor { config: None, state, role: None, strict: false };
    let checks = checks(context, &arguments).await?;
    let healthy = checks.iter().all(|check| check.verdict != Verdict::Fail);
    Ok(Report { schema: "dwcp.doctor/1", healthy, checks })
}

async fn checks(context: &Context, arguments: &Doctor) -> Result<Vec<Check>, CliError> {
    let host = Host::new("/");
    let client = context.client()?;
    let daemon = node::Daemon::query(&client).await;
    // A daemon given by --addr may be on another host.
    let state = if context.has_address() { None } else { daemon.state_directory(&arguments.state.path) };
    let place = state.unwrap_or(&arguments.state.path);

    let (own, file) = (Node::new(daemon.config.as_ref(), place), arguments.config.as_deref());
    let config = own.load(file);
    let is_closed = config.is_err() && own.is_closed(file);
    let in_file = config.as_ref().ok().map(|loaded| &loaded.config);
    let in_use = daemon.config.as_ref().and_then(configuration::values_of);
    let in_use = in_use.as_ref();
    // The running configuration takes precedence, because the file omits overrides and may have become invalid. An
    // explicit --config is checked instead.
    let wanted = if arguments.config.is_some() { in_file.or(in_use) } else { in_use.or(in_file) };
    let usual = dwcp_config::Config::default();

    let mut checks = host::checks(&host, daemon.dataplane_pid(), wanted.unwrap_or(&usual));
    if let Some(status) = daemon.status() {
        host::apply_probe(&mut checks, &status.dataplane.features);
    }
    if let Some(role) = arguments.role {
        checks.extend(role::checks(&host, role, arguments.strict, place));
    }
    checks.push(node::config(&config, is_closed));
    checks.push(daemon.identity(node::identity(place)));
    checks.push(disk_space::check(state));
    checks.extend(wanted.iter().flat_map(|config| ports::checks(&host, config, daemon.is_reachable())));
    checks.extend(daemon.checks());
    if daemon.is_reachable()
        && let Ok(roster) = client.accepting_partial_roster().cluster_roster().await
    {
        checks.extend(cluster::checks(&roster));
    }
    let Some(wanted) = wanted else {
        let unknown = |id: &str| Check::skipped(id, "the configuration cannot be read");
        checks.extend(["ports", "exports", "peers"].map(unknown));
        return Ok(checks);
    };
    let exports = exports::checks(&host, daemon.dataplane_pid(), wanted);
    checks.extend(exports::compared(exports, wanted, &mut crate::view::DataplaneView::open(context)));
    if !context.has_address() {
        let listed =
            if daemon.is_reachable() { client.accepting_partial_roster().peers().await.ok() } else { None };
        let peers = listed.map(|list| list.peers).unwrap_or_default();
        checks.extend(paths::uplinks(&wanted.transport.uplinks, &peers));
    }
    checks.extend(node::peers(wanted, daemon.is_reachable().then_some(&client)).await);
    let expects_node = context.names_daemon() || arguments.config.is_some() || arguments.role.is_some();
    if !expects_node && context.is_stopped() && sync_only::applies(place, wanted) {
        return Ok(checks.into_iter().map(sync_only::adapt).collect());
    }
    Ok(checks)
}

/// Output of `doctor --json`.
#[derive(Serialize)]
struct Report {
    schema: &'static str,
    healthy: bool,
    checks: Vec<Check>,
}

fn render(checks: &[Check], colour: Colour) -> String {
    let width = checks.iter().map(|check| check.id.chars().count()).max().unwrap_or(0);
    let text: String = checks.iter().map(|check| check.render(word(check.verdict), width, colour)).collect();
    let count = |verdict| checks.iter().filter(|check| check.verdict == verdict).count();
    let [good, odd, bad, skipped] = [Verdict::Ok, Verdict::Warn, Verdict::Fail, Verdict::Skipped].map(count);
    text + &format!("\n{good} ok, {odd} could be better, {bad} failed, {skipped} skipped\n")
}

fn word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Ok => "ok",
        Verdict::Warn => "warn",
        Verdict::Fail => "FAIL",
        Verdict::Skipped => "skip",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fix_is_printed_below_the_finding() {
        let checks = [
            Check::ok("kernel", "6.12"),
            Check::fail("daemon", "no answer\nat all", "dwcp server"),
            Check::skipped("x", "y"),
        ];
        let expected = "ok    kernel  6.12\nFAIL  daemon  no answer\n              at all\n              → dwcp server\n\
                        skip  x       y\n\n1 ok, 0 could be better, 1 failed, 1 skipped\n";
        assert_eq!(render(&checks, Colour::Never), expected);
    }
}
