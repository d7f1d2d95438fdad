//! The hours of the week in which a worker takes jobs, such as `mon-fri 18:00-08:00`, in the machine's local time.
//!
//! A range that ends at or before its start continues on the next day. Ranges that touch or overlap count as one.

use std::ops::Range;

use chrono::{DateTime, Datelike, Local, Timelike, Weekday};
use ciro_domain::Timestamp;

const DAY_MINUTES: u32 = 24 * 60;
const WEEK_MINUTES: u32 = 7 * DAY_MINUTES;
const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
pub(crate) const MINUTE_MS: u64 = 60_000;

/// Minutes since Monday 00:00. A range may reach into the next week. Without ranges, all hours count.
#[derive(Clone, Debug, Default)]
pub struct Hours {
    ranges: Vec<Range<u32>>,
    warnings: Vec<String>,
    /// The minutes of the longest time without a break. `None` if there is no break.
    longest: Option<u32>,
}

/// A time that is either all within the hours or all outside them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period {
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
        let unknown_zone = zone().err().filter(|_| !all.is_empty());
        let hours = Self { ranges: all, warnings: doubts(entries).chain(unknown_zone).collect(), longest: None };
        Ok(Self { longest: hours.longest_stretch(), ..hours })
    }

    /// The longest timeout that ever fits into the hours, with a minute in which to bid for it.
    pub(crate) fn longest_secs(&self) -> Option<u32> {
        self.longest.map(|minutes| minutes.saturating_sub(1) * 60)
    }

    fn longest_stretch(&self) -> Option<u32> {
        if self.ranges.is_empty() {
            return None;
        }
        let closed = (0..WEEK_MINUTES).find(|minute| !self.contains(*minute))?;
        let week: Vec<bool> = (closed..closed + WEEK_MINUTES).map(|at| self.contains(at % WEEK_MINUTES)).collect();
        let longest = week.split(|is_open| !is_open).map(<[bool]>::len).max()?;
        u32::try_from(longest).ok()
    }

    /// The entries that are valid, and probably mean something else than their owner thinks.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The week as it is understood, such as `mon-fri 00:00-08:00 18:00-24:00; sat 00:00-08:00 (78 h a week, UTC)`.
    pub fn describe(&self) -> String {
        if self.ranges.is_empty() {
            return "always".to_owned();
        }
        let hours = (0..WEEK_MINUTES).filter(|minute| self.contains(*minute)).count() / 60;
        format!("{} ({hours} h a week, {})", self.week(), zone().unwrap_or_else(|_| "UTC".to_owned()))
    }

    fn week(&self) -> String {
        let days: Vec<(&str, String)> = (0..).zip(DAYS).map(|(day, name)| (name, self.times_of(day))).collect();
        let alike = days.chunk_by(|a, b| a.1 == b.1).filter_map(|days| match days {
            [(_, times), ..] if times.is_empty() => None,
            [(day, times)] => Some(format!("{day} {times}")),
            _ => Some(format!("{}-{} {}", days.first()?.0, days.last()?.0, days.first()?.1)),
        });
        alike.collect::<Vec<_>>().join("; ")
    }

    fn times_of(&self, day: u32) -> String {
        let open: Vec<u32> = (0..DAY_MINUTES).filter(|minute| self.contains(day * DAY_MINUTES + minute)).collect();
        let time = |minute: u32| format!("{:02}:{:02}", minute / 60, minute % 60);
        let times = open.chunk_by(|a, b| a + 1 == *b).filter_map(|run| Some((*run.first()?, run.last()? + 1)));
        times.map(|(start, end)| format!("{}-{}", time(start), time(end))).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn period(&self, now: Timestamp) -> Period {
        self.period_in(now, |at| {
            let time = local(at);
            time.weekday().num_days_from_monday() * DAY_MINUTES + time.num_seconds_from_midnight() / 60
        })
    }

    /// Walks through real minutes, so a change to or from daylight saving time counts.
    fn period_in(&self, now: Timestamp, minute_of_week: impl Fn(Timestamp) -> u32) -> Period {
        if self.ranges.is_empty() {
            return Period { is_open: true, end: None };
        }
        let is_open = self.contains(minute_of_week(now));
        let minutes = (now.0 / MINUTE_MS..).take((WEEK_MINUTES + DAY_MINUTES) as usize);
        let end = minutes.map(|it| Timestamp(it * MINUTE_MS)).find(|at| self.contains(minute_of_week(*at)) != is_open);
        Period { is_open, end }
    }

    fn contains(&self, minute: u32) -> bool {
        self.ranges.iter().any(|range| range.contains(&minute) || range.contains(&(minute + WEEK_MINUTES)))
    }
}

/// Such as `Mon 18:00`.
pub(crate) fn show(at: Timestamp) -> String {
    local(at).format("%a %H:%M").to_string()
}

fn local(at: Timestamp) -> DateTime<Local> {
    DateTime::from_timestamp_millis(at.0.cast_signed()).unwrap_or_default().into()
}

