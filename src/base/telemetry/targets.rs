//! Log targets as operators know them: `ciro::mesh::gossip`, whichever crate has the module.
//!
//! `tracing` names an event after its Rust module, such as `ciro_mesh::gossip` or `ciro_base::egress`. Filters are
//! translated to these names, and log lines back, so a line's target is always a filter for it.

use std::fmt;

use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

const PUBLIC: &str = "ciro::";

/// The prefixes that stand for [`PUBLIC`] in the paths of modules, the longest first.
const CRATES: [&str; 2] = ["ciro_base::", "ciro_"];

/// The module of the coordinator in the CIRO Network's own program. It stands for all of this project.
const FORMER: &str = "ciro_worker::coordinator";

/// Adds a directive for the Rust modules to each one that names a public target.
pub(super) fn with_module_paths(filter: &str) -> String {
    let mut directives = vec![filter.to_owned()];
    for rest in filter.split(',').filter_map(|directive| directive.trim().strip_prefix(PUBLIC)) {
        directives.extend(CRATES.map(|prefix| format!("{prefix}{rest}")));
    }
    let levels = filter.split(',').filter_map(|directive| directive.trim().strip_prefix(FORMER));
    directives
        .extend(levels.filter(|level| level.is_empty() || level.starts_with('=')).map(|level| format!("ciro{level}")));
    directives.join(",")
}

/// Formats events with their public targets.
pub(super) struct PublicTargets<F>(pub F);

impl<S, N, F> FormatEvent<S, N> for PublicTargets<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let target = event.metadata().target();
        let Some(rest) = CRATES.iter().find_map(|prefix| target.strip_prefix(prefix)) else {
            return self.0.format_event(context, writer, event);
        };
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        // In JSON the fields come first, and a client's text in them could look like the target.
        let (from, to) = match line.starts_with('{') {
            true => (format!(r#""target":"{target}""#), format!(r#""target":"{PUBLIC}{rest}""#)),
            false => (target.to_owned(), format!("{PUBLIC}{rest}")),
        };
        writer.write_str(&line.replacen(&from, &to, 1))
    }
}
