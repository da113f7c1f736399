//! The `leave` command: removes a cluster from the fleet and cleans up on both the hub and the member.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use agent::LeaveOptions;
use fleet_api::clusters::MANAGED_CLUSTERS;
use fleet_api::install::{BOOTSTRAP_SECRET, MemberOptions, member as member_objects};
use fleet_api::kubernetes as k8s;
use fleet_api::labels::{CLUSTER_ID, CLUSTER_NAME};
use fleet_api::names::{AGENT, APP_DEPLOYER, PARENT_CLUSTER_SECRET, SEARCH_READER, SYSTEM_NAMESPACE};
use fleet_api::pre_pull;
use k8s_client::{Client, DeleteOptions, ListOptions};
use machinery::{ApiResource, meta};
use serde_json::Value;

use crate::join::TOKEN_TYPE;
use crate::{Confirm, Error};
use fleet_client::Hub;

/// The namespace of bootstrap tokens.
const TOKENS_NAMESPACE: &str = "kube-system";
/// The number of polls, and the interval between them, while the agent's pods terminate.
const POD_POLL_ATTEMPTS: u32 = 240;
const POD_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What happens to the objects and Helm releases that the fleet delivered to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveredObjects {
    /// They are deleted.
    Remove,
    /// They stay, and are no longer managed.
    Keep,
}

/// Stops the agent, removes the cluster from the hub, and then removes every trace from the cluster. Safe to repeat.
///
/// # Errors
/// Returns [`Error::Missing`] with what could not be removed and why.
pub async fn leave(
    hub: &Hub,
    member_client: &Client,
    delivered: DeliveredObjects,
    helm_binary: PathBuf,
    confirm: Confirm,
    out: &mut (dyn Write + Send),
) -> Result<(), Error> {
    let options = LeaveOptions {
        remove_objects: delivered == DeliveredObjects::Remove,
        helm: helm::Helm::new(helm::Options {
            binary: helm_binary,
            ..helm::Options::default()
        }),
        ..LeaveOptions::default()
    };
    if options.remove_objects && confirm == Confirm::Ask {
        let heading =
            "Leaving deletes these with their data, unless they existed before or are annotated keep:";
        confirm.ask(heading, &objects_with_data(member_client).await?)?;
    }
    let mut remaining = Vec::new();
    delete_tokens(hub, &read_join_state(member_client).await?, out).await?;
    remove(
        member_client,
        &k8s::DEPLOYMENTS,
        Some(SYSTEM_NAMESPACE),
        AGENT,
        out,
        &mut remaining,
    )
    .await?;
    wait_for_agent_exit(member_client).await?;
    let outcome = agent::leave(member_client, Some(&hub.client), &options)
        .await
        .map_err(|error| Error::Missing(format!("cannot read the cluster's id: {error}")))?;
    for removed in &outcome.removed {
        writeln!(out, "{removed} removed")?;
    }
    for kept in &outcome.kept {
        let (object, reason) = kept.split_at(kept.find(": ").unwrap_or(kept.len()));
        writeln!(out, "{object} kept, no longer managed{reason}")?;
    }
    remaining.extend(outcome.remaining);
    if outcome.remains_on_hub {
        return Err(Error::Missing(format!(
            "the cluster is still registered with the hub and keeps its id; run this command again; left behind: {}",
            remaining.join("; ")
        )));
    }
    remove_pre_pulls(member_client, out, &mut remaining).await?;
    // Only the static manifests are deleted after this Secret, so that until here a retry still finds the token.
    remove(
        member_client,
        &k8s::SECRETS,
        Some(SYSTEM_NAMESPACE),
        BOOTSTRAP_SECRET,
        out,
        &mut remaining,
    )
    .await?;
    let shared = is_namespace_shared(member_client).await?;
    let with_teams = MemberOptions {
        team_roles: Some(Vec::new()),
        ..MemberOptions::default()
    };
    for object in member_objects(&with_teams).iter().rev() {
        let Some(resource) = resource_of(object) else {
            continue;
        };
        if shared && meta::kind(object) == "Namespace" && meta::name(object) == SYSTEM_NAMESPACE {
            writeln!(out, "Namespace {SYSTEM_NAMESPACE} kept: other components use it")?;
            continue;
        }
        let namespace = Some(meta::namespace(object)).filter(|namespace| !namespace.is_empty());
        remove(
            member_client,
            resource,
            namespace,
            meta::name(object),
            out,
            &mut remaining,
        )
        .await?;
    }
    if remaining.is_empty() {
        Ok(())
    } else {
        Err(Error::Missing(format!("left behind: {}", remaining.join("; "))))
    }
}

