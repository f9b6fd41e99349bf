//! Matches property names against `patternProperties`.

use std::{cell::RefCell, collections::HashMap};

use regex::bytes::{Regex, RegexBuilder};

use super::graph::{Id, Object};
use crate::compatibility::solver::{Solver, Step, cost};

const MAX_COMPILED_BYTES: usize = 256 << 10;
const STEPS_PER_COMPILATION: usize = 50_000;

/// The patterns compiled so far. `None` is one that is too large, or needs look-around or backreferences.
#[derive(Default)]
pub struct Patterns(RefCell<HashMap<String, Option<Regex>>>);

impl Patterns {
    /// The schemas that may apply to a property which `object` does not declare.
    pub fn schemas_for(
        &self,
        solver: &mut Solver<'_>,
        object: &Object<'_>,
        name: &str,
    ) -> Step<Vec<Id>> {
        let mut schemas = Vec::new();
        let mut matched = false;
        for &(pattern, schema) in &object.patterns {
            // A pattern that cannot be evaluated counts as both matching and not matching.
            let matches = self.matches(solver, pattern, name)?;
            matched |= matches == Some(true);
            if matches != Some(false) {
                schemas.push(schema);
            }
        }
        if !matched {
            schemas.push(object.additional);
        }
        Ok(schemas)
    }

    /// `None` if the pattern cannot be evaluated.
    pub fn matches(
        &self,
        solver: &mut Solver<'_>,
        pattern: &str,
        name: &str,
    ) -> Step<Option<bool>> {
        let mut compiled = self.0.borrow_mut();
        solver.charge((1 + name.len()).saturating_mul(cost([name, pattern])))?;
        if !compiled.contains_key(pattern) {
            solver.charge(STEPS_PER_COMPILATION + pattern.len())?;
            compiled.insert(
                pattern.to_owned(),
                ottla_budget::compile_regex(pattern, || compile(pattern)),
            );
        }
        let regex = compiled[pattern].as_ref();
        Ok(regex.map(|regex| regex.is_match(name.as_bytes())))
    }
}

/// Tries ASCII mode first, because `\w` and `\d` are ASCII classes in JSON Schema.
fn compile(pattern: &str) -> Option<Regex> {
    [false, true].into_iter().find_map(|unicode| {
        RegexBuilder::new(pattern)
            .unicode(unicode)
            .size_limit(MAX_COMPILED_BYTES)
            .dfa_size_limit(MAX_COMPILED_BYTES)
            .build()
            .ok()
    })
}
