//! Pulls images, and removes the least recently used ones beyond a bound.
//!
//! An image is pulled if it is missing, and again after some minutes if its tag is `latest`. A name below
//! `localhost/` is never pulled: podman gives it to images that were built on the machine.
//!
//! Invariants
//!
//! * Only images that this worker has pulled are removed. `images.json` lists them across restarts.
//! * Attempts that need the same name take turns, and share the outcome of a pull.

//! * No image is removed while an attempt needs it.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ciro_base::soft_state::UnavailableType;
use ciro_base::tasks::Tasks;
use ciro_base::{clock, files, wire};
use ciro_domain::jobs::container::IMAGE_UNAVAILABLE;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::engine::Engine;
use super::pull::Pull;
use crate::executor::Failure;
use crate::machine;

/// Images are removed while the engine's disk has less than this free, in bytes. They may take more than their size.
const FREE_WANTED: u64 = 2 << 30;

/// How long the failed pull of a missing image is not repeated. Its client may be pushing it just now.
const FAILURE_KEPT: Duration = Duration::from_secs(10);

/// How long the worker does not bid for an image that it cannot run. Its tag may move.
const FOREIGN_KEPT: Duration = Duration::from_secs(300);

/// When a name was last pulled, and how that ended.
type LastPull = tokio::sync::Mutex<Option<(Instant, Result<(), String>)>>;

/// An image that is present, from `image inspect`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Image {
    pub id: String,
    size: u64,
    #[serde(default)]
    architecture: String,

    #[serde(default)]
    pub config: Config,
    /// Keeps the image from being removed.
    #[serde(skip)]
    _pin: Arc<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Config {
    pub working_dir: String,
    pub user: String,

    /// Each as `NAME=VALUE`.
    pub env: Option<Vec<String>>,
    pub volumes: Option<BTreeMap<String, serde::de::IgnoredAny>>,
}

impl Config {
    /// From a value such as `cuda>=12.4 brand=tesla,driver>=470`.
    fn required_cuda(&self) -> Option<ciro_domain::jobs::cuda::Version> {
        self.variable("NVIDIA_REQUIRE_CUDA")?
            .split([' ', ','])
            .find_map(|rule| rule.strip_prefix("cuda>=")?.parse().ok())
    }

    pub fn variable(&self, name: &str) -> Option<&str> {
        self.env.iter().flatten().rev().find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }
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
    bytes: AtomicU64,
    /// The least recently used first.
    pulled: tokio::sync::Mutex<Vec<Pulled>>,
    pins: parking_lot::Mutex<Vec<Weak<String>>>,

    /// The time after which the registry is asked for `latest` again.
    tag_check: Duration,
    last_pulls: parking_lot::Mutex<BTreeMap<String, Arc<LastPull>>>,
    /// The refusals of images for other architectures or newer drivers, by their kinds, with their times.
    foreign: parking_lot::Mutex<BTreeMap<String, (Instant, UnavailableType)>>,
    /// The answers of `inspect` by name, each with the version of the engine's list of images at that time.
    inspected: parking_lot::Mutex<BTreeMap<String, (ListVersion, Image)>>,
}

/// The inode and the time of a file that podman replaces at each change.
type ListVersion = (u64, std::time::SystemTime);

impl Images {
    pub fn new(file: PathBuf, max_bytes: u64, tag_check: Duration) -> Self {
        let pulled: Vec<_> =
            std::fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
        let (pins, last_pulls, foreign, inspected) = Default::default();
        let bytes = AtomicU64::new(pulled.iter().map(|image: &Pulled| image.size).sum());
        Self { file, max_bytes, bytes, pulled: pulled.into(), pins, tag_check, last_pulls, foreign, inspected }
    }

