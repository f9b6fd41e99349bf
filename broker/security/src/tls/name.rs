//! Distinguished names in the RFC 2253 form of Java's `X500Principal.getName()`, which existing ACLs contain.

use std::fmt::Write;

use openssl::x509::X509NameRef;

use super::der::{self, Element};

/// Java writes any other attribute, such as the e-mail address, as `OID=#hex`.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];
/// UTF8String, PrintableString, T61String, IA5String, GeneralString and BMPString.
const STRING_TAGS: [u8; 6] = [0x0c, 0x13, 0x14, 0x16, 0x1b, 0x1e];

pub fn rfc2253(name: &X509NameRef) -> Option<String> {
    from_der(&name.to_der().ok()?)
}

pub fn from_der(name: &[u8]) -> Option<String> {
    let [name] = der::exactly(name)?;
    let mut parts = Vec::new();
    for part in der::elements(name.content)?.iter().rev() {
        let attributes = der::elements(part.content)?.into_iter().map(attribute);
        parts.push(attributes.collect::<Option<Vec<_>>>()?.join("+"));
    }
    Some(parts.join(","))
}

fn attribute(pair: Element) -> Option<String> {
    let [kind, value] = der::exactly(pair.content)?;
    let kind = der::object_identifier(kind)?;
    let keyword = KEYWORDS.iter().find(|(oid, _)| *oid == kind);
    let mut text = format!("{}=", keyword.map_or(kind.as_str(), |(_, word)| word));
    if keyword.is_some() && STRING_TAGS.contains(&value.tag) {
        // Java decodes every string type as UTF-8.
        escape(&String::from_utf8_lossy(value.content), &mut text);
    } else {
        text.push('#');
        for byte in value.encoded {
            write!(text, "{byte:02x}").ok()?;
        }
    }
    Some(text)
}

fn escape(value: &str, into: &mut String) {
    const PADDING: [char; 2] = [' ', '\r'];
    let start = value.len() - value.trim_start_matches(PADDING).len();
    let end = value.trim_end_matches(PADDING).len();
    for (at, c) in value.char_indices() {
        if c == '\0' {
            into.push_str("\\00");
            continue;
        }
        if at < start || at >= end || ",=+<>#;\"\\".contains(c) {
            into.push('\\');
        }
        into.push(c);
    }
}
