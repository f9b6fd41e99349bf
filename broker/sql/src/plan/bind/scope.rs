//! Resolves the names of columns.

use sqlparser::ast::Ident;
use sqlparser::tokenizer::Location;

use super::{At, Binder, Origin, Slot, Time, did_you_mean};
use crate::expr::Expr;
use crate::plan::TIMESTAMP_COLUMN;
use crate::plan::error::{Result, SqlError};
use crate::plan::limits::MAX_NESTING;
use crate::value::{Column, Type};

/// A column of a table or of a subquery.
#[derive(Clone)]
pub(super) struct Named {
    pub name: String,
    pub at: Location,
    pub value: Expr,
    pub terms: usize,
    pub depth: usize,
}

impl Named {
    pub fn simple(name: &str, at: Location, value: Expr) -> Self {
        Self {
            name: name.to_owned(),
            at,
            value,
            terms: 1,
            depth: 0,
        }
    }
}

#[derive(Clone)]
pub(super) enum Member {
    Named(Named),
    /// Every field of a table without declared columns.
    Undeclared(Origin),
}

/// The columns of a table or of a subquery.
#[derive(Clone, Default)]
pub(super) struct Relation {
    pub members: Vec<Member>,
    /// Columns that `*` omits.
    pub hidden: Vec<Named>,
}

impl Relation {
    pub fn named(&self) -> impl Iterator<Item = &Named> {
        self.members.iter().filter_map(|member| match member {
            Member::Named(named) => Some(named),
            Member::Undeclared(_) => None,
        })
    }

    pub fn find(&self, name: &str) -> Option<&Named> {
        self.named()
            .chain(&self.hidden)
            .find(|named| named.name == name)
    }

    fn undeclared(&self) -> Option<Origin> {
        self.members.iter().find_map(|member| match member {
            Member::Named(_) => None,
            Member::Undeclared(origin) => Some(*origin),
        })
    }
}

/// The tables of one SELECT: its FROM item, then its joins.
#[derive(Default)]
pub(super) struct Scope {
    pub tables: Vec<(Option<String>, Relation)>,
    /// The SELECT's own columns, which only QUALIFY sees.
    pub aliases: Relation,
}

impl Scope {
    pub fn table(&self, name: &str) -> Option<&Relation> {
        let mut tables = self.tables.iter();
        tables
            .find(|(alias, _)| alias.as_deref() == Some(name))
            .map(|(_, relation)| relation)
    }

    fn table_names(&self) -> Vec<&str> {
        self.tables
            .iter()
            .filter_map(|(alias, _)| alias.as_deref())
            .collect()
    }

    pub fn unknown_table(&self, name: &Ident) -> SqlError {
        let known = self.table_names();
        let hint = did_you_mean(&name.value, &known).unwrap_or_else(|| choices("tables", &known));
        SqlError::new(name.span.start, format!("unknown table `{}`", name.value)).hint(hint)
    }
}

fn choices(what: &str, known: &[&str]) -> String {
    match known {
        [] => format!("no {what} have a name here"),
        _ => format!("the {what} here are {}", known.join(", ")),
    }
}

fn unknown_column(name: &str, at: Location, known: &[&str]) -> SqlError {
    let hint = did_you_mean(name, known).unwrap_or_else(|| choices("columns", known));
    SqlError::new(at, format!("unknown column `{name}`")).hint(hint)
}

fn names<'a>(relations: impl Iterator<Item = &'a Relation>) -> Vec<&'a str> {
    relations
        .flat_map(Relation::named)
        .map(|named| named.name.as_str())
        .collect()
}

