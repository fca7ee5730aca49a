//! Formats numbers in the unit that the name of their setting or constant implies.

const SIZES: &[(u64, &str)] = &[(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB"), (1, "B")];
const DURATIONS: &[(u64, &str)] =
    &[(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s"), (1, "ms")];

/// Returns a size or a duration in the largest unit that divides it, or `None` if `name` has no unit.
///
/// The configuration accepts the result: `("window_bytes", 1 << 20)` gives `1MiB`.
pub(super) fn with_unit(name: &str, value: u64) -> Option<String> {
    let (units, value) = name.to_lowercase().split('_').find_map(|word| match word {
        "bytes" => Some((SIZES, value)),
        "kib" => Some((SIZES, value << 10)),
        "ms" => Some((DURATIONS, value)),
        "s" => Some((DURATIONS, value * 1000)),
        _ => None,
    })?;
    let (factor, unit) =
        units.iter().find(|(factor, _)| value >= *factor && value.is_multiple_of(*factor))?;
    Some(format!("{}{unit}", value / factor))
}

/// Separates thousands with commas.
pub(super) fn with_commas(value: u64) -> String {
    match value {
        0..1000 => value.to_string(),
        _ => format!("{},{:03}", with_commas(value / 1000), value % 1000),
    }
}
