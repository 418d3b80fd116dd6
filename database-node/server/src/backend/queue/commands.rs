//! The broker's commands for listing, retrying and cancelling tasks.

use pliantdb_core::{Body, DatabaseName, DocumentId, Error, Rejection};
use pliantdb_queue::{Command, State, Task, TaskPage, TaskSummary};

use super::Broker;
use super::store::{DEAD, FINISHED, Store, UNFINISHED, collection_of, parse, unknown_task};
use crate::backend::Databases;

const MAX_PAGE: usize = 1000;
/// How often a command starts again because its record has changed.
const MAX_CONFLICTS: usize = 5;

impl Broker {
    pub(super) async fn command(
        &self,
        databases: &Databases,
        database: &DatabaseName,
        command: &Body,
    ) -> Result<Body, Error> {
        let command: Command = command.read().map_err(Error::invalid)?;
        for _ in 0..MAX_CONFLICTS {
            match self.try_command(databases, database, &command).await {
                Err(Error::Rejected(
                    Rejection::PreconditionFailed { .. } | Rejection::UnknownDocument { .. },
                )) => {}
                result => return result,
            }
        }
        Err(Error::Busy)
    }

    async fn try_command(
        &self,
        databases: &Databases,
        database: &DatabaseName,
        command: &Command,
    ) -> Result<Body, Error> {
        match command {
            Command::Tasks { state, after, limit } => {
                Body::of(&self.list(databases, database, *state, after, *limit).await?)
            }
            Command::Retry { id } => Body::of(&self.change(databases, database, id, Task::retried).await?),
            Command::Cancel { id } => Body::of(&self.change(databases, database, id, Task::cancelled).await?),
            Command::Functions => Body::of(&self.load_functions(databases, database).await?),
            Command::Deploy { name, code } => Body::of(&self.deploy(databases, database, name, code).await?),
            Command::DeleteFunction { name } => {
                Body::of(&self.delete_function(databases, database, name).await?)
            }
        }
        .map_err(Error::invalid)
    }

    async fn list(
        &self,
        databases: &Databases,
        database: &DatabaseName,
        state: Option<State>,
        after: &Option<DocumentId>,
        limit: usize,
    ) -> Result<TaskPage, Error> {
        let (store, limit, now) = (
            Store::new(databases, database),
            limit.clamp(1, MAX_PAGE),
            databases.now_ms(),
        );
        let mut page = TaskPage::default();
        for collection in state.map_or(vec![UNFINISHED, FINISHED, DEAD], |state| {
            vec![collection_of(state)]
        }) {
            let listed = store.list(collection, after.clone(), limit).await?;
            page.next = page.next.into_iter().chain(listed.next).min();
            for document in &listed.documents {
                let mut task: Task = parse(document)?;
                self.show_lease(database, &mut task);
                if !task.has_expired(now) && state.is_none_or(|state| state == task.state) {
                    page.tasks.push(TaskSummary::from(&task));
                }
            }
        }
        // A task that finished between the listings appears twice, and the later state comes last.
        page.tasks.reverse();
        page.tasks.sort_by(|one, other| one.id.cmp(&other.id));
        page.tasks.dedup_by(|one, other| one.id == other.id);
        page.tasks
            .retain(|task| page.next.as_ref().is_none_or(|next| task.id <= *next));
        if page.tasks.len() > limit {
            page.tasks.truncate(limit);
            page.next = page.tasks.last().map(|task| task.id.clone());
        }
        Ok(page)
    }

    async fn change(
        &self,
        databases: &Databases,
        database: &DatabaseName,
        id: &DocumentId,
        change: fn(Task, u64) -> Result<Task, Error>,
    ) -> Result<TaskSummary, Error> {
        let store = Store::new(databases, database);
        let old = store.find(id).await?.ok_or_else(|| unknown_task(id))?;
        let mut task = change(old.task.clone(), databases.now_ms())?;
        if task != old.task {
            self.state().databases.insert(database.clone());
            store.replace(&old, &task, Vec::new()).await?;
            self.reschedule(&old.key(), (!task.state.is_finished()).then_some(task.due_at));
            if task.state == State::Cancelled {
                self.metrics.count(task.state.name());
            }
        }
        self.show_lease(database, &mut task);
        Ok(TaskSummary::from(&task))
    }
}
