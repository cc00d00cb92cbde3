//! The manifest: the on-disk list of a tree's files, stored as a sequence of edit records.
//!
//! It is written twice, as `list-N` and `list-N.copy`. Only the first is synced; the second
//! replaces a record that is damaged later. Each table file names the last edit made before it was
//! created, so a manifest that ends before that edit is known to have lost records.
//!
//! # Invariants
//!
//! - An edit takes effect when its record is synced. After a crash, an unsynced record is either
//!   complete or ends the manifest.
//! - If writing a record fails, it may or may not survive a crash, so the files that it names are
//!   kept until a later record is synced.
//!
//! Tested through the tree, with crashes at every operation of the disk, and by `damage.rs`.

use super::block::{associated_data, checksum};
use super::files::{Files, table_name};
use super::run_set::{Cut, Edit, Piece, RunSet};
use super::span::Span;
use super::table::{FileHeader, HEADER_BYTES, TableId, none_if_damaged};
use crate::cipher::{Cipher, DecryptError};
use crate::{DiskFile, StorageError};
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_varint};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The frame before a record: its length (4) and the CRC-32 over the manifest number, the offset
/// and the record (4).
const FRAME_BYTES: usize = 8;
/// The manifest grows by this many bytes, plus the size of its first record, before it is
/// rewritten.
const GROWTH_BYTES: u64 = 256 * 1024;
const NAME: &str = "list-";
const COPY: &str = ".copy";

/// The state that a manifest describes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ManifestState {
    /// The table files and their live spans.
    pub run_set: RunSet<TableId>,
    /// The number of the next table file, which has never been used.
    pub next_table: u64,
    /// Opaque bytes that the tree's owner updates atomically with the files.
    pub user_data: Vec<u8>,
}

/// One manifest record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change {
    pub edit: Edit<TableId>,
    /// The new user data, or `None` to leave it unchanged.
    pub user_data: Option<Vec<u8>>,
}

/// The manifest that is being appended to.
pub struct Manifest {
    files: Arc<Files>,
    state: ManifestState,
    number: u64,
    file: Arc<dyn DiskFile>,
    copy: Arc<dyn DiskFile>,
    len: u64,
    first_len: u64,
    /// The last change that is durable.
    change: u64,
    /// False after a failure, until a record is synced again.
    is_disk_state_known: bool,
    /// Set after a failed sync. This file is never synced again, and the next change starts a new manifest.
    is_retired: bool,
}

fn name(number: u64) -> String {
    format!("{NAME}{number}")
}

/// The kind of manifests in the associated data of encrypted records.
const LIST: &[u8; 4] = b"list";

/// Encodes a record for the given offset in a manifest.
fn frame(manifest_number: u64, offset: u64, mut body: Vec<u8>, cipher: Option<&Cipher>) -> Vec<u8> {
    if let Some(cipher) = cipher {
        cipher.encrypt(&mut body, 0, &associated_data(LIST, manifest_number, offset));
    }
    let len = u32::try_from(body.len()).expect("a change names far less than 4 GiB");
    let mut out = Vec::with_capacity(FRAME_BYTES + body.len());
    out.extend_from_slice(&len.to_be_bytes());
    out.extend_from_slice(&checksum(manifest_number, offset, &body).to_be_bytes());
    out.extend_from_slice(&body);
    out
}

/// The record at an offset in a manifest, if there is one.
fn record(manifest_number: u64, offset: u64, bytes: &[u8]) -> Option<&[u8]> {
    let rest = bytes.get(usize::try_from(offset).ok()?..)?;
    let mut reader = Reader::new(rest);
    let len = reader.u32().ok()?;
    let sum = reader.u32().ok()?;
    let body = reader.take(usize::try_from(len).ok()?).ok()?;
    (!body.is_empty() && checksum(manifest_number, offset, body) == sum).then_some(body)
}

fn encode(number: u64, next_table: u64, change: &Change) -> Vec<u8> {
    let mut out = Vec::new();
    put_varint(&mut out, number);
    put_varint(&mut out, next_table);
    out.push(u8::from(change.user_data.is_some()));
    if let Some(user_data) = &change.user_data {
        put_bytes(&mut out, user_data);
    }
    put_varint(&mut out, change.edit.cuts.len() as u64);
    for cut in &change.edit.cuts {
        put_varint(&mut out, cut.oldest);
        put_varint(&mut out, cut.newest);
        cut.span.put(&mut out);
    }
    put_varint(&mut out, change.edit.adds.len() as u64);
    for (run, piece) in &change.edit.adds {
        put_varint(&mut out, *run);
        put_varint(&mut out, piece.table.number);
        put_varint(&mut out, piece.table.len);
        piece.span.put(&mut out);
    }
    out
}

