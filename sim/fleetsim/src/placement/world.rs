//! The members, their disks and the running orders. This is the counterpart of control's placement task, and it checks
//! the invariants against the disks' real contents.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use dwcp_orchestration::placement::{
    Action, Catalog, CopyRecord, Damage, Disk, Entry, Holder, LocalPool, Names, Node, OnDisk, Outcome, Rule,
    Spread, Step, Strategy, Tables, Transfer, View, Witness, hex, plan_rebalance,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::Safety;
use super::records::{Table, fingerprint};

pub(super) const TB: u64 = 1_000_000_000_000;
pub(super) const REPAIR_AFTER_MS: u64 = 20_000;

pub(super) struct World {
    pub(super) random: StdRng,
    pub(super) now_ms: u64,
    pub(super) members: Vec<Member>,
    pub(super) rules: BTreeMap<String, Rule>,
    pub(super) datasets: Table,
    pub(super) copies: Table,
    pub(super) pools: Table,
    pub(super) has_quorum: bool,
    /// The probability that a write is applied although its author sees a failure.
    pub(super) in_doubt: f64,
    /// The data sets of which a fault has destroyed a copy.
    pub(super) destroyed: BTreeSet<String>,
    pub(super) safety: Safety,
    pub(super) bytes_moved: u64,
    orders: Vec<Order>,
    next_order: u64,
    /// The views of the last ticks, newest first.
    views: VecDeque<Arc<View>>,
    catalog: Arc<Catalog>,
    /// The sum of the tables' versions and the number of members for which `catalog` was read.
    catalog_state: (u64, usize),
    last_change_ms: u64,
}

pub(super) struct Member {
    pub(super) name: String,
    pub(super) site: String,
    pub(super) region: &'static str,
    pub(super) pool_bytes: u64,
    /// Whether each copy is intact, by the ID of its data set.
    pub(super) disk: BTreeMap<String, bool>,
    /// When each copy was last written, which outdates the damage that was found before.
    verified_ms: BTreeMap<String, u64>,
    /// The damage that it has found since it started.
    found: BTreeMap<String, Damage>,
    pub(super) down_since_ms: Option<u64>,
    pub(super) has_left: bool,
    pub(super) holder: Holder,
    /// The age in ticks of the view that it acts on.
    lag: usize,
    running: Vec<Running>,
}

/// A data set to store.
pub(super) struct Request {
    pub(super) bytes: u64,
    pub(super) copies: u8,
    pub(super) spread: Spread,
    /// `all` or a region.
    pub(super) holders: &'static str,
}

struct Running {
    step: Step,
    due_ms: u64,
    /// Whether the record of a deletion is committed, so that only the removal from disk remains.
    is_committed: bool,
}

struct Order {
    transfer: Transfer,
    remaining_bytes: u64,
    progress_ms: u64,
}

