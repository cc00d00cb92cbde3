//! Tests of `store`, on virtual time, with a store behind a slow link that can fail.

use super::*;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use object_store::memory::InMemory;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectStoreExt, PutMultipartOptions, PutResult, Result,
};
use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const PACKET_BYTES: usize = 32 * 1024;
const OBJECT_BYTES: usize = 4 * 1024 * 1024;

/// What happens to one request.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Unavailable,
    Denied,
    /// The transfer stops after this many packets and never ends.
    StallsAfter(usize),
}

/// A link that all transfers share packet by packet.
#[derive(Debug, Default)]
struct Link {
    bytes_per_s: u64,
    wire: tokio::sync::Mutex<()>,
    carried_bytes: AtomicU64,
    in_flight_bytes: AtomicU64,
    in_flight_bytes_max: AtomicU64,
}

impl Link {
    fn carry(self: &Arc<Self>, bytes: Bytes, stall: Option<usize>) -> BoxStream<'static, Bytes> {
        let size = bytes.len() as u64;
        let in_flight = self.in_flight_bytes.fetch_add(size, Relaxed) + size;
        self.in_flight_bytes_max.fetch_max(in_flight, Relaxed);
        let packets: Vec<Bytes> = bytes.chunks(PACKET_BYTES).map(|p| bytes.slice_ref(p)).collect();
        let link = Arc::clone(self);
        let send = move |(number, packet): (usize, Bytes)| {
            let link = Arc::clone(&link);
            async move {
                if stall == Some(number) {
                    std::future::pending::<()>().await;
                }
                let _turn = link.wire.lock().await;
                let size = packet.len() as u64;
                rt::sleep(Duration::from_millis(size * 1000 / link.bytes_per_s)).await;
                link.carried_bytes.fetch_add(size, Relaxed);
                link.in_flight_bytes.fetch_sub(size, Relaxed);
                packet
            }
        };
        stream::iter(packets).enumerate().then(send).boxed()
    }
}

#[derive(Debug)]
struct Remote {
    objects: InMemory,
    link: Arc<Link>,
    /// For the next requests, in order.
    faults: Mutex<VecDeque<Fault>>,
}

impl Remote {
    /// Fails the request, or returns where it stalls.
    fn next_fault(&self) -> Result<Option<usize>> {
        let failed = |text: &str| Err(Error::Generic { store: "Remote", source: text.into() });
        match self.faults.lock().unwrap().pop_front() {
            None => Ok(None),
            Some(Fault::StallsAfter(packets)) => Ok(Some(packets)),
            Some(Fault::Unavailable) => failed("503 SlowDown"),
            Some(Fault::Denied) => failed("403 AccessDenied"),
        }
    }

    fn fail(&self, faults: &[Fault]) {
        *self.faults.lock().unwrap() = faults.iter().copied().collect();
    }
}

impl std::fmt::Display for Remote {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Remote")
    }
}

#[async_trait]
impl ObjectStore for Remote {
    async fn put_opts(&self, path: &Path, body: PutPayload, how: PutOptions) -> Result<PutResult> {
        self.link.carry(body.clone().into(), self.next_fault()?).count().await;
        self.objects.put_opts(path, body, how).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        how: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.objects.put_multipart_opts(path, how).await
    }

    async fn get_opts(&self, path: &Path, how: GetOptions) -> Result<GetResult> {
        let stall = self.next_fault()?;
        let bytes = self.objects.get_opts(path, how.clone()).await?.bytes().await?;
        let response = self.objects.get_opts(path, how).await?;
        let payload = GetResultPayload::Stream(self.link.carry(bytes, stall).map(Ok).boxed());
        Ok(GetResult { payload, ..response })
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.objects.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let failure = stream::iter(self.next_fault().err().map(Err));
        self.objects.list(prefix).chain(failure).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, how: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, how).await
    }
}

/// An object in which no packet equals the next.
fn content(seed: u8) -> Vec<u8> {
    let packets = (0..OBJECT_BYTES / PACKET_BYTES).map(|n| vec![seed ^ n as u8; PACKET_BYTES]);
    packets.collect::<Vec<_>>().concat()
}

/// A store with the object `a`.
async fn behind_link(bytes_per_s: u64) -> (Store, Arc<Remote>, Path) {
    let link = Arc::new(Link { bytes_per_s, ..Link::default() });
    let remote = Arc::new(Remote { objects: InMemory::new(), link, faults: Mutex::default() });
    let path = Path::from("a");
    remote.objects.put(&path, content(0).into()).await.unwrap();
    (Store::new(Arc::clone(&remote) as _, TrafficLimits::new(STALL_TIMEOUT)), remote, path)
}

