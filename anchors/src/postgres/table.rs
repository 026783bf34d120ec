//! Finds the one table that has the rows of a group, or creates it.
//!
//! The search path differs between users, and behind a pooler even between statements. The *usual*
//! table is the one in the address's schema, or else the one that the search path shows.
//!
//! | the first case that holds | the table |
//! |---|---|
//! | the usual table has the group, as with version 0.1.3 | that one |
//! | the address names a schema without a table, and the search path shows the group | an error |
//! | it names a missing schema or `quorate`, and another readable table has the group | an error |
//! | the address names a schema or a search path, or the usual table is empty | the usual one |
//! | a table has the group in the place where a new one would be made | that one |
//! | there is no usual table, and exactly one other has the group, and the user owns it | that one |
//! | any other readable table has the group | an error: the address has to name the schema |
//! | otherwise | the usual one, an empty one of the user, the default one, or a new one |
//!
//! Unless the address names a schema or a search path, a new table is in the schema `quorate`. If
//! another role has taken that, it is in `quorate_<user>`.
//!
//! An empty table in the address's schema is always used. An operator makes one to keep two
//! services of one name apart.

use super::errors::{SEALED_ONLY, convert};
use super::parameters::Parameters;
use crate::invalid;
use quorate::anchor::SEALED_PREFIXES;
use std::io;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Row};

/// Has a column for each field of [`Candidate`] that the catalog has.
const LIST: &str = "SELECT nspname::text,
        coalesce(nspname = $1, pg_table_is_visible(c.oid)),
        pg_table_is_visible(c.oid),
        relkind = 'r' AND has_schema_privilege(n.oid, 'USAGE')
            AND has_table_privilege(c.oid, 'SELECT') AND NOT row_security_active(c.oid),
        pg_get_userbyid(relowner) = current_user
            OR (pg_has_role(relowner, 'USAGE') AND current_setting('is_superuser') = 'off'),
        NOT EXISTS (SELECT FROM pg_catalog.pg_namespace WHERE nspname = $1),
        has_table_privilege(c.oid, 'INSERT') AND current_setting('is_superuser') = 'off',
        EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE conrelid = c.oid AND conname = $2)
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace
    WHERE relname = 'quorate_anchor' AND relpersistence <> 't' ORDER BY 1";
/// The schema of a new table. In an address it does not tell services apart, because an operator
/// may have copied it onto a service that has its anchor elsewhere.
const COMMON_SCHEMA: &str = "quorate";
/// PostgreSQL would cut a longer name, and the search would then miss the new table.
const SCHEMA_BYTES_MAX: usize = 63;
const CREATE: &str = include_str!("create.sql");

pub(super) struct TableSearch {
    /// An empty name stands for any group.
    group: String,
    schema: Option<String>,
    has_search_path: bool,
}

/// The result of a search.
#[derive(Clone, Default)]
pub(super) struct Tables {
    /// The schema of the group's table. `None` if the table has to be created.
    pub(super) own: Option<String>,
    /// Whether that table has a row of the group.
    pub(super) has_group: bool,
    /// Whether that table refuses unencrypted data.
    pub(super) is_sealed_only: bool,
    /// The schemas of all other tables.
    pub(super) others: Vec<String>,
    /// Those of them that have the group too, or that were not read.
    pub(super) doubtful: Vec<String>,
}

struct Candidate {
    schema: String,
    is_usual: bool,
    /// Whether the search path shows the table.
    is_visible: bool,
    /// False with row security, because a policy could run the code of the table's owner.
    is_readable: bool,
    /// Whether the user cannot read the table, and it may have the group.
    is_closed: bool,
    /// A table's owner can read the saved state. So a superuser's rights over other roles do not
    /// count.
    is_owned: bool,
    /// Whether the address names no schema that exists. It is the same for all candidates.
    lacks_schema: bool,
    /// Whether the user may write, and not only as a superuser.
    is_granted: bool,
    is_sealed_only: bool,
    is_empty: bool,
    has_group: bool,
}

