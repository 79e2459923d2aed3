//! Shared fixtures: a seeded random generator, a numbered workload that can be verified after any
//! crash, and a child process that runs it.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use tierce_store::{OwnedRecord, Owner, Seq, Store, StoreError};
use tierce_tests::random::Random;

pub fn test_owner() -> Owner {
    Owner { tenant: "acme".to_owned(), member: "north".to_owned() }
}

/// Creates a directory in `/dev/shm`, for tests that need no real disk. If `/dev/shm` is missing,
/// uses the default temporary directory.
pub fn tmpfs_tempdir() -> tempfile::TempDir {
    let shm = Path::new("/dev/shm");
    if shm.is_dir() { tempfile::tempdir_in(shm).unwrap() } else { tempfile::tempdir().unwrap() }
}

/// Under Cargo's target directory, so that syncs reach a real disk.
pub fn disk_tempdir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Returns a generator with the seed in `TIERCE_TESTS_SEED` or a fresh one, and prints the seed.
pub fn seeded_rng(test: &str) -> Random {
    let env_seed = std::env::var("TIERCE_TESTS_SEED").ok().and_then(|seed| seed.parse().ok());
    let seed = env_seed.unwrap_or_else(Random::fresh_seed);
    eprintln!("reproduce: TIERCE_TESTS_SEED={seed} cargo nextest run -p tierce-store {test}");
    Random::new(seed)
}

/// Marks a numbered item of the test workload. Its payload is derived from its number, so that it
/// can be verified after recovery.
pub const ITEM_RECORD_KIND: u8 = 1;
/// Marks a checkpoint of the test workload. Its payload is the number of the next item.
pub const CHECKPOINT_RECORD_KIND: u8 = 2;

pub fn item_record(number: u64) -> OwnedRecord {
    let mut rng = Random::new(number);
    let size = match rng.below(40) {
        0 => 100_000 + rng.below(60_000),
        1..=4 => 500 + rng.below(9_000),
        _ => 8 + rng.below(400),
    };
    let mut payload = number.to_le_bytes().to_vec();
    while (payload.len() as u64) < size {
        payload.extend_from_slice(&rng.next_u64().to_le_bytes());
    }
    OwnedRecord { kind: ITEM_RECORD_KIND, payload }
}

pub fn checkpoint_record(next: u64) -> OwnedRecord {
    OwnedRecord { kind: CHECKPOINT_RECORD_KIND, payload: next.to_le_bytes().to_vec() }
}

fn item_number(record: &OwnedRecord) -> u64 {
    u64::from_le_bytes(record.payload[..8].try_into().unwrap())
}

/// Asserts that the records are consecutive, unchanged workload items, after an optional
/// checkpoint. Returns the number of the last item.
pub fn verify_items_and_get_last(records: &[OwnedRecord]) -> u64 {
    let mut next = 1;
    for (index, record) in records.iter().enumerate() {
        if record.kind == CHECKPOINT_RECORD_KIND {
            assert_eq!(index, 0, "checkpoint record is not first");
            next = item_number(record);
        } else {
            assert_eq!(*record, item_record(next), "record {index} is not item {next}");
            next += 1;
        }
    }
    next - 1
}

/// Checks that the replay of everything retained has no gap and ends with `last`.
pub fn assert_gapless_replay(store: &Store, last: u64) {
    let (mut expected, mut previous) = (None, None);
    for retained in store.replay_retained().unwrap() {
        let retained = retained.unwrap();
        if let Some(Seq(seq)) = previous {
            assert_eq!(retained.seq, Seq(seq + 1), "a gap in the replay");
        }
        previous = Some(retained.seq);
        assert_eq!(retained.is_checkpoint, retained.record.kind == CHECKPOINT_RECORD_KIND);
        let next = item_number(&retained.record);
        if let Some(expected) = expected {
            assert_eq!(next, expected);
        }
        if retained.is_checkpoint {
            expected = Some(next);
        } else {
            assert_eq!(retained.record, item_record(next));
            expected = Some(next + 1);
        }
    }
    assert_eq!(expected.unwrap_or(1), last + 1);
    assert_eq!(previous.unwrap_or_default(), store.last_seq());
}

