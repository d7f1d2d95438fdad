//! Finds the near members whose TCP connections lose packets. [`super::near`] then moves them to QUIC.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use ciro_base::tasks::Tasks;
use ciro_domain::PeerId;
use tokio::sync::mpsc;

use super::event_loop::Command;
use super::shared::Shared;
use super::tcp_counts::{self, Counts};

const SAMPLE_EVERY: Duration = Duration::from_secs(2);

/// Samples with a loss after which a link is judged. A short outage has fewer.
const SAMPLES_WITH_LOSS: u32 = 5;

/// A link is lossy if it loses one of so many segments. A full queue loses fewer.
const LOSSY_ONE_IN: u64 = 300;

/// If the kernel does not tell its counts, the members stay with TCP.
pub(super) async fn watch(shared: Arc<Shared>, commands: mpsc::Sender<Command>, tasks: Tasks) {
    let mut all = HashMap::<PeerId, Losses>::new();
    loop {
        tokio::time::sleep(SAMPLE_EVERY).await;
        let members = shared.members();
        all.retain(|member, _| members.contains(member));
        for &member in members.iter().filter(|member| shared.is_connected(**member)) {
            let Some(remote) = shared.update(member, |record| record.watched()).flatten() else { continue };
            let Ok(Ok(counts)) = tasks.spawn_blocking(move || tcp_counts::to(remote)).await else { continue };
            if all.entry(member).or_default().is_lossy(counts) {
                // If the queue is full, the next verdict repeats the command.
                let _ = commands.try_send(Command::LeaveTcp(member));
            }
        }
    }
}

#[derive(Default)]
struct Losses {
    /// The counts at the last verdict, and at the last sample.
    judged: Counts,
    last: Counts,
    samples_with_loss: u32,
}

impl Losses {
    fn is_lossy(&mut self, now: Counts) -> bool {
        let is_other_connection = now.sent < self.last.sent;
        if is_other_connection {
            *self = Self { judged: now, last: now, samples_with_loss: 0 };
        }
        self.samples_with_loss += u32::from(now.lost > self.last.lost);
        self.last = now;
        if self.samples_with_loss < SAMPLES_WITH_LOSS {
            return false;
        }
        let (sent, lost) = (now.sent - self.judged.sent, now.lost.saturating_sub(self.judged.lost));
        (self.judged, self.samples_with_loss) = (now, 0);
        lost * LOSSY_ONE_IN >= sent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of the first sample after which the link counts as lossy. Each has its sent and its lost segments.
    fn lossy_after(samples: &[&[(u64, u64)]]) -> Option<usize> {
        let (mut losses, mut sum) = (Losses::default(), Counts::default());
        samples.concat().iter().position(|(sent, lost)| {
            sum = Counts { sent: sum.sent + sent, lost: sum.lost + lost };
            losses.is_lossy(sum)
        })
    }

    #[test]
    fn steady_losses_count_and_an_outage_or_a_full_queue_does_not() {
        let (clean, one_percent) = ([(50, 0); 1_000], [(50, 0), (50, 1)].repeat(20));
        assert_eq!(lossy_after(&[&one_percent]), Some(9));
        assert_eq!(lossy_after(&[&clean, &one_percent]), Some(1_019), "a long clean time delays it by one verdict");
        assert_eq!(lossy_after(&[&[(900, 800), (3, 2), (1, 1)], &clean]), None, "an outage");
        assert_eq!(lossy_after(&[&[(17_000, 10); 100]]), None, "a full queue");
    }

    #[test]
    fn a_new_connection_is_judged_by_itself() {
        let mut losses = Losses::default();
        assert!(!(1..5).any(|lost| losses.is_lossy(Counts { sent: 100, lost })));
        assert!(!(0..5).any(|lost| losses.is_lossy(Counts { sent: 50, lost })));
    }
}
