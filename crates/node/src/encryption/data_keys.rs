//! The data keys of a node, stored in the file `keys` of its data directory and unlocked by the
//! master key and the named keys.
//!
//! `docs/internals/encryption.md` describes the file and explains why it is read first.
//!
//! # Invariants
//!
//! - A wrong or missing master key or named key changes nothing on disk and is never mistaken for
//!   damage.
//! - A data key is stored on disk in two copies before anything is encrypted with it.
//! - The data key of a named key is removed from the file only when neither the log nor the engine has data encrypted
//!   with it. A copy is kept next to the file, because the log or the engine may have been damaged or not mounted
//!   during that check.
//!
//! Tested below, and by `cluster_tests/security/encryption.rs` with whole nodes.

use meridian_archive::{ArchiveError, KeyId, MasterKey, NONCE_BYTES};
use meridian_base::codec::{DecodeError, Reader, put_bytes};
use meridian_replica::identity::IdentityFile;
use meridian_replica::options::DataDir;
use meridian_replica::volume::replace_bytes;
use meridian_runtime as rt;
use meridian_storage::{
    Cipher, DataKey, EngineKind, RealDisk, SegmentedLog, StorageError, Store, engine_data_keys,
    exists,
};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const FILE: &str = "keys";
const COPY: &str = "keys.copy";
/// Followed by a key number, names the file that holds the encrypted data key of a removed named key.
const RETIRED_PREFIX: &str = "keys.retired-";
const MAGIC: &[u8; 8] = b"MERIKEYS";
/// Format of a file without named keys.
const FORMAT_UNNAMED: u32 = 1;
/// Format of a file with named keys.
const FORMAT_NAMED: u32 = 2;
/// Length of an encrypted data key.
const WRAPPED_BYTES: usize = 81;

/// The errors that prevent a node from decrypting or encrypting its data. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    #[error(
        "{} is encrypted with the master key {needed}, and the configured one is {given}. Nothing \
         was changed. Configure the master key {needed}; to rotate to {given}, list the file of \
         {needed} in encryption_old_key_files",
        dir.display()
    )]
    WrongMasterKey { dir: PathBuf, needed: KeyId, given: KeyId },
    #[error(
        "{} is encrypted with the master key {needed}, and none is configured. Nothing was changed. Set \
         encryption_key_file or encryption_key_command",
        dir.display()
    )]
    NoMasterKey { dir: PathBuf, needed: KeyId },
    #[error(
        "{} is encrypted, and the file `keys`, which is required to read it, is {why}. Nothing \
         was changed. Restore `keys` or `keys.copy` from a copy of the directory; if there is \
         none, replace the node as a lost node",
        dir.display()
    )]
    NoDataKey { dir: PathBuf, why: String },
    #[error(
        "in {} the named key `{name}` is {needed}, and the configured one is {given}. Nothing was \
         changed. Configure the key {needed}; to rotate to {given}, list the file of {needed} in \
         named_keys.{name}.old_files",
        dir.display()
    )]
    WrongNamedKey { dir: PathBuf, name: String, needed: KeyId, given: KeyId },
    #[error(
        "{} has data that is encrypted with the named key `{name}`, {needed}, which is not \
         configured. Nothing was changed. Configure named_keys.{name}; it can be removed when no \
         table uses it and meridian_unencrypted_bytes is 0",
        dir.display()
    )]
    NoNamedKey { dir: PathBuf, name: String, needed: KeyId },
    #[error("the engine sled cannot encrypt; use the engine lsm, or configure no master key")]
    Sled,
    #[error("{}: {why}", file.display())]
    File { file: PathBuf, why: String },
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The data keys of a directory, and the master key and named keys that encrypt them.
#[derive(Default)]
pub struct NodeKeys {
    dir: PathBuf,
    master: Option<MasterKey>,
    /// Empty if the directory is not encrypted yet.
    keys: Vec<meridian_archive::DataKey>,
    /// The named keys, each with its data key.
    named: BTreeMap<String, (MasterKey, meridian_archive::DataKey)>,
    /// The named keys that have no data key yet.
    unused: BTreeMap<String, MasterKey>,
    /// The data keys of named keys that are no longer configured.
    retiring: Vec<WrappedNamedKey>,
    /// False if the files must be rewritten.
    is_stored: bool,
}

