//! Known cluster nodes, the order in which to try them, and the leader cache.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use pliantdb_core::DatabaseName;
use pliantdb_core::protocol::{NodeAddress, Nodes as Topology, ShardLeader, ShardLeaders};
use web_time::Instant;

use crate::address::{Address, InvalidAddress, Transport};
use crate::routing::Access;

/// How long a cached leader stays valid.
const LEADER_TTL: Duration = Duration::from_secs(30);

/// Delay before the next lookup when the leader is unknown or unreachable.
const LEADER_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The known nodes, never empty. Seed nodes come first and are never removed.
#[derive(Debug)]
pub(crate) struct Nodes {
    known: Vec<Node>,
    /// Counts failures, to order them.
    failures: u64,
    is_cluster: bool,
    leaders: HashMap<DatabaseName, CachedLeader>,
    /// Chooses among a shard's readers. It is random, so that clients spread over them.
    choice: usize,
}

#[derive(Debug)]
struct Node {
    address: Address,
    /// The node's name in the cluster, if known.
    name: Option<String>,
    is_seed: bool,
    /// The sequence number of its last failure, unless it has been reached since.
    failed: Option<u64>,
}

#[derive(Debug)]
struct CachedLeader {
    /// The leader of the first or only shard.
    leader: Option<String>,
    /// Set if the database has several shards, or read replicas.
    shards: Option<ShardLeaders>,
    /// Whether the client has written to the database.
    has_writes: bool,
    expires_at: Instant,
}

impl Nodes {
    /// Parses a comma-separated list of addresses.
    pub(crate) fn parse(text: &str) -> Result<Self, InvalidAddress> {
        let mut known: Vec<Node> = Vec::new();
        for address in text.split(',') {
            let address: Address = address.trim().parse()?;
            if known.iter().all(|node| node.address != address) {
                known.push(Node {
                    address,
                    name: None,
                    is_seed: true,
                    failed: None,
                });
            }
        }
        Ok(Self {
            known,
            failures: 0,
            is_cluster: false,
            leaders: HashMap::new(),
            choice: getrandom::u32().unwrap_or_default() as usize,
        })
    }

    pub(crate) fn count(&self) -> usize {
        self.known.len()
    }

    /// All nodes in connection order: healthy nodes first, then failed nodes, oldest failure first.
    pub(crate) fn candidates(&self) -> Vec<Address> {
        let mut nodes: Vec<_> = self.known.iter().collect();
        nodes.sort_by_key(|node| node.failed.unwrap_or(0));
        nodes.into_iter().map(|node| node.address.clone()).collect()
    }

    /// Whether any node has not failed.
    pub(crate) fn has_healthy(&self) -> bool {
        self.known.iter().any(|node| node.failed.is_none())
    }

    /// The next node after `address` in round-robin order, preferring one that has not failed.
    pub(crate) fn next_after(&self, address: &Address) -> Option<Address> {
        let at = self.known.iter().position(|node| node.address == *address);
        let (before, rest) = self.known.split_at(at.map_or(0, |at| at + 1));
        let others = || rest.iter().chain(before).filter(|node| node.address != *address);
        let next = others()
            .find(|node| node.failed.is_none())
            .or_else(|| others().next());
        next.map(|node| node.address.clone())
    }

    /// Records that the node is unreachable or shutting down.
    pub(crate) fn mark_failed(&mut self, address: &Address) {
        self.failures += 1;
        if let Some(node) = self.known.iter_mut().find(|node| node.address == *address) {
            node.failed = Some(self.failures);
        }
        // Leadership may have moved, so expire the cache.
        for cached in self.leaders.values_mut() {
            cached.expires_at = Instant::now();
        }
    }

    pub(crate) fn mark_reachable(&mut self, address: &Address) {
        if let Some(node) = self.known.iter_mut().find(|node| node.address == *address) {
            node.failed = None;
        }
    }

    /// Updates the list with the reported nodes that support `transport`. A standalone server reports none.
    pub(crate) fn update(&mut self, reported: &Topology, transport: Transport) {
        self.is_cluster = !reported.nodes.is_empty();
        if !self.is_cluster {
            return;
        }
        let reported: Vec<_> = reported
            .nodes
            .iter()
            .filter_map(|node| Some((node.name.as_str(), address_of(node, transport)?)))
            .collect();
        for node in &mut self.known {
            let current = reported.iter().find(|(_, address)| *address == node.address);
            node.name = current.map(|(name, _)| (*name).to_owned());
        }
        self.known.retain(|node| node.is_seed || node.name.is_some());
        for (name, address) in reported {
            if self.known.iter().all(|node| node.address != address) {
                self.known.push(Node {
                    address,
                    name: Some(name.to_owned()),
                    is_seed: false,
                    failed: None,
                });
            }
        }
    }

