//! Inserts the functions of [`cost`] into a syntax tree, around each operand that can be large.

use cel::IdedExpr;
use cel::common::ast::{CallExpr, ComprehensionExpr, Expr, LiteralValue, operators};

use super::corrections::MIXED_ADD;
use super::{Input, cost, functions, syntax};
use crate::meter::BYTES_PER_STEP;

/// The functions whose cost depends on their target and their arguments together.
const JOINT: [&str; 5] = ["replace", "split", "join", "indexOf", "lastIndexOf"];

/// A tree that reports its cost.
#[derive(Debug, Clone, Default)]
pub(super) struct Program {
    pub(super) tree: IdedExpr,
    /// The cost of its nodes, outside loops.
    pub(super) steps: usize,
    /// For each input, how often the tree mentions it. Equal inputs share the variable of the first, and so are converted once.
    pub(super) uses: Vec<usize>,
}

impl Program {
    pub(super) fn new(tree: &IdedExpr, inputs: &[(String, Input)]) -> Self {
        let mut instrumenter = Instrumenter {
            inputs,
            uses: vec![0; inputs.len()],
            accumulator: None,
        };
        let mut instrumented = tree.clone();
        instrumenter.visit(&mut instrumented);
        Self {
            tree: instrumented,
            steps: steps(tree),
            uses: instrumenter.uses,
        }
    }
}

fn steps(tree: &IdedExpr) -> usize {
    let literal = match &tree.expr {
        Expr::Literal(LiteralValue::Bytes(bytes)) => bytes.inner().len(),
        _ => syntax::string(tree).map_or(0, str::len),
    };
    let operands: usize = syntax::children(tree).into_iter().map(steps).sum();
    cost::NODE_STEPS + literal / BYTES_PER_STEP + operands
}

fn literal(value: LiteralValue) -> IdedExpr {
    syntax::node(Expr::Literal(value))
}

fn integer(value: i64) -> IdedExpr {
    literal(LiteralValue::Int(value.into()))
}

fn wrap(tree: &mut IdedExpr, function: &str, others: impl IntoIterator<Item = IdedExpr>) {
    *tree = syntax::call(
        function,
        [std::mem::take(tree)].into_iter().chain(others).collect(),
    );
}

fn is_same(one: &Input, other: &Input) -> bool {
    match (one, other) {
        (Input::Field(one), Input::Field(other)) | (Input::Parameter(one), Input::Parameter(other)) => {
            one == other && one.derived.is_none() && one.is_id == other.is_id
        }
        _ => false,
    }
}

struct Instrumenter<'a> {
    inputs: &'a [(String, Input)],
    uses: Vec<usize>,
    /// That of the enclosing loop.
    accumulator: Option<String>,
}

