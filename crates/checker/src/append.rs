//! Checks the serializability of transactions that append to lists.
//!
//! Every element is appended once in a history. The lists that are read therefore reveal the order of the appends,
//! which implies three kinds of dependencies. A writer precedes the writer of the next element (`ww`), and a reader of
//! its element (`wr`). A reader precedes the writer of the first element that it did not see (`rw`). If the
//! dependencies form a cycle, no serial order explains the reads. This is the idea of Elle (Kingsbury and Alvaro, VLDB
//! 2020) for transactions that only append or only read.
//!
//! # Invariants
//!
//! - A transaction whose outcome is unknown counts as committed exactly when an element of it was
//!   read.
//! - Elements that were never read are unordered, and can only be found to be lost.
//!
//! Tested by `append/tests.rs`: known anomalies, and histories of a serial store.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

/// How a transaction ended, as its client saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Done,
    /// The transaction certainly had no effect.
    Failed,
    Unknown,
}

/// A list, by number.
pub type ListId = u32;
/// An element; appended once in a history.
pub type Element = u64;

/// What a transaction did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// It appended these elements, each to a list.
    Append(Vec<(ListId, Element)>, Ending),
    /// It read these lists.
    Read(Vec<(ListId, Vec<Element>)>),
}

/// A transaction with its interval on the clients' clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    pub action: Action,
    /// When it was sent, ns.
    pub invoked: u64,
    /// When its response arrived, ns. It is meaningless if the outcome is unknown.
    pub completed: u64,
}

/// An observation that no serial order explains. Transactions are identified by their indexes in the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Anomaly {
    /// An element was read that no transaction appended, or only one that failed.
    Foreign { list: ListId, element: Element, reader: usize },
    /// A list holds an element twice.
    Twice { list: ListId, element: Element, reader: usize },
    /// Two reads of a list, neither of which is a prefix of the other.
    Orders { list: ListId, readers: (usize, usize) },
    /// A read lacks an element that was acknowledged before the read began.
    Missed { list: ListId, element: Element, reader: usize },
    /// A dependency cycle: each transaction must precede the next, and the last must precede the first.
    Cycle(Vec<usize>),
}

/// Returns the anomalies of a history. The result is empty if the observations are consistent with a serial order.
pub fn check_append(history: &[Transaction]) -> Vec<Anomaly> {
    let appended = index_appends(history);
    let mut anomalies = Vec::new();
    let longest = longest_reads(history, &appended, &mut anomalies);
    find_missed_appends(history, &mut anomalies);
    if anomalies.iter().any(|anomaly| !matches!(anomaly, Anomaly::Missed { .. })) {
        // The dependencies between transactions are defined only if each list has a single order.
        return anomalies;
    }
    anomalies.extend(find_cycle(&dependency_edges(history, &appended, &longest), history.len()));
    anomalies
}

/// Returns the index and outcome of the transaction that appended each element.
fn index_appends(history: &[Transaction]) -> BTreeMap<(ListId, Element), (usize, Ending)> {
    let mut appended = BTreeMap::new();
    for (number, transaction) in history.iter().enumerate() {
        if let Action::Append(elements, ending) = &transaction.action {
            appended.extend(elements.iter().map(|element| (*element, (number, *ending))));
        }
    }
    appended
}

/// Returns the longest read of each list, of which all other reads must be prefixes.
fn longest_reads<'h>(
    history: &'h [Transaction],
    appended: &BTreeMap<(ListId, Element), (usize, Ending)>,
    anomalies: &mut Vec<Anomaly>,
) -> BTreeMap<ListId, &'h [Element]> {
    let mut longest: BTreeMap<ListId, (usize, &[Element])> = BTreeMap::new();
    for (reader, transaction) in history.iter().enumerate() {
        let Action::Read(lists) = &transaction.action else { continue };
        for (list, elements) in lists {
            let list = *list;
            let mut seen = BTreeSet::new();
            for element in elements.iter().copied() {
                if !seen.insert(element) {
                    anomalies.push(Anomaly::Twice { list, element, reader });
                }
                match appended.get(&(list, element)) {
                    Some((_, Ending::Done | Ending::Unknown)) => {}
                    Some((_, Ending::Failed)) | None => {
                        anomalies.push(Anomaly::Foreign { list, element, reader });
                    }
                }
            }
            match longest.get(&list).copied() {
                Some((other, known)) => {
                    let (short, long) = if known.len() <= elements.len() {
                        (known, elements.as_slice())
                    } else {
                        (elements.as_slice(), known)
                    };
                    if !long.starts_with(short) {
                        anomalies.push(Anomaly::Orders { list, readers: (other, reader) });
                    } else if long.len() > known.len() {
                        longest.insert(list, (reader, elements));
                    }
                }
                None => {
                    longest.insert(list, (reader, elements));
                }
            }
        }
    }
    longest.into_iter().map(|(list, (_, elements))| (list, elements)).collect()
}

