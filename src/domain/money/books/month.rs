//! Calendar months in UTC, written as `2027-01`.

use std::fmt;
use std::str::FromStr;

use ::time::{Date, UtcDateTime};
use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// The number of months since January of the year 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Month(u32);

impl Month {
    /// Times beyond the calendar belong to its last month.
    pub fn of(at: Timestamp) -> Self {
        let time = i64::try_from(at.0 / 1_000).ok().and_then(|secs| UtcDateTime::from_unix_timestamp(secs).ok());
        let date = time.map_or(Date::MAX, UtcDateTime::date);
        Self(date.year().unsigned_abs() * 12 + u32::from(u8::from(date.month())) - 1)
    }

    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Month {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}-{:02}", self.0 / 12, self.0 % 12 + 1)
    }
}

impl FromStr for Month {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = |part: &str, length| {
            let is_number = part.len() == length && part.bytes().all(|byte| byte.is_ascii_digit());
            part.parse::<u32>().ok().filter(|_| is_number)
        };
        match text.split_once('-').and_then(|(year, month)| number(year, 4).zip(number(month, 2))) {
            Some((year, month @ 1..=12)) => Ok(Self(year * 12 + month - 1)),
            _ => Err("a month such as 2027-01"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_month_ends_at_midnight_in_utc() {
        let march_2028 = 1_835_481_600_000;
        let months = [0, march_2028 - 1, march_2028].map(|ms| Month::of(Timestamp(ms)).to_string());
        assert_eq!(months, ["1970-01", "2028-02", "2028-03"]);
        assert!(Month::of(Timestamp(u64::MAX)) > Month::of(Timestamp(march_2028)));
        assert_eq!("2027-12".parse::<Month>().unwrap().next().to_string(), "2028-01");
        assert!(["2027-1", "2027-13", "2027-00", "27-01", "2027-+1", ""].iter().all(|it| it.parse::<Month>().is_err()));
    }

    proptest! {
        #[test]
        fn a_written_month_reads_back(ms in 0..250_000_000_000_000_u64) {
            let month = Month::of(Timestamp(ms));
            prop_assert_eq!(month.to_string().parse(), Ok(month));
        }
    }
}
