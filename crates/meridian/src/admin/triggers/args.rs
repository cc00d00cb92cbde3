//! The command line of `meridian admin trigger`.

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub enum TriggerCommand {
    /// Deliver the stream of a table to a destination in the configuration of the nodes.
    #[command(mut_arg("destination", |it| it.required(true)))]
    Create {
        /// Name of the trigger.
        name: String,
        /// Name of the table.
        #[arg(long)]
        table: String,
        /// Let every region deliver the writes that originated in it, instead of one region its whole stream.
        #[arg(long)]
        origin: bool,
        /// Begin with the oldest record of the stream instead of the next write.
        #[arg(long)]
        from_trim_horizon: bool,
        /// Allow a table or a stream that will be created later.
        #[arg(long)]
        allow_missing_stream: bool,
        #[command(flatten)]
        options: OptionArgs,
    },
    /// Change the given settings of a trigger, which keeps its position.
    Update {
        /// Name of the trigger.
        name: String,
        #[command(flatten)]
        options: OptionArgs,
    },
    /// Stop delivering. The stream keeps the records for 24 hours.
    Pause {
        /// Name of the trigger.
        name: String,
    },
    /// Continue a paused trigger.
    Resume {
        /// Name of the trigger.
        name: String,
    },
    /// Delete a trigger and its position.
    Delete {
        /// Name of the trigger.
        name: String,
    },
    /// Show the triggers and their settings.
    List,
    /// Show the lag, errors and discarded records of triggers and Kinesis destinations.
    Status,
}

#[derive(Debug, Clone, Args)]
pub struct OptionArgs {
    /// The destination that receives the events.
    #[arg(long, value_name = "NAME")]
    pub destination: Option<String>,
    /// The most records in an event, up to 10000 [default: 100].
    #[arg(long, value_name = "RECORDS")]
    pub batch_size: Option<i64>,
    /// How long to wait for a full batch, up to 300 [default: 0].
    #[arg(long, value_name = "SECONDS")]
    pub batch_window_s: Option<i64>,
    /// Deliver only records that match one of these event patterns; may be repeated. "" removes all.
    #[arg(long, value_name = "JSON")]
    pub filter: Option<Vec<String>>,
    /// Resume at the first record that the response lists in `batchItemFailures`.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub report_batch_item_failures: Option<bool>,
    /// Halve a batch that fails.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub bisect: Option<bool>,
    /// Discard a batch after this many retries; -1 is unlimited [default: -1].
    #[arg(long, value_name = "RETRIES", allow_negative_numbers = true)]
    pub max_retries: Option<i64>,
    /// Discard older records; -1 is unlimited [default: -1].
    #[arg(long, value_name = "SECONDS", allow_negative_numbers = true)]
    pub max_record_age_s: Option<i64>,
    /// The destination that receives discarded records. "" removes it.
    #[arg(long, value_name = "NAME")]
    pub on_failure: Option<String>,
}
