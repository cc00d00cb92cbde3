//! Golden transcripts: requests with the exact responses, kept in `tests/golden/*.txt`.
//!
//! The same files run in process, against a node and against any URL. The caller supplies a [`Responder`]. A file is a
//! list of exchanges, with blank lines between them:
//!
//! ```text
//! # A comment.
//! == what this shows
//! PutItem
//! {"TableName":"golden-put","Item":{"a":{"S":"x"}}}
//! ----
//! 200
//! {}
//!
//! @until ACTIVE golden-put
//! ```
//!
//! The second line of an exchange is an operation, or a whole target if it contains a dot. The request body may have
//! any number of lines. In the body, `<<v*1000>>` stands for a thousand `v`, and `<<ShardId>>` for the last value of
//! that member in a response ([`CAPTURED_MEMBERS`]). The region `eu-test-1` in an ARN stands for the region of the last
//! `TableArn` in a response.
//!
//! `@until` waits until a table has a status, or until one of these conditions holds:
//!
//! - `GONE`: the table does not exist.
//! - `INDEXED`: neither the table nor one of its indexes or replicas is changing.
//! - `RESTORABLE`: the table has a restorable time.
//! - `BACKED-UP`: the table's backups are available.
//! - `EXPORTED`, `IMPORTED`, `LOADED`: the last export, import or bulk put has ended.
//! - `ENABLE_FAILED`: the table's Kinesis destination has this status.
//!
//! The transcripts in `tests/golden/regions` need three regions, and run only in process.
//!
//! # Invariants
//!
//! - Values that differ between runs are masked in the response before the comparison: times, table
//!   ids, stream labels, sizes, and the region and account in ARNs. Restorable times are omitted,
//!   because responses have none until the archive does.
//! - `render(parse(text)) == text` for every file that this module wrote.
//!
//! Tested below; the files are run by `meridian-node`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use async_trait::async_trait;
use meridian_wire::{Fault, Operation};

/// The most attempts of an eventually consistent read.
const ATTEMPTS_MAX: u32 = 40;

/// The response members whose last value a request can refer to.
pub const CAPTURED_MEMBERS: [&str; 14] = [
    "BackupArn",
    "BackupCreationDateTime",
    "BulkOperationArn",
    "ExportArn",
    "ExportId",
    "ImportArn",
    "LatestRestorableDateTime",
    "LatestStreamArn",
    "LatestStreamLabel",
    "NextShardIterator",
    "NextToken",
    "SequenceNumber",
    "ShardId",
    "ShardIterator",
];

/// The prefix of a DynamoDB ARN.
const ARN: &str = "arn:aws:dynamodb:";
/// The region that ARNs in requests name.
const REGION: &str = "eu-test-1";

/// The system under test.
#[async_trait]
pub trait Responder: Send {
    /// Sends one request, and returns the HTTP status and the body.
    async fn call(&mut self, target: &str, body: &str) -> (u16, String);

    /// Waits briefly while a table changes its status. Returns false if the total wait has timed out.
    async fn pause(&mut self) -> bool;
}

/// One part of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// Lines that begin with `#`.
    Comment(Vec<String>),
    /// Waits until a table has a status.
    Until {
        /// The status, or `GONE`, or `INDEXED`.
        status: String,
        table: String,
    },
    Exchange(Exchange),
}

/// A request with its response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exchange {
    pub title: String,
    /// An operation or a whole target.
    pub target: String,
    pub request: String,
    /// The HTTP status of the response.
    pub status: u16,
    /// The masked body of the response.
    pub response: String,
}

/// An error in a transcript, or while running one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GoldenError {
    /// A line that does not fit the format.
    #[error("line {line}: {what}")]
    Format {
        /// The line number, starting at 1.
        line: usize,
        what: &'static str,
    },
    /// A table did not reach its status in time.
    #[error("table {table} did not become {status}")]
    TimedOut { table: String, status: String },
}

pub fn parse(text: &str) -> Result<Vec<Part>, GoldenError> {
    let lines: Vec<&str> = text.lines().collect();
    let mut parts = Vec::new();
    let mut index = 0;
    while index < lines.len() {
        let block = lines[index..].iter().take_while(|line| !line.is_empty()).count();
        if block > 0 {
            parts.push(part(&lines[index..index + block], index + 1)?);
        }
        index += block.max(1);
    }
    Ok(parts)
}

