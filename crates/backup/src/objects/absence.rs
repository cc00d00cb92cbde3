//! Confirms that a lookup has found nothing, before that leads to a deletion or to a report of damage.
//!
//! Tested by `backups/tests/absence.rs`.

use super::{ObjectError, Objects};
use meridian_archive::ObjectName;

/// The result of a read or a listing.
pub(crate) trait Lookup {
    fn found_nothing(&self) -> bool;
}

impl<T> Lookup for Option<T> {
    fn found_nothing(&self) -> bool {
        self.is_none()
    }
}

impl<T> Lookup for Vec<T> {
    fn found_nothing(&self) -> bool {
        self.is_empty()
    }
}

/// Runs a lookup, and runs it again if it has found nothing.
pub(crate) async fn confirm_absence<T: Lookup, E, F: Future<Output = Result<T, E>>>(
    lookup: impl Fn() -> F,
) -> Result<T, E> {
    let first = lookup().await?;
    if !first.found_nothing() {
        return Ok(first);
    }
    lookup().await
}

impl Objects {
    /// Like [`Objects::list`], for a caller that draws a conclusion from an empty listing.
    pub(crate) async fn list_confirmed(&self, under: &str) -> Result<Vec<ObjectName>, ObjectError> {
        confirm_absence(|| self.list(under)).await
    }

    /// The bytes of an object as they are stored, for a caller that draws a conclusion from their absence.
    pub(crate) async fn read_confirmed(
        &self,
        name: &ObjectName,
    ) -> Result<Option<Vec<u8>>, ObjectError> {
        confirm_absence(|| self.read(name, None)).await
    }
}
