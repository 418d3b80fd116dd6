//! Compiled endpoints.

mod audience;
mod filtered_counts;
mod function;
mod inline_backoff;
pub(crate) mod inventory;
pub(crate) mod merge;
mod omissions;
mod reads;
mod response;
pub(crate) mod route;
pub(crate) mod rules;
mod steps;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use pliantdb_core::access::Action;
use pliantdb_core::{ApiName, CollectionName, Error};

use self::inline_backoff::InlineBackoff;
use self::inventory::Inventory;
use self::omissions::Omissions;
pub(crate) use self::reads::{Include, Node};
pub(crate) use self::response::Returning;
use self::rules::Context;
pub(crate) use self::steps::{Step, StepKind};
use crate::error::{At, SchemaError, ensure};
use crate::execution::call::{OFFSET, RESERVED_PARAMETERS};
use crate::limits::{DEFAULT_LIMIT, MAX_ITEMS, MAX_OFFSET};
use crate::planning::condition::Condition;
use crate::planning::footprint::Footprint;
use crate::planning::query::Query;
use crate::schema::definition::{self, Field, FieldType, Fields};
use crate::schema::model::Compiler;
use crate::schema::validation::check_fields;
use route::Route;

#[derive(Debug)]
pub struct Endpoint {
    pub(crate) name: ApiName,
    pub(crate) version: u32,
    pub(crate) definition: definition::Endpoint,
    pub(crate) route: Option<Route>,
    pub(crate) operation: Operation,
    /// The declared ones, and `offset`.
    pub(crate) parameters: Fields,
    pub(crate) inventory: Inventory,
    /// Whether it has an [extended part](crate::Definition::extended_part).
    pub(crate) is_extended: bool,
    /// The conditions of the row rule that do not read the document.
    pub(crate) caller_rule: Vec<Condition>,
    pub(crate) rule_admits_users: bool,
    pub(crate) omissions: Omissions,
    /// See [`crate::Schema::is_short`].
    pub(crate) inline_backoff: InlineBackoff,
    pub(crate) footprint: OnceLock<Footprint>,
}

#[derive(Debug)]
pub(crate) enum Operation {
    Documents(Node),
    Aggregate(Arc<Query>, Vec<Include>),
    Write(Vec<Step>, Option<Returning>),
    Function,
    /// It does not compile, so every call fails.
    Faulty(SchemaError),
}

pub(crate) fn check_limit(limit: Option<usize>, at: &str) -> Result<(), SchemaError> {
    let limit = limit.unwrap_or(1);
    ensure(
        (1..=MAX_ITEMS).contains(&limit),
        format_args!("{at}.limit"),
        format_args!("it is {limit}, but must be 1 to {MAX_ITEMS}; callers get further pages with after"),
    )
}

/// Refuses the first key that is set.
pub(crate) fn refuse_keys<const N: usize>(
    at: &str,
    reason: &str,
    keys: [(&str, bool); N],
) -> Result<(), SchemaError> {
    keys.into_iter().try_for_each(|(key, is_set)| {
        ensure(
            !is_set,
            format_args!("{at}.{key}"),
            format_args!("does not apply to {reason}; remove it"),
        )
    })
}

fn accepted_parameters(definition: &definition::Endpoint) -> Fields {
    let offset = Field {
        description: Some("The number of items to skip.".to_owned()),
        minimum: Some(0.into()),
        maximum: Some(MAX_OFFSET.into()),
        ..Field::of(FieldType::Integer)
    };
    definition
        .parameters
        .clone()
        .into_iter()
        .chain(definition.total.then(|| (OFFSET.to_owned(), offset)))
        .collect()
}

