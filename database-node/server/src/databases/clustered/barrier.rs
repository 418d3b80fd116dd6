//! When a replica may be read: once it has everything that anybody was told of before.

use std::mem;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pliantdb_cluster::node::{Freshness, LogPosition, NodeRequest, NodeResponse, Refusal};
use pliantdb_cluster::{Incarnation, META};
use pliantdb_core::{Consistency, Error, Position};
use tokio::select;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::attempts::{Attempt, Patience};
use super::between::{Question, Told};
use super::groups::Group;
use super::{Clustered, NotDone};

/// For how long a read waits for the replica here to catch up; then the leader answers it.
const CATCHING_UP: Duration = Duration::from_millis(500);

/// Who waits for a group's next confirmation. A confirmation counts for those who came before it was asked for, so while
/// one is under way those who come gather for the next: however many read, only one is asked for at a time.
#[derive(Default)]
pub(super) struct Waiting(Mutex<Rounds>);

#[derive(Default)]
struct Rounds {
    waiting: Vec<oneshot::Sender<Result<LogPosition, NotDone>>>,
    is_running: bool,
}

impl Waiting {
    fn rounds(&self) -> MutexGuard<'_, Rounds> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Those who have come, or nobody: then the rounds end.
    fn take(&self) -> Vec<oneshot::Sender<Result<LogPosition, NotDone>>> {
        let mut rounds = self.rounds();
        rounds.is_running = !rounds.waiting.is_empty();
        mem::take(&mut rounds.waiting)
    }
}

impl Clustered {
    /// Waits until the replica here is as fresh as that. [`NotDone::Elsewhere`] tells who leads when it is far behind.
    pub(super) async fn freshen(
        self: &Arc<Self>,
        group: &Arc<Group>,
        consistency: Consistency,
    ) -> Result<(), NotDone> {
        match consistency {
            Consistency::Linearizable => self.confirm(group).await.map(drop),
            Consistency::Quorum => self.gather(group, Freshness::Quorum).await.map(drop),
            Consistency::AtLeast(position) => {
                let mark = mark_of(group, position)?;
                if group.heard.leader().is_none() && !self.handle.has_position(group.id, mark) {
                    // For when the replica here is behind. Without a leader it may get there all the same.
                    let _ = timeout(CATCHING_UP, self.leaders_mark(group, Freshness::Linearizable)).await;
                }
                let reached = self.catch_up_soon(group, mark).await;
                if let Err(NotDone::Elsewhere(_)) = &reached {
                    // Positions can be made up, and the leader is not to wait for one that it does not have.
                    let leaders = self.leaders_mark(group, Freshness::Linearizable).await?;
                    if leaders.incarnation == mark.incarnation && leaders.index < mark.index {
                        return Err(NotDone::Later(format!("no node has the position {position} yet")));
                    }
                    self.leave_to_leader(group, mark);
                }
                match reached? {
                    Ok(_) => Ok(()),
                    // It may be on its way, or the group forced since.
                    Err(refusal @ (Refusal::IncarnationMismatch { .. } | Refusal::Halted(_))) => {
                        Err(NotDone::Error(Error::Unavailable(refusal.to_string())))
                    }
                    Err(refusal) => Err(NotDone::Later(refusal.to_string())),
                }
            }
            Consistency::Within(most) => {
                // What the leader has is fresh enough, and while the replica here is behind it is there first.
                if group.is_behind.load(Ordering::Relaxed)
                    && let Ok(confirmed @ (Ok(_) | Err(NotDone::Elsewhere(_)))) =
                        timeout(CATCHING_UP, self.confirm(group)).await
                {
                    return confirmed.map(drop);
                }
                let mut here = pin!(self.wait_for(group, Freshness::Within(most)));
                match timeout(CATCHING_UP, here.as_mut()).await {
                    Ok(Ok(Ok(_))) => Ok(()),
                    Ok(Err(not_done)) => Err(not_done),
                    Ok(Ok(Err(_))) => self.confirm(group).await.map(drop),
                    Err(_) => select! {
                        Ok(Ok(_)) = here => Ok(()),
                        confirmed = self.confirm(group) => confirmed.map(drop),
                    },
                }
            }
        }
    }