fn part(block: &[&str], line: usize) -> Result<Part, GoldenError> {
    let format = |what| GoldenError::Format { line, what };
    if block[0].starts_with('#') {
        return Ok(Part::Comment(block.iter().map(|line| (*line).to_owned()).collect()));
    }
    if let Some(rest) = block[0].strip_prefix("@until ") {
        let (status, table) = rest.split_once(' ').ok_or(format("a status and a table"))?;
        return Ok(Part::Until { status: status.to_owned(), table: table.to_owned() });
    }
    let title = block[0].strip_prefix("== ").ok_or(format("a title, `== ...`"))?;
    let target = block.get(1).ok_or(format("an operation"))?;
    let split = block.iter().position(|line| *line == "----").ok_or(format("`----`"))?;
    let [status, response @ ..] = &block[split + 1..] else { return Err(format("a status")) };
    Ok(Part::Exchange(Exchange {
        title: title.to_owned(),
        target: (*target).to_owned(),
        request: block[2..split].join("\n"),
        status: status.parse().map_err(|_| format("a status number"))?,
        response: response.join("\n"),
    }))
}

pub fn render(parts: &[Part]) -> String {
    let blocks: Vec<String> = parts.iter().map(Part::render).collect();
    blocks.join("\n\n") + "\n"
}

impl Part {
    fn render(&self) -> String {
        match self {
            Part::Comment(lines) => lines.join("\n"),
            Part::Until { status, table } => format!("@until {status} {table}"),
            Part::Exchange(exchange) => exchange.render(),
        }
    }
}

impl Exchange {
    fn render(&self) -> String {
        let mut out = format!("== {}\n{}\n", self.title, self.target);
        if !self.request.is_empty() {
            out += &self.request;
            out += "\n";
        }
        // Writing to a String cannot fail.
        let _ = write!(out, "----\n{}", self.status);
        if !self.response.is_empty() {
            out += "\n";
            out += &self.response;
        }
        out
    }

    /// Returns the body to send, with each `<<text*times>>` expanded.
    pub fn full_request(&self) -> String {
        let mut parts = self.request.split("<<");
        let mut out = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let repeated = part.split_once(">>").and_then(|(what, rest)| {
                let (text, times) = what.rsplit_once('*')?;
                Some(text.repeat(times.parse().ok()?) + rest)
            });
            out += &repeated.unwrap_or_else(|| format!("<<{part}"));
        }
        out
    }

    /// Whether the response may miss writes that were already acknowledged.
    fn is_eventual_read(&self) -> bool {
        let reads =
            ["GetItem", "BatchGetItem", "Query", "Scan", "SearchVectors", "ExecuteStatement"];
        reads.contains(&self.target.as_str()) && !self.request.contains("\"ConsistentRead\":true")
    }

    /// Returns the `X-Amz-Target` to send.
    pub fn full_target(&self) -> String {
        match Operation::from_name(&self.target) {
            Some(operation) => operation.target(),
            None => self.target.clone(),
        }
    }
}

/// Runs a transcript, and returns it with the actual responses.
pub async fn run(parts: &[Part], responder: &mut dyn Responder) -> Result<Vec<Part>, GoldenError> {
    let mut actual = Vec::with_capacity(parts.len());
    let mut captured = BTreeMap::new();
    for part in parts {
        match part {
            Part::Comment(_) => {}
            Part::Until { status, table } => {
                let job = match status.as_str() {
                    "EXPORTED" => "ExportArn",
                    "LOADED" => "BulkOperationArn",
                    _ => "ImportArn",
                };
                until(responder, status, table, captured.get(job)).await?;
            }
            Part::Exchange(exchange) => {
                actual.push(Part::Exchange(send(responder, exchange, &mut captured).await));
                continue;
            }
        }
        actual.push(part.clone());
    }
    Ok(actual)
}

