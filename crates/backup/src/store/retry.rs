//! Which requests to an object store are retried, and how often.

use super::StoreError;
use meridian_replica::tasks::backoff::Backoff;
use object_store::Error;
use object_store::path::Path;
use std::error::Error as _;
use std::io::ErrorKind;
use std::time::Duration;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// The backoffs of this many retries total about a minute.
const PERSISTENT_RETRIES_MAX: u32 = 12;

/// The substrings that identify an access denial in an error message. For a refused deletion in an Azure batch, the
/// client library keeps only the status and the reason phrase.
const DENIALS: [&str; 6] = [
    "AccessDenied",
    "AuthorizationFailure",
    "AuthorizationPermissionMismatch",
    "BlobImmutableDueTo",
    "blob is immutable",
    "(code: 403)",
];

/// How often a request is retried while it makes no progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retry {
    /// A client waits for the result, or the caller loses little by starting again.
    Once,
    /// For a minute or more: a failure would discard the work of many earlier requests.
    Persistently,
}

/// The attempts of one request.
pub(super) struct Attempts {
    retry: Retry,
    retries: u32,
    backoff: Backoff,
}

impl Attempts {
    pub(super) fn new(retry: Retry) -> Self {
        Attempts { retry, retries: 0, backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX) }
    }

    /// Waits until the request may be retried, or returns the error if it is final.
    pub(super) async fn back_off(
        &mut self,
        path: &Path,
        error: StoreError,
    ) -> Result<(), StoreError> {
        let retries_max = match self.retry {
            Retry::Once => 1,
            Retry::Persistently => PERSISTENT_RETRIES_MAX,
        };
        if self.retries >= retries_max || !is_transient(&error) {
            return Err(error);
        }
        self.retries += 1;
        metrics::counter!("meridian_object_store_retries_total").increment(1);
        // Only persistent retries are logged. With a single retry, the caller soon reports the failure itself.
        if self.retry == Retry::Persistently {
            tracing::warn!(object = %path, %error, "an object store request failed and will be retried");
        }
        self.backoff.wait().await;
        Ok(())
    }
}

fn is_transient(error: &StoreError) -> bool {
    match error {
        StoreError::Stalled => true,
        StoreError::Failed(error @ Error::Generic { .. }) => {
            !is_missing_bucket(error) && !is_denied(error) && !is_in_cold_storage(error)
        }
        StoreError::Failed(_) => false,
    }
}

/// Whether the text of an error contains one of some codes, which its type does not distinguish.
fn mentions(error: &Error, codes: &[&str]) -> bool {
    let text = error.to_string();
    codes.iter().any(|code| text.contains(code))
}

pub fn is_missing_bucket(error: &Error) -> bool {
    mentions(error, &["NoSuchBucket", "ContainerNotFound"])
}

/// Whether an object must be retrieved from an offline tier of S3 or Azure before it can be read.
pub fn is_in_cold_storage(error: &Error) -> bool {
    mentions(error, &["InvalidObjectState", "BlobArchived"])
}

/// Whether the store, or the file system of a folder, denies access.
pub fn is_denied(error: &Error) -> bool {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    let mut kinds = causes.filter_map(|cause| Some(cause.downcast_ref::<std::io::Error>()?.kind()));
    matches!(error, Error::PermissionDenied { .. } | Error::Unauthenticated { .. })
        || mentions(error, &DENIALS)
        || kinds
            .any(|kind| matches!(kind, ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem))
}
