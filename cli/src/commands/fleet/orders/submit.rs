//! `dwcp copy`, `dwcp replicate`, `dwcp releases create`, `dwcp orders retry` and `dwcp orders revert`: submit an order,
//! then follow it.
use std::ffi::OsStr;
use std::time::Duration;

use dwcp_abi::options::{COPY, Opt};
use dwcp_api::client::Client;
use dwcp_api::{OnMiss, Order, OrderRequest, SafeguardedOrderRequest, TransferOptions};
use dwcp_rsync::{Origin, ResolvedOptions};

use super::doubt::{refusal, submission_error};
use super::following::{self, Origin as OrderOrigin};
use super::waiting::OnAbsence;
use super::{deadlines, entries, text};
use crate::applied;
use crate::arguments::{CopyOrder, CreateRelease, Delivery, FollowUp, OrderOptions, Replicate, Submission};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;
use crate::remote_path::Remote;
use crate::submission::random_key;

pub(crate) async fn copy(context: &Context, arguments: &CopyOrder) -> Result<Code, CliError> {
    let Place { member, path } = Place::parse(&arguments.destination)?;
    let request = request(Place::parse(&arguments.source)?, member, path, &arguments.options)?;
    submit(context, &request, &arguments.options.delivery).await
}

pub(crate) async fn replicate(context: &Context, arguments: &Replicate) -> Result<Code, CliError> {
    let Replicate { source, to, into, keep, watch, options } = arguments;
    let mut request = request(Place::parse(source)?, to.clone(), into.clone(), options)?;
    request.keep = *keep;
    request.watch = *watch;
    submit(context, &request, &options.delivery).await
}

pub(crate) async fn create_release(context: &Context, arguments: &CreateRelease) -> Result<Code, CliError> {
    let CreateRelease { source, to, into, watch, delivery } = arguments;
    let refused =
        [Opt::Delete, Opt::DeleteExcluded, Opt::MaxDelete, Opt::Backup, Opt::BackupDir, Opt::KeepDirlinks];
    let settings = &delivery.rsync;
    if let Some(option) = refused.into_iter().find(|option| settings.has(*option)) {
        let name = option.row().long;
        return Err(CliError::usage(format!(
            "a release replaces the whole tree and keeps the previous one, so omit --{name}"
        )));
    }
    let mut source = Place::parse(source)?;
    // The destination must not depend on the name of the build, with or without a slash.
    if !source.path.ends_with('/') {
        source.path.push('/');
    }
    let mut request = delivery_request(source, to.clone(), into.clone(), delivery)?;
    request.atomic = true;
    request.keep = true;
    request.watch = *watch;
    submit(context, &request, delivery).await
}

pub(super) async fn retry(context: &Context, arguments: &FollowUp) -> Result<Code, CliError> {
    let created = context.client_with_timeout(SUBMIT_TIMEOUT)?.retry_order(arguments.id).await;
    let order = created.map_err(|error| submission_error(error, FOLLOW_UP_RECOVERY))?;
    // A new order has only the receivers that had failed, so the retry has not succeeded while one of them is absent.
    let code = if order.id == arguments.id { Code::Ok } else { Code::Unfinished };
    show_submitted(context, &order, arguments.submission, OnAbsence::Exit(code)).await
}

pub(super) async fn revert(context: &Context, arguments: &FollowUp) -> Result<Code, CliError> {
    let created = context.client_with_timeout(SUBMIT_TIMEOUT)?.revert_order(arguments.id).await;
    let order = created.map_err(|error| submission_error(error, FOLLOW_UP_RECOVERY))?;
    show_submitted(context, &order, arguments.submission, OnAbsence::ExitUndone).await
}

/// A `MEMBER:PATH` argument.
struct Place {
    member: String,
    path: String,
}

impl Place {
    fn parse(argument: &OsStr) -> Result<Self, CliError> {
        let hint = "an order copies between members of a cluster: write MEMBER:EXPORT/PATH, such as paris:builds/v42; \
                    `dwcp sync -a SRC DEST` copies locally or over ssh";
        if !argument.as_encoded_bytes().contains(&b':') {
            return Err(
                CliError::usage(format!("'{}' is not MEMBER:PATH", argument.display())).with_hint(hint)
            );
        }
        let Remote { peer, path } = Remote::parse(argument).map_err(|error| error.with_hint(hint))?;
        let text = String::from_utf8(path.as_bytes().to_vec());
        Ok(Self {
            member: peer,
            path: text.map_err(|_| CliError::usage(format!("the path '{path}' is not UTF-8")))?,
        })
    }
}

fn request(
    source: Place,
    to: String,
    into: String,
    options: &OrderOptions,
) -> Result<SafeguardedOrderRequest, CliError> {
    let mut request = delivery_request(source, to, into, &options.delivery)?;
    if !options.atomic && (request.ready_percent.is_some() || !request.release.is_empty()) {
        return Err(CliError::usage("the options of a release need --atomic")
            .with_hint("or use `dwcp releases create`"));
    }
    request.by = options.by.map(|by| by.to_string());
    request.best_effort = options.best_effort;
    request.on_miss = options.on_miss.unwrap_or_default();
    request.base.clone_from(&options.base);
    request.atomic = options.atomic;
    Ok(request)
}

