//! Writes the end of every job to PostgreSQL.
//!
//! The source is the finished jobs that nodes keep anyway, in memory and in the archive; the cursor is in the database.
//! So nothing is added to the log, a database that is away fills no memory and refuses no job, and one that was set
//! back gets again what it lost. [`super::retention`] keeps the jobs that the database lacks.
//!
//! Invariants
//!
//! * Every job that ended before the cursor has its row, or is counted in a gap.
//! * Only committed ends are written, so a deposed leader writes nothing wrong.

mod cursor;
mod maintenance;
mod overlap;
mod writer;

use std::time::Duration;

use ciro_base::clock::Backoff;
use ciro_database::{DutyView, Error, Handle};
use tracing::{info, warn};

use self::overlap::Overlap;
use self::writer::Writer;
use super::TermContext;

/// Pauses after failures.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

pub(super) async fn run(term: TermContext) {
    let Some(database) = term.context.database.clone() else { return };
    let _reports = Reports(database.clone());
    let (mut backoff, mut overlap) = (Backoff::new(FIRST_PAUSE, LONGEST_PAUSE), Overlap::default());
    loop {
        let Err(error) = connect_and_write(&term, &database, &mut backoff, &mut overlap).await;
        if database.view().duty.writing.is_none_or(|before| before != error) {
            warn!(%error, "finished jobs are not written to the database; nodes keep them meanwhile");
        }
        database.report(|view| view.duty.writing = Some(error));
        backoff.pause().await;
    }
}

async fn connect_and_write(
    term: &TermContext,
    database: &Handle,
    backoff: &mut Backoff,
    overlap: &mut Overlap,
) -> Result<!, Error> {
    let mut writer = Writer::connect(term, database).await?;
    let write = async {
        loop {
            writer.step().await?;
            let needed_from =
                overlap.needed_from(writer.through(), ciro_base::clock::instant(), database.options().overlap);
            if backoff.failures() > 0 {
                info!("finished jobs are written to the database again");
            }
            backoff.reset();
            database.report(|view| (view.duty.writing, view.duty.needed_from) = (None, needed_from));
        }
    };
    // Only the writer of a schema maintains it.
    tokio::select! {
        failed = write => failed,
        never = maintenance::run(term, database) => match never {},
    }
}

/// Ends the duty's reports with the term.
struct Reports(Handle);

impl Drop for Reports {
    fn drop(&mut self) {
        self.0.report(|view| view.duty = DutyView::default());
    }
}
