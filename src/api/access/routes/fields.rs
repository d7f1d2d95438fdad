//! Fields that several requests about access have: their checks, and their schemas.

use ciro_domain::access::{ACCOUNTS_MAX, Accounts, NAME_MAX, Right, Rights, is_name};
use ciro_submission::invalid;
use utoipa::openapi::schema::{Array, ArrayBuilder, ObjectBuilder, Type};

use crate::decode::Int;
use crate::problem::Problem;

pub const DAY_SECS: u64 = 86_400;

/// Stands for all accounts.
const ANY: &str = "any";

/// The integer, if it is from `least` to `most`.
pub fn within(field: &'static str, Int(value): Int, least: u64, most: u64) -> Result<u64, Problem> {
    match u64::try_from(value) {
        Ok(small) if (least..=most).contains(&small) => Ok(small),
        _ => Err(invalid(field, format!("{field} must be from {least} to {most}, not {value}")).into()),
    }
}

/// The name of a token or a client.
pub fn name(field: &'static str, text: &str) -> Result<Box<str>, Problem> {
    if is_name(text) {
        return Ok(text.into());
    }
    Err(invalid(field, format!("{field} must have 1 to {NAME_MAX} bytes, without control characters")).into())
}

pub fn rights(names: &[String]) -> Result<Rights, Problem> {
    let known = |name: &String| Right::ALL.into_iter().find(|right| right.as_str() == name);
    let all: Option<Vec<Right>> = names.iter().map(known).collect();
    match all {
        Some(all) if (1..=Right::ALL.len()).contains(&all.len()) => Ok(Rights::of(all)),
        _ => {
            let known = Right::ALL.map(Right::as_str).join(", ");
            Err(invalid("rights", format!("rights must be at least one of {known}, each once")).into())
        }
    }
}

/// The shortest list with the same meaning.
pub fn right_names(rights: Rights) -> Vec<String> {
    rights.listed().into_iter().map(|right| right.as_str().to_owned()).collect()
}

pub fn rights_schema() -> Array {
    let names = Right::ALL.map(Right::as_str).join("|");
    let right = ObjectBuilder::new().schema_type(Type::String).pattern(Some(format!("^({names})$")));
    let about = "Each of metrics, read, operate and admin includes those before it; admin includes all.";
    ArrayBuilder::new()
        .items(right)
        .min_items(Some(1))
        .max_items(Some(Right::ALL.len()))
        .description(Some(about))
        .build()
}

pub fn accounts(names: Vec<String>) -> Result<Accounts, Problem> {
    if names.len() > ACCOUNTS_MAX || !names.iter().all(|name| name == ANY || is_address(name)) {
        let detail = format!("accounts must be at most {ACCOUNTS_MAX} addresses (0x and hex digits), or {ANY}");
        return Err(invalid("accounts", detail).into());
    }
    if names.is_empty() {
        return Ok(Accounts::None);
    }
    if names.iter().any(|name| name == ANY) {
        return Ok(Accounts::Any);
    }
    Ok(Accounts::Listed(names.into_iter().map(String::into_boxed_str).collect()))
}

fn is_address(text: &str) -> bool {
    let digits = text.strip_prefix("0x").unwrap_or_default();
    (1..=64).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub fn account_names(accounts: &Accounts) -> Vec<String> {
    match accounts {
        Accounts::None => vec![],
        Accounts::Any => vec![ANY.to_owned()],
        Accounts::Listed(listed) => listed.iter().map(ToString::to_string).collect(),
    }
}

pub fn accounts_schema() -> Array {
    let account = ObjectBuilder::new().schema_type(Type::String).pattern(Some("^(any|0x[0-9a-fA-F]{1,64})$"));
    let about = "On-chain accounts that jobs may name as their payer; any: all.";
    ArrayBuilder::new().items(account).max_items(Some(ACCOUNTS_MAX)).description(Some(about)).build()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owned(names: &[&str]) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn integers_are_accepted_within_their_limits() {
        let accepted = |value| within("rate", Int(value), 1, 9).ok();
        assert_eq!([accepted(1), accepted(9)], [Some(1), Some(9)]);
        assert_eq!([accepted(-1), accepted(0), accepted(10), accepted(i128::MAX)], [None; 4]);
    }

    #[test]
    fn rights_are_known_names() {
        assert_eq!(rights(&owned(&["read", "submit"])).unwrap(), Rights::of([Right::Read, Right::Submit]));
        let all_wrong: [&[&str]; 4] = [&[], &["root"], &["Read"], &["read"; 7]];
        for wrong in all_wrong {
            let problem = rights(&owned(wrong)).unwrap_err();
            assert_eq!(problem.field.as_deref(), Some("rights"), "{wrong:?}");
        }
    }

    #[test]
    fn accounts_are_addresses_or_any() {
        let parsed = |names: &[&str]| accounts(owned(names)).ok().map(|accounts| account_names(&accounts));
        let all_good: [&[&str]; 4] = [&[], &["any"], &["0x1"], &["0x00aB", "0x2"]];
        for good in all_good {
            assert_eq!(parsed(good), Some(owned(good)));
        }
        assert_eq!(parsed(&["0x1", "any"]), Some(owned(&["any"])));
        let long = format!("0x{}", "1".repeat(65));
        let all_wrong: [&[&str]; 6] = [&[""], &["0x"], &["1"], &["0xg"], &[long.as_str()], &["0x1"; 65]];
        for wrong in all_wrong {
            assert_eq!(parsed(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn names_are_short_and_visible() {
        assert!(name("name", "ci runner ü").is_ok() && name("name", &"a".repeat(NAME_MAX)).is_ok());
        assert!(name("name", "").is_err() && name("name", "a\nb").is_err());
        assert!(name("name", &"a".repeat(NAME_MAX + 1)).is_err());
    }
}