    /// The image with this full name. If a pull fails, one that is present is used.
    pub(super) async fn get(&self, pull: &Pull<'_>) -> Result<Image, Failure> {
        let Pull { engine, name, .. } = *pull;
        let unavailable = |why: &str| Failure::retryable(IMAGE_UNAVAILABLE, format!("pull {name}: {why}"));
        let pin = self.pin(name);
        pull.show(name);
        let current = self.current(pull).await.inspect_err(|why| pull.say(why));
        pull.progress.forget(pull.work.key);
        let (image, is_ours) = current.map_err(|why| unavailable(&why))?;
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
        self.check_architecture(pull, &image)?;
        self.check_cuda(pull, &image)?;
        Ok(Image { _pin: pin, ..image })
    }

    /// The image after a pull, if one is due, and whether this worker has ever pulled it.
    async fn current(&self, pull: &Pull<'_>) -> Result<(Image, bool), String> {
        let Pull { engine, name, .. } = *pull;
        let turn = self.turn(name);
        let mut last = turn.lock().await;
        let mut image = self.present(engine, name).await;
        let id_before = image.as_ref().map(|image| image.id.clone());
        let is_due = match (&image, &*last) {
            _ if name.starts_with("localhost/") => false,
            (None, Some((at, Err(why)))) if at.elapsed() < FAILURE_KEPT => return Err(why.clone()),
            (None, _) => true,
            (Some(present), last) => {
                let may_have_moved = name.ends_with(":latest") || !machine::runs(&present.architecture);
                may_have_moved && last.as_ref().is_none_or(|(at, _)| at.elapsed() >= self.tag_check)
            }
        };
        if is_due {
            self.shrink(engine).await;
            let pulled = pull.run(image.is_some()).await;
            *last = Some((clock::instant(), pulled.clone()));
            match pulled {
                Ok(()) => image = inspect(engine, name).await,
                Err(why) if image.is_some() => pull.say(&format!("using the image that is present: {why}")),
                Err(why) => return Err(why),
            }
        }
        let mut image = image.ok_or("this worker does not have the image")?;
        let (is_new, is_copied) =
            (id_before.as_ref() != Some(&image.id), engine.ready().is_ok_and(|it| it.info.is_rootless));
        image.size *= 1 + u64::from(is_copied);
        let is_ours = self.note_use(name, &image, is_new).await;
        if is_new && is_copied && image.size <= self.max_bytes {
            copy_for_user(pull, &image).await;
        }
        Ok((image, is_ours))
    }

    /// Asking podman takes longer than a job in a kept process, so it is asked again only when its images have changed.
    async fn present(&self, engine: &Engine, name: &str) -> Option<Image> {
        let list = engine.ready().ok().and_then(|ready| ready.info.list_of_images?.metadata().ok());
        let Some(version) = list.and_then(|about| Some((about.ino(), about.modified().ok()?))) else {
            return inspect(engine, name).await;
        };
        let known = {
            let mut inspected = self.inspected.lock();
            inspected.retain(|_, (known_at, _)| *known_at == version);
            inspected.get(name).map(|(_, image)| image.clone())
        };
        if known.is_some() {
            return known;
        }
        let image = inspect(engine, name).await?;
        self.inspected.lock().insert(name.to_owned(), (version, image.clone()));
        Some(image)
    }

    fn turn(&self, name: &str) -> Arc<LastPull> {
        let kept = self.tag_check.max(FAILURE_KEPT);
        let is_recent =
            |turn: &LastPull| turn.try_lock().is_ok_and(|last| last.iter().any(|(at, _)| at.elapsed() < kept));
        let mut all = self.last_pulls.lock();
        all.retain(|_, turn| Arc::strong_count(turn) > 1 || is_recent(turn));
        Arc::clone(all.entry(name.to_owned()).or_default())
    }

    /// Returns the job without using an attempt if this machine cannot run its image.
    fn check_architecture(&self, pull: &Pull<'_>, image: &Image) -> Result<(), Failure> {
        if machine::runs(&image.architecture) {
            return Ok(());
        }
        let (theirs, ours) = (&image.architecture, machine::architecture());
        let why = format!("the image is for {theirs:.20}: for this worker, build it with --platform linux/{ours}");
        Err(self.refuse(pull, UnavailableType::of_image(pull.name, why)))
    }