/// Sends a request. An eventually consistent read is repeated while its response differs from the expected one.
async fn send(
    responder: &mut dyn Responder,
    exchange: &Exchange,
    captured: &mut BTreeMap<&'static str, String>,
) -> Exchange {
    let target = exchange.full_target();
    let mut request = exchange.full_request();
    for (member, value) in &*captured {
        request = request.replace(&format!("<<{member}>>"), value);
    }
    if let Some(region) = captured.get(REGION) {
        request = request.replace(&format!("{ARN}{REGION}:"), &format!("{ARN}{region}:"));
    }
    let mut attempts = 0;
    loop {
        let (status, response) = responder.call(&target, &request).await;
        let region = response.rsplit_once(&format!("\"TableArn\":\"{ARN}"));
        let region = region.and_then(|(_, rest)| rest.split(':').next());
        captured.extend(region.map(|region| (REGION, region.to_owned())));
        for member in CAPTURED_MEMBERS {
            let value = response.rsplit(&format!("\"{member}\":")).next();
            let value = value.filter(|rest| rest.len() < response.len());
            let value = value.and_then(|rest| match rest.strip_prefix('"') {
                Some(text) => text.split('"').next(),
                None => rest.split([',', '}']).next(),
            });
            captured.extend(value.map(|value| (member, value.to_owned())));
            // The names of an export's files contain its id.
            if let ("ExportArn", Some((_, id))) = (member, value.and_then(|v| v.rsplit_once('/'))) {
                captured.insert("ExportId", id.to_owned());
            }
        }
        let got = Exchange { status, response: mask(&response), ..exchange.clone() };
        attempts += 1;
        let should_retry =
            got != *exchange && exchange.is_eventual_read() && attempts < ATTEMPTS_MAX;
        if !should_retry || !responder.pause().await {
            return got;
        }
    }
}

/// Describes the differences between two runs of a transcript. The result is empty if they agree.
pub fn differences(want: &[Part], got: &[Part]) -> String {
    let mut out = String::new();
    for (want, got) in want.iter().zip(got) {
        if let (Part::Exchange(want), Part::Exchange(got)) = (want, got)
            && want != got
        {
            let _ = write!(
                out,
                "== {}\n{}\n{}\nwanted {} {}\n   got {} {}\n\n",
                want.title,
                want.target,
                want.request,
                want.status,
                want.response,
                got.status,
                got.response
            );
        }
    }
    out
}

async fn until(
    responder: &mut dyn Responder,
    status: &str,
    table: &str,
    job: Option<&String>,
) -> Result<(), GoldenError> {
    let body = format!("{{\"TableName\":\"{table}\"}}");
    let operation = match status {
        "RESTORABLE" => Operation::DescribeContinuousBackups,
        "BACKED-UP" => Operation::ListBackups,
        "ENABLE_FAILED" => Operation::DescribeKinesisStreamingDestination,
        "EXPORTED" => Operation::DescribeExport,
        "IMPORTED" => Operation::DescribeImport,
        "LOADED" => Operation::DescribeBulkOperation,
        _ => Operation::DescribeTable,
    };
    let body = match (operation, job) {
        (Operation::DescribeExport, Some(arn)) => format!("{{\"ExportArn\":\"{arn}\"}}"),
        (Operation::DescribeImport, Some(arn)) => format!("{{\"ImportArn\":\"{arn}\"}}"),
        (Operation::DescribeBulkOperation, Some(arn)) => {
            format!("{{\"BulkOperationArn\":\"{arn}\"}}")
        }
        _ => body,
    };
    let (wanted, unwanted) = match status {
        "RESTORABLE" => ("\"LatestRestorableDateTime\":".to_owned(), None),
        "BACKED-UP" => ("\"AVAILABLE\"".to_owned(), Some("\"CREATING\"")),
        "ENABLE_FAILED" => (status.to_owned(), None),
        "GONE" => ("ResourceNotFoundException".to_owned(), None),
        "EXPORTED" | "IMPORTED" | "LOADED" => ("\"EndTime\":".to_owned(), None),
        "INDEXED" => ("\"TableStatus\":\"ACTIVE\"".to_owned(), Some("ING\"")),
        status => (format!("\"TableStatus\":\"{status}\""), None),
    };
    loop {
        let (_, response) = responder.call(&operation.target(), &body).await;
        let changing = unwanted.is_some_and(|ending| response.contains(ending));
        if response.contains(&wanted) && !changing {
            return Ok(());
        }
        if !responder.pause().await {
            let table = table.to_owned();
            let status = status.to_owned();
            return Err(GoldenError::TimedOut { table, status });
        }
    }
}

