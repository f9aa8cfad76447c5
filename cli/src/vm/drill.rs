//! `dwcp vm drill`: boots a throwaway copy of a standby, and reports what it does.
use std::time::{Duration, Instant};

use dwcp_vm::Problem;
use dwcp_vm::decide::local;
use dwcp_vm::libvirt::{Drill, Signs};
use dwcp_vm::record::Role;

use super::error_of;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::signals::Interrupts;
use crate::units;

pub(super) async fn run(context: &Context, guest: &str, duration: Duration) -> Result<Code, CliError> {
    let host = super::open(context, guest)?;
    let mut view = host.act(&[]).map_err(error_of)?;
    if view.record.as_ref().is_none_or(|record| record.role != Role::Standby) {
        let message = format!("'{guest}' is not a standby on this host");
        return Err(error_of(Problem::refusal(message, "run the command on the standby's host")));
    }
    view = local::settle(view, &mut |actions| host.act(actions)).map_err(error_of)?;
    let record = local::check_start(guest, &view).map_err(error_of)?;
    let name = plain(guest);
    let mut interrupts = Interrupts::new()?;
    let drill = Drill::start(&host, record).map_err(error_of)?;
    let started = Instant::now();
    context
        .note(&format!("{name}: booting a copy without a network; `virsh console {}` shows it", drill.name));
    let mut signs = Signs::default();
    loop {
        tokio::select! {
            code = interrupts.next() => return Err(CliError::new(code, "interrupted; the standby is unchanged")),
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
        }
        let now = drill.signs().map_err(error_of)?;
        // libvirt forgets the counts of a copy that has stopped.
        signs = if now.is_running { now } else { Signs { is_running: false, ..signs } };
        if !signs.is_running || signs.has_agent || started.elapsed() >= duration {
            break;
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    drop(drill);
    let [read, written] = [signs.bytes_read, signs.bytes_written].map(units::bytes);
    let work = format!("after {}, having read {read} and written {written}", units::elapsed(seconds));
    if !signs.is_running {
        let message = format!("the standby of '{name}' has stopped {work}");
        return Err(CliError::general(message).with_hint("run the drill again, and watch its console"));
    }
    if context.json {
        let report = serde_json::json!({
            "guest": guest, "outcome": "booted", "seconds": seconds, "has_agent": signs.has_agent,
            "bytes_read": signs.bytes_read, "bytes_written": signs.bytes_written,
        });
        output::json_line(&serde_json::json!({"schema": "dwcp.vm.result/1", "guests": [report]}))?;
        return Ok(Code::Ok);
    }
    let remark = if signs.has_agent {
        ", and its guest agent answers"
    } else if signs.bytes_written == 0 {
        ", so it may be waiting in its firmware or boot loader"
    } else {
        ""
    };
    output::result(&format!("{name}: the standby runs {work}{remark}\n"))?;
    Ok(Code::Ok)
}
