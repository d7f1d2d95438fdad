//! The standard input of a line.
//!
//! It is read only with `--stdin`: a loop such as `while read name; do ciro-sh …; done` must keep its input, and an idle
//! pipe must not block a line.

use std::fs::File;
use std::io::{self, IsTerminal as _, Seek as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::time::Duration;

use ciro_base::tasks::Tasks;
use tokio::io::Interest;
use tokio::net::unix::pipe;

use crate::error::Failure;

pub(super) enum Input {
    /// A line that reads here finds the end at once, or a terminal at which nobody has typed.
    Empty,
    /// There are bytes, or some may come. The line must not read.
    Withheld,
    Sent(File),
}

impl Input {
    pub async fn of_process(is_wanted: bool) -> Result<Self, Failure> {
        if !is_wanted {
            return Ok(if may_have_bytes().await.unwrap_or(true) { Self::Withheld } else { Self::Empty });
        }
        let copy = Tasks::new().spawn_blocking(|| {
            let mut file = tempfile::tempfile()?;
            io::copy(&mut io::stdin().lock(), &mut file).map(|_| file)
        });
        let copied = copy.await.map_err(io::Error::from).and_then(|copied| copied);
        copied.map(Self::Sent).map_err(|error| Failure::because("read standard input", &error))
    }
}

async fn may_have_bytes() -> io::Result<bool> {
    let mut input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    let about = input.metadata()?;
    if about.is_file() {
        return Ok(input.stream_position()? < about.len());
    } else if about.file_type().is_char_device() && !input.is_terminal() {
        return Ok(about.rdev() != std::fs::metadata("/dev/null")?.rdev());
    }
    // A pipe that is closed gets no more bytes, so that is asked first.
    let has_ended = input.is_terminal() || is_closed(&input).await?;
    Ok(!has_ended || rustix::io::ioctl_fionread(&input)? > 0)
}

/// Asks the kernel once. It reads nothing, and does not wait for a writer.
async fn is_closed(input: &File) -> io::Result<bool> {
    let pipe = pipe::Receiver::from_file_unchecked(input.try_clone()?)?;
    let ready = tokio::time::timeout(Duration::from_millis(1), pipe.ready(Interest::READABLE)).await;
    Ok(ready.is_ok_and(|ready| ready.is_ok_and(|ready| ready.is_read_closed())))
}
