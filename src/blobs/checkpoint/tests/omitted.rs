//! The entries that checkpoints and results omit.

use super::*;
use crate::archive::ENTRIES_MAX;

impl Job {
    fn with_shared_data(is_run: bool) -> Self {
        let omitted = Omitted { shared: vec!["/work/data".into()], is_run, ..Omitted::default() };
        Self { omitted, ..Self::new(tempdir().unwrap(), Duration::ZERO) }
    }

    fn write(&self, names: &str) {
        for path in names.split(' ').map(|name| self.path(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "text").unwrap();
        }
    }

    fn list_as_sent(&self, names: &[&str]) {
        for name in names {
            let about = self.path(name).metadata().unwrap();
            self.append(".ciro-sent", &format!("{} {}{:09} {name}\0", about.len(), about.mtime(), about.mtime_nsec()));
        }
    }

    /// The files of the next checkpoint, and the entries that it names as left out. A result must have the same files.
    fn saved_files(&mut self) -> (String, Vec<PathBuf>) {
        let files = |archive: &[u8]| {
            let files = unpacked(archive).unwrap().into_iter().filter(|(name, file)| file.is_some() && name != NOTICE);
            files.map(|(name, _)| name.display().to_string()).collect::<Vec<_>>().join(" ")
        };
        let ((packed, left_out), mut result) = (self.pack(&[]), Vec::new());
        let (root, seen_as, omitted) = (self.root.path(), Path::new("/work/outputs"), &self.omitted);
        let outputs = Outputs { root, seen_as, max_bytes: u64::MAX, leaves_out_large: false, omitted };
        assert_eq!(outputs.pack(&mut result).unwrap(), left_out.len());
        assert_eq!(files(&result), files(&bytes(&packed)));
        restored(&bytes(&packed));
        let file = self.worker.path().join("archive");
        for (archive, is_one) in [(&bytes(&packed), true), (&result, false)] {
            fs::write(&file, archive).unwrap();
            assert_eq!(is_checkpoint(&file), is_one);
        }
        (files(&result), left_out)
    }
}

#[test]
fn only_links_into_shared_files_are_omitted_without_a_notice() {
    let mut job = Job::with_shared_data(false);
    job.write(".env kept");
    let links = [("a", "/work/data/x/a"), ("b", "a"), ("c", "/work/data/../secret"), ("d", "/work/data2/d")];
    links.iter().for_each(|(name, target)| symlink(target, job.path(name)).unwrap());
    assert_eq!(job.saved_files(), (".env kept".to_owned(), vec!["c".into(), "d".into()]));
}

#[test]
fn a_run_omits_private_names_and_the_unchanged_files_of_its_client() {
    let mut job = Job::with_shared_data(true);
    job.write("p/same p/grown p/touched p/new p/.git/config p/.env.local p/.environment home/.ssh/key home/.netrc");
    fs::write(job.path("p/a b\nc"), "").unwrap();
    job.list_as_sent(&["p/same", "p/grown", "p/touched", "p/a b\nc"]);
    job.append("p/grown", "more");
    File::open(job.path("p/touched")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    fs::hard_link(job.path("p/same"), job.path("hard")).unwrap();
    for (name, target) in [("soft", "p/same"), ("key", "home/.ssh/key"), ("list", ".ciro-sent"), ("h", "home")] {
        symlink(target, job.path(name)).unwrap();
    }
    assert_eq!(job.saved_files(), ("hard p/.environment p/grown p/new p/touched soft".to_owned(), vec![]));
}

#[test]
fn a_run_omits_environments_and_bytecode_but_never_its_whole_project() {
    let mut job = Job::with_shared_data(true);
    job.write("project/.venv/pyvenv.cfg project/.venv/lib/torch.so home/envs/a/conda-meta/history home/envs/a/bin/R");
    job.write(
        "project/.pixi/envs/x project/net/__pycache__/a.pyc beside/pyvenv.cfg project/pyvenv.cfg project/env/log",
    );
    assert_eq!(job.saved_files(), ("project/env/log project/pyvenv.cfg".to_owned(), vec![]));
}

#[test]
fn a_run_that_asks_gets_a_list_of_its_removals_and_links_for_which_nothing_outside_is_looked_up() {
    let mut job = Job::with_shared_data(true);
    job.write("p/same p/gone\t p/tree/deep/a .ciro-changes");
    job.list_as_sent(&["p/same", "p/gone\t", "p/tree/deep/a"]);
    job.append(".ciro-sent", "0 0 ../missing\x000 0 /missing\x000 0 p/out/missing\0under p/out\0");
    fs::remove_file(job.path("p/gone\t")).unwrap();
    fs::remove_dir_all(job.path("p/tree")).unwrap();
    symlink("/dev", job.path("p/out")).unwrap();
    symlink("/work/data/a", job.path("p/data")).unwrap();
    let listed = |job: &mut Job| unpacked(&bytes(&job.pack(&[]).0)).unwrap()[Path::new(".ciro-changes")].clone();
    assert_eq!(listed(&mut job).unwrap().0, b"text", "the earlier list stays until all is in place");
    job.append(".ciro-sent", "list removals\0list links\0");
    let expected = "link\tp/data\t/work/data/a\nlink\tp/out\t/dev\nremoved\tp/gone\\t\nremoved\tp/tree\n";
    assert_eq!(listed(&mut job).unwrap().0, expected.as_bytes());
    assert_eq!(job.saved_files(), (".ciro-changes".to_owned(), vec![]));
}

#[test]
fn a_list_that_is_damaged_or_no_file_omits_nothing() {
    let mut job = Job::with_shared_data(true);
    job.write("a");
    job.list_as_sent(&["a"]);
    let (list, outside) = (fs::read(job.path(".ciro-sent")).unwrap(), job.worker.path().join("list"));
    fs::write(job.path(".ciro-sent"), [b"\0x y z\0-1 1\0", &list[..list.len() - 1]].concat()).unwrap();
    assert_eq!(job.saved_files(), ("a".to_owned(), vec![]));
    fs::write(&outside, list).unwrap();
    fs::remove_file(job.path(".ciro-sent")).unwrap();
    symlink(outside, job.path(".ciro-sent")).unwrap();
    assert_eq!(job.saved_files(), ("a".to_owned(), vec![]));
    fs::remove_file(job.path(".ciro-sent")).unwrap();
    nix::unistd::mkfifo(&job.path(".ciro-sent"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    assert_eq!(job.saved_files(), ("a".to_owned(), vec![]));
}

#[test]
#[ignore = "a measurement"]
fn measure_a_save_beside_many_links() {
    let mut job = Job::with_shared_data(true);
    job.write("data/z");
    let link = |job: &Job, n| symlink(format!("/work/data/{n}.png"), job.path(&format!("data/{n}.png"))).unwrap();
    (0..50_000).for_each(|n| link(&job, n));
    for shared in [vec![], job.omitted.shared.clone()] {
        job.omitted.shared = shared;
        let began = ciro_base::clock::instant();
        job.pack(&[]);
        println!("50 000 links, with the shared files {:?}: {:?}", job.omitted.shared, began.elapsed());
    }
    (50_000..=ENTRIES_MAX).for_each(|n| link(&job, n));
    assert_eq!(job.saved_files(), ("data/z".to_owned(), vec![]), "the links do not count as entries");
}
