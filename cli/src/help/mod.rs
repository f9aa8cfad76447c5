//! The help pages. `-h` prints a summary that fits one screen, and `--help` and `dwcp help` print everything. The
//! texts come from [`crate::arguments`], and `examples.txt` has the examples of all commands.
mod examples;
mod intent;
mod manual;
#[cfg(test)]
mod tests;

use clap::builder::{PossibleValue, StyledStr};
use clap::{Arg, ArgAction, Command};

use crate::arguments::HELP_WIDTH_MAX;
pub(crate) use examples::with_examples;
pub(crate) use intent::{Intent, intent};
pub(crate) use manual::with_manual;

/// The summary of a built command: its examples, and as many of its arguments and subcommands as fit the screen.
pub(crate) fn summary(command: &Command) -> StyledStr {
    if is_root(command) {
        let template = format!("{ROOT_HEAD}{}", first_screen(command));
        return command.clone().help_template(template).render_help();
    }
    let page = with_examples(command.clone());
    let (mut shown, others) = entries(command);
    let fits = |shown: &[&str]| render_only(&page, shown).to_string().lines().count() <= SCREEN_LINES;
    // The least important entries are last, so they give way first.
    while !fits(&shown) && shown.pop().is_some() {}
    for entry in others {
        shown.push(entry);
        // Stopping here keeps an obscure option from being listed only because its text is short.
        if !fits(&shown) {
            shown.pop();
            break;
        }
    }
    render_only(&page, &shown)
}

/// The full page of a built command.
pub(crate) fn full(command: &Command) -> StyledStr {
    let page = command.clone().mut_args(|argument| match argument.get_action() {
        ArgAction::Help => argument.help("Print this help; -h prints a summary"),
        _ => with_value_descriptions(argument),
    });
    if is_root(command) {
        let groups = GROUPS.iter().map(|(heading, names)| command_list(command, heading, names));
        let lists: Vec<String> = std::iter::once(first_screen(command)).chain(groups).collect();
        let lists = lists.join("\n\n");
        let options = heading(command, "Global options");
        let template = format!("{ROOT_HEAD}{lists}\n\n{options}\n{{options}}{{after-help}}");
        let page = with_manual(page);
        let notes = page.get_after_long_help().cloned().unwrap_or_default();
        return page.after_help(notes).help_template(template).render_help();
    }
    let page = with_manual(with_examples(page));
    let about = page.get_long_about().or(page.get_about()).cloned().unwrap_or_default();
    let notes = page.get_after_long_help().cloned().unwrap_or_default();
    // clap's own long format takes three lines for each option, so this page uses the compact one.
    page.about(about).after_help(notes).render_help()
}

fn is_root(command: &Command) -> bool {
    command.get_name() == "dwcp"
}

fn is_sync(command: &Command) -> bool {
    command.get_bin_name() == Some("dwcp sync")
}

fn first_screen(root: &Command) -> String {
    let common =
        command_list(root, "Common commands (`dwcp help` lists all, `dwcp COMMAND -h` has examples)", COMMON);
    format!("{}\n\n{common}", examples::section(root))
}

/// A heading, and a line for each of the space-separated `names`.
fn command_list(root: &Command, title: &str, names: &'static str) -> String {
    let commands = names.split(' ').filter_map(|name| root.find_subcommand(name));
    let commands = commands.enumerate().map(|(index, command)| command.clone().display_order(index));
    let mut list = Command::new("list").subcommands(commands).disable_help_subcommand(true);
    list = list.max_term_width(HELP_WIDTH_MAX).help_template("{subcommands}");
    let lines = list.render_help().ansi().to_string();
    format!("{}\n{}", heading(root, title), lines.trim_end())
}

fn heading(command: &Command, title: &str) -> String {
    let style = command.get_styles().get_header();
    format!("{style}{title}:{style:#}")
}

/// The names of the entries that a summary should have, most important first, and the names of the other options.
fn entries(command: &Command) -> (Vec<&str>, Vec<&str>) {
    if is_sync(command) {
        return (SYNC_OPTIONS.map(|(name, _)| name).into(), Vec::new());
    }
    let own = command.get_arguments().filter(|argument| !argument.is_hide_set() && !argument.is_global_set());
    let (operands, options): (Vec<&Arg>, Vec<&Arg>) = own.partition(|argument| argument.is_positional());
    let (mut used, unused): (Vec<&Arg>, Vec<&Arg>) =
        options.into_iter().partition(|option| examples::use_option(command, option));
    // The examples use more options than fit, and one long text would displace several short ones.
    used.sort_by_cached_key(|option| option.get_help().map(|help| help.to_string().len()));
    let subcommands = command.get_subcommands().map(Command::get_name);
    let important = subcommands.chain(used.into_iter().chain(operands).map(id));
    (important.collect(), unused.into_iter().map(id).collect())
}