fn delivery_request(
    source: Place,
    to: String,
    into: String,
    options: &Delivery,
) -> Result<SafeguardedOrderRequest, CliError> {
    let mut resolved = options.rsync.resolve_for_order(COPY)?;
    let path = select(&mut resolved, source.path.into_bytes(), Origin::Export)?;
    let ResolvedOptions { options: transfer, safeguards, sync, .. } = resolved;
    let request = OrderRequest {
        source: source.member,
        path: String::from_utf8_lossy(&path).into_owned(),
        to,
        into,
        by: None,
        priority: options.priority,
        best_effort: false,
        on_miss: OnMiss::default(),
        delete: transfer.delete,
    };
    let mut request = request.with_safeguards(safeguards);
    let bandwidth_limit = options.bwlimit.clone().unwrap_or_default();
    request.options = TransferOptions { delete: false, dry_run: false, bandwidth_limit, ..transfer };
    request.sync = sync;
    request.ready_percent = options.ready;
    request.release = options.release.options()?;
    Ok(request)
}

/// Applies `--files-from` and `--relative` to an order's only source, and returns the path that the order names.
pub(crate) fn select(
    resolved: &mut ResolvedOptions,
    source: Vec<u8>,
    origin: Origin,
) -> Result<Vec<u8>, CliError> {
    let directories = resolved.select(vec![source], origin)?;
    if resolved.sync.long_list.is_some() {
        return Err(CliError::usage("--files-from: the list exceeds an order's limit of 32 KiB")
            .with_hint("send it to each member with `dwcp sync`, or select the paths with filter rules"));
    }
    let [directory] = <[Vec<u8>; 1]>::try_from(directories).map_err(|_| {
        CliError::usage("an order has one source directory, so the list must have paths, and none with `/./`")
    })?;
    Ok(directory)
}

async fn submit(
    context: &Context,
    request: &SafeguardedOrderRequest,
    options: &Delivery,
) -> Result<Code, CliError> {
    let client = context.client_with_timeout(SUBMIT_TIMEOUT)?;
    if options.rsync.has(Opt::DryRun) {
        let quote = client.quote_safeguarded_order(request).await.map_err(refusal)?;
        let code = deadlines::report_quote(context, &quote, request.best_effort)?;
        if !context.json {
            for warning in &quote.warnings {
                output::error(&format!("dwcp: warning: {}", output::plain(warning)));
            }
        }
        return entries::report_deletions(context, &quote.deletions, code);
    }
    let key = options.idempotency_key.clone().unwrap_or_else(random_key);
    let recovery = format!(
        "the order may still run. Repeat this command at this node with `--idempotency-key {key}`, which submits it \
         at most once; `dwcp orders --key {key}` shows it once it is recorded"
    );
    let create = async |client: &Client| match request.to_release() {
        Ok(Some(release)) => client.create_release(&release, Some(&key)).await,
        // The daemon explains why a request is not valid.
        Ok(None) | Err(_) => client.create_safeguarded_order(request, Some(&key)).await,
    };
    let created = client.apply(create).await.map_err(|error| submission_error(error, &recovery))?;
    let origin = OrderOrigin::Requested { changed: created.changed };
    show(context, &created.document, origin, options.submission, OnAbsence::Wait).await
}

/// Follows a new order, or prints its ID with `--detach`.
pub(crate) async fn show_submitted(
    context: &Context,
    order: &Order,
    submission: Submission,
    on_absence: OnAbsence,
) -> Result<Code, CliError> {
    show(context, order, OrderOrigin::Submitted, submission, on_absence).await
}

async fn show(
    context: &Context,
    order: &Order,
    origin: OrderOrigin,
    submission: Submission,
    on_absence: OnAbsence,
) -> Result<Code, CliError> {
    if origin.is_repetition() {
        applied::note_unchanged(context, &format!("Order {} already fulfils this request", order.id));
    } else if super::waiting::is_return_to_stable(order, on_absence) {
        context.note(&format!("order {} has the stable release", order.id));
    } else {
        context.note(&text::accepted(order));
    }
    if let Some(standing) = text::standing(order) {
        let next = match order.release {
            Some(_) => "`dwcp releases` shows what each site runs".to_owned(),
            None => format!("end it with `dwcp orders cancel {}`", order.id),
        };
        context.note(&format!("  it stays in force {standing}; {next}"));
    }
    if !submission.detach {
        return following::show(context, order.id, origin, submission.following, on_absence).await;
    }
    if context.json {
        output::json(&origin.document(order))?;
    } else {
        output::result(&format!("{}\n", order.id))?;
        if let Some(notice) = text::release_notice(order) {
            context.note(&format!("  {notice}"));
        }
        context.note(&format!("  follow it at any member: dwcp orders follow {}", order.id));
    }
    Ok(Code::Ok)
}

const FOLLOW_UP_RECOVERY: &str = "the new order may still run: see `dwcp orders` once there is a quorum";
/// The source scans the data before the daemon responds.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(600);
