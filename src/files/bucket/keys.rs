//! The credentials for a bucket: fixed ones, or those in a file that another program renews.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use ciro_base::operator_files;
use parking_lot::Mutex;
use rusty_s3::Credentials;

const FILE_BYTES_MAX: u64 = 64 << 10;

pub(super) struct Keys {
    file: Option<PathBuf>,
    last: Mutex<Credentials>,
}

impl Keys {
    pub fn fixed(key: &str, secret: &str) -> Self {
        Self { file: None, last: Mutex::new(Credentials::new(key, secret)) }
    }

    pub fn of_file(path: &Path) -> io::Result<Self> {
        let named = |error| io::Error::other(format!("files.s3_credentials_file {}: {error}", path.display()));
        Ok(Self { file: Some(path.to_owned()), last: Mutex::new(read(path).map_err(named)?) })
    }

    /// While the file is missing or half written, the last credentials stay.
    pub fn current(&self) -> Credentials {
        if let Some(renewed) = self.file.as_deref().and_then(|path| read(path).ok()) {
            *self.last.lock() = renewed;
        }
        self.last.lock().clone()
    }
}

fn read(path: &Path) -> io::Result<Credentials> {
    let text = operator_files::read_text(std::fs::File::open(path)?, FILE_BYTES_MAX)?;
    parse(&text).ok_or_else(|| io::Error::other("expected aws_access_key_id and aws_secret_access_key, or JSON"))
}

/// Takes the profile `default` of AWS's file, variables of a shell, and the JSON that AWS's tools print.
fn parse(text: &str) -> Option<Credentials> {
    let json: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
    let pairs: Vec<(&str, &str)> = match json.get("Credentials").unwrap_or(&json).as_object() {
        Some(fields) => fields.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_str()?))).collect(),
        None => {
            let profile = text.split_once("[default]").map_or(text, |(_, rest)| rest);
            profile.lines().take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('=')).collect()
        }
    };
    let plain =
        |name: &str| name.trim().trim_start_matches("export ").to_lowercase().replace("aws_", "").replace('_', "");
    let values = pairs.into_iter().map(|(name, value)| (plain(name), value.trim().trim_matches(['"', '\''])));
    let values: BTreeMap<String, &str> = values.filter(|(_, value)| !value.is_empty()).collect();
    let (key, secret) = (*values.get("accesskeyid")?, *values.get("secretaccesskey")?);
    Some(match values.get("sessiontoken").or(values.get("token")) {
        Some(token) => Credentials::new_with_token(key, secret, *token),
        None => Credentials::new(key, secret),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_forms_are_read_and_no_other_profile() {
        for text in [
            "[a]\naws_access_key_id=x\n[default]\r\naws_access_key_id = k\r\naws_secret_access_key = s\r\n\
             aws_session_token = t==\r\n# aws_session_token = old\r\n[b]\naws_session_token = x",
            "export AWS_ACCESS_KEY_ID=k\nexport AWS_SECRET_ACCESS_KEY='s'\nAWS_SESSION_TOKEN=\"t==\"",
            r#"{"Version": 1, "AccessKeyId": "k", "SecretAccessKey": "s", "SessionToken": "t=="}"#,
            r#"{"Credentials": {"AccessKeyId": "k", "SecretAccessKey": "s", "Token": "t=="}}"#,
        ] {
            let read = parse(text).unwrap();
            assert_eq!((read.key(), read.secret(), read.token()), ("k", "s", Some("t==")));
        }
        assert!(parse("[other]\naws_access_key_id = k\naws_secret_access_key = s").is_none());
    }
}
