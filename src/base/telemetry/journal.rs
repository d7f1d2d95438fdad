//! Gives log lines their priority if standard error leads to systemd's journal, so that `journalctl -p` finds them.

use std::io::{self, Write};
use std::os::unix::fs::MetadataExt as _;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

#[derive(Clone)]
pub(super) struct Prioritized<W> {
    out: W,
    is_journal: bool,
    prefix: &'static [u8],
}

impl<W> Prioritized<W> {
    /// A child inherits the variable also if its output is redirected, so it must name this very stream.
    pub fn new(out: W) -> Self {
        let own = std::fs::metadata("/proc/self/fd/2").map(|about| format!("{}:{}", about.dev(), about.ino()));
        Self { out, is_journal: own.is_ok_and(|own| std::env::var("JOURNAL_STREAM") == Ok(own)), prefix: b"" }
    }
}

impl<W: Clone + Write> MakeWriter<'_> for Prioritized<W> {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        let prefix: &[u8] = match *event.level() {
            _ if !self.is_journal => b"",
            Level::ERROR => b"<3>",
            Level::WARN => b"<4>",
            Level::INFO => b"<6>",
            _ => b"<7>",
        };
        Self { prefix, ..self.clone() }
    }
}

impl<W: Write> Write for Prioritized<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match self.prefix {
            [] => self.out.write(line),
            prefix => self.out.write_all(&[prefix, line].concat()).map(|()| line.len()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
