//! Deletes what retention does not keep. A new manifest shortens the ranges first, so an interrupted prune leaves only unused objects.

use std::collections::HashSet;
use std::fs;

use object_store::ObjectMeta;

use super::inventory::{BackupEntry, read_backups};
use super::manifest::{Log, Manifest};
use super::planning::index::Timeline;
use super::planning::retention::retain;
use super::store::{self, MANIFESTS_PER_FOLDER, Store};
use crate::recovery::backup::{BackupError, BackupTarget};
use crate::recovery::{RecoveryError, parallel};

const DELETERS: usize = 16;
const MAX_ATTEMPTS: usize = 50;

/// Returns the number of deleted objects and their size. The caller holds the prune lock, which excludes restores.
pub(crate) fn prune(target: &BackupTarget, first: Option<&str>) -> Result<(usize, u64), BackupError> {
    let clusters = store::clusters(target)?;
    if clusters.is_empty() {
        return Ok((0, 0));
    }
    let (mut backups, sizes) = (read_backups(target, &[])?, target.sizes("files")?);
    for backup in &mut backups {
        // An unreadable manifest fails the prune, because it may be the oldest of any cluster. An incomplete backup replaces no base.
        let files = target.read_info(backup.id.clone())?.files;
        if files
            .iter()
            .any(|file| sizes.get(&file.sha256) != Some(&file.size))
        {
            backup.bases.clear();
        }
    }
    let mut sweep = Sweep {
        target,
        objects: 0,
        bytes: 0,
    };
    for cluster in &clusters {
        let store = Store { target, cluster };
        // Listed before the head is read, because a base starts only after its timeline is in a manifest.
        let bases = store::folders(target, &store.path("bases"))?;
        if let Some(head) = shorten(store, &backups, first)? {
            sweep.bases(store, &head, &bases)?;
            sweep.log(store, &head)?;
        }
    }
    Ok((sweep.objects, sweep.bytes))
}

/// Returns the new head, or `None` if the archive is to stay as it is.
fn shorten(
    store: Store<'_>,
    backups: &[BackupEntry],
    first: Option<&str>,
) -> Result<Option<Manifest>, RecoveryError> {
    for _ in 0..MAX_ATTEMPTS {
        let Some(archive) = store.head()?.filter(|archive| archive.damage.is_none()) else {
            return Ok(None);
        };
        let index = retain(archive.coverage(backups), &store, &archive.head, first)?;
        if index == archive.head.index {
            return Ok(Some(archive.head));
        }
        let manifest = Manifest {
            number: archive.next,
            index,
            chunks: Vec::new(),
            ..archive.head
        };
        if store.append(&manifest)? {
            return Ok(Some(manifest));
        }
    }
    Err(RecoveryError::Invalid(format!(
        "the archive of the cluster {} changed during each of {MAX_ATTEMPTS} attempts to prune it; retry, or raise the \
         archiver's interval",
        store.cluster
    )))
}

struct Sweep<'a> {
    target: &'a BackupTarget,
    objects: usize,
    bytes: u64,
}

impl Sweep<'_> {
    fn bases(&mut self, store: Store<'_>, head: &Manifest, stored: &[String]) -> Result<(), RecoveryError> {
        let id = |timeline: &Timeline| {
            timeline
                .base
                .as_ref()
                .map_or_else(|| timeline.base_id(), |base| base.id.clone())
        };
        let needed: HashSet<_> = head.index.timelines().map(id).collect();
        for unused in stored.iter().filter(|id| !needed.contains(*id)) {
            self.folder(&store.base_folder(unused), true, |_| true)?;
        }
        Ok(())
    }

    fn log(&mut self, store: Store<'_>, head: &Manifest) -> Result<(), RecoveryError> {
        let (from, first) = (head.index.from, head.index.first_manifest);
        self.numbered(&store.path("segments"), first / MANIFESTS_PER_FOLDER, |object| {
            store::manifest_number(object).is_some_and(|number| number < first)
        })?;
        // Manifests share these two objects until their contents change, so they can be older than `from`.
        let shared = match store.manifest(first) {
            Ok(oldest) => [oldest.accounts, oldest.descriptions].map(|object| self.target.path(&object.path)),
            // A later prune starts after the damaged manifest.
            Err(RecoveryError::Object { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        self.numbered(&store.path("objects"), store::hour(from), |object| {
            store::object_timestamp(object).is_some_and(|at| at <= from) && !shared.contains(&object.location)
        })
    }

    /// Sweeps the subfolders up to the number `last`.
    fn numbered(
        &mut self,
        root: &str,
        last: u64,
        is_unused: impl Fn(&ObjectMeta) -> bool,
    ) -> Result<(), RecoveryError> {
        for name in store::folders(self.target, root)? {
            if let Some(number) = name.parse::<u64>().ok().filter(|number| *number <= last) {
                self.folder(&format!("{root}/{name}"), number < last, &is_unused)?;
            }
        }
        Ok(())
    }

    /// `is_closed` means that no needed object can be added to the folder.
    fn folder(
        &mut self,
        folder: &str,
        is_closed: bool,
        is_unused: impl Fn(&ObjectMeta) -> bool,
    ) -> Result<(), RecoveryError> {
        let target = self.target;
        let (unused, kept): (Vec<_>, Vec<_>) = target.list(folder)?.into_iter().partition(is_unused);
        parallel::map(DELETERS, &unused, |object| target.delete(&object.location))?;
        self.objects += unused.len();
        self.bytes += unused.iter().map(|object| object.size).sum::<u64>();
        if let Some(directory) = target.directory.as_ref().filter(|_| is_closed && kept.is_empty()) {
            // This includes interrupted uploads, which listings hide. After a failure, the next prune tries again.
            let _ = fs::remove_dir_all(directory.path.join(folder));
        }
        Ok(())
    }
}
