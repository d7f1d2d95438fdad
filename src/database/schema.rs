//! The schema and its migrations.
//!
//! A migration only adds, and touches no old row: so it takes no longer on a large table, and older builds go on
//! writing. One that older builds can not bear names the first migration that a writer must know.

use tokio_postgres::types::Type;

use super::connection::{Connection, get, in_schema};
use super::error::{Error, Kind};

/// In order, numbered from 1: the SQL, and the number of the first migration that a build must know to write after it.
const MIGRATIONS: &[(&str, i32)] = &[
    (include_str!("migrations/001.sql"), 1),
    (include_str!("migrations/002.sql"), 1),
    (include_str!("migrations/003.sql"), 1),
    (include_str!("migrations/004.sql"), 1),
    (include_str!("migrations/005.sql"), 1),
    (include_str!("migrations/006.sql"), 1),
];

const MIGRATIONS_TABLE: &str = "\
create table if not exists ciro.migrations (
    number integer primary key,
    applied_at timestamptz not null default now(),
    version text not null,
    oldest_writer integer not null
);

comment on table ciro.migrations is 'Changes of this schema.';
comment on column ciro.migrations.number is 'From 1, in order.';
comment on column ciro.migrations.applied_at is 'When the change was made.';
comment on column ciro.migrations.version is 'Of the node that made it.';
comment on column ciro.migrations.oldest_writer is 'A build that does not know this migration writes nothing.';
";

/// Begins a transaction that changes the schema: one at a time, and without making others queue behind it for long.
pub(super) const EXCLUSIVE: &str = "set local lock_timeout = '2s'; select pg_advisory_xact_lock(hashtext('ciro.'));";

/// All SQL that makes the schema, without the partitions.
pub fn text(schema: &str) -> String {
    let migrations = (1..).zip(MIGRATIONS).map(|(number, migration)| migration_text(number, *migration));
    let parts: Vec<String> =
        [format!("create schema ciro;\n\n{MIGRATIONS_TABLE}")].into_iter().chain(migrations).collect();
    in_schema(&parts.join("\n"), schema)
}

/// Fails if the migration was made meanwhile, because of its row.
fn migration_text(number: i32, (sql, oldest_writer): (&str, i32)) -> String {
    let version = env!("CARGO_PKG_VERSION");
    let columns = "number, version, oldest_writer";
    format!("insert into ciro.migrations ({columns}) values ({number}, '{version}', {oldest_writer});\n\n{sql}")
}

impl Connection {
    /// Makes the schema, or brings it up to date.
    pub async fn migrate(&self) -> Result<(), Error> {
        let (applied, oldest_writer) = self.migrations().await?;
        if usize::try_from(oldest_writer).is_ok_and(|oldest| oldest > MIGRATIONS.len()) {
            let message =
                format!("the schema needs a build that knows its migration {oldest_writer}: upgrade this node");
            return Err(Error::new(Kind::SchemaTooNew, message));
        }
        if applied == 0 {
            // `create schema if not exists` needs the right to create one, even if it exists.
            let sql = "select 1 from pg_namespace where nspname = $1";
            let exists = !self.query(sql, &[(&self.schema, Type::TEXT)]).await?.is_empty();
            let schema = if exists { "" } else { "create schema ciro;" };
            self.script(&format!("{EXCLUSIVE} {schema} {MIGRATIONS_TABLE}")).await?;
        }
        for (number, migration) in (1..).zip(MIGRATIONS).filter(|(number, _)| *number > applied) {
            self.script(&format!("{EXCLUSIVE} {}", migration_text(number, *migration))).await?;
            tracing::info!(number, schema = self.schema, "the schema of the database was migrated");
        }
        Ok(())
    }

    /// The number of the last migration, and of the first one that a writer must know. 0: there is none.
    async fn migrations(&self) -> Result<(i32, i32), Error> {
        let sql = "select max(number) as last, max(oldest_writer) as oldest from ciro.migrations having count(*) > 0";
        match self.query(sql, &[]).await.as_deref() {
            Ok([row]) => Ok((get(row, "last")?, get(row, "oldest")?)),
            Err(error) if error.kind != Kind::Missing => Err(error.clone()),
            _ => Ok((0, 0)),
        }
    }

    /// Lets a role read all tables and views. Its name has no quotes and no dots.
    pub async fn grant_reading(&self, role: &str) -> Result<(), Error> {
        let usage = format!("grant usage on schema ciro to \"{role}\";");
        self.script(&format!("{EXCLUSIVE} {usage} grant select on all tables in schema ciro to \"{role}\"")).await
    }
}
