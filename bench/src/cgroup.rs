//! Limits the processor time or the memory of processes, as Kubernetes does for a container.

use crate::store::Result;
use std::fs;
use std::path::{Path, PathBuf};

const PERIOD_US: u32 = 50_000;

/// Drop it after its processes have ended, because the kernel removes only an empty cgroup.
pub(crate) struct Cgroup {
    dir: PathBuf,
    is_v1: bool,
}

impl Cgroup {
    fn new(controller: &str, name: &str) -> Result<Self> {
        let root = Path::new("/sys/fs/cgroup");
        let is_v1 = root.join(controller).join("tasks").exists();
        let parent = if is_v1 { root.join(controller) } else { root.to_owned() };
        let dir = parent.join(format!("quorate-bench-{name}"));
        fs::create_dir(&dir).map_err(|error| format!("a cgroup needs root and Linux: {error}"))?;
        Ok(Self { dir, is_v1 })
    }

    /// Limits a process to `percent` of one core.
    pub(crate) fn of_cpu(pid: u32, percent: u32) -> Result<Self> {
        let cgroup = Self::new("cpu", &pid.to_string())?;
        let quota = PERIOD_US / 100 * percent;
        if cgroup.is_v1 {
            fs::write(cgroup.dir.join("cpu.cfs_period_us"), PERIOD_US.to_string())?;
            fs::write(cgroup.dir.join("cpu.cfs_quota_us"), quota.to_string())?;
        } else {
            fs::write(cgroup.dir.join("cpu.max"), format!("{quota} {PERIOD_US}"))?;
        }
        cgroup.add(pid)?;
        Ok(cgroup)
    }

    /// An empty cgroup whose memory, including the page cache, is limited.
    pub(crate) fn of_memory(number: usize, bytes: u64) -> Result<Self> {
        let cgroup = Self::new("memory", &format!("{}-{number}", std::process::id()))?;
        let file = if cgroup.is_v1 { "memory.limit_in_bytes" } else { "memory.max" };
        fs::write(cgroup.dir.join(file), bytes.to_string())?;
        Ok(cgroup)
    }

    pub(crate) fn add(&self, pid: u32) -> Result {
        Ok(fs::write(self.dir.join("cgroup.procs"), pid.to_string())?)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        _ = fs::remove_dir(&self.dir);
    }
}
