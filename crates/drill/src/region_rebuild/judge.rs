//! Compares the items of a rebuilt region with the writes that clients saw acknowledged.

use std::collections::BTreeMap;

use crate::restore::judge::ScannedItem;
use crate::workload::record::{Key, Nanos, Record};

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Judgement {
    /// Writes that only the lost disks had.
    pub(super) unreplicated: u64,
    /// The time from the acknowledgement of the oldest such write to that of the newest, or to T0 if that is later.
    pub(super) rpo: Nanos,
    /// The keys of other writes that are missing or differ.
    pub(super) lost: Vec<Key>,
}

/// `load` writes each key once. The first region of the cluster was killed between `t0` and `killed`.
pub(super) fn judge(
    load: &[Record],
    t0: Nanos,
    killed: Nanos,
    items: &BTreeMap<String, ScannedItem>,
) -> Judgement {
    let mut judgement = Judgement::default();
    let mut oldest = Nanos::MAX;
    let mut newest = t0;
    for call in load.iter().filter(|call| call.acknowledged_write().is_some()) {
        match items.get(&call.key.to_string()) {
            Some(shown) if shown.is_complete && shown.write == call.write() => {}
            None if call.started <= killed && call.region == Some(0) => {
                judgement.unreplicated += 1;
                oldest = oldest.min(call.ended);
                newest = newest.max(call.ended);
            }
            _ => judgement.lost.push(call.key),
        }
    }
    Judgement { rpo: newest.saturating_sub(oldest), ..judgement }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::record::{CallStatus, ItemRequest, ReportedContent, Write};

    #[test]
    fn only_what_the_lost_region_acknowledged_may_be_missing() {
        let write = |sequence| Write { client: 0, sequence };
        let put = |sequence, started: Nanos, region, status| Record {
            client: 0,
            key: Key::Cold(write(sequence)),
            request: ItemRequest::Put(write(sequence)),
            status,
            seen: ReportedContent::Unreported,
            intended: started,
            started,
            ended: started + 1,
            region: Some(region),
        };
        let load = [
            put(1, 10, 0, CallStatus::Ok),
            put(2, 20, 0, CallStatus::Ok),
            put(3, 89, 0, CallStatus::Ok),
            put(4, 95, 1, CallStatus::Ok),
            put(5, 500, 0, CallStatus::Ok),
            put(6, 600, 1, CallStatus::Unknown),
        ];
        let item = |sequence, is_complete| {
            (
                Key::Cold(write(sequence)).to_string(),
                ScannedItem { write: Some(write(sequence)), is_complete },
            )
        };
        let items = BTreeMap::from([item(1, true), item(2, false)]);
        let lost = [2, 4, 5].map(|sequence| Key::Cold(write(sequence))).to_vec();
        assert_eq!(judge(&load, 100, 101, &items), Judgement { unreplicated: 1, rpo: 10, lost });
        assert_eq!(judge(&load[..1], 100, 101, &items), Judgement::default());
    }
}