fn decode(body: &[u8]) -> Result<(u64, u64, Change), DecodeError> {
    let mut reader = Reader::new(body);
    let number = reader.varint()?;
    let next_table = reader.varint()?;
    let user_data = match reader.u8()? {
        0 => None,
        _ => Some(reader.bytes()?.to_vec()),
    };
    let mut edit = Edit::default();
    for _ in 0..reader.length_prefix()? {
        let oldest = reader.varint()?;
        let newest = reader.varint()?;
        edit.cuts.push(Cut { oldest, newest, span: Span::read(&mut reader)? });
    }
    for _ in 0..reader.length_prefix()? {
        let run = reader.varint()?;
        let table = TableId { number: reader.varint()?, len: reader.varint()? };
        edit.adds.push((run, Piece { table, span: Span::read(&mut reader)? }));
    }
    reader.end()?;
    Ok((number, next_table, Change { edit, user_data }))
}

impl ManifestState {
    fn apply(&mut self, next_table: u64, change: Change) {
        self.run_set = self.run_set.edited(&change.edit);
        self.next_table = self.next_table.max(next_table);
        if let Some(user_data) = change.user_data {
            self.user_data = user_data;
        }
    }
}

/// Reads a manifest from its two copies, and also returns its last edit. Returns `None` if even its
/// first record is missing.
fn read(files: &Files, number: u64) -> Result<Option<(ManifestState, u64)>, StorageError> {
    let read_one = |name: String| -> Result<Vec<u8>, StorageError> {
        let Some(file) = files.open_optional(&name)? else { return Ok(Vec::new()) };
        let len = file.len().map_err(|e| files.error(&name, 0, e))?;
        let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
        match file.read_at(0, &mut bytes).map_err(|e| files.error(&name, 0, e)) {
            // The other copy may be readable.
            Err(StorageError::Corrupt { .. }) => Ok(Vec::new()),
            read => read.map(|()| bytes),
        }
    };
    let both = [read_one(name(number))?, read_one(format!("{}{COPY}", name(number)))?];
    let header = |bytes: &Vec<u8>| FileHeader::decode(number, bytes.first_chunk::<HEADER_BYTES>()?);
    let Some(header) = both.iter().find_map(header) else { return Ok(None) };
    let mut state = ManifestState::default();
    let mut offset = HEADER_BYTES as u64;
    let mut last = None;
    while let Some(body) = both.iter().find_map(|bytes| record(number, offset, bytes)) {
        let len = body.len();
        let mut body = body.to_vec();
        if header.is_encrypted {
            let cipher = files.cipher().ok_or(DecryptError::UnknownKey);
            let done =
                cipher.and_then(|c| c.decrypt(&mut body, &associated_data(LIST, number, offset)));
            done.map_err(|e| StorageError::decrypt_error(&files.path(&name(number)), offset, e))?;
        }
        let (change_number, next_table, change) = decode(&body).map_err(|e| {
            StorageError::corrupt(
                files.path(&name(number)),
                offset,
                format!("a manifest record cannot be decoded: {e}"),
            )
        })?;
        state.apply(next_table, change);
        last = Some(change_number);
        offset += (FRAME_BYTES + len) as u64;
    }
    Ok(last.map(|last| (state, last)))
}

/// The numbers in the names of files that begin with `prefix`.
pub fn numbers(names: &[String], prefix: &str) -> BTreeSet<u64> {
    let number = |name: &String| name.strip_prefix(prefix)?.trim_end_matches(COPY).parse().ok();
    names.iter().filter_map(number).collect()
}

/// Syncs the manifests among `names` in place, which needs no free space.
fn sync_manifests(files: &Files, names: &[String]) -> Result<(), StorageError> {
    for name in names.iter().filter(|name| name.starts_with(NAME)) {
        if let Some(file) = files.open_optional(name)? {
            file.sync().map_err(|e| StorageError::io("sync", &files.path(name), e))?;
        }
    }
    files.sync_names()
}

impl Manifest {
    /// Reads the newest manifest and starts a new one with its state. Creates an empty one if there
    /// is none.
    ///
    /// # Errors
    ///
    /// [`StorageError::Corrupt`] if manifests are missing or damaged, or end before an edit that a
    /// table file names.
    pub fn open(files: &Arc<Files>) -> Result<Manifest, StorageError> {
        let names = files.disk().list().map_err(|e| files.error("", 0, e))?;
        let manifests = numbers(&names, NAME);
        let tables = numbers(&names, "table-");
        let mut found = None;
        for number in manifests.iter().rev() {
            found = read(files, *number)?;
            if found.is_some() {
                break;
            }
        }
        let dir = files.disk().path();
        if found.is_none() && !tables.is_empty() {
            return Err(StorageError::corrupt(dir, 0, "the manifest is missing or damaged"));
        }
        let (mut state, change) = found.unwrap_or_default();
        for table in &tables {
            let file = files.table(*table)?;
            let mut header = [0; HEADER_BYTES];
            // A header that a crash truncated proves nothing. The header of a live file is checked when it is opened.
            let read =
                file.read_at(0, &mut header).map_err(|e| files.error(&table_name(*table), 0, e));
            let header = none_if_damaged(read)?.and_then(|()| FileHeader::decode(*table, &header));
            if header.is_some_and(|header| header.after > change) {
                let why =
                    format!("the manifest ends before a change that table file {table} refers to");
                return Err(StorageError::corrupt(dir, 0, why));
            }
        }
        let named: BTreeSet<u64> = state.run_set.pieces().map(|piece| piece.table.number).collect();
        let remove_orphans =
            || tables.difference(&named).try_for_each(|it| files.remove_table(*it));
        state.next_table = state.next_table.max(tables.last().map_or(1, |last| last + 1));
        let number = manifests.last().map_or(1, |last| last + 1);
        // The edit that made a table an orphan may not be durable yet.
        match Manifest::begin(files, number, state.clone(), change) {
            Err(StorageError::Full { .. }) => {
                sync_manifests(files, &names)?;
                remove_orphans()?;
                // The file system may release their space only now.
                files.sync_names()?;
                Manifest::begin(files, number, state, change)
            }
            begun => begun.and_then(|manifest| remove_orphans().map(|()| manifest)),
        }
    }

