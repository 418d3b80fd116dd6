//! Compiles `groupBy`, `aggregate` and `having`.

use crate::error::{At, SchemaError, choices, ensure};
use crate::expression::{Expression, Variables, syntax, tree};
use crate::limits::MAX_KEY_FIELDS;
use crate::planning::condition::Condition;
use crate::planning::lookup::Chain;
use crate::planning::sort;
use crate::schema::definition::{self, Field, FieldType, Fields};
use crate::schema::group_keys;
use crate::values::path::{FieldPath, ID, Shape, Warnings};

#[derive(Debug, Default)]
pub(crate) struct Aggregation {
    /// With their names. At most one stands for the members of an array.
    pub(crate) keys: Vec<(String, FieldPath)>,
    pub(crate) measures: Vec<Measure>,
    /// Its `doc` has the columns, named by their positions.
    pub(crate) having: Option<Expression>,
    /// The position of each sort field among the columns, and whether it descends.
    pub(crate) sort: Vec<(usize, bool)>,
}

#[derive(Debug)]
pub(crate) struct Measure {
    pub(crate) name: String,
    pub(crate) function: Function,
    /// `count()` reads the id, which every document has.
    pub(crate) path: FieldPath,
    is_expression: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Function {
    Count,
    CountDistinct,
    Sum,
    Average,
    Minimum,
    Maximum,
}

fn compute(source: &str, shape: Shape<'_>, params: &Fields) -> Result<FieldPath, String> {
    FieldPath::compute(
        &syntax::parse(source)?,
        Variables {
            doc: Some(shape),
            params: Some(params),
        },
    )
}

impl Measure {
    fn parse(name: &str, source: &str, shape: Shape<'_>, params: &Fields) -> Result<Self, String> {
        let invalid = || {
            format!(
                "{source:?} is not an aggregate; write count(), count(distinct X), or count, sum, avg, min or max of a field or an expression, as in sum(price)"
            )
        };
        let (function, argument) = source
            .trim()
            .strip_suffix(')')
            .and_then(|call| call.split_once('('))
            .ok_or_else(invalid)?;
        // The name of a field can contain spaces and operators.
        let is_declared = |path: &str| {
            FieldPath::resolve(shape.fields, path.split('.').map(str::to_owned).collect(), false)
                .is_ok_and(|path| path.field.is_some())
        };
        let argument = argument.trim();
        let distinct = argument
            .strip_prefix("distinct ")
            .filter(|_| !is_declared(argument));
        let function = match (function.trim(), distinct) {
            ("count", Some(_)) => Function::CountDistinct,
            ("count", None) => Function::Count,
            ("sum", None) => Function::Sum,
            ("avg", None) => Function::Average,
            ("min", None) => Function::Minimum,
            ("max", None) => Function::Maximum,
            _ => return Err(invalid()),
        };
        let argument = distinct.unwrap_or(argument).trim();
        let field = argument.trim_start_matches("doc.");
        let reads_variables = syntax::parse(argument).is_ok_and(|tree| {
            ["doc", "params"]
                .iter()
                .any(|root| !tree::names(&tree, root).is_empty())
        });
        let is_path = field
            .chars()
            .all(|character| character.is_alphanumeric() || "._".contains(character));
        let is_expression = field != "*"
            && !is_declared(field)
            && (field.contains(['*', '+', '/', '('])
                || field.contains(" - ")
                || (reads_variables && !is_path));
        let path = match field {
            "" | "*" if function == Function::Count => FieldPath::id(),
            "" | "*" => return Err(invalid()),
            _ if is_expression => compute(argument, shape, params)?,
            _ => {
                let mut segments: Vec<_> = field.split('.').map(str::to_owned).collect();
                let counts = matches!(function, Function::Count | Function::CountDistinct);
                if counts && Chain::of(shape, &segments)?.is_some_and(|chain| chain.rest.is_empty()) {
                    segments.push(ID.to_owned());
                }
                shape.resolve(segments, false)?
            }
        };
        let is_valid = match function {
            Function::Count => true,
            Function::Sum | Function::Average => {
                matches!(path.kind(), None | Some(FieldType::Integer | FieldType::Number))
            }
            Function::CountDistinct | Function::Minimum | Function::Maximum => !path.is_composite(),
        };
        if !is_valid {
            return Err(format!(
                "{source} is not possible, because {path} has the type {}",
                path.kind().unwrap_or_default()
            ));
        }
        Ok(Self {
            name: name.to_owned(),
            function,
            path,
            is_expression,
        })
    }
}

impl Aggregation {
    pub(crate) fn compile(
        endpoint: &definition::Endpoint,
        shape: Shape<'_>,
        at: &str,
    ) -> Result<Self, SchemaError> {
        let (mut aggregation, params) = (Self::default(), &endpoint.parameters);
        for entry in &endpoint.group_by {
            aggregation
                .add_key(entry, shape, params)
                .at(format_args!("{at}.groupBy"))?;
        }
        for (name, source) in &endpoint.aggregate {
            let at = format!("{at}.aggregate.{name}");
            ensure(
                aggregation.position(name).is_err(),
                &at,
                "groupBy has a field of this name; rename the aggregate",
            )?;
            aggregation
                .measures
                .push(Measure::parse(name, source, shape, params).at(&at)?);
        }
        for (name, descends) in endpoint.sort.iter().map(|entry| sort::direction(entry)) {
            aggregation.sort.push((
                aggregation.position(name).at(format_args!("{at}.sort"))?,
                descends,
            ));
        }
        if let Some(source) = &endpoint.having {
            aggregation.having = Some(
                aggregation
                    .parse_having(source, params)
                    .at(format_args!("{at}.having"))?,
            );
        }
        Ok(aggregation)
    }