impl NodeKeys {
    /// Checks the master key and the named keys against what the directory holds.
    ///
    /// # Errors
    ///
    /// The data cannot be decrypted. Nothing is changed in any case.
    pub fn check(
        data: &DataDir,
        engine: EngineKind,
        master: Option<MasterKey>,
        unused: BTreeMap<String, MasterKey>,
    ) -> Result<NodeKeys, KeysError> {
        let DataDir::Path(dir) = data else { return Ok(NodeKeys::default()) };
        let dir = dir.clone();
        let first = read(&dir.join(FILE))?;
        let copy = read(&dir.join(COPY))?;
        let WrappedKeys { own: stored, named: stored_named } = match (&first, &copy) {
            // One file may have been restored from a copy that predates a named key.
            (StoredKeyFile::Valid(keys), StoredKeyFile::Valid(other)) => {
                let is_new = |candidate: &&WrappedNamedKey| {
                    keys.named.iter().all(|known| known.name != candidate.name)
                };
                let named = keys.named.iter().chain(other.named.iter().filter(is_new));
                WrappedKeys { own: keys.own.clone(), named: named.cloned().collect() }
            }
            (StoredKeyFile::Valid(keys), _) | (_, StoredKeyFile::Valid(keys)) => keys.clone(),
            (StoredKeyFile::Missing, StoredKeyFile::Missing) => WrappedKeys::default(),
            (StoredKeyFile::Unreadable(why), _) | (_, StoredKeyFile::Unreadable(why)) => {
                return Err(KeysError::NoDataKey { dir, why: format!("unreadable: {why}") });
            }
        };
        let file_name = dir.join(FILE).display().to_string();
        let damaged = |e: ArchiveError| KeysError::NoDataKey {
            dir: dir.clone(),
            why: format!("unreadable: {e}"),
        };
        let wrapper = |key: &Vec<u8>| MasterKey::wrapping_key_id(&file_name, key).map_err(damaged);
        let wrappers = stored.iter().map(wrapper).collect::<Result<Vec<KeyId>, KeysError>>()?;
        let Some(master) = master else {
            return match wrappers.first() {
                Some(needed) => Err(KeysError::NoMasterKey { dir: dir.clone(), needed: *needed }),
                None => Ok(NodeKeys { dir, ..NodeKeys::default() }),
            };
        };
        if engine == EngineKind::Sled {
            return Err(KeysError::Sled);
        }
        let unwrap = |key: &Vec<u8>| {
            master.unwrap(&file_name, key).map_err(|e| match e {
                ArchiveError::WrongKey { needed, given } => {
                    KeysError::WrongMasterKey { dir: dir.clone(), needed, given }
                }
                other => damaged(other),
            })
        };
        let keys = stored.iter().map(unwrap).collect::<Result<_, KeysError>>()?;
        let is_stored = first == copy && wrappers.iter().all(|wrapper| *wrapper == master.id());
        let mut keys =
            NodeKeys { dir, master: Some(master), keys, unused, is_stored, ..NodeKeys::default() };
        keys.check_named(stored_named)?;
        Ok(keys)
    }

