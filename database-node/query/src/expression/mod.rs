//! CEL expressions over `doc`, `params`, `user` and `now`.
//!
//! Compiling replaces each path such as `doc.address.city` with a variable. An evaluation then converts only the values
//! that it needs, and a missing field is null.

pub(crate) mod syntax;
pub(crate) mod values;

use std::sync::{Arc, LazyLock};

use cel::common::ast::{EntryExpr, Expr, LiteralValue, operators};
use cel::{Context, Env, ExecutionError, IdedExpr, Value};
use chrono::DateTime;

use crate::call::Arguments;
use crate::definition::{Field, Fields, Pattern};
use crate::error::choices;
use crate::json::Doc;
use crate::limits::{MAX_EXPRESSION_DEPTH, MAX_LOOPS};
use crate::path::{FieldPath, Shape};

static ENV: LazyLock<Arc<Env>> = LazyLock::new(|| Arc::new(Env::stdlib()));

const USER_FIELDS: [&str; 4] = ["id", "roles", "anonymous", "claims"];
const TYPE_NAMES: [&str; 10] = [
    "bool",
    "bytes",
    "double",
    "int",
    "list",
    "map",
    "null_type",
    "string",
    "type",
    "uint",
];

/// The variables that an expression may use.
#[derive(Clone, Copy)]
pub(crate) struct Variables<'a> {
    pub(crate) doc: Option<Shape<'a>>,
    /// `None` outside a call, where there is no `user` and no `now` either. The ids of earlier steps start with `$`.
    pub(crate) params: Option<&'a Fields>,
}

#[derive(Debug, Clone)]
enum Input {
    Field(FieldPath),
    Parameter(FieldPath),
    User,
    Now,
}

#[derive(Debug, Clone)]
pub(crate) struct Expression {
    tree: IdedExpr,
    /// The variables of `tree`.
    inputs: Vec<(String, Input)>,
}

impl Expression {
    pub(crate) fn parse(source: &str, variables: Variables<'_>) -> Result<Self, String> {
        Self::compile(&syntax::parse(source)?, variables)
    }

    pub(crate) fn compile(tree: &IdedExpr, variables: Variables<'_>) -> Result<Self, String> {
        let mut compiler = Compiler {
            variables,
            inputs: Vec::new(),
            locals: Vec::new(),
            loops: 0,
        };
        let mut tree = tree.clone();
        compiler.rewrite(&mut tree, 0)?;
        let expression = Self {
            tree,
            inputs: compiler.inputs,
        };
        expression.check_types()?;
        Ok(expression)
    }

    /// The fields of `doc` that it reads.
    pub(crate) fn fields(&self) -> impl Iterator<Item = &FieldPath> {
        self.inputs.iter().filter_map(|(_, input)| match input {
            Input::Field(path) => Some(path),
            _ => None,
        })
    }

    pub(crate) fn reads_user(&self) -> bool {
        self.inputs.iter().any(|(_, input)| matches!(input, Input::User))
    }

    /// A context with an example of every declared input.
    fn examples(&self) -> Context<'static, 'static> {
        let mut context = Context::with_env(Arc::clone(&ENV));
        for (name, input) in &self.inputs {
            let example = match input {
                Input::Field(path) | Input::Parameter(path) => path.field.as_ref().map(values::example),
                Input::User => Some(values::to_cel(
                    r#"{"id":"1","roles":["1"],"anonymous":false,"claims":{}}"#,
                    None,
                )),
                Input::Now => Some(Value::Timestamp(DateTime::UNIX_EPOCH.into())),
            };
            example
                .into_iter()
                .for_each(|value| context.add_variable_from_value(name, value));
        }
        context
    }

    /// A value of the result's type, if the declarations determine it.
    pub(crate) fn example(&self) -> Option<Value> {
        self.examples()
            .resolve(&self.tree)
            .ok()
            .filter(|value| *value != Value::Null)
    }

