//! Binds lookup joins.

use sqlparser::ast::{self, BinaryOperator};

use super::scalar::{combine, operands};
use super::scope::Scope;
use super::timed::interval_join;
use super::{Binder, DraftStep, Env, JoinedTable, Origin, Slot, start};
use crate::expr::{BinaryOp, Expr};
use crate::plan::error::{Result, SqlError};
use crate::plan::syntax::Join;
use crate::value::Column;

/// An equality between a column of the joined table and a value of the stream.
struct Equality {
    /// Its index among the conditions of ON.
    index: usize,
    column: Column,
    value: Expr,
}

impl Binder<'_> {
    pub(super) fn join(&mut self, join: &Join, scope: &mut Scope) -> Result<()> {
        let Join {
            table,
            alias,
            as_of,
            on,
            left,
        } = join;
        let name = alias.as_ref().unwrap_or(table);
        if scope.table(&name.value).is_some() {
            return Err(SqlError::new(
                name.span.start,
                format!("two tables are named `{}`", name.value),
            )
            .hint("give one of them an alias"));
        }
        if let Some(as_of) = as_of {
            self.refuse_versioned(as_of, scope)?;
        }
        let index = self.joins.len();
        let origin = Origin::Join(index);
        self.joins.push(JoinedTable {
            name: table.value.clone(),
            key: None,
            has_as_of: as_of.is_some(),
        });
        scope.tables.push((
            Some(name.value.clone()),
            self.table(origin, table.span.start),
        ));

        let mut sources = operands(on, &BinaryOperator::And);
        let Some(key) = self.key_equality(&sources, index, scope)? else {
            return Err(SqlError::new(start(on), format!("ON needs an equality with the key of `{}`", table.value))
                .hint(format!("write ON value = {}.column, where the column stands for the record key; run other joins on Flink", name.value)));
        };
        let at = start(sources.remove(key.index));
        let mut earlier = self
            .joins
            .iter()
            .filter(|joined| joined.name == table.value)
            .flat_map(|joined| &joined.key);
        if let Some((path, _)) = earlier.find(|(path, _)| *path != key.column.path) {
            let message = format!(
                "`{}` has one record key, and an earlier join calls it `{}`",
                table.value,
                path.join(".")
            );
            return Err(SqlError::new(at, message));
        }
        // From here on the key column has the value that was looked up, and its type.
        self.joins[index].key = Some((key.column.path.clone(), key.value.ty()));
        scope.tables.pop();
        scope.tables.push((
            Some(name.value.clone()),
            self.table(origin, table.span.start),
        ));

        let mut conditions = Vec::new();
        for source in sources {
            let condition = self.condition(source, Env::scalar(scope, "ON"))?;
            if as_of.is_none()
                && self.reads(&condition, origin)
                && self.uses(&condition, |slot| self.is_time(slot))
            {
                return Err(interval_join(start(source)));
            }
            self.refuse_interval(&condition, start(source))?;
            conditions.push(self.per_event(condition, start(source))?);
        }
        let step = DraftStep::Lookup {
            join: index,
            column: key.column,
            key: self.per_event(key.value, at)?,
            condition: combine(BinaryOp::And, conditions, at)?,
            left: *left,
        };
        self.push(step);
        Ok(())
    }

    fn reads(&self, expr: &Expr, origin: Origin) -> bool {
        self.uses(
            expr,
            |slot| matches!(slot, Slot::Column(of, _) if *of == origin),
        )
    }

    /// The first equality with a value of the stream, or the one with the key column of an earlier join of the table.
    fn key_equality(
        &mut self,
        sources: &[&ast::Expr],
        join: usize,
        scope: &Scope,
    ) -> Result<Option<Equality>> {
        let (origin, mut first) = (Origin::Join(join), None);
        let mut same_table = self
            .joins
            .iter()
            .filter(|other| other.name == self.joins[join].name);
        let earlier = same_table.find_map(|other| other.key.clone());
        let env = Env::scalar(scope, "ON");
        for (index, source) in sources.iter().enumerate() {
            self.condition(source, env)?;
            let ast::Expr::BinaryOp {
                left,
                op: BinaryOperator::Eq,
                right,
            } = source
            else {
                continue;
            };
            let (left, right) = (self.expr(left, env)?, self.expr(right, env)?);
            for (column, value) in [(&left, &right), (&right, &left)] {
                if let Some(Slot::Column(of, path)) = self.slot_of(column)
                    && *of == origin
                    && !self.reads(value, origin)
                    && value.as_literal().is_none()
                {
                    let column = Column {
                        path: path.clone(),
                        ty: column.ty(),
                    };
                    let equality = Equality {
                        index,
                        column,
                        value: value.clone(),
                    };
                    if earlier.as_ref().is_none_or(|(key, _)| key == path) {
                        return Ok(Some(equality));
                    }
                    first.get_or_insert(equality);
                }
            }
        }
        Ok(first)
    }
}
