//! Binds the chain of SELECTs.

use sqlparser::ast::{self, AccessExpr, Ident};
use sqlparser::tokenizer::Location;

use super::calls::is_proctime;
use super::over::named_windows;
use super::scope::{Member, Named, Relation, Scope};
use super::{Binder, DraftStep, Env, Origin, Place, Slot, start};
use crate::expr::Expr;
use crate::plan::error::{Result, SqlError};
use crate::plan::limits::MAX_COLUMNS;
use crate::plan::syntax::{Item, Query, Select};

/// The name that Flink gives to a column without an alias.
fn default_name(source: &ast::Expr, position: usize) -> String {
    let name = match source {
        ast::Expr::Identifier(name) => Some(name),
        ast::Expr::CompoundIdentifier(names) => names.last(),
        ast::Expr::CompoundFieldAccess {
            root: _,
            access_chain,
        } => match access_chain.last() {
            Some(AccessExpr::Dot(ast::Expr::Identifier(name))) => Some(name),
            _ => None,
        },
        ast::Expr::Nested(inner) => return default_name(inner, position),
        _ => None,
    };
    name.map_or_else(|| format!("EXPR${position}"), |name| name.value.clone())
}

impl Binder<'_> {
    /// Returns the columns of the outermost SELECT.
    pub(super) fn query(&mut self, query: &Query) -> Result<Relation> {
        let mut relation = self.table(Origin::Input, query.input.span.start);
        for (index, select) in query.selects.iter().enumerate() {
            relation = self.select(select, relation, index + 1 == query.selects.len())?;
        }
        match &self.open_window {
            Some(window) => Err(SqlError::unsupported(
                window.at,
                "a window without an aggregation",
            )
            .hint("add GROUP BY window_start, window_end")),
            None => Ok(relation),
        }
    }

    fn select(&mut self, select: &Select, from: Relation, outermost: bool) -> Result<Relation> {
        let Select {
            items,
            alias,
            window,
            joins,
            filter,
            group_by,
            having,
            windows,
            qualify,
        } = select;
        let mut scope = Scope::default();
        scope
            .tables
            .push((alias.as_ref().map(|alias| alias.value.clone()), from));
        if let Some(window) = window {
            self.window_table(window, &mut scope)?;
        }
        for join in joins {
            self.join(join, &mut scope)?;
        }
        self.assumed.clear();
        if let Some(filter) = filter {
            let condition = self.condition(filter, Env::scalar(&scope, "WHERE"))?;
            self.refuse_interval(&condition, start(filter))?;
            self.push(DraftStep::Filter(self.per_event(condition, start(filter))?));
        }
        let key = group_by
            .as_ref()
            .map(|(at, sources)| self.group_by(sources, &scope, *at))
            .transpose()?;
        let windows = named_windows(windows)?;
        let place = key.as_deref().map_or(Place::Rows(&windows), Place::Groups);
        let output = self.items(
            items,
            Env {
                scope: &scope,
                place,
            },
            outermost,
        )?;
        if let Some(having) = having {
            if key.is_none() {
                return Err(SqlError::new(start(having), "HAVING needs GROUP BY").hint(
                    "filter the result of OVER with QUALIFY, or with WHERE in an outer SELECT",
                ));
            }
            let condition = self.condition(
                having,
                Env {
                    scope: &scope,
                    place,
                },
            )?;
            self.push(DraftStep::Filter(condition));
        }
        if let Some(qualify) = qualify {
            if key.is_some() {
                return Err(
                    SqlError::unsupported(start(qualify), "QUALIFY with GROUP BY")
                        .hint("use HAVING"),
                );
            }
            scope.aliases = output.clone();
            let condition = self.condition(
                qualify,
                Env {
                    scope: &scope,
                    place,
                },
            )?;
            self.refuse_interval(&condition, start(qualify))?;
            self.push(DraftStep::Filter(
                self.per_event(condition, start(qualify))?,
            ));
        }
        Ok(output)
    }

    /// Checks the expression of a step, which cannot use the bounds of a window that is still open.
    pub(super) fn per_event(&self, expr: Expr, at: Location) -> Result<Expr> {
        match self.open_window {
            Some(_) => self.before_window(expr, at),
            None => Ok(expr),
        }
    }

    fn items(&mut self, items: &[Item], env: Env, outermost: bool) -> Result<Relation> {
        let in_clauses = std::mem::take(&mut self.assumed);
        let mut output = Relation::default();
        for item in items {
            let at = match item {
                Item::All(at, table) => {
                    self.all(table.as_ref(), env, *at, &mut output)?;
                    *at
                }
                Item::Value(source, Some(alias)) if !outermost && is_proctime(source) => {
                    self.processing_times.push(alias.value.clone());
                    alias.span.start
                }
                Item::Value(source, alias) => {
                    let named = self.item(source, alias.as_ref(), output.members.len(), env)?;
                    self.check_name(&named, &output, &in_clauses)?;
                    output.members.push(Member::Named(named));
                    start(source)
                }
            };
            if output.members.len() > MAX_COLUMNS {
                return Err(SqlError::new(
                    at,
                    format!("the SELECT has more than {MAX_COLUMNS} columns"),
                ));
            }
        }
        Ok(output)
    }

    fn item(
        &mut self,
        source: &ast::Expr,
        alias: Option<&Ident>,
        position: usize,
        env: Env,
    ) -> Result<Named> {
        let terms = self.terms;
        self.deepest = 0;
        self.assumed.clear();
        let value = self.expr(source, env)?;
        let (name, at) = match alias {
            Some(alias) => (alias.value.clone(), alias.span.start),
            None => (default_name(source, position), start(source)),
        };
        if value.as_column().is_some() {
            return Ok(Named::simple(&name, at, value));
        }
        Ok(Named {
            name,
            at,
            value,
            terms: self.terms - terms,
            depth: self.deepest,
        })
    }

    /// `in_clauses` has the undeclared columns of WHERE and GROUP BY. One with the name of an alias
    /// is almost always meant as that alias, and would be NULL in every record.
    fn check_name(&self, named: &Named, output: &Relation, in_clauses: &[Ident]) -> Result<()> {
        let name = &named.name;
        if output.named().any(|known| known.name == *name) {
            return Err(
                SqlError::new(named.at, format!("two columns are named `{name}`"))
                    .hint("rename one with AS"),
            );
        }
        let reads_itself = self.assumed.iter().any(|assumed| assumed.value == *name)
            || self.uses(&named.value, |slot| matches!(slot, Slot::Column(Origin::Input, path) if *path == [name.as_str()]));
        match in_clauses.iter().find(|assumed| assumed.value == *name) {
            Some(assumed) if !reads_itself => Err(SqlError::new(
                assumed.span.start,
                format!("`{name}` is defined by this SELECT, so its WHERE and GROUP BY cannot use it"),
            )
            .hint("move the SELECT into a subquery; for a field of the input, put the table's name first")),
            _ => Ok(()),
        }
    }

    /// Expands `*` or `table.*`. As in Flink, a repeated name gets a number.
    fn all(
        &mut self,
        table: Option<&Ident>,
        env: Env,
        at: Location,
        output: &mut Relation,
    ) -> Result<()> {
        if let Place::Groups(_) = env.place {
            return Err(SqlError::unsupported(at, "* with GROUP BY")
                .hint("list the keys and the aggregates"));
        }
        let relations = match table {
            Some(table) => vec![
                env.scope
                    .table(&table.value)
                    .ok_or_else(|| env.scope.unknown_table(table))?,
            ],
            None => env
                .scope
                .tables
                .iter()
                .map(|(_, relation)| relation)
                .collect(),
        };
        for relation in relations {
            if !relation.hidden.is_empty() {
                output.hidden.clone_from(&relation.hidden);
            }
            for member in &relation.members {
                let mut member = member.clone();
                if let Member::Named(named) = &mut member {
                    self.charge(named.terms, named.depth, at)?;
                    let base = named.name.clone();
                    let mut number = 0;
                    while output.named().any(|known| known.name == named.name) {
                        named.name = format!("{base}{number}");
                        number += 1;
                    }
                    named.at = at;
                }
                output.members.push(member);
            }
        }
        Ok(())
    }
}
