//! The key and peer list that a crash kernel needs, and the cpio archive that delivers them.

use std::net::SocketAddr;

use data_encoding::HEXLOWER;
use tierce_kdump::SecretKey;

/// The key file's path inside the initramfs, and its path after the switch to the real root.
pub(crate) const KEY_FILE_PATHS: [&str; 2] = ["/tierce-dump.key", "/run/tierce-dump.key"];

/// An initramfs-tools snippet that copies the key to `/run`, the only directory that survives when
/// Debian's crash kernel switches to the real root. Snippets in `conf.d` run before `/run` is
/// mounted, so this one defers the copy to `param.conf`, which is sourced after each boot script.
const PRESERVE_KEY_SCRIPT: &str = "echo 'cp -p /tierce-dump.key /run/' >>/conf/param.conf\n";

/// Everything that the crash kernel needs to sign and address its announcements.
pub(crate) struct CrashKernelIdentity {
    pub(crate) key: SecretKey,
    pub(crate) node: String,
    pub(crate) boot_id: String,
    pub(crate) peers: Vec<SocketAddr>,
}

impl CrashKernelIdentity {
    /// One value per line: the key in hex, the node name, the boot id, and then each peer.
    fn to_text(&self) -> String {
        let fields = [HEXLOWER.encode(&self.key.0), self.node.clone(), self.boot_id.clone()];
        let peers = self.peers.iter().map(ToString::to_string);
        fields.into_iter().chain(peers).map(|line| line + "\n").collect()
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let key = SecretKey(HEXLOWER.decode(lines.next()?.as_bytes()).ok()?.try_into().ok()?);
        let (node, boot_id) = (lines.next()?.to_owned(), lines.next()?.to_owned());
        Some(Self {
            key,
            node,
            boot_id,
            peers: lines.map(|l| l.parse().ok()).collect::<Option<_>>()?,
        })
    }

    /// A cpio archive in the format "newc". The kernel unpacks it on top of the initramfs.
    pub(crate) fn to_cpio(&self) -> Vec<u8> {
        let mut archive = Vec::new();
        for (name, mode, content) in [
            (&KEY_FILE_PATHS[0][1..], 0o100_600, self.to_text().as_str()),
            ("conf", 0o040_755, ""),
            ("conf/conf.d", 0o040_755, ""),
            ("conf/conf.d/tierce-dump", 0o100_644, PRESERVE_KEY_SCRIPT),
            ("TRAILER!!!", 0, ""),
        ] {
            archive.extend(b"070701");
            for field in [0, mode, 0, 0, 1, 0, content.len(), 0, 0, 0, 0, name.len() + 1, 0] {
                archive.extend(format!("{field:08x}").bytes());
            }
            for part in [&format!("{name}\0"), content] {
                archive.extend(part.bytes());
                archive.resize(archive.len().next_multiple_of(4), 0);
            }
        }
        archive
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "only tests")]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn identity_round_trips_through_cpio() {
        let peers = vec!["10.0.0.2:5412".parse().unwrap(), "[fd00::2]:5412".parse().unwrap()];
        let (node, boot_id) = ("n1".to_owned(), "4f".to_owned());
        let identity = CrashKernelIdentity { key: SecretKey([7; 32]), node, boot_id, peers };
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, identity.to_cpio()).unwrap();
        let mut cpio = Command::new("cpio");
        cpio.args(["-i", "--to-stdout", "tierce-dump.key"]).stdin(file.reopen().unwrap());
        let text = String::from_utf8(cpio.output().expect("package cpio").stdout).unwrap();
        let parsed = CrashKernelIdentity::parse(&text).unwrap();
        assert_eq!((parsed.key.0, &parsed.peers), (identity.key.0, &identity.peers));
        assert_eq!((parsed.node, parsed.boot_id), (identity.node, identity.boot_id));
        assert!(CrashKernelIdentity::parse(&text[2..]).is_none());
    }
}
