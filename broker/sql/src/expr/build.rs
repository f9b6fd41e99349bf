//! The constructors of expressions.

use super::arithmetic::Operator;
use super::typing::{advice, can_cast, unify};
use super::{BinaryOp, Expr, Op, TypeError, UnaryOp, like};
use crate::value::{Datum, Decimal, Type, shorten};

impl Expr {
    /// A numeric literal: `1` is a BIGINT, `1.50` a DECIMAL and `1e3` a DOUBLE.
    pub fn number(text: &str) -> Result<Expr, TypeError> {
        let value = if text.contains(['e', 'E']) {
            Datum::text(text).cast(Type::Double).ok()
        } else {
            Decimal::parse(text).map(Datum::exact)
        };
        value.map(Expr::literal).ok_or_else(|| {
            TypeError::new(format!("the number {} is invalid or out of range", shorten(text, 48)))
                .hint("an exact number has at most 38 digits; write a DOUBLE with an exponent, as in 1.5e40")
        })
    }

    /// The condition of WHERE, HAVING, ON or WHEN.
    pub fn condition(self) -> Result<Expr, TypeError> {
        self.boolean("a condition")
    }

    fn boolean(self, user: &str) -> Result<Expr, TypeError> {
        match self.ty {
            Type::Boolean | Type::Any | Type::Null => self.coerce(Type::Boolean, user),
            _ => Err(self
                .unexpected(user, Type::Boolean)
                .hint("compare the value, as in amount > 0")),
        }
    }

    pub fn unary(op: UnaryOp, operand: Expr) -> Result<Expr, TypeError> {
        let operand = match op {
            UnaryOp::IsNull => operand,
            UnaryOp::Not => operand.boolean("NOT")?,
            UnaryOp::IsTrue | UnaryOp::IsFalse => operand.condition()?,
            UnaryOp::Negate | UnaryOp::Plus if operand.ty == Type::Interval => operand,
            UnaryOp::Negate | UnaryOp::Plus => operand.numeric("a sign")?,
        };
        let ty = match op {
            UnaryOp::Plus => return Ok(operand),
            UnaryOp::Negate => operand.ty,
            _ => Type::Boolean,
        };
        Expr::node(Op::Unary(op), vec![operand], ty)
    }

    /// A chain of AND or OR becomes one node, so its length does not count as depth.
    pub fn binary(op: BinaryOp, left: Expr, right: Expr) -> Result<Expr, TypeError> {
        match op {
            BinaryOp::Add => Operator::Add.build(left, right),
            BinaryOp::Subtract => Operator::Subtract.build(left, right),
            BinaryOp::Multiply => Operator::Multiply.build(left, right),
            BinaryOp::Divide => Operator::Divide.build(left, right),
            BinaryOp::Modulo => Operator::Modulo.build(left, right),
            BinaryOp::Concat => {
                let args = vec![
                    left.coerce(Type::Text, "||")?,
                    right.coerce(Type::Text, "||")?,
                ];
                Expr::node(Op::Concat, args, Type::Text)
            }
            BinaryOp::And | BinaryOp::Or => {
                let (node, name) = if op == BinaryOp::And {
                    (Op::And, "AND")
                } else {
                    (Op::Or, "OR")
                };
                let (mut left, right) = (left.boolean(name)?, right.boolean(name)?);
                if matches!((&left.op, &node), (Op::And, Op::And) | (Op::Or, Op::Or)) {
                    left.push(right)?;
                    return Ok(left);
                }
                Expr::node(node, vec![left, right], Type::Boolean)
            }
            _ => {
                let left = left.comparable_with(&right)?;
                let right = right.comparable_with(&left)?;
                Expr::node(Op::Compare(op), vec![left, right], Type::Boolean)
            }
        }
    }

    pub fn in_list(value: Expr, items: Vec<Expr>) -> Result<Expr, TypeError> {
        let mut args = value.compared_with_each(items)?;
        let all = |test: fn(&Datum) -> bool| {
            args[1..]
                .iter()
                .all(|item| item.as_literal().is_some_and(test))
        };
        if args.len() > 1
            && (all(|item| item.as_str().is_some()) || all(|item| item.as_decimal().is_some()))
        {
            let mut sorted: Vec<Datum> = args
                .drain(1..)
                .filter_map(|item| item.as_literal().cloned())
                .collect();
            sorted.sort_by(|a, b| {
                ottla_budget::check();
                a.total_cmp(b)
            });
            return Expr::node(Op::InSorted(sorted.into()), args, Type::Boolean);
        }
        Expr::node(Op::In, args, Type::Boolean)
    }

