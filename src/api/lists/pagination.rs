//! Lists in pages: at most `limit` items, and a cursor for the next page.

use crate::request::Request;
use crate::request::params::{Kind, Param};

const LIMIT_DEFAULT: u64 = 50;
const LIMIT_MAX: u64 = 1_000;

/// The parameters of every list. `bytes`: the lengths that the key in the cursor can have.
pub fn params(bytes: &'static [usize]) -> [Param; 2] {
    [
        Param::new(
            "limit",
            Kind::Integer { min: 1, max: LIMIT_MAX },
            "Maximum number of items in the answer; 50 by default.",
        ),
        Param::new("cursor", Kind::Cursor(bytes), "The next_cursor of the previous answer, to get the next page."),
    ]
}

/// A page that is being filled: its items in order, and the key of the last one.
pub struct Page<T, const N: usize> {
    limit: usize,
    items: Vec<T>,
    last: [u8; N],
    more: bool,
}

impl<T, const N: usize> Page<T, N> {
    pub fn of(request: &Request) -> Self {
        let limit = request.integer("limit").unwrap_or(LIMIT_DEFAULT);
        Self { limit: usize::try_from(limit).unwrap_or(1), items: Vec::new(), last: [0; N], more: false }
    }

    /// Adds an item. Returns false if the page is full: then there is another page, and the item was not added.
    pub fn push(&mut self, key: [u8; N], item: impl FnOnce() -> T) -> bool {
        if self.items.len() == self.limit {
            self.more = true;
            return false;
        }
        self.last = key;
        self.items.push(item());
        true
    }

    /// Number of items that still fit.
    pub fn room(&self) -> usize {
        self.limit - self.items.len()
    }

    pub fn is_full(&self) -> bool {
        self.items.len() == self.limit
    }

    /// Skips an item that the filter rejected, so that the next page begins after it.
    pub fn passed(&mut self, key: [u8; N]) {
        self.last = key;
    }

    /// Marks that there is another page.
    pub fn more(&mut self) {
        self.more = true;
    }

    pub fn has_more(&self) -> bool {
        self.more
    }

    /// The key of the last item, if there is one.
    pub fn last(&self) -> Option<[u8; N]> {
        (!self.items.is_empty()).then_some(self.last)
    }

    /// The items, and the cursor of the next page.
    pub fn finish(self) -> (Vec<T>, Option<String>) {
        (self.items, self.more.then(|| hex::encode(self.last)))
    }
}

/// The key after which the page begins.
pub fn after<const N: usize>(request: &Request) -> Option<[u8; N]> {
    let mut key = [0; N];
    hex::decode_to_slice(request.text("cursor")?, &mut key).ok()?;
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_neither_skip_nor_repeat_items() {
        let keys: Vec<[u8; 1]> = (0..10).map(|key| [key]).collect();
        let (mut seen, mut cursor) = (vec![], None::<String>);
        loop {
            let mut query = vec![("limit", "3".to_owned())];
            query.extend(cursor.take().map(|cursor| ("cursor", cursor)));
            let request = Request::with_query(query);
            let start = after::<1>(&request);
            let mut page = Page::of(&request);
            for key in keys.iter().filter(|key| start.is_none_or(|start| **key > start)) {
                if !page.push(*key, || key[0]) {
                    break;
                }
            }
            let (items, next) = page.finish();
            seen.extend(items);
            cursor = next;
            if cursor.is_none() {
                break;
            }
        }
        assert_eq!(seen, (0..10).collect::<Vec<u8>>());
    }
}