    /// The library has no type checker, so this evaluates every call with example values. A type error would otherwise
    /// only show as a condition that never matches.
    fn check_types(&self) -> Result<(), String> {
        let context = self.examples();
        let mut pending = vec![&self.tree];
        while let Some(tree) = pending.pop() {
            let operands: Vec<&IdedExpr> = match &tree.expr {
                Expr::Call(call) => call.target.as_deref().into_iter().chain(&call.args).collect(),
                Expr::Comprehension(_) => Vec::new(),
                _ => continue,
            };
            let examples: Result<Vec<_>, _> =
                operands.iter().map(|operand| context.resolve(operand)).collect();
            pending.extend(operands);
            let Ok(examples) = examples else { continue };
            let types = || {
                examples
                    .iter()
                    .map(|value| value.type_of().to_string())
                    .collect::<Vec<_>>()
                    .join(" and ")
            };
            let name = syntax::function_name(tree);
            let is_invalid = match (context.resolve(tree), examples.as_slice()) {
                (Ok(_), [left, right]) => matches!(name, "==" | "!=") && !values::can_equal(left, right),
                (Err(ExecutionError::UndeclaredReference(function)), _) if !function.starts_with('@') => {
                    return Err(format!("there is no function {function}"));
                }
                (Err(error), _) => matches!(
                    error,
                    ExecutionError::NoSuchOverload(_)
                        | ExecutionError::UnsupportedBinaryOperator(..)
                        | ExecutionError::ValuesNotComparable(..)
                        | ExecutionError::UnexpectedType { .. }
                ),
                _ => false,
            };
            if is_invalid {
                return Err(format!(
                    "{name} cannot be applied to {}; convert a value with double(), int(), string() or timestamp()",
                    if examples.is_empty() {
                        "these types".to_owned()
                    } else {
                        types()
                    }
                ));
            }
        }
        Ok(())
    }

    /// Fixes everything but `doc`.
    pub(crate) fn bind(&self, arguments: &Arguments) -> Bound<'_> {
        let mut context = Context::with_env(Arc::clone(&ENV));
        let mut params = None;
        for (name, input) in &self.inputs {
            let value = match input {
                Input::Field(_) => continue,
                Input::Parameter(path) => read(
                    path,
                    params.get_or_insert_with(|| Doc::new("", &arguments.params)),
                ),
                Input::User => values::to_cel(&arguments.user, None),
                Input::Now => Value::Timestamp(
                    DateTime::from_timestamp_millis(arguments.now)
                        .unwrap_or_default()
                        .into(),
                ),
            };
            context.add_variable_from_value(name, value);
        }
        Bound {
            expression: self,
            context,
        }
    }

    pub(crate) fn evaluate(&self, arguments: &Arguments, doc: &Doc<'_>) -> Result<Value, ExecutionError> {
        self.bind(arguments).evaluate(doc)
    }

    /// Evaluates it to JSON.
    pub(crate) fn json(&self, arguments: &Arguments, doc: &Doc<'_>) -> Result<String, String> {
        // The library's messages can contain values, which the caller may not be allowed to read.
        let value = self.evaluate(arguments, doc).map_err(|error| match error {
            ExecutionError::DivisionByZero(_) | ExecutionError::RemainderByZero(_) => "it divides by zero",
            ExecutionError::Overflow(..) => "a number overflows",
            _ => "an operand is missing or has the wrong type",
        })?;
        values::to_json(&value)
    }

    /// Checks that the result can be stored in a field.
    pub(crate) fn check_assignable(&self, field: Option<&Field>) -> Result<(), String> {
        match self.example().zip(field) {
            Some((value, field)) if !values::is_assignable(&value, field) => Err(format!(
                "the result has the type {}, but the field has the type {}",
                value.type_of(),
                field.kind
            )),
            _ => Ok(()),
        }
    }
}

fn read(path: &FieldPath, doc: &Doc<'_>) -> Value {
    let mut value = Value::Null;
    path.visit(doc, &mut |json| value = values::to_cel(json, path.field.as_ref()));
    value
}

pub(crate) struct Bound<'a> {
    expression: &'a Expression,
    context: Context<'static, 'static>,
}

impl Bound<'_> {
    pub(crate) fn evaluate(&self, doc: &Doc<'_>) -> Result<Value, ExecutionError> {
        let mut context = self.context.new_inner_scope();
        for (name, input) in &self.expression.inputs {
            if let Input::Field(path) = input {
                context.add_variable_from_value(name, read(path, doc));
            }
        }
        context.resolve(&self.expression.tree)
    }

    /// A condition that fails to evaluate, such as `null < 5`, does not hold.
    pub(crate) fn holds(&self, doc: &Doc<'_>) -> bool {
        matches!(self.evaluate(doc), Ok(Value::Bool(true)))
    }
}

struct Compiler<'a> {
    variables: Variables<'a>,
    inputs: Vec<(String, Input)>,
    /// The variables of the enclosing loop.
    locals: Vec<String>,
    loops: usize,
}