    /// Whether the cached leaders have expired, or this is the first write. If so, the caller must look them up: later
    /// calls return `false`.
    pub(crate) fn start_leader_refresh(&mut self, database: &DatabaseName, access: Access) -> bool {
        if !self.is_cluster {
            return false;
        }
        let (now, is_write) = (Instant::now(), access == Access::Write);
        match self.leaders.get_mut(database) {
            Some(cached) if now < cached.expires_at && (cached.has_writes || !is_write) => false,
            Some(cached) => {
                cached.has_writes |= is_write;
                cached.expires_at = now + LEADER_TTL;
                true
            }
            None => {
                let cached = CachedLeader {
                    leader: None,
                    shards: None,
                    has_writes: is_write,
                    expires_at: now + LEADER_TTL,
                };
                self.leaders.insert(database.clone(), cached);
                true
            }
        }
    }

    pub(crate) fn set_leader(&mut self, database: &DatabaseName, leader: Option<String>) {
        if let Some(cached) = self.leaders.get_mut(database) {
            cached.leader = leader;
        }
    }

    pub(crate) fn set_shards(&mut self, database: &DatabaseName, shards: Option<ShardLeaders>) {
        if let Some(cached) = self.leaders.get_mut(database) {
            cached.shards = shards;
        }
    }

    /// Schedules an early lookup because the leader is unknown or unreachable.
    pub(crate) fn retry_leader_soon(&mut self, database: &DatabaseName) {
        if let Some(cached) = self.leaders.get_mut(database) {
            cached.expires_at = cached.expires_at.min(Instant::now() + LEADER_RETRY_INTERVAL);
        }
    }

    fn leader(&self, database: &DatabaseName) -> Option<&Address> {
        self.address(self.leaders.get(database)?.leader.as_ref()?)
    }

    pub(crate) fn is_sharded(&self, database: &DatabaseName) -> bool {
        self.shards(database).is_some_and(|map| map.shards.len() > 1)
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.is_cluster
    }

    /// The best node for a request, if there is one.
    pub(crate) fn target(
        &self,
        database: &DatabaseName,
        shard_key: Option<&[u8]>,
        access: Access,
    ) -> Option<&Address> {
        let name = match (shard_key, access) {
            (None, Access::Write) => return self.leader(database),
            (None, _) => self.reader(self.shards(database)?.shards.first()?),
            (Some(key), _) => {
                let shard = self.shards(database)?.shard_of(key)?;
                self.reader(shard)
                    .filter(|_| access != Access::Write)
                    .or(shard.leader.as_ref())
            }
        };
        self.address(name?)
    }

    fn reader<'s>(&self, shard: &'s ShardLeader) -> Option<&'s String> {
        shard.readers.get(self.choice.checked_rem(shard.readers.len())?)
    }

    /// The distinct leaders and readers that the client sends requests to. `None` stands for those that are unknown.
    pub(crate) fn needed_leaders(&self, database: &DatabaseName) -> Vec<Option<Address>> {
        let Some(cached) = self.leaders.get(database) else {
            return Vec::new();
        };
        let shards = cached.shards.iter().flat_map(|map| &map.shards);
        let readers = shards.clone().filter_map(|shard| self.reader(shard).map(Some));
        let leaders = shards
            .map(|shard| &shard.leader)
            .chain(cached.has_writes.then_some(&cached.leader));
        let names: BTreeSet<_> = leaders.map(Option::as_ref).chain(readers).collect();
        names
            .into_iter()
            .map(|name| self.address(name?).cloned())
            .collect()
    }

    fn shards(&self, database: &DatabaseName) -> Option<&ShardLeaders> {
        self.leaders.get(database)?.shards.as_ref()
    }

    fn address(&self, name: &str) -> Option<&Address> {
        let node = self.known.iter().find(|node| node.name.as_deref() == Some(name));
        node.map(|node| &node.address)
    }
}

/// The node's address for `transport`, if it has one. Never downgrades from TLS to plaintext.
fn address_of(node: &NodeAddress, transport: Transport) -> Option<Address> {
    let text = match transport {
        Transport::Quic => format!("pliant://{}", node.quic.as_ref()?),
        Transport::WebSocketTls => format!("wss://{}", node.http.as_ref()?.strip_prefix("https://")?),
        Transport::WebSocket => format!("ws://{}", node.http.as_ref()?.strip_prefix("http://")?),
    };
    let mut address: Address = text.parse().ok()?;
    if transport != Transport::WebSocket
        && let Some(fingerprint) = &node.fingerprint
    {
        address = format!("{address}?fingerprint={fingerprint}").parse().ok()?;
    }
    Some(address)
}

