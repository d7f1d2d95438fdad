//! Tests that released messages stay compatible, and that the generated code matches the schemas.
//!
//! `proto/*.fields` list every released field and enum value; all of them must remain in the schema unchanged. After a
//! change of a schema, `UPDATE_GOLDENFILES=1 scripts/test.sh proto` appends new fields to these lists and generates
//! `proto/generated` again. It needs no `protoc`.
//!
//! `proto/generated/SHA256SUMS` has the digests of the files that passed. A quick test of the workspace compares them,
//! so a change that did not come through here is found without this package's libraries.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use protox::prost_reflect::prost_types::{FileDescriptorProto, FileDescriptorSet};
use sha2::{Digest as _, Sha256};

const SCHEMAS: [&str; 3] = ["job", "kafka", "mesh"];

fn proto() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn compiled() -> FileDescriptorSet {
    protox::compile(SCHEMAS.map(|name| format!("{name}.proto")), [proto()]).unwrap()
}

fn updates() -> bool {
    std::env::var_os("UPDATE_GOLDENFILES").is_some()
}

/// One line for each field and enum value.
fn declared(file: &FileDescriptorProto) -> String {
    let mut declared = String::new();
    for message in &file.message_type {
        for field in &message.field {
            let label = if field.proto3_optional() { "optional" } else { field.label().as_str_name() };
            let label = label.trim_start_matches("LABEL_").to_lowercase();
            // proto3 labels fields without presence as optional too; `proto3_optional` tells them apart.
            let label = if label == "optional" && !field.proto3_optional() { "plain" } else { &label };
            let kind = match field.type_name() {
                "" => field.r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase(),
                name => name.trim_start_matches('.').to_owned(),
            };
            writeln!(declared, "{}.{} = {} {label} {kind}", message.name(), field.name(), field.number()).unwrap();
        }
    }
    for choice in &file.enum_type {
        for value in &choice.value {
            writeln!(declared, "{}.{} = {}", choice.name(), value.name(), value.number()).unwrap();
        }
    }
    declared
}

/// Released lines that are missing in `declared`, and declared lines that are not released yet.
fn differences<'a>(released: &'a str, declared: &'a str) -> (Vec<&'a str>, Vec<&'a str>) {
    let [released, declared]: [BTreeSet<&str>; 2] =
        [released, declared].map(|text| text.lines().filter(|line| !line.starts_with('#')).collect());
    (released.difference(&declared).copied().collect(), declared.difference(&released).copied().collect())
}

/// One test, so that the digests are only written when both checks have passed.
#[test]
fn the_schemas_are_compatible_and_their_code_is_up_to_date() {
    no_released_field_changes_its_number_type_or_name();
    what_is_compiled_in_is_what_the_schemas_give();
    let path = proto().join("generated/SHA256SUMS");
    if updates() {
        fs::write(&path, digests()).unwrap();
    }
    assert_eq!(fs::read_to_string(path).unwrap(), digests(), "UPDATE_GOLDENFILES=1 scripts/test.sh proto");
}

/// In the format of `sha256sum`, with paths below `proto/`.
fn digests() -> String {
    let files = |name| [format!("{name}.proto"), format!("{name}.fields"), format!("generated/ciro.{name}.v1.rs")];
    let line = |file| format!("{}  {file}\n", hex::encode(Sha256::digest(fs::read(proto().join(&file)).unwrap())));
    SCHEMAS.into_iter().flat_map(files).map(line).collect()
}

fn what_is_compiled_in_is_what_the_schemas_give() {
    let dir = tempfile::tempdir().unwrap();
    prost_build::Config::new().bytes(["."]).out_dir(dir.path()).compile_fds(compiled()).unwrap();
    for name in SCHEMAS.map(|name| format!("ciro.{name}.v1.rs")) {
        let (made, kept) = (dir.path().join(&name), proto().join("generated").join(&name));
        if updates() {
            fs::copy(&made, &kept).unwrap();
        }
        let same = fs::read_to_string(made).unwrap() == fs::read_to_string(kept).unwrap();
        assert!(same, "proto/generated/{name} is not of this schema: UPDATE_GOLDENFILES=1 scripts/test.sh proto");
    }
}

fn no_released_field_changes_its_number_type_or_name() {
    for file in compiled().file {
        let (name, declared) = (file.name().trim_end_matches(".proto"), declared(&file));
        let path = proto().join(format!("{name}.fields"));
        let released = fs::read_to_string(&path).unwrap();
        let (broken, new) = differences(&released, &declared);
        assert_eq!(broken, [""; 0], "released in ciro.{name}.v1, and no longer so: make it ciro.{name}.v2 instead");
        if updates() {
            let mut file = fs::File::options().append(true).open(path).unwrap();
            // Append in the order of the schema.
            let lines = declared.lines().filter(|line| new.contains(line));
            lines.for_each(|line| writeln!(file, "{line}").unwrap());
        } else {
            assert_eq!(new, [""; 0], "new in ciro.{name}.v1: append these lines to proto/{name}.fields");
        }
    }
}

#[test]
fn a_changed_number_type_name_or_presence_is_found() {
    let released = "Job.type = 1 plain string\n";
    for changed in ["Job.type = 2 plain string", "Job.type = 1 plain bytes", "Job.kind = 1 plain string", ""] {
        assert_eq!(differences(released, changed).0, ["Job.type = 1 plain string"], "{changed}");
    }
    assert_eq!(differences(released, "Job.type = 1 optional string").0.len(), 1);
    assert_eq!(differences(released, released), (vec![], vec![]));
}
