//! A tree against ordered maps, with crashes and failures of the disk wherever they may happen.

use super::*;
use crate::engine::{Control, Range, View};
use crate::sim_disk::SimDisk;
use crate::{Disk, DiskFile};
use proptest::prelude::*;
use std::ops::Bound;

type Map = BTreeMap<Vec<u8>, Vec<u8>>;

/// So small that a few hundred keys make files with several sections, and runs that are compacted.
const SMALL: Sizes =
    Sizes { memtable: 12_000, table: 16_000, block: 200, cache: 20_000, open_files: 16 };
const KEYS: u16 = 300;

pub(super) fn key(n: u16) -> Vec<u8> {
    // Of three kinds, as those of tables.
    let kind = n % KEYS / 100;
    format!("kind-{kind:04}-{:05}", n % KEYS).into_bytes()
}

fn open(disk: &SimDisk) -> Result<Arc<Tree>, StorageError> {
    open_with(disk, None)
}

pub(super) fn open_with(disk: &SimDisk, cipher: Option<Cipher>) -> Result<Arc<Tree>, StorageError> {
    Tree::open(Arc::new(disk.clone()), SMALL, cipher).map(Arc::new)
}

pub(super) fn choose(cipher: &Cipher, kind: u8, number: u32) {
    cipher.choose(|choice| {
        choice.by_prefix.insert(format!("kind-{kind:04}").into_bytes(), number);
        choice.is_decided = true;
    });
}

fn rows_of(scan: impl FnOnce(&mut dyn FnMut(&[u8], &[u8]) -> Control)) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    scan(&mut |key, value| {
        rows.push((key.to_vec(), value.to_vec()));
        Control::Continue(())
    });
    rows
}

fn map(tree: &Tree) -> Map {
    rows_of(|visit| tree.scan(&Range::all(), visit).unwrap()).into_iter().collect()
}

#[derive(Debug, Clone)]
enum Step {
    /// Sets or removes keys in one batch.
    Write(Vec<(u16, Option<u16>)>),
    Persist,
    /// Lets the owner work so often.
    Work(u8),
    View,
    DropView,
    /// Scans often enough that the deleted keys are purged.
    Scans,
    /// Replaces the keys of a kind.
    Load(u8, Vec<u16>),
    /// Loses what was not synced, but for some of it. With a number, first stops a recovery after that many syncs.
    Crash(u64, Option<u64>),
    Kill,
    /// The next processes encrypt.
    Encrypt,
    /// Chooses a data key for a kind.
    Choose(u8, u32),
    /// The disk is full, or its syncs fail after some more.
    Full(bool),
    FailSyncs(u8),
}

fn step() -> impl Strategy<Value = Step> {
    let change = (0..KEYS, proptest::option::weighted(0.8, 0u16..400));
    prop_oneof![
        12 => proptest::collection::vec(change, 1..60).prop_map(Step::Write),
        3 => (0..KEYS, 4u16..100).prop_map(|(n, len)| Step::Write((n..n + len).map(|n| (n, None)).collect())),
        2 => Just(Step::Persist),
        8 => (1u8..30).prop_map(Step::Work),
        1 => Just(Step::View),
        3 => Just(Step::Scans),
        1 => Just(Step::DropView),
        1 => (0u8..3, proptest::collection::vec(0u16..100, 0..60)).prop_map(|(k, n)| Step::Load(k, n)),
        3 => (any::<u64>(), proptest::option::of(0..3u64)).prop_map(|(seed, syncs)| Step::Crash(seed, syncs)),
        1 => Just(Step::Kill),
        1 => Just(Step::Encrypt),
        2 => (0u8..3, 1u32..4).prop_map(|(kind, number)| Step::Choose(kind, number)),
        1 => any::<bool>().prop_map(Step::Full),
        1 => (0u8..9).prop_map(Step::FailSyncs),
    ]
}

/// Calls the owner's work in turn; errors are what the disk was told to give.
pub(super) fn work(tree: &Tree, times: u8) {
    for _ in 0..times {
        let done = [
            Ok(tree.purge_skipped()),
            tree.survey(),
            tree.flush(),
            tree.compact(),
            tree.remove_obsolete_file(),
            tree.scrub().map(|read| read > 0),
        ];
        for error in done.into_iter().filter_map(Result::err) {
            assert!(!matches!(error, StorageError::Corrupt { .. }), "{error}");
        }
    }
}

