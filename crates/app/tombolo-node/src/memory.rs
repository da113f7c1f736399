//! Makes mimalloc return free memory to the system promptly. Its API for that needs unsafe code.

use std::os::unix::process::CommandExt as _;
use std::time::Duration;

const PURGE_DELAY: &str = "MIMALLOC_PURGE_DELAY";
/// With the default of a second, the buffers of a large list are reused for small objects and stay resident. With
/// none, every request takes page faults.
const PURGE_DELAY_MS: &str = "20";

/// Re-executes this program with the delay in its environment, which mimalloc reads before `main`. Returns if the
/// variable is already set or the exec fails.
pub fn shorten_purge_delay() {
    if std::env::var_os(PURGE_DELAY).is_none()
        && let Ok(program) = std::env::current_exe()
    {
        let mut arguments = std::env::args_os();
        let mut command = std::process::Command::new(program);
        command.arg0(arguments.next().unwrap_or_default()).args(arguments);
        drop(command.env(PURGE_DELAY, PURGE_DELAY_MS).exec());
    }
}

/// Triggers a purge every second. mimalloc purges only when it frees a page, which an idle process never does. A block
/// of this size gets its own page and is never touched.
pub async fn purge_while_idle() {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        drop(std::hint::black_box(Vec::<u8>::with_capacity(1 << 20)));
    }
}
