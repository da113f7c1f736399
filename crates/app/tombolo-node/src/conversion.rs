//! `join --edge` and `leave --edge`.

use std::io::Write;

use anyhow::Context as _;

/// Converts this machine into an edge node whose proxy is the running program.
pub async fn join(args: &node_convert::JoinArgs, out: &mut (dyn Write + Send)) -> anyhow::Result<()> {
    let program = std::env::current_exe().context("cannot find the running program")?;
    let interrupt = crate::process::shutdown_on_signal()?;
    crate::process::cancel_on_hangup(interrupt.clone())?;
    Ok(Box::pin(node_convert::join(args, &program, &interrupt, out)).await?)
}

pub async fn leave(args: &node_convert::LeaveArgs, out: &mut (dyn Write + Send)) -> anyhow::Result<()> {
    Ok(Box::pin(node_convert::leave(args, out)).await?)
}
