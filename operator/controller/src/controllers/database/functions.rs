//! Deploys `spec.functions`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use pliant_crds::{Function, FunctionStatus, PliantDatabase};
use pliantdb_core::ApiName;
use pliantdb_queue::{Command, Deployment, Version};

use super::reconcile::Target;
use crate::nodes::{NodeError, single_line};
use crate::runtime::connection::Connection;
use crate::runtime::context::Context;
use crate::runtime::error::api_message;

/// Why a function is not active: the reason and message of the condition `FunctionsReady`.
type Obstacle = (&'static str, String);

pub(super) struct Report {
    pub(super) functions: Vec<FunctionStatus>,
    pub(super) obstacle: Option<Obstacle>,
}

fn retrying(error: NodeError) -> Obstacle {
    (
        "Retrying",
        format!("cannot deploy the functions; retrying: {error}"),
    )
}

/// Returns `None` if the resource has no functions, and had none.
pub(super) async fn reconcile(
    context: &Context,
    database: &PliantDatabase,
    target: &Target,
) -> Option<Report> {
    let before = database
        .status
        .as_ref()
        .map(|status| status.functions.clone())
        .unwrap_or_default();
    if database.spec.functions.is_empty() && before.is_empty() {
        return None;
    }
    let Connection { client, node, .. } = &target.connection;
    let deployed: Vec<Deployment> = match client
        .queue_command(node, &target.name, &Command::Functions)
        .await
    {
        Ok(deployed) => deployed,
        Err(error) => {
            return Some(Report {
                functions: before,
                obstacle: Some(retrying(error)),
            });
        }
    };
    let find = |name: &str| deployed.iter().find(|function| function.name.as_str() == name);
    let (mut functions, mut obstacles) = (Vec::new(), Vec::new());
    for function in &database.spec.functions {
        let current = find(&function.name);
        let result = deploy(context, database, target, function, current).await;
        obstacles.extend(
            result
                .err()
                .map(|(reason, message)| (reason, format!("{}: {}", function.name, single_line(&message)))),
        );
        let active = current.and_then(|current| Some(current.active.as_ref()?.sha256.clone()));
        functions.push(FunctionStatus {
            name: function.name.clone(),
            active,
        });
    }
    // Functions that were deployed in another way stay.
    for removed in before.into_iter().filter(|old| {
        database
            .spec
            .functions
            .iter()
            .all(|function| function.name != old.name)
    }) {
        let Some(Deployment { name, .. }) = find(&removed.name) else {
            continue;
        };
        if let Err(error) = client
            .queue_command::<()>(
                node,
                &target.name,
                &Command::DeleteFunction { name: name.clone() },
            )
            .await
        {
            obstacles.push(retrying(error));
            functions.push(removed);
        }
    }
    Some(Report {
        functions,
        obstacle: obstacles
            .into_iter()
            .min_by_key(|(reason, _)| *reason == "Deploying"),
    })
}

/// Succeeds once the ConfigMap's version is active.
async fn deploy(
    context: &Context,
    database: &PliantDatabase,
    target: &Target,
    function: &Function,
    current: Option<&Deployment>,
) -> Result<(), Obstacle> {
    let invalid = |message: String| ("InvalidFunction", message);
    let name: ApiName = function
        .name
        .parse()
        .map_err(|error| invalid(format!("{error}")))?;
    let found = context
        .api::<ConfigMap>(&database.namespace().unwrap_or_default())
        .get_opt(&function.config_map)
        .await;
    let found = found.map_err(|error| {
        (
            "Retrying",
            format!("cannot read its ConfigMap: {}", api_message(&error)),
        )
    })?;
    let code = code(function, found).map_err(invalid)?;
    let version = Version::of(&code).map_err(|error| invalid(error.to_string()))?;
    let deploying = (
        "Deploying",
        format!(
            "waiting until every worker has compiled version {}",
            version.short()
        ),
    );
    match current {
        Some(Deployment {
            active: Some(active),
            pending: None,
            ..
        }) if *active == version => Ok(()),
        Some(Deployment {
            pending: Some(pending),
            ..
        }) if *pending == version => Err(deploying),
        Some(Deployment {
            rejected: Some((rejected, reason)),
            ..
        }) if *rejected == version => Err(invalid(reason.clone())),
        _ => {
            let (Connection { client, node, .. }, command) = (
                &target.connection,
                Command::Deploy {
                    name,
                    code: STANDARD.encode(code),
                },
            );
            client
                .queue_command::<Deployment>(node, &target.name, &command)
                .await
                .map_err(retrying)?;
            Err(deploying)
        }
    }
}

fn code(function: &Function, config_map: Option<ConfigMap>) -> Result<Vec<u8>, String> {
    let name = &function.config_map;
    let config_map = config_map.ok_or_else(|| format!("there is no ConfigMap {name}; create it with kubectl create configmap {name} --from-file FILE.wasm"))?;
    let mut files = config_map.binary_data.unwrap_or_default();
    let keys = Vec::from_iter(files.keys().cloned());
    let key = function.key.as_ref().or(keys.first().filter(|_| keys.len() == 1));
    let code = key.and_then(|key| files.remove(key)).map(|code| code.0);
    code.ok_or_else(|| {
        format!(
            "set key to a file in the binaryData of the ConfigMap {name}, which has [{}]",
            keys.join(", ")
        )
    })
}
