//! Splits DER into its elements, for the structures that the `openssl` crate does not expose.

pub const OCTET_STRING: u8 = 0x04;
pub const OBJECT_IDENTIFIER: u8 = 0x06;

#[derive(Clone, Copy)]
pub struct Element<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// The tag, the length and the content.
    pub encoded: &'a [u8],
}

/// The consecutive elements in `bytes`, or `None` if they are malformed.
pub fn elements(mut bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    let mut elements = Vec::new();
    while !bytes.is_empty() {
        let (&[tag, first], rest) = bytes.split_first_chunk()?;
        let (length, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                let length = digits.iter().fold(0, |n, &d| (n << 8) | usize::from(d));
                (length, rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        elements.push(Element {
            tag,
            content,
            encoded: &bytes[..bytes.len() - rest.len()],
        });
        bytes = rest;
    }
    Some(elements)
}

/// The elements in `bytes`, if there are exactly `N`.
pub fn exactly<const N: usize>(bytes: &[u8]) -> Option<[Element<'_>; N]> {
    elements(bytes)?.try_into().ok()
}

/// An object identifier in dotted form.
pub fn object_identifier(element: Element) -> Option<String> {
    if element.tag != OBJECT_IDENTIFIER {
        return None;
    }
    let mut arcs = Vec::new();
    for digits in element.content.split_inclusive(|byte| byte & 0x80 == 0) {
        let arc = digits.iter().try_fold(0u128, |arc, digit| {
            Some(arc.checked_mul(128)? | u128::from(digit & 0x7f))
        })?;
        if arcs.is_empty() {
            let first = (arc / 40).min(2);
            arcs.extend([first, arc - 40 * first]);
        } else {
            arcs.push(arc);
        }
    }
    let arcs: Vec<_> = arcs.iter().map(u128::to_string).collect();
    (!arcs.is_empty()).then(|| arcs.join("."))
}
