//! The inputs of a submission: files, directories, standard input, or the command line itself.

use std::fs;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ciro_base::operator_files::{self, is_stdin};

use crate::connection::client::Client;
use crate::error::{Failure, Kind};
use crate::uploads::tree::{Purpose, Tree};
use crate::uploads::upload::{self, Content};

/// Maximum number of files in one submission.
const FILES_MAX: usize = 100_000;

/// Most bytes of a file that is read into memory.
const INPUT_MAX: u64 = 16 << 20;

/// Most bytes from a pipe, so that an endless one does not fill the disk.
const SPOOLED_MAX: u64 = 2 << 30;

/// One job's input and what to call it.
#[derive(Clone, Debug)]
pub enum Source {
    File(PathBuf),
    Given {
        name: String,
        bytes: Vec<u8>,
    },
    /// Input from a pipe that is too large for memory, in a temporary file.
    Spooled {
        name: String,
        file: Arc<fs::File>,
    },

    /// The output of another job, with that job's name.
    OutputOf {
        id: String,
        name: Option<String>,
    },
}

/// A file or a pipe, or a directory as an archive, for an upload.
pub async fn content_of(
    path: &Path,
    purpose: Purpose,
    excluded: &[String],
    client: &Client,
) -> Result<Content, Failure> {
    if path.is_dir() {
        return Content::of_tree(Tree::select(path, purpose, excluded)?, path, client).await;
    }
    Source::of(path)?.content(client).await
}

impl Source {
    /// A file, or a pipe, which is read now because that works only once. `-` is standard input.
    pub fn of(path: &Path) -> Result<Self, Failure> {
        let unreadable = |error| cannot_read(path, &error);
        let is_file = path != Path::new("-") && fs::metadata(path).map_err(unreadable)?.is_file();
        let mut pipe = operator_files::open(path).map_err(unreadable)?;
        if is_file {
            return Ok(Self::File(path.to_owned()));
        }
        let (name, mut bytes) = (path.display().to_string(), vec![]);
        pipe.by_ref().take(INPUT_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
        if bytes.len() as u64 <= INPUT_MAX {
            return Ok(Self::Given { name, bytes });
        }
        let mut file = upload::temporary()?;
        let size = std::io::copy(&mut bytes.as_slice().chain(pipe).take(SPOOLED_MAX + 1), &mut file);
        if size.map_err(upload::no_temporary)? > SPOOLED_MAX {
            return Err(Failure::usage(format!("read {name}: more than {SPOOLED_MAX} bytes")).hint("save it as a file"));
        }
        Ok(Self::Spooled { name, file: Arc::new(file) })
    }

    pub fn size(&self) -> Result<u64, Failure> {
        match self {
            Self::File(path) => fs::metadata(path).map(|about| about.len()).map_err(|error| cannot_read(path, &error)),
            Self::Given { bytes, .. } => Ok(bytes.len() as u64),
            Self::OutputOf { .. } => Ok(0),
            Self::Spooled { file, .. } => file.metadata().map(|about| about.len()).map_err(upload::no_temporary),
        }
    }

    /// The input for an upload.
    pub async fn content(&self, client: &Client) -> Result<Content, Failure> {
        upload::check_size(client, self.size()?).await?;
        match self {
            Self::File(path) => Content::of_file(path).await,
            Self::Given { .. } | Self::OutputOf { .. } => Content::of_bytes(&self.read()?).await,
            Self::Spooled { file, .. } => {
                Content::of(file.try_clone().map_err(upload::no_temporary)?).await.map_err(upload::no_temporary)
            }
        }
    }

    pub fn name(&self) -> String {
        match self {
            Self::File(path) => path.display().to_string(),
            Self::Given { name, .. } | Self::Spooled { name, .. } | Self::OutputOf { id: name, .. } => name.clone(),
        }
    }

    /// Reads the bytes. Called only when the job is submitted.
    pub fn read(&self) -> Result<Vec<u8>, Failure> {
        match self {
            Self::File(path) => {
                let file = fs::File::open(path).map_err(|error| cannot_read(path, &error))?;
                limited(file).map_err(|error| cannot_read(path, &error))
            }
            Self::Given { bytes, .. } => Ok(bytes.clone()),
            Self::OutputOf { .. } => Err(Failure::usage("--input-of cannot be combined with --wasm")),
            Self::Spooled { name, .. } => Err(Failure::usage(format!("read {name}: more than {INPUT_MAX} bytes"))),
        }
    }
}

/// Reads a whole file; `-` is standard input.
pub fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    operator_files::open(path).and_then(limited).map_err(|error| cannot_read(path, &error))
}

/// The inputs from the command line: `-` is standard input, and a directory stands for the files below it.
pub fn sources(named: &[PathBuf], payload: Option<&str>, excluded: &[String]) -> Result<Vec<Source>, Failure> {
    let mut sources = vec![];
    if let Some(text) = payload {
        sources.push(Source::Given { name: "payload".to_owned(), bytes: text.as_bytes().to_vec() });
    }
    let standard_input = Path::new("-");
    if named.iter().filter(|path| *path == standard_input).count() > 1 {
        return Err(Failure::usage("- is given twice, but standard input can be read only once"));
    }
    for path in named {
        sources.extend(sources_at(path, excluded)?);
    }
    match sources.len() {
        0 => Err(Failure::usage("nothing to submit")
            .hint("give files, directories, - for standard input, or --payload TEXT")),
        1..=FILES_MAX => Ok(sources),
        many => Err(too_many(many)),
    }
}

