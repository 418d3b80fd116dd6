//! Replica tests on a scripted network: leases, vote suppression, and workarounds for bugs in the `raft` crate.

mod elections;
mod lease;
mod replication;
mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pliantdb_storage::internal::store::{Durability, MemoryStore};

use super::*;
use crate::ids::NodeId;
use crate::membership::Members;
use crate::wire::raft::{Rejected, WireEntry};

const GROUP: GroupId = GroupId::new(1);
const INITIAL_ENTRY: EntryId = EntryId { index: 1, term: 1 };

fn replica(node: u32) -> ReplicaId {
    ReplicaId::new(NodeId::new(node), 1)
}

fn set(nodes: &[u32]) -> BTreeSet<ReplicaId> {
    nodes.iter().copied().map(replica).collect()
}

struct Host {
    group: Group<MemoryStore>,
    store: Arc<MemoryStore>,
    batch: u64,
    /// Whether committed entries are applied immediately.
    applies: bool,
}

fn open(
    store: &Arc<MemoryStore>,
    record: LogRecord,
    config: GroupConfig,
    applied: u64,
    now: Now,
) -> Group<MemoryStore> {
    let log = GroupLog::open(Arc::clone(store), GROUP, record, config.members.clone(), applied).unwrap();
    let options = GroupOptions {
        id: GROUP,
        log,
        config,
        applied,
        seed: 7,
        now,
        campaigns_immediately: false,
        committed_queue_bytes: 4 << 20,
    };
    Group::open(options, &Timing::default()).unwrap()
}

/// Replicas and the messages in flight between them.
struct Net {
    hosts: BTreeMap<u32, Host>,
    timing: Timing,
    now: Instant,
    /// The nodes whose clocks are not trusted.
    distrusted: BTreeSet<u32>,
    sent: VecDeque<RaftMessage>,
}

impl Net {
    /// Creates voters that are past vote suppression and have no leader.
    fn new(nodes: &[u32]) -> Self {
        let mut net = Self {
            hosts: BTreeMap::new(),
            timing: Timing::default(),
            now: Instant::from_nanos(100_000_000_000),
            sent: VecDeque::new(),
            distrusted: BTreeSet::new(),
        };
        let config = GroupConfig {
            incarnation: Incarnation::FIRST,
            members: Members::new(set(nodes), BTreeSet::new()),
            epoch: Epoch::default(),
            changed_at: INITIAL_ENTRY.index,
        };
        for node in nodes {
            let store = Arc::new(MemoryStore::default());
            let record = LogRecord {
                replica: replica(*node),
                incarnation: Incarnation::FIRST,
                term: INITIAL_ENTRY.term,
                vote: 0,
                commit: INITIAL_ENTRY.index,
                truncated: INITIAL_ENTRY,
                created: Epoch::default(),
                forced: None,
                fork: None,
            };
            let log = GroupLog::create(Arc::clone(&store), GROUP, record.clone(), config.members.clone());
            let mut batch = Batch::default();
            log.put_record(&mut batch).unwrap();
            store.write(&batch, Durability::Synced).unwrap();
            let group = open(&store, record, config.clone(), INITIAL_ENTRY.index, net.now());
            let host = Host {
                group,
                store,
                batch: 0,
                applies: true,
            };
            net.hosts.insert(*node, host);
        }
        net.advance(net.timing.vote_suppression());
        net
    }

    fn led_by(leader: u32, nodes: &[u32]) -> Self {
        let mut net = Self::new(nodes);
        net.elect(leader);
        net
    }

    fn now(&self) -> Now {
        Now {
            monotonic: self.now,
            wall_ms: 0,
        }
    }

    fn advance(&mut self, duration: Duration) {
        self.now = self.now.after(duration);
    }

    fn host(&mut self, node: u32) -> &mut Host {
        self.hosts.get_mut(&node).unwrap()
    }

    fn group(&mut self, node: u32) -> &mut Group<MemoryStore> {
        &mut self.host(node).group
    }

