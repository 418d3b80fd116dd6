//! Every request is allowed by exactly the permissions that it needs.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::examples::{KINDS, kind, table};
use super::*;
use crate::protocol::{Secret, ServerRequest};
use crate::{Rejection, Request, RoleName};

fn permissions(texts: &[&str]) -> Permissions {
    texts
        .iter()
        .map(|text| text.parse::<Permission>().unwrap())
        .collect()
}

fn allows(permissions: &Permissions, call: &ServerRequest) -> bool {
    needed(call).iter().all(|need| permissions.allow(need))
}

#[test]
fn each_request_needs_exactly_its_permissions() {
    let table = table();
    let kinds: BTreeSet<_> = table.iter().map(|(call, _)| kind(call)).collect();
    assert!(
        kinds.iter().copied().eq(0..KINDS),
        "the table lacks a kind: {kinds:?}"
    );
    let unrelated: Vec<_> = [
        "all on database other",
        "all on collection */other",
        "all on collection other/*",
        "all on view */*/other",
        "all on keys */other",
        "all on topic */other.**",
        "all on api */other",
    ]
    .into();
    for (call, sufficient) in &table {
        assert!(allows(&Permissions::everything(), call), "{call:?}");
        assert!(
            allows(&permissions(sufficient), call),
            "{call:?} with {sufficient:?}"
        );
        if sufficient.is_empty() {
            continue;
        }
        assert!(!allows(&Permissions::default(), call), "{call:?} with nothing");
        for left_out in 0..sufficient.len() {
            let mut fewer = sufficient.to_vec();
            fewer.remove(left_out);
            assert!(
                !allows(&permissions(&fewer), call),
                "{call:?} with only {fewer:?}"
            );
        }
        // Neither all other actions nor all actions on unrelated resources suffice.
        for need in needed(call) {
            let Need::Action(needed, _) = need else { continue };
            let others = Action::ALL.into_iter().filter(|action| *action != needed);
            let others: Permissions = others
                .map(|action| format!("{action} on everything").parse::<Permission>().unwrap())
                .chain(
                    unrelated
                        .iter()
                        .map(|text| text.parse().unwrap())
                        .filter(|permission: &Permission| !permission.gives(&need)),
                )
                .collect();
            assert!(!allows(&others, call), "{call:?} without {need}");
        }
    }
    // Permissions on unrelated resources suffice only for `Need::Any`.
    for (call, _) in &table {
        let is_any = needed(call).iter().all(|need| matches!(need, Need::Any(_)));
        assert!(is_any || !allows(&permissions(&unrelated), call), "{call:?}");
    }
}

#[test]
fn scopes_include_nested_resources() {
    let (all_of_shop, orders) = (
        permissions(&["all on database shop"]),
        permissions(&["read on collection shop/orders"]),
    );
    for (call, _) in table() {
        let is_in_database = needed(&call)
            .iter()
            .all(|need| !matches!(need, Need::Action(_, Resource::Server)));
        assert_eq!(allows(&all_of_shop, &call), is_in_database, "{call:?}");
        if let ServerRequest::Request {
            request: Request::Query { .. } | Request::Reduce(_),
            ..
        } = call
        {
            assert!(allows(&orders, &call), "{call:?}");
        }
    }
}

#[test]
fn invalid_permissions_suggest_the_fix() {
    for (text, parts) in [
        ("", &["read,write on collection shop/orders"][..]),
        ("read", &["read,write on"]),
        ("read on", &["read,write on"]),
        ("read on shop", &["\"shop\"", "database, collection"]),
        (
            "read on server",
            &["\"read\"", "list, administer, backup, monitor, or all"],
        ),
        ("reed on database shop", &["\"reed\"", "read, write"]),
        ("read, on database shop", &["\"\" is not an action"]),
        ("read on collection orders", &["collection DATABASE/COLLECTION"]),
        ("read on collection shop/a*b", &["\"a*b\"", "'*'"]),
        ("read on collection shop/_x", &["\"_x\""]),
        ("read on database ", &["\"\""]),
        ("read on view shop/orders", &["DATABASE/COLLECTION/VIEW"]),
        ("all on everything else", &["nothing can follow everything"]),
        ("subscribe on topic shop/a.**.b", &["pattern of topics"]),
    ] {
        let error = text.parse::<Permission>().unwrap_err().to_string();
        for part in parts {
            assert!(error.contains(part), "{text:?}: {error}");
        }
    }
    let long = format!("{} on everything", "x".repeat(10_000));
    assert!(long.parse::<Permission>().unwrap_err().to_string().len() < 1000);
    let written = |text: &str| text.parse::<Permission>().unwrap().to_string();
    assert_eq!(
        written("delete, read ,write on collection  a/*"),
        "all on collection a/*"
    );
    assert_eq!(written("write,read on keys a/b"), "read,write on keys a/b");
}

fn apply(accounts: &mut Accounts, change: AccountsChange) -> Result<Vec<Account>, Rejection> {
    let before = accounts.clone();
    let result = accounts.change(&change);
    if result.is_err() {
        assert_eq!(*accounts, before, "a rejected change has no effect");
    }
    result
}