    /// Waits until the replica here has everything that anybody was told of before this was called; gives how far that is.
    /// [`NotDone::Elsewhere`] tells who leads when it is far behind.
    pub(super) async fn confirm(self: &Arc<Self>, group: &Arc<Group>) -> Result<LogPosition, NotDone> {
        if let Some(mark) = self.handle.applied_read_index(group.id) {
            group.heard.note(mark);
            return Ok(mark);
        }
        self.gather(group, Freshness::Linearizable).await
    }

    /// The same by the word of the leader, with all others who wait for that.
    async fn gather(
        self: &Arc<Self>,
        group: &Arc<Group>,
        freshness: Freshness,
    ) -> Result<LogPosition, NotDone> {
        let (confirm, confirmed) = oneshot::channel();
        let starts = {
            let mut rounds = group.waiting_for(freshness).rounds();
            rounds.waiting.push(confirm);
            !mem::replace(&mut rounds.is_running, true)
        };
        if starts {
            let (cluster, group) = (Arc::clone(self), Arc::clone(group));
            tokio::spawn(async move {
                loop {
                    let waiting = group.waiting_for(freshness).take();
                    if waiting.is_empty() {
                        return;
                    }
                    let result = cluster.confirm_once(&group, freshness).await;
                    for confirm in waiting {
                        // Fails only if nobody waits any more.
                        let _ = confirm.send(result.clone());
                    }
                }
            });
        }
        confirmed
            .await
            .unwrap_or(Err(NotDone::Later("the server stops".to_owned())))
    }

    /// The same, however far the replica here is behind, as long as there is hope for it.
    ///
    /// # Errors
    /// [`Error::Unavailable`], at once when there is no replica here any more, and [`Error::Closed`].
    pub(super) async fn catch_up_with_leader(&self, group: &Group) -> Result<(), Error> {
        self.catch_up_to_read_index(group).await.map(drop)
    }

    /// [`Self::catch_up_with_leader`], which also returns the leader's read index.
    pub(super) async fn catch_up_to_read_index(&self, group: &Group) -> Result<LogPosition, Error> {
        let mut patience = Patience::new();
        // What the leader has gets on meanwhile, and is not waited for.
        let mut mark = None;
        loop {
            let not_done = match mark {
                None => match self.leaders_mark(group, Freshness::Linearizable).await {
                    Ok(leaders) => {
                        mark = Some(leaders);
                        continue;
                    }
                    Err(not_done) => not_done,
                },
                Some(leaders) => match self.wait_for(group, Freshness::AtLeast(leaders)).await {
                    Ok(Ok(_)) => return Ok(leaders),
                    Ok(Err(refusal)) if group.id != META && group.database().is_none() => {
                        return Err(Error::Unavailable(refusal.to_string()));
                    }
                    Ok(Err(refusal)) => {
                        if let Refusal::IncarnationMismatch { .. } = refusal {
                            mark = None;
                        }
                        NotDone::Later(refusal.to_string())
                    }
                    Err(not_done) => not_done,
                },
            };
            patience.wait(not_done, Attempt::Harmless).await?;
        }
    }

    async fn confirm_once(
        self: &Arc<Self>,
        group: &Arc<Group>,
        freshness: Freshness,
    ) -> Result<LogPosition, NotDone> {
        let mark = self.leaders_mark(group, freshness).await?;
        match self.catch_up_soon(group, mark).await {
            Ok(reached) => reached.map_err(|refusal| NotDone::Later(refusal.to_string())),
            Err(not_done) => {
                if let NotDone::Elsewhere(_) = not_done {
                    self.leave_to_leader(group, mark);
                }
                Err(not_done)
            }
        }
    }

    /// Has the leader answer what is read, until the replica here has this mark.
    fn leave_to_leader(self: &Arc<Self>, group: &Arc<Group>, mark: LogPosition) {
        if group.is_behind.swap(true, Ordering::Relaxed) {
            return;
        }
        tracing::info!(group = %group.id, "the replica of this node is behind: the leader answers what is read");
        let (cluster, group) = (Arc::clone(self), Arc::clone(group));
        tokio::spawn(async move {
            // Whatever ends it: the next who reads finds out how it is.
            let _ = cluster.wait_for(&group, Freshness::AtLeast(mark)).await;
            group.is_behind.store(false, Ordering::Relaxed);
        });
    }

