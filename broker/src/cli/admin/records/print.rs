//! One line of output for each record.

use ottla_admin::records::{Decoded, FileFormat, JsonLine};

use crate::cli::admin::output;

pub enum Format {
    Json,
    File {
        format: FileFormat,
        escape: bool,
    },
    Plain {
        key_separator: Option<String>,
        escape: bool,
    },
}

impl Format {
    pub fn append(&self, record: &Decoded, out: &mut Vec<u8>) {
        match self {
            Format::Json => out.extend(output::json_line(&JsonLine::of(record)).into_bytes()),
            Format::File {
                format,
                escape: false,
            } => return out.extend(format.line(record).into_bytes()),
            Format::File { format, .. } => {
                append_escaped(out, format.line(record).trim_end().as_bytes())
            }
            Format::Plain {
                key_separator,
                escape,
            } => {
                let append = if *escape {
                    append_escaped
                } else {
                    Vec::extend_from_slice
                };
                let [key, value] = [&record.key, &record.value]
                    .map(|part| part.as_ref().map_or(&[][..], |part| &part.content));
                if let Some(separator) = key_separator {
                    append(out, key);
                    out.extend_from_slice(separator.as_bytes());
                }
                append(out, value);
            }
        }
        out.push(b'\n');
    }
}

fn append_escaped(out: &mut Vec<u8>, bytes: &[u8]) {
    for chunk in bytes.utf8_chunks() {
        out.extend(output::safe(chunk.valid()).into_bytes());
        out.extend(chunk.invalid().escape_ascii());
    }
}
