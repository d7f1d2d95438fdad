//! Refuses a job whose files would not come back, although the client has asked for a directory.

use serde_json::Value;

use crate::connection::client::{Call, Client};
use crate::error::{Failure, printable};
use crate::terminal::output::say;

const ADVICE: &str = "to get the files that a command writes, use `ciro run COMMAND` of the Python package. To save \
                      standard output, use --output FILE";

pub(crate) async fn ensure_returned(kind: &str, client: &Client) -> Result<(), Failure> {
    // Without an answer it is unknown what the type returns. The submission has the better error then.
    let types = client.call(&Call::get("/job-types")).await.map(|answer| answer.body).unwrap_or_default();
    judge(kind, &types).map(|warning| warning.iter().for_each(|warning| say(warning)))
}

/// Returns a warning if the type's workers differ, or if there is none yet.
fn judge(kind: &str, types: &Value) -> Result<Option<String>, Failure> {
    let of_type = types["job_types"].as_array().into_iter().flatten().find(|of| of["type"] == kind);
    let kind = printable(kind);
    match of_type.and_then(|of| of["returns"].as_str()) {
        Some("file" | "directory") => Ok(None),
        Some("stdout") => {
            let loss = format!("the type {kind} returns only standard output, and drops the files that a job writes");
            Err(Failure::usage(format!("--output-dir: {loss}")).hint(ADVICE))
        }
        _ => Ok(Some(format!(
            "warning: the type {kind} may return only standard output, and drop a job's files: {ADVICE}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_type_that_is_known_to_drop_files_is_refused() {
        let of = |returns: Value| judge("sh", &json!({ "job_types": [{ "type": "sh", "returns": returns }] }));
        assert_eq!([of("directory".into()).unwrap(), of("file".into()).unwrap()], [None, None]);
        assert!(of("stdout".into()).unwrap_err().message.contains("sh returns only standard output"));
        for unknown in [of(Value::Null), judge("sh", &json!({ "job_types": [] })), judge("sh", &Value::Null)] {
            assert!(unknown.unwrap().unwrap().contains("may return only"));
        }
    }
}
