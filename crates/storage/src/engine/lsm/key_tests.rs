//! Rows for which another data key is chosen than the tree's own.

use super::tests::{choose, key, open_with, work};
use super::*;
use crate::Range;
use crate::cipher::tests::cipher_with;
use crate::sim_disk::SimDisk;

/// Writes every `step`th row of three kinds.
fn fill(tree: &Tree, step: usize) {
    let mut batch = Batch::new();
    (0..300).step_by(step).for_each(|n| batch.put(key(n), vec![5; 40]));
    tree.write(batch).unwrap();
    tree.persist().unwrap();
}

fn needed(disk: &SimDisk) -> Vec<u32> {
    Tree::data_keys(Arc::new(disk.clone()), cipher_with(1, &[])).unwrap().into_iter().collect()
}

/// The tree's own key reads every row but those of the second kind.
fn assert_hidden(disk: &SimDisk, step: usize) {
    let tree = open_with(disk, Some(cipher_with(1, &[]))).unwrap();
    for n in (0..300).step_by(step) {
        match tree.get(&key(n)) {
            Err(StorageError::NoKey { .. }) => assert_eq!(n / 100, 1),
            read => assert!(n / 100 != 1 && read.unwrap().is_some(), "{n}"),
        }
    }
    assert_eq!(tree.damage(), None);
}

#[test]
fn rows_keep_their_key_in_merges_before_the_owner_has_chosen_again() {
    // Many blocks of a kind, and kinds that would share one.
    for step in [1, 100] {
        let disk = SimDisk::default();
        let cipher = cipher_with(1, &[2]);
        let tree = open_with(&disk, Some(cipher.clone())).unwrap();
        choose(&cipher, 1, 2);
        (0..3).for_each(|_| fill(&tree, step));
        assert_eq!(tree.plain_bytes(), 0);
        drop(tree);
        assert_hidden(&disk, step);
        let tree = open_with(&disk, Some(cipher_with(1, &[2]))).unwrap();
        work(&tree, 255);
        assert_eq!(tree.backlog().1, 1);
        drop(tree);
        assert_hidden(&disk, step);
    }
}

#[test]
fn rows_are_rewritten_with_the_chosen_key() {
    for step in [1, 100] {
        let disk = SimDisk::default();
        fill(&open_with(&disk, Some(cipher_with(1, &[]))).unwrap(), step);
        for number in [2, 3] {
            let cipher = cipher_with(1, &[2, 3]);
            let tree = open_with(&disk, Some(cipher.clone())).unwrap();
            choose(&cipher, 1, number);
            assert!(tree.plain_bytes() > 0);
            work(&tree, 255);
            assert_eq!((tree.plain_bytes(), needed(&disk)), (0, vec![1, number]));
            drop(tree);
            assert_hidden(&disk, step);
        }
    }
}

#[test]
fn loaded_rows_have_their_key() {
    let disk = SimDisk::default();
    let cipher = cipher_with(1, &[2]);
    let tree = open_with(&disk, Some(cipher.clone())).unwrap();
    choose(&cipher, 1, 2);
    let mut load = tree.load(&[Range::all()]);
    (0..300).for_each(|n| load.push(&key(n), b"value").unwrap());
    load.finish(None).unwrap();
    drop((load, tree));
    assert_hidden(&disk, 1);
}
