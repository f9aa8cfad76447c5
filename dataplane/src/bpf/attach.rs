//! Keeps the classifier and, if enabled, the guard attached as interfaces appear and disappear. Persistent attachments
//! survive this process and the next one adopts them: BPF links by their pins, and the tc filters of older kernels by
//! their priority.
use std::collections::{BTreeMap, BTreeSet};

use aya::{
    Ebpf,
    programs::{
        LinkOrder, ProgramError, SchedClassifier, TcAttachType,
        links::{FdLink, PinnedLink},
        tc::{self, NlOptions, SchedClassifierLink, SchedClassifierLinkId, TcAttachOptions, TcHandle},
    },
    util::KernelVersion,
};
use dwcp_abi::bpf::{Direction, GUARD_PROGRAM};
use dwcp_sys::qdisc::filters::Side;

use super::order;
use super::pins::{BpfLink, Pins};

/// A program that is attached to interfaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hook {
    /// Counts incoming packets.
    Ingress,
    /// Counts outgoing packets and sets their departure time.
    Egress,
    /// Rate-limits packets from unknown sources.
    Guard,
}

impl Hook {
    /// The hooks in the order in which they are attached. Each is inserted at the head of its chain, so the guard runs
    /// before the classifier.
    pub(super) const ALL: [Self; 3] = [Self::Ingress, Self::Egress, Self::Guard];

    pub(super) fn program(self) -> &'static str {
        match self {
            Self::Ingress => Direction::Ingress.program(),
            Self::Egress => Direction::Egress.program(),
            Self::Guard => GUARD_PROGRAM,
        }
    }

    fn side(self) -> Side {
        match self {
            Self::Ingress | Self::Guard => Side::Ingress,
            Self::Egress => Side::Egress,
        }
    }

    fn attach_type(self) -> TcAttachType {
        order::attach_type(self.side())
    }

    /// The tc filter priority, by which the next process finds the filter. Lower values run first.
    fn priority(self) -> u16 {
        match self {
            Self::Guard => 7,
            Self::Ingress | Self::Egress => 49_000,
        }
    }

    fn pin_name(self, index: u32) -> String {
        let name = match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
            Self::Guard => "guard",
        };
        format!("{name}-{index}")
    }
}

/// The attachments of all interfaces.
#[derive(Debug, Default)]
pub(super) struct Interfaces {
    attached: BTreeMap<u32, Attached>,
    /// Indices of interfaces on which attaching failed, so that each is logged once.
    refused: BTreeSet<u32>,
    /// Whether to use clsact filters instead of BPF links.
    by_filters: bool,
    /// The result of the last [`Self::check_order`].
    order_warnings: Vec<String>,
}

#[derive(Debug)]
struct Attached {
    name: String,
    links: BTreeMap<Hook, HookAttachment>,
}

#[derive(Debug)]
enum HookAttachment {
    /// A tcx link.
    Held(BpfLink),
    /// A clsact filter (kernels before 6.6).
    Filter(Filter),
}

/// A tc filter stays attached without a pin. Dropping this value removes it, unless it is persistent.
#[derive(Debug)]
struct Filter {
    link: Option<SchedClassifierLink>,
    is_persistent: bool,
}

impl Drop for Filter {
    fn drop(&mut self) {
        let link = self.link.take();
        if self.is_persistent {
            // The destructor would detach the filter. It owns no resource of this process, so nothing leaks.
            std::mem::forget(link);
        }
    }
}

impl Interfaces {
    /// Starts with no attachments. Uses tc filters on request, or if the kernel lacks tcx (6.6).
    pub(super) fn new(by_filters: bool) -> Self {
        Self { by_filters: by_filters || !has_tcx(), ..Self::default() }
    }

