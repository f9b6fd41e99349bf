//! Binds calls of scalar functions and aggregates.

use sqlparser::ast::{
    self, DuplicateTreatment, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArgumentList, FunctionArguments, Ident, NullTreatment,
};
use sqlparser::tokenizer::Location;

use super::scalar::text;
use super::scope::Scope;
use super::{At, Binder, Env, Place, did_you_mean, interval, start};
use crate::expr::Expr;
use crate::expr::aggregate::{Aggregate, Kind};
use crate::plan::error::{Result, SqlError};
use crate::value::Datum;

/// A function call without the syntax that no function here accepts.
pub(super) struct Call<'a> {
    pub at: Location,
    /// In upper case.
    pub name: String,
    pub arguments: Vec<&'a ast::Expr>,
    /// Whether the only argument is `*`.
    pub star: bool,
    pub distinct: bool,
    pub filter: Option<&'a ast::Expr>,
    pub over: Option<&'a ast::WindowType>,
}

impl<'a> Call<'a> {
    pub fn read(function: &'a Function, at: Location) -> Result<Self> {
        let Function {
            name,
            uses_odbc_syntax,
            parameters,
            args,
            within_group,
            filter,
            null_treatment,
            over,
        } = function;
        let name = match &name.0[..] {
            [ast::ObjectNamePart::Identifier(name)] => name.value.to_ascii_uppercase(),
            _ => return Err(SqlError::flink_only(at, "a function with a qualified name")),
        };
        let (FunctionArguments::List(list), FunctionArguments::None, false) =
            (args, parameters, uses_odbc_syntax)
        else {
            return Err(SqlError::unsupported(at, &format!("this form of {name}")));
        };
        let FunctionArgumentList {
            duplicate_treatment,
            args,
            clauses,
        } = list;
        if !within_group.is_empty() {
            return Err(SqlError::flink_only(at, "WITHIN GROUP"));
        }
        if *null_treatment == Some(NullTreatment::IgnoreNulls) {
            return Err(
                SqlError::unsupported(at, "IGNORE NULLS").hint("filter the NULLs with WHERE")
            );
        }
        if let Some(clause) = clauses.first() {
            let clause = match clause {
                FunctionArgumentClause::OrderBy(_) => "ORDER BY",
                FunctionArgumentClause::Limit(_) => "LIMIT",
                FunctionArgumentClause::Where(_) => "WHERE",
                FunctionArgumentClause::JsonReturningClause(_) => "RETURNING",
                _ => "a clause",
            };
            return Err(SqlError::unsupported(
                at,
                &format!("{clause} among the arguments of {name}"),
            ));
        }
        let mut arguments = Vec::new();
        let mut star = false;
        for argument in args {
            match argument {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(argument)) => arguments.push(argument),
                FunctionArg::Unnamed(FunctionArgExpr::Wildcard)
                    if name == "COUNT" && args.len() == 1 =>
                {
                    star = true
                }
                FunctionArg::Unnamed(_) => {
                    return Err(SqlError::new(
                        at,
                        format!("{name} cannot take *; only COUNT can"),
                    ));
                }
                _ => {
                    return Err(SqlError::unsupported(
                        at,
                        &format!("a named argument of {name}"),
                    ));
                }
            }
        }
        let distinct = *duplicate_treatment == Some(DuplicateTreatment::Distinct);
        Ok(Self {
            at,
            name,
            arguments,
            star,
            distinct,
            filter: filter.as_deref(),
            over: over.as_ref(),
        })
    }

    /// Refuses DISTINCT and FILTER.
    pub fn not_aggregate(&self) -> Result<()> {
        if self.distinct || self.filter.is_some() {
            let message = format!(
                "{} is not an aggregate, so it takes no DISTINCT or FILTER",
                self.name
            );
            return Err(SqlError::new(self.at, message));
        }
        Ok(())
    }

    /// Refuses the window functions and aggregates that only Flink has.
    fn supported(&self) -> Result<()> {
        let name = self.name.as_str();
        let hint = match name {
            "LEAD" => "a row is answered when it arrives; use LAG from the later row",
            "ROW_NUMBER" | "RANK" | "DENSE_RANK" | "NTILE" | "PERCENT_RANK" | "CUME_DIST" => {
                "use COUNT(*) OVER a bounded frame, or run Top-N and deduplication queries on Flink"
            }
            "FIRST_VALUE" | "LAST_VALUE" | "NTH_VALUE" => {
                "use LAG, MIN or MAX, or run this statement on Flink"
            }
            "LISTAGG" | "COLLECT" | "ARRAY_AGG" | "PERCENTILE" | "JSON_ARRAYAGG"
            | "JSON_OBJECTAGG" => "run this statement on Flink",
            "APPROX_COUNT_DISTINCT" => "use COUNT(DISTINCT value)",
            _ => return Ok(()),
        };
        Err(SqlError::unsupported(self.at, name).hint(hint))
    }

    /// The error for OVER on a function that is neither an aggregate nor LAG.
    pub fn no_over(&self) -> SqlError {
        let known: Vec<_> = Kind::names().chain(["LAG"]).collect();
        let hint = did_you_mean(&self.name, &known)
            .unwrap_or_else(|| format!("OVER is for {}", known.join(", ")));
        SqlError::new(
            self.at,
            format!("{} is not an aggregate, so it takes no OVER", self.name),
        )
        .hint(hint)
    }
}

