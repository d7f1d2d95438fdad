//! The hours of the week in which a worker takes jobs, such as `mon-fri 18:00-08:00`, in the machine's local time.
//!
//! A range that ends at or before its start continues on the next day. Ranges that touch or overlap count as one.

use std::ops::Range;

use chrono::{DateTime, Datelike, Local, Timelike, Weekday};
use ciro_domain::Timestamp;

const DAY_MINUTES: u32 = 24 * 60;
const WEEK_MINUTES: u32 = 7 * DAY_MINUTES;
pub(super) const MINUTE_MS: u64 = 60_000;

/// Minutes since Monday 00:00. A range may reach into the next week. Without ranges, all hours count.
#[derive(Clone, Debug, Default)]
pub struct Hours(Vec<Range<u32>>);

/// A time that is either all within the hours or all outside them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Period {
    pub is_open: bool,
    /// `None` if it never ends.
    pub end: Option<Timestamp>,
}

impl Hours {
    /// # Errors
    ///
    /// Names the first entry that is not valid.
    pub fn parse(entries: &[String]) -> Result<Self, String> {
        let mut all = vec![];
        for entry in entries {
            let expected = "expected days, times or both, such as \"mon-fri 18:00-08:00\" or \"sat\"";
            all.extend(ranges(entry).ok_or_else(|| format!("{entry:?} is not valid: {expected}"))?);
        }
        Ok(Self(all))
    }

    pub(super) fn period(&self, now: Timestamp) -> Period {
        self.period_in(now, |at| {
            let time = local(at);
            time.weekday().num_days_from_monday() * DAY_MINUTES + time.num_seconds_from_midnight() / 60
        })
    }

    /// Walks through real minutes, so a change to or from daylight saving time counts.
    fn period_in(&self, now: Timestamp, minute_of_week: impl Fn(Timestamp) -> u32) -> Period {
        if self.0.is_empty() {
            return Period { is_open: true, end: None };
        }
        let is_open = self.contains(minute_of_week(now));
        let minutes = (now.0 / MINUTE_MS..).take((WEEK_MINUTES + DAY_MINUTES) as usize);
        let end = minutes.map(|it| Timestamp(it * MINUTE_MS)).find(|at| self.contains(minute_of_week(*at)) != is_open);
        Period { is_open, end }
    }

    fn contains(&self, minute: u32) -> bool {
        self.0.iter().any(|range| range.contains(&minute) || range.contains(&(minute + WEEK_MINUTES)))
    }
}

/// Such as `Mon 18:00`.
pub(super) fn show(at: Timestamp) -> String {
    local(at).format("%a %H:%M").to_string()
}

fn local(at: Timestamp) -> DateTime<Local> {
    DateTime::from_timestamp_millis(at.0.cast_signed()).unwrap_or_default().into()
}

fn ranges(entry: &str) -> Option<Vec<Range<u32>>> {
    let entry = entry.trim().replace('–', "-");
    let (days, times) = match entry.find(|letter: char| letter.is_ascii_digit()) {
        None => (entry.as_str(), "0-24"),
        Some(0) => ("mon-sun", entry.as_str()),
        Some(at) => entry.split_at(at),
    };
    let (first, last) = days.split_once('-').unwrap_or((days, days));
    let first: Weekday = first.trim().parse().ok()?;
    let last: Weekday = last.trim().parse().ok()?;
    let (start, end) = times.split_once('-')?;
    let start = minute_of_day(start)?;
    let end = minute_of_day(end).map(|end| if end <= start { end + DAY_MINUTES } else { end })?;
    let midnights = (0..=last.days_since(first)).map(|day| (first.num_days_from_monday() + day) % 7 * DAY_MINUTES);
    Some(midnights.map(|midnight| midnight + start..midnight + end).collect())
}

fn minute_of_day(time: &str) -> Option<u32> {
    let (hour, minute) = time.trim().split_once(':').unwrap_or((time.trim(), "0"));
    let minute = minute.parse::<u32>().ok().filter(|minute| *minute < 60)?;
    Some(u32::from(hour.parse::<u8>().ok()?) * 60 + minute).filter(|minute| *minute <= DAY_MINUTES)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HOUR_MS: u64 = 60 * MINUTE_MS;

    /// Whether it is open `hour` hours after Monday 00:00, and for how many hours that lasts. The clocks go forward
    /// on the second Sunday at 02:00.
    fn at(entries: &str, hour: u64) -> (bool, Option<u64>) {
        let hours = Hours::parse(&entries.split(',').map(str::to_owned).collect::<Vec<_>>()).unwrap();
        let local = |at: Timestamp| at.0 / MINUTE_MS + if at.0 >= (13 * 24 + 2) * HOUR_MS { 60 } else { 0 };
        let period = hours.period_in(Timestamp(hour * HOUR_MS), |at| u32::try_from(local(at)).unwrap() % WEEK_MINUTES);
        (period.is_open, period.end.map(|end| end.0 / HOUR_MS - hour))
    }

    #[test]
    fn nights_and_weekends_join() {
        let entries = "Mon–Friday 18:00 - 08:00, sat-sun";
        assert_eq!(at(entries, 7), (false, Some(11)));
        assert_eq!(at(entries, 18), (true, Some(14)));
        assert_eq!(at(entries, 4 * 24 + 18), (true, Some(54)));
        assert_eq!(at("sun 22-6", 1), (true, Some(5)));
        assert_eq!(at("wed-tue", 1), (true, None));
    }

    #[test]
    fn the_night_in_which_daylight_saving_time_begins_is_shorter() {
        assert_eq!([at("22-6", 11 * 24 + 22), at("22-6", 12 * 24 + 22)], [(true, Some(8)), (true, Some(7))]);
    }

    #[test]
    fn other_notations_are_refused() {
        for entry in ["", "nights", "18:00", "6pm-8am", "8-25", "8:60-9", "mon,tue 8-9"] {
            assert!(ranges(entry).is_none(), "{entry}");
        }
    }

    proptest! {
        #[test]
        fn no_range_is_longer_than_a_day(entry in "(mon|sun|ü)?[-–]?(tue)? ?[0-9]{0,2}(:[0-9]{1,3})?-[0-9]{1,2}") {
            prop_assert!(ranges(&entry).into_iter().flatten().all(|range| range.len() <= DAY_MINUTES as usize));
        }
    }
}
