//! CEL expressions over `doc`, `params`, `user` and `now`.
//!
//! Compiling replaces each path such as `doc.address.city` with a variable. An evaluation then converts only the values
//! that it needs, and a missing field is null.

mod analysis;
mod arithmetic;
mod check;
mod compiler;
mod corrections;
mod cost;
pub(crate) mod failure;
pub(crate) mod functions;
mod instrumentation;
pub(crate) mod pattern;
pub(crate) mod syntax;
mod time;
pub(crate) mod tree;
pub(crate) mod values;
mod verbatim;

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use cel::common::ast::{Expr, LiteralValue, operators};
use cel::{Context, Env, ExecutionError, IdedExpr, Value};
use chrono::DateTime;

use self::check::{Checker, Known};
use self::instrumentation::Program;
use self::verbatim::Verbatim;
use crate::execution::call::Arguments;
use crate::meter::{self, BYTES_PER_STEP, Enforcement, Stopped};
use crate::schema::definition::{Field, Fields};
use crate::values::json::{Doc, Object};
use crate::values::path::{FieldPath, Shape};

static ENV: LazyLock<Arc<Env>> = LazyLock::new(|| {
    let mut env = Env::stdlib();
    let declared = time::declare(&mut env)
        .and_then(|()| functions::declare(&mut env))
        .and_then(|()| corrections::declare(&mut env))
        .and_then(|()| cost::declare(&mut env));
    debug_assert!(declared.is_ok(), "{declared:?}");
    Arc::new(env)
});

/// The variables that an expression may use.
#[derive(Clone, Copy)]
pub(crate) struct Variables<'a> {
    pub(crate) doc: Option<Shape<'a>>,
    /// `None` outside a call, where there is no `user` and no `now` either. The ids of earlier steps start with `$`.
    pub(crate) params: Option<&'a Fields>,
}

#[derive(Debug, Clone)]
pub(crate) enum Input {
    Field(FieldPath),
    Parameter(FieldPath),
    User {
        keeps_nulls: bool,
        nullable: Vec<String>,
    },
    Now,
}

impl Input {
    /// A value of its type, if that is declared.
    fn example(&self) -> Option<Value> {
        match self {
            Self::Field(path) | Self::Parameter(path) => path.field.as_ref().map(values::example),
            Self::User { .. } => Some(values::to_cel(
                r#"{"id":"1","roles":["1"],"anonymous":false,"claims":{}}"#,
                None,
            )),
            Self::Now => Some(Value::Timestamp(DateTime::UNIX_EPOCH.into())),
        }
    }
}

/// One side of a comparison.
#[derive(Clone, Copy)]
pub(crate) enum Operand<'a> {
    Input(&'a Input),
    /// A member of a list or an object, or one of two values. It can be null.
    Part,
    Null,
}

#[derive(Debug, Clone)]
pub(crate) struct Expression {
    tree: IdedExpr,
    /// What is evaluated: `tree` with its [`corrections`] and its [`instrumentation`].
    program: Box<Program>,
    has_corrections: bool,
    enforcement: Enforcement,
    /// The variables of `tree`.
    inputs: Vec<(String, Input)>,
    /// A value of the result's type, if the check found it.
    result: Option<Value>,
    /// The field that a migration stores the result in.
    migrated: Option<Box<Field>>,
}

impl Expression {
    pub(crate) fn parse(source: &str, variables: Variables<'_>) -> Result<Self, String> {
        Self::compile(&syntax::parse(source)?, variables)
    }

    pub(crate) fn compile(tree: &IdedExpr, variables: Variables<'_>) -> Result<Self, String> {
        let mut expression = Self::unchecked(tree.clone(), variables)?;
        let undeclared = if variables.doc.is_some_and(Shape::is_untyped) {
            Known::Nothing
        } else {
            Known::Json
        };
        let checker = Checker {
            // A stored index must always compile.
            checks_division: variables.params.is_some(),
            ..expression.checker(&undeclared)
        };
        expression.result = checker.check(&expression.tree)?.example().cloned();
        Ok(expression)
    }