/// What a tree may hold after a crash: the state at the last persist, and those after each batch since.
struct Model {
    states: Vec<Map>,
}

impl Model {
    fn now(&self) -> &Map {
        self.states.last().unwrap()
    }

    fn persisted(&mut self) {
        self.states.drain(..self.states.len() - 1);
    }
}

fn run(steps: &[Step]) {
    let mut disk = SimDisk::default();
    let mut tree = open(&disk).unwrap();
    let mut cipher = None::<Cipher>;
    let mut model = Model { states: vec![Map::new()] };
    let mut views: Vec<(TreeView, Map)> = Vec::new();
    for step in steps {
        match step {
            Step::Write(changes) => {
                let mut batch = Batch::new();
                let mut state = model.now().clone();
                for (n, len) in changes {
                    match len {
                        Some(len) => {
                            let value = n.to_be_bytes().repeat(usize::from(*len) / 2);
                            state.insert(key(*n), value.clone());
                            batch.put(key(*n), value);
                        }
                        None => {
                            state.remove(&key(*n));
                            batch.delete(key(*n));
                        }
                    }
                }
                if tree.write(batch).is_ok() {
                    model.states.push(state);
                }
            }
            Step::Persist => {
                if tree.persist().is_ok() {
                    model.persisted();
                }
            }
            Step::Work(times) => work(&tree, *times),
            Step::View => views.push((tree.view(), model.now().clone())),
            Step::Scans => (0..20).for_each(|_| drop(map(&tree))),
            Step::DropView => drop(views.pop()),
            Step::Load(kind, numbers) => {
                let range = Range::prefix(format!("kind-{kind:04}").as_bytes());
                let mut load = tree.load(std::slice::from_ref(&range));
                let mut state = model.now().clone();
                let bounds = (range.start.clone(), range.end.clone());
                state.retain(|key, _| !std::ops::RangeBounds::contains(&bounds, key));
                let numbers: BTreeSet<u16> =
                    numbers.iter().map(|n| u16::from(*kind) * 100 + n).collect();
                let rows: Map = numbers.into_iter().map(|n| (key(n), vec![7; 300])).collect();
                let pushed = rows.iter().try_for_each(|(key, value)| load.push(key, value));
                state.extend(rows);
                if pushed.and_then(|()| load.finish(None)).is_ok() {
                    model.states = vec![state];
                } else {
                    assert!(model.now() == &map(&tree), "a load that failed has changed something");
                    // Its record may be there all the same, once the process has ended.
                    model.states.push(state);
                    views.clear();
                    disk = disk.kill();
                    tree = reopen(&disk, tree, &mut model, &cipher);
                }
            }
            Step::Crash(seed, syncs) => {
                views.clear();
                if let Some(syncs) = syncs {
                    disk = disk.kill();
                    disk.fail_syncs_after(*syncs);
                    let _ = open_with(&disk, cipher.clone());
                }
                let mut seed = *seed | 1;
                let keep = |most: usize| {
                    seed ^= seed << 13;
                    seed ^= seed >> 7;
                    seed ^= seed << 17;
                    usize::try_from(seed % (most as u64 + 1)).unwrap()
                };
                disk = disk.crash_by_sector(keep);
                tree = reopen(&disk, tree, &mut model, &cipher);
            }
            Step::Kill | Step::Encrypt => {
                if matches!(step, Step::Encrypt) {
                    // The first time with one key, later with three.
                    let others: &[u8] = if cipher.is_none() { &[] } else { &[2, 3] };
                    cipher = Some(crate::cipher::tests::cipher_with(1, others));
                }
                views.clear();
                disk = disk.kill();
                tree = reopen(&disk, tree, &mut model, &cipher);
            }
            Step::Choose(kind, number) => cipher.iter().for_each(|c| choose(c, *kind, *number)),
            Step::Full(full) => disk.set_capacity(full.then_some(0)),
            Step::FailSyncs(after) => disk.fail_syncs_after(u64::from(*after)),
        }
        assert!(&map(&tree) == model.now(), "after {step:?}");
        let backwards = Range::all().reversed();
        let mut rows = rows_of(|visit| tree.scan(&backwards, visit).unwrap());
        rows.reverse();
        assert!(rows.into_iter().collect::<Map>() == *model.now(), "backwards after {step:?}");
        for n in (0..KEYS).step_by(7) {
            assert_eq!(tree.get(&key(n)).unwrap().as_ref(), model.now().get(&key(n)));
        }
        for (view, seen) in &views {
            let rows = rows_of(|visit| view.scan(Range::all(), visit).unwrap());
            assert!(&rows.into_iter().collect::<Map>() == seen, "a view after {step:?}");
        }
    }
}