/// The HTTP status that the transcripts state for a fault. Over HTTP, `server` chooses the status instead.
pub fn status_of(fault: Fault) -> u16 {
    match fault {
        Fault::Client => 400,
        Fault::Server => 500,
        Fault::ServerUnavailable => 503,
    }
}

/// Members whose value differs from run to run.
const MASKED: [&str; 38] = [
    "Address",
    "ApproximateCreationDateTime",
    "BackupCreationDateTime",
    "BackupExpiryDateTime",
    "BackupSizeBytes",
    "BilledSizeBytes",
    "ClientToken",
    "CreationDateTime",
    "CreationRequestDateTime",
    "EndTime",
    "EndingSequenceNumber",
    "ExportManifest",
    "ExportTime",
    "IndexSizeBytes",
    "ItemCount",
    "LastDecreaseDateTime",
    "LastEvaluatedShardId",
    "LastIncreaseDateTime",
    "LastUpdateDateTime",
    "LastUpdateToPayPerRequestDateTime",
    "LatestStreamLabel",
    "NextShardIterator",
    "NumberOfDecreasesToday",
    "ProcessedInputBytes",
    "RestoreDateTime",
    "RevisionId",
    "SequenceNumber",
    "ShardId",
    "ShardIterator",
    "StartTime",
    "StartingSequenceNumber",
    "StreamLabel",
    "TableCreationDateTime",
    "TableId",
    "TableSizeBytes",
    "TotalInputBytes",
    "awsRegion",
    "eventID",
];

/// The members that bound the restorable period.
const BOUNDS: [&str; 2] = ["EarliestRestorableDateTime", "LatestRestorableDateTime"];

/// Masks the values that differ from run to run.
pub fn mask(response: &str) -> String {
    let mut out = response.to_owned();
    for member in MASKED {
        out = mask_member(&out, member);
    }
    for bound in BOUNDS {
        out = mask_bound(&out, bound);
    }
    for kind in TOKEN_PREFIXES {
        out = mask_tokens(&out, kind);
    }
    mask_arns(&mask_folders(&out))
}

/// Masks ids of exports in names of objects.
fn mask_folders(text: &str) -> String {
    const FOLDER: &str = "AWSDynamoDB/";
    let mut parts = text.split(FOLDER);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (id, rest) = part.split_at(part.find('/').unwrap_or_default());
        let shown = if id.contains('-') { "<id>" } else { id };
        out += &format!("{FOLDER}{shown}{rest}");
    }
    out
}

/// The prefixes and the length of the pagination tokens of exports, imports and bulk puts.
const TOKEN_PREFIXES: [&str; 3] = ["6578706f7274", "696d706f7274", "62756c6b2d6f"];
const TOKEN_CHARACTERS: usize = 128;

/// Masks pagination tokens, which contain the id of a job.
fn mask_tokens(text: &str, kind: &str) -> String {
    let mut parts = text.split(kind);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.get(TOKEN_CHARACTERS - kind.len()..) {
            Some(rest) => out += &format!("<page>{rest}"),
            None => out += &format!("{kind}{part}"),
        }
    }
    out
}

/// Removes a bound of the restorable period if it is a member that precedes another, and masks it inside a message.
fn mask_bound(text: &str, bound: &str) -> String {
    let member = format!("\"{bound}\":");
    let quoted = format!("{bound} '");
    let mut out = text.to_owned();
    if let Some((before, rest)) = text.split_once(&member)
        && let Some((_, rest)) = rest.split_once(',')
    {
        out = format!("{before}{rest}");
    }
    if let Some((before, rest)) = text.split_once(&quoted)
        && let Some((_, rest)) = rest.split_once('\'')
    {
        out = format!("{before}{quoted}<{bound}>'{rest}");
    }
    out
}

fn mask_member(text: &str, member: &str) -> String {
    let key = format!("\"{member}\":");
    let mut parts = text.split(&key);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = match part.strip_prefix('"') {
            Some(rest) => rest.find('"').map_or(part.len(), |index| index + 2),
            None => part.find([',', '}']).unwrap_or(part.len()),
        };
        let _ = write!(out, "{key}\"<{member}>\"{}", &part[end..]);
    }
    out
}

