//! The options that orders share with transfers. The author records them, and each participant checks them again and
//! encodes them for its dataplane with the code that encodes a transfer's.
//!
//! An option applies to an order only if its row in [`dwcp_abi::options`] says so.
use dwcp_abi::options::{COPY, FETCH_DATASET, Opt, STORE};
use dwcp_abi::wire::filter_rules;
use dwcp_api::{Direction, PathText, SyncOptions, TransferOptions, TransferRequest};
use dwcp_config::week_time;
use dwcp_config::{Rate, Schedule};
use dwcp_job_adapter::encode::join_filters;
use dwcp_job_adapter::options::{JobOptions, from_json_name};
use dwcp_orchestration::order::{Location, Merge, Options, Order, Purpose, Role, Safeguards, Terms};
use dwcp_outcome::text::clean;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::error::OrderError;
use crate::swarm::PartOptions;

/// Converts a request's options for the record, and refuses those that do not apply. The caller records `delete` in the
/// order's kind.
pub(crate) fn recorded_options(
    purpose: Purpose,
    options: &TransferOptions,
    sync: &SyncOptions,
) -> Result<Options, OrderError> {
    if options.delete && purpose == Purpose::Store {
        return Err(OrderError::Invalid(inapplicable("delete", purpose)));
    }
    // An order always compares content, which is what `checksum` and `skip_unchanged` ask for.
    let options =
        TransferOptions { delete: false, checksum: false, skip_unchanged: false, ..options.clone() };
    let recorded = Options { transfer: changed_fields(&options), sync: changed_fields(sync) };
    check_applicable(purpose, &recorded).map_err(OrderError::Invalid)?;
    Ok(recorded)
}

/// Converts what a request says about the entries that the destination already has.
pub(crate) fn recorded_merge(delete: bool, requested: &dwcp_api::Safeguards) -> Result<Merge, OrderError> {
    let backup_dir = requested.backup_dir.as_ref().map(|path| String::from_utf8(path.as_bytes().to_vec()));
    let backup_dir = backup_dir
        .transpose()
        .map_err(|_| OrderError::Invalid("the --backup-dir of an order must be UTF-8".into()))?;
    Ok(Merge { delete, safeguards: Safeguards { max_delete: requested.max_delete, backup_dir } })
}

/// The options of this node's part.
///
/// # Errors
/// An option is unknown to this version, does not apply to the order, or has an invalid value.
pub(super) fn part_options(order: &Order, role: Role) -> Result<PartOptions, String> {
    let mut merge = order.merge().clone();
    if order.is_atomic() {
        if let Some(name) = names(&order.options).find(|name| IN_PLACE.contains(name)) {
            return Err(format!(
                "--atomic builds a new tree and keeps the previous one, so `{name}` does not apply"
            ));
        }
        // A release has nothing but the source's entries, and must not be empty because the source is unmounted.
        merge.delete = true;
    }
    let options = encode(order.purpose(), &merge, &order.options)?;
    // A copy in a pool is always plain files, whose further metadata stays in the manifest.
    let location = if role == Role::Source { &order.from } else { &order.into };
    Ok(if *location == Location::Pool { PartOptions::default() } else { options })
}

/// The options for the scan of a new data set.
pub(crate) fn store_options(options: &Options) -> Result<PartOptions, OrderError> {
    encode(Purpose::Store, &Merge::default(), options).map_err(OrderError::Invalid)
}

fn encode(purpose: Purpose, merge: &Merge, recorded: &Options) -> Result<PartOptions, String> {
    check_applicable(purpose, recorded)?;
    let Merge { delete, safeguards } = merge;
    let options = TransferOptions { delete: *delete, ..parse(&recorded.transfer)? };
    options.bandwidth_limit.parse::<Schedule>().map_err(|error| format!("--bwlimit: {error}"))?;
    options.filters.iter().try_for_each(|filter| filter.check().map_err(|refused| refused.to_string()))?;
    let rules = join_filters(&options.filters);
    if filter_rules(&rules).any(|rule| rule.is_err()) {
        return Err("options.filters has too many patterns; put them into sync.rules".to_owned());
    }
    let path = |text: &str| PathText::new(text).map_err(|error| error.to_string());
    let mut limits = dwcp_api::Safeguards::default();
    limits.max_delete = safeguards.max_delete;
    limits.backup_dir = safeguards.backup_dir.as_deref().map(path).transpose()?;
    // The options combine as in a transfer of one source, whatever its paths are.
    let transfer = TransferRequest {
        direction: Direction::Send,
        peer: String::new(),
        sources: vec![path("/")?],
        destination: path("/")?,
        options,
    };
    let mut transfer = transfer.with_safeguards(limits);
    transfer.sync = parse(&recorded.sync)?;
    transfer.check_sync()?;
    let (options, lists) = JobOptions::new(&transfer)?;
    let (tree, filters) = options.to_wire(&lists.unwrap_or_default());
    Ok(PartOptions { tree, filters })
}

/// The rate at which each participant may send at this time, in bytes per second.
pub(crate) fn rate_limit(order: &Order, unix_ms: u64) -> Option<u64> {
    let schedule: Schedule = order.options.transfer.get(BANDWIDTH_LIMIT)?.as_str()?.parse().ok()?;
    schedule.limit_at(week_time(unix_ms / 1000)).map(Rate::bytes_per_s).filter(|rate| *rate > 0)
}