/// Opens what a process has left, and finds out which of the possible states it is.
fn reopen(
    disk: &SimDisk,
    before: Arc<Tree>,
    model: &mut Model,
    cipher: &Option<Cipher>,
) -> Arc<Tree> {
    drop(before);
    disk.set_capacity(None);
    disk.set_fail_syncs(false);
    let tree = open_with(disk, cipher.clone()).unwrap();
    let found = map(&tree);
    let at = model.states.iter().rposition(|state| *state == found);
    assert!(at.is_some(), "{} rows: no state since the last persist", found.len());
    model.states = vec![found];
    tree
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    #[test]
    fn it_behaves_as_a_map_whatever_the_disk_does(
        steps in proptest::collection::vec(step(), 1..60),
    ) {
        run(&steps);
    }
}

#[test]
fn merging_ends_with_few_files_and_little_waste() {
    let disk = SimDisk::default();
    let tree = open(&disk).unwrap();
    for round in 0..200u16 {
        let mut batch = Batch::new();
        (0..KEYS).step_by(3).for_each(|n| batch.put(key(n * 7 + round), vec![1; 100]));
        tree.write(batch).unwrap();
        work(&tree, 4);
    }
    tree.persist().unwrap();
    while tree.compact().unwrap() || tree.remove_obsolete_file().unwrap() {}
    let live: usize = map(&tree).iter().map(|(key, value)| key.len() + value.len()).sum();
    assert!(tree.disk_bytes() < 4 * live as u64, "{} bytes for {live}", tree.disk_bytes());
    assert!(tree.read_state().run_set.runs.len() < 2 * plan::RUNS_PER_COMPACTION);
}

#[test]
fn an_unreadable_block_is_damage_only_if_the_volume_works_and_a_rebuild_is_possible() {
    for (is_attached, can_rebuild) in [(false, true), (true, false), (true, true)] {
        let disk = SimDisk::default();
        let tree = open(&disk).unwrap();
        let mut batch = Batch::new();
        batch.put(key(1), [1]);
        tree.write(batch).unwrap();
        tree.persist().unwrap();
        disk.set_fail_reads(true);
        disk.set_fail_writes(!is_attached);
        tree.get(&key(1)).unwrap_err();
        tree.recheck_read_failure(can_rebuild);
        let is_damaged = is_attached && can_rebuild;
        assert_eq!(tree.damage().is_some(), is_damaged);
        assert!(tree.read_failure().is_some());
        disk.set_fail_reads(false);
        disk.set_fail_writes(false);
        assert_eq!(matches!(open(&disk), Err(StorageError::Corrupt { .. })), is_damaged);
    }
}

#[test]
fn errors_of_background_work_are_reported_with_their_cause() {
    let disk = SimDisk::default();
    let tree = open(&disk).unwrap();
    let write = || {
        let mut batch = Batch::new();
        batch.put(key(1), [1]);
        tree.write(batch).unwrap();
    };
    write();
    tree.persist().unwrap();
    disk.set_fail_reads(true);
    tree.scrub().unwrap_err();
    assert!(tree.read_failure().unwrap().contains("Input/output error"));
    disk.set_fail_reads(false);
    tree.recheck_read_failure(true);
    assert_eq!((tree.read_failure(), tree.damage()), (None, None));

    write();
    disk.set_fail_writes(true);
    (0..10).for_each(|_| drop(tree.persist().unwrap_err()));
    let error = tree.persist().unwrap_err();
    assert!(matches!(error, StorageError::Poisoned(_)), "{error}");
    assert!(error.to_string().contains("a simulated write failure"), "{error}");
}

fn holds(disk: &SimDisk, text: &[u8]) -> bool {
    let has = |name: &String| disk.contents(name).unwrap().windows(text.len()).any(|w| w == text);
    disk.list().unwrap().iter().any(has)
}

