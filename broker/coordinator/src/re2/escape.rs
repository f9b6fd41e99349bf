//! Escapes that stand for one character.

use super::{Error, Input};

const INVALID: Error = Error::Syntax("invalid escape sequence");

/// Reads what follows a backslash. The code point may be a surrogate, which no text contains.
pub(super) fn code_point(input: &mut Input) -> Result<u32, Error> {
    let octal = input.digits(8, 3);
    if !octal.is_empty() {
        let is_backreference = octal.len() == 1 && octal != "0";
        let code = u32::from_str_radix(octal, 8).ok();
        return code.filter(|_| !is_backreference).ok_or(INVALID);
    }
    let trailing = Error::Syntax("trailing backslash at end of expression");
    Ok(match input.next().ok_or(trailing)? {
        'x' => hexadecimal(input).ok_or(INVALID)?,
        'a' => 0x07,
        't' => 0x09,
        'n' => 0x0a,
        'v' => 0x0b,
        'f' => 0x0c,
        'r' => 0x0d,
        c if c.is_ascii_alphanumeric() => return Err(INVALID),
        c => c.into(),
    })
}

/// Two digits, or any number in braces.
fn hexadecimal(input: &mut Input) -> Option<u32> {
    let digits = match input.eat("{") {
        true => {
            let digits = input.digits(16, usize::MAX);
            input.eat("}").then_some(digits)
        }
        false => Some(input.digits(16, 2)).filter(|digits| digits.len() == 2),
    };
    let code = u32::from_str_radix(digits?, 16).ok()?;
    (code <= u32::from(char::MAX)).then_some(code)
}
