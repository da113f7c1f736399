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
        // The kubelet's copy is not in use while it talks to the edge proxy, so it may be out of date.
        let services = match host.exists(FOR_KUBELET.variables) {
            true => [PROXY_SERVICE, KUBELET_SERVICE],
            false => [KUBELET_SERVICE, PROXY_SERVICE],
        };
        for service in services {
            sources.push((Self::of_service(host, service)?, service));
        }
        let best = sources
            .into_iter()
            .min_by_key(|(it, _)| (!it.has_https_proxy(), it.is_empty()));
        Ok(best.unwrap_or_default())
    }

    /// Fails for a login that Go cannot parse. kubeadm would ignore such a proxy, or print its password.
    pub(crate) fn check_logins(&self, source: &str) -> Result<(), Error> {
        let is_malformed = |url: &str| {
            let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
            let (login, _) = rest.rsplit_once('@').unwrap_or_default();
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(c);
            let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
            !login.chars().all(is_allowed) || !login.split('%').skip(1).all(is_escape)
        };
        let mut urls = self
            .0
            .iter()
            .filter(|(name, _)| name.eq_ignore_ascii_case("HTTPS_PROXY"));
        match urls.find(|(_, url)| is_malformed(url)) {
            Some((name, _)) => Err(Error::PreconditionFailed(format!(
                "{name} of {source}: percent-encode the user name and the password, such as %2F for / and %25 for %"
            ))),
            None => Ok(()),
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_that_go_cannot_parse_is_refused_without_its_password() {
        for (url, is_valid) in [
            ("proxy:3128", true),
            ("http://[fd00::1]:3128/", true),
            ("http://shop:P@ss$%2F@proxy:3128", true),
            ("shop:pa/ss@proxy:3128", false),
            ("http://shop:pa%ss@proxy", false),
            ("http://shop:pa ss@proxy", false),
            ("http://CORP\\shop:pass@proxy", false),
        ] {
            let variables = ProxyVariables::read(|name| (name == "https_proxy").then(|| url.to_owned()));
            let error = variables
                .check_logins("this shell")
                .err()
                .map(|error| error.to_string());
            assert_eq!(error.is_none(), is_valid, "{url}");
            assert!(error.is_none_or(
                |error| error.starts_with("https_proxy of this shell") && !error.contains("shop")
            ));
        }
    }
}