    fn check_named(&mut self, stored: Vec<WrappedNamedKey>) -> Result<(), KeysError> {
        let mut in_use = None;
        for WrappedNamedKey { name, number, key } in stored {
            let dir = self.dir.clone();
            let damaged =
                |e| KeysError::NoDataKey { dir: dir.clone(), why: format!("unreadable: {e}") };
            let needed = MasterKey::wrapping_key_id(FILE, &key).map_err(damaged)?;
            let Some(given) = self.unused.remove(&name) else {
                let in_use = match &mut in_use {
                    Some(known) => known,
                    none => none.insert(self.key_numbers_in_use()?),
                };
                if BTreeSet::contains(in_use, &number) {
                    return Err(KeysError::NoNamedKey { dir, name, needed });
                }
                self.is_stored = false;
                self.retiring.push(WrappedNamedKey { name, number, key });
                continue;
            };
            let key = match given.unwrap(FILE, &key) {
                Err(ArchiveError::WrongKey { needed, given }) => {
                    return Err(KeysError::WrongNamedKey { dir, name, needed, given });
                }
                key => key.map_err(damaged)?,
            };
            self.is_stored &= needed == given.id();
            self.named.insert(name, (given, key));
        }
        Ok(())
    }

    /// The numbers of the data keys that the log and the engine use.
    fn key_numbers_in_use(&self) -> Result<BTreeSet<u32>, StorageError> {
        let own = self.keys.last().expect("a file without a key is unreadable");
        let own = Cipher::new(&to_storage_key(own), &[], rt::fill_random);
        let mut numbers = engine_data_keys(&Store::Engine.dir(&self.dir), own)?;
        let log = Store::Log.dir(&self.dir);
        if exists(&log)? {
            numbers.extend(SegmentedLog::data_keys(&RealDisk::open(&log)?)?);
        }
        Ok(numbers)
    }

    /// The numbers of the named keys' data keys, once they are opened.
    pub fn numbers(&self) -> BTreeMap<String, u32> {
        self.named.iter().map(|(name, (_, key))| (name.clone(), key.number())).collect()
    }

    fn all(&self) -> impl Iterator<Item = &meridian_archive::DataKey> {
        self.named.values().map(|(_, key)| key).chain(&self.keys)
    }

