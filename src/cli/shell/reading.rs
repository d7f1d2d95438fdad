//! Reads what a line says about files and variables, command by command. Nothing is run.
//!
//! It follows `cd` and the values of variables as far as the text shows them. What it cannot know it leaves out, and
//! other rules catch it: a file that is [missing](super::missing), or one that is written [without a right](super::rights).

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use super::commands::{self, Access};
use super::expansion::{self, Values};
use super::scope::Scope;
use super::wildcards;
use super::words::{self, Part, Token, Word, is_keyword, is_name, is_unquoted, literal};

/// These run the command that follows them.
const WRAPPERS: [&str; 9] = ["command", "env", "exec", "find", "nice", "nohup", "time", "timeout", "xargs"];
const SHELLS: [&str; 6] = ["sh", "bash", "dash", "zsh", "eval", "trap"];

/// With these options of bash, wildcards match more files.
const WILDCARD_OPTIONS: [&str; 4] = ["dotglob", "extglob", "globstar", "nocaseglob"];

/// These cannot put the bytes of a file anywhere, so a line of them leaves no copy on the worker.
const WITHOUT_COPIES: [&str; 13] =
    ["rm", "rmdir", "unlink", "mkdir", "touch", "ls", "echo", "printf", "test", "[", "true", ":", "set"];

const INNER_DEPTH_MAX: usize = 4;

/// Where a text stands in its command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Program,
    Argument,
    /// After `>`.
    Overwritten,
    /// After `>>`.
    Appended,
    /// Anywhere else, such as after `<`, in an assignment or in a here-document.
    Other,
}

/// A text that may be a path.
#[derive(Debug)]
pub(super) struct Mention {
    pub text: PathBuf,
    pub role: Role,
    /// The directory of its command, from that of the line. `None` if it is unknown.
    pub directory: Option<PathBuf>,
    pub origin: Origin,
    pub verb: Verb,
    pub access: Access,
}

/// What the command is known to do with its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    /// `rm`
    Remove,
    /// `mkdir` without `-p`, which fails if the directory exists.
    MakeNew,
    /// `mkdir -p`
    MakeIfMissing,
    /// `mv`, for all but its last argument.
    Move,
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    SpelledOut,
    /// The text has an argument of the line in it, as `"$1.gz"` has.
    Argument,
    /// The text has a value that a variable may have.
    Variable,
}

#[derive(Debug, Default)]
pub(super) struct Reading {
    pub mentions: Vec<Mention>,
    /// The variables that the line may expand before it has assigned them.
    pub expanded: BTreeSet<String>,
    pub assigned: BTreeSet<String>,
    /// The variables that it sets for one command, as in `A=1 sh x`.
    pub given: BTreeSet<String>,
    /// The files that it may run, from the directory of the line.
    pub scripts: BTreeSet<PathBuf>,
    /// The directories that it lists without naming them.
    pub listed: BTreeSet<PathBuf>,
    /// The files after `2>`. An unknown name is the empty path.
    pub error_files: BTreeSet<PathBuf>,
    /// The files after `>` and `tee`, which get errors too if the line has `2>&1`.
    pub output_files: BTreeSet<PathBuf>,
    pub merges_errors: bool,
    pub runs_make: bool,
    pub leaves_process: bool,
    /// Whether the line can read a file, and so can keep its bytes where they do not come back.
    pub may_copy: bool,
    pub has_wildcard: bool,
    pub widens_wildcards: bool,
    /// `set -C`: `>` fails if its file exists.
    pub has_noclobber: bool,
}

impl Reading {
    /// Notes a word of `set`, of `shopt` or of the shell's command line.
    pub fn note_option(&mut self, word: &str) {
        self.widens_wildcards |= WILDCARD_OPTIONS.contains(&word);
        self.has_noclobber |= word == "noclobber" || (word.starts_with('-') && word.contains('C'));
    }
}

struct Reader<'a> {
    here: &'a Path,
    reading: Reading,
    scope: Scope,
    /// The number of shells around this line.
    depth: usize,
}

/// `values` has the variables that the line begins with, and `arguments` begins with `$0`.
pub(super) fn read(line: &str, arguments: &[String], values: Values, here: &Path) -> Reading {
    let mut reader = Reader { here, reading: Reading::default(), scope: Scope::new(values, arguments), depth: 0 };
    for argument in arguments {
        reader.add(argument.clone().into_bytes(), Role::Other, Origin::SpelledOut);
    }
    reader.read(&words::tokens(line.as_bytes()));
    reader.reading
}

