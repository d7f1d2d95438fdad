//! Says before a job runs that its files will not come back, although the client has asked for a directory.

use serde_json::Value;

use crate::connection::client::{Call, Client};
use crate::error::printable;
use crate::terminal::output::say;

const ADVICE: &str = "To get the files that a command writes, use `ciro run COMMAND` of the Python package";

pub(crate) async fn warn_if_dropped(kind: &str, client: &Client) {
    // Without an answer it is unknown what the type returns. The submission has the better error then.
    let types = client.call(&Call::get("/job-types")).await.map(|answer| answer.body).unwrap_or_default();
    if let Some(warning) = warning(kind, &types) {
        say(&warning);
    }
}

fn warning(kind: &str, types: &Value) -> Option<String> {
    let of_type = types["job_types"].as_array().into_iter().flatten().find(|of| of["type"] == kind);
    let kind = printable(kind);
    let loss = match of_type.and_then(|of| of["returns"].as_str()) {
        Some("file" | "directory") => return None,
        Some("stdout") => {
            format!("the type {kind} returns only standard output, and drops the files that a job writes")
        }
        _ => format!("the type {kind} may return only standard output, and drop the files that a job writes"),
    };
    Some(format!("warning: {loss}. {ADVICE}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_type_that_is_known_to_return_files_gets_no_warning() {
        let of = |returns: Value| warning("sh", &json!({ "job_types": [{ "type": "sh", "returns": returns }] }));
        assert_eq!([of("directory".into()), of("file".into())], [None, None]);
        assert!(of("stdout".into()).unwrap().contains("sh returns only standard output"));
        for unknown in [of(Value::Null), warning("sh", &json!({ "job_types": [] })), warning("sh", &Value::Null)] {
            assert!(unknown.unwrap().contains("may return only"));
        }
    }
}
