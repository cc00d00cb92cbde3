//! The command line of `meridian admin compare`.

use clap::Subcommand;

/// The background comparison of replicas and regions.
#[derive(Debug, Subcommand)]
pub enum CompareCommand {
    /// Show the progress of the comparisons, and the differences that they have found.
    Show {
        /// Also list keys of the items that differ between regions.
        #[arg(long)]
        keys: bool,
    },
    /// Compare now, and wait for at most --timeout. Exits with status 1 if any difference remains.
    Run {
        /// Compare only this table and its indexes.
        table: Option<String>,
    },
    /// Overwrite a replica that differs with a copy of another. Its present content is lost.
    Replace {
        /// The partition, as `compare show` lists it.
        #[arg(long, value_name = "ID")]
        partition: u64,
        /// The node whose replica is overwritten.
        #[arg(long, value_name = "ID")]
        node: u64,
        /// The node to copy from [default: one of the majority].
        #[arg(long, value_name = "ID")]
        from: Option<u64>,
    },
}
