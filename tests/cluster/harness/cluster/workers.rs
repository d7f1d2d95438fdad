//! The workers of a cluster: their configuration and start.

use std::fs;
use std::path::PathBuf;

use super::{Cluster, Worker};
use crate::harness::links::Party;
use crate::harness::process::Process;
use crate::harness::programs::{self, clean, lying_worker_configuration, worker_configuration};
use crate::{secs, until};

impl Cluster {
    /// Starts one more worker, and returns its number.
    pub fn add_worker(&mut self) -> usize {
        let config = self.dir.path().join("worker.toml");
        self.add_worker_like(config)
    }

    /// Starts one more worker, which answers every job at once with a wrong result, and returns its number.
    pub fn add_lying_worker(&mut self) -> usize {
        let config = self.dir.path().join("liar.toml");
        fs::write(&config, lying_worker_configuration(&self.executions_file())).unwrap();
        self.add_worker_like(config)
    }

    /// Starts one more worker, which ends up to 256 jobs of type `noop` at a time, without a process for each.
    pub fn add_noop_worker(&mut self) -> usize {
        let config = self.dir.path().join("idler.toml");
        fs::write(&config, "[worker]\nmax_parallel_jobs = 256\n\n[jobs.noop]\nbuiltin = \"noop\"\n").unwrap();
        self.add_worker_like(config)
    }

    /// Like [`Self::add_noop_worker`], with a price and a payout address. The worker may read inputs from the cluster's
    /// directory.
    pub fn add_paid_noop_worker(&mut self, price: u128, payout: &str) -> usize {
        let config = self.dir.path().join(format!("idler-{}.toml", self.workers.len()));
        let text = format!(
            "[worker]\nmax_parallel_jobs = 256\npayout_address = \"{payout}\"\n\n[price]\ndefault = \"{price}\"\n\n\
             [inputs]\nschemes = [\"file\"]\nfile_roots = [\"{}\"]\n\n[jobs.noop]\nbuiltin = \"noop\"\n",
            self.dir.path().display()
        );
        fs::write(&config, text).unwrap();
        self.add_worker_like(config)
    }

    /// Starts one more worker with the configuration `text`, and returns its number.
    pub fn add_worker_with(&mut self, text: &str) -> usize {
        self.add_worker_through(&[], text)
    }

    /// Like [`Self::add_worker_with`], started by another command, whose last arguments are the worker's command line.
    pub fn add_worker_through(&mut self, launcher: &[&str], text: &str) -> usize {
        let config = self.dir.path().join(format!("worker-{}.toml", self.workers.len()));
        fs::write(&config, text).unwrap();
        self.add(config, launcher)
    }

    /// Starts one more worker, which shows the invitation in this file, and returns its number.
    pub fn add_invited_worker(&mut self, invitation: &str) -> usize {
        let text = worker_configuration(&self.executions_file());
        let show = "CIRO_WORKER_INVITATION=$(cat \"$0\"); export CIRO_WORKER_INVITATION; exec \"$@\"";
        self.add_worker_through(&["/bin/sh", "-c", show, invitation], &text)
    }

    /// Starts a worker with the key of another one, and returns its number.
    pub fn add_copy_of(&mut self, worker: usize) -> usize {
        let (config, key) = (self.workers[worker].config.clone(), self.workers[worker].dir.join("data/worker.key"));
        let data = self.dir.path().join(format!("worker-{}/data", self.workers.len()));
        fs::create_dir_all(&data).unwrap();
        fs::copy(key, data.join("worker.key")).unwrap();
        self.add_worker_like(config)
    }

    fn add_worker_like(&mut self, config: PathBuf) -> usize {
        self.add(config, &[])
    }

    fn add(&mut self, config: PathBuf, launcher: &[&str]) -> usize {
        let dir = self.dir.path().join(format!("worker-{}", self.workers.len()));
        fs::create_dir_all(dir.join("data")).unwrap();
        self.workers.push(Worker { dir, config, process: None });
        self.launch_worker_through(self.workers.len() - 1, launcher);
        self.workers.len() - 1
    }

    /// Whether a process of this job runs on a worker of this cluster.
    ///
    /// A job of another scenario may have the same key, and so the same id. The cluster's directory tells them apart: a
    /// command has it in its environment, and a container among its mounts.
    pub fn runs_job(&self, id: &str) -> bool {
        let mark = format!("CIRO_JOB_ID={id}");
        let directory = self.dir.path().file_name().unwrap().to_str().unwrap();
        fs::read_dir("/proc").unwrap().flatten().any(|process| {
            let has = |file: &str, text: &str| {
                String::from_utf8_lossy(&fs::read(process.path().join(file)).unwrap_or_default()).contains(text)
            };
            has("environ", &mark) && (has("environ", directory) || has("mountinfo", directory))
        })
    }

    /// Waits until a worker has logged `words`.
    pub async fn until_worker_logged(&self, worker: usize, words: &str) {
        let log = self.workers[worker].dir.join("log");
        let said = async || fs::read_to_string(&log).is_ok_and(|log| log.contains(words)).then_some(());
        until(secs(20), &format!("worker {worker} says: {words}"), said).await;
    }

    pub fn launch_worker(&mut self, worker: usize) {
        self.launch_worker_through(worker, &[]);
    }

    fn launch_worker_through(&mut self, worker: usize, launcher: &[&str]) {
        let mut command = match launcher {
            [] => clean(self.program(programs::worker())),
            [first, others @ ..] => {
                let mut command = clean(PathBuf::from(first));
                command.args(others).arg(self.program(programs::worker()));
                command
            }
        };
        command.args(["--network", &self.network, "--config"]).arg(&self.workers[worker].config);
        for address in self.members.split(',') {
            command.args(["--coordinator", address]);
        }
        let it = &mut self.workers[worker];
        assert!(it.process.is_none(), "worker {worker} runs already");
        command.arg("--data-dir").arg(it.dir.join("data"));
        let process = Process::spawn(&format!("worker {worker}"), &mut command, &it.dir.join("log"));
        self.links.iter().for_each(|links| links.set_party(process.pid(), Party::Worker(worker)));
        it.process = Some(process);
    }
}
