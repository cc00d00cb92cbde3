//! The access keys that nodes have recently authenticated, and the addresses from which they were used.
//!
//! The router cannot verify a signature, and the id of a key is no secret. A request that no node authenticated is
//! therefore attributed to a key only if it comes from an address that has proven to have the key.

use super::observation::Sender;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

pub(super) const KEYS_MAX: usize = 1024;
/// The limit of all keys together.
pub(super) const ADDRESSES_MAX: usize = 16_384;
const KEY_BYTES_MAX: usize = 128;

/// Stands for an access key. It is never reused for another key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallerId(u64);

#[derive(Debug, Default)]
pub(super) struct Callers {
    keys: BTreeMap<Box<[u8]>, Key>,
    addresses: usize,
    last_id: u64,
    /// When a key or an address last found no room.
    pub(super) overflowed: Option<Duration>,
}

#[derive(Debug)]
struct Key {
    id: CallerId,
    /// When each address was last admitted.
    addresses: BTreeMap<IpAddr, Duration>,
}

impl Callers {
    /// Remembers a sender. The keys for which there is no room share one id.
    pub(super) fn admit(&mut self, sender: &Sender<'_>, now: Duration) -> CallerId {
        let has_room = self.addresses < ADDRESSES_MAX;
        if let Some(key) = self.keys.get_mut(sender.key) {
            if let Some(admitted) = key.addresses.get_mut(&sender.address) {
                *admitted = now;
            } else if has_room {
                key.addresses.insert(sender.address, now);
                self.addresses += 1;
            } else {
                self.overflowed = Some(now);
            }
            return key.id;
        }
        if !has_room || self.keys.len() >= KEYS_MAX || sender.key.len() > KEY_BYTES_MAX {
            self.overflowed = Some(now);
            return CallerId::default();
        }
        self.last_id += 1;
        self.addresses += 1;
        let id = CallerId(self.last_id);
        let addresses = BTreeMap::from([(sender.address, now)]);
        self.keys.insert(sender.key.into(), Key { id, addresses });
        id
    }

    pub(super) fn find(&self, sender: &Sender<'_>) -> Option<CallerId> {
        let key = self.keys.get(sender.key)?;
        key.addresses.contains_key(&sender.address).then_some(key.id)
    }

    pub(super) fn forget_before(&mut self, time: Duration) {
        self.keys.retain(|_, key| {
            key.addresses.retain(|_, admitted| *admitted >= time);
            !key.addresses.is_empty()
        });
        self.addresses = self.keys.values().map(|key| key.addresses.len()).sum();
    }

    #[cfg(test)]
    pub(super) fn entries(&self) -> usize {
        self.keys.len() + self.addresses
    }
}
