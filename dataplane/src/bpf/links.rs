//! Attachments to interfaces: follows the interfaces that come and go, and keeps the classifier and, where it is
//! wanted, the guard on each. What has to last outlives this process, and the next one takes it over: links by their pins,
//! the filters of older kernels by the place that each program has among them.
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
use dwcp_sys::queueing::filters::Side;

use super::order;
use super::pins::{Held, Pins};

/// A program that is attached to interfaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hook {
    /// Counts what arrives.
    Ingress,
    /// Counts what leaves, and says when.
    Egress,
    /// Drops what strangers send too fast.
    Guard,
}

impl Hook {
    /// In the order of attaching. Each is attached first, so the guard ends up ahead of the classifier.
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

    /// The priority among an interface's filters, by which the next life finds it. Low ones come first.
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

/// What is attached where.
#[derive(Debug, Default)]
pub(super) struct Interfaces {
    attached: BTreeMap<u32, Attached>,
    /// Interfaces that refused, by index: complained about once.
    refused: BTreeSet<u32>,
    /// By filters of clsact, and not by links.
    by_filters: bool,
    /// The result of the last [`Self::check_order`].
    order_warnings: Vec<String>,
}

#[derive(Debug)]
struct Attached {
    name: String,
    links: BTreeMap<Hook, Link>,
}

#[derive(Debug)]
enum Link {
    /// By tcx.
    Held(Held),
    /// By a filter of clsact (kernels before 6.6).
    Filter(Filter),
}

/// A filter has no pin: it stays until somebody removes it, and dropping this does so unless it has to last.
#[derive(Debug)]
struct Filter {
    link: Option<SchedClassifierLink>,
    is_lasting: bool,
}

impl Drop for Filter {
    fn drop(&mut self) {
        let link = self.link.take();
        if self.is_lasting {
            // Its destructor would detach it; it holds nothing of this process.
            std::mem::forget(link);
        }
    }
}

impl Interfaces {
    /// None yet. Where the kernel has no links for traffic control (tcx, 6.6), or by wish, filters are used.
    pub(super) fn new(by_filters: bool) -> Self {
        Self { by_filters: by_filters || !has_tcx(), ..Self::default() }
    }

    /// Names, in the order of the indices.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.attached.values().map(|attached| attached.name.as_str())
    }

    pub(super) fn indices(&self) -> impl Iterator<Item = u32> {
        self.attached.keys().copied()
    }

    /// For each interface the hooks, and what keeps them beyond this process.
    pub(super) fn attachments(&self) -> impl Iterator<Item = (&str, Hook, Option<&'static str>)> {
        self.attached.values().flat_map(|attached| {
            attached.links.iter().map(|(&hook, link)| {
                let kept = match link {
                    Link::Held(Held::Pinned(_)) => Some("pinned"),
                    Link::Filter(Filter { is_lasting: true, .. }) => Some("a filter that stays"),
                    Link::Held(Held::Open(_)) | Link::Filter(_) => None,
                };
                (attached.name.as_str(), hook, kept)
            })
        })
    }