fn set_user(name: &str, roles: &[&str], password: Option<&str>) -> AccountsChange {
    AccountsChange::SetUser {
        name: name.parse().unwrap(),
        change: UserChange {
            password: password.map(Secret::new),
            roles: Some(roles.iter().map(|role| role.parse().unwrap()).collect()),
            is_disabled: None,
        },
        must_exist: false,
    }
}

#[test]
fn account_changes_enforce_invariants() {
    let mut accounts = Accounts::default();
    let role = |name: &str| -> RoleName { name.parse().unwrap() };
    assert!(accounts.has_no_users());
    assert_eq!(
        apply(
            &mut accounts,
            set_user("ada", &["administrator", "clerk"], Some("hash"))
        ),
        Err(Rejection::UnknownRole { role: role("clerk") })
    );
    let set_role = |name: &str, permission: &str| AccountsChange::SetRole {
        name: role(name),
        permissions: vec![permission.parse().unwrap()],
    };
    apply(&mut accounts, set_role("clerk", "read on collection shop/orders")).unwrap();
    for built_in in ["administrator", "writer", "reader"] {
        let refused = apply(&mut accounts, set_role(built_in, "all on everything"));
        assert_eq!(refused, Err(Rejection::BuiltInRole { role: role(built_in) }));
    }
    apply(
        &mut accounts,
        set_user("ada", &["administrator", "clerk"], Some("hash")),
    )
    .unwrap();
    apply(&mut accounts, set_user("alan", &["clerk", "reader"], None)).unwrap();
    let Err(Rejection::RoleInUse { holder, .. }) =
        apply(&mut accounts, AccountsChange::DeleteRole { name: role("clerk") })
    else {
        panic!("it is in use");
    };
    assert_eq!(holder, "the user \"ada\"");

    // One administrator who can log in must remain.
    let last = Err(Rejection::LastAdministrator {
        user: "ada".parse().unwrap(),
    });
    let disable = |name: &str, is_disabled| AccountsChange::SetUser {
        name: name.parse().unwrap(),
        change: UserChange {
            is_disabled: Some(is_disabled),
            ..UserChange::default()
        },
        must_exist: true,
    };
    let delete = |name: &str| AccountsChange::DeleteUser {
        name: name.parse().unwrap(),
    };
    apply(&mut accounts, set_user("alan", &["administrator"], None)).unwrap();
    assert_eq!(apply(&mut accounts, delete("ada")), last);
    assert_eq!(apply(&mut accounts, disable("ada", true)), last);
    assert_eq!(apply(&mut accounts, set_user("ada", &[], None)), last);
    apply(&mut accounts, set_user("alan", &["administrator"], Some("hash"))).unwrap();
    apply(&mut accounts, disable("ada", true)).unwrap();
    assert!(apply(&mut accounts, delete("alan")).is_err());
    assert!(
        apply(&mut accounts, disable("grace", true)).is_err(),
        "the user must exist"
    );

    // Omitted fields keep their values.
    apply(&mut accounts, disable("ada", false)).unwrap();
    let ada = accounts.user(&"ada".parse().unwrap()).unwrap();
    assert_eq!(
        (ada.password.as_ref().unwrap().expose(), ada.roles.len()),
        ("hash", 2)
    );

    // API keys are deleted with their user.
    let key = |owner, byte| ApiKey {
        hash: KeyHash([byte; 32]),
        owner,
        expires_ms: None,
    };
    let add = |name: &str, key| AccountsChange::AddApiKey {
        name: name.parse().unwrap(),
        key,
    };
    apply(
        &mut accounts,
        add("own", key(KeyOwner::User("ada".parse().unwrap()), 1)),
    )
    .unwrap();
    apply(
        &mut accounts,
        add("ci", key(KeyOwner::Roles([role("clerk")].into()), 2)),
    )
    .unwrap();
    assert!(matches!(
        apply(&mut accounts, add("ci", key(KeyOwner::Roles(BTreeSet::new()), 3))),
        Err(Rejection::ApiKeyExists { .. })
    ));
    assert!(
        apply(
            &mut accounts,
            add("x", key(KeyOwner::User("nobody".parse().unwrap()), 3))
        )
        .is_err()
    );
    assert!(
        apply(
            &mut accounts,
            add("x", key(KeyOwner::Roles([role("nothing")].into()), 3))
        )
        .is_err()
    );
    assert_eq!(accounts.key_by_hash(&KeyHash([2; 32])).unwrap().0.as_str(), "ci");
    assert_eq!(apply(&mut accounts, delete("ada")).unwrap().len(), 2);
    assert!(accounts.key_by_hash(&KeyHash([1; 32])).is_none());
    let Err(Rejection::RoleInUse { holder, .. }) =
        apply(&mut accounts, AccountsChange::DeleteRole { name: role("clerk") })
    else {
        panic!("it is in use");
    };
    assert_eq!(holder, "the API key \"ci\"");
    apply(
        &mut accounts,
        AccountsChange::DeleteApiKey {
            name: "ci".parse().unwrap(),
        },
    )
    .unwrap();
    apply(&mut accounts, AccountsChange::DeleteRole { name: role("clerk") }).unwrap();
    assert!(apply(&mut accounts, AccountsChange::DeleteRole { name: role("clerk") }).is_err());

    // The anonymous role always exists, and allows nothing by default.
    assert_eq!(accounts.role(&anonymous()), Some(Permissions::default()));
    apply(&mut accounts, set_role("anonymous", "call on api shop/search")).unwrap();
    assert!(!accounts.role(&anonymous()).unwrap().is_empty());
    assert_eq!(accounts.roles().count(), 4);
    assert!(
        !format!("{accounts:?}").contains("hash\""),
        "no secret is printed"
    );
}

