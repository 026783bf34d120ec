//! The name under which operators see a process that has not chosen one.

use crate::fault::fixed_process_name;
use bytes::Bytes;

/// Returns `host:pid`, the default value of a contender's key. It shows operators which process has asked for a lock.
pub(crate) fn process_name() -> Bytes {
    thread_local! {
        // Cache the host name for speed. Use a thread-local, because a fork could leave a global half initialized.
        static HOST: String = host_name();
    }
    if let Some(name) = fixed_process_name() {
        return name.into();
    }
    let name = |host: &String| format!("{host}:{}", std::process::id());
    HOST.try_with(name).unwrap_or_else(|_| name(&host_name())).into()
}

fn host_name() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    let host =
        host.or_else(|| ["HOSTNAME", "COMPUTERNAME"].iter().find_map(|it| std::env::var(it).ok()));
    host.as_deref().map_or("unknown", str::trim).to_owned()
}
