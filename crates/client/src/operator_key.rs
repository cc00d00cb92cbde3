//! The access key of `drill --access-key-file`. It replaces all other credentials of the process.

use crate::AccessKey;
use std::path::Path;
use std::sync::OnceLock;

static KEY: OnceLock<AccessKey> = OnceLock::new();

/// Reads the file once, because it may be a pipe. To be called before any client is created.
pub fn install(file: Option<&Path>) -> anyhow::Result<()> {
    if let Some(file) = file
        && KEY.get().is_none()
    {
        let key = AccessKey::read(file)?;
        KEY.get_or_init(|| key);
    }
    Ok(())
}

pub fn get() -> Option<&'static AccessKey> {
    KEY.get()
}
