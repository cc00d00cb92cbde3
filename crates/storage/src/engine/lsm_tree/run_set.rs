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

use super::span::{Head, Span, head};
use std::ops::Range;
use std::sync::Arc;

/// A span of keys that stand in one table file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece<T> {
    pub table: T,
    /// Its keys that count; it may hold others.
    pub span: Span,
}

/// Pieces of one age.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run<T> {
    /// The later the newer.
    pub number: u64,
    /// In the order of their keys.
    pub pieces: Vec<Piece<T>>,
    /// The heads of their end keys, which are cheaper to search than the pieces themselves.
    ends: Vec<Head>,
}

/// The table files of a tree and what counts of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunSet<T> {
    pub runs: Vec<Arc<Run<T>>>,
}

/// A span that is taken out of runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    /// The number of the oldest run.
    pub oldest: u64,
    /// That of the newest.
    pub newest: u64,
    /// What no longer counts there.
    pub span: Span,
}

/// A change of the shape: first the cuts, then the pieces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edit<T> {
    /// What is taken out.
    pub cuts: Vec<Cut>,
    /// What is added, and to which run.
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
        let ends = pieces.iter().map(end_head).collect();
        Run { number, pieces, ends }
    }

    fn replace(&mut self, positions: Range<usize>, pieces: Vec<Piece<T>>) {
        self.ends.splice(positions.clone(), pieces.iter().map(end_head));
        self.pieces.splice(positions, pieces);
    }

    /// The piece that holds a key, or the first one above it.
    pub fn piece_of(&self, key: &[u8]) -> usize {
        let wanted = head(key);
        let mut at = self.ends.partition_point(|end| *end < wanted);
        let is_below = |piece: &Piece<T>| piece.span.end.as_ref().is_some_and(|end| **end <= *key);
        while self.pieces.get(at).is_some_and(is_below) {
            at += 1;
        }
        at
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
    /// The shape after a change. It copies each changed run once, however many cuts and pieces concern it.
    pub fn edited(&self, edit: &Edit<T>) -> RunSet<T> {
        let mut runs = self.runs.clone();
        for cut in edit.cuts.iter().filter(|cut| !cut.span.is_empty()) {
            for run in &mut runs {
                let is_meant = (cut.oldest..=cut.newest).contains(&run.number);
                if is_meant && !run.pieces_in(&cut.span).is_empty() {
                    let positions = run.positions_in(&cut.span);
                    let rest = without(&run.pieces[positions.clone()], &cut.span);
                    Arc::make_mut(run).replace(positions, rest);
                }
            }
        }
        for (number, piece) in &edit.adds {
            let at = runs.partition_point(|run| run.number > *number);
            if runs.get(at).is_none_or(|run| run.number != *number) {
                runs.insert(at, Arc::new(Run::new(*number, Vec::new())));
            }
            let position = runs[at].piece_of(&piece.span.start);
            Arc::make_mut(&mut runs[at]).replace(position..position, vec![piece.clone()]);
        }
        runs.retain(|run| !run.pieces.is_empty());
        RunSet { runs }
    }

    /// The edit that makes this shape from none.
    pub fn as_edit(&self) -> Edit<T> {
        let pieces = |run: &Arc<Run<T>>| -> Vec<(u64, Piece<T>)> {
            run.pieces.iter().map(|piece| (run.number, piece.clone())).collect()
        };
        Edit { cuts: Vec::new(), adds: self.runs.iter().flat_map(pieces).collect() }
    }

    /// The same shape, with other names for the table files.
    pub fn map<U>(&self, mut name: impl FnMut(&T) -> U) -> RunSet<U> {
        let mut piece =
            |piece: &Piece<T>| Piece { table: name(&piece.table), span: piece.span.clone() };
        let run = |run: &Arc<Run<T>>| {
            let pieces = run.pieces.iter().map(&mut piece).collect();
            Arc::new(Run::new(run.number, pieces))
        };
        RunSet { runs: self.runs.iter().map(run).collect() }
    }

    pub fn pieces(&self) -> impl Iterator<Item = &Piece<T>> {
        self.runs.iter().flat_map(|run| &run.pieces)
    }
}

fn end_head<T>(piece: &Piece<T>) -> Head {
    piece.span.end.as_deref().map_or([u64::MAX; 3], head)
}

fn without<T: Clone>(pieces: &[Piece<T>], span: &Span) -> Vec<Piece<T>> {
    let rest = |piece: &Piece<T>| {
        let table = piece.table.clone();
        let parts = if piece.span.common(span).is_empty() {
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
            let (mut run_set, mut model) = (RunSet::default(), BTreeMap::new());
            for (table, (from, len, one, other)) in (1u64..).zip(edits) {
                let upto = (from + len).min(KEYS);
                let (oldest, newest) = (one.min(other), one.max(other));
                let cut = Cut { oldest, newest, span: span(from, upto) };
                // Where it is added, nothing stands.
                let adds = match table % 3 {
                    0 => Vec::new(),
                    _ => vec![(oldest, Piece { table, span: span(from, upto) })],
                };
                for key in from..upto {
                    model.retain(|(run, at), _| *at != key || !(oldest..=newest).contains(run));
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