#[cfg(test)]
mod tests {
    use pliantdb_core::SlotCount;

    use super::*;

    fn topology(leader: Option<&str>) -> Topology {
        let node = |number: u16| NodeAddress {
            name: format!("node-{number}"),
            http: Some(format!("http://10.0.0.{number}:6480")),
            quic: Some(format!("10.0.0.{number}:6481")),
            fingerprint: Some("ab".repeat(32)),
        };
        Topology {
            nodes: (1..=3).map(node).collect(),
            leader: leader.map(str::to_owned),
        }
    }

    fn quic(number: u16) -> String {
        format!("pliant://10.0.0.{number}:6481?fingerprint={}", "ab".repeat(32))
    }

    fn to_strings(addresses: &[Address]) -> Vec<String> {
        addresses.iter().map(ToString::to_string).collect()
    }

    fn address(text: &str) -> Address {
        text.parse().unwrap()
    }

    #[test]
    fn parses_one_or_more_addresses() {
        assert_eq!(Nodes::parse("pliant://a").unwrap().count(), 1);
        let nodes = Nodes::parse("pliant://a, pliant://b,pliant://a").unwrap();
        assert_eq!(
            to_strings(&nodes.candidates()),
            ["pliant://a:6481", "pliant://b:6481"]
        );
        for text in ["", "pliant://a,", "pliant://a,b"] {
            assert!(Nodes::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn tries_recently_failed_nodes_last() {
        let mut nodes = Nodes::parse("ws://a,ws://b,ws://c").unwrap();
        nodes.mark_failed(&address("ws://b"));
        nodes.mark_failed(&address("ws://a"));
        assert_eq!(
            to_strings(&nodes.candidates()),
            ["ws://c:80", "ws://b:80", "ws://a:80"]
        );
        assert!(nodes.has_healthy());
        nodes.mark_failed(&address("ws://c"));
        assert_eq!(
            to_strings(&nodes.candidates()),
            ["ws://b:80", "ws://a:80", "ws://c:80"]
        );
        assert!(!nodes.has_healthy());
        nodes.mark_reachable(&address("ws://a"));
        assert_eq!(
            to_strings(&nodes.candidates()),
            ["ws://a:80", "ws://b:80", "ws://c:80"]
        );
    }

    #[test]
    fn fails_over_round_robin() {
        let mut nodes = Nodes::parse("ws://a,ws://b,ws://c").unwrap();
        let next_after = |nodes: &Nodes, text| nodes.next_after(&address(text)).map(|next| next.to_string());
        assert_eq!(next_after(&nodes, "ws://a").as_deref(), Some("ws://b:80"));
        assert_eq!(next_after(&nodes, "ws://c").as_deref(), Some("ws://a:80"));
        nodes.mark_failed(&address("ws://b"));
        assert_eq!(next_after(&nodes, "ws://a").as_deref(), Some("ws://c:80"));
        nodes.mark_failed(&address("ws://c"));
        assert_eq!(next_after(&nodes, "ws://a").as_deref(), Some("ws://b:80"));
        assert_eq!(next_after(&Nodes::parse("ws://a").unwrap(), "ws://a"), None);
    }

    #[test]
    fn discovers_nodes_of_same_transport_and_keeps_seeds() {
        let given = "pliant://elsewhere:6481";
        let mut nodes = Nodes::parse(given).unwrap();
        nodes.update(&topology(None), Transport::Quic);
        assert_eq!(
            to_strings(&nodes.candidates()),
            [given.to_owned(), quic(1), quic(2), quic(3)]
        );
        let mut fewer = topology(None);
        fewer.nodes.remove(1);
        nodes.update(&fewer, Transport::Quic);
        assert_eq!(
            to_strings(&nodes.candidates()),
            [given.to_owned(), quic(1), quic(3)]
        );
        // A standalone server, or a node that does not know its cluster yet, removes no nodes.
        nodes.update(&Topology::default(), Transport::Quic);
        assert_eq!(nodes.count(), 3);

        let mut nodes = Nodes::parse("ws://10.0.0.1:6480").unwrap();
        nodes.update(&topology(None), Transport::WebSocket);
        let sockets = ["ws://10.0.0.1:6480", "ws://10.0.0.2:6480", "ws://10.0.0.3:6480"];
        assert_eq!(to_strings(&nodes.candidates()), sockets);
    }

    #[test]
    fn never_downgrades_from_tls() {
        let mut nodes = Nodes::parse("wss://a").unwrap();
        let mut two = topology(None);
        two.nodes[2].http = Some("https://10.0.0.3:6480".to_owned());
        nodes.update(&two, Transport::WebSocketTls);
        let with_tls = format!("wss://10.0.0.3:6480?fingerprint={}", "ab".repeat(32));
        assert_eq!(
            to_strings(&nodes.candidates()),
            ["wss://a:443".to_owned(), with_tls]
        );
    }

    #[test]
    fn caches_leader_until_a_failure() {
        let database: DatabaseName = "db".parse().unwrap();
        let mut nodes = Nodes::parse(&quic(1)).unwrap();
        assert!(
            !nodes.start_leader_refresh(&database, Access::Write),
            "a standalone server has no leader"
        );
        let topology = topology(Some("node-2"));
        nodes.update(&topology, Transport::Quic);
        assert!(nodes.start_leader_refresh(&database, Access::Write));
        assert!(!nodes.start_leader_refresh(&database, Access::Write));
        assert_eq!(nodes.leader(&database), None);
        nodes.set_leader(&database, topology.leader);
        assert_eq!(nodes.leader(&database), Some(&address(&quic(2))));
        nodes.mark_failed(&address(&quic(2)));
        assert!(nodes.start_leader_refresh(&database, Access::Write));
        nodes.set_leader(&database, Some("nobody".to_owned()));
        assert_eq!(nodes.leader(&database), None);
    }

    #[test]
    fn needs_the_leader_of_a_single_shard_only_for_writes() {
        let database: DatabaseName = "db".parse().unwrap();
        let mut nodes = Nodes::parse(&quic(1)).unwrap();
        nodes.update(&topology(None), Transport::Quic);
        assert!(nodes.start_leader_refresh(&database, Access::PointRead));
        assert!(!nodes.start_leader_refresh(&database, Access::PointRead));
        nodes.set_leader(&database, Some("node-2".to_owned()));
        nodes.set_shards(&database, None);
        assert!(!nodes.is_sharded(&database));
        assert_eq!(nodes.needed_leaders(&database), []);
        assert!(nodes.start_leader_refresh(&database, Access::Write));
        assert!(!nodes.start_leader_refresh(&database, Access::Write));
        assert_eq!(nodes.needed_leaders(&database), [Some(address(&quic(2)))]);
    }

    #[test]
    fn finds_the_leader_of_each_shard() {
        let database: DatabaseName = "db".parse().unwrap();
        let mut nodes = Nodes::parse(&quic(1)).unwrap();
        nodes.update(&topology(None), Transport::Quic);
        assert!(nodes.start_leader_refresh(&database, Access::PointRead));
        let leaders = [Some("node-3"), Some("node-2"), Some("node-3"), None];
        let shards = (0..).zip(leaders).map(|(first_slot, leader)| ShardLeader {
            first_slot,
            start: None,
            readers: Vec::new(),
            leader: leader.map(str::to_owned),
        });
        let (slots, shards) = (SlotCount::try_from(4).unwrap(), shards.collect());
        nodes.set_shards(&database, Some(ShardLeaders { slots, shards }));
        let (two, three) = (address(&quic(2)), address(&quic(3)));
        let expected = [Some(&three), Some(&two), Some(&three), None];
        for key in 0..=u8::MAX {
            let slot = usize::from(slots.slot_of(&[key]).get());
            let leader = |access| nodes.target(&database, Some(&[key]), access);
            assert_eq!(leader(Access::Write), expected[slot]);
            assert_eq!(leader(Access::PointRead), expected[slot]);
        }
        assert_eq!(nodes.needed_leaders(&database), [None, Some(two), Some(three)]);
    }

    #[test]
    fn clients_spread_their_reads_over_the_readers() {
        let database: DatabaseName = "db".parse().unwrap();
        let read_target = |_| {
            let mut nodes = Nodes::parse(&quic(1)).unwrap();
            nodes.update(&topology(None), Transport::Quic);
            nodes.start_leader_refresh(&database, Access::Write);
            nodes.set_leader(&database, Some("node-1".to_owned()));
            let shards = vec![ShardLeader {
                first_slot: 0,
                start: None,
                leader: Some("node-1".to_owned()),
                readers: vec!["node-2".to_owned(), "node-3".to_owned()],
            }];
            nodes.set_shards(
                &database,
                Some(ShardLeaders {
                    slots: SlotCount::default(),
                    shards,
                }),
            );
            assert!(!nodes.is_sharded(&database));
            assert_eq!(
                nodes.target(&database, None, Access::Write),
                Some(&address(&quic(1)))
            );
            let target = nodes.target(&database, None, Access::Scan).cloned();
            assert!(nodes.needed_leaders(&database).contains(&target));
            target.unwrap().to_string()
        };
        assert_eq!(
            BTreeSet::from_iter((0..64).map(read_target)),
            BTreeSet::from([quic(2), quic(3)])
        );
    }
}