/// The name of the time zone. The error says that `TZ` names none, in which case the time is UTC.
fn zone() -> Result<String, String> {
    let named = std::env::var("TZ").unwrap_or_default().trim_start_matches(':').to_owned();
    let linked = std::fs::read_link("/etc/localtime").unwrap_or_default().display().to_string();
    let is_rule = named.contains(|letter: char| letter.is_ascii_digit()) || named == "UTC";
    match named.as_str() {
        "" => Ok(linked.split_once("zoneinfo/").map_or("local time", |(_, name)| name).to_owned()),
        _ if is_rule || std::path::Path::new("/usr/share/zoneinfo").join(&named).is_file() => Ok(named),
        _ => Err(format!("TZ names the unknown time zone {named:?}, so worker.hours are not in that zone")),
    }
}

fn doubts(entries: &[String]) -> impl Iterator<Item = String> {
    let pairs = entries.iter().zip(entries.iter().skip(1)).filter_map(|(first, second)| {
        match (days_and_times(first), days_and_times(second)) {
            ((Some(_), None), (_, Some(_))) => Some(format!(
                "worker.hours: {first:?} is the whole day, because the times of {second:?} do not hold for it. For those \
                 times, write the days into one entry with spaces between them; else name it last"
            )),
            ((Some(_), _), (None, Some(_))) => {
                Some(format!("worker.hours: {second:?} holds for all seven days, and not only for those of {first:?}"))
            }
            _ => None,
        }
    });
    let of_twelve_hours = entries.iter().filter(|entry| {
        let hours = days_and_times(entry).1.and_then(|times| times.split_once('-'));
        let hours = hours.and_then(|(start, end)| start.trim().parse::<u8>().ok().zip(end.trim().parse::<u8>().ok()));
        hours.is_some_and(|(start, end)| (1..start).contains(&end) && start <= 12)
    });
    pairs.chain(of_twelve_hours.map(|entry| format!("worker.hours: {entry:?} ends the next morning; 5 pm is 17:00")))
}

fn days_and_times(entry: &str) -> (Option<&str>, Option<&str>) {
    let (days, times) = entry.split_at(entry.find(|letter: char| letter.is_ascii_digit()).unwrap_or(entry.len()));
    let given = |text| Some(str::trim(text)).filter(|text| !text.is_empty());
    (given(days), given(times))
}

fn ranges(entry: &str) -> Option<Vec<Range<u32>>> {
    let entry = entry.replace('–', "-").split('-').map(str::trim).collect::<Vec<_>>().join("-");
    let (days, times) = Some(days_and_times(&entry)).filter(|given| *given != (None, None))?;
    let (start, end) = times.unwrap_or("0-24").split_once('-')?;
    let start = minute_of_day(start)?;
    let end = minute_of_day(end).map(|end| if end <= start { end + DAY_MINUTES } else { end })?;
    let mut ranges = Vec::new();
    for days in days.unwrap_or("mon-sun").split([',', ' ', '\t']).filter(|days| !days.is_empty()) {
        let (first, last) = days.split_once('-').unwrap_or((days, days));
        let (first, last): (Weekday, Weekday) = (first.parse().ok()?, last.parse().ok()?);
        let midnights = (0..=last.days_since(first)).map(|day| (first.num_days_from_monday() + day) % 7 * DAY_MINUTES);
        ranges.extend(midnights.map(|midnight| midnight + start..midnight + end));
    }
    Some(ranges).filter(|ranges| !ranges.is_empty())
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

    #[test]
    fn the_week_is_shown_as_it_is_understood_and_likely_mistakes_are_named() {
        let understood = |entries: &[&str]| {
            let entries: Vec<String> = entries.iter().map(|entry| (*entry).to_owned()).collect();
            (Hours::parse(&entries).unwrap().week(), doubts(&entries).count())
        };
        let bare = "mon 00:00-24:00; wed 00:00-24:00; fri 18:00-24:00; sat 00:00-08:00";
        assert_eq!(understood(&["mon", "wed", "fri 18:00-08:00"]), (bare.to_owned(), 1));
        assert_eq!(understood(&["mon,wed - thu 8-12"]), ("mon 08:00-12:00; wed-thu 08:00-12:00".to_owned(), 0));
        let afternoons = "mon-fri 08:00-12:00 14:00-18:00; sat-sun 14:00-18:00";
        assert_eq!(understood(&["mon-fri 08:00-12:00", "14:00-18:00"]), (afternoons.to_owned(), 1));
        assert_eq!([understood(&["mon-fri 9-5"]).1, understood(&["mon-fri 22-6", "sat-sun"]).1], [1, 0]);
    }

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
    fn the_longest_timeout_follows_the_longest_stretch_also_across_the_end_of_the_week() {
        let longest = |entries: &[&str]| {
            let entries: Vec<String> = entries.iter().map(|entry| (*entry).to_owned()).collect();
            Hours::parse(&entries).unwrap().longest_secs()
        };
        assert_eq!(longest(&["mon-fri 22-6"]), Some(8 * 3_600 - 60));
        assert_eq!(longest(&["wed 8-12", "sun", "mon 0-6"]), Some(30 * 3_600 - 60));
        assert_eq!([longest(&[]), longest(&["mon-sun"])], [None, None]);
    }

    #[test]
    fn the_night_in_which_daylight_saving_time_begins_is_shorter() {
        assert_eq!([at("22-6", 11 * 24 + 22), at("22-6", 12 * 24 + 22)], [(true, Some(8)), (true, Some(7))]);
    }

    #[test]
    fn other_notations_are_refused() {
        for entry in ["", "nights", "18:00", "6pm-8am", "8-25", "8:60-9", "mon+tue 8-9"] {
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