    fn begin(
        files: &Arc<Files>,
        number: u64,
        state: ManifestState,
        change: u64,
    ) -> Result<Manifest, StorageError> {
        let path = files.path(&name(number));
        let cipher = files.cipher();
        let header = FileHeader { number, after: change, is_encrypted: cipher.is_some() };
        let mut bytes = header.encode();
        let first =
            Change { edit: state.run_set.as_edit(), user_data: Some(state.user_data.clone()) };
        let body = encode(change, state.next_table, &first);
        bytes.extend_from_slice(&frame(number, bytes.len() as u64, body, cipher));
        // Remove the files of an earlier, failed attempt.
        let _ = files.disk().remove(&name(number));
        let _ = files.disk().remove(&format!("{}{COPY}", name(number)));
        let file = files.create(&name(number))?;
        let copy = files.create(&format!("{}{COPY}", name(number)))?;
        let written = file.write_at(0, &bytes).and_then(|()| copy.write_at(0, &bytes));
        written.map_err(|e| StorageError::io("write", &path, e))?;
        file.sync().map_err(|e| StorageError::io("sync", &path, e))?;
        files.sync_names()?;
        let names = files.disk().list().map_err(|e| files.error("", 0, e))?;
        for old in numbers(&names, NAME).range(..number) {
            // A failed removal is harmless, because an old manifest is read only if the new one is lost.
            let _ = files.disk().remove(&format!("{}{COPY}", name(*old)));
            let _ = files.disk().remove(&name(*old));
        }
        let len = bytes.len() as u64;
        let files = Arc::clone(files);
        let first_len = len;
        Ok(Manifest {
            files,
            state,
            number,
            file,
            copy,
            len,
            first_len,
            change,
            is_disk_state_known: true,
            is_retired: false,
        })
    }

    pub fn state(&self) -> &ManifestState {
        &self.state
    }

    /// The last change that is durable.
    pub fn last_durable_edit(&self) -> u64 {
        self.change
    }

    /// Whether the manifest on disk is known to match the state in memory. Otherwise no file may be removed.
    pub fn is_disk_state_known(&self) -> bool {
        self.is_disk_state_known
    }

    /// Allocates the number of a new table file.
    pub fn next_table(&mut self) -> u64 {
        let number = self.state.next_table;
        self.state.next_table += 1;
        number
    }

    /// Appends a change, which is durable on return if `is_synced` is true.
    ///
    /// # Errors
    ///
    /// After [`StorageError::Full`], nothing has changed and the caller can retry. After any other error, the state
    /// on disk is unknown.
    pub fn append(&mut self, change: Change, is_synced: bool) -> Result<(), StorageError> {
        debug_assert!(
            change.edit.adds.iter().all(|(_, piece)| piece.table.number < self.state.next_table),
            "a table file's number must have been allocated"
        );
        let number = self.change + 1;
        let body = encode(number, self.state.next_table, &change);
        let bytes = frame(self.number, self.len, body, self.files.cipher());
        let mut state = self.state.clone();
        state.apply(0, change);
        debug_assert!(state.run_set.is_ordered(), "the pieces of a run must not overlap");
        let grown = self.len + bytes.len() as u64;
        self.is_disk_state_known = false;
        if !self.is_retired {
            let path = self.files.path(&name(self.number));
            crate::fault::check(&path)?;
            let written = self.file.write_at(self.len, &bytes);
            let written = written.and_then(|()| self.copy.write_at(self.len, &bytes));
            written.map_err(|e| StorageError::io("write", &path, e))?;
            self.is_retired = is_synced && self.file.sync().is_err();
        }
        if self.is_retired || grown > 2 * self.first_len + GROWTH_BYTES {
            // A partly created successor may already supersede this manifest, so no record may be appended here again.
            self.is_retired = true;
            *self = Manifest::begin(&self.files, self.number + 1, state, number)?;
            return Ok(());
        }
        self.state = state;
        self.len = grown;
        self.change = number;
        self.is_disk_state_known = true;
        Ok(())
    }
}