    /// The data key that a named key had before its name was removed.
    fn retired(&self, key: &MasterKey) -> Result<Option<meridian_archive::DataKey>, StorageError> {
        let list_error = |e| StorageError::io("list", &self.dir, e);
        for entry in std::fs::read_dir(&self.dir).map_err(list_error)? {
            let entry = entry.map_err(list_error)?;
            if !entry.file_name().to_string_lossy().starts_with(RETIRED_PREFIX) {
                continue;
            }
            let file = entry.path();
            let bytes = std::fs::read(&file).map_err(|e| StorageError::io("read", &file, e))?;
            if let Ok(found) = key.unwrap(FILE, &bytes)
                && self.all().all(|known| known.number() != found.number())
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn new_key(&self) -> meridian_archive::DataKey {
        let mut secret = [0; 32];
        rt::fill_random(&mut secret);
        loop {
            let number = u32::try_from(rt::random() >> 32).unwrap_or_default();
            if self.all().all(|key| key.number() != number) {
                return meridian_archive::DataKey::new(number, secret);
            }
        }
    }

    /// Returns the node's cipher, or `None` without a master key. The first call generates a data
    /// key. If the master key has changed, the key files are rewritten.
    ///
    /// # Errors
    ///
    /// The data keys are lost, or cannot be written.
    pub fn open(&mut self, identity: &IdentityFile) -> Result<Option<Cipher>, KeysError> {
        if self.keys.is_empty() && identity.is_encrypted() {
            return Err(KeysError::NoDataKey { dir: self.dir.clone(), why: "missing".to_owned() });
        }
        let Some(master) = &self.master else { return Ok(None) };
        let is_new = self.keys.is_empty() || !self.unused.is_empty();
        if self.keys.is_empty() {
            self.keys.push(self.new_key());
            tracing::info!("the data of this node is encrypted from now on");
        }
        for (name, key) in std::mem::take(&mut self.unused) {
            let data_key = self.retired(&key)?.unwrap_or_else(|| self.new_key());
            self.named.insert(name, (key, data_key));
        }
        if is_new || !self.is_stored {
            match self.store(master) {
                Ok(()) => {
                    tracing::info!(master_key = %master.id(), "the data keys are encrypted with this master key");
                    for (name, (key, _)) in &self.named {
                        tracing::info!(name, key = %key.id(), "a data key is encrypted with this named key");
                    }
                }
                Err(error) if is_new => return Err(error),
                // The disk may be full. The existing files are readable, and the next start retries.
                Err(error) => tracing::warn!(%error, "cannot rewrite the data keys"),
            }
        }
        let recorded = identity.record_encrypted();
        recorded
            .map_err(|error| KeysError::File { file: self.dir.clone(), why: error.to_string() })?;
        let mut keys: Vec<DataKey> = self.all().map(to_storage_key).collect();
        let current = keys.pop().expect("a data key was created if none existed");
        Ok(Some(Cipher::new(&current, &keys, rt::fill_random)))
    }

    fn wrap_keys(&self, master: &MasterKey) -> WrappedKeys {
        let wrap = |wrapper: &MasterKey, key| {
            let mut nonce = [0; NONCE_BYTES];
            rt::fill_random(&mut nonce);
            wrapper.wrap(key, nonce)
        };
        let named = self.named.iter().map(|(name, (wrapper, key))| WrappedNamedKey {
            name: name.clone(),
            number: key.number(),
            key: wrap(wrapper, key),
        });
        WrappedKeys {
            own: self.keys.iter().map(|key| wrap(master, key)).collect(),
            named: named.collect(),
        }
    }

    fn store(&self, master: &MasterKey) -> Result<(), KeysError> {
        let bytes = self.wrap_keys(master).encode();
        let retired = |number: u32| self.dir.join(format!("{RETIRED_PREFIX}{number}"));
        let retiring = self.retiring.iter().map(|named| (retired(named.number), &named.key));
        for (file, bytes) in retiring.chain([FILE, COPY].map(|name| (self.dir.join(name), &bytes)))
        {
            replace_bytes(&file, bytes).map_err(|e| StorageError::io("write", &file, e))?;
        }
        for number in self.numbers().into_values() {
            // The file exists only if the named key was removed and then configured again.
            let _ = std::fs::remove_file(retired(number));
        }
        Ok(())
    }
}

fn to_storage_key(key: &meridian_archive::DataKey) -> DataKey {
    DataKey { number: key.number(), secret: *key.secret() }
}

/// The contents of a key file: the encrypted data keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct WrappedKeys {
    /// The data keys that the master key encrypts.
    own: Vec<Vec<u8>>,
    named: Vec<WrappedNamedKey>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct WrappedNamedKey {
    name: String,
    number: u32,
    key: Vec<u8>,
}

impl WrappedKeys {
    fn encode(&self) -> Vec<u8> {
        let count = |keys| u32::try_from(keys).expect("a node has few keys").to_be_bytes();
        let format = if self.named.is_empty() { FORMAT_UNNAMED } else { FORMAT_NAMED };
        let mut out = MAGIC.to_vec();
        out.extend(format.to_be_bytes());
        out.extend(count(self.own.len()));
        out.extend(self.own.concat());
        if format == FORMAT_NAMED {
            out.extend(count(self.named.len()));
        }
        for WrappedNamedKey { name, number, key } in &self.named {
            put_bytes(&mut out, name.as_bytes());
            out.extend(number.to_be_bytes());
            out.extend(key);
        }
        out.extend(crc32fast::hash(&out).to_be_bytes());
        out
    }

    /// Decodes the part of the file after the format number.
    fn read(mut reader: Reader<'_>, format: u32) -> Result<WrappedKeys, DecodeError> {
        let mut keys = WrappedKeys::default();
        for _ in 0..reader.u32()? {
            keys.own.push(reader.take(WRAPPED_BYTES)?.to_vec());
        }
        let names = if format == FORMAT_NAMED { reader.u32()? } else { 0 };
        for _ in 0..names {
            let name = String::from_utf8_lossy(reader.bytes()?).into_owned();
            let number = reader.u32()?;
            let key = reader.take(WRAPPED_BYTES)?.to_vec();
            keys.named.push(WrappedNamedKey { name, number, key });
        }
        reader.end()?;
        Ok(keys)
    }
}

/// The result of reading one of the two key files.
#[derive(Debug, PartialEq, Eq)]
enum StoredKeyFile {
    Valid(WrappedKeys),
    Missing,
    /// Holds the reason.
    Unreadable(String),
}

fn read(file: &Path) -> Result<StoredKeyFile, StorageError> {
    match std::fs::read(file) {
        Ok(bytes) => {
            Ok(decode(&bytes).map_or_else(StoredKeyFile::Unreadable, StoredKeyFile::Valid))
        }
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(StoredKeyFile::Missing),
        Err(e) => Err(StorageError::io("read", file, e)),
    }
}

fn decode(bytes: &[u8]) -> Result<WrappedKeys, String> {
    let (body, sum) = bytes.split_last_chunk::<4>().ok_or("it is truncated")?;
    if !body.starts_with(MAGIC) || u32::from_be_bytes(*sum) != crc32fast::hash(body) {
        return Err("its checksum does not match".into());
    }
    let mut reader = Reader::new(&body[MAGIC.len()..]);
    let format = reader.u32().map_err(|e| e.to_string())?;
    if ![FORMAT_UNNAMED, FORMAT_NAMED].contains(&format) {
        return Err(format!("it has format {format}, and this release reads up to {FORMAT_NAMED}"));
    }
    let keys = WrappedKeys::read(reader, format).ok().filter(|keys| !keys.own.is_empty());
    keys.ok_or_else(|| "its list of keys is malformed".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_base::NodeId;

    /// A data directory, and what is in it.
    struct Dir(tempfile::TempDir);

    impl Dir {
        fn new() -> Dir {
            Dir(tempfile::tempdir().unwrap())
        }

        fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
            let entries =
                std::fs::read_dir(self.0.path()).unwrap().map(|entry| entry.unwrap().path());
            entries.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
        }

        fn open(&self, master: Option<MasterKey>) -> Result<Option<Cipher>, KeysError> {
            self.open_named(master, BTreeMap::new())
        }

        fn open_named(
            &self,
            master: Option<MasterKey>,
            named: BTreeMap<String, MasterKey>,
        ) -> Result<Option<Cipher>, KeysError> {
            let data = DataDir::Path(self.0.path().to_owned());
            let mut keys = NodeKeys::check(&data, EngineKind::Lsm, master, named)?;
            keys.open(&IdentityFile::open(&data, NodeId(1), "region-1").unwrap())
        }

        /// The message of a refusal, which has changed nothing.
        fn refusal(&self, master: Option<MasterKey>) -> String {
            let before = self.files();
            let refused = self.open(master).unwrap_err().to_string();
            assert!(self.files() == before, "{refused}");
            refused
        }
    }

    fn master(byte: u8) -> MasterKey {
        MasterKey::new([byte; 32])
    }

    fn encrypted(cipher: &Cipher) -> Vec<u8> {
        let mut text = b"text".to_vec();
        cipher.encrypt(&mut text, 0, b"");
        text
    }

    #[test]
    fn a_directory_is_opened_with_its_master_key_alone() {
        let dir = Dir::new();
        assert!(dir.open(None).unwrap().is_none());
        let text = encrypted(&dir.open(Some(master(1))).unwrap().unwrap());
        let one = master(1).id().to_string();
        let two = master(2).id().to_string();
        let wrong = dir.refusal(Some(master(2)));
        assert!(wrong.contains(&one) && wrong.contains(&two), "{wrong}");
        let none = dir.refusal(None);
        assert!(none.contains(&one) && none.contains("encryption_key_file"), "{none}");
        assert!(dir.open(Some(master(1))).unwrap().unwrap().has_key_for(&text));
    }

    #[test]
    fn another_master_key_takes_over_the_data_keys() {
        let dir = Dir::new();
        let text = encrypted(&dir.open(Some(master(1))).unwrap().unwrap());
        let both = master(2).with_previous_keys(vec![master(1)]);
        assert!(dir.open(Some(both)).unwrap().unwrap().has_key_for(&text));
        assert!(dir.open(Some(master(2))).unwrap().unwrap().has_key_for(&text));
        assert!(dir.refusal(Some(master(1))).contains(&master(2).id().to_string()));
    }

    #[test]
    fn the_samples_of_both_formats_are_read_and_written() {
        let first = include_bytes!("../../samples/keys-1.bin").as_slice();
        for (sample, names) in [(first, 0), (include_bytes!("../../samples/keys-2.bin"), 1)] {
            let read = decode(sample).unwrap();
            assert_eq!((read.encode().as_slice(), read.named.len()), (sample, names));
            assert_eq!(master(1).unwrap(FILE, &read.own[0]).unwrap().secret(), &[11; 32]);
            for WrappedNamedKey { name, number, key } in read.named {
                assert!(master(1).unwrap(FILE, &key).is_err());
                assert_eq!((&*name, master(2).unwrap(FILE, &key).unwrap().number()), ("a", number));
            }
        }
    }

    #[test]
    fn a_named_key_is_changed_and_without_it_the_file_has_format_1() {
        let dir = Dir::new();
        let with = |key| dir.open_named(Some(master(1)), [("a".to_owned(), key)].into());
        let file = || std::fs::read(dir.0.path().join(FILE)).unwrap();
        let data_key =
            |key: MasterKey| key.unwrap(FILE, &decode(&file()).unwrap().named[0].key).ok();
        with(master(2)).unwrap();
        let first = data_key(master(2)).unwrap();
        assert_eq!(data_key(master(1)), None);
        with(master(3).with_previous_keys(vec![master(2)])).unwrap();
        assert_eq!((data_key(master(2)), data_key(master(3))), (None, Some(first.clone())));
        dir.open(Some(master(1))).unwrap();
        assert_eq!(file()[8..12], FORMAT_UNNAMED.to_be_bytes());
        // Its data may only have been out of reach.
        let older = file();
        with(master(3)).unwrap();
        assert_eq!(data_key(master(3)), Some(first.clone()));
        std::fs::write(dir.0.path().join(FILE), older).unwrap();
        with(master(3)).unwrap();
        assert_eq!(data_key(master(3)), Some(first), "the copy has it");
    }

    #[test]
    fn one_of_the_two_files_is_enough_and_without_both_nothing_is_recreated() {
        let dir = Dir::new();
        let text = encrypted(&dir.open(Some(master(1))).unwrap().unwrap());
        let path = |name| dir.0.path().join(name);
        for name in [FILE, COPY] {
            let whole = std::fs::read(path(name)).unwrap();
            for at in 0..whole.len() {
                let mut damaged = whole.clone();
                damaged[at] ^= 1;
                assert!(decode(&damaged).is_err() && decode(&whole[..at]).is_err(), "{at}");
            }
            std::fs::write(path(name), &whole[1..]).unwrap();
            assert!(dir.open(Some(master(1))).unwrap().unwrap().has_key_for(&text));
            assert_eq!(decode(&std::fs::read(path(name)).unwrap()).unwrap().own.len(), 1);
            std::fs::remove_file(path(name)).unwrap();
            assert!(dir.open(Some(master(1))).unwrap().unwrap().has_key_for(&text));
        }
        for master in [None, Some(master(1))] {
            [FILE, COPY].iter().for_each(|name| std::fs::write(path(name), b"nothing").unwrap());
            assert!(dir.refusal(master.clone()).contains("checksum"));
            [FILE, COPY].iter().for_each(|name| std::fs::remove_file(path(name)).unwrap());
            assert!(dir.refusal(master).contains("missing"));
        }
    }
}
