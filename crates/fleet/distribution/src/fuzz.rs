//! The bodies of the fuzz targets. Planning must never panic on untrusted objects.

use std::sync::Arc;

use serde_json::Value;

use crate::cleanup::protection::InUse;
use crate::dividing::moves::MoveContext;
use crate::dividing::replicas::CustomKinds;
use crate::overrides::Overrides;
use crate::rows::{BaseRow, DescriptionRow};
use crate::{
    FeedIndex, cleanup::description, cleanup::protection, dividing::division, dividing::inventory,
    dividing::min_available, dividing::stateful, overrides::policy, render::base, render::pack,
    render::release, render::subscription, services, status,
};

/// Runs all plans on a JSON array of a Subscription, a Base, a template, a policy, a Description and a ManagedCluster.
#[expect(clippy::too_many_lines, reason = "a list of all plans")]
pub fn fuzz_plans(bytes: &[u8]) {
    let Ok(Value::Array(parts)) = serde_json::from_slice::<Value>(bytes) else {
        return;
    };
    let part = |index: usize| Arc::new(parts.get(index).cloned().unwrap_or_default());
    let (sub, a_base, template, policy, a_description, cluster) =
        (part(0), part(1), part(2), part(3), part(4), part(5));
    let mut feeds = FeedIndex::default();
    feeds.insert(&template);
    let namespace = machinery::meta::namespace(&a_base).to_owned();
    let (bases, policies) = ([Arc::clone(&a_base)], [policy]);
    let (descriptions, clusters) = ([Arc::clone(&a_description)], [cluster]);
    let division = division::for_cluster(Some(&sub), Some(&a_base), &namespace);
    let context = MoveContext {
        subscription: &sub,
        inventory: Some(&a_base),
        namespace: &namespace,
        descriptions: &descriptions,
        all: &|| vec![Arc::new(DescriptionRow::new(&a_description))],
        clusters: &|_| clusters.to_vec(),
    };
    let listed = crate::Feed::all_from_spec(&a_base);
    let templates: Vec<_> = listed.iter().map(|feed| (feed, &*template)).collect();
    let (division, _) = stateful::delay(&context, &templates, division);
    let (division, _) = min_available::hold(&context, division);
    let overrides = Overrides {
        globalizations: &policies,
        localizations: &policies,
        clusters: &clusters,
        division: Some(&division),
    };
    drop([
        subscription::plan(&subscription::View {
            is_outside_team: None,
            subscription: &sub,
            namespace: &|name| (*name == namespace).then(|| Arc::clone(&a_base)),
            bases: &bases,
            template: &|feed| feeds.shared(feed).cloned(),
            hold_reason: &|base| {
                let mut context = context;
                context.namespace = machinery::meta::namespace(base);
                let held = min_available::holds_for_unbound(&context, &templates, &CustomKinds::default());
                held.first().map(ToString::to_string)
            },
            is_taken: &|_, _| false,
            change_sets: &crate::ordering::change_set::ChangeSetState::default(),
        }),
        base::plan(&base::View {
            drops: crate::render::drops::Drops::default(),
            tenancy: &fleet_api::teams::Tenancy::default(),
            base: &a_base,
            content: base::Content::Current,
            template: &|feed| feeds.shared(feed).cloned(),
            descriptions: &descriptions,
            overrides: &overrides,
            packing: &pack::Packing {
                stored: Some(&|_, _| false),
                ..pack::Packing::default()
            },
        }),
        description::plan(&description::View {
            description: &a_description,
            subscription: Some(&sub),
            namespace_terminating_for: None,
            clusters: &clusters,
            releases: &bases,
            unready_for: std::time::Duration::ZERO,
            stateful_feed: None,
        }),
        release::plan(&release::View {
            has_helper: &|_| true,
            description: &a_description,
            releases: &bases,
            get_release: &|_| clusters.first().cloned(),
        }),
        inventory::plan(&inventory::View {
            subscription: &sub,
            inventory: Some(&a_base),
            template: &|feed| feeds.shared(feed).cloned(),
            custom_kinds: &CustomKinds::default(),
        }),
        protection::plan(&protection::View {
            template: &template,
            subscriptions: &[Arc::clone(&sub)],
            bases: &Vec::from_iter(bases.iter().map(|it| Arc::new(BaseRow::new(it)))),
            in_use: InUse::Drop,
        }),
        policy::plan(&policy::View {
            policy: &policies[0],
            template: Some(&template),
        }),
        status::plan(&status::View {
            revision: None,
            subscription: &sub,
            descriptions: &(context.all)(),
            bases: &Vec::from_iter(bases.iter().map(|it| Arc::new(BaseRow::new(it)))),
            dependency_problem: None,
            is_outdated: &|_| false,
            cluster: &|_, _| clusters.first().cloned(),
            template: &|feed| feeds.shared(feed).cloned(),
            generation: status::observed_generation(&sub, None, &[]),
            now: jiff::Timestamp::UNIX_EPOCH,
        }),
    ]);
    feeds.remove(&template);
}

/// Runs the service plans on a JSON array of a ServiceExport, a Service, an EndpointSlice, a copy of one, a
/// ServiceImport, a Namespace and a ManagedCluster.
pub fn fuzz_services(bytes: &[u8]) {
    let Ok(Value::Array(parts)) = serde_json::from_slice::<Value>(bytes) else {
        return;
    };
    let part = |index: usize| Arc::new(parts.get(index).cloned().unwrap_or_default());
    let (export, service, import, namespace, cluster) = (part(0), part(1), part(4), part(5), part(6));
    let (imports, clusters, slices) = ([Arc::clone(&import)], [cluster], [part(2), part(3)]);
    let mut ids = vec![services::ServiceId::new(
        machinery::meta::namespace(&export),
        machinery::meta::name(&export),
    )];
    ids.extend(services::ServiceId::from_labels(&import));
    let source = |_: &str| services::import::source_cluster(Some(&namespace), &clusters);
    for id in &ids {
        for gate in [
            services::export::FeatureGate::On,
            services::export::FeatureGate::Off,
        ] {
            drop(services::export::plan(&services::export::View {
                id,
                gate,
                export: Some(&export),
                exported: Some(&service),
                slices: &slices,
                cluster_namespace: machinery::meta::name(&namespace),
                copies: &slices,
                now: jiff::Timestamp::UNIX_EPOCH,
            }));
        }
        drop(services::import::plan(&services::import::View {
            id,
            namespace: machinery::meta::namespace(&import),
            imports: &imports,
            slices: &slices,
            source_cluster: &source,
            backends: &|| services::backends::Backends::find(id, &slices, &imports),
            service: Some(&service),
        }));
        drop(services::import::plan_conflicts(id, &slices, &source));
    }
}
