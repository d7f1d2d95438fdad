//! Counts the time that this worker has spent on each client without pay, and refuses clients with too much of it.
//!
//! A client is the one that a job's token names. All jobs without a token count as one client, because they could name
//! any address. The counts halve every day, so a refused client gets another chance. They are not stored.
//!
//! A metered job pays also if it is cancelled. So it is refused only if the client's metered jobs alone are above the
//! limit too.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ciro_base::wire::proto::mesh::v1::Payment;

const HALF_LIFE: Duration = Duration::from_secs(86_400);

#[derive(Clone, Copy, Debug)]
pub struct UnpaidLimit {
    /// The unpaid share of a client's time that is accepted.
    pub percent: u32,
    /// Accepted on top of that, so that a new client's first mistake does not count.
    pub allowance: Duration,
}

/// A client above the limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnpaidClient {
    name: String,
    /// Whether its metered jobs are within the limit.
    may_meter: bool,
    /// Whether the cluster has a token on a chain, so that an unsettled job pays nothing.
    needs_settlement: bool,
}

impl UnpaidClient {
    /// `is_settled` also holds for credit that the owner accepts.
    pub(crate) fn excludes(&self, payment: &Payment, is_settled: bool) -> bool {
        let will_pay = payment.metered && (is_settled || !self.needs_settlement);
        self.name == payment.client && !(self.may_meter && will_pay)
    }
}

#[derive(Default)]
pub(crate) struct UnpaidTime(BTreeMap<String, Counts>);

struct Counts {
    all: Worked,
    metered: Worked,
}

#[derive(Clone, Copy)]
struct Worked {
    total: Duration,
    unpaid: Duration,
    at: Instant,
}

impl UnpaidTime {
    pub fn add(&mut self, client: String, time: Duration, is_metered: bool, is_paid: bool, now: Instant) {
        let none = Worked { total: Duration::ZERO, unpaid: Duration::ZERO, at: now };
        for worked in self.0.entry(client).or_insert(Counts { all: none, metered: none }).of_job(is_metered) {
            *worked = worked.faded(now);
            worked.total += time;
            if !is_paid {
                worked.unpaid += time;
            }
        }
        self.0.retain(|_, counts| now.saturating_duration_since(counts.all.at) < 30 * HALF_LIFE);
    }

    /// Counts time as unpaid that was added as paid.
    pub fn turn_unpaid(&mut self, client: &str, time: Duration, is_metered: bool, now: Instant) {
        for worked in self.0.get_mut(client).into_iter().flat_map(|counts| counts.of_job(is_metered)) {
            *worked = worked.faded(now);
            worked.unpaid = (worked.unpaid + time).min(worked.total);
        }
    }

    pub fn refused(&self, limit: UnpaidLimit, needs_settlement: bool, now: Instant) -> Vec<UnpaidClient> {
        let is_over = |worked: Worked| worked.unpaid > limit.allowance + worked.total * limit.percent / 100;
        let over = self.0.iter().filter(|(_, counts)| is_over(counts.all.faded(now)));
        let clients = over.map(|(name, counts)| UnpaidClient {
            name: name.clone(),
            may_meter: !is_over(counts.metered.faded(now)),
            needs_settlement,
        });
        clients.collect()
    }
}

impl Counts {
    fn of_job(&mut self, is_metered: bool) -> impl Iterator<Item = &mut Worked> {
        std::iter::once(&mut self.all).chain(is_metered.then_some(&mut self.metered))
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

    const LIMIT: UnpaidLimit = UnpaidLimit { percent: 10, allowance: Duration::from_secs(600) };

    #[test]
    fn only_a_client_that_rarely_pays_is_refused_and_not_forever() {
        let now = ciro_base::clock::instant();
        let mut time = UnpaidTime::default();
        for (client, secs, is_paid) in
            [("new", 500, false), ("big", 9_000, true), ("big", 900, false), ("cheat", 900, false)]
        {
            time.add(client.to_owned(), Duration::from_secs(secs), false, is_paid, now);
        }
        assert_eq!(Vec::from_iter(time.refused(LIMIT, false, now).into_iter().map(|it| it.name)), ["cheat"]);
        assert!(time.refused(LIMIT, false, now + HALF_LIFE).is_empty());
    }

    #[test]
    fn a_metered_job_that_will_pay_is_refused_only_for_earlier_metered_jobs() {
        let (now, mut time) = (ciro_base::clock::instant(), UnpaidTime::default());
        let takes = |time: &UnpaidTime, metered, is_settled, has_token| {
            let payment = Payment { client: "ana".to_owned(), metered, ..Payment::default() };
            !time.refused(LIMIT, has_token, now).iter().any(|client| client.excludes(&payment, is_settled))
        };
        time.add("ana".to_owned(), Duration::from_secs(22 * 60), false, false, now);
        assert!(!takes(&time, false, true, false));
        assert!(takes(&time, true, false, false) && takes(&time, true, true, true));
        assert!(!takes(&time, true, false, true), "an unsettled job pays nothing in a cluster with a token");

        time.add("ana".to_owned(), Duration::from_secs(900), true, true, now);
        assert!(takes(&time, true, true, true));
        time.turn_unpaid("ana", Duration::from_secs(900), true, now);
        assert!(!takes(&time, true, true, true));
    }
}
