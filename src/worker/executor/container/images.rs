//! Pulls images, and removes the least recently used ones beyond a bound.
//!
//! An image is pulled if it is missing, and every time if its tag is `latest`. A name below `localhost/` is never
//! pulled: podman gives it to images that were built on the machine.
//!
//! Invariants
//!
//! * Only images that this worker has pulled are removed. `images.json` lists them across restarts.
//! * No image is removed while an attempt needs it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ciro_base::files;
use ciro_base::soft_state::Progress;
use ciro_base::tasks::Tasks;
use ciro_domain::container::{IMAGE_UNAVAILABLE, pull_secs};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tracing::{info, warn};

use super::engine::{Engine, message_in};
use crate::executor::progress::ProgressBoard;
use crate::executor::{Attempt, Failure};
use crate::job_logs::Stream;
use crate::machine;

/// A pull ends when the engine's disk has less than this free, in bytes.
const FREE_MIN: u64 = 256 << 20;
const FREE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Most bytes that are read of each output of a pull.
const MESSAGES_MAX: u64 = 1 << 20;

/// An image that is present, from `image inspect`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Image {
    pub id: String,
    size: u64,
    #[serde(default)]
    pub config: Config,
    /// Keeps the image from being removed.
    #[serde(skip)]
    _pin: Arc<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Config {
    pub working_dir: String,

    /// Each as `NAME=VALUE`.
    pub env: Option<Vec<String>>,
    pub volumes: Option<BTreeMap<String, serde::de::IgnoredAny>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Pulled {
    id: String,
    size: u64,
    /// Empty if its tags have moved on to newer images.
    names: Vec<String>,
}

#[derive(Debug)]
pub struct Images {
    file: PathBuf,
    max_bytes: u64,
    /// The least recently used first.
    pulled: tokio::sync::Mutex<Vec<Pulled>>,
    pins: parking_lot::Mutex<Vec<Weak<String>>>,
}

impl Images {
    pub fn new(file: PathBuf, max_bytes: u64) -> Self {
        let pulled: Vec<_> =
            std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        Self { file, max_bytes, pulled: pulled.into(), pins: Default::default() }
    }

    /// The image with this full name. If a pull fails, one that is present is used.
    pub async fn get(
        &self,
        engine: &Engine,
        work: &Attempt,
        name: &str,
        progress: &ProgressBoard,
    ) -> Result<Image, Failure> {
        let unavailable = |why: &str| Failure::retryable(IMAGE_UNAVAILABLE, format!("pull {name}: {why}"));
        let say = |line: String| work.log.append(Stream::Stderr, format!("ciro-worker: {line}\n").as_bytes());
        let (pin, is_local) = (self.pin(name), name.starts_with("localhost/"));
        let mut image = inspect(engine, name).await;
        let id_before = image.as_ref().map(|image| image.id.clone());
        if !is_local && (image.is_none() || name.ends_with(":latest")) {
            say(format!("pulling {name}"));
            let pulled = pull(engine, work, name, progress).await;
            progress.forget(work.key);
            match pulled {
                Ok(()) => image = inspect(engine, name).await,
                Err(why) if image.is_some() => say(format!("using the image that is present: {why}")),
                Err(why) => return Err(unavailable(&why)).inspect_err(|_| say(why.clone())),
            }
        }
        let image = image.ok_or_else(|| unavailable("this worker does not have the image"))?;
        let is_ours = self.note_use(name, &image, id_before.as_ref() != Some(&image.id)).await;
        if is_ours && image.size > self.max_bytes {
            drop(pin);
            self.shrink(engine).await;
            return Err(unavailable(&format!(
                "it has {} MiB, this worker keeps {}",
                image.size >> 20,
                self.max_bytes >> 20
            )));
        } else if is_ours {
            self.shrink(engine).await;
        }
        Ok(Image { _pin: pin, ..image })
    }

    fn pin(&self, name: &str) -> Arc<String> {
        let (pin, mut pins) = (Arc::new(name.to_owned()), self.pins.lock());
        pins.retain(|pin| pin.strong_count() > 0);
        pins.push(Arc::downgrade(&pin));
        pin
    }

    fn is_pinned(&self, image: &Pulled) -> bool {
        self.pins.lock().iter().filter_map(Weak::upgrade).any(|name| image.names.contains(&name))
    }

    /// Makes the image the most recently used. False if it is the operator's.
    async fn note_use(&self, name: &str, image: &Image, is_new: bool) -> bool {
        let mut pulled = self.pulled.lock().await;
        let known = pulled.iter().position(|it| it.id == image.id).map(|place| pulled.remove(place));
        let new = || is_new.then(|| Pulled { id: image.id.clone(), size: image.size, names: vec![] });
        let Some(mut entry) = known.or_else(new) else { return false };
        if is_new {
            pulled.iter_mut().chain([&mut entry]).for_each(|it| it.names.retain(|other| other != name));
            entry.names.push(name.to_owned());
        }
        pulled.push(entry);
        if is_new {
            self.save(&pulled).await;
        }
        true
    }

    /// Removes images until the others fit: first those that could never fit, then the least recently used.
    async fn shrink(&self, engine: &Engine) {
        let mut pulled = self.pulled.lock().await;
        let mut order = pulled.clone();
        order.sort_by_key(|image| image.size <= self.max_bytes);
        for image in order {
            if pulled.iter().map(|image| image.size).sum::<u64>() <= self.max_bytes {
                return;
            } else if !self.is_pinned(&image) && remove(engine, &image).await {
                pulled.retain(|other| other.id != image.id);
                self.save(&pulled).await;
            }
        }
    }

    async fn save(&self, pulled: &[Pulled]) {
        let (file, json) = (self.file.clone(), serde_json::to_vec(pulled).unwrap_or_default());
        if let Ok(Err(error)) = Tasks::new().spawn_blocking(move || files::replace(&file, &json)).await {
            warn!(%error, "cannot store the list of pulled images: after a restart they are not removed");
        }
    }
}

async fn inspect(engine: &Engine, name: &str) -> Option<Image> {
    serde_json::from_str::<Vec<Image>>(&engine.ask(["image", "inspect", name]).await.ok()?).ok()?.pop()
}

/// Removes by name where possible, so that a name which the operator gave to the same image stays.
async fn remove(engine: &Engine, image: &Pulled) -> bool {
    for name in if image.names.is_empty() { std::slice::from_ref(&image.id) } else { &image.names } {
        if let Err(reason) = engine.ask(["rmi", name]).await
            && inspect(engine, name).await.is_some()
        {
            warn!(image = name, reason, "cannot remove an image");
            return false;
        }
    }
    info!(id = image.id, names = ?image.names, bytes = image.size, "removed an image");
    true
}

/// Shows each line of the engine as the attempt's progress.
async fn pull(engine: &Engine, work: &Attempt, name: &str, progress: &ProgressBoard) -> Result<(), String> {
    let mut child = engine.command(["pull", name]).spawn().map_err(|error| error.to_string())?;
    let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).ok_or("no output")?;
    let show = |line: &str| {
        Progress::new(None, &format!("pulling the image: {line}"))
            .into_iter()
            .for_each(|it| progress.report(work.key, it));
    };
    show(name);
    let ended = async { tokio::join!(child.wait(), read_lines(stdout, &show), read_lines(stderr, &show)) };
    let store = engine.info()?.store;
    let secs = pull_secs(u32::try_from(work.timeout.as_secs()).unwrap_or(u32::MAX));
    tokio::select! {
        (status, _, messages) = ended => match status.map_err(|error| error.to_string())? {
            status if status.success() => Ok(()),
            status => Err(message_in(&messages).unwrap_or_else(|| status.to_string())),
        },
        () = until_full(&store) => Err("the worker's disk is full".to_owned()),
        () = tokio::time::sleep(Duration::from_secs(secs.into())) => Err(format!("not complete after {secs} s")),
    }
}

async fn read_lines(output: impl tokio::io::AsyncRead + Unpin, show: &impl Fn(&str)) -> String {
    let (mut lines, mut all) = (BufReader::new(output.take(MESSAGES_MAX)).lines(), String::new());
    while let Ok(Some(line)) = lines.next_line().await {
        show(&line);
        all.extend([&line, "\n"]);
    }
    all
}

async fn until_full(store: &Path) {
    while machine::free_bytes(store).is_none_or(|free| free >= FREE_MIN) {
        tokio::time::sleep(FREE_CHECK_INTERVAL).await;
    }
}