    /// Waits a moment until the replica here has a mark, and none while it is known to be behind: then
    /// [`NotDone::Elsewhere`] tells who leads.
    async fn catch_up_soon(
        &self,
        group: &Group,
        mark: LogPosition,
    ) -> Result<Result<LogPosition, Refusal>, NotDone> {
        if self.handle.has_position(group.id, mark) {
            group.heard.note(mark);
            return Ok(Ok(mark));
        }
        let reached = self.wait_for(group, Freshness::AtLeast(mark));
        let leader = group.heard.leader().filter(|leader| *leader != self.node);
        // Nobody can ask another for what the meta group knows.
        let Some(leader) = leader.filter(|_| group.id != META) else {
            return reached.await;
        };
        if !group.is_behind.load(Ordering::Relaxed)
            && let Ok(reached) = timeout(CATCHING_UP, reached).await
        {
            return reached;
        }
        Err(NotDone::Elsewhere(Some(leader)))
    }

    /// How far the group had come when this was called, by the word of its leader: for as long as nobody else can lead, or with
    /// [`Freshness::Quorum`] as a majority confirms.
    async fn leaders_mark(&self, group: &Group, freshness: Freshness) -> Result<LogPosition, NotDone> {
        // Every node has a copy of the meta group, which is no database.
        let here = group.id == META || group.database().is_some();
        let leader = group.heard.leader().filter(|leader| *leader != self.node);
        // The replica here knows whom it follows.
        let leader = match leader {
            Some(leader) => leader,
            None if here => match self.wait_for(group, freshness).await? {
                Ok(mark) => {
                    group.heard.set_leader(Some(self.node));
                    return Ok(mark);
                }
                Err(Refusal::NotLeader { leader: Some(leader) }) if leader != self.node => leader,
                Err(refusal) => return Err(NotDone::Later(refusal.to_string())),
            },
            None => return Err(NotDone::Elsewhere(self.leader_by_meta(group.id))),
        };
        let question = match freshness {
            Freshness::Quorum => Question::ConfirmedMark { group: group.id },
            _ => Question::Mark { group: group.id },
        };
        match self.ask(leader, &question, Some(group)).await {
            Ok(Told::Mark(mark)) => {
                group.heard.set_leader(Some(leader));
                Ok(mark)
            }
            Ok(Told::Elsewhere(other)) => {
                group.heard.set_leader(other.filter(|other| *other != leader));
                Err(NotDone::Later(format!(
                    "node {leader} does not lead the database any more"
                )))
            }
            Ok(Told::Later(reason)) => Err(NotDone::Later(reason)),
            Ok(_) => Err(NotDone::Error(Error::unexpected_response())),
            Err(error) => {
                group.heard.set_leader(None);
                Err(NotDone::Later(error.to_string()))
            }
        }
    }

    /// Waits until the replica here is fresh enough, by its own word.
    pub(super) async fn wait_for(
        &self,
        group: &Group,
        freshness: Freshness,
    ) -> Result<Result<LogPosition, Refusal>, NotDone> {
        let ask = NodeRequest::ReadBarrier {
            group: group.id,
            freshness,
        };
        match self.handle.request_async(ask).await {
            Ok(NodeResponse::Ready { at }) => {
                group.heard.note(at);
                Ok(Ok(at))
            }
            Ok(NodeResponse::Refused(refusal)) => Ok(Err(refusal)),
            Ok(_) => Err(NotDone::Error(Error::unexpected_response())),
            Err(stopped) => Err(NotDone::Error(Error::Unavailable(stopped.to_string()))),
        }
    }
}

/// The mark of a position that is of the group.
fn mark_of(group: &Group, position: Position) -> Result<LogPosition, NotDone> {
    match position.group == group.id {
        true => Ok(LogPosition {
            incarnation: Incarnation::from_parts(position.incarnation),
            // Nothing is waited for by it, and a client's word of it is not to be noted as heard.
            term: group.heard.term(),
            index: position.index,
        }),
        false => Err(NotDone::Error(Error::Invalid(format!(
            "the position {position} is one of another database, or of a deleted one: this one has positions that begin with \
             {}.",
            group.id
        )))),
    }
}
