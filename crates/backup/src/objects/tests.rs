//! Tests of `objects`: which data keys are made, and which are used; listings.

use crate::objects::*;
use crate::store::TrafficLimits;
use crate::workspace::MEMORY_BYTES_DEFAULT;
use meridian_base::{BackupId, TableId};
use object_store::memory::InMemory;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use std::sync::atomic::{AtomicU64, Ordering};

const DAY_MS: u64 = 24 * 3600 * 1000;

struct Wall(AtomicU64);

impl Clock for Wall {
    fn now_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

struct World {
    store: Arc<InMemory>,
    wall: Arc<Wall>,
}

impl World {
    fn new() -> Self {
        let wall = Arc::new(Wall(AtomicU64::new(20_000 * DAY_MS)));
        World { store: Arc::new(InMemory::new()), wall }
    }

    /// The objects as a node that was just started sees them.
    fn objects(&self, master: u8) -> Objects {
        self.objects_of(Subject::Table(TableId(9)), master)
    }

    fn objects_of(&self, subject: Subject, master: u8) -> Objects {
        let prefix = Prefix { cluster: "c".into(), region: "r".into(), subject };
        let master = MasterKey::new([master; 32]);
        let store = Store::new(Arc::clone(&self.store) as _, TrafficLimits::new(STALL_TIMEOUT));
        let workspace = Workspace::new(MEMORY_BYTES_DEFAULT, None);
        Objects::new(store, workspace, master, prefix, Arc::clone(&self.wall) as _)
    }

    fn pass(&self, days: u64) {
        self.wall.0.fetch_add(days * DAY_MS, Ordering::Relaxed);
    }

    async fn keys(&self) -> usize {
        self.objects(1).list("keys").await.unwrap().len()
    }
}

fn meta(at_ms: u64) -> ObjectName {
    ObjectName::Meta { at_ms }
}

#[tokio::test]
async fn a_backup_that_is_repaired_much_later_keeps_its_only_data_key() {
    let world = World::new();
    let copy = || world.objects_of(Subject::Backup(BackupId(1)), 1);
    copy().put(&meta(1), Vec::new()).await.unwrap();
    world.pass(31);
    copy().put(&meta(1), Vec::new()).await.unwrap();
    assert_eq!(copy().list("keys").await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_data_key_is_followed_by_another_in_time_and_opens_what_it_sealed() {
    let world = World::new();
    let one = world.objects(1);
    let other = world.objects(1);
    one.put(&meta(1), b"first".to_vec()).await.unwrap();
    other.put(&meta(2), b"second".to_vec()).await.unwrap();
    world.pass(29);
    one.put(&meta(3), b"third".to_vec()).await.unwrap();
    assert_eq!(world.keys().await, 1);
    world.pass(2);
    one.put(&meta(4), b"fourth".to_vec()).await.unwrap();
    other.put(&meta(5), b"fifth".to_vec()).await.unwrap();
    assert_eq!(world.keys().await, 2);
    let fresh = world.objects(1);
    for (at_ms, plain) in [(1, "first"), (3, "third"), (5, "fifth")] {
        assert_eq!(fresh.get_required(&meta(at_ms)).await.unwrap(), plain.as_bytes());
    }
    fresh.put(&meta(6), Vec::new()).await.unwrap();
    assert_eq!(world.keys().await, 2);
}

#[tokio::test]
async fn a_lost_key_is_not_replaced_under_its_number_and_another_master_key_makes_none() {
    let world = World::new();
    let one = world.objects(1);
    one.put(&meta(1), b"first".to_vec()).await.unwrap();
    world.pass(31);
    for master in [2, 3] {
        let foreign = world.objects(master);
        let refused = foreign.put(&meta(2), Vec::new()).await.unwrap_err();
        assert!(
            matches!(refused, ObjectError::Archive(ArchiveError::WrongKey { .. })),
            "{refused}"
        );
    }
    let lost = world.objects(1).list("keys").await.unwrap()[0];
    one.delete(&[lost]).await.unwrap();
    world.objects(1).put(&meta(3), b"third".to_vec()).await.unwrap();
    assert!(
        one.verify_and_repair_keys().await.unwrap().is_some(),
        "who has it puts it there again"
    );
    let fresh = world.objects(1);
    assert_eq!(fresh.get_required(&meta(1)).await.unwrap(), b"first");
    assert_eq!(fresh.get_required(&meta(3)).await.unwrap(), b"third");
    assert_eq!(world.keys().await, 2);
}

#[tokio::test]
async fn a_long_listing_may_take_longer_than_one_call() {
    let world = World::new();
    let partition = PartitionId(16);
    let changes = 40;
    let name = |first: u64| ObjectName::Log {
        partition,
        first: Position(first),
        last: Position(first + SEGMENT_CHANGES_MAX - 1),
    };
    let names: Vec<ObjectName> = (0..changes).map(|n| name(1 + n * SEGMENT_CHANGES_MAX)).collect();
    let quick = world.objects(1);
    for name in &names {
        quick.put(name, Vec::new()).await.unwrap();
    }
    let wait_list_per_entry = Duration::from_millis(10);
    let config = ThrottleConfig { wait_list_per_entry, ..ThrottleConfig::default() };
    let mut slow = world.objects(1);
    let throttled = Arc::new(ThrottledStore::new(world.store.fork(), config));
    slow.store = Store::new(throttled, TrafficLimits::new(Duration::from_millis(100)));
    assert_eq!(slow.segments(partition, Position(0)).await.unwrap(), names);
    // Of those that end before a position only the last may be listed.
    for (after, expected) in [(1, 0), (SEGMENT_CHANGES_MAX, 1), (5 * SEGMENT_CHANGES_MAX + 7, 5)] {
        assert_eq!(slow.segments(partition, Position(after)).await.unwrap(), names[expected..]);
    }
    slow.delete_all().await.unwrap();
}
