//! Decides which reservation is granted, and which slow client is disconnected.
//!
//! The limits are dynamic thresholds, as in the shared buffer of a network switch. An account may hold half of the memory
//! that all others leave, and a database or a caller three quarters. Some memory therefore stays free however many are busy.
//! Whichever of the three holds nothing else may exceed its share, so that a request of the maximum size can run.
//!
//! A reservation that waits to grow is *parked*. Parked memory counts as nothing else, because reservations that wait for each
//! other would otherwise deadlock. An account whose memory is all parked, or that has none, is *starved*.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::SMALL;
use super::live::LivePool;

/// How long an account must have starved, and a transfer must have lasted, before a client is disconnected.
pub(super) const EVICTION_DELAY: Duration = Duration::from_secs(2);
/// Gives disconnected clients time to release their memory.
const EVICTION_INTERVAL: Duration = Duration::from_millis(500);
/// Large bodies leave this fraction of the capacity to small ones.
const SMALL_DIVISOR: usize = 8;
/// Small bodies take at most this fraction of the capacity, because their clients are never disconnected.
const MAX_SMALL_DIVISOR: usize = 4;
/// The limit for responses beyond the shares, as a fraction of the capacity.
const OVERDRAFT_DIVISOR: usize = 8;

/// The hashes of what a reservation counts against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Scopes {
    pub(super) database: u64,
    pub(super) caller: u64,
    pub(super) account: u64,
}

impl Scopes {
    fn all(self) -> [u64; 3] {
        [self.account, self.database, self.caller]
    }
}

/// An amount of memory, and the size class of the body that needs it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) bytes: usize,
    pub(super) is_large: bool,
}

impl Size {
    pub(super) fn of(length: usize, copies: usize) -> Self {
        Self {
            bytes: length.saturating_mul(copies),
            is_large: length > SMALL,
        }
    }
}

/// A reservation's request for a new size.
#[derive(Debug, Clone, Copy)]
pub(super) struct Demand {
    /// Older reservations have lower ids.
    pub(super) id: u64,
    pub(super) scopes: Scopes,
    pub(super) size: Size,
}

pub(super) struct Waiter {
    pub(super) demand: Demand,
    /// When the reservation first had to wait.
    pub(super) since: Instant,
    /// What its connection buffers meanwhile, outside the budget.
    pub(super) backlog: usize,
    /// Dropping it refuses the demand.
    pub(super) granted: oneshot::Sender<()>,
}

/// A reservation whose release depends on a client's speed.
pub(super) struct Transfer {
    pub(super) reservation: u64,
    pub(super) since: Instant,
    pub(super) disconnect: CancellationToken,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Stats {
    pub(crate) capacity: usize,
    pub(crate) reserved: usize,
    pub(crate) waiting: usize,
    pub(crate) refusals: u64,
    pub(crate) evictions: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Usage {
    held: usize,
    /// This and `overdraft` are parts of `held`.
    parked: usize,
    overdraft: usize,
    backlog: usize,
}

impl Usage {
    fn of(held: usize) -> Self {
        Self {
            held,
            ..Self::default()
        }
    }

    fn active(self) -> usize {
        self.held - self.parked
    }

    fn plus(self, other: Self) -> Self {
        self.combine(other, |one, other| one + other)
    }

    fn minus(self, other: Self) -> Self {
        self.combine(other, |one, other| one - other)
    }

    fn combine(self, other: Self, operation: fn(usize, usize) -> usize) -> Self {
        Self {
            held: operation(self.held, other.held),
            parked: operation(self.parked, other.parked),
            overdraft: operation(self.overdraft, other.overdraft),
            backlog: operation(self.backlog, other.backlog),
        }
    }
}

/// Whether the shares and the capacity allow a demand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fit {
    No,
    Yes,
    /// Only by exceeding the capacity by what is parked.
    Overshoot,
}

/// The reservations of one size class.
#[derive(Default)]
struct Class {
    reservations: HashMap<u64, (Scopes, Usage)>,
    scopes: HashMap<u64, Usage>,
    total: Usage,
    /// Each account's waiters, by id.
    queues: HashMap<u64, BTreeMap<u64, Waiter>>,
    /// The lowest [`Class::load`] of a starved waiter. Accounts with at least that load yield to it.
    starved_at: Option<usize>,
    /// The one reservation that may exceed the capacity by what is parked.
    overshooting: Option<u64>,
}

impl Class {
    fn usage(&self, scope: u64) -> Usage {
        self.scopes.get(&scope).copied().unwrap_or_default()
    }

