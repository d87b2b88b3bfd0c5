//! Parses and formats numbers as Redis does, and reads integers from binary records.
//!
//! Values are byte strings, so `INCRBYFLOAT price 0.2` has to parse the stored `0.1`, add, and
//! format the sum. Redis replies `0.3`, whereas `f64` arithmetic gives `0.30000000000000004`. To
//! avoid such rounding errors, sums are computed in *fixed-point* arithmetic where possible.

use std::fmt::Display;

use crate::base::error::{Error, Result};

/// How many digits after the decimal point are kept. Redis prints as many.
const FRACTION_DIGITS: usize = 17;

/// The length of the longest integer, `i64::MIN`. A longer text is refused without being read.
const INTEGER_BYTES_MAX: usize = 20;

/// The same for a decimal number. Redis has this limit too.
const DECIMAL_BYTES_MAX: usize = 5 * 1024 - 1;

/// A decimal number, multiplied by 10 to the power of [`FRACTION_DIGITS`]. That leaves room for 21
/// digits before the point.
type FixedPoint = i128;

/// Parses an integer as strictly as Redis does: no plus sign, no leading zeros, and no `-0`.
pub fn parse_integer(bytes: &[u8]) -> Option<i64> {
    let digits = bytes.trim_prefix(b"-");
    let is_canonical = matches!(digits, [b'1'..=b'9', ..]) || bytes == b"0";
    if !is_canonical || bytes.len() > INTEGER_BYTES_MAX {
        return None;
    }

    std::str::from_utf8(bytes).ok()?.parse().ok()
}

/// Parses digits, with an optional minus sign before them. Unlike [`parse_integer`], this accepts
/// leading zeros and `-0`.
pub(crate) fn parse_lenient_integer(bytes: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(bytes).ok()?;

    // `str::parse` would also accept a plus sign.
    if text.starts_with('+') {
        return None;
    }
    text.parse().ok()
}

/// Formats a count for a message, as in `1 key` and `2 keys`. `noun` must have a plural in `s`.
pub(crate) fn format_count<N: Display + From<u8> + PartialEq>(count: N, noun: &str) -> String {
    let ending = if count == N::from(1) { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

/// Builds Redis's error for an argument or a stored value that is not a valid integer.
pub fn not_an_integer() -> Error {
    Error::refused("value is not an integer or out of range")
}

/// Adds two decimal numbers, and formats the sum. Fails if either is not a number, or if the sum is
/// not finite.
pub fn decimal_sum(left: &[u8], right: &[u8]) -> Result<String> {
    if left.len().max(right.len()) > DECIMAL_BYTES_MAX {
        return Err(not_a_float());
    }
    if let Some(sum) = fixed_point_sum(left, right) {
        return Ok(format_decimal(sum));
    }

    // The numbers are invalid, or out of range for fixed point, such as `1e30`.
    match float_sum(left, right) {
        Some(sum) if sum.is_finite() => Ok(sum.to_string()),
        _ => Err(not_a_float()),
    }
}

fn not_a_float() -> Error {
    Error::refused("value is not a valid float")
}

fn fixed_point_sum(left: &[u8], right: &[u8]) -> Option<FixedPoint> {
    parse_decimal(left)?.checked_add(parse_decimal(right)?)
}

fn float_sum(left: &[u8], right: &[u8]) -> Option<f64> {
    Some(parse_float(left)? + parse_float(right)?)
}

fn parse_float(bytes: &[u8]) -> Option<f64> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

/// Parses a number such as `-10.5` or `3.0e3`. Digits beyond [`FRACTION_DIGITS`] are cut off.
/// Returns `None` if the text is invalid or out of range.
fn parse_decimal(bytes: &[u8]) -> Option<FixedPoint> {
    let text = std::str::from_utf8(bytes).ok()?;
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let exponent: i8 = exponent.parse().ok()?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));

    // Without this check, `.-5` would turn into the valid integer `-5` below.
    if fraction.starts_with(['+', '-']) {
        return None;
    }

    // Read all digits as one integer, so that `10.5` becomes 105. Then move the decimal point.
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let shift = FRACTION_DIGITS as i64 + i64::from(exponent) - fraction.len() as i64;
    let factor = 10i128.checked_pow(u32::try_from(shift.unsigned_abs()).ok()?)?;

    if shift >= 0 { digits.checked_mul(factor) } else { Some(digits / factor) }
}

/// Formats a number without an exponent and without trailing zeros.
fn format_decimal(number: FixedPoint) -> String {
    let sign = if number < 0 { "-" } else { "" };

    // Pad with zeros, so that there is at least one digit before the point.
    let digits = format!("{:0width$}", number.unsigned_abs(), width = FRACTION_DIGITS + 1);
    let (whole, fraction) = digits.split_at(digits.len() - FRACTION_DIGITS);

    trim_fraction(&format!("{sign}{whole}.{fraction}")).to_string()
}

