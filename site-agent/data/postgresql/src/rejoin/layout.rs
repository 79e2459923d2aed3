//! The folders of one copy: its data directory, a separate `pg_wal`, and its tablespaces.

use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};
use tierce_driver_api::tools::sibling;
use tierce_driver_api::{Context as _, Result};

use super::site_files::SERVER_FOLDERS;
use super::{file_name, list_entries};

/// PostgreSQL's own tools skip names with this prefix.
const INNER_STAGING_NAME: &str = "pgsql_tmp.seeding";
const LOST_AND_FOUND: &str = "lost+found";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VolumeKind {
    Data,
    Wal,
    Tablespace { oid: u32 },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Volume {
    pub(super) kind: VolumeKind,
    pub(super) path: PathBuf,
}

impl Volume {
    /// The symbolic link to this volume, relative to the data directory.
    pub(super) fn link(&self) -> Option<PathBuf> {
        match self.kind {
            VolumeKind::Data => None,
            VolumeKind::Wal => Some("pg_wal".into()),
            VolumeKind::Tablespace { oid } => Some(format!("pg_tblspc/{oid}").into()),
        }
    }

    /// Lists what belongs to a copy of this major version. Versions can share a tablespace.
    pub(super) fn content(&self, version: u32) -> Result<Vec<PathBuf>> {
        let mut entries = list_entries(&self.path)?;
        entries.retain(|entry| match self.kind {
            VolumeKind::Tablespace { .. } => {
                file_name(entry).starts_with(&format!("PG_{version}_"))
            }
            _ => ![INNER_STAGING_NAME, LOST_AND_FOUND].contains(&file_name(entry)),
        });
        Ok(entries)
    }
}

/// The data directory comes first. A broken link is an error, because its volume may be unmounted.
pub(super) fn list_volumes(directory: &Path) -> Result<Vec<Volume>> {
    let tablespaces = list_entries(&directory.join("pg_tblspc"))?.into_iter().filter_map(|link| {
        Some((VolumeKind::Tablespace { oid: file_name(&link).parse().ok()? }, link))
    });
    let links = [(VolumeKind::Wal, directory.join("pg_wal"))].into_iter().chain(tablespaces);
    let mut volumes = vec![Volume { kind: VolumeKind::Data, path: directory.to_owned() }];
    for (kind, link) in links.filter(|(_, link)| link.is_symlink()) {
        let path = link.canonicalize().with_context(|| {
            format!("{} leads nowhere; mount its volume, or create its target", link.display())
        })?;
        volumes.push(Volume { kind, path });
    }
    Ok(volumes)
}

/// True if the directory has no data. A link `pg_wal` alone only says where a seed puts the log.
///
/// # Errors
///
/// Fails if the directory cannot be read.
pub fn is_empty(directory: &Path) -> Result<bool> {
    let volume = Volume { kind: VolumeKind::Data, path: directory.to_owned() };
    Ok(volume.content(0)?.iter().all(|entry| is_wal_link(entry)))
}

pub(super) fn is_wal_link(path: &Path) -> bool {
    path.ends_with("pg_wal") && path.is_symlink()
}

/// A device number would not reveal a bind mount.
pub(super) fn is_same_mount(one: &Path, other: &Path) -> bool {
    let mount_id = |path| {
        let file = File::open(path).ok()?;
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
        info.lines().find(|line| line.starts_with("mnt_id:")).map(str::to_owned)
    };
    mount_id(one).is_some_and(|id| Some(id) == mount_id(other))
}

/// False for a mount point, and for a folder whose parent this user cannot change.
pub fn can_rename(folder: &Path) -> bool {
    let parent = folder.with_file_name(".");
    access(&parent, AccessFlags::W_OK).is_ok()
        && (!folder.exists() || is_same_mount(folder, &parent))
}

/// The places in which a seed can collect the new content of a folder: beside it, or inside it.
pub fn staging_paths(folder: &Path) -> [PathBuf; 2] {
    [sibling(folder, "seeding"), folder.join(INNER_STAGING_NAME)]
}

/// Says what would make a rewind or a seed fail, to this copy or from it.
pub fn layout_problems(directory: &Path) -> Vec<String> {
    let volumes = match list_volumes(directory) {
        Ok(volumes) => volumes,
        Err(error) => return vec![error.to_string()],
    };
    let problems = volumes.iter().filter_map(|volume| {
        nesting_problem(volume, directory).or_else(|| {
            let entries = list_possible_stray_files(volume).into_iter();
            let entry = entries.filter(|entry| is_access_denied(entry, AccessFlags::R_OK)).min()?;
            Some(format!("a rewind or a seed cannot read {}; move it elsewhere", entry.display()))
        })
    });
    let is_link = directory.join("postgresql.auto.conf").is_symlink();
    let link = is_link.then(|| "a rewind fails while postgresql.auto.conf is a link".to_owned());
    problems.chain(link).collect()
}

/// Lists the top of a volume, and all that is in the operator's folders in the data directory. A
/// walk through all tables would be slow.
fn list_possible_stray_files(volume: &Volume) -> Vec<PathBuf> {
    let mut entries = list_entries(&volume.path).unwrap_or_default();
    let mut pending = entries.clone();
    pending.retain(|entry| {
        let mut skipped = SERVER_FOLDERS.split(' ').chain([INNER_STAGING_NAME]);
        volume.kind == VolumeKind::Data && !skipped.any(|name| name == file_name(entry))
    });
    while let Some(entry) = pending.pop() {
        if entry.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
            let children = list_entries(&entry).unwrap_or_default();
            entries.extend_from_slice(&children);
            pending.extend(children);
        }
    }
    entries
}

