//! Text that people type or save: files in UTF-8 or UTF-16, and other spellings of values.
//!
//! The configurations of node and worker and the command line read with these functions, so a spelling means the same
//! everywhere. Only a spelling with a single meaning is accepted. `1,000` may be one or a thousand, and is refused.
//!
//! Deliberately absent: requests to the API, see `submission`.

use std::borrow::Cow;

use toml::{Table, Value};

/// Names of keys end in their unit of time. Its milliseconds, and what messages call it.
const UNITS: [(&str, u64, &str); 3] =
    [("_ms", 1, "milliseconds"), ("_secs", 1_000, "seconds"), ("_hours", 3_600_000, "hours")];

/// A file that can not be read, and the line where the fault is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {detail}")]
pub struct SyntaxError {
    pub line: usize,
    pub detail: String,
}

/// Decodes a file. It is UTF-8, unless its byte-order mark says that it is UTF-16.
///
/// # Errors
///
/// The file has another encoding, such as a Windows code page, UTF-32, or UTF-16 without a byte-order mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, SyntaxError> {
    let text = decode_by_mark(bytes)?;
    let Some(position) = text.find('\0') else { return Ok(text) };
    let cause = "a zero byte, as in UTF-32 or in UTF-16 without a byte-order mark";
    Err(SyntaxError { line: line_of(&text, position), detail: format!("the file has {cause}: save it as UTF-8") })
}

/// A text file in UTF-8 without a byte-order mark, for formats that permit any bytes. A file that cannot be decoded
/// stays as it is.
pub fn as_utf8(bytes: Vec<u8>) -> Vec<u8> {
    decode_by_mark(&bytes).map(|text| text.as_bytes().to_vec()).unwrap_or(bytes)
}

fn decode_by_mark(bytes: &[u8]) -> Result<Cow<'_, str>, SyntaxError> {
    let text = match bytes {
        [0xff, 0xfe, text @ ..] => String::from_utf16le(text),
        [0xfe, 0xff, text @ ..] => String::from_utf16be(text),
        [0xef, 0xbb, 0xbf, text @ ..] | text => return utf8(text),
    };
    text.map(Cow::Owned).map_err(|_| SyntaxError { line: 1, detail: "not valid UTF-16: save the file as UTF-8".into() })
}

fn utf8(bytes: &[u8]) -> Result<Cow<'_, str>, SyntaxError> {
    str::from_utf8(bytes).map(Cow::Borrowed).map_err(|error| {
        let position = error.valid_up_to();
        let detail = format!("the byte {:#04x} is not UTF-8: save the file as UTF-8", bytes[position]);
        SyntaxError { line: line_of(&String::from_utf8_lossy(bytes), position), detail }
    })
}

/// Reads a TOML file. Also returns its text, for positions in it.
///
/// # Errors
///
/// The file is neither UTF-8 nor UTF-16, or not TOML.
pub fn parse_toml(bytes: &[u8]) -> Result<(Cow<'_, str>, Table), SyntaxError> {
    let text = decode(bytes)?;
    match toml::from_str(&text) {
        Ok(table) => Ok((text, table)),
        Err(error) => {
            let line = error.span().map_or(1, |span| line_of(&text, span.start));
            let misplaced = text.lines().nth(line - 1).and_then(misplaced_character);
            let hint = misplaced.map(|what| format!("; {what}")).unwrap_or_default();
            Err(SyntaxError { line, detail: format!("not valid TOML: {}{hint}", error.message()) })
        }
    }
}

/// The line, from 1, of a position in a text.
pub fn line_of(text: &str, position: usize) -> usize {
    text.bytes().take(position).filter(|byte| *byte == b'\n').count() + 1
}

/// Names the first character of a line that a word processor or web page has put in place of a plain one, or that is
/// invisible. Texts in quotes and comments may have any character.
pub fn misplaced_character(line: &str) -> Option<String> {
    if line.trim_start().starts_with("```") {
        return Some("the line is a code fence of Markdown: delete it".to_owned());
    }
    let mut quote = None;
    for letter in line.chars() {
        match quote {
            Some(open) if letter == open => quote = None,
            Some(_) => {}
            None if matches!(letter, '"' | '\'') => quote = Some(letter),
            None if letter == '#' => return None,
            None => {
                if let Some(what) = typographic(letter) {
                    return Some(what);
                }
            }
        }
    }
    None
}

fn typographic(letter: char) -> Option<String> {
    let plain = match letter {
        '“' | '”' | '„' | '‟' | '«' | '»' | '″' | '‘' | '’' | '‚' | '‛' | '′' | '´' => {
            "a straight quotation mark"
        }
        '‐'..='―' | '−' => "a hyphen",
        '\u{a0}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{3000}' => "a plain space",
        '\t' | '\r' | '\n' => return None,
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
            return Some(format!("the line has the invisible character U+{:04X}: delete it", u32::from(letter)));
        }
        _ if letter.is_control() => {
            return Some(format!("the line has the control character U+{:04X}: delete it", u32::from(letter)));
        }
        _ => return None,
    };
    Some(format!("the line has the character U+{:04X} in place of {plain}", u32::from(letter)))
}

