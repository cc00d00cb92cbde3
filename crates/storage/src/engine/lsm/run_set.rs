//! The mapping from key spans to parts of table files.
//!
//! A tree is a list of sorted runs, newest first. A run consists of non-overlapping pieces, each a
//! key span of one table file. An entry in a newer run takes precedence. Every change is an
//! [`Edit`], which cuts spans out of runs and adds pieces.
//!
//! # Invariants
//!
//! - The pieces of a run are in key order and do not overlap.
//! - The same edits always produce the same runs, so the manifest stores only edits.
//!
//! Tested below against a map, and through the tree.

use super::span::{KeyPrefix, Span, key_prefix};
use std::ops::Range;
use std::sync::Arc;

/// A span of keys in one table file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece<T> {
    pub table: T,
    /// The live keys. The file may also contain obsolete keys outside of this span.
    pub span: Span,
}

/// A sorted run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run<T> {
    /// A newer run has a higher number.
    pub number: u64,
    /// In the order of their keys.
    pub pieces: Vec<Piece<T>>,
    /// The prefixes of their end keys, which are cheaper to search than the pieces themselves.
    ends: Vec<KeyPrefix>,
}

/// The sorted runs of a tree, newest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunSet<T> {
    pub runs: Vec<Arc<Run<T>>>,
}

/// A span that is removed from a range of runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    /// The number of the oldest run.
    pub oldest: u64,
    /// The number of the newest run.
    pub newest: u64,
    pub span: Span,
}

/// A change of a [`RunSet`]. The cuts are applied before the pieces are added.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edit<T> {
    pub cuts: Vec<Cut>,
    /// The new pieces, each with the number of its run.
    pub adds: Vec<(u64, Piece<T>)>,
}

impl<T> Default for Edit<T> {
    fn default() -> Self {
        Edit { cuts: Vec::new(), adds: Vec::new() }
    }
}

impl<T> Default for RunSet<T> {
    fn default() -> Self {
        RunSet { runs: Vec::new() }
    }
}

impl<T> Run<T> {
    fn new(number: u64, pieces: Vec<Piece<T>>) -> Run<T> {
        let ends = pieces.iter().map(end_prefix).collect();
        Run { number, pieces, ends }
    }

    fn replace(&mut self, positions: Range<usize>, pieces: Vec<Piece<T>>) {
        self.ends.splice(positions.clone(), pieces.iter().map(end_prefix));
        self.pieces.splice(positions, pieces);
    }

    /// The index of the piece that contains a key, or else of the first piece above the key.
    pub fn piece_of(&self, key: &[u8]) -> usize {
        let wanted = key_prefix(key);
        let mut index = self.ends.partition_point(|end| *end < wanted);
        let is_below = |piece: &Piece<T>| piece.span.end.as_ref().is_some_and(|end| **end <= *key);
        while self.pieces.get(index).is_some_and(is_below) {
            index += 1;
        }
        index
    }

    /// The pieces that may have keys of a span.
    pub fn pieces_in(&self, span: &Span) -> &[Piece<T>] {
        self.pieces.get(self.positions_in(span)).unwrap_or_default()
    }

    fn positions_in(&self, span: &Span) -> Range<usize> {
        let ends = |end: &Vec<u8>| self.pieces.partition_point(|piece| piece.span.start < *end);
        self.piece_of(&span.start)..span.end.as_ref().map_or(self.pieces.len(), ends)
    }
}

impl<T: Clone> RunSet<T> {
    /// Returns the runs after an edit. Each changed run is copied once, however many cuts and pieces affect it.
    pub fn edited(&self, edit: &Edit<T>) -> RunSet<T> {
        let mut runs = self.runs.clone();
        for cut in edit.cuts.iter().filter(|cut| !cut.span.is_empty()) {
            for run in &mut runs {
                let is_affected = (cut.oldest..=cut.newest).contains(&run.number);
                if is_affected && !run.pieces_in(&cut.span).is_empty() {
                    let positions = run.positions_in(&cut.span);
                    let rest = without(&run.pieces[positions.clone()], &cut.span);
                    Arc::make_mut(run).replace(positions, rest);
                }
            }
        }
        for (number, piece) in &edit.adds {
            let index = runs.partition_point(|run| run.number > *number);
            if runs.get(index).is_none_or(|run| run.number != *number) {
                runs.insert(index, Arc::new(Run::new(*number, Vec::new())));
            }
            let position = runs[index].piece_of(&piece.span.start);
            Arc::make_mut(&mut runs[index]).replace(position..position, vec![piece.clone()]);
        }
        runs.retain(|run| !run.pieces.is_empty());
        RunSet { runs }
    }

    /// The edit that creates these runs from an empty set.
    pub fn as_edit(&self) -> Edit<T> {
        let pieces = |run: &Arc<Run<T>>| -> Vec<(u64, Piece<T>)> {
            run.pieces.iter().map(|piece| (run.number, piece.clone())).collect()
        };
        Edit { cuts: Vec::new(), adds: self.runs.iter().flat_map(pieces).collect() }
    }

