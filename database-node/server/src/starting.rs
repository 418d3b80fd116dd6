//! What a server does that does not serve yet, and what it is told meanwhile.

use std::fmt;

use pliantdb_core::admin::Bootstrap;
use tokio::sync::watch;

/// What a server does that does not serve yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It opens its data directory.
    #[default]
    Opening,
    /// It waits to be told how it becomes part of a cluster.
    Awaiting {
        /// Whether its directory has the databases of a node that was alone.
        has_databases: bool,
    },
    /// It becomes part of one.
    Forming(Bootstrap),
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Opening => "the server is starting: it opens its data directory",
            Self::Awaiting { .. } => {
                "the node waits to be told whether it founds a cluster or joins one: POST /admin/v1/cluster/formation"
            }
            Self::Forming(Bootstrap::Found) => "the node founds a cluster",
            Self::Forming(Bootstrap::Join(_)) => "the node joins a cluster",
        })
    }
}

/// A server's start as it goes on.
#[derive(Debug, Default)]
pub(crate) struct Starting(watch::Sender<Stage>);

impl Starting {
    /// What it does now.
    pub(crate) fn stage(&self) -> Stage {
        self.0.borrow().clone()
    }

    /// It does something else now.
    pub(crate) fn enter(&self, stage: Stage) {
        self.0.send_replace(stage);
    }

    /// Waits until the node is told how it becomes part of a cluster.
    pub(crate) async fn formation(&self, has_databases: bool) -> Bootstrap {
        let mut stages = self.0.subscribe();
        self.enter(Stage::Awaiting { has_databases });
        tracing::info!(
            has_databases,
            "this node waits to be told how it becomes part of a cluster"
        );
        loop {
            if let Stage::Forming(formation) = &*stages.borrow_and_update() {
                return formation.clone();
            }
            // The sender is here.
            let _ = stages.changed().await;
        }
    }

    /// Tells a node that waits how it becomes part of a cluster. One with databases does not join, for they would be lost.
    ///
    /// # Errors
    /// The stage in which it is and stays.
    pub(crate) fn tell(&self, formation: Bootstrap) -> Result<(), Stage> {
        let mut told = Ok(());
        self.0.send_if_modified(|stage| {
            let takes_it = match stage {
                Stage::Awaiting { has_databases } => !*has_databases || formation == Bootstrap::Found,
                Stage::Opening | Stage::Forming(_) => false,
            };
            match takes_it {
                true => *stage = Stage::Forming(formation),
                false => told = Err(stage.clone()),
            }
            takes_it
        });
        told
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn is_told_once_and_only_when_it_waits() {
        let starting = Starting::default();
        assert_eq!(starting.tell(Bootstrap::Found), Err(Stage::Opening));
        let awaiting = Stage::Awaiting { has_databases: true };
        let telling = async {
            while starting.stage() != awaiting {
                tokio::task::yield_now().await;
            }
            assert_eq!(
                starting.tell(Bootstrap::Join(vec!["a:1".to_owned()])),
                Err(awaiting),
                "it would lose its databases"
            );
            assert_eq!(starting.tell(Bootstrap::Found), Ok(()));
            assert_eq!(
                starting.tell(Bootstrap::Found),
                Err(Stage::Forming(Bootstrap::Found))
            );
        };
        let (told, ()) = tokio::join!(starting.formation(true), telling);
        assert_eq!(told, Bootstrap::Found);
    }
}