/// Reports the reads that lack an element although they began after its append was acknowledged.
fn find_missed_appends(history: &[Transaction], anomalies: &mut Vec<Anomaly>) {
    let mut acknowledged: BTreeMap<ListId, Vec<(u64, Element)>> = BTreeMap::new();
    for transaction in history {
        if let Action::Append(elements, Ending::Done) = &transaction.action {
            for (list, element) in elements {
                acknowledged.entry(*list).or_default().push((transaction.completed, *element));
            }
        }
    }
    for (reader, transaction) in history.iter().enumerate() {
        let Action::Read(lists) = &transaction.action else { continue };
        for (list, elements) in lists {
            let seen: BTreeSet<Element> = elements.iter().copied().collect();
            let before = acknowledged.get(list).into_iter().flatten();
            let before = before.filter(|(completed, _)| *completed < transaction.invoked);
            let lacking = before.filter(|(_, element)| !seen.contains(element));
            anomalies.extend(lacking.map(|(_, element)| Anomaly::Missed {
                list: *list,
                element: *element,
                reader,
            }));
        }
    }
}

/// Returns, for each transaction, the transactions that must follow it.
fn dependency_edges(
    history: &[Transaction],
    appended: &BTreeMap<(ListId, Element), (usize, Ending)>,
    longest: &BTreeMap<ListId, &[Element]>,
) -> Vec<BTreeSet<usize>> {
    let mut edges = vec![BTreeSet::new(); history.len()];
    let writer =
        |list: ListId, element: Element| appended.get(&(list, element)).map(|(index, _)| *index);
    let mut add = |from: Option<usize>, to: Option<usize>| {
        if let (Some(from), Some(to)) = (from, to)
            && from != to
        {
            edges[from].insert(to);
        }
    };
    for (list, elements) in longest {
        for pair in elements.windows(2) {
            add(writer(*list, pair[0]), writer(*list, pair[1]));
        }
    }
    for (reader, transaction) in history.iter().enumerate() {
        let Action::Read(lists) = &transaction.action else { continue };
        for (list, elements) in lists {
            if let Some(last) = elements.last() {
                add(writer(*list, *last), Some(reader));
            }
            let next = longest.get(list).and_then(|all| all.get(elements.len()));
            if let Some(next) = next {
                add(Some(reader), writer(*list, *next));
            }
        }
    }
    edges
}

/// Returns a cycle in the dependency graph, if there is one.
fn find_cycle(edges: &[BTreeSet<usize>], count: usize) -> Option<Anomaly> {
    let mut incoming = vec![0usize; count];
    edges.iter().flatten().for_each(|to| incoming[*to] += 1);
    let mut ready: Vec<usize> = (0..count).filter(|node| incoming[*node] == 0).collect();
    let mut remaining = count;
    while let Some(node) = ready.pop() {
        remaining -= 1;
        for to in &edges[node] {
            incoming[*to] -= 1;
            if incoming[*to] == 0 {
                ready.push(*to);
            }
        }
    }
    if remaining == 0 {
        return None;
    }
    // Every remaining node has a remaining predecessor, so following predecessors leads into a cycle.
    let before =
        |node: usize| (0..count).find(|from| incoming[*from] > 0 && edges[*from].contains(&node));
    let mut path = vec![(0..count).find(|node| incoming[*node] > 0)?];
    loop {
        let next = before(*path.last()?)?;
        if let Some(index) = path.iter().position(|known| *known == next) {
            let mut cycle = path.split_off(index);
            cycle.reverse();
            return Some(Anomaly::Cycle(cycle));
        }
        path.push(next);
    }
}