    /// Interface names in index order.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.attached.values().map(|attached| attached.name.as_str())
    }

    pub(super) fn indices(&self) -> impl Iterator<Item = u32> {
        self.attached.keys().copied()
    }

    /// Lists each attachment's interface and hook, and how it persists beyond this process, if it does.
    pub(super) fn attachments(&self) -> impl Iterator<Item = (&str, Hook, Option<&'static str>)> {
        self.attached.values().flat_map(|attached| {
            attached.links.iter().map(|(&hook, link)| {
                let persistence = match link {
                    HookAttachment::Held(BpfLink::Pinned(_)) => Some("pinned"),
                    HookAttachment::Filter(Filter { is_persistent: true, .. }) => {
                        Some("persistent tc filter")
                    }
                    HookAttachment::Held(BpfLink::Open(_)) | HookAttachment::Filter(_) => None,
                };
                (attached.name.as_str(), hook, persistence)
            })
        })
    }

    /// Attaches `hooks` to the `eligible` interfaces and detaches everything else. Pins the attachments if `pins` is
    /// given.
    pub(super) fn reconcile(
        &mut self,
        ebpf: &mut Ebpf,
        eligible: BTreeMap<u32, String>,
        hooks: &[Hook],
        pins: Option<&Pins>,
    ) {
        let gone: Vec<u32> =
            self.attached.keys().copied().filter(|index| !eligible.contains_key(index)).collect();
        for index in gone {
            if let Some(attached) = self.attached.remove(&index) {
                tracing::info!(interface = attached.name, "interface is gone or down, no longer counted");
                attached.links.into_values().for_each(detach);
            }
        }
        self.refused.retain(|index| eligible.contains_key(index));
        for (index, name) in eligible {
            self.reconcile_one(ebpf, index, name, hooks, pins);
        }
    }

    fn reconcile_one(
        &mut self,
        ebpf: &mut Ebpf,
        index: u32,
        name: String,
        hooks: &[Hook],
        pins: Option<&Pins>,
    ) {
        let is_new = !self.attached.contains_key(&index);
        let attached = self.attached.entry(index).or_insert(Attached { name, links: BTreeMap::new() });
        let unwanted: Vec<Hook> =
            attached.links.keys().copied().filter(|hook| !hooks.contains(hook)).collect();
        for hook in unwanted {
            if let Some(link) = attached.links.remove(&hook) {
                detach(link);
            }
        }
        for &hook in hooks {
            if attached.links.contains_key(&hook) || self.refused.contains(&index) {
                continue;
            }
            let target = Target { index, name: &attached.name, by_filters: self.by_filters };
            match attach(ebpf, hook, target, pins) {
                Ok(link) => {
                    attached.links.insert(hook, link);
                }
                Err(error) => {
                    let error = super::first_line(&*error);
                    tracing::warn!(
                        interface = attached.name,
                        error,
                        "cannot attach to the interface; its packets are not counted"
                    );
                    self.refused.insert(index);
                }
            }
        }
        if self.refused.contains(&index) {
            let attached = self.attached.remove(&index);
            attached.into_iter().flat_map(|attached| attached.links.into_values()).for_each(detach);
        } else if is_new {
            tracing::info!(interface = attached.name, "packets are counted per class");
        }
    }

    /// Looks for other programs and filters that run before the classifier, and logs each new finding.
    pub(super) fn check_order(&mut self, ebpf: &mut Ebpf) {
        let [ingress, egress, guard] = Hook::ALL
            .map(|hook| program(ebpf, hook).and_then(|program| program.info()).ok().map(|info| info.id()));
        let mut warnings = Vec::new();
        for (&index, Attached { name, .. }) in &self.attached {
            for (hook, id) in [(Hook::Ingress, ingress), (Hook::Egress, egress)] {
                let (Some(id), side) = (id, hook.side()) else { continue };
                let (earlier, remedy) = if self.by_filters {
                    let own = [Hook::Guard.priority()];
                    (order::filters_before(index, side, hook.priority(), &own), FILTER_REMEDY)
                } else {
                    let ids = order::programs_before(index, side, id, guard.as_slice());
                    (ids.map(|ids| order::describe_programs(name, side, &ids)), TCX_REMEDY)
                };
                match earlier {
                    Ok(earlier) if earlier.is_empty() => {}
                    Ok(earlier) => warnings.push(order::warning(name, side, &earlier, remedy)),
                    Err(error) => tracing::debug!(interface = name, %error, "cannot list tc filters"),
                }
            }
        }
        for warning in warnings.iter().filter(|warning| !self.order_warnings.contains(warning)) {
            tracing::warn!("{warning}");
        }
        self.order_warnings = warnings;
    }

    /// One line for each hook on which something runs before the classifier.
    pub(super) fn order_warnings(&self) -> &[String] {
        &self.order_warnings
    }

    /// Pins all attachments, or unpins them if `pins` is `None`.
    pub(super) fn set_pins(&mut self, pins: Option<&Pins>) {
        for (&index, attached) in &mut self.attached {
            let links = std::mem::take(&mut attached.links);
            attached.links = links
                .into_iter()
                .filter_map(|(hook, link)| {
                    let link = match (link, pins) {
                        (HookAttachment::Held(held), Some(pins)) => {
                            HookAttachment::Held(held.pinned(&pins.link(&hook.pin_name(index)))?)
                        }
                        (HookAttachment::Held(held), None) => HookAttachment::Held(held.unpinned()?),
                        (HookAttachment::Filter(mut filter), _) => {
                            filter.is_persistent = pins.is_some();
                            HookAttachment::Filter(filter)
                        }
                    };
                    Some((hook, link))
                })
                .collect();
        }
    }

    /// Removes the pins of attachments that are no longer needed.
    pub(super) fn remove_stale_pins(&self, pins: &Pins) {
        let wanted: BTreeSet<String> = self
            .attached
            .iter()
            .flat_map(|(&index, attached)| attached.links.keys().map(move |hook| hook.pin_name(index)))
            .collect();
        for name in
            pins.links().iter().filter(|name| *name != super::socket::PIN_NAME && !wanted.contains(*name))
        {
            pins.remove_link(name);
        }
    }

    /// Removes a previous process's filters that are no longer needed.
    pub(super) fn remove_stale_filters(&self) {
        for attached in self.attached.values().filter(|_| self.by_filters) {
            let unwanted = Hook::ALL.into_iter().filter(|hook| !attached.links.contains_key(hook));
            unwanted.for_each(|hook| remove_filter(&attached.name, hook));
        }
    }
}

