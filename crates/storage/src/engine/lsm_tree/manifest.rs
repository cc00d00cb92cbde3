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

use super::block::{bound, checksum};
use super::files::{Files, table_name};
use super::run_set::{Cut, Edit, Piece, RunSet};
use super::span::Span;
use super::table::{FileHead, HEAD_BYTES, TableId, unless_damaged};
use crate::cipher::{Cipher, Undecrypted};
use crate::{DiskFile, StorageError};
use meridian_base::codec::{DecodeError, Reader, put_bytes, put_var};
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
    /// The table files, and what counts of them.
    pub run_set: RunSet<TableId>,
    /// No table file has this number, nor had one.
    pub next_table: u64,
    /// What the owner keeps with the files: it changes together with them.
    pub mark: Vec<u8>,
}

/// One change of what is listed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change {
    pub edit: Edit<TableId>,
    /// What the owner keeps from now on; none leaves it.
    pub mark: Option<Vec<u8>>,
}

/// The manifest that is being appended to.
pub struct Manifest {
    files: Arc<Files>,
    listed: ManifestState,
    number: u64,
    file: Arc<dyn DiskFile>,
    copy: Arc<dyn DiskFile>,
    len: u64,
    first_len: u64,
    /// The last change that is durable.
    change: u64,
    /// False after a failure, until a record is synced again.
    is_settled: bool,
    /// A sync of it failed: it is never synced again.
    is_spent: bool,
}

fn name(number: u64) -> String {
    format!("{NAME}{number}")
}

/// What encrypted records are bound to.
const LIST: &[u8; 4] = b"list";

/// Encodes a record for the given offset in a manifest.
fn frame(list: u64, offset: u64, mut body: Vec<u8>, cipher: Option<&Cipher>) -> Vec<u8> {
    if let Some(cipher) = cipher {
        cipher.encrypt(&mut body, 0, &bound(LIST, list, offset));
    }
    let len = u32::try_from(body.len()).expect("a change names far less than 4 GiB");
    let mut out = Vec::with_capacity(FRAME_BYTES + body.len());
    out.extend_from_slice(&len.to_be_bytes());
    out.extend_from_slice(&checksum(list, offset, &body).to_be_bytes());
    out.extend_from_slice(&body);
    out
}

/// The record at an offset in a manifest, if there is one.
fn record(list: u64, offset: u64, bytes: &[u8]) -> Option<&[u8]> {
    let rest = bytes.get(usize::try_from(offset).ok()?..)?;
    let mut reader = Reader::new(rest);
    let (len, sum) = (reader.u32().ok()?, reader.u32().ok()?);
    let body = reader.take(usize::try_from(len).ok()?).ok()?;
    (!body.is_empty() && checksum(list, offset, body) == sum).then_some(body)
}

fn encode(number: u64, next_table: u64, change: &Change) -> Vec<u8> {
    let mut out = Vec::new();
    put_var(&mut out, number);
    put_var(&mut out, next_table);
    out.push(u8::from(change.mark.is_some()));
    if let Some(mark) = &change.mark {
        put_bytes(&mut out, mark);
    }
    put_var(&mut out, change.edit.cuts.len() as u64);
    for cut in &change.edit.cuts {
        put_var(&mut out, cut.oldest);
        put_var(&mut out, cut.newest);
        cut.span.put(&mut out);
    }
    put_var(&mut out, change.edit.adds.len() as u64);
    for (run, piece) in &change.edit.adds {
        put_var(&mut out, *run);
        put_var(&mut out, piece.table.number);
        put_var(&mut out, piece.table.len);
        piece.span.put(&mut out);
    }
    out
}

fn decode(body: &[u8]) -> Result<(u64, u64, Change), DecodeError> {
    let mut reader = Reader::new(body);
    let (number, next_table) = (reader.var()?, reader.var()?);
    let mark = match reader.u8()? {
        0 => None,
        _ => Some(reader.bytes()?.to_vec()),
    };
    let mut edit = Edit::default();
    for _ in 0..reader.len()? {
        let (oldest, newest) = (reader.var()?, reader.var()?);
        edit.cuts.push(Cut { oldest, newest, span: Span::read(&mut reader)? });
    }
    for _ in 0..reader.len()? {
        let run = reader.var()?;
        let table = TableId { number: reader.var()?, len: reader.var()? };
        edit.adds.push((run, Piece { table, span: Span::read(&mut reader)? }));
    }
    reader.end()?;
    Ok((number, next_table, Change { edit, mark }))
}

