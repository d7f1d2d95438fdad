//! Answers as CSV (RFC 4180), for spreadsheets. Clients and workers choose some of the texts, so none may be a formula.

use ciro_domain::money::currency::Currency;
use serde_json::json;
use utoipa::ToSchema;
use warp::http::{HeaderValue, header};
use warp::reply::Response;

use crate::request::Request;
use crate::request::params::{Kind, Param};
use crate::respond;
use crate::route::Route;

/// A cell that begins with one of these is a formula. Some spreadsheets also take the wide forms.
const FORMULA_SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

pub enum Cell<'a> {
    Text(&'a str),
    /// In the smallest unit.
    Amount(i128),
}

/// Amounts have the decimals of the currency, which the last column names.
pub struct Table<'a> {
    text: String,
    currency: Option<&'a Currency>,
}

/// Declares that the route answers with a `T`, or with CSV for `format=csv` and `format=spreadsheet`.
pub fn or_json<T: ToSchema>(route: Route, about: &'static str) -> Route {
    let about_format = "By default json. spreadsheet is csv with a byte-order mark, which Excel needs for accents.";
    let mut route = route.param(Param::new("format", Kind::Choice(vec!["json", "csv", "spreadsheet"]), about_format));
    let content = vec![("application/json", route.component::<T>()), ("text/csv", json!({"type": "string"}))];
    route.answers_raw(200, about, content)
}

pub fn is_wanted(request: &Request) -> bool {
    matches!(request.text("format"), Some("csv" | "spreadsheet"))
}

impl<'a> Table<'a> {
    pub fn new(headings: &str, currency: Option<&'a Currency>) -> Self {
        Self { text: format!("{headings},currency\r\n"), currency }
    }

    pub fn add(&mut self, cells: &[Cell<'_>]) {
        for cell in cells {
            self.text += &match *cell {
                Cell::Text(text) => quoted(text),
                Cell::Amount(amount) => self.currency.map_or_else(|| amount.to_string(), |it| it.exact(amount)),
            };
            self.text.push(',');
        }
        self.text += &quoted(self.currency.map_or("", Currency::symbol));
        self.text += "\r\n";
    }

    pub fn into_response(self, request: &Request) -> Response {
        let mark = if request.text("format") == Some("spreadsheet") { "\u{feff}" } else { "" };
        let mut response = respond::text("text/csv; charset=utf-8", format!("{mark}{}", self.text));
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }
}

/// In many countries a spreadsheet splits lines at semicolons, so a cell can also begin after one of those.
fn quoted(text: &str) -> String {
    let guarded = |part: &str| {
        let start = part.trim_start_matches(|letter: char| letter.is_whitespace() || letter == '"');
        format!("{}{part}", if start.starts_with(FORMULA_SIGNS) { "'" } else { "" })
    };
    let text: String = text.split_inclusive([';', '\t', '\r', '\n']).map(guarded).collect();
    format!("\"{}\"", text.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_is_a_formula_and_a_negative_amount_stays_a_number() {
        let euro = Currency::new("EUR", 2);
        let mut table = Table::new("a,b", euro.as_ref());
        for text in ["=1+1", " @x", "a;-2", "a;\"=2", "＋1", "a \"b\", c-d"] {
            table.add(&[Cell::Text(text), Cell::Amount(-250)]);
        }
        let cells = [r#""'=1+1""#, r#""' @x""#, r#""a;'-2""#, r#""a;'""=2""#, r#""'＋1""#, r#""a ""b"", c-d""#];
        let rows = cells.map(|cell| format!("{cell},-2.50,\"EUR\"\r\n")).concat();
        assert_eq!(table.text, format!("a,b,currency\r\n{rows}"));
    }
}
