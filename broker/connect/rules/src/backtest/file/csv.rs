//! CSV as spreadsheets save it: finds the separator and the header, and checks the shape of rows.

use std::borrow::Cow;
use std::io::{BufRead, Read};

use csv::{ByteRecord, Reader, ReaderBuilder};
use ottla_base::text::{self, Text};
use ottla_sql::value::Type;

use super::cells::{Cells, Role, Survey};
use super::names::{self, Binding, fold};
use super::{Conventions, Each, RECORD_BYTES_MAX, Wanted, too_long};
use crate::backtest::Stop;

const SEPARATORS: [u8; 4] = *b",;\t|";
/// The header is among the first rows, after any title and export details.
const HEADER_ROWS_MAX: usize = 50;

pub struct Table {
    separator: u8,
    /// The number of rows above the header.
    preamble: usize,
    /// Without trailing unnamed columns.
    names: Vec<String>,
    bindings: Vec<Binding>,
    /// One for each binding.
    roles: Vec<Role>,
    cells: Vec<Cells>,
}

impl Table {
    /// The header is the row with the most of the wanted names, under any separator.
    pub fn find(start: &[u8], wanted: &Wanted, notes: &mut Vec<String>) -> Result<Table, Stop> {
        let declared = declared_separator(start);
        let separators = declared.map_or(SEPARATORS.to_vec(), |separator| vec![separator]);
        let paths = wanted.columns.iter().map(|column| &column.path);
        let targets = paths.flat_map(|path| [fold(&path[0]), fold(&path.join("."))]);
        let targets: Vec<String> = targets.collect();
        let mut candidates = Vec::new();
        for separator in separators {
            let mut reader = reader(separator, start);
            let rows = reader.byte_records().take(HEADER_ROWS_MAX).flatten();
            let rows: Vec<Vec<String>> = rows.map(|row| header_names(&row)).collect();
            let skipped = usize::from(declared.is_some());
            for (index, names) in rows.iter().enumerate().skip(skipped) {
                let folded: Vec<String> = names.iter().map(|name| fold(name)).collect();
                let matches = targets.iter().filter(|name| folded.contains(name)).count();
                // Without any match, the first row that is not clearly narrower than the rest.
                let is_wide = rows.iter().all(|row| row.len() <= 2 * names.len());
                let rank = (
                    matches,
                    names.len() > 1,
                    is_wide,
                    usize::MAX - index,
                    names.len(),
                );
                let has_title = rows[skipped..index].iter().any(|row| !row.is_empty());
                candidates.push((rank, separator, index, has_title, names.clone()));
            }
        }
        // Of equal candidates the last wins, which must be the first separator.
        let best = candidates.into_iter().rev().max_by_key(|(rank, ..)| *rank);
        let Some((_, separator, preamble, has_title, names)) = best else {
            return Err(Stop::Setup("the file has no header row".to_owned()));
        };
        let bindings = names::bind(&names, wanted, false)?;
        if has_title {
            notes.push("ignored the rows above the header".to_owned());
        }
        Ok(Table {
            separator,
            preamble,
            names,
            roles: bindings
                .iter()
                .map(|binding| role(binding, wanted))
                .collect(),
            cells: Vec::new(),
            bindings,
        })
    }

    /// Reads the whole file to learn how each column writes numbers and dates.
    pub fn survey(
        &mut self,
        text: Text<impl BufRead>,
        conventions: Conventions,
        notes: &mut Vec<String>,
    ) -> Result<(), Stop> {
        // Columns that the rule does not use are evidence of the decimal mark too.
        let mut surveys: Vec<Survey> = self.names.iter().map(|_| Survey::default()).collect();
        for (binding, role) in self.bindings.iter().zip(&self.roles) {
            surveys[binding.index].has_dates |= role.has_dates();
        }
        let mut first_legacy_line = None;
        self.rows(text, &mut |line, row| {
            for (survey, bytes) in surveys.iter_mut().zip(row.into_iter().flatten()) {
                let cell = text::decode(bytes);
                if matches!(cell, Cow::Owned(_)) {
                    first_legacy_line.get_or_insert(line);
                }
                survey.observe(&clean(&cell));
            }
            Ok(())
        })?;
        if let Some(line) = first_legacy_line {
            notes.push(format!(
                "line {line} is not UTF-8, so such text is read as Windows-1252. If it is in another encoding, save the file as CSV UTF-8"
            ));
        }
        let locale = Survey::locale(&surveys, self.separator);
        for (binding, role) in self.bindings.iter().zip(&self.roles) {
            let name = binding.path.join(".");
            let mut note =
                |text: &str| notes.push(format!("column `{}`: {text}", name.escape_debug()));
            let cells = surveys[binding.index].conclude(*role, conventions, locale, &mut note);
            self.cells.push(cells);
        }
        Ok(())
    }