#[test]
fn merges_encrypt_what_was_written_before() {
    let disk = SimDisk::default();
    let cipher = || Some(crate::cipher::tests::cipher(1));
    let fill = |tree: &Tree, from: u16| {
        let mut batch = Batch::new();
        (from..from + 30).for_each(|n| batch.put(key(n), b"value".repeat(90)));
        tree.write(batch).unwrap();
        tree.persist().unwrap();
    };
    let tree = open(&disk).unwrap();
    (0..8).for_each(|n| fill(&tree, n * 30));
    while tree.compact().unwrap() || tree.remove_obsolete_file().unwrap() {}
    assert!(holds(&disk, b"value") && holds(&disk, b"kind-0") && tree.plain_bytes() == 0);
    let before = map(&tree);
    drop(tree);
    let tree = open_with(&disk, cipher()).unwrap();
    let mut plain = tree.plain_bytes();
    assert!(plain > 0 && plain == tree.disk_bytes());
    while tree.compact().unwrap() || tree.remove_obsolete_file().unwrap() {
        assert!(tree.plain_bytes() <= plain);
        plain = tree.plain_bytes();
    }
    assert!(plain == 0 && !holds(&disk, b"value") && !holds(&disk, b"kind-0"));
    fill(&tree, 250);
    assert!(!holds(&disk, b"value") && !holds(&disk, b"kind-0"));
    drop(tree);
    // Without its key it is neither read nor changed, and not damaged.
    let files = || -> Vec<_> {
        disk.list().unwrap().iter().map(|name| (name.clone(), disk.contents(name))).collect()
    };
    let sealed = files();
    for other in [None, Some(crate::cipher::tests::cipher(2))] {
        let refused = open_with(&disk, other).map(drop).unwrap_err();
        assert!(matches!(refused, StorageError::NoKey { .. }), "{refused}");
    }
    assert!(files() == sealed);
    assert!(map(&open_with(&disk, cipher()).unwrap()).len() > before.len());
}

thread_local! {
    /// Whether the syncs of this thread take their time.
    static IS_SLOW: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// A disk on which manifest syncs are slow in some threads.
struct SlowDisk(SimDisk);

struct SlowFile(Arc<dyn DiskFile>);

impl SlowDisk {
    fn wrap(&self, name: &str, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        if name.starts_with("list-") { Arc::new(SlowFile(file)) } else { file }
    }
}

impl Disk for SlowDisk {
    fn path(&self) -> &std::path::Path {
        self.0.path()
    }
    fn list(&self) -> std::io::Result<Vec<String>> {
        self.0.list()
    }
    fn create(&self, name: &str) -> std::io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(name, self.0.create(name)?))
    }
    fn open(&self, name: &str) -> std::io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(name, self.0.open(name)?))
    }
    fn remove(&self, name: &str) -> std::io::Result<()> {
        self.0.remove(name)
    }
    fn sync_dir(&self) -> std::io::Result<()> {
        self.0.sync_dir()
    }
}

impl DiskFile for SlowFile {
    fn len(&self) -> std::io::Result<u64> {
        self.0.len()
    }
    fn write_at(&self, offset: u64, bytes: &[u8]) -> std::io::Result<()> {
        self.0.write_at(offset, bytes)
    }
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> std::io::Result<()> {
        self.0.read_at(offset, buffer)
    }
    fn set_len(&self, len: u64) -> std::io::Result<()> {
        self.0.set_len(len)
    }
    fn sync(&self) -> std::io::Result<()> {
        if IS_SLOW.get() {
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        self.0.sync()
    }
}

/// While a bulk load's edit is being synced, a compaction of the data that it replaces finishes.
#[test]
fn a_merge_brings_nothing_back_that_is_replaced_at_that_moment() {
    let disk = Arc::new(SlowDisk(SimDisk::default()));
    let tree = Arc::new(Tree::open(disk, SMALL, None).unwrap());
    for round in 0..20u8 {
        for part in 0..4u16 {
            let mut batch = Batch::new();
            (0..KEYS).filter(|n| n % 4 == part).for_each(|n| batch.put(key(n), vec![round; 100]));
            tree.write(batch).unwrap();
            tree.persist().unwrap();
        }
        // A compaction is in the middle of a file.
        for _ in 0..round * 3 {
            tree.compact().unwrap();
        }
        let is_loaded = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_loaded.load(Ordering::Relaxed) {
                    tree.compact().unwrap();
                }
            });
            IS_SLOW.set(true);
            tree.load(&[Range::prefix(b"kind-0001")]).finish(None).unwrap();
            IS_SLOW.set(false);
            is_loaded.store(true, Ordering::Relaxed);
        });
        assert_eq!(map(&tree).len(), 200, "round {round}");
    }
}

