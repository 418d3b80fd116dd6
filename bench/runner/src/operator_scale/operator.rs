//! The operator process.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use load::Failure;
use load::http::Connection;
use load::process::Process;

use super::network::Network;

/// The metrics port.
const PORT: u16 = 8080;
/// The counter of reconciliations, labelled by result.
const RECONCILIATIONS: &str = "pliant_operator_reconciliations_total";

/// A running operator. Dropping it kills the process.
pub struct Operator {
    process: Child,
    address: Ipv4Addr,
}

impl Operator {
    /// Starts the operator, which logs warnings and errors to stderr.
    pub fn start(program: &Path, kubeconfig: &Path, network: Network) -> Result<Self, Failure> {
        let address = network.operator();
        let process = Command::new(program)
            .env("KUBECONFIG", kubeconfig)
            .env("PLIANT_OPERATOR_LISTEN", format!("{address}:{PORT}"))
            .env("PLIANT_OPERATOR_NODE_IMAGE", "example.test/pliant-node")
            .env("PLIANT_OPERATOR_LOG_LEVEL", "warn")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .map_err(|error| format!("cannot start {}: {error}", program.display()))?;
        Ok(Self { process, address })
    }

    pub fn process(&self) -> Process {
        Process::with_pid(self.process.id())
    }

    /// The total number of reconciliations, from the operator's metrics.
    pub async fn reconciliations(&self) -> Result<f64, Failure> {
        let mut connection = Connection::open(SocketAddr::from((self.address, PORT))).await?;
        let text = str::from_utf8(connection.send("GET", "/metrics", "").await?)?;
        let counts = text.lines().filter(|line| line.starts_with(RECONCILIATIONS));
        let counts = counts.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        Ok(counts.sum())
    }
}

impl Drop for Operator {
    fn drop(&mut self) {
        // Best effort: `drop` cannot return errors.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
