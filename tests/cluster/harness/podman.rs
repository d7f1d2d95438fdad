//! A real podman with a store of its own, and a registry with an image of busybox.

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
    servers: Vec<Process>,
    dir: TempDir,
}

pub fn has_cgroups_v1() -> bool {
    Path::new("/sys/fs/cgroup/memory").is_dir()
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
        Self { engine: engine.split(' ').map(str::to_owned).collect(), registry, servers: vec![server], dir }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.engine[0]);
        command.args(&self.engine[1..]);
        command
    }

    pub fn ask(&self, arguments: &[&str]) -> String {
        run(self.command().args(arguments))
    }

    /// Puts busybox into the registry, with a file `/version` and these lines of a Containerfile. The store keeps nothing.
    pub fn push(&self, name: &str, version: &str, changes: &[&str]) -> String {
        let script = r#"mkdir -p "$0/bin" "$0/app" && cd "$0" && cp /bin/busybox bin && echo "$1" >version &&
            for tool in $(bin/busybox --list); do [ -e "bin/$tool" ] || ln -s busybox "bin/$tool"; done && tar -cf "$0.tar" ."#;
        run(Command::new("sh").args(["-c", script]).arg(self.path("root")).arg(version));
        let (draft, full) = ("localhost/draft", format!("{}/{name}", self.registry));
        let changes = changes.iter().map(|change| format!("--change={change}"));
        run(self.command().arg("import").args(changes).arg(self.path("root.tar")).arg(draft));
        self.ask(&["push", draft, &full]);
        self.ask(&["rmi", draft]);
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
        self.command().args(["rm", "--all", "--force"]).output().ok();
        Command::new("umount").arg(self.path("store/overlay")).output().ok();
    }
}