impl<'a> Binder<'a> {
    fn declared(&self, origin: Origin) -> Option<&'a [Column]> {
        let table = match origin {
            Origin::Input => &self.catalog.input,
            Origin::Join(join) => self.catalog.lookups.get(&self.joins[join].name)?,
        };
        table.columns.as_deref()
    }

    /// The columns of a table that is named at `at`.
    pub(super) fn table(&mut self, origin: Origin, at: Location) -> Relation {
        let mut relation = Relation::default();
        let declared = self.declared(origin);
        for column in declared.into_iter().flatten() {
            if let [name] = &column.path[..] {
                let value = self.column(origin, column.path.clone());
                relation
                    .members
                    .push(Member::Named(Named::simple(name, at, value)));
            }
        }
        if declared.is_none() {
            relation.members.push(Member::Undeclared(origin));
        }
        if origin == Origin::Input {
            let value = self.slot(Slot::KafkaTimestamp, TIMESTAMP_COLUMN, Type::Timestamp);
            relation
                .hidden
                .push(Named::simple(TIMESTAMP_COLUMN, at, value));
            // The time column needs no declaration.
            if let (Some(_), Time::Column(path)) = (declared, &self.time)
                && let Some(name) = path.first().cloned()
            {
                let value = self.column(origin, vec![name.clone()]);
                relation.hidden.push(Named::simple(&name, at, value));
            }
        }
        relation
    }

    pub(super) fn column(&mut self, origin: Origin, path: Vec<String>) -> Expr {
        let declared = self
            .declared(origin)
            .into_iter()
            .flatten()
            .find(|column| column.path == path);
        let decoded = declared.map_or(Type::Any, |column| column.ty);
        let (decoded, ty) = match (origin, &self.time) {
            (Origin::Input, Time::Column(time)) if *time == path => (Type::Any, Type::Timestamp),
            (Origin::Input, _) => (decoded, decoded),
            (Origin::Join(join), _) => match &self.joins[join].key {
                Some((key, ty)) if *key == path => (decoded, *ty),
                _ => (decoded, decoded),
            },
        };
        let name = path.join(".");
        Expr::column(
            self.slots
                .insert_full(Slot::Column(origin, path), decoded)
                .0,
            &name,
            ty,
        )
    }

    /// Resolves `column`, `table.column` or either with nested fields.
    pub(super) fn name(&mut self, first: &Ident, rest: &[&Ident], scope: &Scope) -> Result<Expr> {
        let (mut value, fields) = match (scope.table(&first.value), rest) {
            (Some(relation), [column, fields @ ..]) => (self.member(relation, column)?, fields),
            _ => (self.unqualified(first, !rest.is_empty(), scope)?, rest),
        };
        for field in fields {
            value = self.field(value, &field.value, field.span.start)?;
        }
        Ok(value)
    }

    fn member(&mut self, relation: &Relation, name: &Ident) -> Result<Expr> {
        let at = name.span.start;
        if let Some(named) = relation.find(&name.value) {
            return self.substitute(named, at);
        }
        if self.processing_times.contains(&name.value) {
            return Err(
                SqlError::unsupported(at, "processing time outside FOR SYSTEM_TIME AS OF").hint(
                    format!("use the event's time column, or {TIMESTAMP_COLUMN}"),
                ),
            );
        }
        match relation.undeclared() {
            Some(origin) => Ok(self.column(origin, vec![name.value.clone()])),
            None => Err(unknown_column(
                &name.value,
                at,
                &names([relation].into_iter()),
            )),
        }
    }

    fn unqualified(&mut self, name: &Ident, has_fields: bool, scope: &Scope) -> Result<Expr> {
        let at = name.span.start;
        if let Some(named) = scope.aliases.find(&name.value) {
            return self.substitute(named, at);
        }
        let relations = || scope.tables.iter().map(|(_, relation)| relation);
        // Only the FROM item can supply a name that nothing declares.
        let undeclared = relations()
            .next()
            .and_then(|from| Some((from, from.undeclared()?)));
        let mut found = relations().filter_map(|relation| relation.find(&name.value));
        if let Some(named) = found.next() {
            let also_undeclared = undeclared.is_some_and(|(from, origin)| {
                from.find(&name.value).is_none()
                    && self
                        .slots
                        .contains_key(&Slot::Column(origin, vec![name.value.clone()]))
            });
            if found.next().is_some() || also_undeclared {
                return Err(
                    SqlError::new(at, format!("the column `{}` is ambiguous", name.value)).hint(
                        format!(
                            "put its table first; {}",
                            choices("tables", &scope.table_names())
                        ),
                    ),
                );
            }
            return self.substitute(named, at);
        }
        if has_fields
            && scope
                .table_names()
                .iter()
                .any(|table| table.eq_ignore_ascii_case(&name.value))
        {
            return Err(scope.unknown_table(name));
        }
        if let Some(error) = super::calls::clock(name) {
            return Err(error);
        }
        match undeclared {
            Some((from, _)) => {
                self.assumed.push(name.clone());
                self.member(from, name)
            }
            None => Err(unknown_column(&name.value, at, &names(relations()))),
        }
    }

    pub(super) fn substitute(&mut self, named: &Named, at: Location) -> Result<Expr> {
        self.charge(named.terms, named.depth, at)?;
        Ok(named.value.clone())
    }

    /// A field of a table's column is a column itself, so that only the field is decoded.
    pub(super) fn field(&mut self, value: Expr, name: &str, at: Location) -> Result<Expr> {
        self.charge(1 + name.len() / 16, 0, at)?;
        let (Some(Slot::Column(origin, parent)), Type::Any | Type::Json) =
            (self.slot_of(&value), value.ty())
        else {
            return Expr::field(value, name).at(at);
        };
        if parent.len() >= MAX_NESTING {
            return Err(SqlError::new(
                at,
                format!("the field is nested more than {MAX_NESTING} levels deep"),
            ));
        }
        let origin = *origin;
        let path = [&parent[..], &[name.to_owned()]].concat();
        let declared: Vec<&str> = (self.declared(origin).into_iter().flatten())
            .filter_map(|column| column.path.split_last())
            .filter(|(_, prefix)| prefix == parent)
            .map(|(field, _)| field.as_str())
            .collect();
        if !declared.is_empty() && !declared.contains(&name) {
            return Err(unknown_column(name, at, &declared));
        }
        Ok(self.column(origin, path))
    }
}
