//! Clusters that begin with the programs of an older build, or with its data.

use std::fs;
use std::path::{Path, PathBuf};

use super::{Cluster, Node, node};
use crate::harness::programs::{self, clean, run};
use crate::harness::samples;

impl Cluster {
    /// Like [`Self::start`], with the programs in `build` and the configuration files that they write.
    pub async fn start_older(build: &Path, nodes: usize, workers: usize, settings: Vec<(String, String)>) -> Self {
        let mut cluster = Self::prepare(nodes, nodes, None, settings).await;
        cluster.take_older_build(build);
        cluster.write_configuration(programs::coordinator(), &["generate-config", "test"], "node.toml");
        let stories = fs::read_to_string(cluster.dir.path().join("worker.toml")).unwrap();
        let (_, job_types) = stories.split_at(stories.find("[jobs.").expect("workers of stories have job types"));
        cluster.write_configuration(programs::worker(), &["generate-config"], "worker.toml");
        let file = cluster.dir.path().join("worker.toml");
        let text = fs::read_to_string(&file).unwrap().replace("max_parallel_jobs = 0", "max_parallel_jobs = 8");
        fs::write(file, format!("{text}\n{job_types}")).unwrap();
        cluster.begin(workers).await;
        cluster
    }

    /// Three nodes that do not run, with the data directories of a sample. Also returns where the sample is unpacked.
    pub async fn of_sample(name: &str, settings: Vec<(String, String)>) -> (Self, PathBuf) {
        let mut cluster = Self::prepare(3, 3, None, settings).await;
        let dir = cluster.dir.path().to_owned();
        samples::unpack(name, &dir);
        for (node, key) in cluster.nodes.iter_mut().zip(1..) {
            samples::write_key(&node.dir.join("data/node.key"), key);
            node.id = node::identity(&node.dir.join("data"));
        }
        samples::write_key(&dir.join("worker-0/data/worker.key"), 11);
        cluster.members = Vec::from_iter(cluster.nodes.iter().map(Node::address)).join(",");
        (cluster, dir)
    }

    /// Programs that are started from now on are those in the directory `build`.
    pub fn take_older_build(&mut self, build: &Path) {
        self.older_build = Some(build.to_owned());
    }

    /// What is started from now on is of this build.
    pub fn take_this_build(&mut self) {
        self.older_build = None;
    }

    /// `ours`, or the program of that name of the older build.
    pub(super) fn program(&self, ours: PathBuf) -> PathBuf {
        match &self.older_build {
            Some(build) => build.join(ours.file_name().expect("a program has a name")),
            None => ours,
        }
    }

    fn write_configuration(&self, program: PathBuf, args: &[&str], name: &str) {
        let file = self.dir.path().join(name);
        fs::remove_file(&file).unwrap();
        run(clean(self.program(program)).args(args).arg(file));
    }
}