/// Refuses a deadline for an order with a bandwidth limit, because a quote assumes that an order may use its links fully.
pub(super) fn check_deadline(order: &Order, terms: &Terms) -> Result<(), OrderError> {
    if terms.deadline_ms.is_some() && order.selector().is_some() {
        return Err(OrderError::Invalid("a standing order has no end, so it cannot have a deadline".into()));
    }
    if terms.deadline_ms.is_none() || !order.options.transfer.contains_key(BANDWIDTH_LIMIT) {
        return Ok(());
    }
    Err(OrderError::Invalid(
        "an order with --bwlimit cannot have a deadline; omit one of them, or limit the node with \
         transport.bandwidth_limit"
            .into(),
    ))
}

/// The names of the options that are set, as in the API.
fn names(options: &Options) -> impl Iterator<Item = &str> {
    let flags = FLAG_LISTS.iter().filter_map(|list| options.sync.get(*list)?.as_array()).flatten();
    let fields = options.transfer.keys().chain(options.sync.keys()).map(String::as_str);
    fields.filter(|name| !FLAG_LISTS.contains(name)).chain(flags.filter_map(Value::as_str))
}

fn check_applicable(purpose: Purpose, options: &Options) -> Result<(), String> {
    let order = match purpose {
        Purpose::Copy => COPY,
        Purpose::Store => STORE,
        Purpose::Fetch => FETCH_DATASET,
        Purpose::Repair | Purpose::Move => 0,
    };
    let applies = |name: &&str| match from_json_name(name) {
        // The commands take these options, but a record never has them among its own.
        Some(Opt::Delete | Opt::Checksum | Opt::SkipUnchanged | Opt::DryRun) => false,
        Some(option) => option.row().applies_to(order),
        None => *name == BANDWIDTH_LIMIT && order != 0,
    };
    names(options).find(|name| !applies(name)).map_or(Ok(()), |name| Err(inapplicable(name, purpose)))
}

fn inapplicable(name: &str, purpose: Purpose) -> String {
    let reason = match purpose {
        Purpose::Copy => "to an order in this version; use a transfer",
        Purpose::Store => "to storing a data set, whose copies are plain files; pass it to the fetch",
        Purpose::Fetch => "to fetching a data set, which arrives whole",
        Purpose::Repair | Purpose::Move => "to a copy between pools",
    };
    format!("the option `{}` does not apply {reason}", clean(name.as_bytes()))
}

/// The JSON fields of a value that differ from those of its default.
fn changed_fields<T: Serialize + Default>(value: &T) -> Map<String, Value> {
    let defaults = serde_json::to_value(T::default()).unwrap_or_default();
    let Ok(Value::Object(mut fields)) = serde_json::to_value(value) else { return Map::new() };
    fields.retain(|name, value| defaults.get(name) != Some(value));
    fields
}

pub(super) fn parse<T: DeserializeOwned>(fields: &Map<String, Value>) -> Result<T, String> {
    serde_json::from_value(Value::Object(fields.clone()))
        .map_err(|error| clean(format!("this version does not understand an option: {error}").as_bytes()))
}

/// The options that concern the entries which the destination has already.
const IN_PLACE: [&str; 3] = ["backup", "keep_dirlinks", "delete_excluded"];
const BANDWIDTH_LIMIT: &str = "bandwidth_limit";
const FLAG_LISTS: [&str; 2] = ["flags", "extra_flags"];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(purpose: Purpose, recorded: Value) -> Result<PartOptions, String> {
        let fields = |name| recorded[name].as_object().cloned().unwrap_or_default();
        encode(purpose, &Merge::default(), &Options { transfer: fields("transfer"), sync: fields("sync") })
    }

    #[test]
    fn a_participant_refuses_every_option_that_it_cannot_honour() {
        for (purpose, recorded, phrase) in [
            (Purpose::Copy, json!({"sync": {"flags": ["remove_source_files"]}}), "`remove_source_files`"),
            (Purpose::Copy, json!({"sync": {"flags": ["update"]}}), "`update`"),
            (Purpose::Copy, json!({"sync": {"extra_flags": ["force"]}}), "`force`"),
            (Purpose::Copy, json!({"sync": {"flags": [7]}}), "does not understand"),
            (Purpose::Copy, json!({"transfer": {"of_a_later_version": true}}), "`of_a_later_version`"),
            (Purpose::Copy, json!({"transfer": {"dry_run": true}}), "`dry_run`"),
            (Purpose::Copy, json!({"transfer": {"bandwidth_limit": "fast"}}), "--bwlimit"),
            (Purpose::Copy, json!({"sync": {"chmod": "x"}}), "--chmod"),
            (Purpose::Store, json!({"transfer": {"hard_links": true}}), "`hard_links`"),
            (Purpose::Fetch, json!({"sync": {"min_size": 1}}), "`min_size`"),
            (Purpose::Repair, json!({"transfer": {"owner": true}}), "`owner`"),
        ] {
            let error = check(purpose, recorded).unwrap_err();
            assert!(error.contains(phrase), "{error}");
        }
    }

    #[test]
    fn options_without_an_effect_are_not_recorded() {
        let options = TransferOptions { delete: true, checksum: true, ..TransferOptions::default() };
        assert_eq!(
            recorded_options(Purpose::Copy, &options, &SyncOptions::default()).unwrap(),
            Options::default()
        );
    }
}
