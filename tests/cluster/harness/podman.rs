//! A real podman with a store of its own, and a registry with an image of busybox. With `CIRO_TEST_ENGINE=docker`,
//! podman only builds the images, and a daemon of Docker runs them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::harness::ports;
use crate::harness::process::Process;
use crate::harness::programs::run;
use crate::{secs, until};

pub struct Podman {
    /// `HOST:PORT`.
    pub registry: String,
    /// The command up to its subcommand.
    pub engine: Vec<String>,
    podman: Vec<String>,

    servers: Vec<Process>,
    dir: TempDir,
}

pub fn has_cgroups_v1() -> bool {
    Path::new("/sys/fs/cgroup/memory").is_dir()
}

pub fn is_docker() -> bool {
    std::env::var("CIRO_TEST_ENGINE").is_ok_and(|engine| engine == "docker")
}

fn command(words: &[String]) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    command
}

impl Podman {
    pub async fn start() -> Self {
        let (dir, registry) = (tempfile::tempdir().unwrap(), format!("127.0.0.1:{}", ports::free()));
        let at = dir.path().display();
        fs::write(format!("{at}/registries.conf"), format!("[[registry]]\nlocation = '{registry}'\ninsecure = true\n"))
            .unwrap();
        let config = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {at}/registry}}}}\nhttp: {{addr: '{registry}'}}\n"
        );
        fs::write(format!("{at}/registry.yml"), config).unwrap();
        let mut serve = Command::new("docker-registry");
        let server =
            Process::spawn("registry", serve.args(["serve", &format!("{at}/registry.yml")]), &dir.path().join("log"));
        let engine = format!(
            "env CONTAINERS_REGISTRIES_CONF={at}/registries.conf podman --root={at}/store --runroot={at}/run \
             --tmpdir={at}/tmp --events-backend=file"
        );
        until(secs(30), "the registry listens", async || std::net::TcpStream::connect(&registry).ok()).await;
        let podman: Vec<String> = engine.split(' ').map(str::to_owned).collect();
        let mut started = Self { engine: podman.clone(), podman, registry, servers: vec![server], dir };
        if is_docker() {
            started.start_daemon().await;
        }
        started
    }

    async fn start_daemon(&mut self) {
        // Its mounts end with it.
        let mut daemon = Command::new("unshare");
        daemon.args(["--mount", concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/docker.sh")]).arg(self.dir.path());
        self.servers.push(Process::spawn("dockerd", &mut daemon, &self.path("docker.log")));
        self.engine = vec!["docker".to_owned(), format!("--host=unix://{}", self.path("docker.sock").display())];
        until(secs(120), "Docker answers", async || {
            command(&self.engine).arg("ps").output().unwrap().status.success().then_some(())
        })
        .await;
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self) -> Command {
        command(&self.podman)
    }

    pub fn ask(&self, arguments: &[&str]) -> String {
        run(command(&self.engine).args(arguments))
    }

    /// Puts busybox into the registry, with a file `/version` and these lines of a Containerfile or options of
    /// `import`. The store keeps nothing.
    pub fn push(&self, name: &str, version: &str, changes: &[&str]) -> String {
        let script = r#"mkdir -p "$0/bin" "$0/app" && cd "$0" && cp /bin/busybox bin && echo "$1" >version &&
            for tool in $(bin/busybox --list); do [ -e "bin/$tool" ] || ln -s busybox "bin/$tool"; done && tar -cf "$0.tar" ."#;
        run(Command::new("sh").args(["-c", script]).arg(self.path("root")).arg(version));
        let (draft, full) = ("localhost/draft", format!("{}/{name}", self.registry));
        let changes =
            changes.iter().map(|it| if it.starts_with('-') { (*it).to_owned() } else { format!("--change={it}") });
        run(self.command().arg("import").args(changes).arg(self.path("root.tar")).arg(draft));
        run(self.command().args(["push", draft, &full]));
        run(self.command().args(["rmi", draft]));
        full
    }

    pub fn containers(&self) -> usize {
        self.ask(&["ps", "--all", "--quiet"]).lines().count()
    }

    /// Docker's client, talking to this podman.
    pub async fn docker(&mut self) -> Vec<String> {
        let (socket, log) = (self.path("socket"), self.path("service.log"));
        let address = format!("unix://{}", socket.display());
        self.servers.push(Process::spawn(
            "podman",
            self.command().args(["system", "service", "--time=0", &address]),
            &log,
        ));
        until(secs(30), "podman listens", async || socket.exists().then_some(())).await;
        vec!["docker".to_owned(), format!("--host={address}")]
    }

    /// A worker with four slots and the type `container`. `keys` are further lines of `[containers]`.
    pub fn worker(&self, engine: &[String], keys: &str) -> String {
        // Version 1 allows it to keep the containers below the tests' own control group.
        let options = if has_cgroups_v1() { "'--cgroup-parent=ciro-test'" } else { "" };
        format!(
            "[worker]\nmax_parallel_jobs = 4\n[jobs.container]\nimages = ['{}/']\n\
             [containers]\nengine = {engine:?}\noptions = [{options}]\n{keys}\n",
            self.registry
        )
    }
}

impl Drop for Podman {
    fn drop(&mut self) {
        // A failed test may have left containers, and podman mounts its store.
        let listed =
            command(&self.engine).args(["ps", "--all", "--quiet"]).output().map(|it| it.stdout).unwrap_or_default();
        command(&self.engine).args(["rm", "--force"]).args(String::from_utf8_lossy(&listed).lines()).output().ok();
        Command::new("umount").arg(self.path("store/overlay")).output().ok();
    }
}