fn too_many(files: usize) -> Failure {
    Failure::usage(format!("there are {files} files, the limit is {FILES_MAX}"))
        .hint("submit the subdirectories one by one")
}

/// The file or the pipe, or the files of the directory in the order of their names.
fn sources_at(path: &Path, excluded: &[String]) -> Result<Vec<Source>, Failure> {
    if is_stdin(path) {
        return Ok(vec![Source::of(path)?]);
    }
    let kind = fs::metadata(path).map_err(|error| cannot_read(path, &error))?.file_type();
    if kind.is_dir() {
        Ok(Tree::select(path, Purpose::Inputs, excluded)?.files().map(|name| Source::File(path.join(name))).collect())
    } else if kind.is_file() {
        Ok(vec![Source::File(path.to_owned())])
    } else if kind.is_fifo() || kind.is_char_device() {
        // A pipe, such as the shell's <(…), can be read only once.
        Ok(vec![Source::of(path)?])
    } else {
        Err(Failure::usage(format!("{} is neither a file, a pipe nor a directory", path.display())))
    }
}

fn limited(from: impl Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = vec![];
    from.take(INPUT_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > INPUT_MAX {
        return Err(std::io::Error::new(ErrorKind::FileTooLarge, format!("more than {INPUT_MAX} bytes")));
    }
    Ok(bytes)
}

fn cannot_read(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Kind::Usage, format!("read {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources(named: &[PathBuf], payload: Option<&str>) -> Result<Vec<Source>, Failure> {
        super::sources(named, payload, &["*.tmp".to_owned()])
    }

    #[test]
    fn a_directory_stands_for_all_files_below_it_in_order() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("b/c")).unwrap();
        for (name, text) in [("z", "1"), ("b/x", "2"), ("b/c/y", "3"), ("a", "4")] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        std::os::unix::fs::symlink(dir.path(), dir.path().join("loop")).unwrap();
        let found = sources(&[dir.path().to_owned()], None).unwrap();
        let names: Vec<String> =
            found.iter().map(|s| s.name().replace(&format!("{}/", dir.path().display()), "")).collect();
        assert_eq!(names, ["a", "b/c/y", "b/x", "z"]);
        assert_eq!(found[1].read().unwrap(), b"3");
    }

    #[test]
    fn links_on_the_command_line_are_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::write(path("file"), "x").unwrap();
        for name in ["one", "two"] {
            std::os::unix::fs::symlink(path("file"), path(name)).unwrap();
        }
        std::os::unix::fs::symlink("/nowhere", path("dangling")).unwrap();
        assert_eq!(sources(&[path("one"), path("two")], Some("text")).unwrap().len(), 3);
        assert_eq!(sources(&[path("one"), path("dangling")], None).unwrap_err().code(), 2);
    }

    #[test]
    fn a_pipe_is_read_like_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pipe");
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let writer = path.clone();
        let writing = ciro_base::tasks::Tasks::thread("writer", move || fs::write(writer, "piped").unwrap());
        assert_eq!(sources(&[path], None).unwrap()[0].read().unwrap(), b"piped");
        drop(writing);
        assert!(sources(&["/dev/null".into()], None).unwrap()[0].read().unwrap().is_empty());
        assert!(sources(&["-".into(), "-".into()], None).unwrap_err().message.contains("only once"));
    }

    #[test]
    fn links_into_a_store_are_inputs_and_metadata_is_not() {
        let (dir, stored) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        fs::create_dir(dir.path().join(".git")).unwrap();
        for name in [".git/HEAD", ".DS_Store", "._link", "half.tmp", "README", ".ciroignore"] {
            fs::write(dir.path().join(name), "README").unwrap();
        }
        std::os::unix::fs::symlink(stored.path(), dir.path().join("link")).unwrap();
        let found = sources(&[dir.path().to_owned()], None).unwrap();
        assert_eq!(found.iter().map(Source::name).collect::<Vec<_>>(), [dir.path().join("link").to_str().unwrap()]);
    }

    #[test]
    fn an_inline_input_above_the_limit_is_not_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(INPUT_MAX + 1).unwrap();
        let refused = Source::File(file.path().to_owned()).read().unwrap_err();
        assert!(refused.message.ends_with("more than 16777216 bytes"), "{refused}");
    }

    #[test]
    fn the_number_of_files_has_a_limit_that_the_error_names() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let files = |count| sources(&vec![file.path().to_owned(); count], None);
        assert_eq!(files(10_001).unwrap().len(), 10_001);
        let refused = files(FILES_MAX + 1).unwrap_err();
        assert!(refused.message.contains("the limit is 100000"), "{refused}");
        assert!(refused.hint.unwrap().contains("subdirectories"));
    }

    #[test]
    fn missing_and_empty_inputs_are_usage_errors() {
        assert_eq!(sources(&[], None).unwrap_err().code(), 2);
        assert_eq!(sources(&["/nowhere/at/all".into()], None).unwrap_err().code(), 2);
        assert_eq!(sources(&[], Some("x")).unwrap()[0].read().unwrap(), b"x");
    }
}