/// For an endpoint without a function, returns the operation, the caller's rule and [`Context::is_extended`].
fn compile_queries(
    compiler: &Compiler,
    at: &str,
    definition: &definition::Endpoint,
) -> Result<(Operation, Vec<Condition>, bool), SchemaError> {
    refuse_keys(
        at,
        "an endpoint without a function",
        [("timeout", definition.timeout.is_some())],
    )?;
    let write = &definition.write;
    let first_written = write.first().and_then(|step| step.collections().next());
    let missing = || {
        "set from to the collection to read, write to a list of steps that insert, update or delete, or function to a function's name"
                .to_owned()
    };
    let root = definition
        .from
        .as_ref()
        .or(first_written)
        .ok_or_else(missing)
        .at(at)?;
    let root = compiler.collection(root).at(format_args!(
        "{at}.{}",
        if write.is_empty() { "from" } else { "write[0]" }
    ))?;
    let context = Context::new(compiler, at, definition, root)?;
    let is_aggregate = !definition.group_by.is_empty() || !definition.aggregate.is_empty();
    refuse_keys(
        at,
        "an endpoint without groupBy or aggregate",
        [("having", definition.having.is_some() && !is_aggregate)],
    )?;
    let (compute, select) = (
        ("compute", !definition.compute.is_empty()),
        ("select", !definition.select.is_empty()),
    );
    let operation = if !write.is_empty() {
        refuse_keys(
            at,
            "an endpoint that writes",
            [
                ("from", definition.from.is_some()),
                ("where", definition.filter.is_some()),
                ("sort", !definition.sort.is_empty()),
                ("limit", definition.limit.is_some()),
                ("aggregate", is_aggregate),
                ("cache", definition.cache.is_some()),
                ("include", !definition.include.is_empty()),
                ("total", definition.total),
                compute,
                select,
            ],
        )?;
        let steps = steps::compile(&context, write)?;
        for (step, source) in steps.iter().zip(write) {
            filtered_counts::refuse(step, source.rule.as_deref().or(definition.access.rule.as_deref()))?;
        }
        let returning = definition
            .returning
            .as_ref()
            .map(|returning| Returning::compile(&context, &steps, returning))
            .transpose()?;
        Operation::Write(steps, returning)
    } else if is_aggregate {
        refuse_keys(at, "an aggregate", [compute, select])?;
        reads::aggregate(&context, definition)?
    } else {
        Operation::Documents(reads::documents(&context, definition)?)
    };
    context.check_include_rules()?;
    Ok((operation, context.caller_rule, context.is_extended.get()))
}

impl Endpoint {
    pub(crate) fn compile(
        compiler: &Compiler,
        version: u32,
        name: &ApiName,
        definition: &definition::Endpoint,
    ) -> Result<Self, SchemaError> {
        let at = format!("endpoints.{name}");
        let definition::Endpoint {
            parameters, access, ..
        } = definition;
        ensure(
            !crate::is_reserved(name.as_str()),
            &at,
            "names that start with pliantdb. are reserved; choose another",
        )?;
        check_fields(parameters, &format!("{at}.parameters"), false)?;
        for name in RESERVED_PARAMETERS
            .into_iter()
            .chain(definition.total.then_some(OFFSET))
        {
            ensure(
                !parameters.contains_key(name),
                format_args!("{at}.parameters.{name}"),
                "the name is reserved for paging and versions; choose another",
            )?;
        }
        ensure(
            !access.anonymous || access.roles.is_empty(),
            format_args!("{at}.access"),
            "anonymous: true admits every caller, so roles has no effect; remove one of them",
        )?;
        ensure(
            definition
                .rate_limit
                .as_ref()
                .is_none_or(|limit| limit.requests > 0),
            format_args!("{at}.rateLimit.requests"),
            "it must be at least 1",
        )?;
        let budget = definition
            .fallback
            .as_ref()
            .map(|fallback| fallback.scan.max_documents);
        ensure(
            budget != Some(0),
            format_args!("{at}.fallback.scan.maxDocuments"),
            "it must be at least 1",
        )?;
        check_limit(definition.limit, &at)?;
        response::check_keys(&at, definition)?;

        let (operation, caller_rule, is_extended) = match definition.function {
            Some(_) => (Operation::Function, function::compile(&at, definition)?, false),
            None => compile_queries(compiler, &at, definition)?,
        };
        let route = definition
            .path
            .as_deref()
            .map(|path| Route::parse(path, parameters))
            .transpose()
            .at(format_args!("{at}.path"))?;
        let inventory = Inventory::of(&operation);
        inventory.check_lookups_are_served()?;
        Ok(Self {
            rule_admits_users: audience::is_named(access),
            omissions: Omissions::of(&operation, &inventory, parameters),
            is_extended: is_extended
                || inventory.is_extended
                || definition.has_extended_keys()
                || caller_rule
                    .iter()
                    .any(|condition| condition.expression.is_extended()),
            inventory,
            parameters: accepted_parameters(definition),
            name: name.clone(),
            version,
            definition: definition.clone(),
            route,
            operation,
            caller_rule,
            inline_backoff: InlineBackoff::default(),
            footprint: OnceLock::new(),
        })
    }