/// A value without the line end that variables have when a file from Windows sets them.
pub fn without_line_end(text: &str) -> &str {
    text.trim_end_matches(['\r', '\n'])
}

/// Text without spaces and one pair of quotes around it. `docker --env-file` leaves such quotes in variables.
pub fn bare(text: &str) -> &str {
    let text = text.trim();
    let inside = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote).filter(|inside| !inside.contains(quote));
    inside('"').or_else(|| inside('\'')).map_or(text, str::trim)
}

/// What a text may stand for, the text itself first: the same without spaces and quotes around it, and a single word
/// in lower and in upper case. For values that a rule accepts or refuses.
pub fn spellings(text: &str) -> Vec<String> {
    let bare = bare(text);
    let mut spellings = vec![text.to_owned(), bare.to_owned()];
    if bare.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte)) {
        spellings.extend([bare.to_ascii_lowercase(), bare.to_ascii_uppercase()]);
    }
    spellings
}

/// Reads `true`, `yes`, `on`, `1` and their opposites, in any letter case.
pub fn parse_bool(text: &str) -> Option<bool> {
    match bare(text).to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Reads a whole number as TOML writes it, such as `1_000` or `0x10`. If the key's name ends in a unit of time,
/// also a duration: `90s` is 90 for `lease_secs`. Likewise a size: `16GB` is 16384 for `ram_mb`.
pub fn parse_integer(key: &str, text: &str) -> Option<i64> {
    let text = bare(text);
    text.parse().ok().or_else(|| literal(text)?.as_integer()).or_else(|| parse_size(key, text)).or_else(|| {
        let (_, unit, _) = unit_of(key)?;
        parse_duration(text, unit)?.try_into().ok()
    })
}

/// Each unit is 1024 times the one before it, however it is written.
fn parse_size(key: &str, text: &str) -> Option<i64> {
    let (_, unit) = [("_bytes", 1), ("_mb", 1 << 20), ("_gb", 1 << 30)].into_iter().find(|it| key.ends_with(it.0))?;
    let (number, name) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit())?);
    let name = name.trim_start().to_ascii_lowercase();
    let prefix = name.strip_suffix("ib").or(name.strip_suffix('b')).unwrap_or(&name);
    let power = ["", "k", "m", "g", "t"].iter().position(|known| *known == prefix)?;
    let bytes = number.parse::<i64>().ok()?.checked_mul(1 << (10 * power))?;
    (bytes % unit == 0).then_some(bytes / unit)
}

/// What messages call the unit of a key, if its name ends in one.
pub fn unit_name(key: &str) -> Option<&'static str> {
    unit_of(key).map(|(_, _, name)| name)
}

fn unit_of(key: &str) -> Option<(&'static str, u64, &'static str)> {
    UNITS.into_iter().find(|(ending, ..)| key.ends_with(ending))
}

/// Reads `500ms`, `90s`, `15m`, `1h` or `7d` in units of `unit` milliseconds. `None` also if no whole number of units
/// is as long.
pub fn parse_duration(text: &str, unit: u64) -> Option<u64> {
    let (mut rest, mut duration) = (Some(text).filter(|text| !text.is_empty())?, 0_u64);
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(|letter: char| !letter.is_ascii_digit() && letter != '.')?);
        let after = after.trim_start();
        let (name, after) = after.split_at(after.find(|letter: char| !letter.is_alphabetic()).unwrap_or(after.len()));
        duration = duration.checked_add(milliseconds(number, name)?)?;
        rest = after.trim_start();
    }
    (duration % unit == 0).then_some(duration / unit)
}