    /// Makes the attachments be those of `eligible` interfaces and `hooks`, pinned where there are `pins`.
    pub(super) fn follow(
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
            self.follow_one(ebpf, index, name, hooks, pins);
        }
    }

    fn follow_one(&mut self, ebpf: &mut Ebpf, index: u32, name: String, hooks: &[Hook], pins: Option<&Pins>) {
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
            let place = Place { index, name: &attached.name, by_filters: self.by_filters };
            match attach(ebpf, hook, place, pins) {
                Ok(link) => {
                    attached.links.insert(hook, link);
                }
                Err(error) => {
                    let error = super::first_line(&*error);
                    tracing::warn!(interface = attached.name, error, "packets are not counted here");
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

    /// Pins what is attached, or takes the pins away.
    pub(super) fn set_pins(&mut self, pins: Option<&Pins>) {
        for (&index, attached) in &mut self.attached {
            let links = std::mem::take(&mut attached.links);
            attached.links = links
                .into_iter()
                .filter_map(|(hook, link)| {
                    let link = match (link, pins) {
                        (Link::Held(held), Some(pins)) => {
                            Link::Held(held.pinned(&pins.link(&hook.pin_name(index)))?)
                        }
                        (Link::Held(held), None) => Link::Held(held.unpinned()?),
                        (Link::Filter(mut filter), _) => {
                            filter.is_lasting = pins.is_some();
                            Link::Filter(filter)
                        }
                    };
                    Some((hook, link))
                })
                .collect();
        }
    }

    /// Pins of attachments that are not wanted any more.
    pub(super) fn sweep(&self, pins: &Pins) {
        let wanted: BTreeSet<String> = self
            .attached
            .iter()
            .flat_map(|(&index, attached)| attached.links.keys().map(move |hook| hook.pin_name(index)))
            .collect();
        for name in
            pins.links().iter().filter(|name| *name != super::socket::PIN_NAME && !wanted.contains(*name))
        {
            pins.forget_link(name);
        }
    }

    /// Filters of an earlier life that are not wanted any more.
    pub(super) fn sweep_filters(&self) {
        for attached in self.attached.values().filter(|_| self.by_filters) {
            let unwanted = Hook::ALL.into_iter().filter(|hook| !attached.links.contains_key(hook));
            unwanted.for_each(|hook| forget_filter(&attached.name, hook));
        }
    }
}

/// Removes the filters of every life from all interfaces.
pub(super) fn forget_filters() {
    let interfaces = match nix::net::if_::if_nameindex() {
        Ok(interfaces) => interfaces,
        Err(error) => {
            return tracing::warn!(%error, "interfaces cannot be listed; filters stay where they are");
        }
    };
    for interface in &interfaces {
        let name = interface.name().to_string_lossy();
        Hook::ALL.into_iter().for_each(|hook| forget_filter(&name, hook));
    }
}

fn forget_filter(interface: &str, hook: Hook) {
    if tc::qdisc_detach_program(interface, hook.attach_type(), hook.program()).is_ok() {
        tracing::debug!(interface, program = hook.program(), "an earlier filter was removed");
    }
}

/// An interface, and how programs are attached to it.
#[derive(Debug, Clone, Copy)]
struct Place<'a> {
    index: u32,
    name: &'a str,
    by_filters: bool,
}

fn attach(ebpf: &mut Ebpf, hook: Hook, place: Place<'_>, pins: Option<&Pins>) -> Result<Link, Refused> {
    let program = program(ebpf, hook)?;
    let Place { index, name, by_filters } = place;
    if by_filters {
        let link = Some(attach_filter(program, hook, name)?);
        return Ok(Link::Filter(Filter { link, is_lasting: pins.is_some() }));
    }
    let pin = pins.map(|pins| pins.link(&hook.pin_name(index)));
    let earlier = pin.as_ref().and_then(|pin| PinnedLink::from_pin(pin).ok()).map(FdLink::from);
    // A link cannot be moved. One that runs after other programs is replaced by a new one, which then takes its pin.
    let earlier = earlier.filter(|earlier| !is_preceded(earlier, hook, index, pins));
    // Replacing the program of an earlier link leaves no packet uncounted or unpaced.
    let taken = earlier.and_then(|earlier| match take_over(program, earlier) {
        Ok(id) => Some(id),
        Err(error) => {
            tracing::debug!(interface = name, %error, "pinned attachment is of no use any more");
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
    let held = Held::Open(FdLink::try_from(program.take_link(id)?)?);
    match &pin {
        Some(pin) => Ok(Link::Held(held.pinned(pin).ok_or("its pin was refused")?)),
        None => Ok(Link::Held(held)),
    }
}

fn attach_filter(
    program: &mut SchedClassifier,
    hook: Hook,
    name: &str,
) -> Result<SchedClassifierLink, Refused> {
    // Filters need a place of their own; it stays, being shared, and harms nobody.
    if let Err(error) = tc::qdisc_add_clsact(name) {
        tracing::debug!(interface = name, %error, "clsact was not added, or is there already");
    }
    let (side, priority, handle) = (hook.attach_type(), hook.priority(), TcHandle::new(0, 1));
    // An earlier life's filter gets the new program: not one packet goes uncounted, unpaced or counted twice.
    let earlier = SchedClassifierLink::attached(name, side, priority, handle, None)?;
    let id = match program.attach_to_link(earlier) {
        Ok(id) => id,
        Err(error) => {
            tracing::debug!(interface = name, %error, "no earlier filter is there to be replaced");
            forget_filter(name, hook);
            let options = NlOptions { priority, handle, classid: None };
            program.attach_with_options(name, side, TcAttachOptions::Netlink(options))?
        }
    };
    Ok(program.take_link(id)?)
}

/// Whether anything but the previous process's guard runs before one of its pinned links.
fn is_preceded(link: &FdLink, hook: Hook, index: u32, pins: Option<&Pins>) -> bool {
    let program_of = |link: &FdLink| link.info().ok().map(|info| info.program_id());
    let guard = pins.and_then(|pins| PinnedLink::from_pin(pins.link(&Hook::Guard.pin_name(index))).ok());
    let guard = guard.and_then(|guard| program_of(&guard.into()));
    program_of(link)
        .and_then(|program| order::programs_before(index, hook.side(), program, guard.as_slice()).ok())
        .is_some_and(|earlier| !earlier.is_empty())
}

fn take_over(program: &mut SchedClassifier, earlier: FdLink) -> Result<SchedClassifierLinkId, Refused> {
    let link = SchedClassifierLink::try_from(earlier)?;
    Ok(program.attach_to_link(link)?)
}

const TCX_REMEDY: &str = "restart the dataplane to attach it first again";
const FILTER_REMEDY: &str = "give the other filters a priority above 49000, or use Linux 6.6 or later";

type Refused = Box<dyn std::error::Error>;

fn detach(link: Link) {
    match link {
        Link::Held(held) => drop(held.unpinned()),
        Link::Filter(mut filter) => filter.is_lasting = false,
    }
}

pub(super) fn program(ebpf: &mut Ebpf, hook: Hook) -> Result<&mut SchedClassifier, ProgramError> {
    ebpf.program_mut(hook.program()).ok_or(ProgramError::NotLoaded)?.try_into()
}

/// Whether the kernel has links for traffic control (tcx, 6.6); aya decides by the same number.
fn has_tcx() -> bool {
    KernelVersion::current().is_ok_and(|version| version >= KernelVersion::new(6, 6, 0))
}
