//! The machine's HTTP proxy variables: where they are found, and how a service gets them. The entry type is [`ProxyVariables`].

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use crate::host::Host;
use crate::steps::{KUBELET_SERVICE, PROXY_SERVICE};
use crate::{Error, HostArgs, environment};

const NAMES: [&str; 6] = [
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
    "NO_PROXY",
    "no_proxy",
];

/// The files that give a service the variables. They are not in the drop-in itself, because `systemctl show` prints
/// that to every user.
pub(crate) struct DropIn {
    directory: &'static str,
    pub(crate) unit: &'static str,
    pub(crate) variables: &'static str,
}

pub(crate) const FOR_PROXY: DropIn = DropIn {
    directory: "/etc/systemd/system/tombolo-edge.service.d",
    unit: "/etc/systemd/system/tombolo-edge.service.d/20-tombolo-proxy.conf",
    variables: "/etc/systemd/system/tombolo-edge.service.d/proxy.env",
};
pub(crate) const FOR_KUBELET: DropIn = DropIn {
    directory: "/etc/systemd/system/kubelet.service.d",
    unit: "/etc/systemd/system/kubelet.service.d/20-tombolo-proxy.conf",
    variables: "/etc/systemd/system/kubelet.service.d/tombolo-proxy.env",
};

/// `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, in both cases. `Debug` omits the values, which may hold a password.
#[derive(Clone, Default)]
pub struct ProxyVariables(BTreeMap<&'static str, String>);

impl fmt::Debug for ProxyVariables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl ProxyVariables {
    /// Picks them from an environment.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        let set = NAMES
            .into_iter()
            .filter_map(|name| Some((name, variable(name)?.trim().to_owned())));
        Self(set.filter(|(_, value)| !value.is_empty()).collect())
    }

    pub(crate) fn of_service(host: &Host, service: &str) -> Result<Self, Error> {
        let variables = environment::of_service(host, service)?;
        Ok(Self::read(|name| variables.get(name).cloned()))
    }

    /// Returns the machine's variables and their source. They all come from one source, because a `NO_PROXY` belongs
    /// to its proxy.
    pub(crate) fn of_machine(host: &Host, args: &HostArgs) -> Result<(Self, &'static str), Error> {
        // A container's environment is not the machine's.
        let mut sources = Vec::from_iter(args.chroot.is_none().then(|| (args.shell.clone(), "this shell")));
        for service in [KUBELET_SERVICE, PROXY_SERVICE] {
            sources.push((Self::of_service(host, service)?, service));
        }
        let best = sources
            .into_iter()
            .min_by_key(|(it, _)| (!it.has_https_proxy(), it.is_empty()));
        Ok(best.unwrap_or_default())
    }

    pub(crate) fn has_https_proxy(&self) -> bool {
        self.0.keys().any(|name| name.eq_ignore_ascii_case("HTTPS_PROXY"))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        self.0.get(name).cloned()
    }

    pub(crate) fn names(&self) -> String {
        Vec::from_iter(self.0.keys().copied()).join(", ")
    }

    /// Returns all names, with an empty value for those that are not set, so that they replace an inherited environment.
    pub(crate) fn overrides(&self) -> [(&'static str, String); 6] {
        NAMES.map(|name| (name, self.get(name).unwrap_or_default()))
    }
}

impl DropIn {
    /// It takes effect after a `daemon-reload`.
    pub(crate) fn install(&self, host: &Host, variables: &ProxyVariables) -> Result<(), Error> {
        if host.exists(self.variables) {
            host.change_entry(self.variables, |path| {
                fs::set_permissions(path, Permissions::from_mode(0o600))
            })?;
        }
        let lines = variables
            .0
            .iter()
            .map(|(name, value)| environment::assignment(name, value));
        host.write(self.variables, 0o600, String::from_iter(lines).as_bytes())?;
        let unit = format!("[Service]\nEnvironmentFile=-{}\n", host.path(self.variables));
        host.write(self.unit, 0o644, unit.as_bytes())
    }

    pub(crate) fn remove(&self, host: &Host) -> Result<(), Error> {
        if !host.exists(self.variables) && !host.exists(self.unit) {
            return Ok(());
        }
        host.remove(self.unit)?;
        host.remove(self.variables)?;
        self.remove_empty_directory(host)?;
        host.systemctl(&["daemon-reload"])
    }

    pub(crate) fn remove_empty_directory(&self, host: &Host) -> Result<(), Error> {
        host.remove_if_empty(self.directory)
    }
}

/// Removes the user names and passwords from the URLs in a text. kubeadm prints the proxy's URL, in its own encoding.
pub(crate) fn redact_logins(text: &str) -> String {
    let redact = |word: &str| match word
        .split_once("://")
        .and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1)))
    {
        Some((scheme, host)) => format!("{scheme}://…@{host}"),
        None => word.to_owned(),
    };
    text.split_inclusive(char::is_whitespace).map(redact).collect()
}
