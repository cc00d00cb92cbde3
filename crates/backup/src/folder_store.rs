//! A folder as an object store. The folder may be the root of a volume, so listings of its top level omit `lost+found`
//! and hidden entries such as `.snapshot`, which are often unreadable and never objects.
//!
//! # Invariants
//!
//! - A request never creates the folder, and fails while it is missing: its mount may be missing too.
//! - A request fails while the file system on which the folder was last found is unmounted. With a record file that
//!   stores the mount point, this also holds after a restart.
//! - A request first opens the directory that contains its object or prefix. An NFS client remembers for up to a minute
//!   that a name was missing, unless the name's directory is opened, and would hide what other nodes have stored since.
//! - A mount that hangs blocks a bounded number of threads.
//!
//! Tested below.

use async_trait::async_trait;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use meridian_runtime as rt;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use tokio::sync::Semaphore;

/// The maximum number of threads that look up the folder concurrently.
const LOOKUPS_MAX: usize = 8;
/// The first line of a record. The folder and its mount point follow, each on a line.
const RECORD_FORMAT: &str = "1";

#[derive(Debug, Clone)]
pub struct FolderStore {
    root: PathBuf,
    /// The mount point of the file system on which the folder was last found.
    mount_point: Arc<Mutex<Option<PathBuf>>>,
    /// The file that keeps `mount_point` across restarts.
    record: Option<PathBuf>,
    lookups: Arc<Semaphore>,
}

impl FolderStore {
    pub(crate) fn new(root: PathBuf) -> Self {
        let lookups = Arc::new(Semaphore::new(LOOKUPS_MAX));
        FolderStore { root, mount_point: Arc::default(), record: None, lookups }
    }

    /// A store that remembers in the file `record` where it has found its folder. It does not access the folder.
    pub fn with_record(root: PathBuf, record: PathBuf) -> Self {
        let store = FolderStore::new(root);
        let text = std::fs::read_to_string(&record).unwrap_or_default();
        let known = text.strip_prefix(&store.record_header()).and_then(|it| it.strip_suffix('\n'));
        let mount_point = Arc::new(Mutex::new(known.map(PathBuf::from)));
        FolderStore { mount_point, record: Some(record), ..store }
    }

    /// Looks for the folder, and creates it if it has never been found. Blocks while its mount hangs.
    pub fn prepare(&self) -> std::io::Result<()> {
        let is_new = self.mount_point.lock().expect("the lock is not poisoned").is_none();
        let created = if is_new { std::fs::create_dir_all(&self.root) } else { Ok(()) };
        created.and_then(|()| self.locate()).map(drop)
    }

    fn record_header(&self) -> String {
        format!("{RECORD_FORMAT}\n{}\n", self.root.display())
    }

    fn write_record(&self, mount_point: &std::path::Path) -> std::io::Result<()> {
        let Some(record) = &self.record else { return Ok(()) };
        let text = format!("{}{}\n", self.record_header(), mount_point.display());
        let draft = record.with_extension("new");
        std::fs::write(&draft, text)?;
        std::fs::File::open(&draft)?.sync_all()?;
        std::fs::rename(draft, record)
    }

    /// The files in the folder, if it is available. A lookup of `wanted` then gets a current result.
    async fn files(&self, wanted: Option<&Path>) -> Result<LocalFileSystem> {
        let wanted = wanted.cloned().unwrap_or_default();
        let permit = Arc::clone(&self.lookups).acquire_owned().await;
        let store = self.clone();
        let root = rt::blocking(move || {
            // The thread keeps the permit even if the request times out.
            let _permit = permit;
            let root = store.locate().map_err(|error| {
                // Convert the error to text, so that callers do not mistake it for a missing object or a denied
                // request.
                let text = format!(
                    "the directory {} is not available: {error}; mount or create it",
                    store.root.display()
                );
                Error::Generic { store: "LocalFileSystem", source: text.into() }
            });
            let root = root?;
            let open = |directory: &std::path::Path| std::fs::read_dir(directory).map(drop);
            refresh(&root, &wanted, open).map_err(|error| {
                let text = format!("cannot look up {wanted} in {}: {error}", root.display());
                Error::Generic { store: "LocalFileSystem", source: text.into() }
            })?;
            LocalFileSystem::new_with_prefix(root)
        });
        Ok(root.await?.with_fsync(true))
    }

