//! `string.format`, a subset of C's `printf`.
//!
//! In `string.format('%-8s%05.1f', name, rate)`, each *directive* starts with `%` and is replaced
//! with the next argument. The supported conversions are `s`, `d`, `i`, `x`, `X`, `f` and `g`.

use super::budget::Budget;
use super::values::{Value, invalid_arguments_error, to_integer};
use crate::base::error::{Error, Result};
use crate::base::numbers::format_significant;

/// The largest width or precision. Lua allows two digits.
const WIDTH_MAX: usize = 99;

/// The precision of `%f` and `%g` if the directive has none.
const DEFAULT_PRECISION: usize = 6;

/// Replaces each directive in `template` with the next of the `arguments`.
pub(super) fn format(template: &[u8], arguments: &[Value], budget: &mut Budget) -> Result<Vec<u8>> {
    let mut arguments = arguments.iter();

    // Every part but the first follows a `%`. It holds a directive, and then literal text.
    let mut parts = template.split(|&byte| byte == b'%');
    let mut output = parts.next().unwrap_or_default().to_vec();

    while let Some(part) = parts.next() {
        if part.is_empty() {
            // `%%` is a literal percent sign, so the next part has no directive.
            let literal =
                parts.next().ok_or_else(|| Error::refused("the format string ends with '%'"))?;
            output.push(b'%');
            output.extend(literal);
            continue;
        }

        let directive_len = match part.iter().position(u8::is_ascii_alphabetic) {
            Some(conversion_index) => conversion_index + 1,
            None => part.len(),
        };
        let (directive, literal) = part.split_at(directive_len);

        let Some(argument) = arguments.next() else {
            return Err(Error::refused("too few arguments for 'string.format'"));
        };
        budget.count_conversion()?;
        let directive = String::from_utf8_lossy(directive);
        output.extend(FormatDirective::parse(&directive)?.format(argument)?);
        output.extend(literal);
    }
    Ok(output)
}

/// A parsed directive. `%-8.2f` has the flag `-`, width 8, precision 2 and conversion `f`.
struct FormatDirective<'a> {
    /// The whole directive without its `%`, for error messages.
    source: &'a str,
    /// Any of `-` (align left), `+` (always show the sign) and `0` (pad with zeros).
    flags: &'a str,
    /// The minimum length of the output.
    width: usize,
    precision: Option<usize>,
    /// The final letter. Empty if there is none.
    conversion: &'a str,
}

impl<'a> FormatDirective<'a> {
    fn parse(source: &'a str) -> Result<Self> {
        let options = source.trim_end_matches(|character: char| character.is_ascii_alphabetic());
        let conversion = &source[options.len()..];
        let sizes = options.trim_start_matches(['-', '+', '0']);
        let flags = &options[..options.len() - sizes.len()];

        let mut sizes = sizes.splitn(2, '.');
        let width = parse_size(sizes.next().unwrap_or_default(), source)?;
        let precision = match sizes.next() {
            Some(digits) => Some(parse_size(digits, source)?),
            None => None,
        };

        Ok(FormatDirective { source, flags, width, precision, conversion })
    }

    fn format(&self, argument: &Value) -> Result<Vec<u8>> {
        let mut output = self.convert(argument)?;

        let is_signed = !matches!(self.conversion, "s" | "x" | "X");
        if self.flags.contains('+') && is_signed && !output.starts_with(b"-") {
            output.insert(0, b'+');
        }

        self.pad(&mut output);
        Ok(output)
    }

    /// Converts the argument, without regard to the flags and the width.
    fn convert(&self, argument: &Value) -> Result<Vec<u8>> {
        if self.conversion == "s" {
            let string = argument.to_bytes().ok_or_else(|| argument_error(argument))?;
            let len = self.precision.unwrap_or(string.len()).min(string.len());
            return Ok(string[..len].to_vec());
        }

        let number = argument.to_number().ok_or_else(|| argument_error(argument));
        let precision = self.precision.unwrap_or(DEFAULT_PRECISION);
        let text = match self.conversion {
            "d" | "i" if self.precision.is_none() => to_integer(number?).to_string(),
            "x" if self.precision.is_none() => format!("{:x}", to_integer(number?)),
            "X" if self.precision.is_none() => format!("{:X}", to_integer(number?)),
            "f" => format!("{:.precision$}", number?),
            "g" => format_significant(number?, precision.max(1)),
            _ => return Err(unsupported_directive_error(self.source)),
        };
        Ok(text.into_bytes())
    }

    /// Pads the output to the width of the directive.
    fn pad(&self, output: &mut Vec<u8>) {
        let padding_len = self.width.saturating_sub(output.len());

        if self.flags.contains('-') {
            output.extend(std::iter::repeat_n(b' ', padding_len));
        } else if self.flags.contains('0') && self.conversion != "s" {
            // Zeros go between the sign and the digits.
            let has_sign = matches!(output.first(), Some(b'-' | b'+'));
            let start = if has_sign { 1 } else { 0 };
            output.splice(start..start, std::iter::repeat_n(b'0', padding_len));
        } else {
            output.splice(0..0, std::iter::repeat_n(b' ', padding_len));
        }
    }
}

/// Parses the width or the precision of a directive. No digits mean 0.
fn parse_size(digits: &str, directive: &str) -> Result<usize> {
    if digits.is_empty() {
        return Ok(0);
    }

    match digits.parse() {
        Ok(size) if size <= WIDTH_MAX => Ok(size),
        _ => Err(unsupported_directive_error(directive)),
    }
}

fn unsupported_directive_error(directive: &str) -> Error {
    Error::refused(format!("'string.format' does not support '%{directive}'"))
}

fn argument_error(argument: &Value) -> Error {
    invalid_arguments_error("string.format", std::slice::from_ref(argument))
}
