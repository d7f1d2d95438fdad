//! What the commands about external systems, such as `kafka` and `blockchain`, have in common.

pub(crate) mod chain;
#[cfg(feature = "kafka")]
pub(crate) mod dev_broker;
pub(crate) mod history;
pub(crate) mod kafka;

use ciro_domain::basics::plural::counted;
use serde_json::{Value, json};

use super::Remote;
use super::error::Failure;
use crate::connection::client::{Call, Client};
use crate::terminal::output;

/// Adds the query parameters that have a value.
pub(super) fn with_query<T: ToString>(call: Call, parameters: &[(&str, &Option<T>)]) -> Call {
    let given = parameters.iter().filter_map(|&(name, value)| Some((name, value.as_ref()?)));
    given.fold(call, |call, (name, value)| call.query(name, value.to_string()))
}

/// Shows the answer to a call.
pub(super) async fn show(client: &Client, call: &Call, remote: &Remote) -> Result<(), Failure> {
    let answer = client.call(call).await?.body;
    if remote.json { output::json(&answer) } else { output::thing(&answer) }
}

/// Shows the fields of a thing. The named lists follow as tables with the given columns.
pub(super) fn show_with_lists(mut thing: Value, lists: &[(&str, &[(&str, &str)])]) -> Result<(), Failure> {
    let mut tables = vec![];
    for (name, columns) in lists {
        tables.push((name, columns, thing.as_object_mut().and_then(|fields| fields.remove(*name))));
    }
    output::thing(&thing)?;
    for (name, columns, items) in tables {
        let items = items.as_ref().and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
        if !items.is_empty() {
            output::line(&format!("\n{name}:"))?;
            output::list(items, columns)?;
        }
    }
    Ok(())
}

/// Shows a node's status of a system, with these lists as tables. If several nodes were named, the fields that `columns`
/// names are shown for each node.
pub(super) async fn status(
    client: &Client,
    path: &str,
    columns: &[(&str, &str)],
    lists: &[(&str, &[(&str, &str)])],
    remote: &Remote,
) -> Result<(), Failure> {
    let mut status = client.call(&Call::get(path)).await?.body;
    remote.beside(&mut status, client, |node| connection(client, node, path, columns), columns).await?;
    if remote.json {
        return output::json(&status);
    }
    let warnings = status.as_object_mut().and_then(|fields| fields.remove("warnings")).unwrap_or_default();
    show_with_lists(status, lists)?;
    let texts = warnings.as_array().into_iter().flatten();
    texts.for_each(|text| output::say(&format!("warning: {}", output::cell(text))));
    Ok(())
}

async fn connection(client: &Client, node: usize, path: &str, columns: &[(&str, &str)]) -> Value {
    let url = client.nodes().nth(node).unwrap_or_default();
    match client.view(node, path).await {
        Ok(answer) => {
            let mut fields = json!({ "url": url });
            let names = columns.iter().filter_map(|(_, path)| path.split('.').next());
            for name in names.filter(|name| *name != "url") {
                fields[name] = answer[name].clone();
            }
            fields
        }
        Err(failure) => json!({ "url": url, "state": "unknown", "last_error": failure.message }),
    }
}

/// Makes a call for each of several dead letters. If some fail, the others are made all the same, and the first failure
/// is returned.
pub(super) async fn each(
    ids: &[String],
    call: impl Fn(&str) -> Call,
    done: &str,
    client: &Client,
    remote: &Remote,
) -> Result<(), Failure> {
    let (mut rows, mut failures) = (vec![], vec![]);
    for id in ids {
        match client.call(&call(id)).await {
            Ok(_) => rows.push(json!({ "id": id, "state": done })),
            Err(failure) => {
                rows.push(json!({ "id": id, "state": "failed", "error": failure.message }));
                failures.push(failure);
            }
        }
    }
    if remote.json {
        output::json(&json!({ "entries": rows }))?;
    } else {
        for row in rows.iter().filter(|row| row["state"] == done) {
            output::line(&format!("{} {done}", output::cell(&row["id"])))?;
        }
    }
    match failures.as_slice() {
        [] => Ok(()),
        [failure] => Err(failure.clone()),
        [first, ..] => {
            let message = format!("{} of {}: {}", failures.len(), counted(ids.len(), "letter"), first.message);
            Err(Failure { message, ..first.clone() })
        }
    }
}
