//! What the operator costs with many databases, and how soon it follows their specs. Prints one JSON object a line for every
//! figure.
//!
//! API server, controllers and scheduler are real, and so is the operator, a process of this machine. What is below them is
//! played here: the Kubernetes node, on which no pod really runs, and the database nodes, as far as the operator speaks with
//! them.
//!
//! `e2e/bench operator-scale` starts it with all that it needs. From the environment: `SCALE_CLUSTERS`, `SCALE_ROUNDS` (of
//! changes), `SCALE_REST_SECONDS`.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "it is a command")]

mod audit;
mod changes;
mod database;
mod figures;
mod fleet;
mod machine;
mod network;
mod nodes;
mod operator;
mod rest;
mod restart;

use std::path::Path;

use kube::Client;
use load::{Failure, number};

use audit::Audit;
use changes::Changes;
use fleet::Fleet;
use network::Network;
use nodes::Nodes;
use operator::Operator;

const USAGE: &str = "usage: operator-scale OPERATOR ITS-KUBECONFIG AUDIT-LOG NETWORK";

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [program, kubeconfig, log, network] = arguments.as_slice() else {
        return Err(USAGE.into());
    };
    let network = Network::new(network.parse()?);
    let client = Client::try_default().await?;
    let nodes = Nodes::new(client.clone(), network);
    let start = || Operator::start(program.as_ref(), kubeconfig.as_ref(), network);
    // Whoever plays the nodes ends only when it fails.
    tokio::select! {
        measured = measure(client.clone(), start, log.as_ref()) => measured,
        failed = machine::run(&client, &nodes) => failed.map(|never| match never {}),
    }
}

async fn measure(
    client: Client,
    start: impl Fn() -> Result<Operator, Failure>,
    log: &Path,
) -> Result<(), Failure> {
    let operator = start()?;
    let mut audit = Audit::open(log)?;
    let clusters = number("SCALE_CLUSTERS", 200)?;
    let fleet = Fleet::create(client.clone(), usize::try_from(clusters)?).await?;
    let mut changes = Changes::new(client, &fleet);
    changes
        .run(&operator, &mut audit, number("SCALE_ROUNDS", 3)?)
        .await?;
    rest::run(&operator, &mut audit, number("SCALE_REST_SECONDS", rest::CYCLE)?).await?;
    drop(operator);
    restart::run(&start()?, clusters).await
}