/// Refuses the clock functions that are written without parentheses.
pub(super) fn clock(name: &Ident) -> Option<SqlError> {
    const CLOCKS: [&str; 5] = [
        "CURRENT_TIMESTAMP",
        "CURRENT_DATE",
        "CURRENT_TIME",
        "LOCALTIMESTAMP",
        "LOCALTIME",
    ];
    let clock = CLOCKS
        .iter()
        .find(|clock| name.quote_style.is_none() && clock.eq_ignore_ascii_case(&name.value))?;
    Expr::call(clock, Vec::new()).at(name.span.start).err()
}

pub(super) fn is_proctime(expr: &ast::Expr) -> bool {
    let ast::Expr::Function(function) = expr else {
        return false;
    };
    Call::read(function, start(expr)).is_ok_and(|call| {
        call.name == "PROCTIME"
            && call.arguments.is_empty()
            && call.over.is_none()
            && call.filter.is_none()
    })
}

impl Binder<'_> {
    pub(super) fn function(&mut self, function: &Function, env: Env, at: Location) -> Result<Expr> {
        let call = Call::read(function, at)?;
        call.supported()?;
        let name = call.name.as_str();
        match (call.over, Kind::from_name(name), env.place) {
            (Some(window), _, Place::Rows(windows)) => self.over(&call, window, windows, env.scope),
            (Some(_), _, Place::Groups(_)) => Err(super::second_stage(at, "OVER with GROUP BY")),
            (Some(_), _, Place::Scalar(clause)) => Err(SqlError::new(at, format!("OVER is not allowed in {clause}"))
                .hint("compute it in a subquery and use its column, or filter with QUALIFY")),
            (None, Some(kind), Place::Groups(_)) => self.group_aggregate(kind, &call, env.scope),
            (None, Some(_), Place::Rows(_)) => Err(SqlError::new(at, format!("{name} needs OVER or a window"))
                .hint("add OVER (PARTITION BY ... ORDER BY ... RANGE ...), or group by a TUMBLE, HOP or SESSION window")),
            (None, Some(_), Place::Scalar(clause)) => Err(SqlError::new(at, format!("{name} is not allowed in {clause}"))
                .hint("compute it in a subquery and use its column, or filter with HAVING")),
            (None, None, _) if name == "LAG" => {
                Err(SqlError::new(at, "LAG needs OVER").hint("add OVER (PARTITION BY ... ORDER BY ...)"))
            }
            (None, None, _) => self.scalar_call(&call, env),
        }
    }

    fn scalar_call(&mut self, call: &Call, env: Env) -> Result<Expr> {
        call.not_aggregate()?;
        if let Some(bound) = self.window_bound(call, env)? {
            return Ok(bound);
        }
        let mut sources = &call.arguments[..];
        let mut arguments = Vec::new();
        if let ("TIMESTAMPDIFF" | "TIMESTAMPADD", [ast::Expr::Identifier(unit), rest @ ..]) =
            (call.name.as_str(), sources)
        {
            arguments.push(text(&unit.value.to_ascii_uppercase()));
            sources = rest;
        }
        arguments.extend(self.exprs(sources.iter().copied(), env)?);
        Expr::call(&call.name, arguments).at(call.at)
    }

    /// Binds an aggregate's argument, which FILTER makes NULL for the rows that it rejects.
    pub(super) fn aggregate(
        &mut self,
        kind: Kind,
        call: &Call,
        scope: &Scope,
    ) -> Result<Aggregate> {
        let env = Env::scalar(scope, "the argument of an aggregate");
        let mut argument = match (&call.arguments[..], call.star && !call.distinct) {
            ([], true) => None,
            ([argument], _) => Some(self.expr(argument, env)?),
            _ => {
                let error = SqlError::new(call.at, format!("{} takes one value", call.name));
                return Err(match call.distinct {
                    true => error.hint("to count combinations, join the values with ||"),
                    false => error,
                });
            }
        };
        if let Some(filter) = call.filter {
            let condition = self.condition(filter, Env::scalar(scope, "FILTER"))?;
            let value = argument.unwrap_or(Expr::literal(Datum::Boolean(true)));
            argument = Some(Expr::case(None, vec![(condition, value)], None).at(call.at)?);
        }
        Aggregate::new(kind, call.distinct, argument).at(call.at)
    }

    /// The milliseconds of a constant interval.
    pub(super) fn interval(
        &mut self,
        source: &ast::Expr,
        scope: &Scope,
        what: &'static str,
    ) -> Result<i64> {
        match self.expr(source, Env::scalar(scope, what))?.as_literal() {
            Some(Datum::Interval(millis)) => interval::bounded(*millis, start(source)),
            _ => Err(
                SqlError::new(start(source), format!("{what} must be a constant interval"))
                    .hint("write it like INTERVAL '5' MINUTE"),
            ),
        }
    }
}
