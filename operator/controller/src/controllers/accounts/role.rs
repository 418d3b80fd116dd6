//! The controller of `PliantRole`.

use std::sync::Arc;

use kube::ResourceExt;
use kube::runtime::controller::Action;
use pliant_crds::{PliantRole, PliantRoleStatus};
use pliantdb_core::RoleName;
use pliantdb_core::access::Permission;

use super::{Blocked, conclude, confinement, delete, deletes, parse, prepare, release};
use crate::runtime::connection::Connection;
use crate::runtime::error::Error;
use crate::runtime::resource_loop::KindContext;
use crate::runtime::{resource_events, resources};

pub(super) async fn reconcile(
    cached: Arc<PliantRole>,
    context: Arc<KindContext<PliantRole>>,
) -> Result<Action, Error> {
    let Some(role) = resources::read::<PliantRole>(&context.shared, &*cached, &cached.name_any()).await?
    else {
        return Ok(Action::await_change());
    };
    let before = role.status.clone().unwrap_or_default();
    let Some((ready, requeue)) = conclude(&role, &before.conditions, &apply(&context, &role).await) else {
        return Ok(Action::await_change());
    };
    let status = PliantRoleStatus {
        observed_generation: role.metadata.generation,
        conditions: vec![ready],
        role_name: Some(role.subject().name),
    };
    resources::write_status(&context.shared, &role, role.status.as_ref(), &status).await?;
    resource_events::conditions(&context.shared, &role, &before.conditions, &status.conditions).await;
    Ok(Action::requeue(requeue))
}

async fn apply(context: &KindContext<PliantRole>, role: &PliantRole) -> Result<(), Blocked> {
    let (policy, subject) = (role.spec.deletion_policy, role.subject());
    if role.metadata.deletion_timestamp.is_some() {
        if deletes(role, policy) {
            delete(&context.shared, role, "roles").await?;
        }
        return release(&context.shared, role).await;
    }
    let (_, connection) = prepare(context, role, policy).await?;
    let name: RoleName = parse("name", &subject.name)?;
    let permissions = role.spec.permissions.iter().enumerate().map(|(index, text)| {
        let field = format!("permissions[{index}]");
        let given = parse(&field, text)?;
        match subject.tenant {
            Some(_) => confinement::permission(&subject.prefix(), &given)
                .map_err(|error| ("InvalidSpec", format!("spec.{field}: {error}"))),
            None => Ok(given),
        }
    });
    let permissions: Vec<Permission> = permissions.collect::<Result<_, _>>()?;
    set(&connection, &name, &permissions).await
}

/// Creates or changes a role, unless it has these permissions.
pub(super) async fn set(
    connection: &Connection,
    name: &RoleName,
    permissions: &[Permission],
) -> Result<(), Blocked> {
    let Connection { client, node, .. } = connection;
    let covers =
        |all: &[Permission], some: &[Permission]| some.iter().all(|permission| all.contains(permission));
    let live = client
        .roles(node)
        .await?
        .into_iter()
        .find(|live| live.name == *name);
    if !live
        .is_some_and(|live| covers(&live.permissions, permissions) && covers(permissions, &live.permissions))
    {
        client.set_role(node, name, permissions).await?;
    }
    Ok(())
}
