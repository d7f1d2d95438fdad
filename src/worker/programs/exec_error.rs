//! Explains why the system does not run a program. Its own message ("No such file or directory") may be about the
//! script's interpreter.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use nix::errno::Errno;

/// How many bytes of a script's first line the kernel reads.
const FIRST_LINE: u64 = 256;

/// The reason why running `program` failed with `error`.
pub(crate) fn describe(program: &Path, error: &io::Error) -> String {
    let shown = program.display();
    broken_script(program).unwrap_or_else(|| match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::ENOEXEC) => {
            format!("{shown} is neither a program for this machine nor a script that begins with #!, such as #!/bin/sh")
        }
        _ => format!("{shown}: {error}"),
    })
}

/// What is wrong with the first line of a script. `None` if it is valid, or the file is no script.
pub(crate) fn broken_script(program: &Path) -> Option<String> {
    let mut start = vec![];
    File::open(program).ok()?.take(FIRST_LINE).read_to_end(&mut start).ok()?;
    let line = start.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    let line = String::from_utf8_lossy(line);
    let shown = program.display();
    if line.ends_with('\r') {
        let convert = format!("sed -i 's/\\r$//' {shown}");
        return Some(format!("{shown} has Windows line endings, so its interpreter is not found: run `{convert}`"));
    }
    let interpreter = line.split_whitespace().next()?;
    (!Path::new(interpreter).exists()).then(|| format!("the interpreter of {shown}, {interpreter}, does not exist"))
}

/// Whether the program is the cause. If the system lacks processes, memory or files, other commands fail too.
pub(crate) fn is_of_the_program(error: &io::Error) -> bool {
    let scarce = [Errno::EAGAIN, Errno::ENOMEM, Errno::EMFILE, Errno::ENFILE, Errno::EIO];
    error.raw_os_error().is_some_and(|code| !scarce.contains(&Errno::from_raw(code)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_missing_interpreter_of_a_script() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("job");
        let said = |text: &str, error: Errno| {
            std::fs::write(&path, text).unwrap();
            describe(&path, &error.into())
        };
        assert!(said("#!/bin/sh\r\necho hi\r\n", Errno::ENOENT).contains("Windows line endings"));
        assert!(said("#!/no/such/python3 -u\n", Errno::ENOENT).ends_with(", /no/such/python3, does not exist"));
        assert!(said("echo hi\n", Errno::ENOEXEC).contains("#!/bin/sh"));
        assert!(said("#!/bin/sh\n", Errno::EACCES).contains("Permission denied"));
    }

    #[test]
    fn a_lack_of_system_resources_is_not_blamed_on_the_program() {
        assert!(is_of_the_program(&Errno::ENOENT.into()) && is_of_the_program(&Errno::ENOEXEC.into()));
        assert!(!is_of_the_program(&Errno::EAGAIN.into()) && !is_of_the_program(&io::Error::other("x")));
    }
}