    /// The same if the job has a GPU, and the image needs a newer driver. Minor versions of CUDA are compatible.
    fn check_cuda(&self, pull: &Pull<'_>, image: &Image) -> Result<(), Failure> {
        let has_gpu = pull.work.extras.grant.cards.as_ref().is_some_and(|cards| !cards.is_empty());
        let driver = pull.engine.ready().ok().and_then(|ready| ready.cuda);
        match image.config.required_cuda().zip(driver) {
            Some((needed, driver)) if has_gpu && needed.major > driver.major => {
                let why = format!("the image needs CUDA {needed}, and this worker's driver supports {driver}");
                Err(self.refuse(pull, UnavailableType::of_image_with_gpus(pull.name, why)))
            }
            _ => Ok(()),
        }
    }

    fn refuse(&self, pull: &Pull<'_>, refusal: UnavailableType) -> Failure {
        pull.say(&refusal.detail);
        self.foreign.lock().insert(refusal.kind.clone(), (clock::instant(), refusal.clone()));
        Failure::retryable(wire::NOT_READY, refusal.detail)
    }

    /// The images that this worker does not bid for now.
    pub fn refused(&self) -> Vec<UnavailableType> {
        let mut foreign = self.foreign.lock();
        foreign.retain(|_, (at, _)| at.elapsed() < FOREIGN_KEPT);
        foreign.values().map(|(_, refusal)| refusal.clone()).collect()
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
        let free = || engine.ready().ok().and_then(|ready| machine::free_bytes(&ready.info.store));
        for image in order {
            let fit = pulled.iter().map(|image| image.size).sum::<u64>() <= self.max_bytes;
            if fit && free().is_none_or(|free| free >= FREE_WANTED) {
                return;
            } else if !self.is_pinned(&image) && remove(engine, &image).await {
                pulled.retain(|other| other.id != image.id);
                self.save(&pulled).await;
            }
        }
    }

    /// The size of the images that this worker has pulled.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Removes the least recently used images that no attempt needs, until they add up to `bytes`.
    pub async fn free(&self, engine: &Engine, bytes: u64) {
        let (mut pulled, wanted) = (self.pulled.lock().await, self.bytes().saturating_sub(bytes));
        for image in pulled.clone() {
            if self.bytes() > wanted && !self.is_pinned(&image) && remove(engine, &image).await {
                pulled.retain(|other| other.id != image.id);
                self.save(&pulled).await;
            }
        }
    }

    async fn save(&self, pulled: &[Pulled]) {
        self.bytes.store(pulled.iter().map(|image| image.size).sum(), Ordering::Relaxed);
        let (file, json) = (self.file.clone(), serde_json::to_vec(pulled).unwrap_or_default());
        if let Ok(Err(error)) = Tasks::new().spawn_blocking(move || files::replace(&file, &json)).await {
            warn!(%error, "cannot store the list of pulled images: after a restart they are not removed");
        }
    }
}

/// Rootless podman copies an image for the worker's user when it first creates a container of it. As a step of the pull,
/// that is shown and can be cancelled.
async fn copy_for_user(pull: &Pull<'_>, image: &Image) {
    pull.show("copying it for the worker's user");
    let name = format!("{}-copy", pull.engine.container_name(pull.work.key));
    let arguments = ["--userns=keep-id", "--network=none", "--pull=never", "--", &image.id, "true"].map(str::to_owned);
    // If this fails, so does the job's own container, which says why.
    if pull.engine.create(&name, arguments.into()).await.is_ok() {
        pull.engine.remove(&name).await;
    }
}

pub(super) async fn inspect(engine: &Engine, name: &str) -> Option<Image> {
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
