//! The sides from which a query can reach its documents: its own comparisons, the keys of a semi-join, or the branches of `||`.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::planning::comparison::Selectivity;
use crate::planning::filter::{Constraint, Filter};
use crate::planning::plan::{Constraints, Plan, Source};
use crate::planning::query::Query;
use crate::planning::sort::Sort;
use crate::schema::index::Index;
use crate::values::key::KeySet;

/// The numbers are positions in a [`Filter`]. Every side finds the same documents. Nodes exchange it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Side {
    #[default]
    Own,
    Restriction(usize),
    Union(usize),
}

/// One read of an index, of ids or of the collection.
pub(crate) struct Pass<'a> {
    pub(crate) plan: Plan<'a>,
    pub(crate) constraints: Cow<'a, [Constraint<'a>]>,
    /// The first constraint takes each of these in turn, so that the rest of the index can provide the order.
    pub(crate) keys: Option<&'a KeySet>,
    /// The branches of a union up to its own. It skips the documents of the earlier ones.
    pub(crate) branches: &'a [Filter<'a>],
}

impl Pass<'_> {
    /// Whether it names its documents, by their ids or by a unique key.
    pub(crate) fn is_direct(&self) -> bool {
        match self.plan.source {
            Source::Ids => true,
            Source::Index { index, .. } => {
                index.unique
                    && index
                        .paths
                        .iter()
                        .all(|path| Constraints(&self.constraints).is_fixed(path))
            }
            Source::Scan => false,
        }
    }

    fn narrowed_fields(&self) -> usize {
        match self.plan.source {
            _ if self.is_direct() => usize::MAX,
            Source::Index { used, .. } => used,
            Source::Ids | Source::Scan => 0,
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Planner<'a> {
    pub(crate) query: &'a Query,
    pub(crate) filter: &'a Filter<'a>,
    pub(crate) sort: Option<&'a Sort>,
    pub(crate) usable: &'a dyn Fn(&Index) -> bool,
}

impl<'a> Planner<'a> {
    /// Assumes that all indexes are built.
    pub(crate) fn new(query: &'a Query, filter: &'a Filter<'a>, sort: Option<&'a Sort>) -> Self {
        Self {
            query,
            filter,
            sort,
            usable: &|_| true,
        }
    }

    pub(crate) fn own(self) -> Pass<'a> {
        // A lookup must cost what the related documents cost, even if another index serves more of its conditions.
        let join = self
            .query
            .join_constraint(KeySet::default())
            .filter(|_| self.query.is_subquery);
        if let Some(pass) = join.and_then(|join| self.narrowed_by(&[join])) {
            return pass;
        }
        let constraints = self.query.constraints(self.filter);
        let plan = Constraints(&constraints).plan(&self.query.collection, self.sort, self.usable);
        Pass {
            plan,
            constraints,
            keys: None,
            branches: &[],
        }
    }

    /// The best pass that one of `wanted` narrows.
    fn narrowed_by(self, wanted: &[Constraint<'a>]) -> Option<Pass<'a>> {
        let constraints = [wanted, &self.filter.constraints].concat();
        let all = Constraints(&constraints);
        let narrows = |source| {
            let plan = Plan { source, order: None };
            wanted.iter().any(|constraint| {
                constraint.selectivity != Selectivity::None && plan.narrows(constraint.path)
            })
        };
        let fitting: Vec<_> = self
            .query
            .collection
            .indexes
            .iter()
            .filter(|index| {
                (self.usable)(index)
                    && all
                        .used_fields(index)
                        .is_some_and(|used| narrows(Source::Index { index, used }))
            })
            .map(|index| &index.view)
            .collect();
        let plan = all.plan(&self.query.collection, self.sort, |index| {
            fitting.contains(&&index.view)
        });
        narrows(plan.source).then_some(Pass {
            plan,
            constraints: constraints.into(),
            keys: None,
            branches: &[],
        })
    }

    fn restricted(self, restriction: &'a Constraint<'a>) -> Option<Pass<'a>> {
        let key = Constraint {
            path: restriction.path,
            selectivity: Selectivity::Point,
            keys: KeySet::default(),
        };
        Some(Pass {
            keys: Some(&restriction.keys),
            ..self.narrowed_by(&[key])?
        })
    }

    /// `None` if the side lacks an index.
    pub(crate) fn passes(self, side: Side) -> Option<Vec<Pass<'a>>> {
        match side {
            Side::Own => Some(vec![self.own()]),
            Side::Restriction(position) => {
                Some(vec![self.restricted(self.filter.restrictions.get(position)?)?])
            }
            Side::Union(position) => {
                let branches = self.filter.unions.get(position)?;
                let pass = |(position, branch): (usize, &'a Filter<'a>)| {
                    let restricted = branch
                        .restrictions
                        .iter()
                        .find_map(|restriction| self.restricted(restriction));
                    Some(Pass {
                        branches: branches.get(..=position)?,
                        ..restricted.or_else(|| self.narrowed_by(&branch.constraints))?
                    })
                };
                branches.iter().enumerate().map(pass).collect()
            }
        }
    }

    /// The sides other than its own that indexes serve. An include or a lookup always starts from its parents.
    pub(crate) fn other_sides(self) -> impl Iterator<Item = (Side, Vec<Pass<'a>>)> {
        let restrictions = (0..self.filter.restrictions.len()).map(Side::Restriction);
        restrictions
            .chain((0..self.filter.unions.len()).map(Side::Union))
            .filter(move |_| self.query.join.is_none())
            .filter_map(move |side| Some((side, self.passes(side)?)))
    }

    /// The side to take without knowing the sizes. A declared budget may rely on an order that ends the read early.
    pub(crate) fn preferred(self) -> Side {
        let mut better = self.other_sides().filter(|(_, passes)| {
            let own = self.own();
            let needs_order =
                own.plan.order.is_some() && (self.query.budget.is_some() || own.plan.narrows_any());
            passes.iter().all(|pass| {
                pass.narrowed_fields() > own.narrowed_fields()
                    && (pass.plan.order.is_some() || pass.is_direct() || !needs_order)
            })
        });
        better.next().map_or(Side::Own, |(side, _)| side)
    }
}
