//! Reads lists that nodes return in pages.

use serde_json::{Value, json};

use super::client::{Call, Client};
use crate::Remote;
use crate::error::Failure;
use crate::terminal::output;
use crate::terminal::output::say;

/// The items of a list, and the cursor if there are more.
#[derive(Debug)]
pub struct Listed {
    pub items: Vec<Value>,
    pub next_cursor: Option<String>,
}

impl Listed {
    /// Shows the list: a table, or JSON with the items under `name`.
    pub fn show(&self, name: &str, columns: &[(&str, &str)], remote: &Remote) -> Result<(), Failure> {
        if remote.json {
            return self.show_json(name);
        }
        output::list(&self.items, columns)?;
        self.say_more();
        Ok(())
    }

    /// In JSON, a complete list has no `next_cursor`.
    pub fn show_json(&self, name: &str) -> Result<(), Failure> {
        let mut shown = json!({ name: self.items });
        if let Some(cursor) = &self.next_cursor {
            shown["next_cursor"] = json!(cursor);
        }
        output::json(&shown)
    }

    /// Prints on standard error that the list is incomplete.
    pub fn say_more(&self) {
        if self.next_cursor.is_some() {
            say(&format!("only the first {} are shown; to see more, use --limit NUMBER", self.items.len()));
        }
    }
}

/// Follows `next_cursor` until there are `limit` items or no more pages. A page may be empty although others follow.
pub async fn pages(client: &Client, call: &Call, items: &str, limit: usize) -> Result<Listed, Failure> {
    pages_from(client, call, items, limit, None).await
}

/// As [`pages`], but begins after the item that `cursor` stands for.
pub async fn pages_from(
    client: &Client,
    call: &Call,
    items: &str,
    limit: usize,
    cursor: Option<String>,
) -> Result<Listed, Failure> {
    let mut listed = Listed { items: vec![], next_cursor: cursor };
    while listed.items.len() < limit {
        let mut page = call.clone().query("limit", (limit - listed.items.len()).min(1_000));
        if let Some(cursor) = &listed.next_cursor {
            page = page.query("cursor", cursor);
        }
        let answer = client.call(&page).await?;
        listed.items.extend(answer.body[items].as_array().cloned().unwrap_or_default());
        listed.next_cursor = answer.body["next_cursor"].as_str().map(str::to_owned);
        if listed.next_cursor.is_none() {
            break;
        }
    }
    listed.items.truncate(limit);
    Ok(listed)
}
