//! The mode of a cluster whose administrator has chosen none: quorum mode, as soon as there are enough nodes.

use super::{Meta, MetaOutcome, MetaRejection, Mode};

/// The apply version from which a new cluster has a default mode. Older clusters keep the mode that they are in.
const DEFAULT_MODE_VERSION: u16 = 12;

impl Meta {
    pub(crate) fn supports_default_mode(&self) -> bool {
        self.apply_version >= DEFAULT_MODE_VERSION
    }

    /// Whether the cluster is to enter quorum mode by itself.
    #[must_use]
    pub fn has_default_mode(&self) -> bool {
        self.has_default_mode
    }

    pub(crate) fn set_default_mode(&mut self, has_default_mode: bool) {
        self.has_default_mode = has_default_mode && self.supports_default_mode();
    }

    /// Whether [`MetaCommand::EnterDefaultMode`](super::MetaCommand::EnterDefaultMode) is due.
    #[must_use]
    pub fn should_enter_quorum(&self) -> bool {
        self.has_default_mode
            && self.mode != Mode::Quorum
            && self.switch.is_none()
            && self.active().count() >= usize::from(self.replication_factor)
    }

    pub(super) fn enter_default_mode(&mut self) -> Result<MetaOutcome, MetaRejection> {
        if !self.has_default_mode {
            return Err(MetaRejection::NothingToDo);
        }
        self.begin_switch(Mode::Quorum)
    }

    /// The outcome of a request for quorum mode that the default has preceded.
    pub(super) fn preceded_switch(&self, to: Mode) -> Option<MetaOutcome> {
        let is_preceded = self.has_default_mode && to == Mode::Quorum && self.target_mode() == Mode::Quorum;
        is_preceded.then(|| {
            self.switch
                .map_or(MetaOutcome::Done, |switch| MetaOutcome::Switch(switch.id))
        })
    }
}