    /// Takes the place of an endpoint that does not compile, at the same addresses.
    pub(crate) fn faulty(
        version: u32,
        name: &ApiName,
        definition: &definition::Endpoint,
        error: SchemaError,
    ) -> Self {
        let path = definition.path.as_deref();
        Self {
            name: name.clone(),
            version,
            definition: definition.clone(),
            route: path.and_then(|path| Route::parse(path, &definition.parameters).ok()),
            operation: Operation::Faulty(error),
            parameters: accepted_parameters(definition),
            inventory: Inventory::default(),
            is_extended: false,
            caller_rule: Vec::new(),
            rule_admits_users: audience::is_named(&definition.access),
            omissions: Omissions::default(),
            inline_backoff: InlineBackoff::default(),
            footprint: OnceLock::new(),
        }
    }

    pub(crate) fn fault(&self) -> Option<&SchemaError> {
        match &self.operation {
            Operation::Faulty(error) => Some(error),
            _ => None,
        }
    }

    /// Refuses an endpoint that an earlier release stored, and that this one does not accept.
    ///
    /// # Errors
    /// [`Error::Invalid`] with the error in its definition.
    pub fn check_usable(&self) -> Result<(), Error> {
        self.fault().map_or(Ok(()), |error| {
            Err(Error::Invalid(format!(
                "the endpoint {} is disabled until a corrected schema is applied: {error}",
                self.name
            )))
        })
    }

    #[must_use]
    pub fn name(&self) -> &ApiName {
        &self.name
    }

    /// The version of the model that declares it.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.version
    }

    #[must_use]
    pub fn definition(&self) -> &definition::Endpoint {
        &self.definition
    }

    #[must_use]
    pub fn is_write(&self) -> bool {
        !self.definition.write.is_empty() || self.definition.function.is_some()
    }

    /// What a caller would need in order to do the same without the endpoint.
    #[must_use]
    pub fn actions(&self) -> BTreeSet<(Action, &CollectionName)> {
        let reads = self
            .queries()
            .iter()
            .map(|query| (Action::Read, &query.collection.name));
        // These come from the definition, so that a faulty endpoint has them too.
        let steps = self.definition.write.iter();
        let writes = steps.flat_map(|step| {
            [
                (Action::Write, &step.insert),
                (Action::Write, &step.update),
                (Action::Write, &step.upsert),
                (Action::Read, &step.upsert),
                (Action::Read, &step.get),
                (Action::Delete, &step.delete),
            ]
        });
        let named = writes.chain([(Action::Read, &self.definition.from)]);
        reads
            .chain(named.filter_map(|(action, name)| Some((action, name.as_ref()?))))
            .collect()
    }

    pub(crate) fn steps(&self) -> &[Step] {
        match &self.operation {
            Operation::Write(steps, _) => steps,
            _ => &[],
        }
    }

    /// Whether it takes the parameters `after` and `limit`.
    pub(crate) fn is_paged(&self) -> bool {
        !self.is_write() && !self.definition.single
    }

    /// The most items of a page.
    pub(crate) fn limit(&self) -> usize {
        if self.definition.single {
            return 1;
        }
        self.definition
            .limit
            .unwrap_or(if matches!(self.operation, Operation::Aggregate(..)) {
                MAX_ITEMS
            } else {
                DEFAULT_LIMIT
            })
    }

    pub(crate) fn queries(&self) -> &[Arc<Query>] {
        &self.inventory.queries
    }
}