    pub fn between(value: Expr, low: Expr, high: Expr) -> Result<Expr, TypeError> {
        Expr::node(
            Op::Between,
            value.compared_with_each(vec![low, high])?,
            Type::Boolean,
        )
    }

    /// This value followed by the others, each checked for a comparison with it.
    fn compared_with_each(self, others: Vec<Expr>) -> Result<Vec<Expr>, TypeError> {
        let others = others.into_iter().map(|other| other.comparable_with(&self));
        let mut args = others.collect::<Result<Vec<_>, _>>()?;
        args.insert(0, self);
        Ok(args)
    }

    pub fn like(
        value: Expr,
        pattern: Expr,
        escape: Option<char>,
        ignore_case: bool,
    ) -> Result<Expr, TypeError> {
        let args = vec![
            value.coerce(Type::Text, "LIKE")?,
            pattern.coerce(Type::Text, "LIKE")?,
        ];
        if let Some(Datum::Text(pattern)) = args[1].as_literal() {
            like::check(pattern, escape).map_err(|error| TypeError::new(error.to_string()))?;
        }
        Expr::node(
            Op::Like {
                escape,
                ignore_case,
            },
            args,
            Type::Boolean,
        )
    }

    /// `CASE [operand] WHEN .. THEN .. [ELSE otherwise] END`.
    pub fn case(
        operand: Option<Expr>,
        branches: Vec<(Expr, Expr)>,
        otherwise: Option<Expr>,
    ) -> Result<Expr, TypeError> {
        let (tests, mut results): (Vec<Expr>, Vec<Expr>) = branches.into_iter().unzip();
        results.push(otherwise.unwrap_or_else(|| Expr::literal(Datum::Null)));
        let (results, ty) = unify(results, "CASE")?;
        let mut results = results.into_iter();
        let has_operand = operand.is_some();
        let mut args = Vec::from_iter(operand);
        for test in tests {
            let test = if has_operand {
                test.comparable_with(&args[0])?
            } else {
                test.boolean("WHEN")?
            };
            args.push(test);
            args.extend(results.next());
        }
        args.extend(results);
        Expr::node(Op::Case { has_operand }, args, ty)
    }

    pub(super) fn coalesce(values: Vec<Expr>) -> Result<Expr, TypeError> {
        let (args, ty) = unify(values, "COALESCE")?;
        Expr::node(Op::Coalesce, args, ty)
    }

    pub(super) fn null_if(value: Expr, other: Expr) -> Result<Expr, TypeError> {
        let ty = value.ty;
        Expr::node(Op::NullIf, value.compared_with_each(vec![other])?, ty)
    }

    pub fn cast(value: Expr, ty: Type) -> Result<Expr, TypeError> {
        value.cast_with(Op::Cast, ty)
    }

    /// A cast that gives NULL for a value that it cannot convert.
    pub fn try_cast(value: Expr, ty: Type) -> Result<Expr, TypeError> {
        value.cast_with(Op::TryCast, ty)
    }

    fn cast_with(self, op: Op, ty: Type) -> Result<Expr, TypeError> {
        if self.ty == ty {
            return Ok(self);
        }
        if !can_cast(self.ty, ty) {
            let error = TypeError::new(format!(
                "cannot cast {} from {} to {ty}",
                self.excerpt(),
                self.ty
            ));
            return Err(match self.ty {
                Type::Timestamp | Type::Date if ty.is_numeric() => {
                    error.hint("EXTRACT(EPOCH FROM value) gives the seconds since 1970")
                }
                Type::Interval | Type::Json => error.hint(advice(self.ty, ty)),
                _ => error,
            });
        }
        Expr::node(op, vec![self], ty)
    }

    /// `value.name`
    pub fn field(value: Expr, name: &str) -> Result<Expr, TypeError> {
        Expr::element(value, Expr::literal(Datum::text(name)))
    }

    /// `value[index]`: an element of an array, counted from 1, or a member of an object.
    pub fn element(value: Expr, index: Expr) -> Result<Expr, TypeError> {
        if !matches!(value.ty, Type::Any | Type::Json | Type::Null) {
            let error = value.unexpected("a field or an index", "an object or an array");
            return Err(match value.ty {
                Type::Text => {
                    error.hint("read JSON inside a string with JSON_VALUE(value, '$.name')")
                }
                _ => error,
            });
        }
        if matches!(index.as_literal(), Some(Datum::Integer(..=0))) {
            return Err(TypeError::new("array indexes start at 1"));
        }
        let index = match index.ty {
            Type::Any | Type::Text => index,
            _ => index.coerce(Type::Integer, "an index")?,
        };
        Expr::node(Op::Element, vec![value, index], Type::Any)
    }
}