impl Instrumenter<'_> {
    fn input(&self, variable: &str) -> Option<&Input> {
        let found = self.inputs.iter().find(|(name, _)| name == variable);
        found.map(|(_, input)| input)
    }

    fn is_accumulator(&self, tree: &IdedExpr) -> bool {
        matches!(&tree.expr, Expr::Ident(name) if Some(name) == self.accumulator.as_ref())
    }

    /// Whether the size of a value does not depend on the inputs.
    fn is_small(&self, tree: &IdedExpr) -> bool {
        match &tree.expr {
            Expr::Literal(_) => true,
            Expr::Ident(name) => matches!(self.input(name), Some(Input::Now)),
            Expr::Call(call) => matches!(
                syntax::function_name(call),
                "-" | "*" | "/" | "%" | "size" | "int" | "uint" | "double" | "timestamp" | "duration"
            ),
            _ => false,
        }
    }

    fn charge(&self, operand: &mut IdedExpr, function: &str) {
        // The conversion of a field pays for reading it once per mention.
        let is_paid = function != cost::COPY
            && self.accumulator.is_none()
            && matches!(&operand.expr, Expr::Ident(name) if matches!(self.input(name), Some(Input::Field(_))));
        if !is_paid && !self.is_small(operand) {
            wrap(operand, function, []);
        }
    }

    fn visit(&mut self, tree: &mut IdedExpr) {
        if let Expr::Comprehension(comprehension) = &mut tree.expr {
            return self.visit_loop(comprehension);
        }
        for child in syntax::children_mut(tree) {
            self.visit(child);
        }
        match &mut tree.expr {
            Expr::Ident(variable) => self.share(variable),
            Expr::Call(call) => {
                let is_inequality = call.func_name == operators::NOT_EQUALS;
                self.visit_call(call);
                if is_inequality && call.func_name == cost::EQUALS {
                    wrap(tree, operators::LOGICAL_NOT, []);
                }
            }
            Expr::List(_) | Expr::Map(_) => {
                for member in syntax::children_mut(tree) {
                    self.charge(member, cost::COPY);
                }
            }
            _ => {}
        }
    }

    fn share(&mut self, variable: &mut String) {
        let inputs = self.inputs;
        let Some((_, input)) = inputs.iter().find(|(name, _)| name == variable) else {
            return;
        };
        let mut candidates = inputs.iter().zip(&mut self.uses);
        if let Some(((name, _), uses)) =
            candidates.find(|((name, other), _)| name == variable || is_same(input, other))
        {
            name.clone_into(variable);
            *uses += 1;
        }
    }

    /// The library builds the result of `map` and `filter` in place only if it recognizes their step, so that keeps its shape.
    fn visit_loop(&mut self, comprehension: &mut ComprehensionExpr) {
        self.visit(&mut comprehension.iter_range);
        wrap(&mut comprehension.iter_range, cost::RANGE, []);
        let cost = integer(i64::try_from(steps(&comprehension.loop_step)).unwrap_or(i64::MAX));
        let outer = self.accumulator.replace(comprehension.accu_var.clone());
        self.visit(&mut comprehension.loop_step);
        self.accumulator = outer;
        let is_unconditional = matches!(comprehension.loop_cond.expr, Expr::Literal(_));
        // `all` and `exists` continue after an error in their step, but not after one in their condition.
        let first = match &mut comprehension.loop_step.expr {
            Expr::Call(step) if is_unconditional => step.args.first_mut(),
            _ => Some(&mut comprehension.loop_cond),
        };
        match first {
            Some(first) if first.expr != Expr::Ident(comprehension.accu_var.clone()) => {
                wrap(first, cost::ITERATION, [cost]);
            }
            _ => {
                let appended = syntax::children_mut(&mut comprehension.loop_step).pop();
                if let Some(member) = appended.and_then(|list| syntax::children_mut(list).pop()) {
                    // An unconditional `map` has no place before its member, so it pays in the member's conditional.
                    let mut condition = literal(LiteralValue::Boolean(true.into()));
                    wrap(&mut condition, cost::ITERATION, [cost]);
                    let branches = [std::mem::take(member), literal(LiteralValue::Null)];
                    *member = condition;
                    wrap(member, operators::CONDITIONAL, branches);
                }
            }
        }
    }

    fn visit_call(&self, call: &mut CallExpr) {
        let function = match (call.func_name.as_str(), call.args.as_mut_slice()) {
            (operators::LOGICAL_AND | operators::LOGICAL_OR | operators::LOGICAL_NOT, _)
            | (operators::CONDITIONAL | functions::BOUNDED | "@matches" | "words" | "dyn" | "type", _) => {
                return;
            }
            (operators::ADD | MIXED_ADD, [accumulator, appended]) if self.is_accumulator(accumulator) => {
                if let Expr::List(list) = &mut appended.expr {
                    list.elements.iter_mut().for_each(retain);
                }
                return;
            }
            (operators::EQUALS | operators::NOT_EQUALS, sides) => {
                if !sides.iter().any(|side| self.is_small(side)) {
                    cost::EQUALS.clone_into(&mut call.func_name);
                }
                return;
            }
            (operators::IN, _) => return cost::IS_MEMBER.clone_into(&mut call.func_name),
            (operators::INDEX, [_, index]) => {
                if !matches!(
                    index.expr,
                    Expr::Literal(LiteralValue::Int(_) | LiteralValue::String(_))
                ) {
                    wrap(index, cost::INDEX, []);
                }
                return;
            }
            ("startsWith" | "endsWith", [affix]) => return self.charge(affix, cost::SCAN),
            (name, _) if JOINT.contains(&name) => return charge_jointly(call),
            ("size", _) => cost::SIZE,
            ("sort", _) => cost::SORT,
            ("distinct", _) => {
                cost::DISTINCT.clone_into(&mut call.func_name);
                cost::COPY
            }
            _ => match syntax::function_name(call) {
                "<" | "<=" | ">" | ">=" | "-" | "*" | "/" | "%" | "contains" => cost::SCAN,
                "int" | "uint" | "double" | "bool" | "timestamp" | "duration" | "charAt" => cost::SCAN,
                _ => cost::COPY,
            },
        };
        for operand in call.target.as_deref_mut().into_iter().chain(&mut call.args) {
            if function == cost::SORT {
                wrap(operand, function, []);
            } else {
                self.charge(operand, function);
            }
        }
    }
}

/// Makes a member count towards the result of its loop, instead of as a temporary copy.
fn retain(member: &mut IdedExpr) {
    match &mut member.expr {
        Expr::Call(call) if call.func_name == cost::COPY => cost::RETAIN.clone_into(&mut call.func_name),
        _ => wrap(member, cost::RETAIN, []),
    }
}

/// Passes a copy of the arguments to the target's cost function. Copies of nested copies would grow exponentially, so such an
/// argument is passed as null, which stands for the worst case.
fn charge_jointly(call: &mut CallExpr) {
    let (function, arity) = match call.func_name.as_str() {
        "replace" => (cost::REPLACE, 3),
        "split" => (cost::SPLIT, 2),
        "join" => (cost::JOIN, 1),
        _ => (cost::SEARCH, 1),
    };
    let is_flat = |argument: &&IdedExpr| {
        let calls = syntax::calls(argument);
        !calls.iter().any(|call| JOINT.contains(&call.func_name.as_str()))
    };
    let copy = |position| {
        let argument = call.args.get(position).filter(is_flat);
        argument.cloned().unwrap_or_else(|| literal(LiteralValue::Null))
    };
    let arguments: Vec<_> = (0..arity).map(copy).collect();
    if let Some(target) = &mut call.target {
        wrap(target, function, arguments);
    }
}