    fn checker(&self, undeclared: &Known) -> Checker<'_> {
        let known = |input: &Input| input.example().map_or(undeclared.clone(), Known::Like);
        Checker {
            variables: self
                .inputs
                .iter()
                .map(|(name, input)| (name.as_str(), known(input)))
                .collect(),
            checks_division: false,
        }
    }

    fn unchecked(mut tree: IdedExpr, variables: Variables<'_>) -> Result<Self, String> {
        let mut expression = Self {
            inputs: compiler::rewrite(&mut tree, variables)?,
            tree,
            program: Box::default(),
            has_corrections: false,
            enforcement: Enforcement::FailRequest,
            result: None,
            migrated: None,
        };
        let corrected = corrections::apply(&expression.tree, &expression.checker(&Known::Json));
        expression.has_corrections = corrected.is_some();
        *expression.program =
            Program::new(corrected.as_ref().unwrap_or(&expression.tree), &expression.inputs);
        Ok(expression)
    }

    /// Whether [`Expression::remove_corrections`] can change a result.
    pub(crate) fn has_corrections(&self) -> bool {
        self.has_corrections
    }

    /// Makes it compute what nodes before [`crate::CORRECTED_SCHEMA_VERSION`] do.
    pub(crate) fn remove_corrections(&mut self) {
        (*self.program, self.has_corrections) = (Program::new(&self.tree, &self.inputs), false);
    }

    /// Makes it compute a value for every document that nodes before [`crate::CORRECTED_SCHEMA_VERSION`] compute one for.
    pub(crate) fn remove_limits(&mut self) {
        self.enforcement = Enforcement::None;
    }

    /// Runs one evaluation within the limits. Its error names only the fields, because the caller may not read the schema.
    fn metered<T>(&self, work: impl FnOnce() -> Result<T, ExecutionError>) -> Result<T, ExecutionError> {
        let subject = || {
            let fields = self
                .fields()
                .flat_map(FieldPath::inputs)
                .map(|name| format!("doc.{name}"));
            let parameters = self.parameters().map(|path| format!("params.{path}"));
            let names = Vec::from_iter(fields.chain(parameters).collect::<BTreeSet<_>>());
            if names.is_empty() {
                "an expression".to_owned()
            } else {
                format!("the expression over {}", names.join(", "))
            }
        };
        meter::evaluate(self.enforcement, subject, work)?
    }

    /// The inputs that the program mentions, and how often.
    fn used_inputs(&self) -> impl Iterator<Item = (&String, &Input, usize)> {
        let inputs = self.inputs.iter().zip(&self.program.uses);
        inputs
            .filter(|(_, uses)| **uses > 0)
            .map(|((name, input), uses)| (name, input, *uses))
    }

    /// Compiles a step of a migration, without checking its types.
    pub(crate) fn migrating(
        source: &str,
        variables: Variables<'_>,
        target: Option<&Field>,
    ) -> Result<Self, String> {
        Ok(Self {
            migrated: target.cloned().map(Box::new),
            enforcement: Enforcement::FailEvaluation,
            ..Self::unchecked(syntax::parse(source)?, variables)?
        })
    }

    /// The fields of `doc` that it reads.
    pub(crate) fn fields(&self) -> impl Iterator<Item = &FieldPath> {
        self.inputs.iter().filter_map(|(_, input)| match input {
            Input::Field(path) => Some(path),
            _ => None,
        })
    }

    pub(crate) fn reads_now(&self) -> bool {
        self.inputs.iter().any(|(_, input)| matches!(input, Input::Now))
    }

    pub(crate) fn reads_user(&self) -> bool {
        self.inputs
            .iter()
            .any(|(_, input)| matches!(input, Input::User { .. }))
    }

    pub(crate) fn parameters(&self) -> impl Iterator<Item = &FieldPath> {
        self.inputs.iter().filter_map(|(_, input)| match input {
            Input::Parameter(path) => Some(path),
            _ => None,
        })
    }

    /// The operator and the operands of each `==`, `!=` and `in […]` between variables, their parts or null, in both orders.
    pub(crate) fn equalities(&self) -> Vec<(&str, Operand<'_>, Operand<'_>)> {
        let operand = |tree: &IdedExpr| match &tree.expr {
            Expr::Literal(LiteralValue::Null) => Some(Operand::Null),
            Expr::Ident(name) => Some(self.input(name).map_or(Operand::Part, Operand::Input)),
            _ => self.is_part(tree).then_some(Operand::Part),
        };
        let mut found = Vec::new();
        for call in syntax::calls(&self.tree) {
            let (operator, [left, right]) = (call.func_name.as_str(), call.args.as_slice()) else {
                continue;
            };
            let others = match (operator, &right.expr) {
                (operators::EQUALS | operators::NOT_EQUALS, _) => std::slice::from_ref(right),
                (operators::IN, Expr::List(list)) => list.elements.as_slice(),
                _ => continue,
            };
            for (one, other) in others
                .iter()
                .filter_map(|other| operand(left).zip(operand(other)))
            {
                found.extend([(operator, one, other), (operator, other, one)]);
            }
        }
        found
    }

    /// A value of the result's type, if the declarations determine it.
    pub(crate) fn example(&self) -> Option<Value> {
        let mut context = Context::with_env(Arc::clone(&ENV));
        for (name, input) in &self.inputs {
            if let Some(value) = input.example() {
                context.add_variable_from_value(name, value);
            }
        }
        let evaluate = || resolve(&context, &Program::new(&self.tree, &[]).tree).ok();
        let evaluated = meter::evaluate(Enforcement::FailEvaluation, String::new, evaluate).unwrap_or(None);
        evaluated
            .into_iter()
            .chain(self.result.clone())
            .find(|value| *value != Value::Null)
    }

    /// Whether it may take a list's member by its position.
    fn uses_positions(&self) -> bool {
        let is_name = |index: &IdedExpr| matches!(index.expr, Expr::Literal(LiteralValue::String(_)));
        syntax::calls(&self.tree)
            .iter()
            .any(|call| call.func_name == operators::INDEX && !call.args.last().is_some_and(is_name))
    }

    /// Fixes everything but `doc`, for a condition. A null claim counts as missing, because it would equal a missing field.
    pub(crate) fn bind(&self, arguments: &Arguments) -> Bound<'_> {
        self.bind_with(arguments, true)
    }

    fn bind_with(&self, arguments: &Arguments, is_condition: bool) -> Bound<'_> {
        let mut context = Context::with_env(Arc::clone(&ENV));
        let memory = self.metered(|| {
            self.add_arguments(&mut context, arguments, is_condition)?;
            Ok(meter::Arguments::hold(meter::bytes()))
        });
        Bound {
            expression: self,
            context,
            memory: memory.ok(),
        }
    }

    fn add_arguments(
        &self,
        context: &mut Context<'_, '_>,
        arguments: &Arguments,
        is_condition: bool,
    ) -> Result<(), Stopped> {
        let mut params = None;
        for (name, input, _) in self.used_inputs() {
            match input {
                Input::User { .. } => cost::convert(&arguments.user, None, 1)?,
                Input::Parameter(_) => meter::spend(arguments.params.len() / BYTES_PER_STEP, 0)?,
                Input::Field(_) | Input::Now => {}
            }
            let value = match input {
                Input::Field(_) => continue,
                Input::Parameter(path) => read(
                    path,
                    params.get_or_insert_with(|| Doc::new("", &arguments.params)),
                    1,
                )?,
                Input::User {
                    keeps_nulls: false,
                    nullable,
                } if is_condition && arguments.user.contains("null") => values::without_nulls(
                    &values::to_cel(&arguments.user, None),
                    self.uses_positions(),
                    nullable,
                )
                .unwrap_or(Value::Null),
                Input::User { .. } => values::to_cel(&arguments.user, None),
                Input::Now => Value::Timestamp(
                    DateTime::from_timestamp_millis(arguments.now)
                        .unwrap_or_default()
                        .into(),
                ),
            };
            context.add_variable_from_value(name, value);
        }
        Ok(())
    }

    pub(crate) fn evaluate(&self, arguments: &Arguments, doc: &Doc<'_>) -> Result<Value, ExecutionError> {
        // Most operands are a bare parameter, which needs no interpreter.
        if let (Expr::Ident(variable), [(name, Input::Parameter(path))]) =
            (&self.tree.expr, self.inputs.as_slice())
            && variable == name
        {
            return self.metered(|| Ok(read(path, &Doc::new("", &arguments.params), 1)?));
        }
        match self.user_id(arguments) {
            Some(id) => Ok(id),
            None => self.bind(arguments).evaluate(doc),
        }
    }

    /// The value if the expression is `user.id` and the caller has one. Binding `user` would convert all the claims.
    fn user_id(&self, arguments: &Arguments) -> Option<Value> {
        let (Expr::Select(select), [(name, Input::User { .. })]) = (&self.tree.expr, self.inputs.as_slice())
        else {
            return None;
        };
        let is_user = matches!(&select.operand.expr, Expr::Ident(variable) if variable == name);
        (is_user && !select.test && select.field == "id").then_some(())?;
        Some(values::to_cel(Object::parse(&arguments.user)?.get("id")?, None))
    }

    /// Evaluates it to the JSON to store.
    pub(crate) fn json(&self, arguments: &Arguments, doc: &Doc<'_>) -> Result<String, String> {
        let bound = self.bind_with(arguments, false);
        let json = self.metered(|| {
            let context = bound.scope(doc)?;
            let inputs = meter::bytes();
            let value = resolve(&context, &self.program.tree)?;
            meter::release_to(inputs);
            Ok(self.serialize(&value, &context, arguments, doc))
        });
        json.map_err(|error| failure::describe(&error))?
    }

    fn serialize(
        &self,
        value: &Value,
        context: &Context<'_, 'static>,
        arguments: &Arguments,
        doc: &Doc<'_>,
    ) -> Result<String, String> {
        let normalized = values::to_json(value)?;
        if !Verbatim::can_differ(value) {
            return Ok(normalized);
        }
        let params = Doc::new("", &arguments.params);
        let originals = self.used_inputs().filter_map(|(name, input, _)| match input {
            Input::Field(path) => Some((name.as_str(), path.json(doc))),
            Input::Parameter(path) => Some((name.as_str(), path.json(&params))),
            Input::User { .. } | Input::Now => None,
        });
        let originals: Vec<_> = originals.collect();
        let verbatim = Verbatim {
            context,
            originals: originals
                .iter()
                .map(|(name, json)| (*name, json.as_str()))
                .collect(),
        };
        // A migration's values are computed on every read, and must match the index entries that any release has stored.
        let keeps_keys = |json: &String| {
            self.migrated.as_deref().is_none_or(|field| {
                values::to_cel(json, Some(field)) == values::to_cel(&normalized, Some(field))
            })
        };
        Ok(verbatim
            .json(&self.program.tree)
            .filter(keeps_keys)
            .unwrap_or(normalized))
    }

    /// Checks that the result can be stored in a field.
    pub(crate) fn check_assignable(&self, field: Option<&Field>) -> Result<(), String> {
        match (self.example(), field) {
            (Some(value @ (Value::Duration(_) | Value::Bytes(_))), _) => values::to_json(&value).map(drop),
            (Some(value), Some(field)) if !values::is_assignable(&value, field) => Err(format!(
                "the result has the type {}, but the field has the type {}",
                value.type_of(),
                field.kind
            )),
            _ => Ok(()),
        }
    }
}

