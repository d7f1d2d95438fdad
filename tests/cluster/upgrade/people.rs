//! People keep these things of the last release through an upgrade: a login, an unused invitation, an updated batch,
//! a keyed map, and a kept process. No finished work runs again.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use super::stop_worker;
use crate::harness::cluster::Cluster;
use crate::harness::programs::{clean, coordinator, run};
use crate::warm::{Jobs, KEEPS, SERVE};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/upgrade/people.py");
const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/sdk/python/src");
const SQUARES: &str = "[0, 1, 4, 9]\n";

/// The home directory of ben, who has the programs of the release.
struct Home {
    dir: PathBuf,
    program: PathBuf,
    python: PathBuf,
}

impl Home {
    fn command(&self, program: &Path) -> Command {
        let mut command = clean(program.to_owned());
        command.current_dir(&self.dir).env("HOME", &self.dir).env("PYTHONDONTWRITEBYTECODE", "1");
        command.env_remove("XDG_CONFIG_HOME").env_remove("XDG_STATE_HOME");
        command
    }

    fn cli(&self, program: &Path, line: &str) -> String {
        run(self.command(program).args(line.split(' ')))
    }

    fn script(&self, verb: &str) -> Command {
        let mut command = self.command(&self.python);
        command.args([SCRIPT, verb]).arg(self.dir.join("calls"));
        command
    }

    fn write(&self, input: &str, text: &str) {
        fs::write(self.dir.join("inputs").join(input), text).unwrap();
    }

    /// Updates the batch, and compares its outputs with the inputs.
    fn update(&self, program: &Path) {
        self.cli(program, "job submit --type noted --priority 10 --tag texts inputs --update");
        self.cli(program, "job wait --wait-timeout 120 --tag texts");
        let outputs = tempfile::tempdir().unwrap();
        self.cli(program, &format!("job result --tag texts --output-dir {}", outputs.path().display()));
        for name in ["a", "b", "c"] {
            let [input, output] =
                [&self.dir.join("inputs"), outputs.path()].map(|dir| fs::read(dir.join(name)).unwrap());
            assert_eq!(output, input);
        }
    }

    /// The sorted lines that jobs have added to this file.
    fn noted(&self, file: &str) -> String {
        let text = fs::read_to_string(self.dir.join(file)).unwrap();
        let mut lines: Vec<&str> = text.lines().collect();
        lines.sort_unstable();
        lines.join(" ")
    }
}

pub struct People {
    ben: Home,
    unused_line: String,
    /// A process is kept only for a client with a token.
    token: String,
    worker: usize,
    kept_jobs: u32,
}

impl People {
    pub async fn start(cluster: &mut Cluster, program: PathBuf, python: PathBuf) -> Self {
        let dir = PathBuf::from(cluster.file("ben", b"")).with_extension("d");
        fs::create_dir_all(dir.join("inputs")).unwrap();
        let ben = Home { dir, program, python };
        let socket = format!("--local={}", cluster.nodes[0].dir.join("data").display());
        let invite = |name| run(ben.command(&ben.program).args([&socket, "invite", name])).trim().to_owned();
        let (line, unused_line) = (invite("ben"), invite("ada"));
        ben.cli(&ben.program, &format!("login {line}"));

        let worker = cluster.add_worker_with(&format!(
            "{KEEPS}max_parallel_jobs = 4\n[jobs.kept]\ncommand = ['sh', '-c', {SERVE:?}]\nkeep_warm = true\n\
             [jobs.noted]\ncommand = ['tee', '-a', {:?}]\n{}",
            ben.dir.join("runs"),
            run(&mut ben.script("worker-type")),
        ));
        cluster.id_of_worker(worker).await;
        for name in ["a", "b", "c"] {
            ben.write(name, &format!("{name}1\n"));
        }
        ben.update(&ben.program);
        ben.write("b", "b2\n");
        ben.update(&ben.program);
        let token = cluster.create_token(0, "ben", "submit,read");
        let mut people = Self { ben, unused_line, token, worker, kept_jobs: 0 };
        people.repeat(cluster).await;
        people
    }

    /// Repeats the release's commands. They run nothing again, and the kept process is still the same.
    pub async fn repeat(&mut self, cluster: &Cluster) {
        self.ben.update(&self.ben.program);
        assert_eq!(run(&mut self.ben.script("map")), SQUARES);
        assert_eq!([self.ben.noted("runs"), self.ben.noted("calls")], ["a1 b1 b2 c1", "0 1 2 3"]);
        let kept = Jobs(json!({"type": "kept", "priority": 10}));
        cluster.client.set_token(&self.token);
        assert_eq!(kept.earlier_jobs(cluster).await, self.kept_jobs);
        cluster.client.set_token("");
        self.kept_jobs += 1;
    }

    /// Ben takes today's programs, and ada uses her line.
    pub async fn finish(self, cluster: &mut Cluster) {
        let (ben, program) = (self.ben, coordinator());
        ben.update(&program);
        ben.write("c", "c2\n");
        ben.update(&program);
        for verb in ["fetch", "map"] {
            assert_eq!(run(ben.script(verb).env("PYTHONPATH", PACKAGE)), SQUARES);
        }
        assert_eq!([ben.noted("runs"), ben.noted("calls")], ["a1 b1 b2 c1 c2", "0 1 2 3"]);

        let ada = Home { dir: ben.dir.join("ada"), ..ben };
        fs::create_dir(&ada.dir).unwrap();
        ada.cli(&program, &format!("login {}", self.unused_line));
        assert_eq!(ada.cli(&program, "job run --type noted --priority 10 --payload mine"), "mine");
        stop_worker(cluster, self.worker).await;
    }
}
