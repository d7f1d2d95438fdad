//! Inputs in local files, or on a disk that this machine mounts.
//!
//! The check applies to the opened file and not to its path: the real path that the kernel reports must lie below a
//! configured root. So replacing a link at the wrong moment has no effect. A path that does not even look like one
//! below a root is not opened, because opening devices or mounts can have side effects.

use std::os::fd::AsRawFd as _;

use nix::fcntl::OFlag;
use reqwest::Url;
use tokio::io::AsyncReadExt as _;

use super::{CHUNK, Policy, Sink, forbidden, not_found, refused, unreachable};
use crate::executor::Failure;

pub async fn read(policy: &Policy, url: &Url, sink: &mut Sink) -> Result<(), Failure> {
    // Also fails if the URL names a host, which could be another machine.
    let path = url.to_file_path().map_err(|()| refused("the URI does not name a local file"))?;
    if !policy.names_a_root(&path) {
        return Err(outside());
    }
    // Opening a pipe without a writer must not block.
    let opened = tokio::fs::OpenOptions::new().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(&path).await;
    let mut file = opened.map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => not_found("the file does not exist"),
        std::io::ErrorKind::PermissionDenied => forbidden("this worker has no permission to read the file"),
        _ => unreachable(format!("cannot open the file: {error}")),
    })?;
    let real = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()));
    let real =
        real.map_err(|error| Failure::of_worker("workspace", format!("find the real path of a file: {error}")))?;
    if !policy.roots.iter().any(|root| real.starts_with(root)) {
        return Err(outside());
    }
    let about =
        file.metadata().await.map_err(|error| unreachable(format!("cannot read the file's metadata: {error}")))?;
    if !about.is_file() {
        return Err(refused("it is not a regular file"));
    }
    sink.expect("the file", about.len())?;
    let mut chunk = vec![0; CHUNK];
    loop {
        let read = tokio::time::timeout(policy.idle, file.read(&mut chunk)).await;
        match read.map_err(|_| unreachable("the disk does not answer"))? {
            Ok(0) => return Ok(()),
            Ok(size) => sink.write(&chunk[..size]).await?,
            Err(error) => return Err(unreachable(format!("cannot read the file: {error}"))),
        }
    }
}

fn outside() -> Failure {
    forbidden("the file is outside of the directories in the worker's inputs.file_roots")
}
