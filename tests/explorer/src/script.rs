//! Prints a failed history as a shell script that starts a hub of its own.

use rig::{CONTROL_PLANE, hub_arguments, kit_scripts};

use crate::Options;
use crate::driver::{Failure, PATIENCE, Symptom};
use crate::judge::Cause;
use crate::model::{Key, Kind};
use crate::plan::{Action, SOURCES, Step, Wait};
use crate::render::{RETENTION, Renderer};

pub(crate) fn script(options: &Options, renderer: &Renderer, steps: &[Step], failure: &Failure) -> String {
    let members: Vec<String> = (1..=options.members()).map(|it| it.to_string()).collect();
    let up = hub_arguments(&options.rig, options.members());
    let flag = |is_set: bool| if is_set { "1" } else { "" };
    let mut lines = vec![
        format!(
            "#!/usr/bin/env bash\n# {}\n# {}\n# {:?}",
            failure.signature,
            failure.detail.replace('\n', " "),
            renderer.settings
        ),
        format!(
            "TOMBOLO=${{TOMBOLO:-{}}} KIT=${{KIT:-{}}} PORT=${{PORT:-19000}}",
            options.rig.binary.display(),
            options.rig.kit.display(),
        ),
        format!(
            "SCRIPTS={} HELM=helm{} REAL={} PUSH={}",
            kit_scripts().display(),
            options.rig.helm,
            flag(options.rig.real),
            flag(options.rig.push)
        ),
        format!("MEMBERS='{}' UP='{up}'", members.join(" ")),
    ];
    lines.extend(
        CONTROL_PLANE
            .iter()
            .filter(|_| options.rig.real)
            .map(|(name, value)| format!("export {name}='{value}'")),
    );
    lines.push(include_str!("prelude.sh").to_owned());
    lines.extend(renderer.settings.has_root().then(|| "tend_rollouts".to_owned()));
    let (member, patience) = (failure.member + 1, PATIENCE.as_secs());
    let targets = if renderer.settings.waves { "$MEMBERS" } else { "1" };
    for (index, step) in steps.iter().enumerate().take(failure.step + 1) {
        let is_last = index == failure.step;
        lines.push(format!("\necho '{}. {}'", index + 1, step.title));
        if let (true, Symptom::Deleted(key)) = (is_last, &failure.symptom) {
            let watch = format!("{}&watch=true", selection(renderer, key));
            lines.push(format!("kubectl --kubeconfig \"$D/member-{member}\" get --raw '{watch}' >\"$D/events\" &\nPIDS+=($!); sleep 2"));
        }
        match (
            index > 0 && steps[index - 1].after.is_offline,
            step.after.is_offline,
        ) {
            (false, true) => lines.push("kill -9 $AGENT".to_owned()),
            (true, false) => lines.push("agent 2".to_owned()),
            (false, false) | (true, true) => {}
        }
        let actions: Vec<String> = step
            .actions
            .iter()
            .map(|it| action(renderer, targets, it))
            .collect();
        lines.extend(actions.iter().cloned());
        let otherwise = match (is_last, &failure.symptom) {
            (true, Symptom::Stuck) => "fault 'the step does not settle'",
            (true, Symptom::Deleted(_) | Symptom::Missing(_)) => "echo 'the step does not settle'",
            (false, _) | (true, Symptom::Left(_)) => "exit 2",
        };
        lines.extend(step.waits.iter().map(|it| wait(renderer, it, otherwise)));
        lines.push("sleep 1".to_owned());
        match &failure.symptom {
            Symptom::Deleted(key) if is_last => {
                let is_deleted = "grep -E '\"DELETED\"|\"deletionTimestamp\"' \"$D/events\"";
                lines.push(format!(
                    "if within 3 {is_deleted}; then fault '{key} was deleted'; fi"
                ));
            }
            Symptom::Left(key) if is_last => {
                let purge = if step.after.cause == Cause::Purge {
                    actions.join("; ") + "; "
                } else {
                    String::new()
                };
                lines.push(format!(
                    "collected() {{ {purge}gone {member} '{}'; }}",
                    selection(renderer, key)
                ));
                lines.push(format!(
                    "within {patience} collected || fault '{key} is still there'"
                ));
            }
            Symptom::Missing(key) if is_last => {
                let expected = step
                    .after
                    .promises
                    .expected
                    .iter()
                    .find(|it| it.key == *key && it.is_workload());
                let version = expected.map_or(0, |it| it.version);
                lines.push(format!("within {patience} runs {member} '{}' {version} || fault '{key} is missing, or has other content'", renderer.path(key)));
            }
            Symptom::Deleted(_) | Symptom::Left(_) | Symptom::Missing(_) | Symptom::Stuck => {}
        }
    }
    lines.join("\n") + "\n"
}

