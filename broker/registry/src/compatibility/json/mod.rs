//! JSON Schema compatibility by Confluent's documented rules, extended to all assertions: the reader may only relax the writer's constraints.
//!
//! The specification defines no compatibility. These rules compare structure, so they refuse some safe changes.

mod combined;
mod constraints;
mod content;
mod evaluated;
mod graph;
mod patterns;

use ottla_schema::json::JsonSchema;

use super::solver::{Pair, Reason, Rules, Solver, Step, cost, solve};
use graph::{Id, Node};
use patterns::Patterns;

pub fn reasons(reader: &JsonSchema, writer: &JsonSchema) -> Vec<Reason> {
    let Some((nodes, roots)) = graph::build([reader, writer]) else {
        let text = "unevaluatedProperties or unevaluatedItems spans too many subschemas; use fewer branches or the level NONE";
        return vec![Reason::at_root("COMPARISON_TOO_COMPLEX", text.into())];
    };
    solve(
        &Comparison {
            nodes,
            patterns: Patterns::default(),
        },
        roots.into(),
    )
}

struct Comparison<'a> {
    nodes: Vec<Node<'a>>,
    patterns: Patterns,
}

impl Rules for Comparison<'_> {
    fn compare(&self, solver: &mut Solver<'_>, pair @ (reader, writer): Pair) -> Step {
        match (&self.nodes[reader], &self.nodes[writer]) {
            (Node::Any, _) | (_, Node::Never) => Ok(()),
            (Node::Conditional(reader), Node::Conditional(writer)) => {
                conditionals(solver, *reader, *writer)
            }
            (Node::Reference(reader), Node::Reference(writer)) => {
                solver.require("", (*reader, *writer))
            }
            (Node::Reference(target), _) => solver.require("", (*target, writer)),
            (_, Node::Reference(target)) => solver.require("", (reader, *target)),
            (Node::Combined(_), _) | (_, Node::Combined(_)) => {
                combined::compare(solver, &self.nodes, pair)
            }
            (Node::Object(reader), Node::Object(writer)) => {
                content::objects(solver, &self.patterns, reader, writer)
            }
            (Node::Array(reader), Node::Array(writer)) => content::arrays(solver, reader, writer),
            (Node::Scalar("string", reader), Node::Scalar("string", writer)) => {
                constraints::strings(solver, reader, writer)
            }
            (Node::Scalar("integer", _), Node::Scalar("number", _)) => solver.refuse(
                "TYPE_NARROWED",
                "",
                "the writer allows any number and the reader only integers",
            ),
            (
                Node::Scalar("integer" | "number", reader),
                Node::Scalar("integer" | "number", writer),
            ) => constraints::numbers(solver, reader, writer),
            (Node::Scalar(reader, _), Node::Scalar(writer, _)) if reader == writer => Ok(()),
            (Node::Enum(reader), Node::Enum(writer)) => {
                solver.charge(cost(reader) + cost(writer))?;
                let Some(missing) = writer.difference(reader).next() else {
                    return Ok(());
                };
                let error_type = if reader.is_subset(writer) {
                    "ENUM_ARRAY_NARROWED"
                } else {
                    "ENUM_ARRAY_CHANGED"
                };
                solver.refuse(
                    error_type,
                    "/enum",
                    format_args!("the reader does not allow the value {missing}"),
                )
            }
            (Node::Not(reader), Node::Not(writer)) => {
                if solver.holds((*writer, *reader))? {
                    return Ok(());
                }
                solver.refuse(
                    "NOT_TYPE_EXTENDED",
                    "/not",
                    "the reader excludes values that the writer allows",
                )
            }
            (reader, writer) => constraints::type_changed(solver, reader, writer),
        }
    }
}

/// Each branch of the reader must accept every branch of the writer from which a value can arrive.
fn conditionals(solver: &mut Solver<'_>, reader: [Id; 3], writer: [Id; 3]) -> Step {
    solver.require("/then", (reader[1], writer[1]))?;
    solver.require("/else", (reader[2], writer[2]))?;
    let stays_true = [(reader[0], writer[0]), (reader[2], writer[1])];
    let stays_false = [(writer[0], reader[0]), (reader[1], writer[2])];
    if solver.any_holds(stays_true)? && solver.any_holds(stays_false)? {
        return Ok(());
    }
    solver.refuse(
        "CONDITION_CHANGED",
        "/if",
        "the reader's condition sends values to a branch that may reject them",
    )
}
