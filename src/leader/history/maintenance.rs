//! Keeps the database in order, over a connection of its own: partitions for the next days, counts, removal of old
//! days, and rights of readers. A failure here never stops the writing of rows.

use std::time::{Duration, Instant};

use ciro_base::clock;
use ciro_database::{Connection, Day, Error, Handle, Options};
use ciro_domain::Timestamp;
use tokio::time::sleep;
use tracing::warn;

use crate::TermContext;

/// Pause between two rounds of counting, and between two looks at the days.
const COUNT_PAUSE: Duration = Duration::from_secs(2);
const DAYS_PAUSE: Duration = Duration::from_secs(60);

/// After counting an hour, the pause is this many times as long, so counting takes a twentieth of the time.
const REST_FACTOR: u32 = 19;

/// Partitions are made this many days ahead.
const DAYS_AHEAD: u64 = 2;

/// Time limit for a statement. Removing a day waits for everybody who reads it.
const STATEMENT_LIMIT: Duration = Duration::from_secs(600);

pub(super) async fn run(term: &TermContext, database: &Handle) -> ! {
    loop {
        let Err(error) = maintain(term, database).await;
        report(database, Some(error));
        sleep(COUNT_PAUSE * 5).await;
    }
}

fn report(database: &Handle, error: Option<Error>) {
    if let Some(error) = error.as_ref().filter(|_| database.view().duty.maintenance != error) {
        warn!(%error, "maintain the database");
    }
    database.report(|view| view.duty.maintenance = error);
}

async fn maintain(term: &TermContext, database: &Handle) -> Result<!, Error> {
    let (connection, options) = (database.connect(STATEMENT_LIMIT).await?, database.options());
    let (mut looked_at, mut is_granted): (Option<Instant>, _) = (None, false);
    loop {
        count(&connection).await?;
        if looked_at.is_none_or(|at| at.elapsed() >= DAYS_PAUSE) {
            looked_at = Some(clock::instant());
            // One wrong clock must not remove the history.
            let today = Day::of(connection.now().await?.min(term.context.client.log_now()));
            keep_days(&connection, options, today).await?;
        }
        for role in options.readers.iter().filter(|_| !is_granted) {
            connection.grant_reading(role).await?;
        }
        is_granted = true;
        report(database, None);
        sleep(COUNT_PAUSE).await;
    }
}

/// Counts every stale hour once.
async fn count(connection: &Connection) -> Result<(), Error> {
    let mut from = Timestamp(0);
    loop {
        let begun = clock::instant();
        let Some(hour) = connection.count_next_hour(from).await? else { return Ok(()) };
        from = hour.after_ms(1);
        sleep(begun.elapsed() * REST_FACTOR).await;
    }
}

async fn keep_days(connection: &Connection, options: &Options, today: Day) -> Result<(), Error> {
    for ahead in 0..=DAYS_AHEAD {
        connection.add_partition(Day(today.0 + ahead)).await?;
    }
    let sizes: Vec<(Day, u64)> = connection.partitions().await?.iter().map(|it| (it.day, it.bytes)).collect();
    connection.remove_days_before(first_kept(&sizes, today, options.keep_days, options.keep_bytes)).await?;
    connection.remove_counts_before(first_kept(&[], today, options.keep_counts_days, 0).start()).await
}

/// The oldest day that stays, of days with these sizes, oldest first. Today always stays. 0: no limit.
fn first_kept(sizes: &[(Day, u64)], today: Day, days: u64, bytes: u64) -> Day {
    let by_age = Day(if days == 0 { 0 } else { today.0.saturating_sub(days) });
    let mut total = 0;
    let too_much = sizes.iter().rev().find(|(_, size)| {
        total += size;
        bytes > 0 && total > bytes
    });
    too_much.map_or(by_age, |(day, _)| by_age.max(Day(day.0 + 1))).min(today)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_go_when_they_are_old_or_too_large_but_today_stays() {
        let sizes = [(Day(7), 10), (Day(8), 10), (Day(9), 10), (Day(10), 10), (Day(11), 0)];
        let first = |days, bytes| first_kept(&sizes, Day(10), days, bytes).0;
        assert_eq!([first(0, 0), first(2, 0), first(90, 0)], [0, 8, 0]);
        assert_eq!([first(0, 40), first(0, 39), first(1, 39), first(0, 1)], [0, 8, 9, 10]);
    }
}
