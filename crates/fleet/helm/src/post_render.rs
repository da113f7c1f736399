//! Makes this program Helm's post-renderer, so that a member needs no other.

use std::io::{self, Read as _, Write as _};

use helm_plan::command::{self, Major};
use helm_plan::patches::Patches;
use runtime::subprocess::Workspace;
use serde_json::{Value, json};

/// The first argument of such a run. The second is a file with its settings.
pub const COMMAND: &str = "__post-render";
/// Precedes the error of such a run, which Helm wraps in its own.
pub(crate) const ERROR: &str = "cannot patch: ";

/// Prepares a workspace, and returns Helm's flags.
pub(crate) fn install(
    workspace: &mut Workspace,
    major: Major,
    patches: &Value,
    namespace: &str,
) -> io::Result<Vec<String>> {
    let settings = json!({"patches": patches, "namespace": namespace});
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

/// Patches the manifests on standard input, and writes them to standard output.
///
/// # Errors
/// The message for standard error.
pub fn run(settings: &std::path::Path) -> Result<(), String> {
    let patch = || {
        let settings: Value = serde_json::from_slice(&std::fs::read(settings)?)?;
        let mut manifest = String::new();
        io::stdin().read_to_string(&mut manifest)?;
        let patches = Patches::new(&settings, machinery::json::text(&settings["namespace"]));
        let patched = patches
            .and_then(|it| it.apply(&manifest))
            .map_err(io::Error::other)?;
        io::stdout().write_all(patched.as_bytes())
    };
    patch().map_err(|error: io::Error| format!("{ERROR}{error}"))
}