/// Removes DWCP's filters from all interfaces, including those of previous processes.
pub(super) fn remove_filters() {
    let interfaces = match nix::net::if_::if_nameindex() {
        Ok(interfaces) => interfaces,
        Err(error) => {
            return tracing::warn!(%error, "cannot list interfaces; tc filters stay attached");
        }
    };
    for interface in &interfaces {
        let name = interface.name().to_string_lossy();
        Hook::ALL.into_iter().for_each(|hook| remove_filter(&name, hook));
    }
}

fn remove_filter(interface: &str, hook: Hook) {
    if tc::qdisc_detach_program(interface, hook.attach_type(), hook.program()).is_ok() {
        tracing::debug!(interface, program = hook.program(), "removed a stale tc filter");
    }
}

/// An interface, and how programs are attached to it.
#[derive(Debug, Clone, Copy)]
struct Target<'a> {
    index: u32,
    name: &'a str,
    by_filters: bool,
}

fn attach(
    ebpf: &mut Ebpf,
    hook: Hook,
    target: Target<'_>,
    pins: Option<&Pins>,
) -> Result<HookAttachment, AttachError> {
    let program = program(ebpf, hook)?;
    let Target { index, name, by_filters } = target;
    if by_filters {
        let link = Some(attach_filter(program, hook, name)?);
        return Ok(HookAttachment::Filter(Filter { link, is_persistent: pins.is_some() }));
    }
    let pin = pins.map(|pins| pins.link(&hook.pin_name(index)));
    let earlier = pin.as_ref().and_then(|pin| PinnedLink::from_pin(pin).ok()).map(FdLink::from);
    // A link cannot be moved within its chain. If other programs run before the earlier link, a new link replaces it
    // and takes over its pin.
    let earlier = earlier.filter(|earlier| !is_preceded(earlier, hook, index, pins));
    // Replacing the program of an earlier link leaves no packet uncounted or unpaced.
    let taken = earlier.and_then(|earlier| match take_over(program, earlier) {
        Ok(id) => Some(id),
        Err(error) => {
            tracing::debug!(interface = name, %error, "cannot reuse the pinned attachment");
            None
        }
    });
    let id = match taken {
        Some(id) => id,
        // Running first is safe for other programs, because ours pass packets on with TC_ACT_UNSPEC.
        None => program.attach_with_options(
            name,
            hook.attach_type(),
            TcAttachOptions::TcxOrder(LinkOrder::first()),
        )?,
    };
    let held = BpfLink::Open(FdLink::try_from(program.take_link(id)?)?);
    match &pin {
        Some(pin) => Ok(HookAttachment::Held(held.pinned(pin).ok_or("cannot pin the attachment")?)),
        None => Ok(HookAttachment::Held(held)),
    }
}

