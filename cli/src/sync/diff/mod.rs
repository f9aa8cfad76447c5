//! `dwcp diff`, also called `dwcp check`. The same kind of job lists each operand with the digests of its files, so
//! every option and every failure means the same on both sides. The command then compares the two lists.
//!
//! The result has the form of a dry run from a *source* to a *destination*, which is the released JSON. A remote
//! operand is the source, and otherwise the first one is.
mod comparison;
mod listing;
mod operand;

use dwcp_api::{ItemAction, ItemChange, ReportItem};
use dwcp_rsync::CheckPlan;

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;
use comparison::Comparison;
use listing::Listing;
use operand::{Operand, Shape};

pub(crate) async fn check(context: &Context, plan: CheckPlan) -> Result<Code, CliError> {
    let mut destination = Operand::open(context, plan.destination).await?;
    let mut source = Operand::open(context, plan.source).await?;
    let result = run(context, plan.allows_larger_device, &mut source, &mut destination).await;
    tokio::join!(source.route.close(), destination.route.close());
    result
}

async fn run(
    context: &Context,
    allows_larger_device: bool,
    source: &mut Operand,
    destination: &mut Operand,
) -> Result<Code, CliError> {
    if source.is_directory() != destination.is_directory() {
        // As in diff(1), a file is compared with the entry of its name in the directory.
        let (file, directory) =
            if source.is_directory() { (&*destination, &mut *source) } else { (&*source, &mut *destination) };
        if !directory.descend_to(file).await? {
            return print(context, Comparison::of_lone(&file.top), file, directory);
        }
    }
    let prefix_bytes = common_prefix(source, destination).or_else(|| common_prefix(destination, source));
    // A failure of the source ends the local job too. The reverse would leave a job running at a configured node.
    let local = async { Ok(Listing::with_digests(destination, prefix_bytes).await) };
    let (of_source, of_destination) = tokio::try_join!(Listing::of_source(source, prefix_bytes), local)?;
    let of_destination = of_destination?;
    let mut comparison = Comparison::of(of_source, of_destination).await?;
    if let Some(bytes) = prefix_bytes
        && comparison.is_equal()
    {
        comparison.equal_prefix_bytes = Some(bytes);
        // A truncated image of a volume also matches its start, so only the user can accept the rest.
        if !allows_larger_device {
            let changes = vec![ItemChange::Size];
            comparison.report.items.push(ReportItem {
                action: ItemAction::Transferred,
                changes,
                ..source.top.clone()
            });
        }
    }
    print(context, comparison, source, destination)
}

/// The size of an image, if it is compared with a larger block device.
fn common_prefix(image: &Operand, device: &Operand) -> Option<u64> {
    (device.shape == Shape::Volume && image.top.size < device.top.size).then_some(image.top.size)
}

fn print(
    context: &Context,
    mut comparison: Comparison,
    source: &Operand,
    destination: &Operand,
) -> Result<Code, CliError> {
    comparison.unread.iter().for_each(|line| output::error(&format!("dwcp: {line}")));
    dwcp_rsync::arrange(&mut comparison.report.items);
    let line = |item: &ReportItem| {
        let path = dwcp_rsync::escaped(&item.path);
        if item.action == ItemAction::Deleted {
            format!("only in {}: {path}\n", destination.shown)
        } else if item.changes.contains(&ItemChange::New) && !item.changes.contains(&ItemChange::Content) {
            format!("only in {}: {path}\n", source.shown)
        } else {
            format!("differs: {path}\n")
        }
    };
    if context.json {
        output::json(&comparison.report)?;
    } else if let Some(bytes) = comparison.equal_prefix_bytes {
        let device = if source.top.size > bytes { source } else { destination };
        let rest = device.top.size - bytes;
        output::result(&format!("the first {bytes} bytes are equal; {} has {rest} more\n", device.shown))?;
        if !comparison.is_equal() {
            context.note("dwcp: note: --allow-larger-device accepts this");
        }
    } else {
        output::result(&comparison.report.items.iter().map(line).collect::<String>())?;
    }
    if comparison.is_equal() && comparison.equal_prefix_bytes.is_none() {
        context.note("no differences");
    }
    if !comparison.unread.is_empty() {
        return Ok(Code::Partial);
    }
    Ok(if comparison.is_equal() { Code::Ok } else { Code::General })
}
