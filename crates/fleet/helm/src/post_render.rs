//! Makes this program Helm's post-renderer, so that a member needs no other.

use std::io::{self, Read as _, Write as _};

use helm_plan::command::{self, Major};
use helm_plan::patches::Patches;
use machinery::json::text;
use runtime::subprocess::Workspace;
use serde_json::{Value, json};

/// The first argument of such a run. The second is a file with its settings.
pub const COMMAND: &str = "__post-render";
/// The file in the workspace with the error of such a run. Helm 4 does not pass on what a plugin prints.
const ERROR: &str = ".patch-error";

/// Prepares a workspace, and returns Helm's flags.
pub(crate) fn install(
    workspace: &mut Workspace,
    major: Major,
    patches: &Value,
    namespace: &str,
) -> io::Result<Vec<String>> {
    let settings = json!({"patches": patches, "namespace": namespace, "error": workspace.path().join(ERROR)});
    let file = workspace.secret_file(settings.to_string().as_bytes())?;
    // The file of a running program may have been replaced.
    let running = std::fs::read_link("/proc/self").map(|it| format!("/proc/{}/exe", it.display()));
    let program = running.or_else(|_| std::env::current_exe().map(|it| it.display().to_string()))?;
    let (flags, plugin) = command::post_renderer(major, &program, &[COMMAND, &file]);
    if let Some(plugin) = plugin {
        let plugins = workspace.path().join(".plugins");
        std::fs::create_dir_all(plugins.join("patches"))?;
        std::fs::write(plugins.join("patches/plugin.yaml"), plugin.to_string())?;
        workspace.set("HELM_PLUGINS", &plugins.display().to_string());
    }
    Ok(flags)
}

/// Returns why the patches of a run have failed, if they have.
pub(crate) fn error(workspace: &Workspace) -> Option<String> {
    std::fs::read_to_string(workspace.path().join(ERROR)).ok()
}

/// Patches the manifests on standard input, and writes them to standard output.
///
/// # Errors
/// If a patch fails, or a file cannot be read or written.
pub fn run(settings: &std::path::Path) -> io::Result<()> {
    let settings: Value = serde_json::from_slice(&std::fs::read(settings)?)?;
    let mut manifest = String::new();
    io::stdin().read_to_string(&mut manifest)?;
    match Patches::new(&settings, text(&settings["namespace"])).and_then(|it| it.apply(&manifest)) {
        Ok(patched) => io::stdout().write_all(patched.as_bytes()),
        Err(error) => {
            std::fs::write(text(&settings["error"]), &error)?;
            Err(io::Error::other(error))
        }
    }
}
