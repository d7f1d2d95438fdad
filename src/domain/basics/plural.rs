//! Counts in messages: "1 file", but "2 files".

use std::fmt::Display;

/// The count with a noun whose plural ends in "s".
pub fn counted(count: impl Display, noun: &str) -> String {
    counted_as(count, noun, &format!("{noun}s"))
}

/// The count with the words that agree with it, such as "copy is" or "copies are".
pub fn counted_as(count: impl Display, one: &str, several: &str) -> String {
    let count = count.to_string();
    format!("{count} {}", if count == "1" { one } else { several })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        assert_eq!([0.0, 0.5, 1.0, 11.0].map(|cpus| counted(cpus, "CPU")), ["0 CPUs", "0.5 CPUs", "1 CPU", "11 CPUs"]);
        assert_eq!([1, 2].map(|count| counted_as(count, "copy is", "copies are")), ["1 copy is", "2 copies are"]);
    }
}
