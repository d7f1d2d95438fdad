//! Tables for a terminal: they fit its width, and states have colours. Pipes never get this form.
//!
//! A table that is too wide first gets short ids, then cut texts, and then loses its last columns.

use std::io::IsTerminal;

use console::{measure_text_width, truncate_str};

const GAP: usize = 2;

/// A text is cut to this width at most, before columns are dropped.
const CUT_MIN: usize = 22;

const SHORT_ID: usize = 8;

/// The states of each colour, by its ANSI code.
const COLOURS: [(u8, &str); 5] = [
    (31, "failed unhealthy dead banned blocked"),
    (32, "completed healthy online valid alive"),
    (33, "pending degraded draining"),
    (34, "running assigned busy leader"),
    (2, "cancelled offline disabled expired revoked"),
];

/// The width of standard output, if it is a terminal.
pub fn width() -> Option<usize> {
    let out = std::io::stdout();
    let columns = rustix::termios::tcgetwinsize(&out).ok().map(|size| size.ws_col).filter(|columns| *columns > 0);
    out.is_terminal().then_some(columns.unwrap_or(80).into())
}

pub fn is_terminal() -> bool {
    width().is_some()
}

fn paint(code: u8, text: &str) -> String {
    let is_off = std::env::var_os("NO_COLOR").is_some_and(|it| !it.is_empty())
        || std::env::var_os("TERM").is_some_and(|it| it == "dumb");
    if is_off || !is_terminal() { text.to_owned() } else { format!("\x1b[{code}m{text}\x1b[0m") }
}

pub fn bold(text: &str) -> String {
    paint(1, text)
}

/// The name of a state in its colour. Any other text stays as it is.
pub fn state(text: &str) -> String {
    let colour = COLOURS.iter().find(|(_, names)| names.split(' ').any(|name| name == text));
    colour.map_or_else(|| text.to_owned(), |(code, _)| paint(*code, text))
}

/// Shortens the ids of jobs and peers in a text to their ends, which commands accept.
pub fn short_ids(text: &str) -> String {
    let is_gap = |letter: char| !letter.is_ascii_alphanumeric() && letter != '-';
    let words = text.split_inclusive(is_gap).map(|piece| {
        let word = piece.trim_end_matches(is_gap);
        let is_id = (word.len() == 52 && word.starts_with("12D3KooW"))
            || (word.len() == 36 && word.parse::<ciro_domain::JobId>().is_ok());
        if is_id { &piece[word.len() - SHORT_ID..] } else { piece }
    });
    words.collect()
}

/// `2030-01-31T12:00:00.000Z` without its year and fraction of a second.
fn short_time(cell: &str) -> Option<String> {
    let time = Some(cell).filter(|cell| cell.len() == 24 && cell.ends_with('Z'))?;
    Some(format!("{} {}", time.get(5..10)?, time.get(11..19)?))
}

fn widths(rows: &[Vec<String>]) -> Vec<usize> {
    let longest =
        |column| rows.iter().filter_map(|row| row.get(column)).map(|cell: &String| measure_text_width(cell)).max();
    (0..rows.first().map_or(0, Vec::len)).filter_map(longest).collect()
}

fn total(widths: &[usize]) -> usize {
    widths.iter().map(|width| width + GAP).sum::<usize>().saturating_sub(GAP)
}

/// The widths of the columns that fit. The first is cut last, because users copy its ids.
fn fitted(mut widths: Vec<usize>, room: usize) -> Vec<usize> {
    let capped = |widths: &[usize], cap: usize| -> Vec<usize> {
        widths.iter().enumerate().map(|(column, width)| *width.min(if column == 0 { &room } else { &cap })).collect()
    };
    while widths.len() > 1 && total(&capped(&widths, CUT_MIN)) > room {
        widths.pop();
    }
    capped(&widths, (CUT_MIN..room).rfind(|cap| total(&capped(&widths, *cap)) <= room).unwrap_or(CUT_MIN))
}

pub fn table(headings: &[&str], mut rows: Vec<Vec<String>>, room: usize) -> String {
    rows.insert(0, headings.iter().map(|heading| heading.to_uppercase()).collect());
    if total(&widths(&rows)) > room {
        rows.iter_mut().flatten().for_each(|cell| *cell = short_time(cell).unwrap_or_else(|| short_ids(cell)));
    }
    let widths = fitted(widths(&rows), room);
    let line = |(number, row): (usize, &Vec<String>)| {
        let cells = row.iter().zip(&widths).zip(headings).map(|((cell, width), heading)| {
            let text = if measure_text_width(cell) > *width { truncate_str(cell, *width, "…") } else { cell.into() };
            let gap = " ".repeat((width + GAP).saturating_sub(measure_text_width(&text)));
            match *heading {
                _ if number == 0 => bold(&text) + &gap,
                "state" | "status" | "role" | "outcome" => state(&text) + &gap,
                _ => text.into_owned() + &gap,
            }
        });
        cells.collect::<String>().trim_end().to_owned()
    };
    rows.iter().enumerate().map(line).collect::<Vec<_>>().join("\n")
}

/// Rows of a label and its values. Nothing is cut: a long value continues below itself.
pub fn fields(rows: &[Vec<String>], room: usize) -> String {
    let indent = widths(rows).first().map_or(0, |width| width + GAP);
    let lines = rows.iter().filter_map(|row| row.split_first()).map(|(label, values)| {
        let value = wrap(&values.join("  "), room.saturating_sub(indent));
        format!("{label:indent$}{}", value.replace('\n', &format!("\n{:indent$}", "")))
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Breaks lines between words. A longer word, such as a digest, stays whole so that it can be copied.
pub fn wrap(text: &str, room: usize) -> String {
    let (mut wrapped, mut used) = (String::new(), 0);
    for word in text.split_inclusive([' ', '\n']) {
        if used > 0 && used + measure_text_width(word.trim_end()) > room {
            wrapped.truncate(wrapped.trim_end_matches(' ').len());
            wrapped.push('\n');
            used = 0;
        }
        wrapped.push_str(word);
        used = if word.ends_with('\n') { 0 } else { used + measure_text_width(word) };
    }
    wrapped
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: &str = "0198a7c4-5b1e-7c3a-9f00-3d2141a0f88c";

    #[test]
    fn a_table_fits_any_width_and_keeps_whole_ids_if_it_can() {
        let row = [JOB, "動画".repeat(20).as_str(), "failed", "2030-01-31T12:00:00.000Z"].map(str::to_owned).to_vec();
        let table = |room| table(&["id", "name", "state", "at"], vec![row.clone()], room);
        for room in 1..200 {
            assert!(table(room).lines().all(|line| measure_text_width(line) <= room), "{}", table(room));
        }
        assert!(table(200).contains(JOB));
        assert!(table(80).contains("\n41a0f88c  動画") && table(80).ends_with("01-31 12:00:00"), "{}", table(80));
    }

    #[test]
    fn a_long_value_continues_below_itself() {
        let row = vec!["Why".to_owned(), short_ids(&format!("job {JOB}, its parent, has failed"))];
        assert_eq!(fields(&[row], 24), "Why  job 41a0f88c, its\n     parent, has failed");
    }
}