#[test]
fn built_in_roles_allow_the_documented_requests() {
    let accounts = Accounts::default();
    for (call, _) in table() {
        let allowed = |role: RoleName| allows(&accounts.permissions([&role]), &call);
        assert!(allowed(administrator()), "{call:?}");
        let changes_data = matches!(&call, ServerRequest::Request { request, .. } if request.is_write())
            || matches!(kind(&call), 16 | 24 | 26);
        let is_privileged = matches!(kind(&call), 1 | 3 | 4 | 7 | 30..=39);
        assert_eq!(allowed(writer()), !is_privileged, "{call:?}");
        assert_eq!(allowed(reader()), !is_privileged && !changes_data, "{call:?}");
    }
}

/// A reference implementation that decides from the strings alone.
fn model_allows(permission: &str, action: &str, resource: &str) -> bool {
    let (actions, scope) = permission.split_once(" on ").unwrap();
    let (kind, path) = scope.split_once(' ').unwrap_or((scope, ""));
    let (of_kind, of_path) = resource.split_once(' ').unwrap_or((resource, ""));
    let matches = |pattern: &str, name: &str| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => pattern == name,
    };
    let (parts, names): (Vec<_>, Vec<_>) = (path.split('/').collect(), of_path.split('/').collect());
    let includes = match kind {
        "everything" => true,
        "server" => of_kind == "server",
        "database" => of_kind != "server",
        "collection" => of_kind == "collection" || of_kind == "view",
        kind => kind == of_kind,
    };
    let all_match = parts
        .iter()
        .zip(&names)
        .all(|(pattern, name)| pattern.is_empty() || matches(pattern, name));
    includes && all_match && (actions == "all" || actions.split(',').any(|one| one == action))
}

proptest! {
    #[test]
    fn authorization_matches_the_reference_model(
        scopes in proptest::collection::vec(
            ("everything|server|database|collection|view|keys|api", proptest::array::uniform3("\\*|a\\*?|ab\\*?|b"), any::<u16>()),
            0..4,
        ),
        (of, names, action) in (0..6_usize, proptest::array::uniform3("a|ab|abc|b"), 0..13_usize),
    ) {
        let texts: Vec<_> = scopes.iter().map(|(kind, parts, bits)| {
            let path = match kind.as_str() {
                "everything" | "server" => String::new(),
                "database" => format!(" {}", parts[0]),
                "view" => format!(" {}", parts.join("/")),
                _ => format!(" {}/{}", parts[0], parts[1]),
            };
            let scope = format!("{kind}{path}");
            let possible = format!("all on {scope}").parse::<Permission>().unwrap().actions();
            let some: Vec<_> = possible.iter().enumerate().filter(|(at, _)| bits & (1 << at) != 0).map(|(_, action)| action.as_str()).collect();
            let actions = if some.is_empty() { "all".to_owned() } else { some.join(",") };
            format!("{actions} on {scope}")
        }).collect();
        let texts: Vec<_> = texts.iter().map(String::as_str).collect();
        let (database, collection, view) = (names[0].parse().unwrap(), names[1].parse().unwrap(), names[2].parse().unwrap());
        let (namespace, api) = (names[1].parse().unwrap(), names[1].parse().unwrap());
        let resource = match of {
            0 => Resource::Server,
            1 => Resource::Database(&database),
            2 => Resource::Collection(&database, &collection),
            3 => Resource::View(&database, &collection, &view),
            4 => Resource::Keys(&database, &namespace),
            _ => Resource::Api(&database, &api),
        };
        let action = Action::ALL[action];
        let allowed = permissions(&texts).allow(&Need::Action(action, resource));
        let is_named = texts.iter().any(|text| {
            // "all" covers only the actions that apply to the scope.
            let possible = text.parse::<Permission>().unwrap().actions().contain(action);
            possible && model_allows(text, action.as_str(), &resource.to_string())
        });
        prop_assert_eq!(allowed, is_named, "{:?} {} on {}", texts, action, resource);
        for text in texts {
            let permission: Permission = text.parse().unwrap();
            prop_assert_eq!(permission.to_string().parse::<Permission>().unwrap(), permission);
        }
    }
}
