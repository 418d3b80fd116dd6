//! Translates a tenant's roles and permissions, so that they reach only the databases with its prefix. Pure.

use pliantdb_core::RoleName;
use pliantdb_core::access::{Action, Permission, Scope, administrator, reader, tenant, writer};

use crate::runtime::tenants::check_name;

/// A role in the cluster, with its permissions if no PliantRole declares them.
pub(super) type Role = (RoleName, Option<Vec<Permission>>);

/// `create` is left out, because only a PliantDatabase counts against `maxDatabases`.
pub(super) fn permission(prefix: &str, given: &Permission) -> Result<Permission, String> {
    let mut scope = given.scope().clone();
    let database = match &mut scope {
        Scope::Everything | Scope::Server => {
            return Err(format!(
                "a tenant has no permissions on {}; name a database of this namespace, or write \"database *\" for all",
                given.scope()
            ));
        }
        Scope::Database(database)
        | Scope::Collection(database, _)
        | Scope::View(database, ..)
        | Scope::Keys(database, _)
        | Scope::Topic(database, _)
        | Scope::Api(database, _) => database,
    };
    check_name(&database.to_string())?;
    *database = parse(&format!("{prefix}{database}"))?;
    let actions = given.actions().iter().filter(|action| *action != Action::Create);
    match Vec::from_iter(actions.map(Action::as_str)).join(",").as_str() {
        "" => Err("a tenant cannot grant create; apply a PliantDatabase instead".into()),
        actions => parse(&format!("{actions} on {scope}")),
    }
}

/// The roles that a user with the roles `given` gets.
pub(super) fn roles(prefix: &str, given: &[RoleName]) -> Result<Vec<Role>, String> {
    let confined = given.iter().map(|role| {
        check_name(role.as_str())?;
        let actions = if *role == administrator() {
            return Err(
                "a tenant cannot have the role administrator; use writer, reader or a PliantRole".into(),
            );
        } else if *role == writer() {
            Some("read,write,delete,subscribe,publish,call")
        } else {
            (*role == reader()).then_some("read,subscribe")
        };
        let permission = actions.map(|actions| parse(&format!("{actions} on database {prefix}*")));
        Ok((
            parse(&format!("{prefix}{role}"))?,
            permission.transpose()?.map(|one| vec![one]),
        ))
    });
    confined.chain([Ok((tenant(), Some(Vec::new())))]).collect()
}

fn parse<T: std::str::FromStr<Err: std::fmt::Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_reach_only_the_tenants_databases() {
        for (given, expected) in [
            (
                "read on collection orders/*",
                Some("read on collection a__orders/*"),
            ),
            ("read on view */c/v", Some("read on view a__*/c/v")),
            ("write on keys o*/k", Some("write on keys a__o*/k")),
            ("publish on topic */t.**", Some("publish on topic a__*/t.**")),
            ("call on api orders/buy", Some("call on api a__orders/buy")),
            ("create,drop on database *", Some("drop on database a__*")),
            ("create on database orders", None),
            ("read on database b__orders", None),
            ("read on everything", None),
            ("administer on server", None),
        ] {
            let found = permission("a__", &given.parse().expect("a permission")).ok();
            assert_eq!(
                found.map(|found| found.to_string()).as_deref(),
                expected,
                "{given}"
            );
        }
    }

    #[test]
    fn roles_are_the_tenants_own() {
        let of = |role: &str| roles("a__", &[role.parse().expect("a name")]);
        assert!(of("administrator").is_err() && of("b__clerk").is_err());
        let marker = (tenant(), Some(Vec::new()));
        assert_eq!(
            of("clerk"),
            Ok(vec![(parse("a__clerk").expect("a name"), None), marker])
        );
        let reads = parse("read,subscribe on database a__*").expect("a permission");
        assert_eq!(of("reader").expect("allowed")[0].1, Some(vec![reads]));
    }
}