fn attach_filter(
    program: &mut SchedClassifier,
    hook: Hook,
    name: &str,
) -> Result<SchedClassifierLink, AttachError> {
    // Filters need a clsact qdisc. It is never removed, because it is shared and harmless.
    if let Err(error) = tc::qdisc_add_clsact(name) {
        tracing::debug!(interface = name, %error, "cannot add the clsact qdisc; it may already exist");
    }
    let (side, priority, handle) = (hook.attach_type(), hook.priority(), TcHandle::new(0, 1));
    // Replace the program of a previous process's filter atomically, so that no packet is missed or counted twice.
    let earlier = SchedClassifierLink::attached(name, side, priority, handle, None)?;
    let id = match program.attach_to_link(earlier) {
        Ok(id) => id,
        Err(error) => {
            tracing::debug!(interface = name, %error, "no existing tc filter to replace");
            remove_filter(name, hook);
            let options = NlOptions { priority, handle, classid: None };
            program.attach_with_options(name, side, TcAttachOptions::Netlink(options))?
        }
    };
    Ok(program.take_link(id)?)
}

/// Whether another program runs before a link that the previous process pinned. That process's guard does not count.
fn is_preceded(link: &FdLink, hook: Hook, index: u32, pins: Option<&Pins>) -> bool {
    let program_of = |link: &FdLink| link.info().ok().map(|info| info.program_id());
    let guard = pins.and_then(|pins| PinnedLink::from_pin(pins.link(&Hook::Guard.pin_name(index))).ok());
    let guard = guard.and_then(|guard| program_of(&guard.into()));
    program_of(link)
        .and_then(|program| order::programs_before(index, hook.side(), program, guard.as_slice()).ok())
        .is_some_and(|earlier| !earlier.is_empty())
}

fn take_over(program: &mut SchedClassifier, earlier: FdLink) -> Result<SchedClassifierLinkId, AttachError> {
    let link = SchedClassifierLink::try_from(earlier)?;
    Ok(program.attach_to_link(link)?)
}

const TCX_REMEDY: &str = "restart the dataplane to attach it first again";
const FILTER_REMEDY: &str = "give the other filters a priority above 49000, or use Linux 6.6 or later";

type AttachError = Box<dyn std::error::Error>;

fn detach(link: HookAttachment) {
    match link {
        HookAttachment::Held(held) => drop(held.unpinned()),
        HookAttachment::Filter(mut filter) => filter.is_persistent = false,
    }
}

pub(super) fn program(ebpf: &mut Ebpf, hook: Hook) -> Result<&mut SchedClassifier, ProgramError> {
    ebpf.program_mut(hook.program()).ok_or(ProgramError::NotLoaded)?.try_into()
}

/// Whether the kernel has tcx links (6.6). aya uses the same version check.
fn has_tcx() -> bool {
    KernelVersion::current().is_ok_and(|version| version >= KernelVersion::new(6, 6, 0))
}
