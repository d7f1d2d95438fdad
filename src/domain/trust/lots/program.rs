//! Guesses the program of a container from its command, whose other words may differ for each job of a batch.

use crate::JobSpec;

const SCRIPTS: [&str; 11] = [".py", ".sh", ".js", ".mjs", ".ts", ".R", ".r", ".jl", ".rb", ".pl", ".jar"];

/// The command's first word, and the first script or Python module that it names.
pub(super) fn of(spec: &JobSpec) -> [Option<&str>; 2] {
    let Some(container) = spec.container() else { return [None; 2] };
    let entrypoint = spec.image_options().and_then(|options| options.entrypoint.as_deref());
    let words: Vec<&str> =
        entrypoint.into_iter().chain(container.args.iter().flat_map(|arg| arg.split_whitespace())).collect();
    // The image's own entrypoint may take a job's data as its first argument.
    let is_in_image = entrypoint.is_none() && spec.image_options().is_some_and(|options| options.image_defaults);
    [words.first().copied().filter(|_| !is_in_image), script(&words)]
}

fn script<'a>(words: &[&'a str]) -> Option<&'a str> {
    let is_module = |at: usize| at == 2 && words[1] == "-m" && words[0].contains("python");
    let is_script = |(at, word): &(usize, &&str)| is_module(*at) || SCRIPTS.iter().any(|end| word.ends_with(end));
    words.iter().enumerate().find(is_script).map(|(_, word)| *word)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::container::Container;
    use crate::jobs::extension::JobExtension;

    fn are_one_program(first: &str, second: &str) -> bool {
        let [first, second] = [first, second].map(|command| {
            let container = Container { args: command.split('|').map(str::to_owned).collect(), ..Container::default() };
            JobSpec {
                extensions: [JobExtension::Container(container.into())].into(),
                ..crate::testing::fixtures::spec()
            }
        });
        of(&first) == of(&second)
    }

    #[test]
    fn scripts_and_modules_tell_programs_apart_and_their_arguments_do_not() {
        assert!(are_one_program("python|-u|a.py|--seed|1", "python|-u|a.py|--seed|2"));
        assert!(are_one_program("convert|1.png", "convert|2.png") && are_one_program("fit|-m|1", "fit|-m|2"));
        assert!(!are_one_program("python|a.py", "python|b.py") && !are_one_program("python3|-m|a", "python3|-m|b"));
        assert!(!are_one_program("sh|-c|python a.py 1", "sh|-c|python b.py 1") && !are_one_program("gzip", "xz"));
    }
}