/// Formats a number with at most `digits` significant digits, like `%g` in C's `printf`. `digits`
/// must be at least 1.
pub fn format_significant(number: f64, digits: usize) -> String {
    // Round first, because rounding can change the exponent: 9.99 becomes 1.0e1.
    let scientific = format!("{number:.*e}", digits - 1);
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        // Infinity or NaN.
        return scientific.to_lowercase();
    };
    let exponent: i32 = exponent.parse().unwrap_or(0);

    // `%g` only prints an exponent for very small and very large numbers.
    if exponent < -4 || exponent >= digits as i32 {
        return format!("{}e{exponent:+03}", trim_fraction(mantissa));
    }

    let fraction_digits = (digits as i32 - 1 - exponent) as usize;
    trim_fraction(&format!("{number:.fraction_digits$}")).to_string()
}

/// Removes trailing zeros after a decimal point, and the point too if no digit follows it.
fn trim_fraction(number: &str) -> &str {
    if !number.contains('.') {
        return number;
    }
    number.trim_end_matches('0').trim_end_matches('.')
}

/// Reads a little-endian `u64` at `offset`. Panics if `bytes` is too short.
pub fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    let mut array = [0; 8];
    array.copy_from_slice(&bytes[offset..offset + 8]);
    u64::from_le_bytes(array)
}

/// Reads a little-endian `u32` at `offset`. Panics if `bytes` is too short.
pub fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    let mut array = [0; 4];
    array.copy_from_slice(&bytes[offset..offset + 4]);
    u32::from_le_bytes(array)
}

/// Converts an unsigned number. One that is too large becomes `i64::MAX`, whereas `as i64` would
/// make it negative.
#[inline]
pub(crate) fn saturating_i64(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

/// Converts an offset or a count that a client or a peer has chosen. On a 32-bit machine, one that
/// is too large becomes `usize::MAX`, whereas `as usize` would turn 2³² into a plausible 0.
#[inline]
pub(crate) fn saturating_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(left: &str, right: &str) -> Option<String> {
        decimal_sum(left.as_bytes(), right.as_bytes()).ok()
    }

    #[test]
    fn only_canonical_integers_are_accepted() {
        for text in ["0", "-1", "9223372036854775807"] {
            assert_eq!(parse_integer(text.as_bytes()).expect(text).to_string(), text);
        }
        for text in ["", "-", "-0", "+1", "01", " 1", "1 ", "1.0", "9223372036854775808"] {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn decimals_are_formatted_without_exponent_or_trailing_zeros() {
        for (text, formatted) in [
            ("10.50", "10.5"),
            ("-.5", "-0.5"),
            ("5.", "5"),
            ("3.0e3", "3000"),
            ("2E-2", "0.02"),
            ("-0", "0"),
            ("100000000000000000000", "100000000000000000000"),
        ] {
            assert_eq!(format_decimal(parse_decimal(text.as_bytes()).expect(text)), formatted);
        }
    }

    #[test]
    fn invalid_and_out_of_range_decimals_are_rejected() {
        for text in ["", ".", "e1", "1e", "1.-5", "x", "inf", "nan", " 1", "1e300", "--1"] {
            assert_eq!(parse_decimal(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn sums_are_exact_and_fall_back_to_floats_for_large_numbers() {
        assert_eq!(sum("0.1", "0.2").as_deref(), Some("0.3"));
        assert_eq!(sum("1e25", "-1e25").as_deref(), Some("0"));
        assert!(sum("1e30", "1").unwrap().starts_with("10000000000000000"));
    }

    #[test]
    fn a_sign_after_the_decimal_point_is_rejected() {
        assert_eq!(sum("0", ".-5"), None);
        assert_eq!(sum("0", ".+5"), None);
    }

    #[test]
    fn a_sum_must_be_finite() {
        assert_eq!(sum("1", "inf"), None);
        assert_eq!(sum("1e308", "1e308"), None);
        assert_eq!(sum("1", "nan"), None);
    }

    #[test]
    fn format_significant_matches_printf() {
        // The expected values come from `printf %.3g`.
        for (number, formatted) in [
            (0.0, "0"),
            (100.0, "100"),
            (999.9, "1e+03"),
            (-1.256, "-1.26"),
            (0.0001, "0.0001"),
            (0.000012, "1.2e-05"),
            (f64::INFINITY, "inf"),
        ] {
            assert_eq!(format_significant(number, 3), formatted);
        }
    }
}
