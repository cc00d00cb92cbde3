//! The two sides of a migration, and a source table with its target.

use crate::items::Table;
use crate::read_limit::ReadLimit;
use crate::service::{Service, ServiceOptions};
use crate::tables::Description;
use anyhow::ensure;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum number of scan pages in memory, for all tables together. Stream pages have a separate limit of the same
/// size.
const PAGES_AT_ONCE: usize = 8;
const ON_DEMAND_READ_UNITS_PER_S: u32 = 4000;

#[derive(Debug, Clone)]
pub struct Options {
    pub source: ServiceOptions,
    pub target: ServiceOptions,
    pub state_dir: PathBuf,
    /// Read units per second and table at the source; zero for no limit. The default depends on the table.
    pub read_capacity: Option<u32>,
    pub segments: usize,
    /// How long a write without a definite response may still take effect.
    pub settle_time: Duration,
}

/// `NAME`, or `SOURCE=TARGET`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableNames {
    pub source: String,
    pub target: String,
}

impl FromStr for TableNames {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (source, target) = text.split_once('=').unwrap_or((text, text));
        let is_valid = |name: &str| {
            (3..=255).contains(&name.len())
                && name.chars().all(|it| it.is_ascii_alphanumeric() || "_-.".contains(it))
        };
        if !is_valid(source) || !is_valid(target) {
            return Err("a table name must consist of 3 to 255 letters, digits, `_`, `-` and `.`"
                .to_owned());
        }
        Ok(TableNames { source: source.to_owned(), target: target.to_owned() })
    }
}

/// The source and target endpoints, and the limits that the migrations of all tables share.
pub struct Sides {
    pub(crate) source: Arc<Service>,
    pub(crate) target: Arc<Service>,
    pub(crate) options: Options,
    scan_pages: Semaphore,
    stream_pages: Semaphore,
}

impl Sides {
    /// Creates the clients of both endpoints, without opening a connection.
    pub fn new(options: Options) -> anyhow::Result<Arc<Sides>> {
        let source = Arc::new(Service::new("source", &options.source)?);
        let target = Arc::new(Service::new("target", &options.target)?);
        let [scan_pages, stream_pages] = [PAGES_AT_ONCE; 2].map(Semaphore::new);
        Ok(Arc::new(Sides { source, target, options, scan_pages, stream_pages }))
    }

    pub(crate) fn read_capacity(&self, source: &Description) -> u32 {
        let half = |units: u64| u32::try_from(units.div_ceil(2)).unwrap_or(u32::MAX);
        let default = source.provisioned_reads().map_or(ON_DEMAND_READ_UNITS_PER_S, half);
        self.options.read_capacity.unwrap_or(default)
    }
}

/// A source table and the table to which it is migrated.
pub struct TablePair {
    pub sides: Arc<Sides>,
    pub source: Table,
    pub target: Table,
}

impl TablePair {
    /// Fails unless the tables are distinct and have the same key.
    pub fn new(
        sides: &Arc<Sides>,
        names: &TableNames,
        source: &Description,
        target: &Description,
    ) -> anyhow::Result<TablePair> {
        ensure!(
            source.identity() != target.identity(),
            "the source and the target are the same table; check --from and --to"
        );
        let key = source.key();
        let format_key = |key: &[(String, String)]| {
            Vec::from_iter(key.iter().map(|(name, kind)| format!("{name} ({kind})"))).join(" and ")
        };
        ensure!(
            key == target.key(),
            "the target has the key {}, but the source has {}; choose another name with {}=NAME",
            format_key(&target.key()),
            format_key(&key),
            names.source
        );
        let table = |service: &Arc<Service>, name: &String, read_capacity: u32| Table {
            service: Arc::clone(service),
            name: name.clone(),
            key_names: key.iter().map(|(name, _)| name.clone()).collect(),
            read_limit: ReadLimit::new(read_capacity),
            last_throttled: Mutex::default(),
        };
        Ok(TablePair {
            source: table(&sides.source, &names.source, sides.read_capacity(source)),
            target: table(&sides.target, &names.target, 0),
            sides: Arc::clone(sides),
        })
    }

    /// Held while a page of a scan is in memory.
    pub async fn scan_permit(&self) -> SemaphorePermit<'_> {
        self.sides.scan_pages.acquire().await.expect("the semaphore is never closed")
    }

    /// Held while a page of the stream is in memory.
    pub async fn stream_permit(&self) -> SemaphorePermit<'_> {
        self.sides.stream_pages.acquire().await.expect("the semaphore is never closed")
    }
}
