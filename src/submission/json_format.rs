//! The format of times, fractions and sizes in JSON.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use ciro_domain::Timestamp;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;

/// The standard alphabet with padding. Unused bits of the last digit are ignored.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::RequireCanonical),
);

/// RFC 3339 in UTC with milliseconds.
pub fn time(at: Timestamp) -> String {
    let form = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(at.0) * 1_000_000)
        .ok()
        .and_then(|moment| moment.format(&form).ok())
        .unwrap_or_else(|| "9999-12-31T23:59:59.999Z".to_owned())
}

/// The formats that [`parse_time`] accepts, for error messages.
pub const TIME_RULE: &str =
    "a time with its offset from UTC, such as 2030-01-31T12:00:00Z or 2030-01-31T14:00:00+02:00 (RFC 3339)";

/// Parses RFC 3339 with any offset. Times before 1970 become 1970. Also accepts the output of `date`, databases and
/// programming languages: a space instead of the T, a comma before the fraction, no seconds, offsets without a colon,
/// and UTC. In a URL, the plus sign may have been decoded to a space.
pub fn parse_time(text: &str) -> Option<Timestamp> {
    let parse = |text: &str| OffsetDateTime::parse(text, &Rfc3339).ok();
    let moment = parse(text).or_else(|| parse(&to_rfc3339(text.trim())?))?;
    let ms = moment.unix_timestamp_nanos().div_euclid(1_000_000);
    Some(Timestamp(u64::try_from(ms.max(0)).ok()?))
}

/// Converts similar formats to RFC 3339.
fn to_rfc3339(text: &str) -> Option<String> {
    let (date, rest) = text.split_at_checked("2030-01-31".len())?;
    let rest = rest.strip_prefix(['T', 't', ' '])?;
    let (clock, offset) = rest.split_at(rest.find(|letter: char| !letter.is_ascii_digit() && !":.,".contains(letter))?);
    let seconds = if clock.len() == "12:00".len() { ":00" } else { "" };
    let offset = match offset.trim_start() {
        "Z" | "z" | "UTC" | "GMT" => "Z".to_owned(),
        signed => {
            let sign = if signed.starts_with('-') { '-' } else { '+' };
            let digits = signed.strip_prefix(sign).unwrap_or(signed).replace(':', "");
            match (digits.len(), digits.split_at_checked(2)?) {
                (2, (hours, _)) => format!("{sign}{hours}:00"),
                (4, (hours, minutes)) => format!("{sign}{hours}:{minutes}"),
                _ => return None,
            }
        }
    };
    Some(format!("{date}T{}{seconds}{offset}", clock.replace(',', ".")))
}

pub fn base64(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

/// Decodes base64 in the standard or the URL alphabet, with or without padding and line breaks. Text with spaces inside
/// a line needs its padding: otherwise it is probably not base64, or a URL decoder has replaced its plus signs.
pub fn parse_base64(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text).ok().or_else(|| BASE64.decode(canonical(text)).ok())
}

/// The same digits in the standard alphabet, without white space, and with padding.
fn canonical(text: &str) -> String {
    let digit = |digit: char| match digit {
        '-' => '+',
        '_' => '/',
        other => other,
    };
    let is_space = |letter: char| matches!(letter, ' ' | '\t');
    let lines = text.split(['\r', '\n']).map(|line| line.trim_matches(is_space));
    let line: String = lines.flat_map(str::chars).map(digit).collect();
    let mut digits = line.replace(is_space, "");
    if digits == line && !digits.ends_with('=') {
        let missing = digits.len().next_multiple_of(4) - digits.len();
        digits.extend(std::iter::repeat_n('=', missing));
    }
    digits
}

/// Converts thousandths to a number from 0 to 1.
pub fn fraction(permille: u32) -> f64 {
    f64::from(permille) / 1_000.0
}

/// Converts MiB to GiB.
#[expect(clippy::cast_precision_loss, reason = "sizes of machines are far below 2^52 MiB")]
pub fn gb(mb: u64) -> f64 {
    mb as f64 / 1_024.0
}

/// Converts GiB to MiB, rounded.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the callers bound it")]
pub fn mb(gb: f64) -> u64 {
    (gb * 1_024.0).round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_utc_with_milliseconds() {
        assert_eq!(time(Timestamp(0)), "1970-01-01T00:00:00.000Z");
        assert_eq!(time(Timestamp(1_764_000_000_123)), "2025-11-24T16:00:00.123Z");
        assert_eq!(time(Timestamp(u64::MAX)), "9999-12-31T23:59:59.999Z");
        assert_eq!(parse_time("2025-11-24T18:00:00.123+02:00"), Some(Timestamp(1_764_000_000_123)));
        assert_eq!(parse_time("1900-01-01T00:00:00Z"), Some(Timestamp(0)));
        // As `date` writes it, and with a plus that a URL took for a blank.
        for same in [
            "2025-11-24T18:00:00.123+0200",
            "2025-11-24T18:00:00.123+02",
            "2025-11-24 18:00:00.123+02:00",
            "2025-11-24T18:00:00.123 02:00",
            "2025-11-24T14:00:00.123-0200",
            "2025-11-24 16:00:00.123Z",
            "2025-11-24T18:00:00,123000000+02:00",
            "2025-11-24 18:00:00.123 +0200",
            "2025-11-24 14:00:00.123 -02:00",
            "2025-11-24 16:00:00.123 UTC",
            " 2025-11-24t16:00:00.123z\r\n",
        ] {
            assert_eq!(parse_time(same), Some(Timestamp(1_764_000_000_123)), "{same}");
        }
        assert_eq!(parse_time("2025-11-24T18:00+02:00"), Some(Timestamp(1_764_000_000_000)), "as `date -Iminutes`");
        for bad in [
            "",
            "2025-11-24",
            "2025-11-24T18:00:00",
            "2025-11-24 06:00:00 PM",
            "2025-11-24 18:00:00 CET",
            "24.11.2025 18:00:00Z",
            "11/24/2025 18:00:00Z",
            "1764000000",
            "tomorrow",
            "2025-13-01T00:00:00Z",
            "2025-11-24T18:00:00+020",
        ] {
            assert_eq!(parse_time(bad), None, "{bad}");
        }
    }

    #[test]
    fn base64_is_accepted_in_all_common_forms() {
        assert_eq!(parse_base64("aGk="), Some(b"hi".to_vec()));
        assert_eq!(parse_base64(""), Some(vec![]));
        for same in ["aGk", "aGk=\n", "aG\r\nk=", "aG\n  k= ", " aGk ", " a G k = "] {
            assert_eq!(parse_base64(same), Some(b"hi".to_vec()), "{same:?}");
        }
        assert_eq!(parse_base64("-_-_"), parse_base64("+/+/"));
        for bad in ["aGk==", "a", "%%%%", "aG=k", "=", "hello world", "a/ k"] {
            assert_eq!(parse_base64(bad), None, "{bad}");
        }
    }

    #[test]
    fn sizes_survive_a_round_trip() {
        for size in [0, 1, 512, 1_024, 1_536, 40_960, 1 << 30] {
            assert_eq!(mb(gb(size)), size);
        }
    }
}
