//! Checks the sender and recipient of each incoming message, and passes it to the component that handles it.

use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::OrderedStore;

use crate::ids::Incarnation;
use crate::membership::DesiredMembership;
use crate::meta::META;
use crate::node::Node;
use crate::node::clocks::Sample;
use crate::timing::Now;
use crate::wire::raft::RaftMessage;
use crate::wire::{Envelope, Message, Peer};

impl<L: OrderedStore> Node<L> {
    pub(super) fn receive(&mut self, now: Now, envelope: Envelope) {
        let (from, to) = (envelope.from, envelope.to);
        if let Some(identity) = self.join_state.identity() {
            let is_for_us = envelope.to == Peer::Node(identity.node);
            let is_same_cluster = envelope.cluster == identity.cluster || matches!(from, Peer::Joiner(_));
            if !is_for_us || !is_same_cluster {
                return;
            }
        }
        for message in envelope.messages {
            match (message, from) {
                (Message::Raft(message), Peer::Node(node)) if message.from.node() == node => {
                    self.receive_raft(now, message);
                }
                (Message::Fetch(fetch), Peer::Node(node)) => {
                    self.handle_fetch(now, node, fetch, self.settings.limits.chunk_bytes, None);
                }
                (Message::FetchUpTo { fetch, bytes }, Peer::Node(node)) => {
                    self.handle_fetch(now, node, fetch, bytes as usize, None);
                }
                (Message::FetchAhead { fetch, bytes, chunks }, Peer::Node(node)) => {
                    self.handle_fetch(now, node, fetch, bytes as usize, Some(chunks));
                }
                (Message::MoveRate(rate), Peer::Node(node)) => self.handle_move_rate(node, rate),
                (Message::Load(report), Peer::Node(node)) => self.handle_load_report(node, report),
                (Message::Resources(report), Peer::Node(node)) => {
                    self.handle_resource_report(now, node, report);
                }
                (Message::Usage(report), Peer::Node(node)) => self.handle_usage_report(node, report),
                (Message::Slots(mut reports), Peer::Node(node)) => {
                    reports.retain(|report| report.replica.node() == node);
                    self.handle_slot_reports(now, reports);
                }
                (Message::Segments(reports), Peer::Node(_)) => self.handle_segment_reports(reports),
                (Message::RepackAck(ack), Peer::Node(node)) => self.handle_repack_ack(now, node, ack),
                (Message::Repair(message), Peer::Node(node)) => {
                    self.handle_repair_message(now, node, message);
                }
                (Message::Promised(group, report), Peer::Node(_)) => self.handle_promised(group, report),
                (Message::Chunk(chunk), Peer::Node(node)) => self.handle_chunk(now, node, chunk),
                (Message::Report(report), Peer::Node(node)) => self.handle_report(now, node, report),
                (Message::ReportAck(ack), Peer::Node(node)) => self.handle_report_ack(node, ack),
                (
                    Message::Reconfigure {
                        group,
                        incarnation,
                        desired,
                    },
                    Peer::Node(_),
                ) => self.handle_reconfigure(group, incarnation, desired),
                (Message::Quiesce(quiesce), Peer::Node(node)) if quiesce.from.node() == node => {
                    self.handle_quiesce(node, &quiesce);
                }
                (Message::NodeHeartbeat(heartbeat), Peer::Node(node)) => {
                    self.handle_node_heartbeat(node, heartbeat);
                }
                (
                    Message::Wake {
                        group,
                        incarnation,
                        from,
                        to,
                    },
                    Peer::Node(node),
                ) if from.node() == node => self.handle_wake(group, incarnation, from, to),
                (Message::ShuttingDown, Peer::Node(node)) => self.handle_shutting_down(now, node),
                (Message::AwaitsPromotion { remaining }, Peer::Node(node)) => {
                    self.handle_awaits_promotion(now, node, remaining);
                }
                (Message::Join(join), _) => self.handle_join(from, join),
                (Message::Joined { cluster, node }, Peer::Node(_))
                    if Some(to) == self.join_state.address() =>
                {
                    self.handle_join_response(cluster, node);
                }
                _ => {}
            }
        }
    }

    fn receive_raft(&mut self, now: Now, message: RaftMessage) {
        let group_id = message.group;
        self.maybe_create_replica(now, &message);
        let Some(group) = self.groups.get_mut(&group_id) else {
            return;
        };
        if message.to != group.replica() || message.incarnation != group.incarnation() {
            return;
        }
        if self.apply.is_forcing(group_id) || (group_id != META && !self.is_meta_current()) {
            return;
        }
        self.wake_for(&message);
        if self.lacks_adopted_slots(&message) {
            return;
        }
        let node = message.from.node();
        self.record_clock_sample(node, Sample::from_message(&message, now.monotonic));
        let Some(message) = self.take_snapshot_offer(now, message) else {
            return;
        };
        let is_trusted = self.clocks.trusts(node, now.monotonic);
        if let Some(group) = self.groups.get_mut(&group_id) {
            group.receive(now, &self.settings.timing, message, is_trusted);
            self.dirty.mark(group_id);
        }
    }

    pub(in crate::node) fn handle_reconfigure(
        &mut self,
        group: GroupId,
        incarnation: Incarnation,
        desired: DesiredMembership,
    ) {
        let Some(local) = self
            .groups
            .get(&group)
            .filter(|local| local.incarnation() == incarnation)
        else {
            return;
        };
        if local.leadership().is_some() && local.is_new_desired(&desired) {
            self.wake(group);
        }
        if let Some(local) = self.groups.get_mut(&group) {
            local.set_desired(desired);
            self.dirty.mark(group);
        }
    }
}
