//! Finds the calls that fail for every input, which would otherwise only show as a condition that never matches.
//!
//! The library has no type checker, so this evaluates each call with samples of the values that its operands can have.

use std::collections::HashMap;
use std::mem::discriminant;
use std::sync::Arc;

use cel::common::ast::{CallExpr, ComprehensionExpr, Expr, operators};
use cel::objects::Key;
use cel::{Context, ExecutionError, IdedExpr, Value};
use chrono::{DateTime, TimeDelta};

use super::corrections::ARITHMETIC;
use super::{ENV, functions, syntax, tree, values};

/// What is known about a value before a call.
#[derive(Debug, Clone)]
pub(super) enum Known {
    Constant(Value),
    /// It has the type of this value.
    Like(Value),
    /// It is undeclared, and so never a timestamp.
    Json,
    Nothing,
}

impl Known {
    pub(super) fn example(&self) -> Option<&Value> {
        match self {
            Self::Constant(value) | Self::Like(value) => Some(value),
            Self::Json | Self::Nothing => None,
        }
    }

    fn is_constant(&self) -> bool {
        matches!(self, Self::Constant(_))
    }

    fn is_double(&self) -> bool {
        matches!(self.example(), Some(Value::Float(_)))
    }

    /// The type that all of the values have, apart from nulls.
    fn common<'v>(values: impl IntoIterator<Item = &'v Value>) -> Self {
        let values: Vec<_> = values
            .into_iter()
            .filter(|value| **value != Value::Null)
            .collect();
        let is_like = |one: &Value, other: &Value| match one {
            Value::List(_) | Value::Map(_) => one == other,
            _ => discriminant(one) == discriminant(other),
        };
        let first = values
            .first()
            .filter(|first| values.iter().all(|other| is_like(first, other)));
        first.map_or(Self::Nothing, |first| Self::Like((*first).clone()))
    }

    fn one_of(alternatives: &[Self]) -> Self {
        let examples: Option<Vec<_>> = alternatives.iter().map(Self::example).collect();
        examples.map_or(Self::Nothing, Self::common)
    }

    fn member(&self) -> Self {
        match (self, self.example()) {
            (_, Some(Value::List(members))) => Self::common(members.iter()),
            (Self::Json, _) => Self::Json,
            _ => Self::Nothing,
        }
    }

    fn field(&self, name: &str) -> Result<Self, String> {
        match (self, self.example()) {
            (_, Some(Value::Map(map))) => {
                let value = map.map.get(&Key::from(name));
                Ok(value.map_or(Self::Json, |value| Self::common([value])))
            }
            (_, Some(value)) => Err(format!("a value of type {} has no field {name}", value.type_of())),
            (unknown, None) => Ok(unknown.clone()),
        }
    }

    fn can_equal(&self, other: &Self) -> bool {
        let others = other.samples();
        self.samples()
            .iter()
            .any(|one| others.iter().any(|other| values::can_equal(one, other)))
    }

    /// A function that accepts any of the possible values accepts one of these.
    fn samples(&self) -> Vec<Value> {
        let strings = ["1", "1s", "2026-01-31", "UTC", "true"].map(Value::from);
        let json = [
            Value::Bool(true),
            Value::Int(1),
            Value::Float(1.0),
            list(None),
            HashMap::<String, Value>::new().into(),
        ];
        let others = [
            Value::UInt(1),
            Value::Bytes(Arc::default()),
            Value::Timestamp(DateTime::UNIX_EPOCH.into()),
            Value::Duration(TimeDelta::seconds(1)),
        ];
        let json = strings.into_iter().chain(json);
        match self {
            Self::Constant(value) => vec![value.clone()],
            Self::Like(value) => json
                .chain(others)
                .filter(|sample| discriminant(sample) == discriminant(value))
                .collect(),
            Self::Json => json.collect(),
            Self::Nothing => json.chain(others).collect(),
        }
    }
}

fn list(member: Option<&Value>) -> Value {
    Value::List(Arc::new(member.into_iter().cloned().collect()))
}

fn context() -> Context<'static, 'static> {
    Context::with_env(Arc::clone(&ENV))
}

#[derive(Clone)]
pub(super) struct Checker<'a> {
    /// Those in scope.
    pub(super) variables: HashMap<&'a str, Known>,
    /// Whether to refuse a division that truncates for some documents, and not for others.
    pub(super) checks_division: bool,
}

