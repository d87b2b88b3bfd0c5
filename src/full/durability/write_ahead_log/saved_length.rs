//! When the log saves its length and the stable watermark in the manifest.

use log::warn;

use super::WriteAheadLog;
use super::failure::DiskFailure;
use crate::base::error::Result;
use crate::base::locks::lock;
use crate::base::types::Timestamp;
use crate::durability::disk::files::FsyncSupport;
use crate::durability::format::manifest::{MANIFEST_FILE, ManifestWriter};

impl WriteAheadLog {
    /// Returns the timestamp up to which this node has allowed its peers to drop tombstones.
    pub(crate) fn stable_watermark(&self) -> Timestamp {
        lock(&self.manifest).stable_watermark
    }

    /// Fsyncs the log and saves `watermark` in the manifest, unless the saved watermark is at least
    /// as high. A node must do this before it reports the watermark to its peers.
    pub fn save_stable_watermark(&self, watermark: Timestamp) -> Result<()> {
        let mut manifest = lock(&self.manifest);
        if watermark <= manifest.stable_watermark {
            return Ok(());
        }

        // The peers will drop their tombstones. If a power loss then undid a delete here, nothing
        // would remove the old value again.
        self.fsync()?;
        self.write_manifest(&mut manifest, watermark)
    }

    /// Saves the length of the log at a graceful stop, after its last fsync.
    pub(in crate::durability) fn save_final_length(&self) {
        let mut manifest = lock(&self.manifest);

        // Without fsync, only the `settled` line would get the length. A power loss could still
        // shorten the log, and in eventual mode the directory would then pass for an old copy.
        // A Raft node must not vote with a shortened log, so it saves the length anyway.
        if manifest.fsync_support == FsyncSupport::Missing && !self.kind.is_raft() {
            return;
        }

        // All records are on disk, so a failure here does not make the stop unclean.
        let watermark = manifest.stable_watermark;
        if let Err(error) = self.write_manifest(&mut manifest, watermark) {
            warn!(
                "cannot update the file {MANIFEST_FILE} in the data directory: {error}; no data is \
                 lost, but the next startup cannot verify the length of the log"
            );
        }
    }

    fn write_manifest(&self, manifest: &mut ManifestWriter, watermark: Timestamp) -> Result<()> {
        // Other threads may have written since the last fsync, so `segment.len` could be too much.
        let current = lock(&self.current);
        let segment = current.segment.as_ref().map_err(DiskFailure::to_error)?;
        let name = segment.name;
        let synced = segment.synced;
        drop(current);

        let files = self.files.as_ref();
        self.stalls.file_updates.watch(|| manifest.write(files, name, synced, watermark))?;
        Ok(())
    }
}