/// `None` unless the time is a whole number of milliseconds.
fn milliseconds(number: &str, unit: &str) -> Option<u64> {
    let factor: u64 = match unit {
        "ms" => 1,
        "s" | "sec" => 1_000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let scale = 10_u64.checked_pow(fraction.len().try_into().ok()?)?;
    let scaled = format!("{whole}{fraction}").parse::<u64>().ok()?.checked_mul(factor)?;
    scaled.is_multiple_of(scale).then_some(scaled / scale)
}

/// Reads a list: items separated by commas, or the list as TOML writes it.
pub fn parse_list(text: &str) -> Option<Vec<Value>> {
    let text = bare(text);
    if text.starts_with('[') {
        return literal(text)?.as_array().cloned();
    }
    let items = text.split(',').map(bare).filter(|item| !item.is_empty());
    Some(items.map(|item| Value::String(item.to_owned())).collect())
}

/// The value that a text is in TOML.
pub fn literal(text: &str) -> Option<Value> {
    let mut table: Table = toml::from_str(&format!("value = {text}")).ok()?;
    table.remove("value").filter(|_| table.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# Köln\nname = \"a\"\n";

    fn utf16_file(unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        std::iter::once(0xfeff).chain(FILE.encode_utf16()).flat_map(unit).collect()
    }

    #[test]
    fn a_file_with_a_byte_order_mark_is_the_same_in_utf8_and_utf16() {
        let marked = format!("\u{feff}{FILE}").into_bytes();
        for bytes in [FILE.into(), marked, utf16_file(u16::to_le_bytes), utf16_file(u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).unwrap(), FILE, "{bytes:?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn a_file_of_another_encoding_is_refused_with_its_line() {
        let windows = decode(b"a = 1\n# K\xf6ln\n").unwrap_err();
        assert_eq!(windows.to_string(), "line 2: the byte 0xf6 is not UTF-8: save the file as UTF-8");
        assert!(decode(b"\xff\xfea\0b").unwrap_err().detail.contains("UTF-16"), "half a character");
        let utf32: Vec<u8> = "\u{feff}a".chars().flat_map(|letter| u32::from(letter).to_le_bytes()).collect();
        for bytes in [b"a\0=\0".as_slice(), b"\0a\0=", &utf32] {
            let detail = decode(bytes).unwrap_err().detail;
            assert!(detail.contains("UTF-32 or in UTF-16 without a byte-order mark"), "{detail}");
        }
    }

    #[test]
    fn characters_of_word_processors_are_named() {
        for (text, expected) in [
            ("a = 1\nname = “x”", "U+201C in place of a straight quotation mark"),
            ("a = 1\n\u{a0}name = 1", "U+00A0 in place of a plain space"),
            ("a = 1\n\u{200b}[b]", "the invisible character U+200B: delete it"),
            ("a = 1\n\u{1a}", "the control character U+001A: delete it"),
            ("a = 1\n```", "code fence of Markdown: delete it"),
        ] {
            let error = parse_toml(text.as_bytes()).unwrap_err();
            assert_eq!(error.line, 2, "{text:?}: {error}");
            assert!(error.detail.starts_with("not valid TOML: ") && error.detail.ends_with(expected), "{error}");
        }
        let quoted = parse_toml("name = \"“x”\" 5".as_bytes()).unwrap_err();
        assert!(!quoted.detail.contains("U+"), "a text in quotes may have them: {quoted}");
    }

    #[test]
    fn truth_has_several_words() {
        for yes in ["true", "True", " TRUE\r", "yes", "on", "1", "\"true\""] {
            assert_eq!(parse_bool(yes), Some(true), "{yes:?}");
        }
        assert_eq!(["false", "No", "OFF", "0"].map(parse_bool), [Some(false); 4]);
        assert_eq!(["", "2", "ja", "\""].map(parse_bool), [None; 4]);
    }

    #[test]
    fn numbers_have_one_meaning_or_none() {
        for same in ["4000", " 4000\r", "\"4000\"", "4_000", "+4000", "04000", "0xfa0"] {
            assert_eq!(parse_integer("network.p2p_port", same), Some(4_000), "{same:?}");
        }
        for bad in ["", "4,000", "4.000", "4 000", "4000.5", "4000s", "four", "1\nb = 2"] {
            assert_eq!(parse_integer("network.p2p_port", bad), None, "{bad:?}");
        }
    }

    #[test]
    fn durations_and_sizes_are_converted_to_the_unit_of_the_key() {
        for (key, text, number) in [
            ("scheduler.lease_secs", "90s", Some(90)),
            ("scheduler.lease_secs", "\"2 m\"", Some(120)),
            ("jobs.retention_secs", "7d", Some(604_800)),
            ("worker.heartbeat_ms", "1s", Some(1_000)),
            ("outputs.keep_hours", "7d", Some(168)),
            ("outputs.keep_hours", "90m", None),
            ("scheduler.lease_secs", "500ms", None),
            ("scheduler.lease_secs", "1w", None),
            ("scheduler.lease_secs", "1h30m", Some(5_400)),
            ("scheduler.lease_secs", "1.5h", Some(5_400)),
            ("scheduler.lease_secs", "1 h 30 min", Some(5_400)),
            ("scheduler.lease_secs", "1h30", None),
            ("scheduler.lease_secs", "1.2.3h", None),
            ("capabilities.ram_mb", "16GB", Some(16_384)),
            ("inputs.cache_bytes", "100 GiB", Some(100 << 30)),
            ("capabilities.ram_mb", "100k", None),
            ("capabilities.cpu_cores", "1k", None),
        ] {
            assert_eq!(parse_integer(key, text), number, "{key} = {text}");
        }
    }

    #[test]
    fn a_word_is_tried_in_both_cases_and_nothing_else_is() {
        assert_eq!(spellings(" Info\r"), [" Info\r", "Info", "info", "INFO"]);
        let url = "https://example.org/Key?A=b";
        assert_eq!(spellings(url), [url, url]);
    }

    #[test]
    fn lists_are_separated_by_commas_or_written_as_in_toml() {
        let items = |text| parse_list(text).map(|items| items.iter().map(ToString::to_string).collect::<Vec<_>>());
        for same in ["a:1, b:2", "\"a:1,b:2\"\r", "[\"a:1\", 'b:2']", "'a:1', 'b:2'"] {
            assert_eq!(items(same), Some(vec!["\"a:1\"".to_owned(), "\"b:2\"".to_owned()]), "{same:?}");
        }
        assert_eq!((items(""), items("[“a:1”]")), (Some(vec![]), None));
    }
}