impl Candidate {
    fn from_row(row: &Row) -> Result<Self, tokio_postgres::Error> {
        Ok(Self {
            schema: row.try_get(0)?,
            is_usual: row.try_get(1)?,
            is_visible: row.try_get(2)?,
            is_readable: row.try_get(3)?,
            is_owned: row.try_get(4)?,
            lacks_schema: row.try_get(5)?,
            is_granted: row.try_get(6)?,
            is_sealed_only: row.try_get(7)?,
            is_closed: false,
            is_empty: false,
            has_group: false,
        })
    }

    /// Whether the table is where this user's new anchors go by default.
    fn is_default(&self) -> bool {
        match self.schema.strip_prefix(COMMON_SCHEMA) {
            Some("") => self.is_owned || self.is_granted,
            Some(user) => self.is_owned && user.starts_with('_'),
            None => false,
        }
    }
}

/// The name of the table in a statement.
pub(super) fn qualified(schema: &str) -> String {
    format!("\"{}\".quorate_anchor", schema.replace('"', "\"\""))
}

/// A text for a statement that takes no parameters. Hexadecimal digits need no quoting.
pub(super) fn hex(text: impl AsRef<[u8]>) -> String {
    text.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

impl TableSearch {
    pub(super) fn new(parameters: &Parameters, group: &str) -> io::Result<Self> {
        // The parameters of some drivers are a search path.
        let mut path = parameters.list("schema")?.into_iter().map(|it| it.trim_matches('"'));
        let schema = path.find(|it| *it != "$user").map(str::to_owned);
        if schema.as_ref().is_some_and(|name| name.len() > SCHEMA_BYTES_MAX) {
            return Err(invalid(format!("schema has more than {SCHEMA_BYTES_MAX} bytes")));
        }
        let has_search_path =
            parameters.word("options").is_some_and(|it| it.contains("search-path"));
        Ok(Self { group: group.to_owned(), schema, has_search_path })
    }

    /// Skips the `foreign` schemas, whose tables have existed beside the group's own table.
    pub(super) async fn run(
        &self,
        client: &Client,
        mark: &str,
        foreign: &[String],
    ) -> io::Result<Tables> {
        let values = [(&self.schema as _, Type::TEXT), (&SEALED_ONLY as _, Type::TEXT)];
        let rows = client.query_typed(LIST, &values).await.map_err(convert)?;
        let all: Result<Vec<_>, _> = rows.iter().map(Candidate::from_row).collect();
        let mut all = all.map_err(convert)?;
        all.sort_by_key(|it| !it.is_usual);
        for it in &mut all {
            it.is_closed = !it.is_readable && !foreign.contains(&it.schema);
            it.is_readable &= !foreign.contains(&it.schema) && self.could_be_own(it);
            if it.is_usual || it.is_readable {
                match self.examine(client, mark, it).await {
                    // Another program has a table of the same name.
                    Err(error)
                        if !it.is_usual && error.code() == Some(&SqlState::UNDEFINED_COLUMN) => {}
                    examined => examined.map_err(convert)?,
                }
            }
            if it.is_usual && it.has_group {
                break;
            }
        }
        let own = self.choose(&all)?;
        let others = all.iter().filter(|it| own.is_none_or(|own| own.schema != it.schema));
        let doubtful = others.clone().filter(|it| it.has_group || !it.is_readable);
        Ok(Tables {
            own: own.map(|it| it.schema.clone()),
            has_group: own.is_some_and(|it| it.has_group),
            is_sealed_only: own.is_some_and(|it| it.is_sealed_only),
            others: others.map(|it| it.schema.clone()).collect(),
            doubtful: doubtful.map(|it| it.schema.clone()).collect(),
        })
    }

    async fn examine(
        &self,
        client: &Client,
        mark: &str,
        table: &mut Candidate,
    ) -> Result<(), tokio_postgres::Error> {
        let from = qualified(&table.schema);
        let statement = format!("{mark} SELECT bool_or($1 IN (name, '')) FROM {from}");
        for row in client.query_typed(&statement, &[(&self.group, Type::TEXT)]).await? {
            let has_group: Option<bool> = row.try_get(0)?;
            table.is_empty = has_group.is_none();
            table.has_group = has_group == Some(true);
        }
        Ok(())
    }

    fn is_named(&self) -> bool {
        self.schema.is_some() || self.has_search_path
    }

    fn names_common_schema(&self) -> bool {
        self.schema.as_deref() == Some(COMMON_SCHEMA)
    }

    /// Whether a group of the same name in `table` could be this service's.
    fn could_be_own(&self, table: &Candidate) -> bool {
        let is_new_schema = self.schema.is_some() && table.lacks_schema;
        table.is_visible || !self.is_named() || is_new_schema || self.names_common_schema()
    }

    fn choose<'a>(&self, all: &'a [Candidate]) -> io::Result<Option<&'a Candidate>> {
        let usual = all.iter().find(|it| it.is_usual);
        let is_new = match usual {
            None => self.schema.is_some(),
            Some(table) => self.names_common_schema() && !table.has_group && !table.is_empty,
        };
        // The service may have run with another address, and its replicas may still use that one.
        if is_new && let Some(old) = all.iter().find(|table| table.has_group) {
            return Err(invalid(format!(
                "the address names a schema without this anchor, and the schema {0:?} has one of \
                 this name: write schema={0}. For a separate service, create its table by hand, in \
                 a schema of its own",
                old.schema
            )));
        }
        if self.is_named() || usual.is_some_and(|it| it.has_group || it.is_empty) {
            return Ok(usual);
        }
        let with_group: Vec<_> = all.iter().filter(|it| it.has_group).collect();
        // A copy in another schema must not stop a service whose table is in the default place.
        let own_default = with_group.iter().find(|table| table.is_default());
        if let Some(table) = own_default.or(with_group.iter().find(|it| it.schema == COMMON_SCHEMA))
        {
            return Ok(Some(table));
        }
        match with_group[..] {
            // A replica with another search path may have just created the empty table.
            [] => {
                let empty = all.iter().find(|table| table.is_empty && table.is_owned);
                let default = all.iter().find(|table| table.is_default());
                // After a change of the user, a denial is better than a second anchor.
                let closed =
                    all.iter().find(|table| table.is_closed && table.schema == COMMON_SCHEMA);
                Ok(usual.or(empty).or(default).or(closed))
            }
            [only] if only.is_owned && usual.is_none() => {
                tracing::warn!(
                    schema = only.schema,
                    "the anchor of this name is outside the search path, and is used. If it \
                     belongs to another service, add schema=<name> to the address"
                );
                Ok(Some(only))
            }
            _ => Err(invalid(format!(
                "the schemas {:?}, outside the search path, have an anchor of this name: add \
                 schema=<name> to the address, with the schema of this service",
                Vec::from_iter(with_group.iter().map(|it| &it.schema))
            ))),
        }
    }

    /// Creates the table, unless the number of tables has changed since `seen`.
    pub(super) async fn create(
        &self,
        client: &Client,
        mark: &str,
        seen: &Tables,
        is_sealed: bool,
    ) -> io::Result<()> {
        let prefixes =
            SEALED_PREFIXES.map(|prefix| format!("decode(''{}'', ''hex'')", hex(prefix)));
        let block = CREATE
            .replace(":is_named", &self.is_named().to_string())
            .replace(":is_sealed", &is_sealed.to_string())
            .replace(":constraint", SEALED_ONLY)
            .replace(":prefixes", &prefixes.join(", "))
            .replace(":schema", &hex(self.schema.as_deref().unwrap_or_default()))
            .replace(":tables", &seen.others.len().to_string());
        client.batch_execute(&format!("{mark} {block}")).await.map_err(convert)
    }
}