pub(super) fn is_access_denied(path: &Path, mode: AccessFlags) -> bool {
    access(path, mode) == Err(nix::errno::Errno::EACCES)
}

pub(super) fn nesting_problem(volume: &Volume, directory: &Path) -> Option<String> {
    let directory = directory.canonicalize().ok()?;
    let path = volume.path.display();
    if volume.kind != VolumeKind::Data {
        let overlaps = volume.path.starts_with(&directory) || directory.starts_with(&volume.path);
        return overlaps.then(|| format!("{path} overlaps the data directory; move it elsewhere"));
    }
    let wal = directory.join("pg_wal");
    (wal.exists() && !wal.is_symlink() && !is_same_mount(&wal, &directory))
        .then(|| format!("{path}/pg_wal is a mount point; mount it elsewhere, and link to it"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn volumes_exclude_foreign_content_and_report_bad_links() {
        let root = tempfile::tempdir().unwrap();
        let path = |name| root.path().canonicalize().unwrap().join(name);
        for name in ["data/lost+found", "wal", "space/PG_15_1", "space/PG_17_1"] {
            fs::create_dir_all(path(name)).unwrap();
        }
        let data = path("data");
        symlink("../wal", path("data/pg_wal")).unwrap();
        assert!(is_empty(&data).unwrap());
        fs::create_dir(path("data/pg_tblspc")).unwrap();
        assert!(!is_empty(&data).unwrap());

        symlink(path("space"), path("data/pg_tblspc/7")).unwrap();
        let volumes = list_volumes(&data).unwrap();
        assert_eq!(volumes[1], Volume { kind: VolumeKind::Wal, path: path("wal") });
        assert_eq!(volumes[2].content(15).unwrap(), [path("space/PG_15_1")]);
        assert!(layout_problems(&data).is_empty());

        symlink(path("data/inner"), path("data/pg_tblspc/8")).unwrap();
        assert!(layout_problems(&data)[0].contains("leads nowhere"));
        fs::create_dir(path("data/inner")).unwrap();
        assert!(layout_problems(&data)[0].contains("overlaps"));
        assert!(can_rename(&data) && !can_rename(Path::new("/proc")));
    }
}
