//! The flags behind the fields of the API, so that an error names what the user has typed.

/// The fields whose flag has another name.
const RENAMED: [(&str, &str); 14] = [
    ("tags", "tag"),
    ("timeout_secs", "timeout"),
    ("disconnect_grace_secs", "disconnect-grace"),
    ("save_every_secs", "save-every"),
    ("save_grace_secs", "save-grace"),
    ("resumable", "not-resumable"),
    ("keep_warm_secs", "keep-warm"),
    ("ssh", "allow-ssh"),
    ("ttl_secs", "expires"),
    ("callback_url", "callback"),
    ("required_frameworks", "framework"),
    ("preferred_regions", "region"),
    ("ram_mb", "memory"),
    ("secrets", "secret"),
];

/// The flag among `arguments` that has set a field such as `retry.max_attempts` or `tags[2]`.
pub fn of_field(field: &str, mut arguments: impl Iterator<Item = String>) -> Option<String> {
    let name = field.rsplit('.').next()?.split('[').next()?;
    let renamed = RENAMED.iter().filter(|(field, _)| *field == name).map(|(_, flag)| *flag);
    let flags: Vec<String> = renamed.chain([name]).map(|flag| format!("--{}", flag.replace('_', "-"))).collect();
    arguments.find_map(|argument| flags.iter().find(|flag| argument.split('=').next() == Some(flag)).cloned())
}
