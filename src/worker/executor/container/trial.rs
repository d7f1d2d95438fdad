//! Proves that the engine runs a container as a job needs it: confined, within its limits, and with each GPU.
//!
//! The trial needs no registry. Its image has the host's `/bin/sh` with its libraries, and it gets the same options as
//! a job.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ciro_blobs::archive::{self, Content, Entries};
use ciro_domain::jobs::container::Container;
use ciro_domain::jobs::resources::Resources;
use ciro_domain::{Digest, JobId};

use super::engine::{Engine, answer};
use super::gpu_access::{self, GpuAccess};
use super::images::{self, Image};
use super::info::Info;
use super::options::{self, Creation};
use crate::executor::{Attempt, Extras, InputSource};
use crate::machine::gpu::Gpus;
use crate::machine::resource_pool::Grant;

const SHELL: &str = "/bin/sh";

/// Prints a word for each finding. With cgroups v2, a missing file is no limit. Where it sees no control groups, as in
/// some sandboxes, the limits count as `info` says.
const SCRIPT: &str = r#"
unlimited() {
  [ -e /sys/fs/cgroup/cgroup.controllers ] && [ ! -e "/sys/fs/cgroup/$2" ] && echo "$1"
  for file in "/sys/fs/cgroup/$2" "/sys/fs/cgroup/$3"; do
    [ -r "$file" ] && read -r value _ <"$file" && case $value in max | -1 | 92233720368547*) echo "$1" ;; esac
  done
}
unlimited memory memory.max memory/memory.limit_in_bytes
unlimited CPUs cpu.max cpu/cpu.cfs_quota_us
unlimited processes pids.max pids/pids.max
{ [ -e /dev/nvidiactl ] || [ -e /dev/dxg ] || [ -e /dev/nvmap ]; } && echo gpu
echo >/work/written
exit 0"#;

pub(super) struct Trial<'a> {
    engine: &'a Engine,
    info: &'a Info,
    image: Image,
    directory: PathBuf,
}

impl<'a> Trial<'a> {
    /// Makes the image, unless the engine has it.
    pub async fn prepare(engine: &'a Engine, info: &'a Info) -> Result<Self, String> {
        // A restarted worker clears this directory.
        let directory = engine.settings.data_dir.join(format!("work/trial{:016x}", rand::random::<u64>()));
        let directory = std::path::absolute(directory).map_err(of_disk)?;
        let mut trial = Self { engine, info, image: Image::default(), directory };
        ciro_base::files::make_directory(&trial.directory).map_err(of_disk)?;
        let path = trial.directory.join("image.tar");
        let name = format!("localhost/ciro-trial:{}", hex::encode(&pack_shell(&path).await.map_err(of_disk)?.0[..6]));
        let mut image = images::inspect(engine, &name).await;
        if image.is_none() {
            engine.import(File::open(&path).map_err(of_disk)?, &name).await?;
            image = images::inspect(engine, &name).await;
        }
        trial.image = image.ok_or("the engine has lost an image that it has just imported")?;
        Ok(trial)
    }

    /// The limits that a container does not get.
    pub async fn missing_limits(&self) -> Result<Vec<&'static str>, String> {
        let found = self.run(&[]).await.map_err(|why| format!("the engine cannot start a container: {why}"))?;
        if !self.directory.join("work/written").exists() {
            let fix = "if the daemon has userns-remap, add --userns=host to containers.options";
            return Err(format!("a container cannot write to the worker's data directory: {fix}"));
        }
        Ok(["memory", "CPUs", "processes"].into_iter().filter(|limit| found.contains(limit)).collect())
    }

    /// The first way in which the engine gives a container each of the offered GPUs.
    pub async fn gpu_access(&self, gpus: &Gpus) -> Result<GpuAccess, String> {
        let mut first_error = None;
        for access in GpuAccess::candidates(gpus, self.info.is_podman) {
            match self.try_each(gpus, &access).await {
                Ok(()) => return Ok(access),
                Err(why) => first_error.get_or_insert(why),
            };
        }
        Err(format!("{}. The engine says: {}", gpu_access::fix(self.info), first_error.unwrap_or_default()))
    }

    async fn try_each(&self, gpus: &Gpus, access: &GpuAccess) -> Result<(), String> {
        for card in gpus.working() {
            if !self.run(&access.options(&[card.id])).await?.contains("gpu") {
                return Err("the container has no GPU".to_owned());
            }
        }
        Ok(())
    }

    async fn run(&self, devices: &[String]) -> Result<String, String> {
        let mounted = self.directory.join("work");
        fs::create_dir_all(&mounted).and_then(|()| options::give_away(&mounted)).map_err(of_disk)?;
        let work = attempt();
        let creation = Creation {
            settings: &self.engine.settings,
            info: self.info,
            has_network: false,
            container: &Container { args: [SHELL, "-c", SCRIPT].map(str::to_owned).into(), ..Container::default() },
            work: &work,
            image: &self.image,
            mounted: &mounted,
            writable: &Default::default(),
            devices,
            secrets_file: Path::new(""),
            max_disk_bytes: 1 << 30,
            ssh_copy: None,
        };
        let name = self.engine.container_name(work.key);
        let printed = match self.engine.create(&name, creation.arguments()).await {
            Ok(_) => answer(self.engine.start_command(&name, self.info)).await,
            failed => failed,
        };
        self.engine.remove(&name).await;
        printed
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}

fn attempt() -> Attempt {
    let grant = Grant { resources: Some(Resources { millicpus: 500, ram_mb: 256, gpus: 0 }), ..Grant::default() };
    Attempt {
        key: (JobId(rand::random()), 0),
        kind: "trial".to_owned(),
        input: Default::default(),
        input_source: InputSource::Inline,
        input_file: None,
        input_sha256: None,
        timeout: Duration::ZERO,
        trace: None,
        log: Default::default(),
        extras: Extras { grant, ..Extras::default() },
    }
}

/// Writes an archive with the shell and its libraries, and returns its digest.
async fn pack_shell(archive: &Path) -> io::Result<Digest> {
    // A static shell needs no libraries, and its system may have no ldd.
    let listed = tokio::process::Command::new("ldd").arg(SHELL).env_clear().output().await;
    let listed = String::from_utf8_lossy(&listed.map(|output| output.stdout).unwrap_or_default()).into_owned();
    let (mut entries, mut bytes) = (Entries::new(), vec![]);
    for name in listed.split_whitespace().chain([SHELL]).filter_map(|word| word.strip_prefix('/')).map(Path::new) {
        let above = name.ancestors().skip(1).filter(|above| above.file_name().is_some());
        entries.extend(above.map(|above| (above.to_owned(), Content::Directory)));
        entries.insert(name.to_owned(), Content::File(Path::new("/").join(name).canonicalize()?));
    }
    archive::pack(&entries, &mut bytes, u64::MAX).map_err(io::Error::other)?;
    tokio::fs::write(archive, &bytes).await?;
    Ok(Digest::of(&bytes))
}

fn of_disk(error: io::Error) -> String {
    format!("prepare a trial container: {error}")
}
