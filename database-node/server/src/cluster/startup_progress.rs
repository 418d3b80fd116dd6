//! Startup progress, and the bootstrap instruction that a new node waits for.

use std::fmt;

use pliantdb_core::admin::Bootstrap;
use tokio::sync::watch;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Opening the data directory.
    #[default]
    Opening,
    /// Waiting for the instruction to bootstrap or join a cluster.
    Awaiting {
        /// Whether the data directory contains the databases of a standalone node.
        has_databases: bool,
    },
    /// Bootstrapping or joining a cluster.
    Bootstrapping(Bootstrap),
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Opening => "the server is starting: opening the data directory",
            Self::Awaiting { .. } => {
                "the node is waiting for an instruction to bootstrap or join a cluster: POST \
                 /admin/v1/cluster/bootstrap"
            }
            Self::Bootstrapping(Bootstrap::NewCluster) => "the node is bootstrapping a cluster",
            Self::Bootstrapping(Bootstrap::Join(_)) => "the node is joining a cluster",
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct StartupProgress(watch::Sender<Stage>);

impl StartupProgress {
    pub(crate) fn stage(&self) -> Stage {
        self.0.borrow().clone()
    }

    pub(crate) fn enter(&self, stage: Stage) {
        self.0.send_replace(stage);
    }

    /// Waits for the instruction to bootstrap or join a cluster.
    pub(crate) async fn wait_for_instruction(&self, has_databases: bool) -> Bootstrap {
        let mut stages = self.0.subscribe();
        self.enter(Stage::Awaiting { has_databases });
        tracing::info!(
            has_databases,
            "Waiting for an instruction to bootstrap or join a cluster"
        );
        loop {
            if let Stage::Bootstrapping(instruction) = &*stages.borrow_and_update() {
                return instruction.clone();
            }
            // Cannot fail, because `self` owns the sender.
            let _ = stages.changed().await;
        }
    }

    /// Delivers the instruction to a waiting node, or returns the current stage if the node cannot accept it. A node
    /// with databases cannot join, because it would lose them.
    pub(crate) fn instruct(&self, instruction: Bootstrap) -> Result<(), Stage> {
        let mut result = Ok(());
        self.0.send_if_modified(|stage| {
            let accepted = match stage {
                Stage::Awaiting { has_databases } => !*has_databases || instruction == Bootstrap::NewCluster,
                Stage::Opening | Stage::Bootstrapping(_) => false,
            };
            if accepted {
                *stage = Stage::Bootstrapping(instruction);
            } else {
                result = Err(stage.clone());
            }
            accepted
        });
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn accepts_one_instruction_while_waiting() {
        let startup = StartupProgress::default();
        assert_eq!(startup.instruct(Bootstrap::NewCluster), Err(Stage::Opening));
        let awaiting = Stage::Awaiting { has_databases: true };
        let instructing = async {
            while startup.stage() != awaiting {
                tokio::task::yield_now().await;
            }
            assert_eq!(
                startup.instruct(Bootstrap::Join(vec!["a:1".to_owned()])),
                Err(awaiting),
                "joining would lose the node's databases"
            );
            assert_eq!(startup.instruct(Bootstrap::NewCluster), Ok(()));
            assert_eq!(
                startup.instruct(Bootstrap::NewCluster),
                Err(Stage::Bootstrapping(Bootstrap::NewCluster))
            );
        };
        let (received, ()) = tokio::join!(startup.wait_for_instruction(true), instructing);
        assert_eq!(received, Bootstrap::NewCluster);
    }
}
