//! Files that an operator names: paths as they were typed, texts as they were saved, and who may read a secret.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::statvfs::{FsFlags, fstatvfs};

use crate::text_input::decode;

/// Refuses paths that were probably typed wrongly: with `~`, `$` or quotes, which only a shell replaces, with control
/// characters, or with spaces at the ends. A path that exists is always accepted.
///
/// # Errors
///
/// What is wrong with the path, and what would be right.
pub fn check_path(path: &str) -> Result<(), &'static str> {
    let quoted = |mark: char| path.starts_with(mark) && path.ends_with(mark) && path.len() > 1;
    let problem = if path.chars().any(char::is_control) {
        "has a control character, such as the carriage return of a file from Windows: remove it"
    } else if path.contains(char::REPLACEMENT_CHARACTER) {
        "has bytes that are not UTF-8: rename it"
    } else if quoted('"') || quoted('\'') {
        "has quotes around it: remove them"
    } else if path.trim() != path {
        "begins or ends with a space: remove it"
    } else if path.starts_with('~') {
        "begins with ~, which only a shell replaces: write the full path, or ./~ for a file of that name"
    } else if path.starts_with('$') {
        "begins with $, which only a shell replaces: write the full path, or ./$ for a file of that name"
    } else {
        return Ok(());
    };
    if Path::new(path).exists() { Ok(()) } else { Err(problem) }
}

/// All environment variables. Bytes that are not UTF-8 become U+FFFD, which [`check_path`] refuses. A variable that was
/// left out would be as if the operator had not set it.
pub fn variables() -> impl Iterator<Item = (String, String)> {
    let text = |bytes: std::ffi::OsString| bytes.to_string_lossy().into_owned();
    std::env::vars_os().map(move |(name, value)| (text(name), text(value)))
}

/// Reads a whole file; `-` is standard input.
///
/// # Errors
///
/// The file can not be read.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = vec![];
    open(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Opens a file; `-` is standard input.
///
/// # Errors
///
/// The file cannot be opened, or it is standard input and that was named before.
pub fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    Ok(if is_stdin(path) { Box::new(stdin()?) } else { Box::new(File::open(path)?) })
}

/// Whether the path is a name of standard input.
pub fn is_stdin(path: &Path) -> bool {
    ["-", "/dev/stdin", "/dev/fd/0", "/proc/self/fd/0"].iter().any(|name| path == Path::new(name))
}

/// The path of a file with a secret, for a message. People give the secret itself by mistake.
pub fn shown_path(path: &Path) -> &Path {
    let text = path.to_string_lossy();
    let is_secret =
        ["ciro_t_", "ciro_w_", "ciro1"].iter().any(|start| text.contains(start)) && !text.contains(['/', '.']);
    let is_secret = is_secret || ciro_domain::access::Invitation::is_in(&text);
    if is_secret && !path.exists() { Path::new("(a secret in place of a file's name)") } else { path }
}

/// Standard input, for a file that is named `-`.
///
/// # Errors
///
/// Another file has that name too, and would have left nothing for this one.
pub fn stdin() -> io::Result<io::StdinLock<'static>> {
    static IS_TAKEN: AtomicBool = AtomicBool::new(false);
    if IS_TAKEN.swap(true, Ordering::Relaxed) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "standard input is named twice"));
    }
    Ok(io::stdin().lock())
}

/// Reads and [decodes](decode) a short text, of at most `most` bytes.
///
/// # Errors
///
/// The text can not be read, or has another encoding.
pub fn read_text(from: impl Read, most: u64) -> io::Result<String> {
    let mut bytes = vec![];
    from.take(most).read_to_end(&mut bytes)?;
    let text = decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(text.into_owned())
}

/// The mode of a file that everybody may read or write, if that can be changed: on a read-only mount, as containers
/// have for secrets, it can not. Rights of the file's group are the operator's decision.
///
/// # Errors
///
/// The file's metadata can not be read.
pub fn mode_open_to_all(file: &File) -> io::Result<Option<u32>> {
    let mode = file.metadata()?.permissions().mode() & 0o777;
    if mode & 0o007 == 0 {
        return Ok(None);
    }
    let read_only = fstatvfs(file).is_ok_and(|system| system.flags().contains(FsFlags::ST_RDONLY));
    Ok((!read_only).then_some(mode))
}