impl<'a> Checker<'a> {
    pub(super) fn check(&self, tree: &'a IdedExpr) -> Result<Known, String> {
        if let Expr::Comprehension(comprehension) = &tree.expr {
            return self.comprehension(comprehension);
        }
        if let Expr::Ident(name) = &tree.expr
            && let Some(known) = self.variables.get(name.as_str())
        {
            return Ok(known.clone());
        }
        let operands = syntax::children(tree).into_iter().map(|child| self.check(child));
        let operands = operands.collect::<Result<Vec<_>, _>>()?;
        let known = match (&tree.expr, operands.as_slice()) {
            (Expr::Call(call), _) => check_call(call, &operands)?,
            (Expr::Select(select), _) if select.test => Known::Like(Value::Bool(true)),
            (Expr::Select(select), [object]) => object.field(&select.field)?,
            (Expr::List(_), members) => Known::Like(list(Known::one_of(members).example())),
            _ => Known::Nothing,
        };
        if self.checks_division {
            self.check_division(tree, &operands)?;
        }
        if !operands.iter().all(Known::is_constant) {
            return Ok(known);
        }
        context()
            .resolve(tree)
            .map(Known::Constant)
            .map_err(|error| format!("it always fails: {}", reason(&error)))
    }

    fn check_division(&self, tree: &'a IdedExpr, operands: &[Known]) -> Result<(), String> {
        let Some((operators::DIVIDE, sides)) = tree::operation(tree) else {
            return Ok(());
        };
        let lenient = Self {
            checks_division: false,
            ..self.clone()
        };
        if operands.iter().any(Known::is_double) || !sides.iter().any(|side| lenient.varies(side)) {
            return Ok(());
        }
        Err("/ truncates only if both operands are whole, and the type of one is not declared; declare it, or write double(x) / 2.0 or int(x) / 2".to_owned())
    }

    /// Whether a number can be an `int` in one document and a `double` in another.
    fn varies(&self, tree: &'a IdedExpr) -> bool {
        let is_double = |tree| self.check(tree).is_ok_and(|known| known.is_double());
        match tree::operation(tree) {
            Some((operators::CONDITIONAL, [_, then, otherwise])) => {
                is_double(then) != is_double(otherwise) || self.varies(then) || self.varies(otherwise)
            }
            Some((name, operands)) if name == operators::NEGATE || ARITHMETIC.contains(&name) => {
                operands.iter().any(|operand| self.varies(operand))
            }
            _ => matches!(self.check(tree), Ok(Known::Json)),
        }
    }

    fn comprehension(&self, comprehension: &'a ComprehensionExpr) -> Result<Known, String> {
        let range = self.check(&comprehension.iter_range)?;
        if let Some(value) = range
            .example()
            .filter(|value| !matches!(value, Value::List(_) | Value::Map(_)))
        {
            return Err(format!(
                "a loop cannot be applied to {}; use an array or an object",
                value.type_of()
            ));
        }
        let mut inner = self.clone();
        inner.variables.insert(&comprehension.iter_var, range.member());
        inner.variables.insert(
            &comprehension.accu_var,
            Known::one_of(&[self.check(&comprehension.accu_init)?]),
        );
        inner.check(&comprehension.loop_step)?;
        inner.check(&comprehension.result)
    }
}

fn check_call(call: &CallExpr, operands: &[Known]) -> Result<Known, String> {
    let can_be = |operand: &Known, test: fn(&Value) -> bool| operand.example().is_none_or(test);
    let is_boolean = |operand: &Known| can_be(operand, |value| matches!(value, Value::Bool(_)));
    let boolean = Known::Like(Value::Bool(true));
    let known = match (call.func_name.as_str(), operands) {
        (operators::LOGICAL_AND | operators::LOGICAL_OR, _) => {
            operands.iter().all(is_boolean).then_some(boolean)
        }
        (operators::CONDITIONAL, [condition, branches @ ..]) => {
            is_boolean(condition).then(|| Known::one_of(branches))
        }
        (operators::EQUALS | operators::NOT_EQUALS, [left, right]) => {
            left.can_equal(right).then_some(boolean)
        }
        (operators::IN, [value, list]) if matches!(list.example(), Some(Value::List(_))) => {
            let member = list.member();
            if !value.can_equal(&member) {
                return Err(format!(
                    "a value of type {} never equals a value of type {}; convert one with double(), int(), string() or timestamp()",
                    describe(std::slice::from_ref(value), false),
                    describe(&[member], false)
                ));
            }
            Some(boolean)
        }
        (operators::INDEX, [object, Known::Constant(Value::String(name))]) => Some(object.field(name)?),
        (operators::INDEX, [container, index]) => match container.example() {
            Some(Value::List(_)) => can_be(index, |value| values::can_equal(value, &Value::Int(0))),
            other => matches!(other, None | Some(Value::Map(_))),
        }
        .then(|| container.member()),
        (functions::BOUNDED, [list]) => Some(list.clone()),
        ("format", _) => return Err("format() is not supported; join strings with + and string()".to_owned()),
        ("split" | "words", _) => {
            evaluate_samples(call, operands).map(|_| Some(Known::Like(list(Some(&"1".into())))))?
        }
        ("distinct" | "reverse" | "slice" | "sort", [whole @ Known::Like(_), ..]) => {
            evaluate_samples(call, operands).map(|_| Some(whole.clone()))?
        }
        _ => return evaluate_samples(call, operands),
    };
    known.ok_or_else(|| mismatch(call, operands))
}