    /// Returns the same runs with each table converted by `convert`.
    pub fn map<U>(&self, mut convert: impl FnMut(&T) -> U) -> RunSet<U> {
        let mut piece =
            |piece: &Piece<T>| Piece { table: convert(&piece.table), span: piece.span.clone() };
        let run = |run: &Arc<Run<T>>| {
            let pieces = run.pieces.iter().map(&mut piece).collect();
            Arc::new(Run::new(run.number, pieces))
        };
        RunSet { runs: self.runs.iter().map(run).collect() }
    }

    /// Whether the runs are ordered newest first, and the pieces of each run are in key order without overlaps.
    pub fn is_ordered(&self) -> bool {
        let precedes = |a: &Piece<T>, b: &Piece<T>| {
            a.span.end.as_ref().is_some_and(|end| *end <= b.span.start)
        };
        self.runs.is_sorted_by(|a, b| a.number > b.number)
            && self.runs.iter().all(|run| run.pieces.is_sorted_by(precedes))
    }

    pub fn pieces(&self) -> impl Iterator<Item = &Piece<T>> {
        self.runs.iter().flat_map(|run| &run.pieces)
    }
}

fn end_prefix<T>(piece: &Piece<T>) -> KeyPrefix {
    piece.span.end.as_deref().map_or([u64::MAX; 3], key_prefix)
}

fn without<T: Clone>(pieces: &[Piece<T>], span: &Span) -> Vec<Piece<T>> {
    let rest = |piece: &Piece<T>| {
        let table = piece.table.clone();
        let parts = if piece.span.intersection(span).is_empty() {
            vec![piece.span.clone()]
        } else {
            piece.span.without(span).into_iter().filter(|part| !part.is_empty()).collect()
        };
        parts.into_iter().map(move |span| Piece { table: table.clone(), span })
    };
    pieces.iter().flat_map(rest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::cell::Cell;
    use std::collections::BTreeMap;

    const KEYS: u8 = 12;

    fn span(from: u8, upto: u8) -> Span {
        Span { start: vec![from], end: (upto < KEYS).then(|| vec![upto]) }
    }

    /// Which table each run names for each key.
    fn table_of(run_set: &RunSet<u64>) -> BTreeMap<(u64, u8), u64> {
        let mut found = BTreeMap::new();
        for run in &run_set.runs {
            for key in 0..KEYS {
                let piece = run.pieces.get(run.piece_of(&[key]));
                if let Some(piece) = piece.filter(|piece| piece.span.contains(&[key])) {
                    found.insert((run.number, key), piece.table);
                }
            }
        }
        found
    }

    #[test]
    fn an_edit_copies_a_run_only_once() {
        struct Counted<'a>(&'a Cell<usize>);
        impl Clone for Counted<'_> {
            fn clone(&self) -> Self {
                self.0.set(self.0.get() + 1);
                Counted(self.0)
            }
        }
        let copies = Cell::new(0);
        let spans = || (0..200).map(|key| Span { start: vec![key], end: Some(vec![key + 1]) });
        let edit = Edit {
            cuts: spans().map(|span| Cut { oldest: 1, newest: 1, span }).collect(),
            adds: spans().map(|span| (1, Piece { table: Counted(&copies), span })).collect(),
        };
        let replaced = RunSet::default().edited(&edit).edited(&edit);
        assert_eq!(replaced.pieces().count(), 200);
        assert!(copies.get() <= 5 * 200, "{} copies", copies.get());
    }

    proptest! {
        #[test]
        fn edits_do_what_they_say_of_each_key(
            edits in proptest::collection::vec((0u8..KEYS, 1u8..KEYS, 1u64..5, 1u64..5), 1..30),
        ) {
            let mut run_set = RunSet::default();
            let mut model = BTreeMap::new();
            for (table, (from, len, one, other)) in (1u64..).zip(edits) {
                let upto = (from + len).min(KEYS);
                let oldest = one.min(other);
                let newest = one.max(other);
                let cut = Cut { oldest, newest, span: span(from, upto) };
                // Where it is added, nothing stands.
                let adds = match table % 3 {
                    0 => Vec::new(),
                    _ => vec![(oldest, Piece { table, span: span(from, upto) })],
                };
                for key in from..upto {
                    model.retain(|(run, index), _| *index != key || !(oldest..=newest).contains(run));
                    model.extend(adds.iter().map(|(run, _)| ((*run, key), table)));
                }
                run_set = run_set.edited(&Edit { cuts: vec![cut], adds });
                prop_assert_eq!(&table_of(&run_set), &model);
                prop_assert_eq!(&RunSet::default().edited(&run_set.as_edit()), &run_set);
                let numbers: Vec<u64> = run_set.runs.iter().map(|run| run.number).collect();
                prop_assert!(numbers.is_sorted_by(|one, other| one > other));
            }
        }
    }
}