fn mask_arns(text: &str) -> String {
    let mut parts = text.split(ARN);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        // region ":" account ":" resource
        let resource = part.splitn(3, ':').nth(2).unwrap_or(part);
        let end = resource.find('"').unwrap_or(resource.len());
        let (resource, rest) = resource.split_at(end);
        let named = ["stream", "backup", "export", "import"].into_iter().find_map(|kind| {
            let (table, _) = resource.split_once(&format!("/{kind}/"))?;
            let label = if matches!(kind, "stream" | "backup") { "label" } else { "id" };
            Some(format!("{table}/{kind}/<{label}>"))
        });
        let bulk =
            resource.starts_with("bulk-operation/").then(|| "bulk-operation/<id>".to_owned());
        let resource = named.or(bulk).unwrap_or_else(|| resource.to_owned());
        let _ = write!(out, "{ARN}<region>:<account>:{resource}{rest}");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# A comment.\n\n== shows\nPutItem\n{\"a\":\n1}\n----\n200\n{}\n\n\
                        @until ACTIVE t\n\n== no body\nDynamoDB_20120810.X\n----\n400\n";

    #[test]
    fn files_round_trip() {
        let parts = parse(FILE).unwrap();
        assert_eq!(render(&parts), FILE);
        let [_, Part::Exchange(put), Part::Until { .. }, Part::Exchange(other)] = &parts[..] else {
            panic!("{parts:?}");
        };
        assert_eq!((put.request.as_str(), put.status), ("{\"a\":\n1}", 200));
        assert_eq!(put.full_target(), "DynamoDB_20120810.PutItem");
        assert_eq!(
            (other.full_target().as_str(), other.response.as_str()),
            ("DynamoDB_20120810.X", "")
        );
    }

    #[test]
    fn long_texts_are_written_short() {
        let exchange = |request: &str| Exchange {
            title: String::new(),
            target: String::new(),
            request: request.to_owned(),
            status: 200,
            response: String::new(),
        };
        assert_eq!(exchange("a<<xy*3>>b<<<*2>>").full_request(), "axyxyxyb<<");
        assert_eq!(exchange("<<x>> <<").full_request(), "<<x>> <<");
    }

    #[test]
    fn bad_files_name_the_line() {
        for (text, line) in [("x", 1), ("\n== t\nPutItem", 2), ("== t\nP\n----\nx", 1)] {
            let error = parse(text).unwrap_err();
            assert!(
                matches!(error, GoldenError::Format { line: index, .. } if index == line),
                "{error}"
            );
        }
    }

    #[test]
    fn masks() {
        assert_eq!(
            mask(
                r#"{"CreationDateTime":1.5,"TableId":"x-y","A":"arn:aws:dynamodb:eu:000:table/t/stream/2026-01:00"}"#
            ),
            r#"{"CreationDateTime":"<CreationDateTime>","TableId":"<TableId>","A":"arn:aws:dynamodb:<region>:<account>:table/t/stream/<label>"}"#
        );
        let folder = r#"{"S3KeyPrefix":"p/AWSDynamoDB/0170-beef/data/","b":"AWSDynamoDB/data/x"}"#;
        let masked = r#"{"S3KeyPrefix":"p/AWSDynamoDB/<id>/data/","b":"AWSDynamoDB/data/x"}"#;
        assert_eq!(mask(folder), masked);
        let page = format!(r#"{{"NextToken":"6578706f7274{}"}}"#, "0".repeat(116));
        assert_eq!(mask(&page), r#"{"NextToken":"<page>"}"#);
        assert_eq!(mask("6578706f7274"), "6578706f7274");
        let export = r#"{"A":"arn:aws:dynamodb:eu:000:table/t/export/0170-beef"}"#;
        assert_eq!(
            mask(export),
            r#"{"A":"arn:aws:dynamodb:<region>:<account>:table/t/export/<id>"}"#
        );
        let window = r#"{"EarliestRestorableDateTime":1,"LatestRestorableDateTime":2,"A":3}"#;
        assert_eq!(mask(window), r#"{"A":3}"#);
        let text = "a LatestRestorableDateTime '2026-10-08T23:16:33Z' b";
        assert_eq!(mask(text), "a LatestRestorableDateTime '<LatestRestorableDateTime>' b");
    }
}
