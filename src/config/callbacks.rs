//! The section `[callbacks]`: its values and which combinations are invalid.

use std::path::PathBuf;

use serde::Deserialize;

use super::{Config, Secret, unless_empty};

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Callbacks {
    pub enabled: bool,
    pub allow_private: bool,
    pub max_age_secs: u64,
    pub timeout_secs: u64,
    #[serde(deserialize_with = "unless_empty")]
    pub secret: Option<Secret>,
    /// Empty if there is none.
    pub secret_file: PathBuf,
    /// Additional certificate authorities; empty to trust only the usual ones.
    pub ca_file: PathBuf,
}

/// Combinations that can not work.
pub(super) fn problems(config: &Config, refuse: &mut impl FnMut(&str, String)) {
    let callbacks = &config.callbacks;
    if callbacks.secret.is_some() && !callbacks.secret_file.as_os_str().is_empty() {
        refuse("callbacks.secret_file", "cannot be combined with callbacks.secret; set one of them".to_owned());
    }
}

/// Valid settings that are probably not intended.
pub(super) fn warnings(config: &Config) -> Vec<String> {
    let callbacks = &config.callbacks;
    if callbacks.enabled && callbacks.allow_private && !config.environment.is_local() {
        let warning = "callbacks.allow_private is true: everybody who can submit a job can make the leader send \
                       requests to private addresses in its network";
        return vec![warning.to_owned()];
    }
    vec![]
}

#[cfg(test)]
mod tests {
    use crate::{Config, Environment, Sources};

    const SECRET: &str = "hunter2 and some more words";

    fn load(pairs: &[(&str, &str)]) -> Result<Config, String> {
        let flags = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        match Config::load(&Sources { flags, ..Sources::default() }) {
            Ok((config, _)) => Ok(config),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn callbacks_to_private_addresses_are_only_for_development() {
        for environment in Environment::ALL {
            let callbacks = Config::defaults(environment).callbacks;
            assert_eq!((callbacks.enabled, callbacks.max_age_secs), (true, 3_600));
            assert_eq!(callbacks.allow_private, environment.is_local(), "{environment}");
        }
        let open = load(&[("environment", "production"), ("callbacks.allow_private", "true")]).unwrap();
        assert!(open.warnings().iter().any(|warning| warning.contains("callbacks.allow_private")));
    }

    #[test]
    fn the_time_limit_of_a_request_is_bounded() {
        assert_eq!(load(&[]).unwrap().callbacks.timeout_secs, 10);
        assert_eq!(load(&[("callbacks.timeout_secs", "30")]).unwrap().callbacks.timeout_secs, 30);
        for value in ["0", "31"] {
            let problems = load(&[("callbacks.timeout_secs", value)]).unwrap_err();
            assert!(problems.contains("expected a whole number from 1 to 30"), "{problems}");
        }
    }

    #[test]
    fn callbacks_may_be_repeated_for_a_week() {
        let patient = load(&[("callbacks.max_age_secs", "604800")]).unwrap();
        assert_eq!(patient.callbacks.max_age_secs, 7 * 24 * 3_600);
    }

    #[test]
    fn a_secret_is_accepted_and_not_shown() {
        let config = load(&[("callbacks.secret", SECRET)]).unwrap();
        assert_eq!(config.callbacks.secret.as_ref().unwrap().expose(), SECRET);
        assert!(!format!("{config:?}").contains("hunter"), "{config:?}");
        let flags = vec![("callbacks.secret".to_owned(), SECRET.to_owned())];
        let (_, layered) = Config::load(&Sources { flags, ..Sources::default() }).unwrap();
        assert!(!layered.print().contains("hunter"), "{}", layered.print());
        for (pairs, expected) in [
            (&[("callbacks.secret", "hunter2")][..], "expected 16 to 1024 characters"),
            (&[("callbacks.secret", SECRET), ("callbacks.secret_file", "s")], "set one of them"),
            (&[("callbacks.max_age_secs", "0")], "expected a whole number from 1"),
        ] {
            let problems = load(pairs).unwrap_err();
            assert!(problems.contains(expected) && !problems.contains("hunter"), "{problems}");
        }
    }
}
