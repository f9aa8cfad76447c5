//! `dwcp access`: lists what each peer and member may reach on this node.
use dwcp_api::{AccessList, AccessRight};

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};

pub(super) async fn run(context: &Context) -> Result<Code, CliError> {
    let list = context.client()?.access().await?;
    if context.json {
        output::json(&list)?;
    } else if list.nodes.is_empty() && list.invitations.is_empty() {
        context.note("no other node has access: this node has no peers, members or open invitations");
    } else {
        output::result(&render(&list))?;
    }
    Ok(Code::Ok)
}

fn render(list: &AccessList) -> String {
    let mut table =
        Table::new(&["NODE", "ACCESS", "TO", "THROUGH", "PATH"].map(|title| (title, Align::Left)));
    for node in &list.nodes {
        if node.rights.is_empty() {
            table.row([node.name.as_str(), "none", "-", "-", "-"].map(plain));
        }
        for right in &node.rights {
            let path = right.path.as_deref().unwrap_or("-");
            table.row([node.name.as_str(), &right.access, &target(right), &right.basis, path].map(plain));
        }
    }
    for invitation in &list.invitations {
        let (target, basis) =
            (format!("export {}", invitation.export), format!("invitation {}", invitation.id));
        let node = invitation.peer.as_deref().unwrap_or("(any)");
        table.row([node, &invitation.access, &target, &basis, &invitation.path].map(plain));
    }
    table.render()
}

fn target(right: &AccessRight) -> String {
    let AccessRight { kind, name, privileged, .. } = right;
    let suffix = if *privileged { " (privileged)" } else { "" };
    if kind == "orders" {
        return format!("export {name} (orders only){suffix}");
    }
    format!("{kind} {name}{suffix}")
}
