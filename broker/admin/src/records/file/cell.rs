//! Keeps a spreadsheet from reading text as a formula, a number, a date or a boolean.

const MARK: char = '\'';
const MONTHS: [&str; 12] = [
    "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
];

/// Spreadsheets differ in what they convert, so only text that begins as a word or as JSON is left alone.
fn needs_mark(text: &str) -> bool {
    let Some(first) = text.chars().next() else {
        return false;
    };
    let start = text.get(..3).unwrap_or_default().to_ascii_lowercase();
    let is_date = MONTHS.contains(&start.as_str()) && text.contains(|c: char| c.is_ascii_digit());
    let is_boolean = ["true", "false"]
        .iter()
        .any(|word| text.trim_end().eq_ignore_ascii_case(word));
    is_date || is_boolean || !(first.is_alphabetic() || matches!(first, '{' | '['))
}

pub fn mark(text: String) -> String {
    match needs_mark(&text) {
        true => format!("{MARK}{text}"),
        false => text,
    }
}

pub fn unmark(cell: &str) -> &str {
    let rest = cell.strip_prefix(MARK);
    rest.filter(|rest| needs_mark(rest)).unwrap_or(cell)
}