/// Removes the pods and the copies of pull secrets of a pre-pull that the agent has not finished.
async fn remove_pre_pulls(
    member_client: &Client,
    out: &mut (dyn Write + Send),
    remaining: &mut Vec<String>,
) -> Result<(), Error> {
    for resource in [&k8s::PODS, &k8s::SECRETS] {
        let listed = member_client
            .list_all(resource, None, &ListOptions::labels(pre_pull::LABEL))
            .await;
        let objects = listed
            .map_err(Error::hub("cannot list the objects of pre-pulls"))?
            .items;
        for object in objects
            .iter()
            .filter(|object| meta::name(object).starts_with(pre_pull::NAME_PREFIX))
        {
            let (namespace, name) = (Some(meta::namespace(object)), meta::name(object));
            remove(member_client, resource, namespace, name, out, remaining).await?;
        }
    }
    Ok(())
}

/// Returns the delivered claims, volumes, namespaces, CRDs, StatefulSets and releases in a member.
async fn objects_with_data(member_client: &Client) -> Result<Vec<String>, Error> {
    let found = deployer::find_applied(member_client)
        .await
        .map_err(Error::hub("cannot list the delivered objects"))?;
    let ids = found.objects.into_iter().map(|(_, id)| id);
    let holds_data = |id: &deployer::plan::ObjectId| {
        id.is_release()
            || fleet_api::data::needs_confirmation(&fleet_api::feed::Feed::from_value(&id.to_json()))
    };
    Ok(ids.filter(holds_data).map(|id| id.to_string()).collect())
}

fn resource_of(object: &Value) -> Option<&'static ApiResource> {
    k8s::ALL
        .iter()
        .find(|resource| resource.kind == meta::kind(object))
}

async fn remove(
    client: &Client,
    resource: &ApiResource,
    namespace: Option<&str>,
    name: &str,
    out: &mut (dyn Write + Send),
    remaining: &mut Vec<String>,
) -> Result<(), Error> {
    match client
        .delete(resource, namespace, name, &DeleteOptions::background())
        .await
    {
        Ok(()) => writeln!(out, "{} {name} removed", resource.kind)?,
        Err(error) if error.is_not_found() => {}
        Err(error) => remaining.push(format!("{} {name}: {error}", resource.kind)),
    }
    Ok(())
}

/// The identity that is stored in a cluster that is joining or has joined.
#[derive(Debug, Default, PartialEq, Eq)]
struct JoinState {
    /// The cluster's name in the fleet.
    name: Option<String>,
    /// The cluster's ID, once it has registered.
    id: Option<String>,
    /// The bootstrap token that it holds.
    token: Option<Token>,
}

#[derive(Debug, PartialEq, Eq)]
struct Token {
    id: String,
    secret: String,
}

impl Token {
    /// Parses `ID.SECRET`.
    fn parse(text: &str) -> Option<Self> {
        let (id, secret) = text.trim().split_once('.')?;
        let is_alphanumeric = |part: &str| {
            part.bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
        };
        (id.len() == 6 && secret.len() == 16 && is_alphanumeric(id) && is_alphanumeric(secret)).then(|| {
            Self {
                id: id.to_owned(),
                secret: secret.to_owned(),
            }
        })
    }

    fn object_name(&self) -> String {
        format!("bootstrap-token-{}", self.id)
    }

    /// Whether a Secret on the hub holds this token. A member is trusted to name only a token that it could use itself.
    fn matches(&self, secret: &Value) -> bool {
        fleet_api::secret::text(secret, "token-secret").as_ref() == Some(&self.secret)
    }
}