impl Compiler<'_> {
    fn rewrite(&mut self, tree: &mut IdedExpr, depth: usize) -> Result<(), String> {
        if depth > MAX_EXPRESSION_DEPTH {
            return Err(format!(
                "it is nested more than {MAX_EXPRESSION_DEPTH} levels deep; simplify it, for example with in [...]"
            ));
        }
        if let Some((root, segments)) = syntax::path(tree)
            && let Some(variable) = self.variable(root, segments)?
        {
            tree.expr = variable;
            return Ok(());
        }
        let mut children: Vec<&mut IdedExpr> = Vec::new();
        match &mut tree.expr {
            Expr::Select(select)
                if select.test
                    && syntax::path(&select.operand)
                        .is_some_and(|(root, _)| matches!(root, "doc" | "params")) =>
            {
                select.test = false;
                let null = syntax::node(Expr::Literal(LiteralValue::Null));
                *tree = syntax::call(operators::NOT_EQUALS, vec![std::mem::take(tree), null]);
                return self.rewrite(tree, depth);
            }
            Expr::Select(select) => children.push(&mut select.operand),
            Expr::Call(call) => {
                if call.func_name == "matches" {
                    let Some(Expr::Literal(LiteralValue::String(pattern))) =
                        call.args.last().map(|pattern| &pattern.expr)
                    else {
                        return Err("the pattern of matches() must be a literal; for a parameter, use contains() or startsWith()".to_owned());
                    };
                    Pattern::try_from(pattern.inner().to_owned())?;
                }
                children.extend(call.target.as_deref_mut().into_iter().chain(&mut call.args));
            }
            Expr::List(list) => children.extend(&mut list.elements),
            Expr::Map(map) => {
                for entry in &mut map.entries {
                    if let EntryExpr::MapEntry(entry) = &mut entry.expr {
                        children.extend([&mut entry.key, &mut entry.value]);
                    }
                }
            }
            Expr::Comprehension(comprehension) => {
                self.loops += 1;
                if self.loops > MAX_LOOPS || !self.locals.is_empty() {
                    return Err(format!(
                        "it can use all, exists, filter and map at most {MAX_LOOPS} times, and not nested"
                    ));
                }
                if matches!(
                    comprehension.iter_var.as_str(),
                    "doc" | "params" | "user" | "now" | "ids"
                ) {
                    return Err(format!(
                        "the loop variable {} hides a built-in variable; rename it",
                        comprehension.iter_var
                    ));
                }
                self.rewrite(&mut comprehension.iter_range, depth + 1)?;
                self.locals = vec![comprehension.iter_var.clone(), comprehension.accu_var.clone()];
                self.rewrite(&mut comprehension.loop_step, depth + 1)?;
                self.locals.clear();
            }
            Expr::Struct(_) | Expr::Unspecified => {
                return Err("messages are not supported; write a map such as {'a': 1}".to_owned());
            }
            Expr::Ident(_) | Expr::Literal(_) => {}
        }
        children
            .into_iter()
            .try_for_each(|child| self.rewrite(child, depth + 1))
    }

    /// Returns the variable that replaces a path, or `None` if the library resolves the path.
    fn variable(&mut self, root: &str, mut segments: Vec<String>) -> Result<Option<Expr>, String> {
        let Variables { doc, params } = self.variables;
        let input = match (root, doc, params, segments.first_mut()) {
            _ if self.locals.iter().any(|local| local == root) || TYPE_NAMES.contains(&root) => {
                return Ok(None);
            }
            ("doc", Some(_), _, None) | ("params" | "ids", _, Some(_), None) => {
                return Err(format!(
                    "{root} cannot be used as a whole; name a field, as in {root}.name or {root}['first name']"
                ));
            }
            ("doc", Some(shape), ..) => Input::Field(shape.resolve(segments, false)?),
            ("params" | "ids", _, Some(params), Some(name)) => {
                let prefix = if root == "ids" { "$" } else { "" };
                let known = || {
                    params
                        .keys()
                        .filter_map(|name| name.strip_prefix(prefix))
                        .filter(|name| !name.starts_with('$'))
                };
                if !known().any(|known| known == name) {
                    return Err(format!("{root}.{name} is not declared; {}", choices(known())));
                }
                name.insert_str(0, prefix);
                Input::Parameter(FieldPath::resolve(params, segments, false)?)
            }
            ("user", _, Some(_), Some(name)) if USER_FIELDS.contains(&name.as_str()) => return Ok(None),
            ("user", _, Some(_), Some(name)) => {
                return Err(format!("user has no field {name}; {}", choices(USER_FIELDS)));
            }
            ("user", _, Some(_), None) => Input::User,
            ("now", _, Some(_), None) => Input::Now,
            _ => {
                let known = doc
                    .map(|_| "doc")
                    .into_iter()
                    .chain(params.into_iter().flat_map(|_| ["params", "user", "now"]));
                return Err(format!(
                    "there is no variable {root} here; {}, or write a string as \"'{root}'\"",
                    choices(known)
                ));
            }
        };
        let name = format!("@{}", self.inputs.len());
        self.inputs.push((name.clone(), input));
        Ok(Some(Expr::Ident(name)))
    }
}