#[test]
fn filters_and_blocks_stay_within_the_cache_limit() {
    let sizes = Sizes { memtable: 1 << 20, table: 1 << 20, block: 1024, ..SMALL };
    let tree = Arc::new(Tree::open(Arc::new(SimDisk::new("tree")), sizes, None).unwrap());
    let key = |n: u32| n.to_be_bytes().to_vec();
    // Ten files, whose filters together are almost twice the limit.
    for first in (0..40_000).step_by(4000) {
        let start = Bound::Included(key(first));
        let end = Bound::Excluded(key(first + 4000));
        let mut load = tree.load(&[Range { start, end, reverse: false }]);
        (first..first + 4000).step_by(2).for_each(|n| load.push(&key(n), b"v").unwrap());
        load.finish(None).unwrap();
    }
    let filtered = |n: u32| {
        let hash = bloom_filter::hash(&key(n));
        let read_state = tree.read_state();
        let tables = read_state.run_set.pieces().filter(|piece| piece.span.contains(&key(n)));
        tables.filter(|piece| !piece.table.may_contain(hash).unwrap()).count()
    };
    assert_eq!(filtered(1), 0, "the filter of the first file was evicted");
    for n in (0..40_000).step_by(7) {
        assert_eq!(tree.get(&key(n)).unwrap().is_some(), n % 2 == 0);
        assert!(tree.files.cached_bytes() <= sizes.cache);
    }
    assert!((1..200).step_by(2).map(filtered).sum::<usize>() > 80, "it is reloaded on demand");
}

#[test]
fn indexes_hold_short_separators_and_keys_between_blocks_are_handled() {
    let tree = open(&SimDisk::new("tree")).unwrap();
    let prefix = |n: u16| format!("kind-0000-{n:04}").into_bytes();
    let long = |n: u16| [prefix(n), vec![b'x'; 50]].concat();
    let stored: Map = (0..200).step_by(2).map(|n| (long(n), vec![7; 30])).collect();
    let mut batch = Batch::new();
    stored.iter().for_each(|(key, value)| batch.put(key.clone(), value.clone()));
    tree.write(batch).unwrap();
    tree.persist().unwrap();

    let index = tree.read_state().run_set.pieces().next().unwrap().table.index(0).unwrap();
    assert!(index.count() > 1 && index.row(0).0.len() <= prefix(0).len());
    for probe in (0..200).flat_map(|n| [prefix(n), long(n)]) {
        assert_eq!(tree.get(&probe).unwrap().as_ref(), stored.get(&probe));
        let from = (Bound::Included(probe.clone()), Bound::Unbounded);
        for (start, end) in [from, (Bound::Unbounded, Bound::Excluded(probe))] {
            let within = stored.range((start.clone(), end.clone()));
            let mut expected: Vec<_> = within.map(|(k, v)| (k.clone(), v.clone())).collect();
            for reverse in [false, true] {
                let range = Range { start: start.clone(), end: end.clone(), reverse };
                assert_eq!(rows_of(|visit| tree.scan(&range, visit).unwrap()), expected);
                expected.reverse();
            }
        }
    }
}

#[test]
fn recovery_deletes_no_table_before_its_manifest_is_durable() {
    let replace_all = |tree: &Arc<Tree>| {
        let mut load = tree.load(&[Range::all()]);
        load.push(&key(1), b"v")?;
        load.finish(None)
    };
    for syncs in 0..5 {
        let disk = SimDisk::new("tree");
        let tree = open(&disk).unwrap();
        replace_all(&tree).unwrap();
        disk.fail_syncs_after(syncs);
        let _ = replace_all(&tree);
        let disk = disk.kill();
        disk.set_fail_syncs(true);
        assert!(open(&disk).is_err());
        // Changes of names survive, and unsynced bytes do not.
        let disk = disk.crash(|unsynced| usize::from(unsynced == 1));
        disk.set_fail_syncs(false);
        assert_eq!(map(&open(&disk).unwrap()).len(), 1, "after {syncs} syncs");
    }
}

#[test]
fn a_tree_opens_on_a_disk_that_an_unlisted_table_has_filled() {
    let disk = SimDisk::new("tree");
    drop(open(&disk).unwrap());
    disk.set_contents("table-9", vec![0; 10_000]);
    disk.set_capacity(Some(10_000));
    assert!(map(&open(&disk).unwrap()).is_empty());
}
