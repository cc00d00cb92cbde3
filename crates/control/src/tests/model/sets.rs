//! Interning, so that a state of the model is a few integers and the real code runs once for each input.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Index;
use std::rc::Rc;

pub(super) struct Pool<T> {
    ids: BTreeMap<String, usize>,
    values: Vec<Rc<T>>,
}

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Pool { ids: BTreeMap::new(), values: Vec::new() }
    }
}

impl<T: Debug + PartialEq> Pool<T> {
    pub fn intern(&mut self, value: T) -> usize {
        let id = *self.ids.entry(format!("{value:?}")).or_insert(self.values.len());
        match self.values.get(id) {
            Some(known) => assert_eq!(**known, value, "`Debug` omits a field"),
            None => self.values.push(Rc::new(value)),
        }
        id
    }
}

impl<T> Index<usize> for Pool<T> {
    type Output = Rc<T>;

    fn index(&self, id: usize) -> &Rc<T> {
        &self.values[id]
    }
}

/// What can still be delivered or read, each as the id of a set.
#[derive(Clone, Copy, PartialEq, Default)]
pub(super) struct Past {
    /// The proposals to each region group, and lastly to the global group.
    pub proposals: [usize; 4],
    /// The states that each group has had, including those that a new global group has forgotten.
    pub views: [usize; 4],
}

/// Sets of ids. Set 0 is empty.
pub(super) struct Sets {
    pub members: Pool<Vec<usize>>,
    unions: BTreeMap<u64, usize>,
    singletons: BTreeMap<usize, usize>,
}

impl Default for Sets {
    fn default() -> Self {
        let mut members = Pool::default();
        members.intern(Vec::new());
        Sets { members, unions: BTreeMap::new(), singletons: BTreeMap::new() }
    }
}

/// Two ids as one key, which an unoptimized build compares faster than a tuple.
pub(super) fn pair(first: usize, second: usize) -> u64 {
    ((first as u64) << 32) | second as u64
}

impl Sets {
    pub fn insert(&mut self, set: &mut usize, id: usize) {
        let single = *self.singletons.entry(id).or_insert_with(|| self.members.intern(vec![id]));
        *set = self.union(*set, single);
    }

    pub fn merge(&mut self, into: &mut Past, from: Past) {
        for group in 0..4 {
            into.proposals[group] = self.union(into.proposals[group], from.proposals[group]);
            into.views[group] = self.union(into.views[group], from.views[group]);
        }
    }

    fn union(&mut self, first: usize, second: usize) -> usize {
        if first == second || first == 0 || second == 0 {
            return first | second;
        }
        *self.unions.entry(pair(first, second)).or_insert_with(|| {
            let both = self.members[first].iter().chain(self.members[second].iter());
            let both: BTreeSet<usize> = both.copied().collect();
            self.members.intern(Vec::from_iter(both))
        })
    }
}