impl World {
    /// Creates members in pairs that share a site. A third of the sites are in the region `us`, the others in `eu`.
    pub(super) fn new(seed: u64, count: usize) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let members = (0..count).map(|number| Member {
            name: number.to_string(),
            site: format!("site-{}", number / 2),
            region: if number / 2 % 3 == 2 { "us" } else { "eu" },
            pool_bytes: random.random_range(TB..TB * 3 / 2),
            disk: BTreeMap::new(),
            verified_ms: BTreeMap::new(),
            found: BTreeMap::new(),
            down_since_ms: None,
            has_left: false,
            holder: Holder::new(&number.to_string(), REPAIR_AFTER_MS),
            lag: 0,
            running: Vec::new(),
        });
        Self {
            members: members.collect(),
            random,
            now_ms: 0,
            rules: BTreeMap::new(),
            datasets: Table::default(),
            copies: Table::default(),
            pools: Table::default(),
            has_quorum: true,
            in_doubt: 0.0,
            destroyed: BTreeSet::new(),
            safety: Safety::default(),
            bytes_moved: 0,
            orders: Vec::new(),
            next_order: 1,
            views: VecDeque::new(),
            catalog: Arc::default(),
            catalog_state: (0, 0),
            last_change_ms: 0,
        }
    }

    /// Advances by one second.
    pub(super) fn tick(&mut self) {
        self.now_ms += TICK_MS;
        self.advance_orders();
        for member in 0..self.members.len() {
            self.finish_steps(member);
        }
        let view = Arc::new(self.current_view());
        self.views.push_front(view);
        self.views.truncate(LAG_MAX + 1);
        for member in self.members.iter_mut().filter(|member| member.is_up()) {
            let disk: Disk = member.disk.keys().map(|id| (id.clone(), member.on_disk(id))).collect();
            for step in member.holder.poll(&self.views[member.lag], &disk, self.now_ms) {
                let due_ms = self.now_ms + TICK_MS * self.random.random_range(1..=2);
                member.running.push(Running { step, due_ms, is_committed: false });
            }
            member.lag = self.random.random_range(0..=member.lag + 1).min(self.views.len() - 1);
        }
    }

    /// Runs until no record has changed and no order has run for 15 s, but for at most an hour.
    pub(super) fn settle(&mut self) {
        let limit_ms = self.now_ms + 3_600_000;
        self.last_change_ms = self.now_ms;
        while self.now_ms < limit_ms.min(self.last_change_ms + 15_000) {
            self.tick();
        }
    }

    /// What a member knows at this moment.
    pub(super) fn view_of(&self, member: usize) -> Arc<View> {
        Arc::clone(&self.views[self.members[member].lag])
    }

    /// What a member knows after a write has brought it up to date.
    pub(super) fn current_view(&mut self) -> View {
        let nodes = self.members.iter().filter(|member| !member.has_left).map(|member| {
            let node = Node {
                site: member.site.clone(),
                region: member.region.to_owned(),
                pool_bytes: member.pool_bytes,
                free_bytes: u64::MAX,
                admits: self.select("all"),
                silent_ms: member.down_since_ms.map_or(0, |since_ms| self.now_ms - since_ms),
                ..Node::default()
            };
            (member.name.clone(), node)
        });
        let nodes: BTreeMap<String, Node> = nodes.collect();
        let state = (self.datasets.version + self.copies.version + self.pools.version, nodes.len());
        if state != self.catalog_state {
            (self.catalog, self.catalog_state) = (Arc::new(self.read_catalog()), state);
            self.last_change_ms = self.now_ms;
        }
        let catalog = Arc::clone(&self.catalog);
        View { catalog, nodes, transfers: self.transfers(), agreed_ms: self.now_ms }
    }

    /// Creates a data set whose copies exist already.
    pub(super) fn preload(&mut self, request: &Request, holders: &[usize]) {
        let id = self.list(0, request);
        for &holder in holders {
            self.members[holder].disk.insert(id.clone(), true);
            self.copies.put(holder, &id, &CopyRecord { manifest: manifest(), ..CopyRecord::default() });
        }
    }

    /// Stores a data set like `dwcp store`. Returns its ID and the members that were chosen first and accepted.
    pub(super) fn store(&mut self, author: usize, request: &Request) -> (String, Vec<usize>) {
        let (id, name) = (self.list(author, request), author.to_string());
        // Orders that other members have submitted in this tick are not known yet.
        let view = View { transfers: self.views[0].transfers.clone(), ..self.current_view() };
        let targets = view.choose(&view.catalog.sets[&id], &name, &[], &[name.clone()].into());
        let transfer = Transfer { set: id.clone(), author: name, ..Transfer::default() };
        let accepted = targets.iter().filter(|target| self.submit(&view, &transfer, target));
        let accepted = accepted.map(|target| number(target)).collect();
        (id, accepted)
    }

    /// Plans at `requester`, and has each holder that is up record its moves.
    pub(super) fn rebalance(&mut self, requester: usize, strategy: Strategy) {
        let moves = plan_rebalance(&self.view_of(requester), &requester.to_string(), strategy);
        let view = self.current_view();
        for step in moves {
            let from = number(&step.from);
            let copy = view.catalog.sets[&step.set].copy_at(&step.from);
            if let Some(copy) = copy.filter(|_| self.has_quorum && self.members[from].is_up()) {
                self.copies.put(
                    from,
                    &step.set,
                    &CopyRecord { move_to: Some(step.to), ..copy.record.clone() },
                );
            }
        }
    }

    /// Submits an order if its receiver accepts it.
    pub(super) fn submit(&mut self, view: &View, transfer: &Transfer, target: &str) -> bool {
        let transfer = Transfer { order: u64::MAX, target: Some(target.to_owned()), ..transfer.clone() };
        let is_accepted = self.members[number(target)].is_up() && self.is_permitted(view, &transfer);
        if is_accepted {
            let remaining_bytes = self.rules[&transfer.set].bytes;
            let transfer = Transfer { order: self.next_order, ..transfer };
            self.orders.push(Order { transfer, remaining_bytes, progress_ms: self.now_ms });
            self.next_order += 1;
        }
        is_accepted
    }

    /// Stops a member, which loses its memory and its running steps.
    pub(super) fn crash(&mut self, member: usize) {
        let member = &mut self.members[member];
        member.down_since_ms.get_or_insert(self.now_ms);
        member.holder = Holder::new(&member.name, REPAIR_AFTER_MS);
        member.running.clear();
        member.found.clear();
    }

    pub(super) fn fill(&self, member: usize) -> f64 {
        let member = &self.members[member];
        member.disk.keys().map(|id| self.rules[id].bytes).sum::<u64>() as f64 / member.pool_bytes as f64
    }

    pub(super) fn take_random<T>(&mut self, items: &mut Vec<T>) -> Option<T> {
        (!items.is_empty()).then(|| items.swap_remove(self.random.random_range(0..items.len())))
    }

    /// The members that have an intact copy on disk.
    pub(super) fn intact(&self, id: &str) -> Vec<usize> {
        let has_copy = |member: &Member| !member.has_left && member.disk.get(id) == Some(&true);
        (0..self.members.len()).filter(|&number| has_copy(&self.members[number])).collect()
    }

    /// Whether copies on these members satisfy a rule. It shares no code with the implementation.
    pub(super) fn satisfies(&self, id: &str, holders: &[usize]) -> bool {
        let rule = &self.rules[id];
        let eligible = holders
            .iter()
            .map(|&number| &self.members[number])
            .filter(|member| member.matches(&rule.holders));
        let domains = eligible.map(|member| match rule.spread {
            Spread::Node => member.name.as_str(),
            Spread::Site => &member.site,
            Spread::Region => member.region,
        });
        domains.collect::<BTreeSet<_>>().len() >= usize::from(rule.copies)
    }

    fn list(&mut self, author: usize, request: &Request) -> String {
        let Request { bytes, copies, spread, holders } = *request;
        let (name, holders, readers) =
            (format!("set-{}", self.rules.len()), holders.into(), author.to_string());
        let rule = Rule {
            name,
            author: hex(&fingerprint(author)),
            holders,
            readers,
            copies,
            spread,
            bytes,
            ..Rule::default()
        };
        let id = rule.id();
        self.datasets.put(
            author,
            &id,
            &Entry { rule: rule.clone(), manifest: Some(manifest()), removed_ms: None, amendment: None },
        );
        self.rules.insert(id.clone(), rule);
        id
    }

    fn select(&self, selector: &str) -> Names {
        let selected = self.members.iter().filter(|member| !member.has_left && member.matches(selector));
        selected.map(|member| member.name.clone()).collect()
    }

    fn read_catalog(&self) -> Catalog {
        let name = |owner: usize| {
            Some(&self.members[owner]).filter(|member| !member.has_left).map(|member| member.name.as_str())
        };
        let [datasets, copies, pools] =
            [&self.datasets, &self.copies, &self.pools].map(|table| table.raw(name));
        let members = (0..self.members.len())
            .filter_map(|number| Some((hex(&fingerprint(number)), name(number)?)))
            .collect();
        Catalog::read(
            Tables {
                datasets,
                copies,
                pools,
                pools_version: self.pools.version,
                members,
                ..Tables::default()
            },
            |text| Some(self.select(text)),
        )
    }

    fn transfers(&self) -> Vec<Transfer> {
        let is_stalled = |order: &Order| self.now_ms >= order.progress_ms + STALL_MS;
        self.orders
            .iter()
            .map(|order| Transfer { is_stalled: is_stalled(order), ..order.transfer.clone() })
            .collect()
    }

    /// The checks of the source and the receiver.
    fn is_permitted(&self, view: &View, transfer: &Transfer) -> bool {
        let (Some(set), Some(target)) = (view.catalog.sets.get(&transfer.set), &transfer.target) else {
            return false;
        };
        let receiver = &self.members[number(target)];
        let stored = receiver.disk.keys().map(|id| (id.clone(), self.rules[id].bytes)).collect();
        let pool = LocalPool { bytes: receiver.pool_bytes, admits: self.select("all"), stored };
        let targets = std::slice::from_ref(target);
        let may_send = transfer
            .sources
            .iter()
            .all(|source| view.check_pass_on(set, source, &transfer.author, targets).is_ok());
        // A Byzantine member has no pool, and takes whatever it can get.
        may_send
            && (receiver.pool_bytes == 0
                || view.check_receive(set, transfer, Some(&manifest()), &pool).is_ok())
    }

    fn advance_orders(&mut self) {
        if self.orders.is_empty() {
            return;
        }
        self.last_change_ms = self.now_ms;
        let view = self.current_view();
        for mut order in std::mem::take(&mut self.orders) {
            let Transfer { set, author, sources, target, .. } = &order.transfer;
            let (from, to) =
                (number(sources.first().unwrap_or(author)), number(target.as_deref().unwrap_or(author)));
            // A finished order is listed until its copy is recorded.
            if order.remaining_bytes == 0 {
                if !order.transfer.has_arrived(&view.catalog.sets[set])
                    && self.now_ms < order.progress_ms + 30_000
                {
                    self.orders.push(order);
                }
                continue;
            }
            let has_data = sources.is_empty() || self.members[from].verify(set);
            let is_stalled = self.now_ms >= order.progress_ms + STALL_MS;
            if !has_data || is_stalled || !self.is_permitted(&view, &order.transfer) {
                self.members[from].holder.handle_failed_copy(set, &to.to_string(), self.now_ms);
                continue;
            }
            if self.members[from].is_up() && self.members[to].is_up() {
                let bytes = order.remaining_bytes.min(BYTES_PER_TICK);
                (order.remaining_bytes, order.progress_ms) = (order.remaining_bytes - bytes, self.now_ms);
                self.bytes_moved += bytes;
                self.safety.bytes_without_right +=
                    if self.members[to].matches(&self.rules[set].holders) { 0 } else { bytes };
            }
            if order.remaining_bytes == 0 && self.members[to].pool_bytes > 0 {
                self.members[to].disk.insert(set.clone(), true);
                self.members[to].verified_ms.insert(set.clone(), self.now_ms);
                self.safety.overfilled_pools += u64::from(self.fill(to) > 1.0);
            }
            self.orders.push(order);
        }
    }

    fn finish_steps(&mut self, member: usize) {
        for mut running in std::mem::take(&mut self.members[member].running) {
            let outcome =
                if running.due_ms > self.now_ms { None } else { self.perform(member, &mut running) };
            let Member { holder, lag, running: pending, .. } = &mut self.members[member];
            match outcome {
                Some(outcome) => {
                    holder.handle_outcome(&running.step, &outcome, self.now_ms);
                    // A member reads its own writes.
                    *lag = if matches!(running.step.action, Action::ReadBack { .. }) { *lag } else { 0 };
                }
                None => pending.push(running),
            }
        }
    }

    /// Returns `None` if the step continues in the next tick.
    fn perform(&mut self, member: usize, running: &mut Running) -> Option<Outcome> {
        let Step { set, action } = &running.step;
        if running.is_committed {
            let was_intact = self.members[member].disk.remove(set) == Some(true);
            self.safety.last_copies_lost += u64::from(was_intact && self.intact(set).is_empty());
            return Some(Outcome::Done);
        }
        match action {
            Action::ReadBack { holder, .. } => return Some(self.read_back(member, set, number(holder))),
            _ if !self.has_quorum => return Some(Outcome::Postponed),
            Action::Record { record, version } if *version == self.copies.version_of(member, set) => {
                self.copies.put(member, set, record);
            }
            Action::Withdraw => self.copies.delete(member, set),
            Action::Delete { witnesses, pools_version }
                if self.is_unchanged(set, witnesses, *pools_version) =>
            {
                if !witnesses.iter().all(|witness| self.is_verified(number(&witness.holder), set)) {
                    return Some(Outcome::Postponed);
                }
                self.copies.delete(member, set);
                self.check_deletion(set);
                running.is_committed = true;
            }
            Action::Transfer { targets, .. } => {
                let (name, view) = (member.to_string(), Arc::clone(&self.views[0]));
                let transfer = Transfer {
                    set: set.clone(),
                    author: name.clone(),
                    sources: vec![name],
                    ..Transfer::default()
                };
                let refused: Vec<String> =
                    targets.iter().filter(|target| !self.submit(&view, &transfer, target)).cloned().collect();
                return Some(if refused.is_empty() { Outcome::Done } else { Outcome::Refused(refused) });
            }
            Action::Record { .. } | Action::Delete { .. } => return Some(Outcome::Postponed),
        }
        if self.random.random_bool(self.in_doubt) {
            return Some(Outcome::Postponed);
        }
        (!running.is_committed).then_some(Outcome::Done)
    }

    fn is_unchanged(&self, id: &str, witnesses: &[Witness], pools_version: u64) -> bool {
        pools_version == self.pools.version
            && witnesses
                .iter()
                .all(|witness| self.copies.version_of(number(&witness.holder), id) == witness.version)
    }

    /// A Byzantine member has no pool, and reports every copy as intact.
    fn is_verified(&mut self, witness: usize, id: &str) -> bool {
        let witness = &mut self.members[witness];
        witness.is_up() && (witness.pool_bytes == 0 || witness.verify(id))
    }

    /// A read-back is a sample, so it misses the damage in half of the cases.
    fn read_back(&mut self, member: usize, id: &str, from: usize) -> Outcome {
        let (other, view) = (&self.members[from], self.view_of(from));
        let may_read =
            view.catalog.sets.get(id).is_some_and(|set| other.holder.may_read_back(set, &member.to_string()));
        match other.disk.get(id) {
            _ if !other.is_up() || !may_read => Outcome::Refused(Vec::new()),
            Some(true) => Outcome::Done,
            Some(false) if self.random.random_bool(0.5) => Outcome::Done,
            Some(false) | None => Outcome::Corrupt,
        }
    }

    /// The recorded copies that are intact must satisfy the rule.
    fn check_deletion(&mut self, id: &str) {
        let recorded = (0..self.members.len())
            .filter(|&member| !self.members[member].has_left && self.copies.version_of(member, id) > 0);
        let remaining: Vec<usize> =
            recorded.filter(|&member| self.members[member].disk.get(id) == Some(&true)).collect();
        self.safety.deletions += 1;
        self.safety.deletions_below_rule += u64::from(!self.satisfies(id, &remaining));
    }
}

