//! Lets a test stop a mode switch at a known phase, so that it can inject a fault there without a race.

use pliantdb_storage::internal::store::OrderedStore;
use serde::Deserialize;

use crate::meta::Meta;
use crate::node::Node;

/// The phase at which the meta leader holds a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum SwitchHold {
    /// The meta group has committed the switch, and no group has changed its membership.
    BeforeReconfiguration,
    /// Groups change their membership, but the meta group does not record them as settled.
    BeforeCompletion,
}

impl<L: OrderedStore> Node<L> {
    /// For tests: holds switches while this node is the meta leader, or releases them. A restart also releases them.
    pub fn hold_switches(&mut self, hold: Option<SwitchHold>) {
        self.supervision.switch_hold = hold;
    }

    pub(super) fn active_switch_hold(&self, meta: &Meta) -> Option<SwitchHold> {
        self.supervision.switch_hold.filter(|_| meta.switch().is_some())
    }
}