fn id(argument: &Arg) -> &str {
    argument.get_id().as_str()
}

/// Renders the page with only these arguments and subcommands. The other subcommands are listed by name.
fn render_only(page: &Command, shown: &[&str]) -> StyledStr {
    let path = page.get_bin_name().unwrap_or_default().trim_start_matches("dwcp ");
    let names = page.get_subcommands().map(Command::get_name);
    let omitted: Vec<&str> = names.filter(|name| !shown.contains(name)).collect();
    let mut notes = page.get_after_help().cloned().unwrap_or_default();
    if !omitted.is_empty() {
        notes = format!("More commands: {}\n\n{}", omitted.join(", "), notes.ansi()).into();
    }
    let shorten = |argument: Arg| {
        if matches!(argument.get_action(), ArgAction::Help) {
            return argument
                .help(format!("`dwcp help {path}` prints the full help"))
                .display_order(usize::MAX);
        }
        let is_shown = shown.contains(&id(&argument));
        let text = argument.get_help().map(ToString::to_string).unwrap_or_default();
        // The text of several operands has a sentence for each, so only options are cut.
        let first_sentence = if argument.is_positional() { None } else { text.split_once(". ") };
        let text = first_sentence.map_or(text.as_str(), |(first, _)| first).to_owned();
        let brief = SYNC_OPTIONS.iter().find(|(name, _)| is_sync(page) && *name == id(&argument));
        let text = brief.map_or(text, |(_, brief)| (*brief).to_owned());
        argument.help(text).help_heading(None::<&str>).hide_short_help(!is_shown)
    };
    let hide = |command: Command| {
        let is_omitted = omitted.contains(&command.get_name());
        command.hide(is_omitted)
    };
    page.clone().mut_args(shorten).mut_subcommands(hide).after_help(notes).render_help()
}

/// Adds the meaning of each listed value, which clap's compact format omits.
fn with_value_descriptions(argument: Arg) -> Arg {
    let describe = |value: &PossibleValue| Some(format!("\n- {}: {}", value.get_name(), value.get_help()?));
    let values: String = argument.get_possible_values().iter().filter_map(describe).collect();
    if values.is_empty() {
        return argument;
    }
    let text = argument.get_help().map(ToString::to_string).unwrap_or_default();
    let default =
        argument.get_default_values().first().map(|value| format!(" [default: {}]", value.display()));
    let text = format!("{text}{}{values}", default.unwrap_or_default());
    argument.help(text).hide_possible_values(true).hide_default_value(true)
}

/// The commands that most people need.
const COMMON: &str = "sync send fetch transfers peers exports status top doctor config";

/// The options in the summary of `sync`. Their full texts are too long for all of them to fit.
const SYNC_OPTIONS: [(&str, &str); 7] = [
    ("archive", "Recurse, and keep links, times, modes, owners"),
    ("delete", "Delete what the source does not have"),
    ("exclude", "Skip the names that match a pattern"),
    ("dry-run", "Change nothing; -v lists what would change"),
    ("partial-and-progress", "Show the progress; also sets --partial"),
    ("install-remote", "Copy DWCP to the other host first"),
    ("bwlimit", "Limit the rate, such as 10MiB/s or 80Mbps"),
];

/// Every command, except the older spellings of `transfers pause` and the like. The compatibility test finds the
/// commands under the headings that start with `Commands`.
const GROUPS: [(&str, &str); 5] = [
    (
        "Commands to move data",
        "sync send fetch ls check transfers schedules snapshots proofs watches confirm tunnel vm",
    ),
    (
        "Commands to set up a node",
        "server identity peers exports access grant reload-service config tune auth cert completion man",
    ),
    (
        "Commands to observe",
        "status top ping path events logs audit stats history flows debug bench compress version help",
    ),
    ("Commands for a fleet", "cluster fleet copy replicate orders releases store datasets rebalance rollout"),
    (
        "Commands to maintain a node",
        "doctor validate report upgrade drain undrain shutdown wait backup restore baseline circuit-breaker ml",
    ),
];

const ROOT_HEAD: &str = "{about}\n\n{usage-heading} {usage}\n\n";
/// A terminal of 24 lines also has to show the next prompt.
const SCREEN_LINES: usize = 23;
