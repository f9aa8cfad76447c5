//! `dwcp copy` and `dwcp replicate`: submit an order, then follow it.
use std::ffi::OsStr;
use std::time::Duration;

use dwcp_api::{OrderRequest, SafeguardedOrderRequest, Safeguards};

use super::doubt::{random_key, refusal, submission_error};
use super::following::follow;
use super::{deadlines, entries, text};
use crate::arguments::{CopyOrder, OrderOptions, Replicate};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;
use crate::remote_path::Remote;

pub(crate) async fn copy(context: &Context, arguments: &CopyOrder) -> Result<Code, CliError> {
    let Place { member, path } = Place::parse(&arguments.destination)?;
    let request = request(Place::parse(&arguments.source)?, member, path, &arguments.options);
    submit(context, &request, &arguments.options).await
}

pub(crate) async fn replicate(context: &Context, arguments: &Replicate) -> Result<Code, CliError> {
    let Replicate { source, to, into, options } = arguments;
    submit(context, &request(Place::parse(source)?, to.clone(), into.clone(), options), options).await
}

/// A `MEMBER:PATH` argument.
struct Place {
    member: String,
    path: String,
}

impl Place {
    fn parse(argument: &OsStr) -> Result<Self, CliError> {
        let hint =
            "write MEMBER:EXPORT/PATH, such as paris:builds/v42; `dwcp cluster list` lists the members";
        let Remote { peer, path } = Remote::parse(argument).map_err(|error| error.with_hint(hint))?;
        let text = String::from_utf8(path.as_bytes().to_vec());
        Ok(Self {
            member: peer,
            path: text.map_err(|_| CliError::usage(format!("the path '{path}' is not UTF-8")))?,
        })
    }
}

fn request(source: Place, to: String, into: String, options: &OrderOptions) -> SafeguardedOrderRequest {
    let mut safeguards = Safeguards::default();
    safeguards.max_delete = options.max_delete;
    safeguards.backup_dir.clone_from(&options.backup_dir);
    OrderRequest {
        source: source.member,
        path: source.path,
        to,
        into,
        by: options.by.map(|by| by.to_string()),
        priority: options.priority,
        best_effort: options.best_effort,
        on_miss: options.on_miss.unwrap_or_default(),
        delete: options.delete,
    }
    .with_safeguards(safeguards)
}

async fn submit(
    context: &Context,
    request: &SafeguardedOrderRequest,
    options: &OrderOptions,
) -> Result<Code, CliError> {
    let client = context.client_with_timeout(SUBMIT_TIMEOUT)?;
    if options.dry_run {
        let quote = client.quote_safeguarded_order(request).await.map_err(refusal)?;
        let code = deadlines::report_quote(context, &quote, request.best_effort)?;
        return entries::report_deletions(context, &quote.deletions, code);
    }
    let key = options.idempotency_key.clone().unwrap_or_else(random_key);
    let recovery = format!(
        "the order may still run. Repeat this command at this node with `--idempotency-key {key}`, which submits it \
         at most once; `dwcp orders --key {key}` shows it once it is recorded"
    );
    let created = client.create_safeguarded_order(request, Some(&key)).await;
    let order = created.map_err(|error| submission_error(error, &recovery))?;
    context.note(&text::accepted(&order));
    if !options.detach {
        return follow(context, order.id, options.following).await;
    }
    if context.json {
        output::json(&order)?;
    } else {
        output::result(&format!("{}\n", order.id))?;
        context.note(&format!("  follow it at any member: dwcp orders follow {}", order.id));
    }
    Ok(Code::Ok)
}

/// The source scans the data before the daemon responds.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(600);
