//! `ottla topic produce` and `ottla topic consume`.

pub mod consume;
mod input;
mod notices;
mod print;
pub mod produce;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use ottla_admin::records::DataFormat;

fn data_format() -> impl TypedValueParser<Value = DataFormat> {
    let formats = || DataFormat::ALL.iter().copied();
    PossibleValuesParser::new(formats().map(DataFormat::name)).map(move |name| {
        let found = formats().find(|format| format.name() == name);
        found.expect("clap has checked the name")
    })
}

/// Reads `--key-separator`. A tab is hard to type in a shell, so `\t` stands for one.
fn separator(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("expected at least one character, such as ':'"),
        _ => Ok(text.replace("\\t", "\t")),
    }
}
