//! Creates copies: the first ones of a new data set, and those that a holder passes on.
use std::rc::Rc;

use dwcp_api::ExtendedStoreRequest;
use dwcp_cluster::{Condition, RecordId, RecordWrite, WriteError};
use dwcp_config::MemberSelector;
use dwcp_orchestration::calendar::Bottleneck;
use dwcp_orchestration::order::{DatasetTask, Location, Options, Order, OrderId, Priority, Purpose, Terms};
use dwcp_orchestration::placement::{
    COPIES_MAX, DATASETS, DataSet, Entry, Names, Outcome, Policy, Rule, Spread, View, hex, is_valid_name,
};
use dwcp_outcome::Cause;
use dwcp_outcome::text::clean;

use super::calls::{Request, call};
use super::clocks::read_clocks;
use super::datasets::{dataset_order, put};
use super::view::view;
use crate::fleet::Fleet;
use crate::fleet::orders::{self, OrderError};
use crate::fleet::rights::{self, Grant, Operation};
use crate::fleet::state::pools::Choice;
use crate::ports::LocalMember;
use crate::swarm::LocalPath;

/// Lists a new data set and submits the order for its first copies. Returns the data set's ID.
pub async fn store(fleet: &Rc<Fleet>, request: &ExtendedStoreRequest) -> Result<String, OrderError> {
    let mut rule = parse_rule(fleet, request)?;
    let options = orders::recorded_options(Purpose::Store, &request.options, &request.sync)?;
    let deadline_ms = request.by.as_deref().map(|text| orders::parse_deadline(fleet, text)).transpose()?;
    let priority = orders::priority(request.priority);
    let terms = Terms { priority, deadline_ms, best_effort: request.best_effort, ..Terms::default() };
    let local = orders::writable_member(fleet).await?;
    check_name_is_free(&view(fleet, &local), &rule.name)?;
    if let Some(expires_ms) = &mut rule.expires_ms {
        // If this node's clock is behind, the other members would end the lifetime early.
        let median_ms = read_clocks(&local).await.median_ms().unwrap_or(0);
        *expires_ms = expires_ms.saturating_add(median_ms.saturating_sub(fleet.now().unix_ms));
    }
    if request.holders.is_none() {
        rule.holders = current_pools(&view(fleet, &local))?;
    }
    let rule = measure(fleet, &local, &request.path, &options, rule).await?;
    let id = list(fleet, &local, &rule).await?;
    let result = place_first_copies(fleet, &local, &id, &request.path, &options, terms).await;
    // An order in doubt may still appear. The task deletes an entry that remains without one.
    if result.as_ref().is_err_and(|error| !matches!(error, OrderError::InDoubt(_))) {
        let deletes = vec![RecordId::new(DATASETS, local.fingerprint(), &id)];
        drop(local.write_records(RecordWrite { deletes, ..RecordWrite::default() }).await);
    }
    result.map(|()| id)
}

/// The rule that a request asks for, without its author and size.
fn parse_rule(fleet: &Fleet, request: &ExtendedStoreRequest) -> Result<Rule, OrderError> {
    let invalid = |text: &str| Err(OrderError::Invalid(text.to_owned()));
    let copies = request.copies.unwrap_or(2);
    if !is_valid_name(&request.name) {
        return invalid(
            "a data set's name has 1 to 64 letters, digits, `.`, `_` and `-`, and no leading dot or dash",
        );
    }
    if !(1..=COPIES_MAX).contains(&copies) {
        return invalid(&format!("copies must be from 1 to {COPIES_MAX}"));
    }
    if !request.path.starts_with('/') {
        return invalid("the path must be absolute");
    }
    if request.lifetime_s.is_some_and(|seconds| !(1..=LIFETIME_S_MAX).contains(&seconds)) {
        return invalid("the lifetime must be from 1 s to 100 years");
    }
    let holders = selector("where", request.holders.as_deref().unwrap_or("all"))?.to_string();
    let readers = request.readers.as_deref().map(|text| selector("readers", text)).transpose()?;
    let created_ms = fleet.now().unix_ms;
    Ok(Rule {
        name: request.name.clone(),
        holders,
        readers: readers.map(|readers| readers.to_string()).unwrap_or_default(),
        copies,
        spread: spread(request.spread),
        created_ms,
        expires_ms: request.lifetime_s.map(|seconds| created_ms + seconds * 1000),
        ..Rule::default()
    })
}

