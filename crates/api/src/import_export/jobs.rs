//! What exports, imports and bulk puts share: ARNs, buckets and pagination tokens.
//!
//! Tested by `exports.txt`, `imports.txt` and `cluster_tests/backup/jobs.rs`. The error messages are DynamoDB's.

use meridian_base::hex;
use meridian_control::region::{BucketLocation, JobId};
use meridian_wire::arn::{ACCOUNT_ID, Arn, table_arn};
use meridian_wire::{ApiError, Fields};

use crate::errors::{invalid_parameter_error, validation_error};

/// The default number of jobs in a page.
const DEFAULT_PAGE_SIZE: usize = 10;
/// The length of a pagination token. The SDKs reject shorter tokens for imports.
const TOKEN_CHARACTERS: usize = 128;
/// The pattern of a bucket name, as it appears in DynamoDB's error message.
const BUCKET_PATTERN: &str = r"^[a-z0-9A-Z]+[\.\-\w]*[a-z0-9A-Z]+$";
/// The pattern of a `ClientToken`.
const TOKEN_PATTERN: &str = r"^[^\$]+$";

/// The kind of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Export,
    Import,
    BulkOperation,
}

impl Kind {
    /// The name used in ARNs.
    fn name(self) -> &'static str {
        match self {
            Kind::Export => "export",
            Kind::Import => "import",
            Kind::BulkOperation => "bulk-operation",
        }
    }

    /// The name used in error messages.
    fn title(self) -> &'static str {
        match self {
            Kind::Export => "Export",
            Kind::Import => "Import",
            Kind::BulkOperation => "Bulk operation",
        }
    }

    fn not_found(self, reason: &str) -> ApiError {
        let text = format!("{} not found: {reason}", self.title());
        match self {
            Kind::Export => ApiError::ExportNotFound(text),
            Kind::Import => ApiError::ImportNotFound(text),
            Kind::BulkOperation => {
                ApiError::ResourceNotFound(format!("Requested resource not found: {reason}"))
            }
        }
    }

    /// The error for an unknown job.
    pub fn unknown_job_error(self, arn: &str) -> ApiError {
        self.not_found(&format!("{} not found: {arn}", self.title()))
    }
}

/// Returns the ARN of a job of a table.
pub fn job_arn(kind: Kind, region: &str, table: &str, id: JobId) -> String {
    format!("{}/{}/{id}", table_arn(region, table), kind.name())
}

/// Parses the ARN of a job in this region, and returns the table name and the job id.
pub fn read_arn<'a>(kind: Kind, region: &str, arn: &'a str) -> Result<(&'a str, JobId), ApiError> {
    let malformed = || validation_error(format!("Invalid {} ARN", kind.title()));
    let (parts, resource) = split(arn).ok_or_else(malformed)?;
    let marker = format!("/{}/", kind.name());
    let (table, id) = resource.split_once(&marker).ok_or_else(malformed)?;
    check_account(&parts)?;
    if parts.region != region {
        let reason = format!("Invalid {} arn", kind.name());
        return Err(kind.not_found(&reason));
    }
    let id = id.parse().map_err(|_| kind.unknown_job_error(arn))?;
    Ok((table, id))
}

/// Reads `TableArn` and returns the table name. The region is ignored, because applications still
/// name the old region after a failover.
pub fn read_table_arn(arn: &str) -> Result<&str, ApiError> {
    let malformed = || invalid_parameter_error("tableArn is not a valid ARN");
    let (parts, resource) = split(arn).ok_or_else(malformed)?;
    if resource.contains('/') {
        return Err(validation_error("Invalid Request: Table ARN is invalid."));
    }
    check_account(&parts)?;
    Ok(resource)
}

/// Refuses the ARN of another account.
pub fn check_account(arn: &Arn<'_>) -> Result<(), ApiError> {
    if arn.account == ACCOUNT_ID {
        return Ok(());
    }
    Err(access_denied_error())
}

/// The generic `AccessDeniedException`.
pub fn access_denied_error() -> ApiError {
    ApiError::AccessDenied("Access is denied".to_owned())
}

/// Parses the ARN of a table or of a subresource. Also returns the part after `table/`.
fn split(arn: &str) -> Option<(Arn<'_>, &str)> {
    let parts = Arn::parse(arn)?;
    Some((parts, parts.table_resource()?))
}

/// DynamoDB's error for a value that does not match its pattern.
pub fn pattern_mismatch_error(value: &str, path: &str, pattern: &str) -> ApiError {
    validation_error(format!(
        "1 validation error detected: Value '{value}' at '{path}' failed to satisfy constraint: \
         Member must satisfy regular expression pattern: {pattern}"
    ))
}

/// Takes `ClientToken`.
pub fn take_token(fields: &mut Fields) -> Result<Option<String>, ApiError> {
    let token = fields.take_text("ClientToken");
    match token.as_deref() {
        Some(text) if text.is_empty() || text.contains('$') => {
            Err(pattern_mismatch_error(text, "clientToken", TOKEN_PATTERN))
        }
        Some(_) | None => Ok(token),
    }
}

/// Takes `S3SseAlgorithm` and `S3SseKmsKeyId`.
pub fn take_encryption(fields: &mut Fields) -> Result<(Option<String>, Option<String>), ApiError> {
    let sse_algorithm = fields.take_text("S3SseAlgorithm");
    let sse_key = fields.take_text("S3SseKmsKeyId");
    if sse_key.is_some() && sse_algorithm.as_deref() != Some("KMS") {
        return Err(validation_error(
            "Invalid Request: KMS Key Id is not supported for this encryption type",
        ));
    }
    Ok((sse_algorithm, sse_key))
}