    fn elect(&mut self, node: u32) {
        self.group(node).campaign();
        self.settle();
        assert_eq!(self.group(node).role(), Role::Leader);
    }

    /// Persists a replica's pending writes and queues its messages.
    fn collect(&mut self, node: u32) {
        let now = self.now();
        let host = self.hosts.get_mut(&node).unwrap();
        loop {
            host.batch += 1;
            let mut io = PendingIo::default();
            let committed = host.group.collect(now, host.batch, &mut io, u64::MAX).unwrap();
            host.store.write(&io.batch, Durability::Synced).unwrap();
            let mut messages = io.messages;
            messages.extend(host.group.persisted(host.batch));
            if let Some(last) = committed.last().filter(|_| host.applies) {
                host.group.set_applied(last.at.index);
            }
            for message in &messages {
                assert_matches_log(&host.group, message);
            }
            let is_done = messages.is_empty() && committed.is_empty() && io.batch.is_empty();
            self.sent.extend(messages);
            if is_done {
                return;
            }
        }
    }

    fn collect_all(&mut self) {
        for node in self.hosts.keys().copied().collect::<Vec<_>>() {
            self.collect(node);
        }
    }

    fn receive(&mut self, message: RaftMessage) {
        let (now, timing) = (self.now(), self.timing.clone());
        let is_trusted = !self.distrusted.contains(&message.from.node().get());
        self.group(message.to.node().get())
            .receive(now, &timing, message, is_trusted);
    }

    /// Delivers messages that match `arrives` until none remain, and drops the others.
    fn settle_where(&mut self, arrives: impl Fn(&RaftMessage) -> bool) {
        self.collect_all();
        while let Some(message) = self.sent.pop_front() {
            if arrives(&message) {
                let to = message.to.node().get();
                self.receive(message);
                self.collect(to);
            }
        }
    }

    fn settle(&mut self) {
        self.settle_where(|_| true);
    }

    fn propose(&mut self, node: u32, number: u8) -> EntryId {
        self.group(node).propose(&Payload::Command(vec![number])).unwrap()
    }

    fn has_lease(&mut self, node: u32) -> bool {
        let (now, timing) = (self.now, self.timing.clone());
        self.group(node).has_lease(now, &timing)
    }

    fn tick(&mut self, node: u32, ticks: u32) {
        let timing = self.timing.clone();
        for _ in 0..ticks {
            self.group(node).tick(&timing);
        }
    }

    fn restart(&mut self, node: u32) {
        let now = self.now();
        let host = self.hosts.get_mut(&node).unwrap();
        host.store.crash();
        let record = crate::log::read_records(host.store.as_ref())
            .unwrap()
            .remove(&GROUP)
            .unwrap();
        let (config, applied) = (host.group.config().clone(), host.group.applied());
        host.group = open(&host.store, record, config, applied, now);
    }

    /// Asserts that all replicas have the same log.
    fn assert_same_logs(&mut self) {
        let logs: BTreeSet<Vec<(u64, u64)>> = self
            .hosts
            .values()
            .map(|host| {
                let log = host.group.log();
                let entries = log.read(2, log.last().index + 1, u64::MAX).unwrap();
                entries.iter().map(|entry| (entry.index, entry.term)).collect()
            })
            .collect();
        assert_eq!(logs.len(), 1, "{logs:?}");
    }
}

/// Asserts that a replica sends entries at their real indexes, and acknowledges only entries that it has.
fn assert_matches_log(group: &Group<MemoryStore>, message: &RaftMessage) {
    match &message.body {
        Body::Append {
            previous, entries, ..
        } => {
            let first = previous.index + 1;
            let end = first + entries.len() as u64;
            let local = group.log().read(first, end, u64::MAX).unwrap_or_default();
            let local: Vec<WireEntry> = local.into_iter().map(WireEntry::from_raft).collect();
            assert_eq!(
                *entries, local,
                "the entries after {previous:?} differ from the log"
            );
        }
        Body::AppendResponse {
            index,
            rejected: None,
            ..
        } => assert!(
            *index <= group.last().index,
            "the replica acknowledges entries that it does not have: {message:?}"
        ),
        _ => {}
    }
}

