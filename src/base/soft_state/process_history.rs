//! Detection of two processes that use the same key, for instance because a copy of a data directory is in use.

/// The processes that used one key, in order. If two of them alternate, they share it.
#[derive(Default)]
pub struct ProcessHistory {
    now: Option<u64>,
    before: Option<u64>,
    /// How often the previous process came back.
    returns: u32,
}

impl ProcessHistory {
    /// Records the process that sent a message. Returns both processes if a shared key should be reported: first at
    /// the second return, because a single message may have been delayed, then more and more rarely.
    pub fn record(&mut self, process_id: u64) -> Option<[u64; 2]> {
        if self.now == Some(process_id) {
            return None;
        }
        let other = self.now.replace(process_id);
        let returned = std::mem::replace(&mut self.before, other) == Some(process_id);
        self.returns += u32::from(returned);
        let is_time = returned && self.returns > 1 && self.returns.is_power_of_two();
        other.filter(|_| is_time).map(|other| [process_id, other])
    }

    /// How often one of two alternating processes came back. More than once: they share the key.
    pub fn returns(&self) -> u32 {
        self.returns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_processes_that_return_share_a_key() {
        let reports = |processes: &[u64]| {
            let mut known = ProcessHistory::default();
            processes.iter().filter_map(|process_id| known.record(*process_id)).count()
        };
        assert_eq!(reports(&[1, 1, 2, 2, 3, 4, 5]), 0);
        assert_eq!(reports(&[1, 2, 1, 1, 3]), 0, "a single message was delayed");
        assert_eq!(reports(&[1, 2, 1, 2]), 1);
        assert_eq!(reports(&[1, 2, 1, 2, 1, 2, 1, 2, 1, 2]), 3, "repeated reports must become rarer");
    }
}
