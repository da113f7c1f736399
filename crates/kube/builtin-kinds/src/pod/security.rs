//! Security contexts, host namespaces and OS-specific restrictions.

use super::each_container;
use super::volumes::relative_path_problems;
use crate::Field;
use crate::formats::problem_unless;

const WINDOWS_FORBIDDEN_SPEC_FIELDS: [&str; 4] = ["hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"];
/// The pod and container security context fields that Windows pods may not set.
const WINDOWS_FORBIDDEN_CONTEXT_FIELDS: [&str; 16] = [
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "fsGroup",
    "fsGroupChangePolicy",
    "sysctls",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "seLinuxChangePolicy",
];
/// The sysctls under `kernel.` that belong to the IPC namespace.
const IPC_SYSCTLS: [&str; 10] = [
    "msg",
    "msgmax",
    "msgmnb",
    "msgmni",
    "sem",
    "shm",
    "shm_rmid_forced",
    "shmall",
    "shmmax",
    "shmmni",
];
const PROFILE_TYPES: [&str; 3] = ["Localhost", "RuntimeDefault", "Unconfined"];
const HOST_PROCESS_PATH: &str = "securityContext.windowsOptions.hostProcess";

pub(super) fn validate_pod(spec: Field) {
    let context = spec.at("securityContext");
    validate_common(context);
    validate_user_or_group_id(context.at("fsGroup"));
    context.at("supplementalGroups").each(validate_user_or_group_id);
    context
        .at("sysctls")
        .unique_by("name")
        .each(|entry| validate_sysctl(entry.at("name"), spec));
    context
        .at("fsGroupChangePolicy")
        .one_of(&["Always", "OnRootMismatch"]);
    context
        .at("supplementalGroupsPolicy")
        .one_of(&["Merge", "Strict"]);
    context.at("seLinuxChangePolicy").one_of(&["Recursive"]);
    let share_process_namespace = spec.at("shareProcessNamespace");
    if share_process_namespace.is_true() && spec.has("hostPID") {
        share_process_namespace
            .reported_as("securityContext.shareProcessNamespace")
            .invalid("ShareProcessNamespace and HostPID cannot both be enabled");
    }
    if spec.value["hostUsers"] == false {
        const FORBIDDEN_MESSAGE: &str = "when `hostUsers` is false";
        for (name, error_name) in [
            ("hostNetwork", "hostNetwork"),
            ("hostPID", "HostPID"),
            ("hostIPC", "HostIPC"),
        ] {
            spec.at(name)
                .reported_as(error_name)
                .forbid_if_set(FORBIDDEN_MESSAGE);
        }
        each_container(spec, |container| {
            container.at("volumeDevices").forbid_if_set(FORBIDDEN_MESSAGE);
        });
    }
    validate_host_processes(spec);
    validate_operating_system(spec);
}

pub(super) fn validate_container(context: Field, spec: Field) {
    validate_common(context);
    let proc_mount = context.at("procMount").one_of(&["Default", "Unmasked"]);
    proc_mount.must(
        proc_mount.text() != "Unmasked" || spec.value["hostUsers"] == false,
        "`hostUsers` must be false to use `Unmasked`",
    );
    if context.value["allowPrivilegeEscalation"] == false {
        let adds_sys_admin = context
            .at("capabilities.add")
            .list()
            .iter()
            .any(|name| name == "CAP_SYS_ADMIN");
        context
            .must(
                !context.at("privileged").is_true(),
                "cannot set `allowPrivilegeEscalation` to false and `privileged` to true",
            )
            .must(
                !adds_sys_admin,
                "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN",
            );
    }
}

fn validate_common(context: Field) {
    validate_user_or_group_id(context.at("runAsUser"));
    validate_user_or_group_id(context.at("runAsGroup"));
    context.at("seccompProfile").then(validate_seccomp);
    context.at("appArmorProfile").then(validate_app_armor);
    context.at("windowsOptions").then(validate_windows_options);
}

/// Validates a user or group ID.
pub(super) fn validate_user_or_group_id(id: Field) {
    id.between(0, i32::MAX.into());
}

fn validate_sysctl(name: Field, spec: Field) {
    let dotted = name.required().is(sysctl_name_problems).text().replace('/', ".");
    let is_ipc = dotted.starts_with("fs.mqueue.")
        || dotted
            .strip_prefix("kernel.")
            .is_some_and(|rest| IPC_SYSCTLS.contains(&rest));
    for (host_field, applies) in [("hostNetwork", dotted.starts_with("net.")), ("hostIPC", is_ipc)] {
        name.must(
            !(applies && spec.has(host_field)),
            format_args!("may not be specified when '{host_field}' is true"),
        );
    }
}

fn sysctl_name_problems(name: &str) -> Vec<String> {
    problem_unless(
        machinery::names::dns1123_subdomain_problems(&name.replace('/', ".").replace('_', "-")).is_empty(),
        "must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$",
    )
}