async fn get(store: &Store, path: &Path, retry: Retry) -> Result<Vec<u8>, StoreError> {
    let wanted =
        DownloadRequest { range: None, e_tag: None, expected_bytes: OBJECT_BYTES as u64, retry };
    Ok(store.get(path, wanted).await?.unwrap().bytes)
}

#[tokio::test(start_paused = true)]
async fn transfers_over_a_slow_link_are_bounded_and_each_is_sent_once() {
    const TRANSFERS: usize = 12;
    // Each transfer takes several times the stall timeout.
    let (store, remote, path) = behind_link(400_000).await;
    let downloads = join_all((0..TRANSFERS).map(|_| get(&store, &path, Retry::Once))).await;
    assert!(downloads.into_iter().all(|bytes| bytes.unwrap() == content(0)));
    let put = |bytes| store.put(&path, bytes, PutMode::Overwrite, Retry::Once);
    let uploads = join_all((0..TRANSFERS).map(|_| put(content(1))));
    let small = async {
        let start = rt::now();
        put(vec![0]).await.unwrap();
        start.elapsed()
    };
    let (uploads, small) = tokio::join!(biased; uploads, small);
    assert!(uploads.iter().all(Result::is_ok));
    assert!(small < Duration::from_secs(1), "a small request waited {small:?}");
    assert_eq!(remote.link.carried_bytes.load(Relaxed), (2 * TRANSFERS * OBJECT_BYTES + 1) as u64);
    assert!(remote.link.in_flight_bytes_max.load(Relaxed) <= u64::from(IN_FLIGHT_BYTES_MAX));
}

#[tokio::test(start_paused = true)]
async fn a_download_resumes_for_as_long_as_it_makes_progress() {
    let (store, remote, path) = behind_link(8_000_000).await;
    remote.fail(&[Fault::StallsAfter(3); 20]);
    assert!(get(&store, &path, Retry::Once).await.unwrap() == content(0));
    assert_eq!(remote.link.carried_bytes.load(Relaxed), OBJECT_BYTES as u64);

    remote.fail(&[Fault::StallsAfter(0); 20]);
    let start = rt::now();
    assert!(matches!(get(&store, &path, Retry::Once).await, Err(StoreError::Stalled)));
    assert_eq!(start.elapsed().as_secs(), 2 * STALL_TIMEOUT.as_secs());
}

#[tokio::test(start_paused = true)]
async fn a_download_starts_again_if_the_object_was_overwritten() {
    let (store, remote, path) = behind_link(8_000_000).await;
    remote.fail(&[Fault::StallsAfter(3)]);
    let overwrite = async {
        rt::sleep(STALL_TIMEOUT / 2).await;
        remote.objects.put(&path, content(1).into()).await.unwrap();
    };
    let (bytes, ()) = tokio::join!(get(&store, &path, Retry::Once), overwrite);
    assert!(bytes.unwrap() == content(1));
}

#[tokio::test(start_paused = true)]
async fn transient_failures_are_retried_and_others_are_not() {
    let (store, remote, path) = behind_link(8_000_000).await;
    let put = |retry| store.put(&path, content(0), PutMode::Overwrite, retry);
    let outage = [[Fault::Unavailable, Fault::StallsAfter(0)]; 5].concat();
    for (retry, succeeds) in [(Retry::Persistently, true), (Retry::Once, false)] {
        remote.fail(&outage);
        assert_eq!(get(&store, &path, retry).await.is_ok(), succeeds);
        remote.fail(&outage[..3]);
        assert_eq!(put(retry).await.is_ok(), succeeds);
    }
    remote.fail(&outage);
    assert!(matches!(put(Retry::Persistently).await, Err(StoreError::Stalled)));
    remote.fail(&[Fault::Unavailable; 100]);
    assert!(put(Retry::Persistently).await.is_err());
    remote.fail(&[Fault::Denied]);
    assert!(get(&store, &path, Retry::Persistently).await.is_err());
    remote.fail(&[Fault::Unavailable]);
    assert_eq!(store.list(&Path::default(), None, Some).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_range_of_a_file_is_read_in_pieces() {
    let folder = tempfile::tempdir().unwrap();
    let files = crate::buckets::open_folder(folder.path());
    let store = Store::new(files, TrafficLimits::new(Duration::from_secs(600)));
    let path = Path::from("a");
    std::fs::write(folder.path().join("a"), content(0)).unwrap();
    let range = Some(70_001..u64::from(u32::MAX));
    let wanted = DownloadRequest { range, e_tag: None, expected_bytes: 0, retry: Retry::Once };
    assert!(store.get(&path, wanted).await.unwrap().unwrap().bytes == content(0)[70_001..]);
}
