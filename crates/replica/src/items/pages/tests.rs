//! Pages of a table with slow partitions, in virtual time.

use super::*;
use crate::items::REQUEST_TIMEOUT;
use meridian_base::limits::PAGE_BYTES_MAX;
use std::collections::BTreeMap;
use std::sync::Mutex;

const PARTITIONS: u16 = 300;
/// The time to wake a partition whose last leader is down.
const ELECTION: Duration = Duration::from_millis(400);

/// Partition `n` can hold only the key `n`.
#[derive(Default)]
struct Table {
    keys: Vec<Vec<u8>>,
    wake: Duration,
    round_trip: Duration,
    unavailable: Option<Vec<u8>>,
    reads: Mutex<BTreeMap<Vec<u8>, u32>>,
}

fn key(number: u16) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

impl Partitions for Table {
    type Partition = KeyRange;

    fn range(partition: &KeyRange) -> &KeyRange {
        partition
    }

    fn overlapping(&self, range: &KeyRange) -> Result<Vec<KeyRange>, ItemError> {
        let all = (0..PARTITIONS).map(|n| KeyRange { start: key(n), end: Some(key(n + 1)) });
        Ok(all.filter(|partition| partition.overlaps(range)).collect())
    }

    async fn read(&self, partition: &KeyRange, request: &PageRequest) -> Result<Page, ItemError> {
        let key = partition.start.clone();
        if self.unavailable.as_ref() == Some(&key) {
            rt::sleep(REQUEST_TIMEOUT).await;
            return Err(ItemError::Unavailable);
        }
        let reads =
            *self.reads.lock().unwrap().entry(key.clone()).and_modify(|n| *n += 1).or_insert(1);
        rt::sleep(if reads == 1 { self.wake + self.round_trip } else { self.round_trip }).await;
        let scanned = u32::from(self.keys.contains(&key) && range_of(request).contains(&key));
        let resume = (request.limit == Some(scanned)).then_some(key);
        Ok(Page { scanned, count: scanned, resume, ..Page::default() })
    }
}

fn request(start: Bound<Vec<u8>>, limit: Option<u32>) -> PageRequest {
    let end = Bound::Unbounded;
    let bytes_max = PAGE_BYTES_MAX;
    PageRequest {
        start,
        end,
        reverse: false,
        limit,
        bytes_max,
        filter: None,
        count_only: true,
        index: None,
        vectors: Default::default(),
    }
}

/// The counts of all pages, each of which must arrive within the request timeout.
async fn scan(table: &Table) -> Vec<u32> {
    let mut counts = Vec::new();
    let mut next = Some(Bound::Unbounded);
    while let Some(start) = next {
        let page = rt::timeout(REQUEST_TIMEOUT, assemble(table, request(start, None), true)).await;
        let page = page.expect("the page is late").unwrap();
        counts.push(page.count);
        next = page.resume.map(Bound::Excluded);
    }
    counts
}

#[tokio::test(start_paused = true)]
async fn a_scan_of_hundreds_of_sleeping_partitions_meets_its_deadline() {
    for keys in [vec![], vec![key(PARTITIONS - 1)], (0..PARTITIONS).map(key).collect()] {
        let table = Table { keys, wake: ELECTION, ..Table::default() };
        assert_eq!(scan(&table).await.iter().sum::<u32>() as usize, table.keys.len());
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_of_distant_partitions_continues_in_further_pages() {
    let keys = (0..PARTITIONS).step_by(2).map(key).collect();
    let table = Table { keys, round_trip: Duration::from_millis(100), ..Table::default() };
    assert_eq!(scan(&table).await.iter().sum::<u32>(), 150);
}

#[tokio::test(start_paused = true)]
async fn a_fast_scan_reads_each_partition_once() {
    let table = Table { keys: (0..PARTITIONS).map(key).collect(), ..Table::default() };
    assert_eq!(scan(&table).await, [300]);
    assert!(table.reads.lock().unwrap().values().all(|reads| *reads == 1));
}

#[tokio::test(start_paused = true)]
async fn a_slow_scan_of_few_partitions_is_one_page() {
    let keys = (0..PARTITIONS).map(key).collect();
    let table = Table { keys, round_trip: TIME_BUDGET, ..Table::default() };
    let last_eight = request(Bound::Included(key(PARTITIONS - 8)), None);
    let page = assemble(&table, last_eight, true).await.unwrap();
    assert_eq!((page.count, page.resume), (8, None));
}

#[tokio::test(start_paused = true)]
async fn an_unavailable_partition_fails_only_the_page_that_reaches_it() {
    let keys = vec![key(1)];
    let unavailable = Some(key(2));
    let table = || Table {
        keys: keys.clone(),
        unavailable: unavailable.clone(),
        wake: ELECTION,
        ..Table::default()
    };
    let began = rt::now();
    let page = assemble(&table(), request(Bound::Unbounded, Some(1)), true).await.unwrap();
    assert_eq!(page.resume, Some(key(1)));
    assert!(began.elapsed() < REQUEST_TIMEOUT);
    let next = assemble(&table(), request(Bound::Excluded(key(1)), None), true).await;
    assert!(matches!(next, Err(ItemError::Unavailable)));
}