pub(super) fn spread(spread: dwcp_api::Spread) -> Spread {
    match spread {
        dwcp_api::Spread::Node => Spread::Node,
        dwcp_api::Spread::Site => Spread::Site,
        dwcp_api::Spread::Region => Spread::Region,
    }
}

/// The default of `where`. Every selected member can obtain the data, so `all` would grant access by membership alone.
fn current_pools(view: &View) -> Result<String, OrderError> {
    let pools = view.nodes.iter().filter(|entry| entry.1.pool_bytes > 0).map(|entry| entry.0.as_str());
    let names: Vec<&str> =
        pools.filter(|name| dwcp_config::is_selector_word(name) && *name != "all").collect();
    if names.is_empty() {
        let text = "no member has announced a pool; create one with `dwcp exports add NAME DIRECTORY --pool SIZE \
                    --members SELECTOR`";
        return Err(OrderError::NoSpace(vec![text.to_owned()]));
    }
    Ok(names.join(","))
}

pub(super) fn selector(field: &str, text: &str) -> Result<MemberSelector, OrderError> {
    text.parse().map_err(|error| OrderError::Invalid(format!("{field}: {error}")))
}

/// Checks the right to the source, and completes the rule with its author and size.
async fn measure(
    fleet: &Fleet,
    local: &LocalMember,
    path: &str,
    options: &Options,
    rule: Rule,
) -> Result<Rule, OrderError> {
    let (mesh, author) = (fleet.host.mesh(), local.fingerprint());
    let grant = rights::resolve(&mesh, &author, path.as_bytes(), Operation::Read);
    let grant = grant.map_err(|refusal| OrderError::Denied(vec![refusal.0]))?;
    // Later copies follow only the rule, so the rule itself must confine the data as its export does.
    for (flag, text) in [("where", &rule.holders), ("readers", &rule.readers)] {
        if !text.is_empty() {
            let confined = grant.check_selector(&mesh, flag, &selector(flag, text)?);
            confined.map_err(|refusal| OrderError::Denied(vec![refusal.0]))?;
        }
    }
    let Grant { root, path, may_read, privileged, .. } = grant;
    let scan = fleet
        .swarms
        .scan(&LocalPath { export: root, path, privileged, may_read }, &orders::store_options(options)?)
        .await;
    let scan = scan.map_err(|error| match error.code {
        dwcp_abi::wire::ErrorCode::Again => OrderError::Unavailable(error.text),
        _ => OrderError::Invalid(error.text),
    })?;
    Ok(Rule { author: hex(&author), bytes: scan.bytes, files: scan.files, ..rule })
}

fn check_name_is_free(view: &View, name: &str) -> Result<(), OrderError> {
    match view.catalog.named(name, view.agreed_ms) {
        None => Ok(()),
        Some(_) => Err(OrderError::Conflict(format!(
            "a data set called {name} exists, and its content cannot be changed; choose another name, or `dwcp datasets remove {name}`"
        ))),
    }
}

