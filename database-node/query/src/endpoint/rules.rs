//! Decides which row rules hold for each collection that an endpoint touches.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pliantdb_core::CollectionName;

use crate::error::{At, SchemaError, ensure};
use crate::expression::{Variables, syntax, tree};
use crate::planning::condition::Condition;
use crate::planning::lookup::Scope;
use crate::planning::query::Query;
use crate::schema::collection::Collection;
use crate::schema::definition::{self, Fields, WriteStep};
use crate::schema::model::Compiler;
use crate::values::path::{Shape, Warnings};

/// Ends the path of the query that finds the links of a many-to-many include.
pub(super) const THROUGH: &str = ".(through)";

fn compares_claims(rule: &str) -> bool {
    let compares = |tree| {
        !tree::names(&tree, "doc").is_empty() && tree::names(&tree, "user").contains(&"claims".to_owned())
    };
    syntax::parse(rule).is_ok_and(compares)
}

/// What the queries of one endpoint share.
pub(crate) struct Context<'a> {
    pub(super) compiler: &'a Compiler,
    /// The endpoint's path in the definition.
    pub(crate) at: &'a str,
    pub(super) endpoint: &'a definition::Endpoint,
    /// The collection of `from`, or of the first write step.
    pub(super) root: &'a Arc<Collection>,
    /// The top-level fields and the relations that the endpoint's rule reads.
    rule_fields: BTreeSet<String>,
    /// Whether that rule separates the documents of different users, or the root's own rule those of different tenants.
    separates_users: bool,
    /// The conditions of that rule that do not read the document.
    pub(super) caller_rule: Vec<Condition>,
    /// Whether something other than an expression is an extended part.
    pub(super) is_extended: Cell<bool>,
    /// The collections that expressions other than rules read through relations.
    pub(crate) looked_up: RefCell<BTreeSet<CollectionName>>,
    /// The paths of the includes that have their own rule, with their collections.
    pub(super) restricted_includes: RefCell<BTreeMap<String, CollectionName>>,
}

impl<'a> Context<'a> {
    pub(super) fn new(
        compiler: &'a Compiler,
        at: &'a str,
        endpoint: &'a definition::Endpoint,
        root: &'a Arc<Collection>,
    ) -> Result<Self, SchemaError> {
        let mut context = Self {
            compiler,
            at,
            endpoint,
            root,
            rule_fields: BTreeSet::new(),
            separates_users: root.definition.rule.as_deref().is_some_and(compares_claims),
            caller_rule: Vec::new(),
            is_extended: Cell::new(false),
            looked_up: RefCell::default(),
            restricted_includes: RefCell::default(),
        };
        if let Some(rule) = &endpoint.access.rule {
            context.analyze_rule(rule).at(format_args!("{at}.access.rule"))?;
        }
        Ok(context)
    }

    /// Checks the endpoint's rule for documents with any fields. A condition on a relation is checked with each collection.
    fn analyze_rule(&mut self, rule: &str) -> Result<(), String> {
        let whole = syntax::parse(rule)?;
        let warnings = Warnings::default();
        let variables = Variables {
            doc: Some(Shape::untyped(&warnings)),
            params: Some(&self.endpoint.parameters),
        };
        for source in syntax::conjuncts(rule) {
            let names = tree::names(&syntax::parse(source)?, "doc");
            if !names.iter().any(|name| self.is_relation(name)) {
                let condition = Condition::parse(source, variables)?;
                self.require_extended(condition.expression.is_extended());
                self.caller_rule.extend(names.is_empty().then_some(condition));
            }
            self.rule_fields.extend(names);
        }
        self.separates_users |= !self.rule_fields.is_empty() && !tree::names(&whole, "user").is_empty();
        Ok(())
    }

    /// Whether a name in the endpoint's rule stands for a relation. If the root does not declare it, a later step decides.
    fn is_relation(&self, name: &str) -> bool {
        let has_relation = |collection: &Arc<Collection>| collection.definition.relations.contains_key(name);
        let mut written = self.endpoint.write.iter().flat_map(WriteStep::collections);
        has_relation(self.root)
            || (!self.root.definition.fields.contains_key(name)
                && written.any(|collection| self.compiler.collection(collection).is_ok_and(has_relation)))
    }

    /// A lookup belongs to no include, so it would reveal the documents that only the rule of one hides.
    pub(super) fn check_include_rules(&self) -> Result<(), SchemaError> {
        self.restricted_includes.borrow().iter().try_for_each(|(at, collection)| {
            ensure(
                !self.looked_up.borrow().contains(collection),
                format_args!("{at}.rule"),
                format_args!(
                    "it holds only for this include, but the endpoint also filters, sorts or computes by {collection}; move it to collections.{collection}.rule, or to the include's where if callers may learn of the other documents"
                ),
            )
        })
    }

