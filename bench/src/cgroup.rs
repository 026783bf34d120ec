//! Limits the processor time of a process with a cgroup, as Kubernetes does for a container.

use crate::store::Result;
use std::fs;
use std::path::{Path, PathBuf};

const PERIOD_US: u32 = 50_000;

/// Drop it after its process has ended, because the kernel removes only an empty cgroup.
pub(crate) struct CpuLimit(PathBuf);

impl CpuLimit {
    /// `percent` is of one core.
    pub(crate) fn new(pid: u32, percent: u32) -> Result<Self> {
        let root = Path::new("/sys/fs/cgroup");
        let is_v1 = root.join("cpu/cpu.cfs_quota_us").exists();
        let parent = if is_v1 { root.join("cpu") } else { root.to_owned() };
        let limit = Self(parent.join(format!("quorate-bench-{pid}")));
        fs::create_dir(&limit.0).map_err(|it| format!("a cgroup needs root and Linux: {it}"))?;
        let quota = PERIOD_US / 100 * percent;
        if is_v1 {
            fs::write(limit.0.join("cpu.cfs_period_us"), PERIOD_US.to_string())?;
            fs::write(limit.0.join("cpu.cfs_quota_us"), quota.to_string())?;
        } else {
            fs::write(limit.0.join("cpu.max"), format!("{quota} {PERIOD_US}"))?;
        }
        fs::write(limit.0.join("cgroup.procs"), pid.to_string())?;
        Ok(limit)
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        _ = fs::remove_dir(&self.0);
    }
}