    fn locate(&self) -> std::io::Result<PathBuf> {
        let root = std::fs::canonicalize(&self.root)?;
        if !root.metadata()?.is_dir() {
            return Err(ErrorKind::NotADirectory.into());
        }
        let current = mount_point(&root, |path| Ok(path.metadata()?.dev()))?;
        let mut known = self.mount_point.lock().expect("the lock is not poisoned");
        if let Some(last) = known.as_deref().filter(|it| *it != current && it.starts_with(current))
        {
            let advice = self.record.as_ref().map(|record| {
                format!(" (if that is intended, delete {} and restart the node)", record.display())
            });
            let text =
                format!("{} is no longer mounted{}", last.display(), advice.unwrap_or_default());
            return Err(std::io::Error::other(text));
        }
        if known.as_deref() != Some(current)
            && let Err(error) = self.write_record(current)
        {
            tracing::warn!(%error, file = ?self.record, "cannot record the mount point of a directory");
        }
        *known = Some(current.to_owned());
        Ok(root)
    }

    /// A stream that begins once the folder has been found.
    fn stream<T: Send + 'static>(
        &self,
        prefix: Option<Path>,
        begin: impl FnOnce(LocalFileSystem) -> BoxStream<'static, Result<T>> + Send + 'static,
    ) -> BoxStream<'static, Result<T>> {
        let store = self.clone();
        stream::once(async move { store.files(prefix.as_ref()).await.map(begin) })
            .try_flatten()
            .boxed()
    }
}

/// Opens the directory that contains `wanted`, which makes a network file system check the names that it has cached for
/// that directory. If the directory seems to be missing itself, its ancestors are opened first.
fn refresh(
    root: &std::path::Path,
    wanted: &Path,
    mut open: impl FnMut(&std::path::Path) -> std::io::Result<()>,
) -> std::io::Result<()> {
    let target = root.join(wanted.as_ref());
    let mut missing = Vec::new();
    let mut outcome = Ok(());
    for directory in target.ancestors().skip(1).take_while(|it| it.starts_with(root)) {
        outcome = open(directory);
        if !outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            break;
        }
        missing.push(directory);
    }
    match outcome.and_then(|()| missing.into_iter().rev().try_for_each(open)) {
        // The request itself reports these, if they affect it.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound
                    | ErrorKind::NotADirectory
                    | ErrorKind::PermissionDenied
                    | ErrorKind::InvalidFilename
            ) =>
        {
            Ok(())
        }
        outcome => outcome,
    }
}

/// The highest ancestor of a directory that is on the same device. It never guesses: a result below the real mount
/// point would make every later lookup resemble an unmount.
fn mount_point(
    directory: &std::path::Path,
    mut device_of: impl FnMut(&std::path::Path) -> std::io::Result<u64>,
) -> std::io::Result<&std::path::Path> {
    let device = device_of(directory)?;
    let mut highest = directory;
    while let Some(parent) = highest.parent()
        && device_of(parent)? == device
    {
        highest = parent;
    }
    if device_of(directory)? != device {
        return Err(std::io::Error::other("its file system was mounted or unmounted just now"));
    }
    Ok(highest)
}

fn is_top(prefix: Option<&Path>) -> bool {
    prefix.is_none_or(|prefix| prefix.as_ref().is_empty())
}

fn belongs_to_volume(entry: &Path) -> bool {
    entry.as_ref() == "lost+found" || entry.as_ref().starts_with('.')
}

impl std::fmt::Display for FolderStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FolderStore({})", self.root.display())
    }
}