    pub(super) fn require_extended(&self, is_needed: bool) {
        self.is_extended.update(|before| before || is_needed);
    }

    pub(super) fn served(&self, query: Query) -> Result<Arc<Query>, SchemaError> {
        self.require_extended(query.check_served()?);
        Ok(Arc::new(query))
    }

    pub(crate) fn budget(&self) -> Option<u64> {
        self.endpoint
            .fallback
            .as_ref()
            .map(|fallback| fallback.scan.max_documents)
    }

    fn scope(&self, is_rule: bool) -> Scope<'_> {
        Scope {
            compiler: self.compiler,
            context: Some(self),
            is_rule,
            depth: 0,
        }
    }

    pub(super) fn shape<'c>(&'c self, collection: &'c Collection) -> Shape<'c> {
        self.scope(false).shape(collection)
    }

    fn parse(
        &self,
        source: Option<&str>,
        shape: Shape<'_>,
        params: &Fields,
    ) -> Result<Vec<Condition>, String> {
        source.map_or(Ok(Vec::new()), |source| {
            Condition::parse_all(
                source,
                Variables {
                    doc: Some(shape),
                    params: Some(params),
                },
            )
        })
    }

    /// The collection's rule, and `own` or else the endpoint's. The latter holds wherever its fields are declared.
    pub(crate) fn rules(
        &self,
        at: &str,
        collection: &Collection,
        own: Option<&str>,
    ) -> Result<Vec<Condition>, SchemaError> {
        let (shape, params) = (self.scope(true).shape(collection), &self.endpoint.parameters);
        let mut conditions = self.compiler.rule_of(collection, Some(self))?;
        let is_declared = self.rule_fields.iter().any(|name| {
            if collection.definition.relations.contains_key(name) {
                self.is_relation(name)
            } else {
                collection.definition.fields.contains_key(name)
                    && !self.root.definition.relations.contains_key(name)
            }
        });
        let inherited = self.endpoint.access.rule.as_deref();
        let inherited = inherited.filter(|_| is_declared || collection.name == self.root.name);
        conditions.extend(match own {
            Some(_) => self.parse(own, shape, params).at(format_args!("{at}.rule"))?,
            None => self
                .parse(inherited, shape, params)
                .at(format_args!("{}.access.rule", self.at))?,
        });
        let is_deliberate = |rule: &Condition| !rule.user_fields().is_empty() || rule.source.trim() == "true";
        if !self.separates_users || conditions.iter().any(is_deliberate) {
            return Ok(conditions);
        }
        match (own, inherited) {
            (Some(_), None) => Ok(conditions),
            (Some(own), Some(inherited)) => Err(SchemaError::new(
                format!("{at}.rule"),
                format!(
                    "it replaces the endpoint's rule, so callers would reach each other's documents; keep both with rule: {:?}, or write {:?} if they may",
                    format!("({inherited}) && ({own})"),
                    format!("true && ({own})"),
                ),
            )),
            (None, _) => Err(self.uncovered(at, collection)),
        }
    }

    fn uncovered(&self, at: &str, collection: &Collection) -> SchemaError {
        let name = &collection.name;
        // A lookup has the endpoint's path. Like the links of an include, it has no key for a rule.
        let (key, kept) = if at == self.at || at.ends_with(THROUGH) {
            (
                format!("collections.{name}.rule"),
                collection.definition.rule.as_deref(),
            )
        } else {
            ("rule".to_owned(), None)
        };
        let open = kept.map_or("true".to_owned(), |rule| format!("true && ({rule})"));
        SchemaError::new(
            at,
            format!(
                "the rule that separates the callers of {} does not hold for {name}, so they would reach each other's documents; set {key} to a rule that reads user, or to {open:?} if they may",
                self.root.name
            ),
        )
    }

    /// A query with its `where` and its row rules.
    pub(super) fn query(
        &self,
        at: &str,
        collection: &Arc<Collection>,
        (filter, rule): (Option<&str>, Option<&str>),
        params: &Fields,
    ) -> Result<Query, SchemaError> {
        let mut conditions = self
            .parse(filter, self.shape(collection), params)
            .at(format_args!("{at}.where"))?;
        conditions.extend(self.rules(at, collection, rule)?);
        Ok(Query {
            conditions,
            budget: self.budget(),
            ..Query::new(at.to_owned(), collection)
        })
    }
}