fn appended(from: u32, to: u32, term: u64, index: u64, rejected: Option<Rejected>) -> RaftMessage {
    RaftMessage {
        group: GROUP,
        incarnation: Incarnation::FIRST,
        from: replica(from),
        to: replica(to),
        term,
        stamp: None,
        body: Body::AppendResponse {
            index,
            commit: 0,
            rejected,
        },
    }
}

fn rejected(hint: u64, hint_term: u64) -> Option<Rejected> {
    Some(Rejected {
        hint,
        hint_term,
        request_snapshot: 0,
    })
}

#[test]
fn fence_is_proposed_once() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    let last = net.group(1).last().index;
    let epoch = Epoch::default().next();
    for epoch in [epoch, epoch.next()] {
        net.group(1).set_desired(DesiredMembership {
            epoch,
            voters: set(&[1, 2, 3]),
            learners: BTreeSet::new(),
            leader: replica(1),
        });
        // No follower responds.
        for _ in 0..20 {
            net.group(1).reconcile_membership(StoppingNodes::none());
            net.collect(1);
        }
    }
    net.sent.clear();
    assert_eq!(net.group(1).last().index, last + 2);
    net.tick(1, 3);
    net.settle();
    net.tick(1, 3);
    net.settle();
    assert_eq!(net.group(1).config().epoch, epoch.next());
    assert_eq!(net.group(2).config().epoch, epoch.next());
}

#[test]
fn sole_voter_always_has_a_lease() {
    let mut net = Net::led_by(1, &[1]);
    assert!(net.has_lease(1));
    net.advance(Duration::from_secs(1000));
    assert!(net.has_lease(1));
}

/// raft 0.7.0 lacks https://github.com/tikv/raft-rs/pull/557: a stale rejection in the probe state moves the next index
/// to or below the match index.
#[test]
fn stale_rejection_is_harmless() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    for number in 0..5 {
        net.propose(1, number);
        net.settle();
    }
    let term = net.group(1).term();
    let last = net.group(1).last().index;
    // An in-flight append is rejected, so the leader probes from the match index.
    net.propose(1, 5);
    net.collect(1);
    net.sent.clear();
    net.receive(appended(2, 1, term, last + 1, rejected(last, term)));
    // Then a stale rejection arrives.
    net.receive(appended(2, 1, term, last, rejected(1, 1)));
    let raft = &net.group(1).raft.raft;
    let progress = raft.prs().get(replica(2).to_raft()).unwrap();
    assert!(
        progress.next_idx <= progress.matched,
        "the raft bug must be triggered for this test to be meaningful"
    );
    net.settle();
    net.tick(1, 3);
    net.settle();
    let raft = &net.group(1).raft.raft;
    let progress = raft.prs().get(replica(2).to_raft()).unwrap();
    assert!(progress.next_idx > progress.matched && progress.matched == last + 1);
    net.assert_same_logs();
    assert!(net.hosts.values().all(|host| host.group.halt().is_none()));
}

#[test]
fn heartbeat_responses_do_not_pile_up_during_an_installation() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    net.group(2).accept_snapshot(INITIAL_ENTRY);
    for _ in 0..50 {
        net.group(1).raft.ping();
        net.settle();
    }
    net.group(2).installing = None;
    net.collect(2);
    assert_eq!(net.sent.len(), 0);

    net.group(1).raft.ping();
    net.collect(1);
    let heartbeat = net.sent.iter().find(|message| message.to == replica(2));
    net.receive(heartbeat.cloned().unwrap());
    net.sent.clear();
    net.collect(2);
    assert_eq!(net.sent.len(), 1);
}

