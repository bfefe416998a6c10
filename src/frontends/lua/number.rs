//! Number conversions with the results that C gives Redis.

/// Formats like `%.{digits}g`, for 1 to 17 digits.
pub fn format(number: f64, digits: i32) -> String {
    if !number.is_finite() {
        let sign = if number.is_sign_negative() { "-" } else { "" };
        return format!("{sign}{}", if number.is_nan() { "nan" } else { "inf" });
    }
    let integer = number as i64;
    if (integer as f64).to_bits() == number.to_bits() && integer.unsigned_abs() < 10u64.pow(digits as u32) {
        return integer.to_string();
    }
    let scientific = format!("{number:.*e}", digits as usize - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if (-4..digits).contains(&exponent) {
        trim_fraction(&format!("{number:.*}", (digits - 1 - exponent) as usize)).into()
    } else {
        format!("{}e{exponent:+03}", trim_fraction(mantissa))
    }
}

/// The fewest digits that identify the number, with an exponent where Redis 7.4 has one.
pub fn format_shortest(number: f64) -> String {
    if number.is_nan() {
        return "nan".into();
    }
    if number == 0.0 || number.is_infinite() {
        return number.to_string();
    }
    if number.fract() == 0.0 && number.abs() <= (i64::MAX / 2) as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    let exponent: i32 = exponent.parse().unwrap_or_default();
    let decimals = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32 - 1 - exponent;
    let is_plain = (-7..7).contains(&decimals) || exponent.abs() < 4;
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

fn trim_fraction(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

/// Truncates like a cast on x86-64, where NaN and numbers out of range become `i64::MIN`.
pub(super) fn truncate(number: f64) -> i64 {
    if number < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// Parses the longest prefix of `text` that is a number, and returns its length too. Accepts what `strtod` accepts.
pub fn parse_prefix(text: &[u8]) -> Option<(f64, usize)> {
    let skip_sign = |at: usize| at + usize::from(matches!(text.get(at), Some(b'+' | b'-')));
    let skip_digits = |at: usize| at + text[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let start = skip_sign(0);
    let has =
        |word: &str| text[start..].get(..word.len()).is_some_and(|head| head.eq_ignore_ascii_case(word.as_bytes()));
    if has("0x")
        && let Some((value, length)) = parse_hexadecimal(&text[start + 2..])
    {
        return Some((if text[0] == b'-' { -value } else { value }, start + 2 + length));
    }
    let mut end = skip_digits(start);
    if text.get(end) == Some(&b'.') {
        end = skip_digits(end + 1);
    }
    if end == start {
        end += ["infinity", "inf", "nan"].into_iter().find(|word| has(word))?.len();
    } else if matches!(text.get(end), Some(b'e' | b'E')) && text.get(skip_sign(end + 1)).is_some_and(u8::is_ascii_digit)
    {
        end = skip_digits(skip_sign(end + 1));
    }
    Some((str::from_utf8(&text[..end]).ok()?.parse().ok()?, end))
}

/// Like [`parse_prefix`], for what follows `0x`: digits with an optional point, and an optional exponent such as `p-3`.
fn parse_hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    let digits_at = |at: usize| text[at..].iter().map_while(|byte| char::from(*byte).to_digit(16));
    let whole_len = digits_at(0).count();
    let fraction_start = whole_len + usize::from(text.get(whole_len) == Some(&b'.'));
    let fraction_len = digits_at(fraction_start).count();
    if whole_len + fraction_len == 0 {
        return None;
    }
    let mut end = fraction_start + fraction_len;
    let mut mantissa = 0_u64;
    let mut exponent = -4 * fraction_len as i64;
    for digit in digits_at(0).chain(digits_at(fraction_start)) {
        if mantissa >> 60 == 0 {
            mantissa = (mantissa << 4) | u64::from(digit);
        } else {
            // The digits that do not fit only decide a tie in the rounding.
            mantissa |= u64::from(digit != 0);
            exponent += 4;
        }
    }
    if let [b'p' | b'P', rest @ ..] = &text[end..] {
        let sign_len = usize::from(matches!(rest, [b'+' | b'-', ..]));
        let length = sign_len + rest[sign_len..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        // As a float, a power of any length saturates.
        if let Ok(power) = str::from_utf8(&rest[..length]).ok()?.parse::<f64>() {
            exponent = exponent.saturating_add(power as i64);
            end += 1 + length;
        }
    }
    // Each half of the power is an exact float, although the whole may not be.
    let exponent = exponent.clamp(-2000, 2000) as i32;
    Some((mantissa as f64 * 2_f64.powi(exponent / 2) * 2_f64.powi(exponent - exponent / 2), end))
}

/// Reads an integer of one to eight bytes, most significant first.
pub(super) fn from_big_endian(bytes: &[u8], is_signed: bool) -> f64 {
    let bits = bytes.iter().fold(0, |bits, byte| (bits << 8) | u64::from(*byte));
    let unused = 64 - 8 * bytes.len();
    if is_signed { ((bits << unused) as i64 >> unused) as f64 } else { bits as f64 }
}
