//! What is known at one point of a line: its directory, and its variables.
//!
//! A variable counts as assigned only if every way to this point assigns it. After `test -e a && X=1;` it does not.

use std::path::{Path, PathBuf};

use super::expansion::Values;

#[derive(Clone)]
pub(super) struct Scope {
    /// From the directory of the line. `None` if it is unknown.
    directory: Option<PathBuf>,
    values: Values,
    /// In the order of the line.
    assigned: Vec<String>,
    /// The length of `assigned` at the first `&&`, `||` or `|` since the last `;`, and the last such operator.
    before_condition: Option<(usize, &'static str)>,
    blocks: Vec<Block>,
    is_in_pattern: bool,
}

/// The scope at the start of a loop, a condition, a group or a subshell.
#[derive(Clone)]
struct Block {
    directory: Option<PathBuf>,
    assigned: usize,
    before_condition: Option<(usize, &'static str)>,
}

impl Scope {
    pub fn new(mut values: Values, arguments: &[String]) -> Self {
        let arguments = Vec::from_iter(arguments.iter().map(|argument| argument.clone().into_bytes()));
        values.extend(arguments.iter().enumerate().map(|(number, it)| (number.to_string(), vec![it.clone()])));
        values.insert("@".to_owned(), arguments.get(1..).unwrap_or_default().to_vec());
        for (name, value) in [("PWD", "."), ("HOME", "~"), ("TMPDIR", "/tmp")] {
            values.entry(name.to_owned()).or_insert_with(|| vec![value.into()]);
        }
        let directory = Some(PathBuf::new());
        Self { directory, values, assigned: vec![], before_condition: None, blocks: vec![], is_in_pattern: false }
    }

    pub fn directory(&self) -> Option<&Path> {
        self.directory.as_deref()
    }

    pub fn values(&self) -> &Values {
        &self.values
    }

    pub fn is_assigned(&self, name: &str) -> bool {
        self.assigned.iter().any(|assigned| assigned == name)
    }

    /// Whether the next words are the patterns of a `case`.
    pub fn is_in_pattern(&self) -> bool {
        self.is_in_pattern
    }

    pub fn change_directory(&mut self, to: Option<PathBuf>) {
        self.directory = self.directory.take().zip(to).map(|(from, to)| from.join(to));
    }

    pub fn assign(&mut self, name: String, values: Option<Vec<Vec<u8>>>) {
        self.values.remove(&name);
        self.values.extend(values.map(|values| (name.clone(), values)));
        self.assigned.push(name);
    }

    pub fn forget_arguments(&mut self) {
        self.values.retain(|name, _| name != "@" && name.parse::<u32>().is_err());
    }

    pub fn begin_case(&mut self) {
        self.begin_block();
        self.is_in_pattern = true;
    }

    /// Follows the first word of a command, if that is a keyword.
    pub fn passes_keyword(&mut self, word: &str) -> bool {
        match word {
            "if" | "while" | "until" | "{" => self.begin_block(),
            "else" | "elif" => self.begin_branch(),
            "fi" | "done" | "esac" | "}" => drop(self.end_block()),
            "then" | "do" | "!" => {}
            _ => return false,
        }
        true
    }

    pub fn pass_operator(&mut self, operator: &'static str) {
        match operator {
            _ if self.is_in_pattern => self.is_in_pattern = operator != ")",
            "(" => self.begin_block(),
            ")" => self.directory = self.end_block().and_then(|block| block.directory),
            "&&" | "||" | "|" | "|&" => self.pass_condition(operator),
            ";;" | ";&" | ";;&" => {
                self.begin_branch();
                self.is_in_pattern = true;
            }
            _ => self.assigned.truncate(self.before_condition.take().map_or(usize::MAX, |(length, _)| length)),
        }
    }

    /// In `a && X=1 || b`, the last command also runs without the assignment.
    fn pass_condition(&mut self, operator: &'static str) {
        let (length, last) = self.before_condition.unwrap_or((self.assigned.len(), operator));
        if last != operator {
            self.assigned.truncate(length);
        }
        self.before_condition = Some((length, operator));
    }

    fn begin_block(&mut self) {
        let before_condition = self.before_condition.take();
        self.blocks.push(Block { directory: self.directory.clone(), assigned: self.assigned.len(), before_condition });
    }

    fn begin_branch(&mut self) {
        if let Some(block) = self.blocks.last() {
            self.assigned.truncate(block.assigned);
            self.directory.clone_from(&block.directory);
        }
    }

    fn end_block(&mut self) -> Option<Block> {
        self.is_in_pattern = false;
        let block = self.blocks.pop()?;
        self.assigned.truncate(block.assigned);
        self.before_condition = block.before_condition;
        Some(block)
    }
}
