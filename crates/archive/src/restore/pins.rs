//! Which objects of the archive a backup needs, and which objects the pins in a store protect.
//!
//! # Invariants
//!
//! - [`is_pinned`] holds for every object that a pin names, and needs only the pin's name.
//!
//! Tested by the property test in `backups/tests.rs` of `meridian-backup`.

use crate::format::manifest::Pin;
use crate::format::meta::Watermark;
use crate::format::names::ObjectName;
use crate::restore::part::RestorePart;
use crate::restore::plan::{RestorePlan, chunk_names};
use std::collections::BTreeMap;

impl Pin {
    /// Its chunks and segments.
    pub fn objects(&self) -> impl Iterator<Item = ObjectName> {
        self.base
            .into_iter()
            .flat_map(chunk_names)
            .chain(self.segments.iter().map(|(name, _)| *name))
    }

    /// The name of the end object of the pin's base backup.
    pub fn end_name(&self) -> Option<ObjectName> {
        let partition = self.watermark.partition;
        let position = self.start;
        self.base.map(|_| ObjectName::BaseBackupEnd { partition, position })
    }
}

impl RestorePart {
    /// One pin for each of the part's plans, the oldest generation first. `sizes` are those of the segments.
    pub fn pins(&self, plans: &[RestorePlan], sizes: &BTreeMap<ObjectName, u64>) -> Vec<Pin> {
        let pin = |(generation, plan): (usize, &RestorePlan)| {
            let partition = plan.base.partition;
            let start = plan.base.position;
            let last = plan.segments.last().and_then(ObjectName::range).map(|(_, last)| last);
            let split = self.ancestry.iter().find(|split| split.parent == partition);
            let commit_ms = split.map_or(plan.at_ms, |split| split.commit_ms);
            let sized = |name: &ObjectName| (*name, sizes.get(name).copied().unwrap_or(0));
            Pin {
                start,
                base: (generation == 0).then_some(plan.base),
                segments: plan.segments.iter().map(sized).collect(),
                watermark: Watermark { partition, position: last.unwrap_or(start), commit_ms },
            }
        };
        plans.iter().enumerate().map(pin).collect()
    }
}

/// Whether one of `pins` protects an object from deletion. A segment that merely overlaps a pin's changes is protected
/// too.
pub fn is_pinned(pins: &[ObjectName], name: &ObjectName) -> bool {
    pins.iter().any(|pin| {
        let ObjectName::Pin { partition, base, last: upto, .. } = *pin else { return false };
        name.partition() == Some(partition)
            && match *name {
                ObjectName::BaseBackupChunk { position, .. } => position == base,
                ObjectName::Log { first, last, .. } => base < upto.min(last) && first <= upto,
                _ => false,
            }
    })
}

/// The lowest position of a base backup that makes this chunk or segment unnecessary; 0 for other objects.
pub fn base_min_to_supersede(name: &ObjectName) -> u64 {
    match *name {
        ObjectName::BaseBackupChunk { position, .. } => position.0.saturating_add(1),
        ObjectName::Log { last, .. } => last.0,
        _ => 0,
    }
}