impl ManifestState {
    fn apply(&mut self, next_table: u64, change: Change) {
        self.run_set = self.run_set.edited(&change.edit);
        self.next_table = self.next_table.max(next_table);
        if let Some(mark) = change.mark {
            self.mark = mark;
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
    let head = |bytes: &Vec<u8>| FileHead::decode(number, bytes.first_chunk::<HEAD_BYTES>()?);
    let Some(head) = both.iter().find_map(head) else { return Ok(None) };
    let (mut listed, mut at, mut last) = (ManifestState::default(), HEAD_BYTES as u64, None);
    while let Some(body) = both.iter().find_map(|bytes| record(number, at, bytes)) {
        let (len, mut body) = (body.len(), body.to_vec());
        if head.is_encrypted {
            let cipher = files.cipher().ok_or(Undecrypted::UnknownKey);
            let done = cipher.and_then(|c| c.decrypt(&mut body, &bound(LIST, number, at)));
            done.map_err(|e| StorageError::undecrypted(&files.path(&name(number)), at, e))?;
        }
        let (change_number, next_table, change) = decode(&body).map_err(|e| {
            StorageError::corrupt(
                files.path(&name(number)),
                at,
                format!("a manifest record cannot be decoded: {e}"),
            )
        })?;
        listed.apply(next_table, change);
        last = Some(change_number);
        at += (FRAME_BYTES + len) as u64;
    }
    Ok(last.map(|last| (listed, last)))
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
        let (lists, tables) = (numbers(&names, NAME), numbers(&names, "table-"));
        let mut found = None;
        for number in lists.iter().rev() {
            found = read(files, *number)?;
            if found.is_some() {
                break;
            }
        }
        let dir = files.disk().path();
        if found.is_none() && !tables.is_empty() {
            return Err(StorageError::corrupt(dir, 0, "the manifest is missing or damaged"));
        }
        let (mut listed, change) = found.unwrap_or_default();
        for table in &tables {
            let file = files.table(*table)?;
            let mut head = [0; HEAD_BYTES];
            // One that was cut off by a crash says nothing; one that counts is checked when it is opened.
            let read =
                file.read_at(0, &mut head).map_err(|e| files.error(&table_name(*table), 0, e));
            let head = unless_damaged(read)?.and_then(|()| FileHead::decode(*table, &head));
            if head.is_some_and(|head| head.after > change) {
                let why =
                    format!("the manifest ends before a change that table file {table} refers to");
                return Err(StorageError::corrupt(dir, 0, why));
            }
        }
        let named: BTreeSet<u64> =
            listed.run_set.pieces().map(|piece| piece.table.number).collect();
        let remove_orphans =
            || tables.difference(&named).try_for_each(|it| files.remove_table(*it));
        listed.next_table = listed.next_table.max(tables.last().map_or(1, |last| last + 1));
        let number = lists.last().map_or(1, |last| last + 1);
        // The edit that made a table an orphan may not be durable yet.
        match Manifest::begin(files, number, listed.clone(), change) {
            Err(StorageError::Full { .. }) => {
                sync_manifests(files, &names)?;
                remove_orphans()?;
                // The file system may release their space only now.
                files.sync_names()?;
                Manifest::begin(files, number, listed, change)
            }
            begun => begun.and_then(|manifest| remove_orphans().map(|()| manifest)),
        }
    }

    fn begin(
        files: &Arc<Files>,
        number: u64,
        listed: ManifestState,
        change: u64,
    ) -> Result<Manifest, StorageError> {
        let path = files.path(&name(number));
        let cipher = files.cipher();
        let head = FileHead { number, after: change, is_encrypted: cipher.is_some() };
        let mut bytes = head.encode();
        let first = Change { edit: listed.run_set.as_edit(), mark: Some(listed.mark.clone()) };
        let body = encode(change, listed.next_table, &first);
        bytes.extend_from_slice(&frame(number, bytes.len() as u64, body, cipher));
        // What an earlier try left.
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
            // One that stays is read only if this one is lost.
            let _ = files.disk().remove(&format!("{}{COPY}", name(*old)));
            let _ = files.disk().remove(&name(*old));
        }
        let len = bytes.len() as u64;
        let files = Arc::clone(files);
        let first_len = len;
        Ok(Manifest {
            files,
            listed,
            number,
            file,
            copy,
            len,
            first_len,
            change,
            is_settled: true,
            is_spent: false,
        })
    }

    pub fn listed(&self) -> &ManifestState {
        &self.listed
    }

    /// The last change that is durable.
    pub fn change(&self) -> u64 {
        self.change
    }

    /// False while it is unknown what a crash would leave: no file may be removed then.
    pub fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// A number for a new table file.
    pub fn next_table(&mut self) -> u64 {
        let number = self.listed.next_table;
        self.listed.next_table += 1;
        number
    }

    /// Writes a change; it is durable then, unless it is not to be synced.
    ///
    /// # Errors
    ///
    /// [`StorageError::Full`]: nothing has changed, and it may be tried again. After any other error it is
    /// unknown what the disk holds.
    pub fn append(&mut self, change: Change, is_synced: bool) -> Result<(), StorageError> {
        let number = self.change + 1;
        let body = encode(number, self.listed.next_table, &change);
        let bytes = frame(self.number, self.len, body, self.files.cipher());
        let mut listed = self.listed.clone();
        listed.apply(0, change);
        let grown = self.len + bytes.len() as u64;
        self.is_settled = false;
        if !self.is_spent {
            let path = self.files.path(&name(self.number));
            crate::fault::check(&path)?;
            let written = self.file.write_at(self.len, &bytes);
            let written = written.and_then(|()| self.copy.write_at(self.len, &bytes));
            written.map_err(|e| StorageError::io("write", &path, e))?;
            self.is_spent = is_synced && self.file.sync().is_err();
        }
        if self.is_spent || grown > 2 * self.first_len + GROWTH_BYTES {
            // What the next one already says would be lost here if that were only half made.
            self.is_spent = true;
            *self = Manifest::begin(&self.files, self.number + 1, listed, number)?;
            return Ok(());
        }
        (self.listed, self.len, self.change, self.is_settled) = (listed, grown, number, true);
        Ok(())
    }
}