/// Whether a bucket name is valid.
pub fn is_bucket_name(name: &str) -> bool {
    let bytes = name.as_bytes();
    let outer = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    let inner = |byte: &u8| byte.is_ascii_alphanumeric() || b"._-".contains(byte);
    bytes.len() > 1 && outer(bytes.first()) && outer(bytes.last()) && bytes.iter().all(inner)
}

/// Whether an object key prefix is valid. Some stores reject names with control characters, or with a path segment that
/// is empty, `.` or `..`.
pub fn is_prefix(prefix: &str) -> bool {
    let parts = prefix.strip_prefix('/').unwrap_or(prefix);
    let parts = parts.strip_suffix('/').unwrap_or(parts);
    let is_part = |part: &str| {
        !["", ".", ".."].contains(&part) && !part.bytes().any(|byte| byte.is_ascii_control())
    };
    parts.is_empty() || parts.split('/').all(is_part)
}

/// Takes a bucket, its owner and a prefix from a structure. `path` identifies the bucket member in error messages.
pub fn take_location(
    fields: &mut Fields,
    prefix: &str,
    path: &str,
) -> Result<BucketLocation, ApiError> {
    let bucket = fields.take_text("S3Bucket").unwrap_or_default();
    if !is_bucket_name(&bucket) {
        return Err(pattern_mismatch_error(&bucket, path, BUCKET_PATTERN));
    }
    let owner = fields.take_text("S3BucketOwner");
    let specified = fields.take_text(prefix);
    if let Some(specified) = specified.as_deref().filter(|specified| !is_prefix(specified)) {
        return Err(validation_error(format!(
            "Invalid Request: {prefix} '{specified}' has a part that is empty, '.' or '..', or a control \
             character; this server has no objects of such names"
        )));
    }
    Ok(BucketLocation { bucket, owner, prefix: specified })
}

/// The pagination parameters of a list of jobs, which is ordered newest first.
pub struct Page {
    kind: Kind,
    /// The last job of the previous page.
    pub after: Option<JobId>,
    /// The maximum number of jobs in the page.
    pub limit: usize,
}

impl Page {
    /// Takes the parameters of a page out of a request.
    pub fn take(kind: Kind, fields: &mut Fields, limit: &str) -> Result<Self, ApiError> {
        let limit = fields.take_number(limit).and_then(|limit| usize::try_from(limit).ok());
        let token = fields.take_text("NextToken");
        let after = token.map(|token| {
            let read = read_token(kind, &token);
            read.ok_or_else(|| {
                validation_error(format!("Invalid Request: Provided nextToken is invalid: {token}"))
            })
        });
        Ok(Page { kind, after: after.transpose()?, limit: limit.unwrap_or(DEFAULT_PAGE_SIZE) })
    }

    /// Returns the last job of the page if another page follows. The caller must fetch one job more than the limit.
    pub fn last<'a, T>(&self, found: &'a [T]) -> Option<&'a T> {
        let last = self.limit.checked_sub(1).and_then(|index| found.get(index));
        last.filter(|_| found.len() > self.limit)
    }

    /// Returns the token for the page that follows the job `last`.
    pub fn token(&self, last: JobId) -> String {
        let text = format!("{}{last}", self.kind.name());
        let digits = hex::encode(text.as_bytes());
        format!("{digits:0<TOKEN_CHARACTERS$}")
    }
}

fn read_token(kind: Kind, token: &str) -> Option<JobId> {
    if token.len() != TOKEN_CHARACTERS {
        return None;
    }
    let text = String::from_utf8(hex::decode(token)?).ok()?;
    text.trim_end_matches('\0').strip_prefix(kind.name())?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: JobId = JobId { at_ms: 1_700_000_000_123, random: 0xbeef };

    #[test]
    fn arns_are_read_as_they_are_made() {
        let arn = job_arn(Kind::Export, "r", "music", ID);
        assert_eq!(
            arn,
            "arn:aws:dynamodb:r:000000000000:table/music/export/01700000000123-0000beef"
        );
        assert_eq!(read_arn(Kind::Export, "r", &arn), Ok(("music", ID)));
        let name =
            |region: &str, arn: &str| read_arn(Kind::Export, region, arn).unwrap_err().row().name;
        assert_eq!(name("other", &arn), "ExportNotFoundException");
        assert_eq!(name("r", &arn.replace("0000beef", "0000BEEF")), "ExportNotFoundException");
        assert_eq!(
            name("r", &arn.replace("000000000000", "123456789012")),
            "AccessDeniedException"
        );
        assert_eq!(name("r", &arn.replace("export", "import")), "ValidationException");
        assert_eq!(name("r", "arn:aws:s3:::x/export/y"), "ValidationException");
    }

    #[test]
    fn prefixes_are_parts_between_slashes() {
        for good in ["", "/", "a", "a/b/", "/a", "données/~#%[x]", "..a/.b", "a b"] {
            assert!(is_prefix(good), "{good}");
        }
        for bad in ["a//b", "a//", "//a", "a/./b", "..", "a/..", "a\nb", "a\u{7f}"] {
            assert!(!is_prefix(bad), "{bad:?}");
        }
    }

    #[test]
    fn tokens_are_long_and_of_one_kind() {
        let page = |kind| Page { kind, after: None, limit: 1 };
        let token = page(Kind::Import).token(ID);
        assert_eq!(token.len(), TOKEN_CHARACTERS);
        assert_eq!(read_token(Kind::Import, &token), Some(ID));
        assert_eq!(read_token(Kind::Export, &token), None);
        for other in ["", "x", &token[1..], &token.replace('0', "g"), &"é".repeat(64)] {
            assert_eq!(read_token(Kind::Import, other), None, "{other}");
        }
    }
}
