//! One file per subcommand. `main` calls [`run`], and each subcommand returns its exit code.
mod access;
mod auth;
mod backup;
mod baseline;
mod bench;
mod breaker;
mod cert_renew;
mod certificates;
mod cluster;
mod cluster_bootstrap;
mod cluster_export;
mod cluster_join;
mod cluster_members;
mod cluster_removal;
mod cluster_roster;
mod cluster_state;
mod compress;
mod config;
mod confirm;
mod debug;
mod drain;
mod events;
mod export_directory;
mod exports;
mod fleet;
mod flows;
mod generate;
mod history;
mod identity;
mod ml;
mod offline_backup;
mod pairing;
mod path;
mod peers;
mod ping;
mod placement;
mod prediction;
mod producer;
mod proofs;
mod reload_service;
mod report;
mod rollout;
mod schedules;
mod send_fetch;
mod snapshots;
mod stats;
mod status;
mod stream;
mod strict_deadline;
mod sync;
mod transfers;
mod tunnel;
mod version;
mod wait;
mod watches;

use dwcp_api::AuditQuery;

use crate::arguments::{Auth, AuthKey, Baseline, Cert, CircuitBreaker, Cli, Command, Tunnel};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::{doctor, server, top, tune, validate};

/// Dispatches to the subcommand.
pub(crate) async fn run(cli: Cli) -> Result<Code, CliError> {
    let context = Context::new(cli.global);
    dispatch(context.clone(), cli.command).await.inspect(|_| context.warn_of_partial_roster())
}

async fn dispatch(context: Context, command: Command) -> Result<Code, CliError> {
    match command {
        Command::Server(arguments) if arguments.validate => {
            config::validate(&context, server::node(&arguments).load(None))
        }
        Command::Server(arguments) => cluster_bootstrap::serve(&context, &arguments).await,
        Command::Sync(arguments) => sync::run(&context, arguments).await,
        Command::Ls(arguments) => sync::ls(&context, arguments).await,
        Command::Check(arguments) => sync::check(&context, arguments).await,
        Command::Send(arguments) => send_fetch::send(&context, &arguments).await,
        Command::Fetch(arguments) => send_fetch::fetch(&context, &arguments).await,
        Command::Transfers(arguments) => transfers::run(&context, arguments).await,
        Command::Schedules(arguments) => schedules::run(&context, arguments).await,
        Command::Proofs { command } => proofs::run(&context, command).await,
        Command::Snapshots { command } => snapshots::run(&context, command).await,
        Command::Fleet { all } => fleet::view::run(&context, all).await,
        Command::Copy(arguments) => fleet::orders::copy(&context, &arguments).await,
        Command::Replicate(arguments) => fleet::orders::replicate(&context, &arguments).await,
        Command::Store(arguments) => fleet::placement::store(&context, &arguments).await,
        Command::Datasets { command } => fleet::placement::run(&context, command).await,
        Command::Rebalance(arguments) => fleet::placement::rebalance(&context, &arguments).await,
        Command::Orders(arguments) => fleet::orders::run(&context, arguments).await,
        Command::Releases(arguments) => fleet::releases::run(&context, arguments).await,
        Command::ChangeTransfer(command) => transfers::change(&context, command).await,
        Command::Status(arguments) if arguments.fleet => fleet::view::run(&context, true).await,
        Command::Status(arguments) => status::run(&context, arguments.watch).await,
        Command::Top(arguments) => top::run(&context, &arguments).await,
        Command::Stats(stats) => stats::run(&context, &stats).await,
        Command::History(arguments) => history::run(&context, &arguments).await,
        Command::Flows(arguments) => flows::run(&context, &arguments).await,
        Command::Debug(part) => debug::run(&context, &part).await,
        Command::Tune(arguments) => tune::run(&context, &arguments).await,
        Command::Doctor(arguments) => doctor::run(&context, &arguments).await,
        Command::Validate(arguments) => validate::run(&context, &arguments).await,
        Command::Bench(command) => bench::run(&context, &command),
        Command::Compress(command) => compress::run(&context, &command),
        Command::Ml(command) => ml::run(&context, command).await,
        Command::Config(command) => config::run(&context, command).await,
        Command::CircuitBreaker { command } => {
            breaker::run(&context, command.unwrap_or(CircuitBreaker::State)).await
        }
        Command::Cluster(command) => cluster::run(&context, command).await,
        Command::Events(arguments) => events::run(&context, events::Source::Events, &arguments).await,
        Command::Logs(arguments) => events::run(&context, events::Source::Logs, &arguments).await,
        Command::Wait { what } => wait::run(&context, what).await,
        Command::Shutdown { drain: _ } | Command::Drain => drain::drain(&context).await,
        Command::Undrain => drain::undrain(&context).await,
        Command::Report(arguments) => report::run(&context, &arguments).await,
        Command::Auth(Auth::Key { command }) => auth::keys(&context, command.unwrap_or(AuthKey::List)).await,
        Command::Auth(Auth::List) => auth::keys(&context, AuthKey::List).await,
        Command::Auth(Auth::Token(arguments)) => auth::token(&context, arguments).await,
        Command::Auth(Auth::Rotate) => auth::rotate(&context).await,
        Command::Cert { command } => certificates::run(&context, command.unwrap_or(Cert::List)).await,
        Command::Audit { lines, cursor } => auth::audit(&context, &AuditQuery { limit: lines, cursor }).await,
        Command::Backup(command) => backup::back_up(&context, command).await,
        Command::Restore(command) => backup::restore(&context, command).await,
        Command::Upgrade(arguments) => crate::upgrade::upgrade(&context, &arguments).await,
        Command::Rollout(command) => rollout::run(&context, command).await,
        Command::Rollback => crate::upgrade::confirm_and_roll_back(&context).await,
        Command::Grant(arguments) => crate::grant::run(&context, &arguments),
        Command::ReloadService(arguments) if arguments.serve => reload_service::serve(&arguments.name).await,
        Command::ReloadService(arguments) => reload_service::request(&context, &arguments.name).await,
        Command::Identity => identity::run(&context).await,
        Command::Path { peer } => path::run(&context, &peer).await,
        Command::Baseline { command } => baseline::run(&context, command.unwrap_or(Baseline::List)).await,
        Command::Tunnel { command } => tunnel::run(&context, command.unwrap_or(Tunnel::List)).await,
        Command::Vm { command } => crate::vm::run(&context, command).await,
        Command::Watches(arguments) => watches::run(&context, arguments).await,
        Command::Confirm { token } => confirm::run(&context, &token).await,
        Command::Ping(arguments) => ping::run(&context, &arguments).await,
        Command::Peers { command } => peers::run(&context, command).await,
        Command::Exports { command } => exports::run(&context, command).await,
        Command::Access => access::run(&context).await,
        Command::Version => version::run(&context).await,
        Command::Help { command } => generate::help(&command),
        Command::Completion { shell } => generate::completion(shell),
        Command::Man { directory } => generate::man(&directory),
        Command::Child(arguments) => server::run_child(&context, &arguments),
        Command::PrepareStop { directory } => Ok(server::prepare_stop(&context, &directory).await),
        Command::TemporaryNode(node) => crate::sync_node::run_node(&node.options).await,
    }
}