    /// What an account's database or caller holds, whichever is more. A lower load has priority.
    fn load(&self, scopes: Scopes) -> usize {
        self.usage(scopes.database)
            .held
            .max(self.usage(scopes.caller).held)
    }

    fn own(&self, id: u64) -> Usage {
        self.reservations
            .get(&id)
            .map(|(_, usage)| *usage)
            .unwrap_or_default()
    }

    fn set(&mut self, id: u64, scopes: Scopes, new: Usage) {
        let old = if new == Usage::default() {
            self.overshooting.take_if(|other| *other == id);
            self.reservations.remove(&id)
        } else {
            self.reservations.insert(id, (scopes, new))
        };
        let old = old.map(|(_, usage)| usage).unwrap_or_default();
        if old == new {
            return;
        }
        self.total = self.total.minus(old).plus(new);
        for scope in scopes.all() {
            let usage = self.scopes.entry(scope).or_default();
            *usage = usage.minus(old).plus(new);
            if *usage == Usage::default() {
                self.scopes.remove(&scope);
            }
        }
    }

    fn is_starved(&self, demand: Demand) -> bool {
        self.usage(demand.scopes.account)
            .minus(self.own(demand.id))
            .active()
            == 0
    }

    /// The first waiter of each account.
    fn heads(&self) -> impl Iterator<Item = &Waiter> {
        self.queues.values().filter_map(|queue| queue.values().next())
    }