    pub fn read(&self, text: Text<impl BufRead>, each: Each) -> Result<(), Stop> {
        let mut json = Vec::new();
        self.rows(text, &mut |line, row| {
            let written = row.and_then(|row| {
                names::write_record(&mut json, &self.bindings, |index, json| {
                    let cell = text::decode(&row[self.bindings[index].index]);
                    self.cells[index].write(&clean(&cell), json)
                })
            });
            each(line, written.map(|()| &json[..]))
        })
    }

    /// Calls `each` for the data rows. A row that is not an error has a field for every name.
    fn rows(&self, text: Text<impl BufRead>, each: EachRow) -> Result<(), Stop> {
        let mut reader = reader(self.separator, text.take(0));
        let (mut row, mut header) = (ByteRecord::new(), ByteRecord::new());
        for index in 0.. {
            reader.get_mut().set_limit(RECORD_BYTES_MAX);
            let has_row = reader.read_byte_record(&mut row);
            let has_row = has_row.map_err(|error| Stop::Setup(error.to_string()))?;
            let is_cut = reader.get_ref().limit() == 0;
            if !has_row && !is_cut {
                break;
            }
            // Every line ends with a newline, so only an open quote reads past the last one.
            let is_open = is_cut || reader.get_ref().get_ref().is_exhausted();
            let newlines = row.as_slice().iter().filter(|byte| **byte == b'\n').count() as u64;
            let line = reader.position().line() - newlines - u64::from(!is_open);
            if is_open {
                let effect = match is_cut {
                    true => too_long(),
                    false => "the row continues to the end of the file".to_owned(),
                };
                return Err(Stop::Setup(format!(
                    "line {line}: {effect}. Is a quote not closed?"
                )));
            }
            if index == self.preamble {
                header.clone_from(&row);
            }
            let width = filled_width(&row);
            // Concatenated exports repeat their header.
            if index > self.preamble && width > 0 && row != header {
                each(line, self.check_width(&row, width).map(|()| &row))?;
            }
        }
        Ok(())
    }

    fn check_width(&self, row: &ByteRecord, filled: usize) -> Result<(), String> {
        let (columns, separator) = (self.names.len(), char::from(self.separator));
        if filled > columns {
            Err(format!(
                "the row has {filled} fields but the header has {columns}; a value that contains {separator:?} needs quotes"
            ))
        } else if row.len() < columns {
            let name = self.names[row.len()].escape_debug();
            Err(format!(
                "the row ends before column `{name}`: it has {} of {columns} fields",
                row.len()
            ))
        } else {
            Ok(())
        }
    }
}

type EachRow<'a> = &'a mut dyn FnMut(u64, Result<&ByteRecord, String>) -> Result<(), Stop>;

fn reader<R: Read>(separator: u8, source: R) -> Reader<R> {
    let mut builder = ReaderBuilder::new();
    builder
        .delimiter(separator)
        .has_headers(false)
        .flexible(true);
    builder.from_reader(source)
}

/// Excel takes the separator from a first line such as `sep=;`.
fn declared_separator(start: &[u8]) -> Option<u8> {
    let start = start.strip_prefix(b"\"").unwrap_or(start);
    let (key, rest) = start.split_at_checked(4)?;
    let separator = rest
        .first()
        .filter(|byte| byte.is_ascii() && **byte != b'\n');
    separator
        .copied()
        .filter(|_| key.eq_ignore_ascii_case(b"sep="))
}

/// The number of fields up to the last one that is not blank.
fn filled_width(row: &ByteRecord) -> usize {
    let last = (0..row.len()).rfind(|&index| !row[index].trim_ascii().is_empty());
    last.map_or(0, |index| index + 1)
}

fn header_names(row: &ByteRecord) -> Vec<String> {
    let fields = row.iter().take(filled_width(row));
    fields
        .map(|bytes| clean(&text::decode(bytes)).into_owned())
        .collect()
}

/// Removes padding, and the quotes that the parser leaves if a space precedes them.
fn clean(cell: &str) -> Cow<'_, str> {
    let trimmed = cell
        .trim_matches(|c: char| c.is_whitespace() || matches!(c, '\0' | '\u{feff}' | '\u{200b}'));
    let inner = trimmed
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'));
    match inner {
        Some(inner) if cell.starts_with(' ') => Cow::Owned(inner.replace("\"\"", "\"")),
        _ => Cow::Borrowed(trimmed),
    }
}

fn role(binding: &Binding, wanted: &Wanted) -> Role {
    let exact = wanted
        .columns
        .iter()
        .position(|column| column.path == binding.path);
    match exact.map(|index| wanted.columns[index].ty) {
        _ if !binding.is_referenced => Role::Copied,
        _ if exact.is_some() && exact == wanted.time => Role::EventTime {
            has_unit: wanted.has_time_unit,
        },
        None | Some(Type::Json) => Role::Object,
        Some(ty) => Role::Value(ty),
    }
}