/// Warns if everybody may read the secret in `file`, called `what` and found at `path`.
///
/// # Errors
///
/// The file's metadata can not be read.
pub fn warn_if_open_to_all(file: &File, what: &str, path: &Path) -> io::Result<()> {
    if let Some(mode) = mode_open_to_all(file)? {
        let shown = path.display();
        tracing::warn!(file = %shown, mode = format!("{mode:03o}"), "every user of this machine can read the {what}: run `chmod o= {shown}`");
    }
    Ok(())
}

/// The first line of a file with the secret called `what`.
///
/// # Errors
///
/// The file can not be read.
pub fn read_secret(path: &Path, what: &str) -> io::Result<String> {
    let file = File::open(path)?;
    warn_if_open_to_all(&file, what, path)?;
    Ok(read_text(file, 4 << 10)?.lines().next().unwrap_or_default().to_owned())
}

/// The invitation from a file with the workers' secret. `None` if the path is empty, or there is no such file.
///
/// # Errors
///
/// The file cannot be read, or its secret is so short that it could be guessed.
pub fn read_worker_secret(path: &Path) -> io::Result<Option<ciro_domain::access::WorkerInvitation>> {
    const SECRET_MIN: usize = 16;
    let secret = match read_secret(path, "secret of the workers") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        secret => secret?,
    };
    if secret.trim().len() < SECRET_MIN {
        return Err(io::Error::other(format!("its first line needs at least {SECRET_MIN} characters")));
    }
    Ok(Some(ciro_domain::access::WorkerInvitation::of_shared_secret(secret.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_in_place_of_a_path_is_not_shown() {
        for secret in ["ciro_w_5Hd", " ciro1Abc\n", "\"ciro_t_1_2\""] {
            assert!(!shown_path(Path::new(secret)).to_string_lossy().contains("ciro"));
        }
        assert_eq!(shown_path(Path::new("/etc/ciro1/token")), Path::new("/etc/ciro1/token"));
    }

    #[test]
    fn a_path_that_only_a_shell_understands_is_refused_unless_it_exists() {
        for (path, expected) in [
            ("\"/var/lib/ciro\"", "quotes"),
            ("'/var/lib/ciro'", "quotes"),
            ("/var/lib/ciro\r", "Windows"),
            ("/var/lib/ciro ", "space"),
            ("~/ciro", "./~"),
            ("~", "./~"),
            ("$HOME/ciro", "./$"),
            ("/srv/K\u{fffd}ln", "UTF-8"),
        ] {
            assert!(check_path(path).unwrap_err().contains(expected), "{path:?}");
        }
        for path in ["", "/var/lib/ciro", "data dir/it's", "./~/ciro", "a~b", "\""] {
            assert_eq!(check_path(path), Ok(()), "{path:?}");
        }
        let directory = tempfile::tempdir().unwrap();
        let odd = directory.path().join("data\r");
        std::fs::write(&odd, "").unwrap();
        assert_eq!(check_path(odd.to_str().unwrap()), Ok(()), "who has such a directory keeps it");
    }

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let utf16: Vec<u8> = "\u{feff}secret\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [b"secret\r\n".as_slice(), b"\xef\xbb\xbfsecret\r\n", &utf16] {
            assert_eq!(read_text(bytes, 99).unwrap(), "secret\r\n", "{bytes:?}");
        }
        assert_eq!(read_text(b"secret".as_slice(), 3).unwrap(), "sec");
        assert!(read_text(b"K\xf6ln".as_slice(), 99).unwrap_err().to_string().contains("not UTF-8"));
    }

    #[test]
    fn rights_of_the_group_are_fine_and_those_of_everybody_are_told() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mode = |mode| {
            std::fs::set_permissions(file.path(), std::fs::Permissions::from_mode(mode)).unwrap();
            mode_open_to_all(file.as_file()).unwrap()
        };
        assert_eq!([0o600, 0o400, 0o440, 0o640, 0o660].map(mode), [None; 5]);
        assert_eq!([0o444, 0o644, 0o602].map(mode), [Some(0o444), Some(0o644), Some(0o602)]);
    }

    #[test]
    fn on_a_read_only_mount_nobody_can_change_the_mode() {
        // The kernel's own tree is such a mount on most machines, and has files that everybody reads.
        let Ok(file) = File::open("/sys/kernel/notes") else { return };
        let read_only = fstatvfs(&file).unwrap().flags().contains(FsFlags::ST_RDONLY);
        assert_eq!(mode_open_to_all(&file).unwrap().is_none(), read_only);
    }
}