    fn dequeue(&mut self, id: u64, scopes: Scopes) -> Option<Waiter> {
        let queue = self.queues.get_mut(&scopes.account)?;
        let waiter = queue.remove(&id);
        if queue.is_empty() {
            self.queues.remove(&scopes.account);
        }
        waiter
    }
}

pub(super) struct Ledger {
    capacity: usize,
    small: Class,
    large: Class,
    live: LivePool,
    transfers: HashMap<u64, Transfer>,
    last_id: u64,
    last_eviction: Option<Instant>,
    refusals: u64,
    evictions: u64,
}

impl Ledger {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            small: Class::default(),
            large: Class::default(),
            live: LivePool::new(capacity),
            transfers: HashMap::new(),
            last_id: 0,
            last_eviction: None,
            refusals: 0,
            evictions: 0,
        }
    }

    pub(super) fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn class(&self, is_large: bool) -> &Class {
        if is_large { &self.large } else { &self.small }
    }

    fn class_mut(&mut self, is_large: bool) -> &mut Class {
        if is_large {
            &mut self.large
        } else {
            &mut self.small
        }
    }

    /// What the other size class and the live results leave.
    fn limit(&self, is_large: bool) -> usize {
        let (capacity, for_small) = (self.capacity, self.capacity / SMALL_DIVISOR);
        capacity.saturating_sub(if is_large {
            self.small.total.held.max(for_small) + self.live.displaced()
        } else {
            let for_large = capacity - capacity / MAX_SMALL_DIVISOR;
            self.large.total.held.clamp(for_large, capacity - for_small)
        })
    }

    /// `class` is that of the demand's size, or a copy of it.
    fn fit(&self, class: &Class, Demand { id, scopes, size }: Demand) -> Fit {
        // A body that the settings allow must not wait forever.
        let bytes = size.bytes.min(self.capacity / 2);
        let limit = self.limit(size.is_large);
        let own = class.own(id);
        let others = class.total.minus(own);
        let is_within_share = |(scope, quarters): (u64, usize)| {
            let usage = class.usage(scope).minus(own);
            let available = limit.saturating_sub(others.held - usage.held);
            usage.active() == 0 || usage.held + bytes <= available / 4 * quarters
        };
        if !scopes.all().into_iter().zip([2, 3, 3]).all(is_within_share) {
            return Fit::No;
        }
        if others.held + bytes <= limit {
            return Fit::Yes;
        }
        let may_overshoot = own.held > 0
            && others.active() + bytes <= limit
            && class.overshooting.is_none_or(|other| other == id);
        if may_overshoot { Fit::Overshoot } else { Fit::No }
    }

    /// Grants a demand if the shares and the capacity allow it, whatever else waits.
    pub(super) fn grant_if_fits(&mut self, demand: Demand) -> bool {
        let fit = self.fit(self.class(demand.size.is_large), demand);
        let class = self.class_mut(demand.size.is_large);
        match fit {
            Fit::No => return false,
            Fit::Yes => {}
            Fit::Overshoot => class.overshooting = Some(demand.id),
        }
        class.set(demand.id, demand.scopes, Usage::of(demand.size.bytes));
        true
    }

    /// Grants a demand unless it would overtake a waiter that has priority.
    pub(super) fn grant_in_turn(&mut self, demand: Demand) -> bool {
        let class = self.class(demand.size.is_large);
        if !class.queues.is_empty() {
            let queue = class.queues.get(&demand.scopes.account);
            let is_behind = queue.is_some_and(|queue| queue.range(..demand.id).next().is_some());
            let load = class.load(demand.scopes);
            let yields = class.starved_at.is_some_and(|least| load >= least) && !class.is_starved(demand);
            if is_behind || yields {
                return false;
            }
        }
        self.grant_if_fits(demand)
    }

    /// Grants a demand beyond the shares, unless too much has been granted that way.
    pub(super) fn grant_overdraft(&mut self, Demand { id, scopes, size }: Demand) -> bool {
        let limit = self.capacity / OVERDRAFT_DIVISOR;
        let class = self.class_mut(size.is_large);
        let mut overdrafts = scopes.all().into_iter().map(|scope| class.usage(scope).overdraft);
        if overdrafts.any(|overdraft| overdraft > 0 && overdraft + size.bytes > limit) {
            return false;
        }
        let usage = Usage {
            overdraft: size.bytes,
            ..Usage::of(size.bytes)
        };
        class.set(id, scopes, usage);
        true
    }

    /// Sets a reservation's size unconditionally, and ends its wait.
    pub(super) fn record(&mut self, Demand { id, scopes, size }: Demand) {
        let class = self.class_mut(size.is_large);
        let may_free = class.dequeue(id, scopes).is_some() || size.bytes < class.own(id).held;
        class.set(id, scopes, Usage::of(size.bytes));
        if may_free {
            self.grant_waiters(size.is_large);
        }
    }

    /// Queues a waiter, unless the waiting connections of its database or caller buffer too much already.
    pub(super) fn enqueue(&mut self, waiter: Waiter) -> bool {
        let (Demand { id, scopes, size }, backlog) = (waiter.demand, waiter.backlog);
        let limit = self.capacity / 2;
        let class = self.class_mut(size.is_large);
        let mut backlogs = scopes.all().into_iter().map(|scope| class.usage(scope).backlog);
        if backlogs.any(|other| other + backlog > limit) {
            return false;
        }
        let held = class.own(id).held;
        let usage = Usage {
            parked: held,
            backlog,
            ..Usage::of(held)
        };
        class.set(id, scopes, usage);
        class.queues.entry(scopes.account).or_default().insert(id, waiter);
        self.grant_waiters(size.is_large);
        true
    }

    /// Serves the starved accounts in order of arrival, and then those with the lowest load.
    fn grant_waiters(&mut self, is_large: bool) {
        loop {
            let class = self.class_mut(is_large);
            class.starved_at = None;
            let rank = |waiter: &Waiter| {
                let load = class.load(waiter.demand.scopes);
                ((!class.is_starved(waiter.demand)).then_some(load), waiter.demand)
            };
            let mut heads: Vec<_> = class.heads().map(rank).collect();
            heads.sort_unstable_by_key(|(load, demand)| (*load, demand.id));
            let mut has_granted = false;
            for (_, demand) in heads {
                let is_granted = self.grant_in_turn(demand);
                let class = self.class_mut(is_large);
                if is_granted && let Some(waiter) = class.dequeue(demand.id, demand.scopes) {
                    // A cancelled waiter corrects its size itself.
                    let _ = waiter.granted.send(());
                    has_granted = true;
                    if is_large {
                        self.restart_transfers(demand.id);
                    }
                } else if class.is_starved(demand) {
                    let load = class.load(demand.scopes);
                    class.starved_at = Some(class.starved_at.unwrap_or(load).min(load));
                }
            }
            if !has_granted {
                return;
            }
        }
    }

    /// Counts a live result if its pool has the memory.
    pub(super) fn add_live(&mut self, database: u64, bytes: usize) -> bool {
        self.live.add(database, bytes)
    }

    pub(super) fn remove_live(&mut self, database: u64, bytes: usize) {
        self.live.remove(database, bytes);
        self.grant_waiters(true);
    }

    /// The time that an upload has waited for memory must not make its client slow.
    fn restart_transfers(&mut self, reservation: u64) {
        for transfer in self.transfers.values_mut() {
            if transfer.reservation == reservation {
                transfer.since = Instant::now();
            }
        }
    }

    pub(super) fn add_transfer(&mut self, transfer: Transfer) -> u64 {
        let id = self.new_id();
        self.transfers.insert(id, transfer);
        id
    }

    pub(super) fn remove_transfer(&mut self, id: u64) {
        self.transfers.remove(&id);
    }

    /// Called regularly while any reservation waits. Ends slow transfers for the starved account with the lowest load.
    pub(super) fn relieve(&mut self, now: Instant) {
        if self.last_eviction.is_some_and(|at| now < at + EVICTION_INTERVAL) {
            return;
        }
        self.last_eviction = Some(now);
        // A release serves only its own class, although it also changes the other's limit.
        self.grant_waiters(false);
        self.grant_waiters(true);
        let class = &self.large;
        let starved = class
            .heads()
            .filter(|waiter| now >= waiter.since + EVICTION_DELAY && class.is_starved(waiter.demand))
            .map(|waiter| waiter.demand)
            .min_by_key(|demand| (class.load(demand.scopes), demand.id));
        let victims = starved
            .map(|demand| self.victims(demand, now))
            .unwrap_or_default();
        for (id, scopes) in victims {
            if self.large.own(id).parked > 0 {
                // It waits for the node and not for its client, so only this request fails.
                self.large.dequeue(id, scopes);
                continue;
            }
            for transfer in self.transfers.values() {
                if transfer.reservation == id && !transfer.disconnect.is_cancelled() {
                    transfer.disconnect.cancel();
                    self.evictions += 1;
                }
            }
        }
    }

    /// The slow reservations to end for a demand, the largest and then the newest first. A victim's database, caller or account
    /// keeps more than the demand's holds, so that two of them never disconnect each other in turn.
    fn victims(&self, demand: Demand, now: Instant) -> Vec<(u64, Scopes)> {
        let class = &self.large;
        let slow = self
            .transfers
            .values()
            .filter(|transfer| now >= transfer.since + EVICTION_DELAY);
        let mut candidates: Vec<_> = slow
            .filter_map(|transfer| {
                Some((
                    transfer.reservation,
                    class.reservations.get(&transfer.reservation)?,
                ))
            })
            .collect();
        candidates
            .sort_unstable_by_key(|(id, (scopes, usage))| Reverse((class.load(*scopes), usage.held, *id)));
        candidates.dedup_by_key(|(id, _)| *id);
        // The class without the victims.
        let mut rest = Class {
            reservations: class.reservations.clone(),
            scopes: class.scopes.clone(),
            total: class.total,
            overshooting: class.overshooting,
            ..Class::default()
        };
        let growth = demand.size.bytes.saturating_sub(class.own(demand.id).held);
        let mut victims = Vec::new();
        for (id, &(scopes, usage)) in candidates {
            if class.total.held - rest.total.held >= growth || self.fit(&rest, demand) != Fit::No {
                break;
            }
            let keeps_more =
                |(theirs, ours): (u64, u64)| rest.usage(theirs).held > usage.held + class.usage(ours).held;
            let is_larger = class.load(scopes) >= class.load(demand.scopes);
            if is_larger && scopes.all().into_iter().zip(demand.scopes.all()).any(keeps_more) {
                rest.set(id, scopes, Usage::default());
                victims.push((id, scopes));
            }
        }
        victims
    }

    pub(super) fn count_refusal(&mut self) {
        self.refusals += 1;
    }

    pub(super) fn stats(&self) -> Stats {
        let queues = self.small.queues.values().chain(self.large.queues.values());
        Stats {
            capacity: self.capacity,
            reserved: self.small.total.held + self.large.total.held + self.live.held(),
            waiting: queues.map(BTreeMap::len).sum(),
            refusals: self.refusals,
            evictions: self.evictions,
        }
    }
}