/// Converts a value that the expression mentions `uses` times.
fn read(path: &FieldPath, doc: &Doc<'_>, uses: usize) -> Result<Value, Stopped> {
    // Finding a nested field parses the objects around it.
    if let Some(outer) = path.segments.get(1).and_then(|_| doc.fields.get(path.top())) {
        meter::spend((path.segments.len() - 1) * outer.len() / BYTES_PER_STEP, 0)?;
    }
    let (field, mut value) = (path.field.as_ref(), Ok(Value::Null));
    path.visit(doc, &mut |json| {
        value = cost::convert(json, field, uses).map(|()| values::to_cel(json, field));
    });
    value
}

/// Evaluates an instrumented tree, and accounts for the copy of its result.
fn resolve(context: &Context<'_, 'static>, tree: &IdedExpr) -> Result<Value, ExecutionError> {
    let result = Value::resolve_val(tree, context)?;
    cost::scan(result.as_ref())?;
    result.as_ref().try_into()
}

pub(crate) struct Bound<'a> {
    expression: &'a Expression,
    context: Context<'static, 'static>,
    /// `None` if the arguments exceed a limit.
    memory: Option<meter::Arguments>,
}

impl Bound<'_> {
    pub(crate) fn evaluate(&self, doc: &Doc<'_>) -> Result<Value, ExecutionError> {
        let expression = self.expression;
        expression.metered(|| resolve(&self.scope(doc)?, &expression.program.tree))
    }

    fn scope(&self, doc: &Doc<'_>) -> Result<Context<'_, 'static>, Stopped> {
        self.memory.as_ref().ok_or(Stopped)?;
        meter::spend(self.expression.program.steps, 0)?;
        let mut context = self.context.new_inner_scope();
        for (name, input, uses) in self.expression.used_inputs() {
            if let Input::Field(path) = input {
                context.add_variable_from_value(name, read(path, doc, uses)?);
            }
        }
        Ok(context)
    }

    /// A condition that fails to evaluate, such as `null < 5`, does not hold.
    pub(crate) fn holds(&self, doc: &Doc<'_>) -> bool {
        matches!(self.evaluate(doc), Ok(Value::Bool(true)))
    }
}