/// Writes the data set's record, which reserves its name.
async fn list(fleet: &Fleet, local: &LocalMember, rule: &Rule) -> Result<String, OrderError> {
    let entry = Entry {
        rule: rule.clone(),
        manifest: None,
        removed_ms: None,
        amendment: None,
        is_from_rescan: false,
    };
    for _ in 0..ATTEMPTS_MAX {
        let version = local.records().table_version(DATASETS);
        check_name_is_free(&view(fleet, local), &rule.name)?;
        let puts = vec![put(DATASETS, local.fingerprint(), &rule.id(), &entry)];
        let conditions = vec![Condition::Table { table: DATASETS, version }];
        match local.write_records(RecordWrite { conditions, puts, deletes: Vec::new() }).await {
            Ok(_) => return Ok(rule.id()),
            Err(WriteError::Conflict) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(WriteError::Conflict.into())
}

/// Chooses the least loaded members, and replaces each one that refuses, or is too slow for the deadline, by the next.
async fn place_first_copies(
    fleet: &Rc<Fleet>,
    local: &Rc<LocalMember>,
    id: &str,
    path: &str,
    options: &Options,
    terms: Terms,
) -> Result<(), OrderError> {
    let name = fleet.orders.book().name.clone();
    // An order cannot have its source as a receiver. If the rule needs this node's pool, a holder passes a copy back.
    let mut excluded = Names::from([name.clone()]);
    let (mut first, mut refusals, mut late) = (None::<Names>, Vec::new(), Vec::new());
    loop {
        let view = view(fleet, local);
        let set = view
            .catalog
            .sets
            .get(id)
            .ok_or_else(|| OrderError::Invalid("the data is too large for a data set".into()))?;
        let targets = view.choose(set, &name, &[], &excluded);
        let chosen: Vec<&str> = targets.iter().map(String::as_str).collect();
        let others: Names = view.nodes.keys().filter(|other| **other != name).cloned().collect();
        let possible = targets.len() + view.choose(set, &name, &chosen, &others).len();
        if targets.is_empty() || possible < usize::from(set.policy.copies) {
            if let Some(error) = late.pop() {
                return Err(error);
            }
            fleet.pools.state_mut().stats.placements.refused += u64::from(set.policy.copies);
            return Err(OrderError::NoSpace(vec![too_few_pools(local, &view, set, &name, refusals.first())]));
        }
        let first = first.get_or_insert_with(|| targets.iter().cloned().collect());
        let order = Order {
            from: Location::Local(path.to_owned()),
            options: options.clone(),
            ..dataset_order(set, DatasetTask::Store, vec![name.clone()], targets, terms)
        };
        let refused = ask_targets(local, &order).await;
        if refused.is_empty() {
            let receivers = order.receivers.clone();
            let error = match submit(fleet, set, order, first).await {
                Ok(_) => {
                    fleet.pools.state_mut().stats.placements.refused +=
                        first.intersection(&excluded).count() as u64;
                    return Ok(());
                }
                Err(error) => error,
            };
            let OrderError::Deadline(_, Some(Bottleneck::Downlink(site))) = &error else { return Err(error) };
            let is_slow = |member: &&String| view.nodes.get(*member).is_some_and(|node| node.site == *site);
            // Each further attempt scans the source again.
            if late.len() == DEADLINE_RETRIES_MAX || !receivers.iter().any(|member| is_slow(&member)) {
                return Err(error);
            }
            excluded.extend(view.nodes.keys().filter(is_slow).cloned());
            late.push(error);
        }
        for (target, reason) in refused {
            excluded.insert(target);
            refusals.push(reason.to_string());
        }
    }
}

/// Explains why a rule cannot be satisfied, by the first condition that too few members meet.
fn too_few_pools(
    local: &LocalMember,
    view: &View,
    set: &DataSet,
    name: &str,
    refusal: Option<&String>,
) -> String {
    let Policy { holders, copies, spread, .. } = &set.policy;
    let bytes = set.rule.bytes;
    let count = |holds: &dyn Fn(&str) -> bool| set.eligible.iter().filter(|member| holds(member)).count();
    let pools = count(&|member| view.nodes.get(member).is_some_and(|node| node.pool_bytes > 0));
    let open = count(&|member| view.is_accepting(member));
    let admitting = count(&|member| view.is_accepting(member) && view.nodes[member].admits.contains(name));
    let with_room = count(&|member| view.can_take(set, name, member));
    let wanted = usize::from(*copies);
    let reason = match refusal {
        Some(refusal) => refusal.clone(),
        None if local.roster().owner_key.is_none() && pools == 0 => {
            "members announce their pools by gossip, which needs an owner key or `sync.enabled`".to_owned()
        }
        None if pools < wanted => format!(
            "{pools} of the members that `{holders}` selects have a pool; create more with `dwcp exports add NAME \
             DIRECTORY --pool SIZE --members {name}`"
        ),
        None if open < wanted => {
            let error = |member: &String| {
                Some(format!(" ({member}: {})", view.nodes.get(member)?.pool_error.as_ref()?))
            };
            let error = set.eligible.iter().find_map(error).unwrap_or_default();
            format!("{open} of {pools} pools take new copies{error}; see `dwcp datasets pools`")
        }
        None if admitting < wanted => {
            format!(
                "{admitting} of {open} pools admit {name}; add it to their `--members` with `dwcp exports add`"
            )
        }
        None if with_room < wanted => {
            format!("{with_room} of {admitting} pools have room for {bytes} bytes; see `dwcp datasets pools`")
        }
        None if *spread == Spread::Node => {
            "the first copy must go to another member than this one".to_owned()
        }
        None => {
            "the pools are in too few different sites or regions; lower `--copies` or `--spread`".to_owned()
        }
    };
    clean(
        format!(
            "cannot place {}: {reason}",
            if wanted == 1 { "a copy".into() } else { format!("{wanted} copies") }
        )
        .as_bytes(),
    )
}

/// Submits an order that passes this node's copy on to `targets`.
pub(crate) async fn pass_on(
    fleet: &Rc<Fleet>,
    local: &Rc<LocalMember>,
    set: &DataSet,
    targets: &[String],
    task: DatasetTask,
    counted: &Names,
) -> Outcome {
    let priority = if task == DatasetTask::Repair { Priority::Normal } else { Priority::Low };
    let sources = vec![fleet.orders.book().name.clone()];
    let order =
        dataset_order(set, task.clone(), sources, targets.to_vec(), Terms { priority, ..Terms::default() });
    let (dataset, refused) = (&set.rule.name, ask_targets(local, &order).await);
    for (target, reason) in &refused {
        tracing::warn!(component = "itp", dataset, target, %reason, "a member refuses a copy");
        fleet.pools.state_mut().stats.placements.refused += u64::from(counted.contains(target));
    }
    if !refused.is_empty() {
        return Outcome::Refused(refused.into_iter().map(|refusal| refusal.0).collect());
    }
    match submit(fleet, set, order, counted).await {
        Ok(order) => {
            tracing::info!(
                component = "itp",
                dataset,
                order,
                ?task,
                targets = targets.join(","),
                "passing a copy on"
            );
            Outcome::Done
        }
        Err(error) => {
            tracing::warn!(component = "itp", dataset, %error, "cannot submit the order for a copy");
            let is_refused =
                matches!(error, OrderError::Denied(_) | OrderError::NoSpace(_) | OrderError::Invalid(_));
            if is_refused { Outcome::Refused(targets.to_vec()) } else { Outcome::Postponed }
        }
    }
}

/// The receivers that would not take the copy, each with its reason.
async fn ask_targets(local: &Rc<LocalMember>, order: &Order) -> Vec<(String, Cause)> {
    let mut calls = local.runtime.task_set();
    for target in order.receivers.clone() {
        let (local, request) = (Rc::clone(local), Request::Admit(Box::new(order.clone())));
        calls.spawn(async move { call(&local, &target, request).await.err().map(|reason| (target, reason)) });
    }
    calls.join_all().await.into_iter().flatten().collect()
}

async fn submit(
    fleet: &Rc<Fleet>,
    set: &DataSet,
    order: Order,
    counted: &Names,
) -> Result<OrderId, OrderError> {
    let choice = Choice {
        set: set.id.clone(),
        pending: order.receivers.iter().cloned().collect(),
        counted: counted.clone(),
    };
    let id = orders::submit(fleet, order, None).await?.id;
    fleet.pools.state_mut().choices.insert(id, choice);
    Ok(id)
}

const DEADLINE_RETRIES_MAX: usize = 4;
const ATTEMPTS_MAX: usize = 10;
pub(super) const LIFETIME_S_MAX: u64 = 100 * 366 * 86_400;