/// Like `stale_rejection_is_harmless`, but the leader has already compacted the entries that it would send.
#[test]
fn stale_rejection_after_compaction_triggers_a_harmless_snapshot() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    for number in 0..5 {
        net.propose(1, number);
        net.settle();
    }
    let term = net.group(1).term();
    let last = net.group(1).last();
    let mut batch = Batch::default();
    net.group(1)
        .log_mut()
        .truncate(&mut batch, last.index - 1)
        .unwrap();
    net.propose(1, 5);
    net.collect(1);
    net.sent.clear();
    net.receive(appended(2, 1, term, last.index + 1, rejected(last.index, term)));
    net.receive(appended(2, 1, term, last.index, rejected(1, 1)));
    net.settle();
    assert!(net.group(1).log().take_snapshot_request());
    let members = net.group(1).config().members.clone();
    net.group(1).offer_snapshot(9, last, &members);
    net.tick(1, 3);
    net.settle();
    net.tick(1, 3);
    net.settle();
    assert!(
        net.group(2).begin_install().is_none(),
        "the follower already has everything in the snapshot"
    );
    assert_eq!(net.group(2).last().index, last.index + 1);
    assert!(net.hosts.values().all(|host| host.group.halt().is_none()));
}

/// raft 0.7.0 lacks https://github.com/tikv/raft-rs/pull/543: it panics if the applied index exceeds the committed and
/// persisted index, so it must never be given one that does.
#[test]
fn applied_entries_count_as_committed_after_restart() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    for number in 0..5 {
        net.propose(1, number);
        net.settle();
    }
    let host = net.host(2);
    let (applied, config) = (host.group.applied(), host.group.config().clone());
    let mut record = host.group.record().clone();
    // The commit index is written in an unsynced batch, which a crash can lose.
    record.commit = INITIAL_ENTRY.index;
    let now = net.now();
    let host = net.host(2);
    host.group = open(&host.store, record, config, applied, now);
    assert_eq!((host.group.committed(), host.group.applied()), (applied, applied));
    net.propose(1, 9);
    net.tick(1, 3);
    net.settle();
    net.tick(1, 3);
    net.settle();
    assert_eq!(net.group(2).applied(), applied + 1);
    net.assert_same_logs();
}

/// For the same reason, entries are dispatched only after they are persisted locally.
#[test]
fn committed_entry_is_not_applied_before_local_persistence() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    let before = net.group(1).applied();
    net.propose(1, 1);
    // The leader's disk is slow, and the followers have the entry.
    let (now, mut io) = (net.now(), PendingIo::default());
    let committed = net.group(1).collect(now, 1000, &mut io, u64::MAX).unwrap();
    assert!(committed.is_empty());
    net.sent.extend(std::mem::take(&mut io.messages));
    while let Some(message) = net.sent.pop_front() {
        let to = message.to.node().get();
        net.receive(message);
        if to != 1 {
            net.collect(to);
        }
    }
    assert_eq!(net.group(1).committed(), before + 1);
    let mut later = PendingIo::default();
    let committed = net.group(1).collect(now, 1001, &mut later, u64::MAX).unwrap();
    assert!(committed.is_empty(), "the entry is not persisted locally");
    let host = net.host(1);
    host.store.write(&io.batch, Durability::Synced).unwrap();
    host.store.write(&later.batch, Durability::Synced).unwrap();
    host.batch = 1001;
    let messages = host.group.persisted(1001);
    net.sent.extend(messages);
    net.settle();
    assert_eq!(net.group(1).applied(), before + 1);
}

