//! The section `[files]`: its keys and values.

use std::path::PathBuf;
use std::time::Duration;

use ciro_base::secret::Secret;
use ciro_domain::files::Quotas;
use ciro_files::{BucketOptions, Options};
use serde::Deserialize;

use super::key::{Const, EMPTY, Key, OFF, always, flag, hidden, integer, word};
use super::{Config, rule};

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Files {
    directory: PathBuf,
    max_file_mb: u64,
    store_mb: u64,
    max_files: u64,
    keep_secs: u64,
    delete_after_secs: u64,
    s3_endpoint: Secret,
    s3_bucket: String,
    s3_region: String,
    s3_prefix: String,
    s3_path_style: bool,
    s3_access_key: String,
    s3_secret_key: Secret,
    s3_credentials_file: PathBuf,

    s3_direct: bool,
}

pub(super) const KEYS: &[Key] = &[
    word(
        "files.directory",
        rule::path,
        EMPTY,
        "This node keeps its copies in the directory `files` in here. Empty: node.data_dir.",
    ),
    integer("files.max_file_mb", 1, 1 << 20, 2_048, "Largest file or stored output, MiB."),
    integer(
        "files.store_mb",
        0,
        1 << 30,
        0,
        "Size of all files, MiB. Every node needs that much disk, unless there is a bucket. 0: 20 GiB, but at most a \
         quarter of the leader's volume.",
    ),
    integer("files.max_files", 1, 1_000_000, 100_000, "Number of files."),
    integer("files.keep_secs", 1, 10 * 366 * 86_400, 604_800, "How long a file stays after its last use."),
    integer(
        "files.delete_after_secs",
        4,
        3_600,
        40,
        "How long a node keeps a new copy that has no entry in the log yet. A commit must take less than half of this.",
    ),
    word("files.s3_endpoint", rule::http_url, EMPTY, "An S3 server, such as https://s3.eu-north-1.amazonaws.com."),
    word("files.s3_bucket", rule::any, EMPTY, "The bucket for new files. Empty: they are on the nodes."),
    word("files.s3_region", rule::any, always(Const::Text("us-east-1")), "The bucket's region."),
    word("files.s3_prefix", rule::any, always(Const::Text("ciro")), "Start of the names of objects."),
    flag("files.s3_path_style", always(Const::Bool(true)), "Name the bucket in the path, and not in the host name."),
    word("files.s3_access_key", rule::any, EMPTY, "Id of a key that may put, get, list and delete objects."),
    hidden(word(
        "files.s3_secret_key",
        rule::any,
        EMPTY,
        "Its secret. Do not write it into the file: set CIRO__FILES__S3_SECRET_KEY.",
    )),
    word(
        "files.s3_credentials_file",
        rule::path,
        EMPTY,
        "In place of the two keys: a file with credentials, also temporary ones. It is read for each request.",
    ),
    flag("files.s3_direct", OFF, "Workers download inputs from the bucket, by URLs that are valid for 15 minutes."),
];

impl Config {
    pub fn file_options(&self) -> Options {
        let files = self.files.clone();
        let bucket = BucketOptions {
            endpoint: files.s3_endpoint.expose().to_owned(),
            name: files.s3_bucket,
            region: files.s3_region,
            prefix: files.s3_prefix,
            path_style: files.s3_path_style,
            access_key: files.s3_access_key,
            secret_key: files.s3_secret_key,
            credentials_file: Some(files.s3_credentials_file).filter(|path| !path.as_os_str().is_empty()),

            direct: files.s3_direct,
        };
        let is_default = files.directory.as_os_str().is_empty();
        Options {
            directory: if is_default { &self.node.data_dir } else { &files.directory }.join("files"),
            quotas: Quotas {
                file_bytes: files.max_file_mb << 20,
                total_bytes: files.store_mb << 20,
                files: files.max_files,
                keep_ms: files.keep_secs * 1_000,
            },
            // Twice the limit at which a node refuses new jobs, so that files on the same disk do not cause that.
            min_free_bytes: self.cluster.min_free_disk_mb.saturating_mul(2 << 20),
            copy_grace: Duration::from_secs(files.delete_after_secs),
            bucket: (!bucket.name.is_empty()).then_some(bucket),
        }
    }
}

/// Combinations that can not work.
pub(super) fn problems(config: &Config, refuse: &mut impl FnMut(&str, String)) {
    let files = &config.files;
    let together = [
        ("files.s3_endpoint", files.s3_endpoint.expose()),
        ("files.s3_bucket", &files.s3_bucket),
        ("files.s3_access_key", &files.s3_access_key),
        ("files.s3_secret_key", files.s3_secret_key.expose()),
    ];
    let has_file = !files.s3_credentials_file.as_os_str().is_empty();
    let (together, unused) = together.split_at(if has_file { 2 } else { together.len() });
    if let Some((key, _)) = unused.iter().find(|(_, value)| !value.is_empty()) {
        refuse(key, "must be empty, because files.s3_credentials_file is set".to_owned());
    }

    let set = together.iter().find(|(_, value)| !value.is_empty());
    if let Some(((set, _), (missing, _))) = set.zip(together.iter().find(|(_, value)| value.is_empty())) {
        refuse(missing, format!("is empty, but a bucket needs it, and {set} is set"));
    }
}
