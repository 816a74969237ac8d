//! Quantities and durations in the notation of Kubernetes.

/// Splits off a leading decimal number without a sign.
fn leading_number(text: &str) -> Option<(f64, &str)> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    Some((text[..text.len() - rest.len()].parse().ok()?, rest))
}

/// The approximate value of a non-negative quantity, such as `100m` or `1.5Gi`.
pub(super) fn quantity(text: &str) -> Option<f64> {
    const DECIMAL: [&str; 10] = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];
    const BINARY: [&str; 6] = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
    let (number, suffix) = leading_number(text.strip_prefix('+').unwrap_or(text))?;
    if let Some((power, _)) = (1..).zip(BINARY).find(|(_, unit)| *unit == suffix) {
        return Some(number * 1024_f64.powi(power));
    }
    let exponent = match (-3_i8..).zip(DECIMAL).find(|(_, unit)| *unit == suffix) {
        Some((power, _)) => power * 3,
        None => suffix.strip_prefix(['e', 'E'])?.parse::<i8>().ok()?,
    };
    // A multiplication would round 700m and 0.7 differently.
    format!("{number}e{exponent}").parse().ok()
}

/// Whether Go reads the text as a duration, such as `1m30s`.
pub(super) fn is_duration(text: &str) -> bool {
    const UNITS: [&str; 8] = ["ns", "us", "\u{b5}s", "\u{3bc}s", "ms", "s", "m", "h"];
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let mut rest = unsigned;
    while let Some((_, suffix)) = leading_number(rest) {
        match UNITS.into_iter().find_map(|unit| suffix.strip_prefix(unit)) {
            Some("") => return true,
            Some(next) => rest = next,
            None => break,
        }
    }
    unsigned == "0"
}

/// The milliseconds of a duration of whole numbers with units, such as `1m30s` or `500ms`.
pub(super) fn duration_ms(text: &str) -> Option<u64> {
    const UNITS: [(&str, u64); 4] = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)];
    let (mut rest, mut total) = (text, 0_u64);
    loop {
        let (digits, suffix) = rest.split_at(
            rest.find(|c: char| !c.is_ascii_digit())
                .filter(|at| *at > 0)?,
        );
        let (next, unit_ms) = UNITS
            .into_iter()
            .find_map(|(unit, ms)| Some((suffix.strip_prefix(unit)?, ms)))?;
        total = total.saturating_add(digits.parse().unwrap_or(u64::MAX).saturating_mul(unit_ms));
        if next.is_empty() {
            return Some(total);
        }
        rest = next;
    }
}
