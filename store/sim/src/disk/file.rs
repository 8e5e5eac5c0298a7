//! Reads, writes and syncs of one open file on the simulated disk.

use std::io;

use xebec_store_log::File;

use super::{Op, SimFile, put};

impl File for SimFile {
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut inner = self.disk.0.lock();
        put(&mut inner.file(self.inode, self.life)?.now, offset, bytes);
        inner.note(Op::Write { inode: self.inode, offset, bytes: bytes.to_vec() });
        Ok(())
    }

    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let mut inner = self.disk.0.lock();
        let contents = inner.file(self.inode, self.life)?;
        let start = offset as usize;
        let found = contents.now.get(start..start + bytes.len());
        bytes.copy_from_slice(found.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut inner = self.disk.0.lock();
        inner.file(self.inode, self.life)?.now.resize(length as usize, 0);
        inner.note(Op::SetLen { inode: self.inode, length });
        Ok(())
    }

    fn prepare(&self, from: u64, to: u64) -> io::Result<()> {
        if self.disk.0.lock().is_full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.write_all_at(&vec![0; (to - from) as usize], from)?;
        self.sync_data()
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut inner = self.disk.0.lock();
        inner.file(self.inode, self.life)?;
        inner.sync(Op::SyncFile(self.inode))
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }
}