/// Reads what `join` put into the cluster, and what its agent stored after registering.
async fn read_join_state(member_client: &Client) -> Result<JoinState, Error> {
    let namespace = Some(SYSTEM_NAMESPACE);
    let failed = || Error::hub("cannot read the cluster's id");
    let registration = member_client
        .get_opt(&k8s::SECRETS, namespace, PARENT_CLUSTER_SECRET)
        .await;
    let bootstrap = member_client
        .get_opt(&k8s::SECRETS, namespace, BOOTSTRAP_SECRET)
        .await;
    let agent = member_client.get_opt(&k8s::DEPLOYMENTS, namespace, AGENT).await;
    Ok(join_state(
        registration.map_err(failed())?.as_ref(),
        bootstrap.map_err(failed())?.as_ref(),
        agent.map_err(failed())?.as_ref(),
    ))
}

fn join_state(registration: Option<&Value>, bootstrap: Option<&Value>, agent: Option<&Value>) -> JoinState {
    let registered = registration.and_then(|secret| meta::label(secret, CLUSTER_NAME));
    let requested_name = || {
        let mut args = agent?["spec"]["template"]["spec"]["containers"][0]["args"]
            .as_array()?
            .iter()
            .filter_map(Value::as_str);
        args.find(|arg| *arg == "--cluster-reg-name")?;
        args.next()
    };
    let name = registered.filter(|name| !name.is_empty()).or_else(requested_name);
    JoinState {
        name: name
            .filter(|name| machinery::names::is_dns1123_subdomain(name).is_ok())
            .map(ToOwned::to_owned),
        id: registration
            .and_then(|secret| meta::label(secret, CLUSTER_ID))
            .map(ToOwned::to_owned),
        token: bootstrap
            .and_then(|secret| fleet_api::secret::text(secret, "token"))
            .and_then(|text| Token::parse(&text)),
    }
}

/// Deletes the tokens that were issued for this cluster, so that nobody can join with them again: those labeled with
/// its name, and the one that it holds.
async fn delete_tokens(hub: &Hub, join_state: &JoinState, out: &mut (dyn Write + Send)) -> Result<(), Error> {
    let failed = || Error::hub("cannot delete the cluster's bootstrap tokens");
    let namespace = Some(TOKENS_NAMESPACE);
    let mut to_delete = Vec::new();
    if let Some(name) = &join_state.name
        && can_claim_name(hub, name, join_state.id.as_deref()).await?
    {
        let selector = ListOptions::labels(format!("{CLUSTER_NAME}={name}"));
        let tokens = hub.client.list_all(&k8s::SECRETS, namespace, &selector).await;
        let tokens = tokens.map_err(failed())?.items;
        let tokens = tokens.iter().filter(|secret| secret["type"] == TOKEN_TYPE);
        to_delete.extend(tokens.map(|token| meta::name(token).to_owned()));
        let account = fleet_api::names::join_account(name);
        for (resource, namespace) in [
            (&k8s::SERVICE_ACCOUNTS, Some(SYSTEM_NAMESPACE)),
            (&k8s::CLUSTER_ROLE_BINDINGS, None),
        ] {
            match hub
                .client
                .delete(resource, namespace, &account, &DeleteOptions::background())
                .await
            {
                // Only a hub without bootstrap tokens has them, and the binding is useless without the account.
                Err(error) if error.is_not_found() => break,
                deleted => deleted.map_err(failed())?,
            }
            writeln!(out, "{} {account} removed", resource.kind)?;
        }
    }
    if let Some(token) = &join_state.token {
        let name = token.object_name();
        let found = hub.client.get_opt(&k8s::SECRETS, namespace, &name).await;
        let found = found.map_err(failed())?.filter(|found| token.matches(found));
        if found.is_some() && !to_delete.contains(&name) {
            to_delete.push(name);
        }
    }
    for name in to_delete {
        let options = DeleteOptions::background();
        match hub.client.delete(&k8s::SECRETS, namespace, &name, &options).await {
            Err(error) if error.is_not_found() => {}
            deleted => {
                deleted.map_err(failed())?;
                writeln!(out, "Secret {name} removed")?;
            }
        }
    }
    Ok(())
}

