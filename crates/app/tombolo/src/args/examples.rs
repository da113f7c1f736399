//! The examples at the end of each command's help.

/// The examples by command. A line is a comment, or a shell command that runs `tombolo`.
#[rustfmt::skip]
const EXAMPLES: &[(&str, &str)] = &[
    ("up", "# Try it: a hub, three simulated member clusters and a sample application
tombolo up --demo
# Run a hub that real clusters can join
tombolo up --listen 0.0.0.0:8443 --data-dir /var/lib/tombolo"),
    ("console", "# Get a new login for the console of `tombolo up`
tombolo console
# Serve the console for a hub on Kubernetes, with your own permissions
tombolo console --context hub
# Try single sign-on
tombolo console --oidc-issuer-url https://login.example.com --oidc-client-id tombolo"),
    ("apply", "# Deliver an application to the clusters labeled env=prod
tombolo apply -f app.yaml --subscription web --to env=prod
# Deliver a new version to the same clusters
tombolo apply -f app.yaml --subscription web
# Update one of its files, and keep its other objects
tombolo apply -f config.yaml --subscription web --prune=false
# Apply a directory tree
tombolo apply -R -f manifests/ --subscription web
# For `kubectl apply -k`, `--prune` and Helm, get a kubeconfig
tombolo kubeconfig --templates --subscription web > web.kubeconfig"),
    ("create", "# Create templates from a file, or from kubectl's generators
tombolo create -f app.yaml
tombolo create deployment web --image nginx:1.29"),
    ("diff", "# Compare a file with the templates on the hub
tombolo diff -f app.yaml"),
    ("get", "# List the Deployment templates of all namespaces
tombolo get deployments -A
# Print a Subscription
tombolo get subscription web -o yaml"),
    ("find", "# Find the nginx pods that are not running, in all clusters
tombolo find kind:pod 'image:nginx*' -status.phase:Running
# Find what is broken in the production clusters
tombolo find is:unhealthy cluster:env=prod
# Find the applications that run an image, and where they are in Git
tombolo find 'image:nginx:<1.26' --count-by app -o wide
# Find the Deployments that were not delivered from the hub
tombolo find kind:deployment is:unmanaged
# Count the nodes of each kubelet version
tombolo find kind:node --count-by status.nodeInfo.kubeletVersion
# Show how one Deployment differs between clusters
tombolo find kind:deployment -n shop name:web --compare
# Show what changed in the last hour
tombolo find --changed-since 1h --diff
# Watch the Deployments of one namespace
tombolo find kind:deployment -n shop -w"),
    ("edit", "# Edit a template; the change reaches every cluster that it is delivered to
tombolo edit deployment web -n shop"),
    ("delete", "# Remove an application from its clusters and from the hub
tombolo delete -f app.yaml --subscription web
# Remove it from the hub, and leave it running in its clusters
tombolo delete -f app.yaml --subscription web --cascade=orphan
# Delete one template
tombolo delete configmap settings -n shop"),
    ("scale", "# Scale a Deployment template
tombolo scale deployment web -n shop --replicas 5"),
    ("label", "# Set one label of a template and remove another
tombolo label deployment web -n shop tier=frontend draft-"),
    ("annotate", "# Keep an object in the member clusters when its template is deleted
tombolo annotate pvc data -n shop apps.tombolo.io/keep=true"),
    ("api-resources", "tombolo api-resources"),
    ("version", "tombolo version"),
    ("status", "# Check the whole fleet
tombolo status
# Check one cluster
tombolo status --cluster edge-7
# Watch one Subscription while a new version goes out
tombolo status web -w
# List the reasons of all problems
tombolo status -o 'jsonpath={.problems[*].reason}'"),
    ("clusters", "# List the production clusters with their labels
tombolo clusters -l env=prod --show-labels
# Label a cluster
tombolo clusters label edge-7 env=prod"),
    ("clusters label", "# Set one label and remove another
tombolo clusters label edge-7 env=prod canary-
# Change a label of several clusters
tombolo clusters label -l region=eu env=staging --overwrite"),
    ("clusters copy-from-argocd", "tombolo clusters copy-from-argocd management"),
    ("clusters remove", "# Remove a cluster and what was delivered to it
tombolo clusters remove edge-7
# Remove a cluster and leave its applications running
tombolo clusters remove edge-7 --keep-objects"),
    ("clusters pause", "# Keep a fix that is made by hand in one cluster
tombolo clusters pause edge-7 --for 4h --reason hotfix
# Pause one application in a region
tombolo clusters pause -l region=eu --subscription web"),
    ("clusters upgrade", "tombolo clusters upgrade --image registry.example.com/tombolo:0.7.0 -l env=staging"),
    ("clusters resume", "tombolo clusters resume edge-7"),
    ("clusters cordon", "tombolo clusters cordon edge-7"),
    ("clusters purge", "tombolo clusters purge --subscription shop
tombolo clusters purge edge-7 --object pvc/data"),
    ("clusters uncordon", "tombolo clusters uncordon edge-7"),
    ("explain", "# Show why a Subscription is, or is not, scheduled to each cluster
tombolo explain web"),
    ("sync", "tombolo sync web"),
    ("source", "tombolo source add web --url https://git.example.com/shop/deploy.git --path prod --to env=prod
tombolo source set web --remote https://git.example.com/platform
tombolo source sync web
tombolo source add fleet --url URL --from flux --path 'clusters/{{.cluster.name}}' --to-all"),
    ("render", "tombolo render web --cluster edge-7"),
    ("plan", "# Preview `tombolo apply` with the same arguments
tombolo plan -f app.yaml --subscription web --to env=prod
# Preview the deletion of an override
tombolo plan -f globalization.yaml --delete"),
    ("rollout", "# Roll a Subscription back to its previous version
tombolo rollout undo web
# List its revisions and restore one
tombolo rollout history web
tombolo rollout undo web --to-revision 3
# Follow a Rollout through its waves
tombolo rollout status shop -w
# Approve the version that `rollout status` showed
tombolo rollout approve shop --version 5f1c09ab"),
    ("kubeconfig", "# Use kubectl on a member cluster, through the hub
tombolo kubeconfig edge-7 > edge-7.kubeconfig
# Use kubectl or Helm to deliver to the clusters labeled env=prod
tombolo kubeconfig --templates --subscription shop --to env=prod > shop.kubeconfig
# Use kubectl on the objects of all clusters
tombolo kubeconfig --search > search.kubeconfig"),
    ("exec", "tombolo exec --cluster edge-7 -n shop deployment/web -it -- sh"),
    ("logs", "tombolo logs --cluster edge-7 -n shop deployment/web -f
tombolo logs --subscription web -f"),
    ("port-forward", "tombolo port-forward --cluster edge-7 -n shop service/web 8080:80"),
    ("join", "# Join a member cluster
tombolo join --name edge-7 --parent-url https://hub.example.com:8443 --label env=prod > join.yaml
# Convert this machine to an edge node
tombolo join --edge --nodepool-name store-12
# Join a new machine as an edge node
tombolo join --edge api:6443 --token TOKEN --discovery-token-ca-cert-hash HASH --nodepool-name a"),
    ("leave", "# Remove a member cluster and leave its applications running
tombolo leave --child-kubeconfig edge-7.kubeconfig --keep-objects
# Revert this edge node
tombolo leave --edge
# Take it out of its cluster
tombolo leave --edge --reset"),
    ("backup", "tombolo backup hub.backup
# Keep what a recovery from Git needs
tombolo backup --identity hub-identity.yaml"),
    ("recovery", "tombolo recovery open --identity hub-identity.yaml
tombolo recovery status
tombolo recovery confirm --all
tombolo recovery release shop -l env=staging
tombolo recovery close"),
    ("restore", "# Restore a backup into a new data directory and serve it
tombolo restore hub.backup --data-dir restored
tombolo up --data-dir restored"),
    ("import", "tombolo import test -f policy.yaml --source cluster.yaml --reference secret.yaml"),
    ("install", "# Run the hub in a Kubernetes cluster
tombolo install --image registry.example.com/tombolo:0.7.0 | kubectl apply -f -"),
    ("crds", "tombolo crds --components fleet,search | kubectl apply --server-side -f -"),
    ("completion", "# bash and zsh: add one of these to ~/.bashrc or ~/.zshrc (after compinit)
source <(tombolo completion bash)
source <(tombolo completion zsh)
# fish
tombolo completion fish > ~/.config/fish/completions/tombolo.fish"),
];

/// Adds the examples to the help of the commands.
pub(super) fn add(root: clap::Command) -> clap::Command {
    add_below(root, "")
}

fn add_below(parent: clap::Command, prefix: &str) -> clap::Command {
    parent.mut_subcommands(|mut command| {
        let path = format!("{prefix}{}", command.get_name());
        if let Some((_, lines)) = EXAMPLES.iter().find(|(name, _)| *name == path) {
            command = command.after_help(format!("Examples:\n  {}", lines.replace('\n', "\n  ")));
        }
        add_below(command, &format!("{path} "))
    })
}

#[cfg(test)]
mod tests {
    use clap::{Parser as _, Subcommand as _};

    use super::*;
    use crate::args::{Cli, ClientCommand};

    /// Splits the arguments of `tombolo` in a line, as a shell would.
    fn arguments(line: &str) -> Vec<std::ffi::OsString> {
        let line = &line[line.find("tombolo ").expect("it runs tombolo")..];
        let line = line.split(['|', '>', ')']).next().unwrap();
        let parts = line
            .split('\'')
            .enumerate()
            .flat_map(|(index, part)| match index % 2 {
                0 => part.split_whitespace().collect(),
                _ => vec![part],
            });
        parts.map(Into::into).collect()
    }

    #[test]
    fn every_example_parses() {
        for (name, lines) in EXAMPLES {
            assert!(lines.contains(&format!("tombolo {name}")), "{name}");
            for line in lines.lines().filter(|line| !line.starts_with('#')) {
                let (args, _) = crate::args::preprocess_args(arguments(line));
                if let Err(error) = Cli::try_parse_from(args) {
                    panic!("{line}\n{error}");
                }
            }
        }
    }

    #[test]
    fn every_client_command_has_an_example_that_is_not_wrapped() {
        let mut root = crate::args::command();
        let client_commands = root
            .get_subcommands_mut()
            .filter(|it| ClientCommand::has_subcommand(it.get_name()));
        for command in client_commands {
            let help = command.render_help().to_string();
            assert!(help.contains("\nExamples:\n  "), "{help}");
        }
        for line in EXAMPLES.iter().flat_map(|(_, lines)| lines.lines()) {
            assert!(line.len() <= 98, "help is wrapped at 100 columns: {line}");
        }
    }
}
