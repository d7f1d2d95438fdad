//! The protocol between the worker and a kept process. `docs/reference/warm.md` describes it for authors of programs.
//!
//! Each job has a random mark. The process repeats it before its answer and after its prints, so neither can be taken
//! for another job's.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::executor::output::{Sink, Taken};
use crate::executor::{Attempt, environment};
use crate::files::job_logs::{AttemptLog, Stream};

/// Longer than the mark, and than an exit code with a size.
const LINE_MAX: u64 = 64;

pub(super) struct Mark(String);

/// Why there is no answer.
#[derive(Debug)]
pub(super) enum NoAnswer {
    /// Standard output has ended before the answer began.
    Closed,
    Malformed(&'static str),
    Refused(Taken),
}

impl Mark {
    /// Prints rarely end with its first character, so the search for it holds back nothing.
    pub fn random() -> Self {
        Self(format!("@{:032x}", rand::random::<u128>()))
    }

    pub async fn write_job(&self, to: &mut (impl AsyncWrite + Unpin), work: &Attempt) -> io::Result<()> {
        let size = if work.input_file.is_some() { work.input_source.size() } else { work.input.len() as u64 };
        let variables = environment::of_attempt(work).into_iter().chain(environment::of_input(work));
        let lines = variables.map(|(name, value)| format!("{name}={}\n", value.replace('\n', " ")));
        let head = format!("{} {size}\n{}\n", self.0, lines.collect::<String>());
        let Some(pin) = &work.input_file else { return to.write_all(&[head.as_bytes(), &work.input].concat()).await };
        to.write_all(head.as_bytes()).await?;
        let file = tokio::fs::File::open(pin.path()).await?.take(size);
        let copied = tokio::io::copy_buf(&mut tokio::io::BufReader::with_capacity(256 << 10, file), to).await?;
        if copied == size { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// Returns the exit code and the result. Sets `has_begun` when the process has repeated the mark.
    pub async fn read_answer(
        &self,
        from: &mut (impl AsyncBufRead + Unpin),
        sink: Sink<'_>,
        has_begun: &AtomicBool,
    ) -> Result<(i32, Taken), NoAnswer> {
        if line(from).await? != self.0 {
            return Err(NoAnswer::Malformed("its first line on standard output is not the job's mark"));
        }
        has_begun.store(true, Ordering::Relaxed);
        let head = line(from).await?;
        let numbers =
            head.split_once(' ').and_then(|(code, size)| Some((code.parse::<u8>().ok()?, size.parse().ok()?)));
        let (exit_code, size) = numbers.ok_or(NoAnswer::Malformed("its second line is not an exit code and a size"))?;
        if size > sink.max {
            return Err(NoAnswer::Refused(Taken::TooLarge));
        }
        let mut result = from.take(size);
        match sink.take(&mut result).await {
            Taken::Small(_) | Taken::Large(_) if result.limit() > 0 => {
                Err(NoAnswer::Malformed("its result is shorter than its size"))
            }
            taken @ (Taken::Small(_) | Taken::Large(_)) => Ok((exit_code.into(), taken)),
            refused => Err(NoAnswer::Refused(refused)),
        }
    }

    /// Copies standard error to the log, up to the mark. Returns false if it has ended without one.
    pub async fn copy_prints(&self, from: &mut (impl AsyncRead + Unpin), log: &AttemptLog) -> bool {
        let (end, mut prints) = (format!("{}\n", self.0).into_bytes(), HeldBack { bytes: vec![], log });
        let mut part = vec![0; 8 << 10];
        while let Ok(size @ 1..) = from.read(&mut part).await {
            prints.bytes.extend(&part[..size]);
            let may_be_end = |at: &usize| prints.bytes[*at..].iter().zip(&end).all(|(one, other)| one == other);
            prints.pass_on((0..prints.bytes.len()).find(may_be_end).unwrap_or(prints.bytes.len()));
            if prints.bytes.starts_with(&end) {
                prints.bytes.clear();
                return true;
            }
        }
        false
    }
}

async fn line(from: &mut (impl AsyncBufRead + Unpin)) -> Result<String, NoAnswer> {
    let mut line = Vec::new();
    match from.take(LINE_MAX).read_until(b'\n', &mut line).await {
        Ok(1..) if line.pop() == Some(b'\n') => Ok(String::from_utf8_lossy(&line).into_owned()),
        Ok(1..) => Err(NoAnswer::Malformed("it has written something else to standard output")),
        Ok(0) | Err(_) => Err(NoAnswer::Closed),
    }
}

/// Prints that may be the start of the mark. They go to the log if it does not follow.
struct HeldBack<'a> {
    bytes: Vec<u8>,
    log: &'a AttemptLog,
}

impl HeldBack<'_> {
    fn pass_on(&mut self, count: usize) {
        if count > 0 {
            self.log.append(Stream::Stderr, self.bytes.drain(..count).as_slice());
        }
    }
}

impl Drop for HeldBack<'_> {
    fn drop(&mut self) {
        self.pass_on(self.bytes.len());
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use proptest::prelude::{any, prop, proptest};

    use super::*;

    const SINK: Sink<'static> = Sink { max: 40, output_policy: None };

    fn answer_in(mark: &Mark, mut bytes: &[u8]) -> Result<(i32, Taken), NoAnswer> {
        block_on(mark.read_answer(&mut bytes, SINK, &AtomicBool::new(false)))
    }

    proptest! {
        #[test]
        fn prints_end_at_the_mark_wherever_a_read_ends(text in "[@a-f0-9]{0,60}", cut in 0..100usize) {
            let (mark, log) = (Mark::random(), AttemptLog::default());
            let all = format!("{text}{0}!{0}\nlater", mark.0).into_bytes();
            let (first, rest) = all.split_at(cut.min(all.len()));
            assert!(block_on(mark.copy_prints(&mut first.chain(rest), &log)));
            assert_eq!(log.last_text(Stream::Stderr), format!("{text}{}!", mark.0));
        }

        #[test]
        fn only_a_whole_answer_with_the_jobs_mark_counts(result in prop::collection::vec(any::<u8>(), 0..60), code: u8) {
            let mark = Mark::random();
            let answer = [format!("{}\n{code} {}\n", mark.0, result.len()).as_bytes(), &result].concat();
            match answer_in(&mark, &answer) {
                Ok((exit_code, Taken::Small(bytes))) => assert_eq!((exit_code, bytes), (code.into(), result)),
                other => assert!(result.len() > 40 && matches!(other, Err(NoAnswer::Refused(Taken::TooLarge)))),
            }
            assert!((0..answer.len()).all(|cut| answer_in(&mark, &answer[..cut]).is_err()));
            assert!(matches!(answer_in(&Mark::random(), &answer), Err(NoAnswer::Malformed(_))));
        }
    }
}