#[async_trait]
impl ObjectStore for FolderStore {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.files(Some(path)).await?.put_opts(path, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.files(Some(path)).await?.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.files(Some(path)).await?.get_opts(path, options).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.files(Some(from)).await?.copy_opts(from, to, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let refreshed = paths.and_then(move |path| {
            let store = store.clone();
            async move {
                store.files(Some(&path)).await?;
                Ok(path)
            }
        });
        let refreshed = refreshed.boxed();
        self.stream(None, |files| files.delete_stream(refreshed))
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        if !is_top(prefix) {
            let prefix = prefix.cloned();
            return self.stream(prefix.clone(), move |files| files.list(prefix.as_ref()));
        }
        let store = self.clone();
        let listing = async move {
            let top = store.list_with_delimiter(None).await?;
            let below =
                stream::iter(top.common_prefixes).flat_map(move |folder| store.list(Some(&folder)));
            Result::<_>::Ok(stream::iter(top.objects).map(Ok).chain(below))
        };
        stream::once(listing).try_flatten().boxed()
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let offset = offset.clone();
        if !is_top(prefix) {
            let prefix = prefix.cloned();
            return self.stream(prefix.clone(), move |files| {
                files.list_with_offset(prefix.as_ref(), &offset)
            });
        }
        self.list(None)
            .try_filter(move |object| std::future::ready(object.location > offset))
            .boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let mut listed = self.files(prefix).await?.list_with_delimiter(prefix).await?;
        if is_top(prefix) {
            listed.common_prefixes.retain(|folder| !belongs_to_volume(folder));
            listed.objects.retain(|object| !belongs_to_volume(&object.location));
        }
        Ok(listed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::ObjectStoreExt;

    #[tokio::test]
    async fn a_missing_folder_fails_every_request_until_it_returns() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("vault");
        let object = Path::from("a/b");
        let store = FolderStore::new(root.clone());
        for _ in 0..2 {
            let errors = [
                store.put(&object, "x".into()).await.unwrap_err(),
                store.get(&object).await.unwrap_err(),
                store.delete(&object).await.unwrap_err(),
                store.list(Some(&Path::from("a"))).try_next().await.unwrap_err(),
                store.list_with_delimiter(None).await.unwrap_err(),
            ];
            for error in errors {
                assert!(matches!(error, Error::Generic { .. }), "{error:?}");
                assert!(error.to_string().contains("vault is not available"), "{error}");
            }
            std::fs::create_dir(&root).unwrap();
            store.put(&object, "x".into()).await.unwrap();
            std::fs::remove_dir_all(&root).unwrap();
        }
    }

    #[tokio::test]
    async fn the_directory_that_an_unmount_uncovers_is_not_used() {
        let folder = tempfile::tempdir().unwrap();
        let store = FolderStore::new(folder.path().to_owned());
        *store.mount_point.lock().unwrap() = Some(folder.path().canonicalize().unwrap());
        let error = store.put(&Path::from("a"), "x".into()).await.unwrap_err();
        assert!(error.to_string().contains("is no longer mounted"), "{error}");
    }

    #[test]
    fn a_folder_that_was_found_before_a_restart_is_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let base = folder.path().canonicalize().unwrap();
        let root = base.join("mount/archive");
        let record = base.join("record");
        let start =
            |root: &PathBuf| FolderStore::with_record(root.clone(), record.clone()).prepare();
        start(&root).unwrap();
        std::fs::remove_dir(&root).unwrap();
        assert!(start(&root).is_err() && !root.exists());
        std::fs::create_dir(&root).unwrap();
        start(&root).unwrap();

        // The folder was a mount point itself.
        std::fs::write(&record, format!("1\n{0}\n{0}\n", root.display())).unwrap();
        assert!(start(&root).unwrap_err().to_string().contains("is no longer mounted"));
        start(&base.join("another")).unwrap();
    }

    #[test]
    fn a_disturbed_search_for_the_mount_point_has_no_result() {
        let search = |devices: &[Option<u64>]| {
            let mut devices = devices.iter().copied();
            let device_of = |_: &_| devices.next().unwrap().ok_or(ErrorKind::TimedOut.into());
            mount_point(std::path::Path::new("/mnt/far/vault"), device_of).ok()?.to_str()
        };
        assert_eq!(search(&[Some(2), Some(2), Some(1), Some(2)]), Some("/mnt/far"));
        assert_eq!(search(&[Some(2), None, Some(2)]), None, "a lookup fails");
        assert_eq!(search(&[Some(2), Some(1), Some(1)]), None, "it is unmounted meanwhile");
    }

    #[test]
    fn a_lookup_opens_every_directory_whose_cached_names_could_hide_its_target() {
        // As with NFS, `hidden` and everything below it seem to be missing until its parent is opened.
        let opened = |wanted: &str, hidden: &str| {
            let mut hidden = Some(std::path::Path::new(hidden));
            let mut opened = Vec::new();
            let open = |directory: &std::path::Path| -> std::io::Result<()> {
                if hidden.is_some_and(|it| directory.starts_with(it)) || directory.ends_with("none")
                {
                    return Err(ErrorKind::NotFound.into());
                }
                hidden.take_if(|it| it.parent() == Some(directory));
                opened.push(directory.display().to_string());
                Ok(())
            };
            refresh(std::path::Path::new("/r"), &Path::from(wanted), open).unwrap();
            opened
        };
        assert_eq!(opened("t/p/pins", "/r/t/p/pins"), ["/r/t/p"]);
        assert_eq!(opened("t/p/pins", "/r/t"), ["/r", "/r/t", "/r/t/p"]);
        assert_eq!(opened("t/none/pins", "/r/t"), ["/r", "/r/t"]);
        assert!(opened("", "/r/t").is_empty());
        let stale = |_: &std::path::Path| Err(ErrorKind::StaleNetworkFileHandle.into());
        assert!(refresh(std::path::Path::new("/r"), &Path::from("t"), stale).is_err());
    }

    #[tokio::test]
    async fn entries_of_the_volume_are_not_objects() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["a.csv", "in/b.csv", ".DS_Store", ".snapshot/daily/a.csv", "lost+found/12"] {
            let file = folder.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, "x").unwrap();
        }
        let store = crate::buckets::open_folder(folder.path());
        let listed = store.list(None).map_ok(|object| object.location.to_string());
        assert_eq!(listed.try_collect::<Vec<_>>().await.unwrap(), ["a.csv", "in/b.csv"]);
        let top = store.list_with_delimiter(Some(&Path::from(""))).await.unwrap();
        assert_eq!(top.common_prefixes, [Path::from("in")]);
    }
}