/// Whether the member may claim a name that it reports itself: no cluster with another ID has that name.
async fn can_claim_name(hub: &Hub, name: &str, id: Option<&str>) -> Result<bool, Error> {
    let named = ListOptions {
        field_selector: format!("metadata.name={name}"),
        ..ListOptions::default()
    };
    let clusters = hub
        .client
        .list_all(&MANAGED_CLUSTERS, None, &named)
        .await
        .map_err(Error::hub("cannot list the clusters"))?
        .items;
    Ok(clusters.is_empty()
        || clusters
            .iter()
            .any(|it| Some(fleet_api::clusters::ManagedCluster::view(it).spec().cluster_id()) == id))
}

/// Waits until no agent pod is left that could register again.
async fn wait_for_agent_exit(member_client: &Client) -> Result<(), Error> {
    let selector = ListOptions::labels(format!("app={AGENT}"));
    for _ in 0..POD_POLL_ATTEMPTS {
        let pods = member_client
            .list_all(&k8s::PODS, Some(SYSTEM_NAMESPACE), &selector)
            .await
            .map_err(Error::hub("cannot list the agent's pods"))?;
        if pods.items.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(POD_POLL_INTERVAL).await;
    }
    Err(Error::Missing(
        "timed out waiting for the agent's pods to terminate: check them, then try again".into(),
    ))
}

/// Whether other components than the agent use the system namespace. A hub may be a member of its own fleet.
async fn is_namespace_shared(member_client: &Client) -> Result<bool, Error> {
    let accounts = member_client
        .list_all(
            &k8s::SERVICE_ACCOUNTS,
            Some(SYSTEM_NAMESPACE),
            &ListOptions::default(),
        )
        .await
        .map_err(Error::hub(
            "cannot list the ServiceAccounts of the system namespace",
        ))?;
    Ok(accounts
        .items
        .iter()
        .map(meta::name)
        .any(|name| !["default", AGENT, APP_DEPLOYER, SEARCH_READER].contains(&name)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn secret(key: &str, value: &str) -> Value {
        json!({"data": {key: fleet_api::secret::encode(value)}})
    }

    #[test]
    fn reads_the_identity_before_and_after_registration() {
        let labelled = |name: &str| json!({"metadata": {"labels": {CLUSTER_NAME: name}}});
        let agent = |args: Value| json!({"spec": {"template": {"spec": {"containers": [{"args": args}]}}}});
        let deployment = agent(json!(["agent", "--cluster-reg-name", "edge-2", "--x", "y"]));
        let bootstrap = secret("token", "abcdef.0123456789abcdef\n");
        for (registration, bootstrap, agent, name, id) in [
            (None, None, None, None, None),
            (
                Some(labelled("edge-1")),
                None,
                Some(&deployment),
                Some("edge-1"),
                None,
            ),
            (Some(labelled("")), None, Some(&deployment), Some("edge-2"), None),
            (
                None,
                Some(&bootstrap),
                Some(&deployment),
                Some("edge-2"),
                Some("abcdef"),
            ),
            (None, Some(&bootstrap), None, None, Some("abcdef")),
            (
                None,
                None,
                Some(&agent(json!(["agent", "--cluster-reg-name"]))),
                None,
                None,
            ),
            (None, None, Some(&agent(Value::Null)), None, None),
            (None, Some(&json!({"data": {"token": "?"}})), None, None, None),
        ] {
            let found = join_state(registration.as_ref(), bootstrap, agent);
            assert_eq!(found.name.as_deref(), name, "{found:?}");
            assert_eq!(
                found.token.as_ref().map(|token| token.id.as_str()),
                id,
                "{found:?}"
            );
        }
    }

    #[test]
    fn a_token_matches_only_with_its_secret() {
        let token = Token::parse("abcdef.0123456789abcdef").expect("a token");
        assert_eq!(token.object_name(), "bootstrap-token-abcdef");
        assert!(token.matches(&secret("token-secret", "0123456789abcdef")));
        assert!(!token.matches(&secret("token-secret", "0123456789abcdee")));
        assert!(!token.matches(&json!({})));
        for bad in [
            "",
            "abcdef",
            "abc.0123456789abcdef",
            "abcdef.0123",
            "abcde/.0123456789abcdef",
            "ABCDEF.0123456789abcdef",
        ] {
            assert_eq!(Token::parse(bad), None, "{bad:?}");
        }
    }
}
