//! Limits for the rate of calls: for each token that has one, and for each address without a valid token.
//!
//! A limit is a token bucket that holds one second of calls. It counts on this node only. Nobody has to wait longer
//! than a second, which is what `Retry-After` says.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ciro_base::pace::{Pace, Rate};
use ciro_domain::access::TokenId;
use parking_lot::Mutex;

/// Callers remembered. Beyond this, all are forgotten, so that memory stays limited.
const CALLERS_MAX: usize = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Key {
    Token(TokenId),
    Address(IpAddr),
    All,
}

impl Key {
    /// One IPv6 client usually has a whole /64 network.
    pub fn of_address(address: IpAddr) -> Self {
        Self::Address(match address.to_canonical() {
            IpAddr::V6(address) => IpAddr::from((u128::from(address) >> 64 << 64).to_be_bytes()),
            address => address,
        })
    }
}

#[derive(Debug, Default)]
pub struct Rates(Mutex<HashMap<Key, Pace>>);

impl Rates {
    /// Counts a call. If the caller is above `rate` calls per second, returns how long it should wait.
    pub fn count(&self, key: Key, rate: u32, now: Instant) -> Result<(), Duration> {
        let mut callers = self.0.lock();
        if callers.len() >= CALLERS_MAX {
            callers.clear();
        }
        callers.entry(key).or_insert(Pace::new(now)).admit(Rate::per_second(rate, rate), now)
    }
}

#[cfg(test)]
mod tests {
    use ciro_base::clock;

    use super::*;

    const BURST: Duration = Duration::from_secs(1);

    #[test]
    fn a_caller_gets_its_rate_and_one_second_in_advance() {
        let (rates, key, start) = (Rates::default(), Key::of_address(IpAddr::from([192, 0, 2, 1])), clock::instant());
        let served = |ms: u64| {
            let now = start + Duration::from_millis(ms);
            std::iter::repeat_with(|| rates.count(key, 10, now)).take_while(Result::is_ok).count()
        };
        assert_eq!([served(0), served(0), served(100), served(1_100), served(60_000)], [10, 0, 1, 10, 10]);
        assert!(rates.count(Key::Token(TokenId([1; 8])), 10, start).is_ok(), "others have their own limit");
    }

    #[test]
    fn a_refused_caller_is_served_a_second_later() {
        for rate in [1, 3, 1_000] {
            let (rates, key, start) = (Rates::default(), Key::Token(TokenId([1; 8])), clock::instant());
            while rates.count(key, rate, start).is_ok() {}
            assert!(rates.count(key, rate, start).unwrap_err() <= BURST, "{rate}");
            assert_eq!(rates.count(key, rate, start + BURST), Ok(()), "{rate}");
        }
    }

    #[test]
    fn a_network_of_ipv6_counts_as_one_address() {
        let key = |text: &str| Key::of_address(text.parse().unwrap());
        assert_eq!(key("2001:db8::1"), key("2001:db8::ffff:1"));
        assert_ne!(key("2001:db8::1"), key("2001:db8:0:1::1"));
        assert_eq!(key("::ffff:192.0.2.1"), key("192.0.2.1"));
    }
}