const CHILD_DIR_ENV: &str = "TIERCE_STORE_TEST_CHILD";

/// Returns the path that the parent passed to `ChildProcess::start`, or `None` in the parent. A
/// test that spawns itself calls this first, to learn whether it is the child.
pub fn path_from_parent() -> Option<PathBuf> {
    std::env::var_os(CHILD_DIR_ENV).map(PathBuf::from)
}

pub fn report_to_parent(line: &str) {
    // The leading newline terminates any partial line from the test harness.
    let mut out = std::io::stdout().lock();
    out.write_all(format!("\n{line}\n").as_bytes()).unwrap();
    out.flush().unwrap();
}

/// Appends, checkpoints and pulses until killed or until the disk fails. Reports each
/// acknowledgement on stdout.
pub fn run_child_workload(dir: &Path) -> ! {
    let (mut store, recovered) = match Store::open(dir, &test_owner()) {
        Ok(opened) => opened,
        Err(error) => {
            report_to_parent(&format!("refused {error}"));
            std::process::exit(2);
        }
    };
    let mut last = verify_items_and_get_last(&recovered.records);
    report_to_parent(&format!("open {}", recovered.incarnation));
    let mut rng = Random::new(recovered.incarnation);
    loop {
        let result = match rng.below(25) {
            0 => store.checkpoint(&[checkpoint_record(last + 1).as_record_ref()]),
            1 => store.write_pulse().map(|()| store.last_seq()),
            _ => {
                let batch: Vec<_> = (0..=rng.below(4)).map(|n| item_record(last + 1 + n)).collect();
                let refs: Vec<_> = batch.iter().map(OwnedRecord::as_record_ref).collect();
                store.append(&refs).inspect(|_| last += batch.len() as u64)
            }
        };
        match result {
            Ok(_) => report_to_parent(&format!("ack {last}")),
            Err(error) => {
                let is_poisoned = matches!(store.write_pulse(), Err(StoreError::Poisoned { .. }));
                assert!(is_poisoned, "a failed store must be poisoned");
                report_to_parent(&format!("stop {error}"));
                std::process::exit(3);
            }
        }
    }
}

pub struct ChildProcess {
    child: Child,
    stdout: BufReader<ChildStdout>,
    output: String,
}

