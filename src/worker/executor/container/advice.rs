//! Recognizes failures that the confinement has caused, by the last words of the program, and says what to change.

const NO_PROCESS: &[&str] = &["can't fork", "cannot fork", "fork: "];
const TOO_LARGE: &[&str] = &["file too large", "file size limit"];
const NO_NETWORK: &[&str] = &["unreachable", "bad address", "name resolution", "resolve", "service not known"];

/// A model, a package, a script or the user is not where the image has it.
const NOT_FOUND: &[&str] = &[
    "entrynotfound",
    "cached files",
    "no module named",
    "no such file",
    "can't open",
    "cannot open",
    "not found",
    "/root/",
];

fn has(words: &str, texts: &[&str]) -> bool {
    let words = words.to_lowercase();
    texts.iter().any(|text| words.contains(text))
}

pub(super) fn lacks_processes(words: &str) -> bool {
    has(words, NO_PROCESS)
}

pub(super) fn lacks_disk(words: &str) -> bool {
    has(words, TOO_LARGE)
}

/// One line for each probable cause.
pub(super) fn of(words: &str, has_network: bool, has_image_defaults: bool) -> String {
    let causes = [
        (
            !has_image_defaults && has(words, NOT_FOUND),
            "if the image works under `docker run`, add --image-defaults: it keeps its HOME and working directory",
        ),
        (!has_network && has(words, NO_NETWORK), "this job type gives containers no network"),
        (
            has(words, &["read-only file system"]),
            "the image is read-only: write to /work, or add `VOLUME DIRECTORY` to the end of its Containerfile",
        ),
        (
            has(words, &["permission denied"]),
            "the program does not run as root: add `RUN chmod -R a+rX DIRECTORY` to the image's Containerfile",
        ),
    ];
    causes.iter().filter(|(applies, _)| *applies).map(|(_, advice)| *advice).collect::<Vec<_>>().join("\n")
}