fn evaluate_samples(call: &CallExpr, operands: &[Known]) -> Result<Known, String> {
    let variable = |position: usize| format!("@{position}");
    let mut variables = (0..operands.len()).map(|position| syntax::node(Expr::Ident(variable(position))));
    let tree = syntax::node(Expr::Call(CallExpr {
        func_name: call.func_name.clone(),
        target: call.target.as_ref().and_then(|_| variables.next()).map(Box::new),
        args: variables.collect(),
    }));
    // No function has more than four operands, so one attempt refuses a longer call.
    let width = if operands.len() > 4 { 1 } else { usize::MAX };
    let combinations = operands.iter().fold(vec![Vec::new()], |earlier, operand| {
        let mut samples = operand.samples();
        if operands.len() > 2 {
            samples.dedup_by_key(|sample| discriminant(sample));
        }
        let samples = samples.into_iter().take(width);
        let extend = |sample: Value| {
            earlier
                .iter()
                .map(move |values: &Vec<Value>| values.iter().chain([&sample]).cloned().collect())
        };
        samples.flat_map(extend).collect()
    });
    let (mut results, mut failure) = (Vec::new(), None);
    let name = syntax::function_name(call);
    for combination in combinations {
        let mut context = context();
        for (position, value) in combination.into_iter().enumerate() {
            context.add_variable_from_value(variable(position), value);
        }
        match context.resolve(&tree) {
            // The samples say nothing about members.
            Ok(Value::List(_)) => results.push(list(None)),
            Ok(Value::Map(_)) => return Ok(Known::Nothing),
            Ok(value) => results.push(value),
            Err(ExecutionError::UndeclaredReference(_)) => {
                return Err(format!("there is no function {name}"));
            }
            Err(
                ExecutionError::NoSuchOverload(_)
                | ExecutionError::UnsupportedBinaryOperator(..)
                | ExecutionError::ValuesNotComparable(..)
                | ExecutionError::UnexpectedType { .. },
            ) => {}
            // A position that is beyond a sample need not be beyond a value.
            Err(ExecutionError::FunctionError { .. }) if let Some(result) = result_at_position(name) => {
                results.push(result);
            }
            Err(
                error @ (ExecutionError::FunctionError { .. }
                | ExecutionError::DivisionByZero(_)
                | ExecutionError::RemainderByZero(_)),
            ) => failure = Some(error),
            // Other values may not overflow.
            Err(_) => return Ok(Known::Nothing),
        }
    }
    match failure {
        _ if !results.is_empty() => Ok(Known::common(&results)),
        Some(error) => Err(format!(
            "{name} always fails for {}: {}",
            describe(operands, true),
            reason(&error)
        )),
        None => Err(mismatch(call, operands)),
    }
}

/// A result of a function that takes positions.
fn result_at_position(function: &str) -> Option<Value> {
    match function {
        "charAt" | "substring" => Some("1".into()),
        "indexOf" | "lastIndexOf" => Some(Value::Int(1)),
        "slice" => Some(list(None)),
        _ => None,
    }
}

fn describe(operands: &[Known], with_values: bool) -> String {
    let describe = |operand: &Known| match operand {
        Known::Constant(value) if with_values => {
            values::to_json(value).unwrap_or_else(|_| value.type_of().to_string())
        }
        Known::Constant(value) | Known::Like(value) => value.type_of().to_string(),
        Known::Json => "an undeclared value".to_owned(),
        Known::Nothing => "any value".to_owned(),
    };
    operands
        .iter()
        .map(describe)
        .reduce(|all, next| format!("{all} and {next}"))
        .unwrap_or_else(|| "no arguments".to_owned())
}

fn mismatch(call: &CallExpr, operands: &[Known]) -> String {
    format!(
        "{} cannot be applied to {}; convert a value with double(), int(), string() or timestamp()",
        syntax::function_name(call),
        describe(operands, false)
    )
}

fn reason(error: &ExecutionError) -> String {
    match error {
        ExecutionError::FunctionError { message, .. } => message.clone(),
        ExecutionError::DivisionByZero(_) | ExecutionError::RemainderByZero(_) => {
            "it divides by zero".to_owned()
        }
        ExecutionError::Overflow(..) => "a number overflows".to_owned(),
        other => other.to_string(),
    }
}