/// The URL of a list that has only this object, or the revisions of this release.
fn selection(renderer: &Renderer, key: &Key) -> String {
    if key.kind == Kind::Release {
        return format!(
            "{}?labelSelector=name={}-{}",
            renderer.collection(key),
            renderer.id,
            key.name
        );
    }
    format!(
        "{}?fieldSelector=metadata.name={}",
        renderer.collection(key),
        renderer.name(key)
    )
}

fn action(renderer: &Renderer, members: &str, action: &Action) -> String {
    let in_members = |command: String| format!("for n in {members}; do {command}; done");
    match action {
        Action::Commit(files) => {
            let files = files
                .iter()
                .map(|(path, content)| format!("file {path} <<'EOF'\n{content}EOF\n"));
            format!(
                "git rm -qr --ignore-unmatch .\n{}commit",
                files.collect::<String>()
            )
        }
        Action::CreateSource(app) => format!(
            "hub create -f - <<EOF || exit 2\n{}\nEOF",
            renderer.source(*app, "$D/repository")
        ),
        Action::DeleteSource(app) => format!("hub delete source {} --wait=false", renderer.app(*app)),
        Action::Patch(path, app, patch) => {
            let kind = if *path == SOURCES {
                "source"
            } else {
                "subscription"
            };
            format!(
                "hub patch {kind} {} --type=merge -p '{patch}'",
                renderer.app(*app)
            )
        }
        Action::Run(arguments) => format!("\"$TOMBOLO\" {} </dev/null", arguments.join(" ")),
        Action::RollBack(release) => in_members(format!(
            "[ -s \"$D/member-$n\" ] && helm --kubeconfig \"$D/member-$n\" {}",
            renderer.rollback(*release)
        )),
        Action::Create(foreign) => {
            let needed = foreign.item.uses.iter().chain(&foreign.owner);
            let checks = needed.map(|it| {
                format!(
                    "uid=$(member $n get --raw {} | jq -er .metadata.uid) && ",
                    renderer.path(it)
                )
            });
            let object = renderer
                .foreign(foreign)
                .to_string()
                .replace("OWNER_UID", "'$uid'");
            in_members(format!(
                "{}echo '{object}' | member $n create -f -",
                checks.collect::<String>()
            ))
        }
        Action::Mark(key, (annotation, value)) => in_members(format!(
            "member $n get --raw {} | member $n annotate --overwrite -f - {annotation}={value}",
            renderer.path(key)
        )),
        Action::Delete(key) => in_members(format!(
            "member $n delete --raw {} >/dev/null",
            renderer.path(key)
        )),
    }
}

fn wait(renderer: &Renderer, wait: &Wait, otherwise: &str) -> String {
    let patience = PATIENCE.as_secs();
    let (function, app, argument) = match wait {
        Wait::RootReady => return format!("within {patience} root_ready {} || {otherwise}", renderer.root()),
        Wait::Held => return format!("within {patience} held || {otherwise}"),
        Wait::Ready(app) => ("ready", app, ""),
        Wait::Restored(app) => ("restored", app, ""),
        Wait::RenderFailed(app) => ("render_failed", app, ""),
        Wait::Reported(app, name) => ("reported", app, name.as_str()),
        Wait::RolledBack(app) => ("rolled_back", app, ""),
        Wait::Deleted(app) => ("deleted", app, ""),
        Wait::Retention => return format!("sleep {}", RETENTION.as_secs() + 2),
        Wait::Delivered | Wait::Collected => return "sleep 3".to_owned(),
    };
    let condition = format!("{function} {} {argument}", renderer.app(*app));
    format!("within {patience} {} || {otherwise}", condition.trim_end())
}
