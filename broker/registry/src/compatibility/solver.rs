//! Applies a format's rules to two graphs of types with limited time, memory and stack.
//!
//! A pair of types counts as compatible until a rule refutes it. The pairs that relied on it are then compared
//! again. This finds the greatest fixed point, which is the right verdict for recursive types, and shares the
//! verdict of a pair among all its uses. A second pass over the refuted pairs collects the reasons.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    fmt::Display,
    mem,
};

const MAX_STEPS: usize = 20_000_000;
/// The price of remembering a pair, which limits memory to a million pairs.
const STEPS_PER_PAIR: usize = 20;
/// Deeper pairs wait in a queue.
const MAX_STACK_DEPTH: usize = 32;
const MAX_REASONS: usize = 100;
const MAX_TEXT_BYTES: usize = 1000;

/// The ids of the reader's type and the writer's type.
pub type Pair = (usize, usize);

/// Ends a comparison early, because its verdict is known or a limit is reached.
pub struct Stop;

pub type Step<T = ()> = Result<T, Stop>;

pub trait Rules {
    /// Compares one level of two types. A refusal must stand if further pairs turn out to be incompatible.
    fn compare(&self, solver: &mut Solver<'_>, pair: Pair) -> Step;
}

pub struct Reason {
    pub error_type: String,
    pub path: String,
    pub text: String,
}

impl Reason {
    pub fn at_root(error_type: &str, text: String) -> Self {
        Self {
            error_type: error_type.to_owned(),
            path: String::new(),
            text,
        }
    }
}

struct Verdict {
    pair: Pair,
    refuted: bool,
    queued: bool,
    /// The verdicts that assumed that this pair is compatible.
    dependents: Vec<usize>,
}

#[derive(Default)]
struct Report {
    /// The path of the pair being explained.
    path: String,
    pending: VecDeque<(Pair, String)>,
    seen: HashSet<Pair>,
    reasons: Vec<Reason>,
}

pub struct Solver<'a> {
    rules: &'a dyn Rules,
    positions: HashMap<Pair, usize>,
    verdicts: Vec<Verdict>,
    queue: VecDeque<usize>,
    /// The verdicts being decided. While it is empty, refusals go to the report.
    stack: Vec<usize>,
    steps: usize,
    report: Report,
}

/// Why the pair `root` is incompatible; empty if it is compatible.
pub fn solve(rules: &dyn Rules, root: Pair) -> Vec<Reason> {
    let mut solver = Solver {
        rules,
        positions: HashMap::new(),
        verdicts: Vec::new(),
        queue: VecDeque::new(),
        stack: Vec::new(),
        steps: 0,
        report: Report::default(),
    };
    let complete = solver.explain(root).is_ok();
    let mut reasons = solver.report.reasons;
    if solver.steps > MAX_STEPS {
        reasons.push(Reason::at_root("COMPARISON_TOO_COMPLEX", format!("the comparison exceeds the limit of {MAX_STEPS} steps; use smaller unions or the level NONE")));
    } else if !complete {
        reasons.push(Reason::at_root(
            "MORE_DIFFERENCES",
            format!("only the first {MAX_REASONS} differences are listed"),
        ));
    }
    reasons
}

/// The steps that it takes to hash or compare these names.
pub fn cost(names: impl IntoIterator<Item = impl AsRef<str>>) -> usize {
    names
        .into_iter()
        .map(|name| 1 + name.as_ref().len() / 64)
        .sum()
}

impl Solver<'_> {
    pub fn charge(&mut self, steps: usize) -> Step {
        ottla_budget::check();
        self.steps = self.steps.saturating_add(steps);
        if self.steps > MAX_STEPS {
            Err(Stop)
        } else {
            Ok(())
        }
    }

    /// Whether another pair is compatible, as far as is known.
    pub fn holds(&mut self, pair: Pair) -> Step<bool> {
        let position = *self.positions.entry(pair).or_insert(self.verdicts.len());
        if position == self.verdicts.len() {
            self.verdicts.push(Verdict {
                pair,
                refuted: false,
                queued: false,
                dependents: Vec::new(),
            });
            self.charge(STEPS_PER_PAIR)?;
            if self.stack.len() < MAX_STACK_DEPTH {
                self.decide(position)?;
            } else {
                self.enqueue(position);
            }
        }
        self.charge(1)?;
        if let Some(&dependent) = self.stack.last() {
            let verdict = &mut self.verdicts[position];
            if !verdict.refuted && verdict.dependents.last() != Some(&dependent) {
                verdict.dependents.push(dependent);
            }
        } else {
            while let Some(next) = self.queue.pop_front() {
                self.verdicts[next].queued = false;
                self.decide(next)?;
            }
        }
        Ok(!self.verdicts[position].refuted)
    }

    pub fn any_holds(&mut self, pairs: impl IntoIterator<Item = Pair>) -> Step<bool> {
        for pair in pairs {
            if self.holds(pair)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Refutes the current pair unless `pair`, which lies at the relative `path`, is compatible.
    pub fn require(&mut self, path: impl Display, pair: Pair) -> Step {
        if self.holds(pair)? {
            return Ok(());
        }
        if !self.stack.is_empty() {
            return Err(Stop);
        }
        if self.report.seen.insert(pair) {
            let path = shorten(format!("{}{path}", self.report.path));
            self.charge(path.len() / 8)?;
            self.report.pending.push_back((pair, path));
        }
        Ok(())
    }

    /// Refutes the current pair. The arguments are formatted only for the report.
    pub fn refuse(
        &mut self,
        error_type: impl Display,
        path: impl Display,
        text: impl Display,
    ) -> Step {
        if !self.stack.is_empty() || self.report.reasons.len() == MAX_REASONS {
            return Err(Stop);
        }
        self.report.reasons.push(Reason {
            error_type: error_type.to_string(),
            path: shorten(format!("{}{path}", self.report.path)),
            text: shorten(text.to_string()),
        });
        Ok(())
    }

    fn explain(&mut self, root: Pair) -> Step {
        self.require("", root)?;
        while let Some((pair, path)) = self.report.pending.pop_front() {
            self.report.path = path;
            self.rules.compare(self, pair)?;
        }
        Ok(())
    }

    fn decide(&mut self, position: usize) -> Step {
        let Verdict { pair, refuted, .. } = self.verdicts[position];
        if refuted {
            return Ok(());
        }
        self.stack.push(position);
        let outcome = self.rules.compare(self, pair);
        self.stack.pop();
        // Running out of steps is not a verdict.
        self.charge(1)?;
        if outcome.is_err() {
            self.verdicts[position].refuted = true;
            for dependent in mem::take(&mut self.verdicts[position].dependents) {
                self.enqueue(dependent);
            }
        }
        Ok(())
    }

    fn enqueue(&mut self, position: usize) {
        if !mem::replace(&mut self.verdicts[position].queued, true) {
            self.queue.push_back(position);
        }
    }
}

/// Removes the middle of a long text.
fn shorten(text: String) -> String {
    if text.len() <= MAX_TEXT_BYTES {
        return text;
    }
    let head = text.floor_char_boundary(MAX_TEXT_BYTES / 2);
    let tail = text.ceil_char_boundary(text.len() - MAX_TEXT_BYTES / 4);
    format!("{}...{}", &text[..head], &text[tail..])
}
