//! Counts the time that this worker has spent on each client without pay, and refuses clients with too much of it.
//!
//! A client is the one that a job's token names. All jobs without a token count as one client, because they could name
//! any address. The counts halve every day, so a refused client gets another chance. They are not stored.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const HALF_LIFE: Duration = Duration::from_secs(86_400);

#[derive(Clone, Copy, Debug)]
pub struct UnpaidLimit {
    /// The unpaid share of a client's time that is accepted.
    pub percent: u32,
    /// Accepted on top of that, so that a new client's first mistake does not count.
    pub allowance: Duration,
}

#[derive(Default)]
pub(crate) struct UnpaidTime(BTreeMap<String, Worked>);

#[derive(Clone, Copy)]
struct Worked {
    total: Duration,
    unpaid: Duration,
    at: Instant,
}

impl UnpaidTime {
    pub fn add(&mut self, client: String, time: Duration, is_paid: bool, now: Instant) {
        let worked = self.0.entry(client).or_insert(Worked { total: Duration::ZERO, unpaid: Duration::ZERO, at: now });
        *worked = worked.faded(now);
        worked.total += time;
        if !is_paid {
            worked.unpaid += time;
        }
        self.0.retain(|_, worked| now.saturating_duration_since(worked.at) < 30 * HALF_LIFE);
    }

    /// Counts time as unpaid that was added as paid.
    pub fn turn_unpaid(&mut self, client: &str, time: Duration, now: Instant) {
        if let Some(worked) = self.0.get_mut(client) {
            *worked = worked.faded(now);
            worked.unpaid = (worked.unpaid + time).min(worked.total);
        }
    }

    pub fn refused(&self, limit: UnpaidLimit, now: Instant) -> Vec<String> {
        let is_over = |worked: Worked| worked.unpaid > limit.allowance + worked.total * limit.percent / 100;
        self.0.iter().filter(|(_, worked)| is_over(worked.faded(now))).map(|(client, _)| client.clone()).collect()
    }
}

impl Worked {
    fn faded(self, now: Instant) -> Self {
        let factor = 0.5_f64.powf(now.saturating_duration_since(self.at).div_duration_f64(HALF_LIFE));
        Self { total: self.total.mul_f64(factor), unpaid: self.unpaid.mul_f64(factor), at: now }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_that_rarely_pays_is_refused_and_not_forever() {
        let now = ciro_base::clock::instant();
        let limit = UnpaidLimit { percent: 10, allowance: Duration::from_secs(600) };
        let mut time = UnpaidTime::default();
        for (client, secs, is_paid) in
            [("new", 500, false), ("big", 9_000, true), ("big", 900, false), ("cheat", 900, false)]
        {
            time.add(client.to_owned(), Duration::from_secs(secs), is_paid, now);
        }
        assert_eq!(time.refused(limit, now), ["cheat"]);
        assert!(time.refused(limit, now + HALF_LIFE).is_empty());
    }
}
