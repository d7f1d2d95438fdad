//! The file from which an invited person installs the Python package. It is on no index, so no message names it as a
//! package that pip could look up.

use std::path::{Path, PathBuf};

const WHEEL: &str = concat!("ciro_client-", env!("CARGO_PKG_VERSION"), "-py3-none-any.whl");

/// What to send with an invitation, and what the person does with it.
pub(super) fn instructions() -> String {
    let program = std::env::current_exe().unwrap_or_default();
    let file = match installed_beside(&program) {
        Some(path) => path.display().to_string(),
        None => format!("{WHEEL}, which `pip wheel --no-deps ./sdk/python` makes in the source"),
    };
    format!(
        "For `ciro run` and Python, also on a Mac or on Windows, send this file along: {file}\n  \
         pip install ./{WHEEL}\n  ciro login LINE"
    )
}

/// The package and the archive have it in `share`, beside `bin`.
fn installed_beside(program: &Path) -> Option<PathBuf> {
    let path = program.parent()?.parent()?.join("share/ciro-coordinator").join(WHEEL);
    path.is_file().then_some(path)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_python_package_has_the_version_in_the_name_that_invitations_give() {
        let project: toml::Table = include_str!("../../../sdk/python/pyproject.toml").parse().unwrap();
        assert_eq!(project["project"]["version"].as_str(), Some(env!("CARGO_PKG_VERSION")));
    }
}