/// The name and the value of `NAME=VALUE`.
fn assignment(word: &[Part]) -> Option<(String, &[Part])> {
    let at = word.iter().position(|part| is_unquoted(part, b'='))?;
    let name = literal(&word[..at]).filter(|name| is_name(name))?;
    Some((String::from_utf8(name).ok()?, &word[at + 1..]))
}

fn origin_of(word: &[Part]) -> Origin {
    let is_argument = |name: &str| name == "@" || name.parse::<u32>().is_ok();
    if literal(word).is_some() {
        Origin::SpelledOut
    } else if word.iter().any(|part| matches!(part, Part::Variable { name, .. } if !is_argument(name))) {
        Origin::Variable
    } else {
        Origin::Argument
    }
}

fn text_of(word: &[Part]) -> String {
    String::from_utf8_lossy(&literal(word).unwrap_or_default()).into_owned()
}

/// The letters of a word, without what is substituted in it.
fn letters_of(word: &[Part]) -> String {
    let letters = word.iter().map(|part| if let Part::Letter(letter) = part { letter.byte } else { b' ' });
    String::from_utf8_lossy(&Vec::from_iter(letters)).into_owned()
}

fn verb_of(program: &str, arguments: &[&Word]) -> Verb {
    let makes_parents = |word: &&Word| text_of(word).starts_with('-') && text_of(word).contains('p');
    match program.rsplit('/').next() {
        Some("rm" | "unlink") => Verb::Remove,
        Some("mkdir") if !arguments.iter().any(makes_parents) => Verb::MakeNew,
        Some("mkdir") => Verb::MakeIfMissing,
        Some("mv") if !arguments.iter().any(|word| text_of(word).starts_with("-t")) => Verb::Move,
        _ => Verb::Unknown,
    }
}

fn path_of(text: Vec<u8>) -> PathBuf {
    OsString::from_vec(text).into()
}

/// Whether the command is one of `programs`, or starts it.
fn runs(command: &[&Word], programs: &[&str]) -> bool {
    let is_one_of = |word: &Word, names: &[&str]| names.iter().any(|name| Path::new(&text_of(word)).ends_with(name));
    let is_wrapped = command.first().is_some_and(|first| is_one_of(first, &WRAPPERS));
    command.iter().take(if is_wrapped { usize::MAX } else { 1 }).any(|word| is_one_of(word, programs))
}

