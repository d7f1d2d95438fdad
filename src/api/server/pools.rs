//! Limits of a node that clients share: connections, waits, streams, downloads, memory for bodies, writes.
//!
//! Invariants
//!
//! * The client of a token never takes the last of a pool: the rule is that of the backlog, see
//!   [`ciro_domain::market::fair_queueing`]. Callers without a token can not be told apart, and may take all of it.
//! * Administrators have a part beyond the limit, which nobody else can take.

use std::collections::HashMap;
use std::sync::Arc;

use ciro_domain::access::ClientId;
use ciro_domain::market::fair_queueing::share;
use parking_lot::Mutex;

use crate::problem::{Code, Problem};

/// Administrators may exceed a limit by one part in this many.
const ADMINISTRATORS_PART: usize = 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Holder {
    #[default]
    Anonymous,
    Client(ClientId),
    Administrator,
}

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct Pool(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// The name of the units in errors.
    what: &'static str,
    limit: usize,
    held: Mutex<Held>,
}

#[derive(Debug, Default)]
struct Held {
    all: usize,
    by: HashMap<Holder, usize>,
}

/// Units of a pool, which are returned when this is dropped.
#[derive(Debug)]
pub struct Permit {
    pool: Pool,
    holder: Holder,
    units: usize,
}

impl Pool {
    pub fn new(what: &'static str, limit: usize) -> Self {
        Self(Arc::new(Shared { what, limit, held: Mutex::default() }))
    }

    /// A permit without units yet.
    pub fn empty(&self, holder: Holder) -> Permit {
        Permit { pool: self.clone(), holder, units: 0 }
    }

    /// Takes one unit.
    pub fn take(&self, holder: Holder) -> Result<Permit, Problem> {
        let mut permit = self.empty(holder);
        permit.grow(1).map(|()| permit)
    }
}

impl Permit {
    pub fn holder(&self) -> Holder {
        self.holder
    }

    pub fn grow(&mut self, units: usize) -> Result<(), Problem> {
        let Shared { what, limit, held } = &*self.pool.0;
        let mut held = held.lock();
        let (all, own) = (held.all + units, held.by.get(&self.holder).copied().unwrap_or(0));
        let beyond = if self.holder == Holder::Administrator { limit.div_ceil(ADMINISTRATORS_PART) } else { 0 };
        if all > limit + beyond {
            return Err(Problem::new(Code::Overloaded, format!("too many {what} on this node")));
        }
        if matches!(self.holder, Holder::Client(_)) && own > share(all, *limit) {
            return Err(Problem::new(
                Code::Overloaded,
                format!("this client has its share of the {what} on this node"),
            ));
        }
        held.all = all;
        held.by.insert(self.holder, own + units);
        self.units += units;
        Ok(())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut held = self.pool.0.held.lock();
        held.all -= self.units;
        let left = held.by.remove(&self.holder).unwrap_or(0) - self.units;
        if left > 0 {
            held.by.insert(self.holder, left);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_of(pool: &Pool, holder: Holder) -> Vec<Permit> {
        std::iter::repeat_with(|| pool.take(holder)).map_while(Result::ok).collect()
    }

    #[test]
    fn a_client_leaves_room_for_the_next_and_nobody_takes_the_administrators_part() {
        let pool = Pool::new("streams", 256);
        let clients = ["a", "b"].map(|name| Holder::Client(ClientId::of(name)));
        let taken = [clients[0], clients[1], Holder::Anonymous, Holder::Administrator].map(|it| all_of(&pool, it));
        assert_eq!(taken.each_ref().map(Vec::len), [230, 23, 3, 16]);
        drop(taken);
        assert!(pool.0.held.lock().by.is_empty());
        assert_eq!(all_of(&pool, Holder::Anonymous).len(), 256);
    }

    #[test]
    fn the_smallest_pool_serves_a_client() {
        assert_eq!(all_of(&Pool::new("connections", 1), Holder::Client(ClientId::of("a"))).len(), 1);
    }
}
