//! `pliant-node tasks`: lists, retries and cancels the calls of queued endpoints.

use pliantdb_core::DocumentId;
use pliantdb_queue::{Command, State, TaskPage, TaskSummary};

use crate::builtin::queue_command;
use crate::failure::Failure;
use crate::output::{Output, Row, printable};
use crate::schema::DatabaseArgs;
use crate::target::TargetDatabase;

#[derive(Debug, clap::Subcommand)]
pub enum TasksCommand {
    /// List tasks, oldest first
    List {
        /// Only tasks in this state: queued, running, succeeded, failed, dead or cancelled
        #[arg(long, value_name = "STATE")]
        state: Option<State>,

        /// The most tasks to list
        #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
        limit: u32,

        #[command(flatten)]
        at: DatabaseArgs,
    },
    /// Queue failed, dead or cancelled tasks again
    Retry(Selection),
    /// Cancel unfinished tasks, which then write nothing, or discard dead letters
    Cancel(Selection),
}

#[derive(Debug, clap::Args)]
pub struct Selection {
    /// The tasks
    #[arg(value_name = "ID", required = true)]
    ids: Vec<DocumentId>,

    #[command(flatten)]
    at: DatabaseArgs,
}

pub(crate) fn run(command: &TasksCommand, out: Output) -> Result<(), Failure> {
    let (Selection { ids, at }, change): (_, fn(DocumentId) -> Command) = match command {
        TasksCommand::List { state, limit, at } => {
            return at.with_database(|database| list(database, *state, *limit as usize, out));
        }
        TasksCommand::Retry(selection) => (selection, |id| Command::Retry { id }),
        TasksCommand::Cancel(selection) => (selection, |id| Command::Cancel { id }),
    };
    at.with_database(|database| {
        ids.iter().try_for_each(|id| {
            let task: TaskSummary = queue_command(database, &change(id.clone()))?;
            out.untrusted_result(&format!("the task {id} is {}", task.state), &task)
        })
    })
}

fn list(database: &TargetDatabase, state: Option<State>, limit: usize, out: Output) -> Result<(), Failure> {
    let (mut tasks, mut after) = (Vec::new(), None);
    loop {
        let page: TaskPage = queue_command(
            database,
            &Command::Tasks {
                state,
                after,
                limit: 1000,
            },
        )?;
        tasks.extend(page.tasks);
        after = page.next;
        if after.is_none() || tasks.len() > limit {
            break;
        }
    }
    let row = |task: &TaskSummary| {
        let created = task
            .created_at
            .map(|time| format!("{time:.0}"))
            .unwrap_or_default();
        let cells = [
            task.id.to_string(),
            task.endpoint.to_string(),
            task.state.to_string(),
            task.attempts.to_string(),
            task.caller.clone(),
            created,
            task.error.clone().unwrap_or_default(),
        ];
        Row::new(
            cells.map(|cell| printable(&cell.replace(['\n', '\t'], " "))),
            task,
        )
    };
    let rows: Vec<_> = tasks.iter().take(limit).map(row).collect::<Result<_, _>>()?;
    out.rows(
        [
            "ID", "ENDPOINT", "STATE", "ATTEMPTS", "CALLER", "CREATED", "ERROR",
        ],
        rows,
    )?;
    if tasks.len() > limit {
        out.note(&format!(
            "these are the first {limit} tasks; raise --limit or pass --state for the others"
        ));
    }
    Ok(())
}