impl Member {
    /// Reads a whole copy, notes its damage, and returns whether it is intact.
    pub(super) fn verify(&mut self, id: &str) -> bool {
        if self.disk.get(id) == Some(&false) {
            let damage = Damage { text: String::new(), verified_ms: self.on_disk(id).verified_ms };
            self.found.insert(id.to_owned(), damage);
        }
        self.disk.get(id) == Some(&true)
    }

    fn on_disk(&self, id: &str) -> OnDisk {
        let verified_ms = self.verified_ms.get(id).copied().unwrap_or(0);
        OnDisk { manifest: Some(manifest()), verified_ms, damage: self.found.get(id).cloned() }
    }

    pub(super) fn is_up(&self) -> bool {
        self.down_since_ms.is_none() && !self.has_left
    }

    pub(super) fn matches(&self, selector: &str) -> bool {
        ["all", self.region, &self.name].contains(&selector)
    }
}

pub(super) fn number(name: &str) -> usize {
    name.parse().expect("members are named by their number")
}

/// All data sets have this digest. The simulation tracks separately whether a copy is intact.
pub(super) fn manifest() -> String {
    hex(&[1; 32])
}

const TICK_MS: u64 = 1000;
const LAG_MAX: usize = 3;
const STALL_MS: u64 = 60_000;
/// Far more than a real link carries, so that a run needs few ticks.
const BYTES_PER_TICK: u64 = TB / 100;
