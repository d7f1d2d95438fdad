//! The limits of labels, such as the name of a job and its tags.

use super::{FieldError, NAME_CHARS, NAMES_MAX, TAGS_MAX, invalid};

/// Maximum length of a job's name in bytes, which is that of a file's name on Linux.
pub const JOB_NAME_MAX: usize = 255;

/// Checks a text that has the limits of a job's name.
pub(super) fn label(field: &'static str, name: &str) -> Result<Box<str>, FieldError> {
    if !(1..=JOB_NAME_MAX).contains(&name.len()) || name.contains(char::is_control) {
        return Err(invalid(field, format!("{field} must have 1 to {JOB_NAME_MAX} bytes, without control characters")));
    }
    Ok(name.into())
}

pub(super) fn tags_schema() -> utoipa::openapi::schema::Array {
    names_of(TAGS_MAX)
}

pub fn names_schema() -> utoipa::openapi::schema::Array {
    names_of(NAMES_MAX)
}

fn names_of(most: usize) -> utoipa::openapi::schema::Array {
    use utoipa::openapi::schema::{ArrayBuilder, ObjectBuilder, SchemaType, Type};
    let name = ObjectBuilder::new().schema_type(Type::String).min_length(Some(1)).max_length(Some(NAME_CHARS));
    ArrayBuilder::new()
        .schema_type(SchemaType::from_iter([Type::Array, Type::Null]))
        .items(name)
        .max_items(Some(most))
        .build()
}