/// Entries that overwrite those of an earlier leader are not durable when only the first batch is persisted.
#[test]
fn overwriting_entries_stay_cached_until_persisted() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    net.settle();
    let (now, timing) = (net.now(), net.timing.clone());
    let (before, term) = (net.group(2).last(), net.group(2).term());
    net.group(2).log_mut().set_unapplied_limit(2_000);
    let append = |from: u32, term: u64, count: usize| {
        let entry = WireEntry {
            term,
            is_membership: false,
            payload: vec![7; 1_000].into(),
        };
        RaftMessage {
            group: GROUP,
            incarnation: Incarnation::FIRST,
            from: replica(from),
            to: replica(2),
            term,
            stamp: None,
            body: Body::Append {
                previous: before,
                entries: vec![entry; count],
                commit: before.index,
            },
        }
    };
    let (mut first, mut second) = (PendingIo::default(), PendingIo::default());
    net.group(2).receive(now, &timing, append(1, term, 20), true);
    net.group(2).collect(now, 1000, &mut first, u64::MAX).unwrap();
    net.group(2).receive(now, &timing, append(3, term + 1, 30), true);
    net.group(2).collect(now, 1001, &mut second, u64::MAX).unwrap();
    let host = net.host(2);
    host.store.write(&first.batch, Durability::Synced).unwrap();
    host.group.persisted(1000);
    let read = |group: &Group<MemoryStore>| {
        let log = group.log();
        let entries = log
            .read(before.index + 1, log.last().index + 1, u64::MAX)
            .unwrap();
        let terms: Vec<u64> = entries.iter().map(|entry| entry.term).collect();
        (terms, log.cached_bytes())
    };
    let (terms, _) = read(&host.group);
    assert_eq!(terms, vec![term + 1; 30]);
    host.store.write(&second.batch, Durability::Synced).unwrap();
    host.group.persisted(1001);
    let (terms, cached) = read(&host.group);
    assert_eq!(terms, vec![term + 1; 30]);
    assert!(cached <= 2_000, "{cached}");
}

/// A replica can be reopened while the applier is behind, as in a forced failover. It learns of the applied entries
/// later.
#[test]
fn reopened_replica_accepts_late_apply_results() {
    let mut net = Net::led_by(1, &[1]);
    let applied = net.group(1).applied();
    net.host(1).applies = false;
    for number in 0..4 {
        net.propose(1, number);
        net.settle();
    }
    let host = net.host(1);
    let (record, config, dispatched) = (
        host.group.record().clone(),
        host.group.config().clone(),
        host.group.last().index,
    );
    let now = net.now();
    let host = net.host(1);
    host.group = open(&host.store, record, config, dispatched, now);
    host.group.rewind_applied(applied);
    for index in applied + 1..=dispatched {
        host.group.set_applied(index);
        assert_eq!(host.group.applied(), index);
    }
}

/// With `batch_append`, raft 0.7.0 adds entries to an empty message that is queued after others.
#[test]
fn appends_carry_entries_at_their_real_indexes() {
    let mut net = Net::led_by(1, &[1, 2, 3]);
    let term = net.group(1).term();
    let known = net.group(1).last().index;
    for number in 0..3 {
        net.propose(1, number);
    }
    net.collect(1);
    // Both followers get the entries, but only one response arrives.
    for message in std::mem::take(&mut net.sent) {
        net.receive(message);
    }
    for node in [2, 3] {
        net.collect(node);
    }
    let responses = std::mem::take(&mut net.sent);
    let (from_second, from_third): (Vec<_>, Vec<_>) = responses
        .into_iter()
        .partition(|message| message.from == replica(2));
    // The leader commits, and broadcasts the commit index in empty appends.
    for message in from_third {
        net.receive(message);
    }
    assert_eq!(net.group(1).committed(), known + 3);
    // Before those are sent, a reordered rejection arrives, and the leader restarts from the match index.
    net.receive(appended(2, 1, term, known + 3, rejected(known, term)));
    net.collect(1);
    net.settle();
    for message in from_second {
        net.receive(message);
    }
    net.settle();
    net.propose(1, 9);
    net.settle();
    net.tick(1, 3);
    net.settle();
    assert_eq!(net.group(2).last().index, known + 4);
    net.assert_same_logs();
}
