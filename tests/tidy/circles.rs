//! Circles of imports between the files of one crate.
//!
//! A `use` counts, and so does a path in the code, such as `super::saved::warn`. Re-exports, tests, and imports from a
//! file's own parents do not.

use std::collections::{BTreeMap, BTreeSet};

use super::tokens::{Token, text, tokens};

pub type ModulePath = Vec<String>;

/// The files that import themselves through other files.
pub fn in_circles(sources: &BTreeMap<ModulePath, String>) -> Vec<String> {
    let imports_of = |file: &ModulePath| -> BTreeSet<&ModulePath> {
        let named = named_paths(&tokens(&sources[file])).into_iter().map(|path| absolute(file, &path));
        let files = named.filter_map(|path| sources.keys().filter(|known| path.starts_with(known)).max());
        files.filter(|other| !file.starts_with(other)).collect()
    };
    let imports: BTreeMap<_, _> = sources.keys().map(|file| (file, imports_of(file))).collect();
    let imports_itself = |file: &&ModulePath| {
        let (mut reached, mut open) = (BTreeSet::new(), vec![*file]);
        while let Some(next) = open.pop() {
            open.extend(imports[next].iter().copied().filter(|other| reached.insert(*other)));
        }
        reached.contains(file)
    };
    sources.keys().filter(imports_itself).map(|file| file.join("::")).collect()
}

/// Every path outside of the file's tests.
pub fn named_paths(tokens: &[Token]) -> Vec<ModulePath> {
    let is_test_module = |at: &usize| [0, 1, 2].map(|step| text(tokens, at + step)) == ["mod", "tests", "{"];
    let end = (0..tokens.len()).find(is_test_module).unwrap_or(tokens.len());
    let mut paths = Vec::new();
    let mut at = 0;
    while at < end {
        let rest = &tokens[at..end];
        // `use<…>` in a type is no import.
        if text(rest, 0) == "use" && text(rest, 1) != "<" {
            let length = rest.iter().take_while(|token| token.text != ";").count();
            let is_re_export = at > 0 && ["pub", ")"].contains(&text(tokens, at - 1));
            if !is_re_export {
                paths.extend(expanded(&rest[1..length]));
            }
            at += length;
        } else if rest[0].is_word() && text(rest, 1) == "::" {
            let segments = 1 + rest.chunks(2).take_while(|pair| text(pair, 1) == "::").count();
            let length = rest.len().min(2 * segments - 1);
            paths.extend(expanded(&rest[..length]));
            at += length;
        } else {
            at += 1;
        }
    }
    paths
}

/// The paths of `a::{b, c::d}`.
pub fn expanded(tree: &[Token]) -> Vec<ModulePath> {
    let mut paths = Vec::new();
    let (mut path, mut groups) = (ModulePath::new(), Vec::new());
    for token in tree {
        match token.text.as_str() {
            "{" => groups.push(path.len()),
            "}" => drop(groups.pop()),
            "," => {
                paths.push(path.clone());
                path.truncate(groups.last().copied().unwrap_or(0));
            }
            "::" | "self" => {}
            word => path.push(word.to_owned()),
        }
    }
    paths.push(path);
    paths
}

pub fn absolute(file: &[String], path: &[String]) -> ModulePath {
    if path.first().is_some_and(|first| first == "crate") {
        return path[1..].to_vec();
    }
    let ups = path.iter().take_while(|part| *part == "super").count();
    [&file[..file.len().saturating_sub(ups)], &path[ups..]].concat()
}

#[test]
fn a_circle_is_found_however_it_is_written() {
    let circles = |last: &str| {
        let files = [("m a", "use super::b::B;"), ("m b", "use crate::m::{c::{self, C}, Error};"), ("m c", last)];
        let files = files.map(|(path, source)| (path.split(' ').map(str::to_owned).collect(), source.to_owned()));
        in_circles(&files.into())
    };
    for closing in [
        "use super::a;",
        "use super::{Error, a::A};",
        "fn f() { use crate::m::a::A; }",
        "fn f() { super::a::warn(); }",
        "struct C(Vec<crate::m::a::A>);",
        "fn f() -> impl Sized + use<> { crate::m::a::parse::<u8>() }",
    ] {
        assert_eq!(circles(closing), ["m::a", "m::b", "m::c"], "{closing}");
    }
    for open in [
        "use super::Error;",
        "// use super::a;",
        "mod tests { use crate::m::a; }",
        "pub use super::a::A;",
        "fn f() { other::m::a::warn(); }",
    ] {
        assert_eq!(circles(open), [""; 0], "{open}");
    }
}