    fn add_key(&mut self, entry: &str, shape: Shape<'_>, params: &Fields) -> Result<(), String> {
        let (name, path) = match group_keys::named(entry) {
            Some((name, source)) => (name, compute(&source, shape, params)?.into_members()),
            None => (entry.to_owned(), shape.parse(entry, true)?),
        };
        Err(match () {
            () if self.keys.len() == MAX_KEY_FIELDS => format!("it can have at most {MAX_KEY_FIELDS} fields"),
            () if path.is_composite() => {
                format!("{name} holds objects or arrays; group by a field inside them")
            }
            () if path.is_multiple() && self.paths().any(FieldPath::is_multiple) => {
                format!("{name} is the second array; group by only one")
            }
            () if self
                .keys
                .iter()
                .any(|(other, value)| *other == name && *value != path) =>
            {
                format!("two keys have the name {name}; rename one")
            }
            () => {
                self.keys.push((name, path));
                return Ok(());
            }
        })
    }

    fn parse_having(&self, source: &str, params: &Fields) -> Result<Expression, String> {
        let mut condition = syntax::parse(source)?;
        tree::substitute(&mut condition, "doc", &mut |_| {
            Err("a group has no doc; write group.NAME, or move the condition to where".to_owned())
        })?;
        tree::substitute(&mut condition, "group", &mut |segments| {
            Ok(tree::select(
                "doc",
                [self.position(&segments.join("."))?.to_string()],
            ))
        })?;
        let fields = self
            .columns()
            .enumerate()
            .filter_map(|(position, (_, field))| Some((position.to_string(), field?)));
        let (fields, warnings) = (fields.collect(), Warnings::default());
        let doc = Some(Shape {
            collection: "group",
            fields: &fields,
            ..Shape::untyped(&warnings)
        });
        Condition::predicate(
            &condition,
            Variables {
                doc,
                params: Some(params),
            },
        )
    }

    pub(crate) fn position(&self, column: &str) -> Result<usize, String> {
        let names = || self.columns().map(|(name, _)| name);
        names()
            .position(|name| name == column)
            .ok_or_else(|| format!("{column} is not in groupBy or aggregate; {}", choices(names())))
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &FieldPath> {
        self.keys
            .iter()
            .map(|(_, path)| path)
            .chain(self.measures.iter().map(|measure| &measure.path))
    }

    /// Whether it is an extended part, even if all its paths are stored fields.
    pub(crate) fn is_extended(&self) -> bool {
        self.paths().any(FieldPath::is_multiple)
            || self
                .measures
                .iter()
                .any(|measure| measure.is_expression || measure.function == Function::CountDistinct)
    }

    /// The name and the type of each member of an item.
    pub(crate) fn columns(&self) -> impl Iterator<Item = (&str, Option<Field>)> {
        let keys = self
            .keys
            .iter()
            .map(|(name, path)| (name.as_str(), path.declaration()));
        keys.chain(self.measures.iter().map(|measure| {
            let field = match measure.function {
                Function::Count | Function::CountDistinct => {
                    Some(Field::of(FieldType::Integer).into_required())
                }
                Function::Sum | Function::Average => Some(Field::of(FieldType::Number)),
                Function::Minimum | Function::Maximum => measure.path.kind().map(Field::of),
            };
            (measure.name.as_str(), field)
        }))
    }
}
