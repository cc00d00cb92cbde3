//! Snapshot transfer: chunks read from a view, and chunks received from a peer.
//!
//! # Invariants
//!
//! - A snapshot is installed only after it has been received completely, so a failed transfer
//!   changes nothing.
//! - A spool file is removed when its snapshot is dropped, for whatever reason.

use crate::types::Config;
use bytes::Bytes;
use meridian_storage::Cipher;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::path::PathBuf;
use std::sync::Mutex;

/// The chunks of a snapshot in order.
pub type Chunks = Box<dyn Iterator<Item = io::Result<Bytes>> + Send>;

/// openraft's snapshot type.
pub type GroupSnapshot = openraft::alias::SnapshotOf<Config, SnapshotData>;

/// Chunks that are read at most once.
pub struct SnapshotData {
    chunks: Mutex<Option<Chunks>>,
}

impl SnapshotData {
    pub fn new(chunks: Chunks) -> Self {
        SnapshotData { chunks: Mutex::new(Some(chunks)) }
    }

    /// Takes the chunks. A second call returns an empty iterator.
    pub fn take(&self) -> Chunks {
        let chunks = self.chunks.lock().expect("the lock is not poisoned").take();
        chunks.unwrap_or_else(|| Box::new(std::iter::empty()))
    }
}

impl std::fmt::Debug for SnapshotData {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SnapshotData")
    }
}

/// Buffers the received chunks until the snapshot is complete.
pub enum Spool {
    /// In memory: for a simulation and for the small control groups.
    Memory(Vec<Bytes>),
    /// In a file that is removed at the end.
    File(SpoolFile),
}

/// A file of chunks, each preceded by its length (big-endian `u32`) and encrypted if there is a cipher.
pub struct SpoolFile {
    path: PathBuf,
    writer: BufWriter<File>,
    cipher: Option<Cipher>,
    /// How many chunks were written.
    count: u64,
}

/// The associated data of the encrypted chunk with this number.
fn associated_data(number: u64) -> Vec<u8> {
    [b"snap", &number.to_be_bytes()[..]].concat()
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Spool {
    /// Opens a file spool, or a memory spool when no path is given.
    pub fn open(path: Option<PathBuf>, cipher: Option<Cipher>) -> io::Result<Spool> {
        let Some(path) = path else { return Ok(Spool::Memory(Vec::new())) };
        let file =
            File::options().create(true).truncate(true).read(true).write(true).open(&path)?;
        Ok(Spool::File(SpoolFile { path, writer: BufWriter::new(file), cipher, count: 0 }))
    }

    pub fn push(&mut self, chunk: Bytes) -> io::Result<()> {
        match self {
            Spool::Memory(chunks) => chunks.push(chunk),
            Spool::File(file) => {
                let chunk = match &file.cipher {
                    Some(cipher) => {
                        let mut text = chunk.to_vec();
                        cipher.encrypt(&mut text, 0, &associated_data(file.count));
                        Bytes::from(text)
                    }
                    None => chunk,
                };
                let len = u32::try_from(chunk.len()).map_err(io::Error::other)?;
                file.writer.write_all(&len.to_be_bytes())?;
                file.writer.write_all(&chunk)?;
                file.count += 1;
            }
        }
        Ok(())
    }

    /// Ends writing and reads the chunks back.
    pub fn into_chunks(self) -> io::Result<Chunks> {
        match self {
            Spool::Memory(chunks) => Ok(Box::new(chunks.into_iter().map(Ok))),
            Spool::File(mut file) => {
                file.writer.flush()?;
                let mut reader = BufReader::new(file.writer.get_ref().try_clone()?);
                reader.rewind()?;
                Ok(Box::new(SpoolReader { reader, file, count: 0 }))
            }
        }
    }
}

struct SpoolReader {
    reader: BufReader<File>,
    /// Removes the file when the reader is dropped.
    file: SpoolFile,
    /// How many chunks were read.
    count: u64,
}

impl SpoolReader {
    fn read(&mut self) -> io::Result<Option<Bytes>> {
        let mut len = [0; 4];
        match self.reader.read_exact(&mut len) {
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            other => other?,
        }
        let mut chunk = vec![0; u32::from_be_bytes(len) as usize];
        self.reader.read_exact(&mut chunk)?;
        if let Some(cipher) = &self.file.cipher {
            let decrypted = cipher.decrypt(&mut chunk, &associated_data(self.count));
            decrypted.map_err(|_| io::Error::other("a snapshot chunk cannot be decrypted"))?;
            self.count += 1;
        }
        Ok(Some(Bytes::from(chunk)))
    }
}

impl Iterator for SpoolReader {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        self.read().transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_storage::DataKey;

    #[test]
    fn a_spool_gives_back_its_chunks_and_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("spool");
        let sent = [Bytes::from_static(b"one"), Bytes::new(), Bytes::from(vec![7; 100_000])];
        let key = DataKey { number: 1, secret: [1; 32] };
        let cipher = Some(Cipher::new(&key, &[], meridian_runtime::fill_random));
        let file = Some(path.clone());
        for (path, cipher) in [(None, None), (file.clone(), None), (file, cipher)] {
            let is_plain = cipher.is_none();
            let mut spool = Spool::open(path.clone(), cipher).unwrap();
            sent.iter().for_each(|c| spool.push(c.clone()).unwrap());
            if let (Spool::File(file), Some(path)) = (&mut spool, path) {
                file.writer.flush().unwrap();
                let bytes = std::fs::read(path).unwrap();
                assert_eq!(bytes.windows(9).any(|window| window == [7; 9]), is_plain);
            }
            let got: Vec<Bytes> = spool.into_chunks().unwrap().map(Result::unwrap).collect();
            assert_eq!(got, sent);
        }
        assert!(!path.exists());
    }
}
