//! A model that is scored in the process.

use std::fmt;
use std::sync::Arc;

use ottla_budget::{Lease, STATE};
use ottla_connect::audit::hex;
use ottla_model::{Assumption, Input, Library, Settings, Value};
use ottla_sql::model::{Model, PredictError};
use ottla_sql::value::{Datum, ObjectWriter, Row, Type};
use sha2::{Digest, Sha256};

use super::LoadError;
use super::options::{Options, column_name};
use super::samples::Samples;

/// The default of the option `contributions`.
const CONTRIBUTIONS: usize = 3;
/// Usual values of XGBoost's parameter `missing`.
const USUAL_MISSING: [f32; 4] = [0.0, -1.0, -999.0, -9999.0];

struct Local {
    model: ottla_model::Model,
    hash: String,
    /// Of the inputs.
    names: Vec<String>,
    contributions: usize,
    warnings: Vec<String>,
    _memory: Lease,
}

fn settings(options: &Options, names: &[String]) -> Result<Settings, String> {
    let mut settings = Settings::default();
    settings.explains = options.scores().len() < options.declaration.outputs.len();
    if !settings.explains {
        options.refuse(
            &["contributions"],
            "if OUTPUT ends with a MAP<STRING, DOUBLE>",
        )?;
    }
    let uses_all_trees = options.one_of("trees", ["best", "all"])? == "all";
    settings.uses_all_trees = options.get("trees").and(Some(uses_all_trees));
    settings.missing = options.number("missing", "a number", |_| true)?;
    if let Some(list) = options.get("category-columns") {
        let listed = Vec::from_iter(list.split([',', ';']).map(str::trim));
        if let Some(unknown) = listed
            .iter()
            .find(|it| !names.iter().any(|name| name == *it))
        {
            return Err(format!(
                "'category-columns' lists `{unknown}`, which is not in INPUT"
            ));
        }
        let columns = (0..names.len()).filter(|index| listed.contains(&names[*index].as_str()));
        settings.category_columns = Some(columns.collect());
    }
    Ok(settings)
}

fn describe(assumption: Assumption, names: &[String]) -> String {
    match assumption {
        Assumption::BestIteration => {
            "the trees after best_iteration are ignored, although XGBoost's Booster.predict \
            uses them. Set 'trees' to 'all' or 'best'"
                .to_owned()
        }
        Assumption::Codes(input) => format!(
            "`{}` is read as category codes, because the file has no categories for it. If it was a pandas category, \
             pass its codes, or train with XGBoost 3.1 or later",
            names[input]
        ),
        Assumption::CategoriesOf(input, other) => format!(
            "`{}` is taken for a pandas category, but the file's categories also fit `{}`. List the pandas categories \
             in 'category-columns'",
            names[input], names[other]
        ),
        other => format!("{other:?} is assumed"),
    }
}

/// The options that a training script may have had instead, each with its settings.
fn alternatives(library: Library, given: &Settings) -> Vec<(String, Settings)> {
    if library != Library::XGBoost {
        return Vec::new();
    }
    let (mut other, uses_all) = (given.clone(), given.uses_all_trees != Some(true));
    other.uses_all_trees = Some(uses_all);
    let trees = (
        format!("'trees' = '{}'", if uses_all { "all" } else { "best" }),
        other,
    );
    let missing = USUAL_MISSING.map(|number| {
        let mut other = given.clone();
        other.missing = Some(number);
        (format!("'missing' = '{number}'"), other)
    });
    [trees].into_iter().chain(missing).collect()
}

pub fn load(
    library: Library,
    options: &Options,
    file: &[u8],
    samples: Option<Samples>,
) -> Result<Arc<dyn Model>, LoadError> {
    let declaration = options.declaration;
    let names = Vec::from_iter(declaration.inputs.iter().map(column_name));
    let inputs = names
        .iter()
        .zip(&declaration.inputs)
        .map(|(name, column)| Input {
            name,
            is_text: column.ty == Type::Text,
        });
    let (inputs, settings) = (Vec::from_iter(inputs), settings(options, &names)?);
    let read =
        |settings: &Settings| ottla_model::Model::read_with(library, file, &inputs, settings);
    let model = read(&settings)?;
    // Only after parsing, so that an error never shows the hash of a file that is not a model.
    let hash = hex(&Sha256::digest(file));
    if options
        .get("sha256")
        .is_some_and(|given| !given.eq_ignore_ascii_case(&hash))
    {
        return Err(format!("the file's SHA-256 is {hash}, which differs from 'sha256'").into());
    }
    let (actual, declared) = (model.outputs(), options.scores().len());
    if actual != declared {
        return Err(format!(
            "OUTPUT has {declared} columns for scores, but the model returns {actual}"
        )
        .into());
    }
    let assumed = Vec::from_iter(model.assumptions().iter().map(|it| describe(*it, &names)));
    let unchecked = assumed.iter().filter(|_| options.get("samples").is_none());
    let contributions = options.number(
        "contributions",
        "a whole number above 0",
        |count: &usize| *count > 0,
    )?;
    let local = Local {
        _memory: STATE.reserve(model.bytes())?,
        model,
        hash,
        names: names.clone(),
        contributions: contributions.unwrap_or(CONTRIBUTIONS),
        warnings: unchecked
            .map(|it| format!("{it}. The option 'samples' checks the scores"))
            .collect(),
    };
    if let Some(samples) = samples {
        samples.check(&local, || {
            let fitting = alternatives(library, &settings)
                .into_iter()
                .find(|(_, other)| {
                    read(other)
                        .is_ok_and(|model| samples.agree_with(&scores(&model, &samples.inputs)))
                });
            let cause = fitting.map(|(option, _)| {
                format!("the training script scores as with {option}. Set that option")
            });
            // The alternatives have ruled this one out.
            let mut open = local
                .model
                .assumptions()
                .iter()
                .filter(|it| **it != Assumption::BestIteration);
            cause.or(open.next().map(|it| describe(*it, &names)))
        })?;
    }
    Ok(Arc::new(local))
}

fn scores(model: &ottla_model::Model, rows: &[Row]) -> Vec<Row> {
    let scores = rows.iter().map(|row| model.predict(row.iter().map(value)));
    scores
        .map(|scores| scores.into_iter().map(Datum::Double).collect())
        .collect()
}

fn value(datum: &Datum) -> Value<'_> {
    match datum {
        Datum::Text(text) => Value::Text(text),
        Datum::Boolean(flag) => Value::Number(f64::from(*flag)),
        other => other.as_f64().map_or(Value::Missing, Value::Number),
    }
}

impl Model for Local {
    fn hash(&self) -> &str {
        &self.hash
    }

    fn is_remote(&self) -> bool {
        false
    }

    fn predict(&self, rows: &[Row]) -> Result<Vec<Row>, PredictError> {
        Ok(scores(&self.model, rows))
    }

    fn contributions(&self, row: &[Datum]) -> Option<Datum> {
        let values = self.model.contributions(row.iter().map(value))?;
        let mut named = Vec::from_iter(
            self.names
                .iter()
                .zip(values)
                .filter(|(_, value)| *value != 0.0),
        );
        named.sort_by(|a, b| b.1.abs().total_cmp(&a.1.abs()));
        let mut json = Vec::new();
        let mut object = ObjectWriter::new(&mut json);
        for (name, value) in named.into_iter().take(self.contributions) {
            object.field(name, &Datum::Double(value));
        }
        object.finish();
        Datum::from_json(&String::from_utf8_lossy(&json)).ok()
    }

    fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

impl fmt::Debug for Local {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.hash)
    }
}
