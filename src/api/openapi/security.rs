//! Tokens and rights in the specification.

use ciro_domain::access::Right;
use serde_json::{Value, json};

use crate::access::Need;
use crate::problem::Code;

/// The one way to show a token.
pub fn schemes() -> Value {
    let about = "A token that an administrator created. Clusters may require one. x-ciro-right of an operation is the \
                 right that the token then needs.";
    json!({"token": {"type": "http", "scheme": "bearer", "description": about}})
}

/// The `security` of an operation. An empty object: also without a token, as long as the cluster requires none.
pub fn requirement(need: Need) -> Value {
    match need {
        Need::Open => json!([]),
        Need::AlwaysAdmin => json!([{"token": []}]),
        Need::Token | Need::Right(_) | Need::SeeJobs | Need::ChangeJobs => json!([{}, {"token": []}]),
    }
}

/// The problems of callers that may not use the route, or not now.
pub fn codes(need: Need) -> Vec<Code> {
    if need == Need::Open {
        return vec![];
    }
    let mut codes = vec![Code::TokenMissing, Code::TokenUnknown, Code::TokenExpired, Code::TokenRevoked];
    codes.extend([Code::RateLimited, Code::PlainHttp, Code::CertificateRequired, Code::Undecided]);
    if need != Need::Token {
        codes.push(Code::NotAllowed);
    }
    // Metrics are served by a node that is cut off or full, too.
    if need != Need::Right(Right::Metrics) {
        codes.extend([Code::CutOff, Code::Overloaded]);
    }
    codes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;
    use crate::openapi::document_of;

    #[test]
    fn operations_name_their_right_and_its_problems() {
        let document = document_of(&crate::routes(&Limits::default()), "1.2.3", &Limits::default());
        let (optional, required) = (json!([{}, {"token": []}]), json!([{"token": []}]));
        for (method, path, right, security) in [
            ("get", "/health", "open", json!([])),
            ("get", "/status", "any", optional.clone()),
            ("get", "/metrics", "metrics", optional.clone()),
            ("get", "/jobs/{id}", "read or submit", optional),
            ("post", "/tokens", "admin", required),
        ] {
            let operation = &document["paths"][path][method];
            assert_eq!((&operation["x-ciro-right"], &operation["security"]), (&json!(right), &security), "{path}");
            let refusal = &operation["responses"]["401"];
            assert_eq!(refusal["headers"]["WWW-Authenticate"].is_object(), right != "open", "{path}");
        }
        assert_eq!(document["components"]["securitySchemes"]["token"]["scheme"], "bearer");
    }
}
