//! Every limit, with its unit and its source.

/// Largest item, names included (AWS: Constraints, "Item size").
pub const ITEM_BYTES_MAX: usize = 400 * 1024;
/// Longest partition key value (AWS: Constraints).
pub const PARTITION_KEY_BYTES_MAX: usize = 2048;
/// Longest sort key value (AWS: Constraints).
pub const SORT_KEY_BYTES_MAX: usize = 1024;
/// Deepest nesting of lists and maps (AWS: Constraints).
pub const NESTING_LEVELS_MAX: usize = 32;
/// Longest expression text (AWS: Constraints).
pub const EXPRESSION_BYTES_MAX: usize = 4096;
/// Most operators in an expression (AWS: Constraints).
pub const EXPRESSION_OPERATORS_MAX: usize = 300;
/// Most operands of `IN` (AWS: Constraints).
pub const IN_OPERANDS_MAX: usize = 100;
/// One page of Query or Scan, before filters (AWS: Constraints).
pub const PAGE_BYTES_MAX: usize = 1024 * 1024;
/// Largest request or response of a batch operation (AWS: Constraints).
pub const BATCH_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Most keys of BatchGetItem (AWS: Constraints).
pub const BATCH_GET_KEYS_MAX: usize = 100;
/// Most requests of BatchWriteItem (AWS: Constraints).
pub const BATCH_WRITE_ITEMS_MAX: usize = 25;
/// All items of a transaction (AWS: Constraints, "DynamoDB transactions").
pub const TRANSACTION_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Largest HTTP body that is read (AWS: BatchWriteItem, total request size).
pub const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Most local secondary indexes of a table (AWS: Service quotas).
pub const LOCAL_INDEXES_MAX: usize = 5;
/// Most global secondary indexes of a table (AWS: Service quotas, default).
pub const GLOBAL_INDEXES_MAX: usize = 20;
/// The largest total size of the items that a vector search returns (AWS: service quotas).
pub const SEARCH_RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Most tables of a region (AWS: Service quotas, default).
pub const TABLES_MAX: usize = 2500;
/// How far in the future of the local clock a replicated version may be before it is parked, ms.
pub const CLOCK_AHEAD_MS_MAX: u64 = 500;
/// A timestamp that is more than this many ms ahead of the local clock cannot be explained by skew between correct clocks.
pub const CLOCK_STEP_MS_MIN: u64 = 2_000;

/// The size at which a partition splits unless `split_bytes` is set.
pub const SPLIT_BYTES_DEFAULT: u64 = 1 << 30;
/// The values that `split_bytes` may have.
pub const SPLIT_BYTES: std::ops::RangeInclusive<u64> = 1 << 14..=1 << 40;
/// The sustained load at which a partition splits unless `split_requests_per_second` is set.
pub const SPLIT_REQUESTS_PER_SECOND_DEFAULT: u64 = 2_000;

/// The most items that a request reads or encodes on a serving thread.
pub const SHORT_WORK_ITEMS_MAX: usize = 256;
/// The most bytes that a request parses, reads or encodes on a serving thread.
pub const SHORT_WORK_BYTES_MAX: usize = 128 * 1024;

/// Whether work of this size would noticeably delay probes, Raft and point requests.
pub fn is_long_work(items: usize, bytes: usize) -> bool {
    items > SHORT_WORK_ITEMS_MAX || bytes > SHORT_WORK_BYTES_MAX
}
