//! What this process uses of its machine, and what its container allows. Systems other than Linux tell only a part.

use rustix::time::{ClockId, clock_gettime};
use std::fs;
use std::path::Path;

/// The first version of control groups writes "no limit" as a huge number.
const NO_LIMIT_BYTES: u64 = 1 << 60;

/// The CPU time of all threads.
pub fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// The resident memory.
pub fn resident_bytes() -> Option<u64> {
    let pages: u64 = fs::read_to_string("/proc/self/statm").ok()?.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

/// The number of open files and sockets.
pub fn open_files() -> Option<u64> {
    // Newer kernels give the number as the size of the directory.
    let count = fs::metadata("/proc/self/fd").ok()?.len();
    if count > 0 { Some(count) } else { Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64) }
}

/// The memory limit of the container or the systemd unit, if there is one.
pub fn memory_limit_bytes() -> Option<u64> {
    limit_in(&fs::read_to_string("/proc/self/cgroup").ok()?, Path::new("/sys/fs/cgroup"))
}

/// The lowest limit of the process's groups and of those that contain them.
fn limit_in(groups: &str, root: &Path) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (root, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (root.join("memory"), "memory.limit_in_bytes")
            }
            _ => return None,
        };
        let limit = |group: &Path| fs::read_to_string(root.join(group).join(file)).ok()?.trim().parse().ok();
        Path::new(group.trim_start_matches('/')).ancestors().filter_map(limit).min()
    };
    groups.lines().filter_map(of_line).min().filter(|bytes| *bytes < NO_LIMIT_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("pods/memory.max", "3000\n"),
            ("pods/one/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "2000\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, limit).unwrap();
        }

        assert_eq!(limit_in("0::/pods/one\n", root.path()), Some(3000));
        assert_eq!(limit_in("5:cpu:/a\n4:memory:/docker/1\n", root.path()), Some(2000));
        assert_eq!(limit_in("0::/\n", root.path()), None);
    }
}