fn validate_seccomp(profile: Field) {
    let kind = profile
        .at("type")
        .required_as("type is required when seccompProfile is set")
        .one_of(&PROFILE_TYPES);
    let file = profile.at("localhostProfile");
    match (kind.text(), file.is_set()) {
        ("Localhost", true) => file.is(relative_path_problems),
        ("Localhost", false) => file.required_as("must be set when seccomp type is Localhost"),
        (_, is_set) => file.must(!is_set, "can only be set when seccomp type is Localhost"),
    };
}

pub(super) fn validate_app_armor(profile: Field) {
    let kind = profile
        .at("type")
        .required_as("type is required when appArmorProfile is set")
        .one_of(&PROFILE_TYPES);
    let name = profile.at("localhostProfile");
    if kind.text() == "Localhost" {
        name.required_as("must be set when AppArmor type is Localhost")
            .must(
                name.text().trim() == name.text(),
                "must not be padded with whitespace",
            )
            .max_length(4_095);
    } else if PROFILE_TYPES.contains(&kind.text()) {
        name.must(!name.is_set(), "can only be set when AppArmor type is Localhost");
    }
}

fn validate_windows_options(options: Field) {
    options
        .at("gmsaCredentialSpecName")
        .is(crate::formats::dns_subdomain);
    if let Some(credential) = options.get("gmsaCredentialSpec") {
        credential
            .must(
                !credential.is_empty(),
                "gmsaCredentialSpec cannot be an empty string",
            )
            .must(
                credential.len() <= 64 * 1_024,
                "gmsaCredentialSpec size must be under 64 KiB",
            );
    }
    options.at("runAsUserName").is(windows_user_problems);
}

/// Validates a Windows user name: `user` or `domain\user`.
fn windows_user_problems(name: &str) -> Vec<String> {
    let (domain, user) = name.split_once('\\').unwrap_or(("", name));
    let is_netbios = (1..=15).contains(&domain.chars().count())
        && !domain.starts_with('.')
        && !domain.contains(|letter| "/:*?\"<>|".contains(letter));
    let is_dns = domain
        .to_ascii_lowercase()
        .split('.')
        .all(|label| machinery::names::dns1123_label_problems(label).is_empty());
    let errors = [
        (name.is_empty(), " cannot be an empty string"),
        (
            name.contains(|letter: char| letter.is_ascii_control()),
            " cannot contain control characters",
        ),
        (user.contains('\\'), " cannot contain more than one backslash"),
        (
            domain.len() >= 256,
            "'s Domain length must be under 256 characters",
        ),
        (
            user != name && !is_netbios && !is_dns,
            "'s Domain doesn't match the NetBios nor the DNS format",
        ),
        (user.is_empty(), "'s User cannot be empty"),
        (
            user.len() > 104,
            "'s User length must not be longer than 104 characters",
        ),
        (
            user.trim_matches(['.', ' ']).is_empty(),
            "'s User cannot contain only periods or spaces",
        ),
        (
            user.contains(|letter| "\"/:;|=,+*?<>@[]".contains(letter)),
            "'s User cannot contain the following characters: \"/\\:;|=,+*?<>@[]",
        ),
    ];
    let first = errors.into_iter().find(|(applies, _)| *applies);
    first
        .map(|(_, problem)| format!("runAsUserName{problem}"))
        .into_iter()
        .collect()
}

/// Checks that either no container sets `hostProcess`, or all do and the pod uses the host network.
fn validate_host_processes(spec: Field) {
    let pod_setting = spec.at(HOST_PROCESS_PATH).value.as_bool();
    let (mut any_host_process, mut all_host_process) = (false, true);
    each_container(spec, |container| {
        let container_setting = container.at(HOST_PROCESS_PATH);
        let is_host_process = container_setting.value.as_bool().or(pod_setting).unwrap_or(false);
        container_setting.must(
            pod_setting != Some(!is_host_process),
            format_args!(
                "pod hostProcess value must be identical if both are specified, was {}",
                !is_host_process
            ),
        );
        any_host_process |= is_host_process;
        all_host_process &= is_host_process;
    });
    if any_host_process {
        spec.must(
            all_host_process,
            "If pod contains any hostProcess containers then all containers must be HostProcess containers",
        );
        spec.at("hostNetwork").must(
            spec.has("hostNetwork"),
            "hostNetwork must be true if pod contains any hostProcess containers",
        );
    }
}

fn validate_operating_system(spec: Field) {
    let Some(os) = spec.get("os") else { return };
    let name = os.at("name").required_as("cannot be empty");
    let (forbidden_spec_fields, forbidden_context_fields, why): (&[&str], &[&str], _) = match name.text() {
        "" => return,
        "linux" => (
            &[],
            &["windowsOptions"],
            "windows options cannot be set for a linux pod",
        ),
        "windows" => (
            &WINDOWS_FORBIDDEN_SPEC_FIELDS,
            &WINDOWS_FORBIDDEN_CONTEXT_FIELDS,
            "cannot be set for a windows pod",
        ),
        _ => return os.with_value(name.value).unsupported(&["linux", "windows"]),
    };
    spec.forbid_fields(forbidden_spec_fields, why)
        .at("securityContext")
        .forbid_fields(forbidden_context_fields, why);
    each_container(spec, |container| {
        container
            .at("securityContext")
            .forbid_fields(forbidden_context_fields, why);
    });
}