impl ChildProcess {
    /// Runs this test binary again, with only the test named `test`. In the child,
    /// [`path_from_parent`] returns `dir`.
    pub fn start(test: &str, dir: &Path) -> ChildProcess {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([test, "--exact", "--nocapture", "--test-threads=1"])
            .env(CHILD_DIR_ENV, dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let out = BufReader::new(child.stdout.take().unwrap());
        ChildProcess { child, stdout: out, output: String::new() }
    }

    /// Blocks until the child prints a line that starts with `prefix`, or exits.
    pub fn wait_for_line(&mut self, prefix: &str) {
        loop {
            let mut line = String::new();
            let bytes_read = self.stdout.read_line(&mut line).unwrap();
            self.output.push_str(&line);
            if bytes_read == 0 || line.starts_with(prefix) {
                return;
            }
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGKILL and parses the child's output, ignoring an incomplete last line.
    pub fn kill_and_read_progress(mut self) -> WorkloadProgress {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        self.stdout.read_to_string(&mut self.output).unwrap();
        let complete_lines = self.output.rfind('\n').map_or("", |end| &self.output[..end]);
        let mut report = WorkloadProgress::default();
        for line in complete_lines.lines() {
            match line.split_once(' ') {
                Some(("ack", number)) => report.last_acked_item = number.parse().unwrap(),
                Some(("open", number)) => report.incarnation = Some(number.parse().unwrap()),
                Some(("stop" | "refused", _)) => report.exit_reason = Some(line.to_owned()),
                _ => {}
            }
        }
        report
    }
}

#[derive(Debug, Default)]
pub struct WorkloadProgress {
    /// Zero if nothing was acknowledged.
    pub last_acked_item: u64,
    /// `None` if the child did not finish opening the store.
    pub incarnation: Option<u64>,
    /// Set only if the child exited on a store error.
    pub exit_reason: Option<String>,
}

/// An ext4 on a loop device, mounted where only this thread and its children see it. The mount
/// ends with the process at the latest.
pub struct LoopDisk {
    dir: tempfile::TempDir,
}

impl LoopDisk {
    pub fn new(mebibytes: u64) -> LoopDisk {
        use nix::mount::{MsFlags, mount};
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
        let disk = LoopDisk { dir: disk_tempdir() };
        let image = std::fs::File::create(disk.image_path()).unwrap();
        image.set_len(mebibytes * 1024 * 1024).unwrap();
        std::fs::create_dir(disk.mount_point()).unwrap();
        run_checked(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(disk.image_path()));
        disk.mount();
        disk
    }

    fn image_path(&self) -> PathBuf {
        self.dir.path().join("image")
    }

    pub fn mount_point(&self) -> PathBuf {
        self.dir.path().join("mounted")
    }

    pub fn mount(&self) {
        run_checked(
            Command::new("mount")
                .args(["-o", "loop"])
                .arg(self.image_path())
                .arg(self.mount_point()),
        );
    }

    pub fn unmount(&self) {
        run_checked(Command::new("umount").arg(self.mount_point()));
    }

    /// Shuts the file system down without a flush, which discards all unsynced data.
    pub fn cut_power(&self) {
        use std::os::fd::AsRawFd;
        const EXT4_IOC_SHUTDOWN: libc::c_ulong = 0x8004_587d;
        const NOLOGFLUSH: u32 = 2;
        let root = std::fs::File::open(self.mount_point()).unwrap();
        let flags = NOLOGFLUSH;
        // SAFETY: the request reads one u32 through the pointer, and `flags` outlives the call.
        let result =
            unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN as _, &raw const flags) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.mount_point()).stderr(Stdio::null()).status();
    }
}

fn run_checked(command: &mut Command) {
    let output = command.output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// File names and contents, which tests modify and restore to simulate damage.
#[derive(Clone)]
pub struct DirSnapshot(pub Vec<(String, Vec<u8>)>);

impl DirSnapshot {
    pub fn capture(dir: &Path) -> DirSnapshot {
        let mut files: Vec<_> = std::fs::read_dir(dir)
            .unwrap()
            .map(|entry| {
                let entry = entry.unwrap();
                let name = entry.file_name().into_string().unwrap();
                (name, std::fs::read(entry.path()).unwrap())
            })
            .collect();
        files.sort();
        DirSnapshot(files)
    }

    /// Also deletes files that are not in the snapshot.
    pub fn restore(&self, dir: &Path) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let entry = entry.unwrap();
            if !self.0.iter().any(|(name, _)| entry.file_name().to_str() == Some(name)) {
                std::fs::remove_file(entry.path()).unwrap();
            }
        }
        for (name, bytes) in &self.0 {
            std::fs::write(dir.join(name), bytes).unwrap();
        }
    }

    pub fn file_mut(&mut self, name: &str) -> &mut Vec<u8> {
        let found = self.0.iter_mut().find(|(found, _)| found == name);
        &mut found.unwrap_or_else(|| panic!("no file {name}")).1
    }

    pub fn without_file(mut self, name: &str) -> DirSnapshot {
        self.0.retain(|(found, _)| found != name);
        self
    }

    pub fn with_file(mut self, name: &str, bytes: Vec<u8>) -> DirSnapshot {
        self.0.retain(|(found, _)| found != name);
        self.0.push((name.to_owned(), bytes));
        self
    }
}
