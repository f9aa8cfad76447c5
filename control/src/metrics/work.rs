//! The gauge of blocked work and the counter of failed work. Most pairs of kind and cause never occur, so a series
//! exists only while it is above zero.
use dwcp_api::WorkReport;

use super::page::Page;
use crate::node::Node;
use crate::unattended;

pub(super) fn work(page: &mut Page, node: &Node, blocked: &[WorkReport]) {
    family(page, "dwcp_work_blocked", blocked);
    family(page, "dwcp_work_failed_total", &unattended::failed(node));
}

fn family(page: &mut Page, name: &str, reports: &[WorkReport]) {
    page.family(name);
    for report in reports {
        page.sample(&[("kind", &report.kind), ("cause", report.cause.kind.name())], report.count);
    }
}
