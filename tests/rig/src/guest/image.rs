//! The kernel of a guest, and the initramfs that is its only file system.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Result, RigError};
use crate::programs::Programs;

/// The start of `/init`. Module loading and the caller's script follow it.
const INIT_SCRIPT_PREAMBLE: &str = "#!/bin/busybox sh
/bin/busybox mkdir -p /proc /sys /dev /tmp /run /var/lib /var/log /sbin /usr/bin /usr/sbin
/bin/busybox --install -s /bin
export PATH=/usr/local/bin:/bin
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t devtmpfs dev /dev
mkdir /dev/shm; ln -s /run /var/run; ifconfig lo up
";

/// Debian's kernel, as unpacked by `tests/guest.sh`.
#[derive(Clone, Debug)]
pub struct Kernel {
    dir: PathBuf,
    version: String,
}

impl Kernel {
    /// Downloads the kernel on first use, and caches it in the target directory.
    pub fn fetch() -> Result<Self> {
        let dir = Programs::locate()?.dir.with_file_name("peers").join("guest");
        let script = include_str!("../../../guest.sh");
        capture_stdout(Command::new("bash").args(["-c", script, "tests/guest.sh"]).arg(&dir))?;
        let version = String::from_utf8_lossy(&read_file(&dir.join("version"))?).trim().to_owned();
        Ok(Self { dir, version })
    }

    /// The compressed kernel image, which is the form that `kexec` needs.
    pub fn bzimage_path(&self) -> PathBuf {
        self.dir.join("vmlinuz")
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The uncompressed ELF kernel, which QEMU boots directly.
    pub(super) fn vmlinux_path(&self) -> PathBuf {
        self.dir.join("vmlinux")
    }

    /// Returns the files of these modules and their dependencies, in load order.
    fn resolve_modules(&self, names: &[String]) -> Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for name in names {
            let mut modprobe = Command::new("/sbin/modprobe");
            modprobe.args(["-C", "/dev/null", "-S", &self.version, "-D", name, "-d"]);
            for line in capture_stdout(modprobe.arg(&self.dir))?.lines() {
                let file = line.strip_prefix("insmod ").map(|file| PathBuf::from(file.trim()));
                files.extend(file.filter(|file| !files.contains(file)));
            }
        }
        Ok(files)
    }
}

/// The files of a guest. Busybox and its commands are always among them.
#[derive(Clone, Debug, Default)]
pub struct GuestImage {
    programs: Vec<PathBuf>,
    kernel_modules: Vec<String>,
    files: BTreeMap<String, Vec<u8>>,
}

impl GuestImage {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a program of the host to `/usr/local/bin`, stripped, with the libraries that it links.
    #[must_use]
    pub fn with_program(mut self, path: impl AsRef<Path>) -> Self {
        self.programs.push(path.as_ref().to_owned());
        self
    }

    /// Adds a kernel module. The guest loads it at boot, after its dependencies.
    #[must_use]
    pub fn with_kernel_module(mut self, name: &str) -> Self {
        self.kernel_modules.push(name.to_owned());
        self
    }

    /// Adds an executable file at an absolute path.
    #[must_use]
    pub fn with_file(mut self, path: &str, content: impl Into<Vec<u8>>) -> Self {
        self.files.insert(path.to_owned(), content.into());
        self
    }

    /// Writes an uncompressed initramfs. Its `/init` loads the modules and then runs `script`.
    pub fn write_initramfs(&self, script: &str, destination: &Path) -> Result<()> {
        let kernel = Kernel::fetch()?;
        let name = |path: &Path| path.file_name().unwrap_or_default().display().to_string();
        let mut files = BTreeMap::new();
        files.insert("/bin/busybox".to_owned(), read_file(&kernel.dir.join("busybox"))?);
        files.insert("/etc/passwd".to_owned(), b"root:x:0:0::/:/bin/sh\n".to_vec());
        for program in &self.programs {
            capture_stdout(Command::new("strip").arg("-o").arg(destination).arg(program))?;
            files.insert(format!("/usr/local/bin/{}", name(program)), read_file(destination)?);
            // Ignore a failure of `ldd`: it fails for a static executable, which needs no
            // libraries.
            let linked = capture_stdout(Command::new("ldd").arg(program)).unwrap_or_default();
            for library in linked.split_whitespace().filter(|word| word.starts_with('/')) {
                files.insert(library.to_owned(), read_file(Path::new(library))?);
            }
        }
        let mut init = vec![INIT_SCRIPT_PREAMBLE.to_owned()];
        for module in kernel.resolve_modules(&self.kernel_modules)? {
            // Strip the module's BTF type data. Loading a module that has it makes the kernel parse
            // all of the kernel's own BTF, which is slow.
            capture_stdout(
                Command::new("objcopy").args(["-R", ".BTF"]).arg(&module).arg(destination),
            )?;
            let path = format!("/lib/modules/{}", name(&module));
            init.push(format!("insmod {path}"));
            files.insert(path, read_file(destination)?);
        }
        init.push(script.to_owned());
        files.insert("/init".to_owned(), init.join("\n").into_bytes());
        files.extend(self.files.clone());
        std::fs::write(destination, build_cpio_archive(&files))
            .map_err(RigError::io("writing an initramfs"))
    }
}

/// Uses the "newc" format, and adds an entry for each parent directory.
fn build_cpio_archive(files: &BTreeMap<String, Vec<u8>>) -> Vec<u8> {
    let mut archive = Vec::new();
    let mut add = |path: &str, mode: usize, content: &[u8]| {
        let name = path.trim_start_matches('/');
        archive.extend(b"070701");
        for field in [0, mode, 0, 0, 1, 0, content.len(), 0, 0, 0, 0, name.len() + 1, 0] {
            archive.extend(format!("{field:08x}").bytes());
        }
        for part in [format!("{name}\0").as_bytes(), content] {
            archive.extend(part);
            archive.resize(archive.len().next_multiple_of(4), 0);
        }
    };
    let parents =
        files.keys().flat_map(|path| path.match_indices('/').map(|(index, _)| &path[..index]));
    for dir in parents.filter(|dir| !dir.is_empty()).collect::<BTreeSet<_>>() {
        add(dir, 0o040_755, &[]);
    }
    for (path, content) in files {
        add(path, 0o100_755, content);
    }
    add("TRAILER!!!", 0, &[]);
    archive
}

fn read_file(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(RigError::io(format!("reading {}", path.display())))
}

/// Fails if the command exits unsuccessfully.
fn capture_stdout(command: &mut Command) -> Result<String> {
    let program = command.get_program().display().to_string();
    Ok(String::from_utf8_lossy(&crate::proc::require_success(program, command.output())?.stdout)
        .into_owned())
}
