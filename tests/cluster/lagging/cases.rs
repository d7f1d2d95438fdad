//! The cases of `writes.txt`, completed by one for every other writing route of the API's description.

use serde_json::Value;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/lagging/writes.txt");

/// Requests are text: the method, the path, and the body if there is one.
#[derive(Debug, Default)]
pub struct Case {
    pub seen: Vec<String>,
    pub missed: Vec<String>,
    pub request: String,
    /// The code of the leader's answer. Empty: it succeeds.
    pub code: String,
}

/// A value that is a field in the answer to a request.
pub struct Definition {
    pub placeholder: String,
    pub pointer: String,
    pub request: String,
}

fn lines() -> Vec<String> {
    let text = std::fs::read_to_string(PATH).unwrap();
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect()
}

pub fn definitions() -> Vec<Definition> {
    let parse = |line: &String| {
        let (placeholder, rest) = line.split_once(" = ")?;
        let (pointer, request) = rest.split_once(" of ")?;
        Some(Definition {
            placeholder: placeholder.to_owned(),
            pointer: pointer.to_owned(),
            request: request.to_owned(),
        })
    };
    lines().iter().filter_map(parse).collect()
}

pub fn all(document: &Value) -> Vec<Case> {
    let mut cases: Vec<Case> = lines().iter().filter(|line| !line.starts_with('{')).map(|line| parse(line)).collect();
    for (path, operations) in document["paths"].as_object().unwrap() {
        for (method, operation) in operations.as_object().unwrap() {
            let route = format!("{} {path}", method.to_uppercase());
            let writes = operation["responses"]["503"].to_string().contains("`outcome_unknown`");
            if writes
                && route != "GET /cluster/backup"
                && !cases.iter().any(|case| shape(&case.request) == shape(&route))
            {
                assert!(!path.contains('{'), "{route} has a parameter, so it needs a case in {PATH}");
                cases.push(Case { request: format!("{route} {}", example(document, operation)), ..Case::default() });
            }
        }
    }
    cases
}

fn parse(line: &str) -> Case {
    let (line, code) = line.split_once(" -> ").unwrap_or((line, ""));
    let (seen, rest) = line.split_once(" | ").unwrap_or(("", line));
    let (missed, request) = rest.rsplit_once(" ; ").unwrap_or(("", rest));
    let list = |text: &str| text.split(" ; ").filter(|it| !it.is_empty()).map(str::to_owned).collect();
    Case { seen: list(seen), missed: list(missed), request: request.to_owned(), code: code.to_owned() }
}

/// The method, the path and the body.
pub fn parts(request: &str) -> [&str; 3] {
    let mut parts = request.splitn(3, ' ');
    [(); 3].map(|()| parts.next().unwrap_or_default())
}

/// The method and the segments of the path, with `None` for a parameter.
fn shape(request: &str) -> (&str, Vec<Option<&str>>) {
    let [method, path, _] = parts(request);
    let segments = path.split('?').next().unwrap().split('/');
    (method, segments.map(|it| Some(it).filter(|it| !it.starts_with('{') && it.parse::<u64>().is_err())).collect())
}

/// Empty if the body has no example.
fn example(document: &Value, operation: &Value) -> String {
    let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
    let named = schema["$ref"].as_str().and_then(|name| document.pointer(&name[1..]));
    named.unwrap_or(schema).get("example").map(Value::to_string).unwrap_or_default()
}