impl Reader<'_> {
    fn read(&mut self, tokens: &[Token]) {
        let mut command: Vec<&Word> = Vec::new();
        let mut rest = tokens.iter();
        while let Some(token) = rest.next() {
            // Between `[[` and `]]`, operators compare.
            let is_test = command.first().is_some_and(|first| is_keyword(first, "[["))
                && command.last().is_some_and(|last| !is_keyword(last, "]]"));
            match token {
                Token::Word(word) if self.scope.is_in_pattern() => self.pattern(word),
                Token::Word(word) if command.is_empty() && self.scope.passes_keyword(&text_of(word)) => {}
                Token::Word(word) if is_keyword(word, "in") && command.len() == 2 && is_keyword(command[0], "case") => {
                    self.mention(command[1], Role::Other);
                    self.scope.begin_case();
                    command.clear();
                }
                Token::Word(word)
                    if is_keyword(word, "{") && command.len() == 2 && is_keyword(command[0], "function") =>
                {
                    self.scope.passes_keyword("{");
                    command.clear();
                }
                Token::Word(word) => command.push(word),
                Token::Document { text, expanded } => self.document(text, expanded),
                _ if is_test => {}
                Token::Redirection { descriptor, operator } => {
                    if let Some(Token::Word(file)) = rest.next() {
                        self.redirection(*descriptor, operator, file);
                    }
                }
                Token::Operator(operator) => {
                    // Such a command runs in a shell of its own.
                    let outer = ["|", "|&", "&"].contains(operator).then(|| self.scope.clone());
                    self.command(&std::mem::take(&mut command));
                    if let Some(outer) = outer {
                        self.scope = outer;
                    }
                    self.scope.pass_operator(operator);
                    self.reading.merges_errors |= *operator == "|&";
                    self.reading.leaves_process |= *operator == "&";
                }
            }
        }
        self.command(&command);
    }

    /// A pattern of `case` matches no files.
    fn pattern(&mut self, word: &Word) {
        if is_keyword(word, "esac") {
            self.scope.passes_keyword("esac");
        }
        self.substitute(word);
    }

    fn document(&mut self, text: &[u8], expanded: &Word) {
        self.substitute(expanded);
        for word in text.split(|byte| *byte == b'\n').flat_map(words::plain) {
            self.add(word, Role::Other, Origin::SpelledOut);
        }
    }

    fn redirection(&mut self, descriptor: Option<u8>, operator: &str, file: &Word) {
        let text = text_of(file);
        let is_descriptor = operator.ends_with('&') && (text == "-" || text.parse::<u8>().is_ok());
        self.reading.merges_errors |= descriptor == Some(2) && (is_descriptor || text == "/dev/stdout");
        let role = match operator {
            _ if is_descriptor => return,
            "<<" | "<<-" => return,
            ">" | ">|" | "&>" | ">&" => Role::Overwritten,
            ">>" | "&>>" => Role::Appended,
            _ => Role::Other,
        };
        self.reading.may_copy |= role == Role::Other;
        let names = self.mention(file, role).unwrap_or_else(|| vec![vec![]]).into_iter().map(path_of);
        if descriptor == Some(2) || operator.contains('&') {
            self.reading.error_files.extend(names);
        } else if role != Role::Other {
            self.reading.output_files.extend(names);
        }
    }

    fn command(&mut self, words: &[&Word]) {
        let (assignments, command) = words.split_at(words.iter().take_while(|it| assignment(it).is_some()).count());
        let Some((program, arguments)) = command.split_first() else { return self.assign_all(assignments) };
        for (name, value) in assignments.iter().filter_map(|word| assignment(word)) {
            self.reading.given.insert(name);
            self.mention(value, Role::Other);
        }
        match text_of(program).as_str() {
            "for" | "select" => self.begin_loop(arguments),
            "export" | "local" | "readonly" | "declare" | "typeset" => self.assign_all(arguments),
            "read" | "unset" | "getopts" => arguments.iter().for_each(|name| self.assign(text_of(name), None)),
            "printenv" => arguments.iter().for_each(|name| self.expand(&text_of(name))),
            "cd" | "pushd" | "popd" => self.change_directory(arguments),
            "wait" | "kill" => self.reading.leaves_process = false,
            name => self.program(name, program, arguments),
        }
        self.reading.runs_make |= runs(command, &["make", "gmake"]);
        if runs(command, &SHELLS) {
            self.inner_lines(words);
        }
    }

    fn program(&mut self, name: &str, program: &Word, arguments: &[&Word]) {
        self.mention(program, Role::Program);
        let base = name.rsplit('/').next().unwrap_or(name);
        let literals = Vec::from_iter(arguments.iter().map(|word| text_of(word)));
        self.reading.may_copy |= !WITHOUT_COPIES.contains(&base);
        if let Some(directory) = self.scope.directory() {
            let script = commands::script(base, &literals).or_else(|| name.contains('/').then_some(name));
            self.reading.scripts.extend(script.map(|script| directory.join(script)));
            self.reading.listed.extend(commands::lists_directory(base, &literals).then(|| directory.to_owned()));
        }
        let verb = verb_of(name, arguments);
        for (number, argument) in (1..).zip(arguments) {
            let texts = self.mention(argument, Role::Argument).unwrap_or_default();
            let verb = if verb == Verb::Move && number == arguments.len() { Verb::Unknown } else { verb };
            for mention in self.reading.mentions.iter_mut().rev().take(texts.len()) {
                mention.verb = verb;
                mention.access = commands::access(base, &literals, number - 1);
            }
            self.reading.output_files.extend(texts.into_iter().filter(|_| name == "tee").map(path_of));
        }
        self.bare_variables(name, arguments);
        if name == "set" || name == "shopt" {
            arguments.iter().for_each(|word| self.reading.note_option(&text_of(word)));
        }
        if name == "shift" || (name == "set" && arguments.iter().any(|word| is_keyword(word, "--"))) {
            self.scope.forget_arguments();
        }
    }

    /// These commands take variables without `$`.
    fn bare_variables(&mut self, program: &str, arguments: &[&Word]) {
        let has = |operators: &[&str]| arguments.iter().any(|word| operators.contains(&text_of(word).as_str()));
        let compares_numbers = program == "[[" && has(&["-eq", "-ne", "-lt", "-le", "-gt", "-ge"]);
        if program == "let" || compares_numbers || (["test", "[", "[["].contains(&program) && has(&["-v"])) {
            arguments.iter().flat_map(|word| words::names_in(word)).for_each(|name| self.expand(&name));
        }
    }

    /// Quoted text stays one word. But an inner shell, as in `sh -c 'echo $A'`, needs its variables too.
    fn inner_lines(&mut self, words: &[&Word]) {
        if self.depth >= INNER_DEPTH_MAX {
            return;
        }
        let given = BTreeSet::from_iter(words.iter().filter_map(|word| assignment(word)).map(|(name, _)| name));
        for line in words.iter().map(|word| letters_of(word)).filter(|text| text.contains('$')) {
            let scope = Scope::new(Values::new(), &[]);
            let mut inner = Reader { here: self.here, reading: Reading::default(), scope, depth: self.depth + 1 };
            inner.read(&words::tokens(line.as_bytes()));
            inner.reading.expanded.difference(&given).for_each(|name| self.expand(name));
        }
    }

    fn begin_loop(&mut self, words: &[&Word]) {
        let all_arguments = vec![Part::Variable { name: "@".to_owned(), is_quoted: true }];
        let items = words.get(2..).map_or_else(|| vec![&all_arguments], <[_]>::to_vec);
        let values = Vec::from_iter(items.iter().map(|item| self.mention(item, Role::Other)));
        let values: Option<Vec<_>> = values.into_iter().collect();
        self.scope.passes_keyword("while");
        if let Some(name) = words.first() {
            self.substitute(name);
            self.assign(text_of(name), values.map(|values| values.concat()));
        }
    }

    fn assign_all(&mut self, words: &[&Word]) {
        for word in words {
            let Some((name, value)) = assignment(word) else {
                self.substitute(word);
                continue;
            };
            self.mention(value, Role::Other);
            let fields = expansion::fields(value, self.scope.values());
            self.assign(name, fields.map(|fields| fields.iter().map(|field| expansion::text(field)).collect()));
        }
    }

    fn assign(&mut self, name: String, values: Option<Vec<Vec<u8>>>) {
        self.reading.assigned.insert(name.clone());
        self.scope.assign(name, values);
    }

    fn expand(&mut self, name: &str) {
        if !self.scope.is_assigned(name) {
            self.reading.expanded.insert(name.to_owned());
        }
    }

    fn change_directory(&mut self, arguments: &[&Word]) {
        let is_option = |word: &Word| word.len() > 1 && is_unquoted(&word[0], b'-');
        let texts = arguments.iter().find(|word| !is_option(word)).and_then(|word| self.mention(word, Role::Other));
        let only = texts.filter(|texts| texts.len() == 1 && texts[0] != b"-").and_then(|mut texts| texts.pop());
        self.scope.change_directory(only.map(path_of));
    }

    /// Notes the texts that the word can become, and returns them. `None` if they are unknown.
    fn mention(&mut self, word: &[Part], role: Role) -> Option<Vec<Vec<u8>>> {
        self.substitute(word);
        let Some(fields) = expansion::fields(word, self.scope.values()) else {
            if role != Role::Program && expansion::begins_in_home(word, self.scope.values()) {
                let access = if role == Role::Other { Access::LeavesNothing } else { Access::Unknown };
                self.add("~/…".into(), Role::Argument, Origin::Variable).access = access;
            }
            return None;
        };
        self.reading.has_wildcard |= role != Role::Program && fields.iter().any(|field| wildcards::has_wildcard(field));
        let texts: Vec<Vec<u8>> = if matches!(role, Role::Overwritten | Role::Appended) {
            fields.iter().map(|field| expansion::text(field)).collect()
        } else {
            let directory = self.here.join(self.scope.directory().unwrap_or(Path::new("")));
            expansion::split(&fields).iter().flat_map(|field| wildcards::matches(field, &directory)).collect()
        };
        for text in &texts {
            self.add(text.clone(), role, origin_of(word));
        }
        Some(texts)
    }

    fn add(&mut self, text: Vec<u8>, role: Role, origin: Origin) -> &mut Mention {
        let directory = self.scope.directory().map(Path::to_owned);
        let text = path_of(text);
        let mention = Mention { text, role, directory, origin, verb: Verb::Unknown, access: Access::Unknown };
        self.reading.mentions.push_mut(mention)
    }

    /// Reads the variables and commands inside a word.
    fn substitute(&mut self, word: &[Part]) {
        for part in word {
            match part {
                Part::Letter(_) => {}
                Part::Variable { name, .. } => self.expand(name),
                Part::Command(tokens) => {
                    let outer = self.scope.clone();
                    self.read(tokens);
                    self.scope = outer;
                }
                Part::Formula { names, operand, is_default } => {
                    names.iter().for_each(|name| self.expand(name));
                    if *is_default {
                        self.mention(operand, Role::Other);
                    } else {
                        self.substitute(operand);
                    }
                }
            }
        }
    }
}
