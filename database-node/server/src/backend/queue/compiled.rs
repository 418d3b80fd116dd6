//! A worker's compiled functions.

use std::collections::HashMap;
use std::sync::Arc;

use pliantdb_core::sync::Mutex;
use pliantdb_core::{ApiName, DatabaseName, Error};
#[cfg(feature = "functions")]
pub(crate) use pliantdb_functions::Function;
use tokio::sync::{OnceCell, Semaphore};

use super::store::Store;
use crate::backend::Databases;
use crate::execution::queue_protocol::{Code, CompileResults};

/// Without the feature, no code compiles.
#[cfg(not(feature = "functions"))]
#[derive(Clone)]
pub(crate) enum Function {}

#[cfg(not(feature = "functions"))]
impl Function {
    fn compile(_: &[u8]) -> Result<Self, String> {
        Err("a worker was built without support for functions; build it with --features functions".to_owned())
    }
}

type Compiled = Arc<OnceCell<Result<Function, String>>>;

pub(crate) struct CompiledFunctions {
    databases: Databases,
    /// By the hash of the code.
    functions: Mutex<HashMap<String, Compiled>>,
    /// The compiler needs much memory, so only one runs at a time.
    compiler: Semaphore,
}

impl CompiledFunctions {
    pub(crate) fn new(databases: Databases) -> Self {
        Self {
            databases,
            functions: Mutex::default(),
            compiler: Semaphore::new(1),
        }
    }

    /// The active version of a function.
    pub(crate) async fn active(&self, database: &DatabaseName, name: &ApiName) -> Result<Function, Error> {
        let (deployment, _) = Store::new(&self.databases, database).deployment(name).await?;
        let code = match (deployment.active, deployment.pending) {
            (Some(version), _) => (database.clone(), name.clone(), version),
            (None, Some(_)) => {
                return Err(Error::Unavailable(format!(
                    "the function {name} is still being deployed"
                )));
            }
            (None, None) => {
                return Err(Error::Invalid(format!(
                    "the function {name} is not deployed; run pliant-node function deploy"
                )));
            }
        };
        let compiled = self.compile(&code).await?;
        compiled.map_err(|reason| Error::Unavailable(format!("the function {name} cannot run: {reason}")))
    }

    /// The outer error is that of reading the code.
    async fn compile(&self, (database, name, version): &Code) -> Result<Result<Function, String>, Error> {
        let cell = Arc::clone(self.functions.lock().entry(version.sha256.clone()).or_default());
        let compile = || async {
            let _permit = self.compiler.acquire().await;
            let code = Store::new(&self.databases, database).code(name, version).await?;
            tokio::task::spawn_blocking(move || Function::compile(&code))
                .await
                .map_err(|_| Error::Closed)
        };
        cell.get_or_try_init(compile).await.cloned()
    }

    /// Drops the functions that are not wanted, and returns those that are missing.
    pub(crate) fn retain(&self, mut wanted: Vec<Code>) -> Vec<Code> {
        let mut functions = self.functions.lock();
        functions.retain(|hash, cell| {
            Arc::strong_count(cell) > 1 || wanted.iter().any(|(_, _, version)| version.sha256 == *hash)
        });
        wanted.retain(|(_, _, version)| {
            functions
                .get(&version.sha256)
                .is_none_or(|cell| !cell.initialized())
        });
        wanted
    }

    pub(crate) async fn prepare(self: Arc<Self>, missing: Vec<Code>) {
        for code in &missing {
            if let Err(error) = self.compile(code).await {
                tracing::debug!(database = %code.0, function = %code.1, %error, "Failed to read a function's code; retrying");
            }
        }
    }

    pub(crate) fn results(&self) -> CompileResults {
        let functions = self.functions.lock();
        let result = |(hash, cell): (&String, &Compiled)| {
            Some((hash.clone(), cell.get()?.as_ref().map(drop).map_err(Clone::clone)))
        };
        functions.iter().filter_map(result).collect()
    }
}
