//! An ext4 file system on a loop device, whose power the test can cut.
//!
//! The cut is ext4's shutdown call. The kernel writes nothing more to the device, so the page cache
//! and the journal's open transaction are lost. On another file system that call would stop the
//! machine's work, so three things keep it here:
//!
//! - A `Disk` creates its own image, and takes only a loop device whose backing file is that image.
//! - It keeps the device open, so the kernel cannot give the device to another file.
//! - The call goes to a descriptor, right after a check that this descriptor is on that device.

use crate::system::run;
use rustix::fs::{Dev, major, minor};
use rustix::ioctl::{Opcode, Setter, ioctl, opcode};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const EXT4_IOC_SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;

/// A file that is written just before a cut, and never synced.
const UNSYNCED: &str = "unsynced";

pub(crate) struct Disk {
    root: PathBuf,
    device: File,
    device_path: PathBuf,
}

impl Disk {
    /// Mounts a new file system at `root`. The loop device ends with the mount namespace.
    pub(crate) fn new(root: &Path) -> Self {
        fs::create_dir(root).expect("the directory is new");
        let root = root.canonicalize().expect("it exists");
        let image = root.with_extension("image");
        File::create_new(&image).and_then(|file| file.set_len(1 << 30)).expect("the image is new");
        run(Command::new("mkfs.ext4").arg("-q").arg(&image));
        run(Command::new("mount").args(["-o", "loop"]).args([&image, &root]));

        let number = root.metadata().expect("it is mounted").dev();
        let about = format!("/sys/dev/block/{}:{}", major(number as Dev), minor(number as Dev));
        let about = fs::canonicalize(about).expect("it is on a block device");
        let device_path = Path::new("/dev").join(about.file_name().expect("it has a name"));
        let device = File::open(&device_path).expect("the device opens");
        assert_eq!(device.metadata().expect("it is open").rdev(), number);
        let backing = fs::read_to_string(about.join("loop/backing_file")).expect("it is a loop");
        assert_eq!(Path::new(backing.trim_end()), image, "the device has another file");
        Self { root, device, device_path }
    }

    pub(crate) fn cut_power(&self) {
        fs::write(self.root.join(UNSYNCED), UNSYNCED).expect("the disk works");
        let root = File::open(&self.root).expect("the disk works");
        let own = self.device.metadata().expect("it is open").rdev();
        assert_eq!(root.metadata().expect("it is open").dev(), own, "it is another file system");
        // SAFETY: for this opcode the kernel reads one `u32`, and changes no memory of the process.
        let cut = unsafe {
            ioctl(&root, Setter::<EXT4_IOC_SHUTDOWN, u32>::new(EXT4_GOING_FLAGS_NOLOGFLUSH))
        };
        cut.expect("ext4 shuts down");
    }

    /// Mounts the file system again, which replays its journal. Its process must have ended.
    pub(crate) fn restore_power(&self) {
        run(Command::new("umount").arg(&self.root));
        run(Command::new("mount").args([&self.device_path, &self.root]));
        // The file can exist without its content, if a sync of another file has committed its name.
        if let Ok(content) = fs::read_to_string(self.root.join(UNSYNCED)) {
            assert_ne!(content, UNSYNCED, "the cut has kept data that was never synced");
            fs::remove_file(self.root.join(UNSYNCED)).expect("the disk works");
        }
    }
}
