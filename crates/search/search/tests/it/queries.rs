//! Tests of cluster label selection and field validation.

use search_api::PEDIA_CLUSTERS;
use serde_json::json;

use crate::fleet::{AccessRules, CRDS, eventually, two_members};

#[tokio::test]
async fn fields_are_checked_and_clusters_are_selected_by_label() {
    let (host, ..) = two_members().await;
    let labels = json!({"metadata": {"labels": {"env": "prod"}}});
    host.plane.patch(&PEDIA_CLUSTERS, None, "b", &labels).await;
    let find = async |terms: &str| {
        host.get(&format!("collectionresources/any?groups=*&q={terms}"))
            .await
    };
    eventually(async || {
        let response = find("kind:cm+cluster:env%3Dprod").await;
        (response.names() == "b/web/same")
            .then_some(())
            .ok_or(format!("{response:?}"))
    })
    .await;
    for (terms, code, text) in [
        ("kind:cm+-cluster:env%3Ddev", 200, ""),
        ("kind:cm+cluster:env%3Ddev", 400, "no cluster has"),
        (
            "kind:cm+metadata.lables.tier:back",
            400,
            "did you mean metadata.labels.tier?",
        ),
        ("kind:cm+.metadata.lables.tier:back", 200, ""),
        ("kind:cm+metadata.finalizers:a", 200, ""),
        ("kind:cm+status.phase:Active", 400, "neither the schema"),
        (
            "kind:cm+metadata.managedFields.manager:a",
            400,
            "PruneManagedFields",
        ),
        (
            "kind:cm&countBy=metadata.lables.tier",
            400,
            "did you mean metadata.labels.tier?",
        ),
        ("kind:cm&countBy=cluster,imge", 400, "did you mean image?"),
        ("kind:cm&countBy=ns,namespace", 400, "named twice"),
        ("kind:cm&countBy=cluster,", 400, "expected cluster, namespace"),
        ("kind:cm&countBy=metadata.labels", 400, "not a single value"),
        ("kind:cm&uses=imutable", 400, "did you mean immutable?"),
        ("kind:cm&uses=immutable,.unknown,label:tier", 200, ""),
        (
            "kind:ns&uses=status.conditions[type%3DA,status%3DTrue].reason",
            200,
            "",
        ),
        (
            "kind:ns&uses=status.conditions[tpye%3DA].reason",
            400,
            "did you mean status.conditions.type?",
        ),
        ("status.phase:Active", 200, ""),
        ("status.phase:active", 400, "did you mean Active?"),
    ] {
        let response = find(terms).await;
        let message = response.body["message"].as_str().unwrap_or_default();
        assert!(
            response.code == code && message.contains(text),
            "{terms}: {response:?}"
        );
    }
}

#[tokio::test]
async fn a_custom_field_is_valid_if_any_clusters_crd_defines_it() {
    let (host, a, b) = two_members().await;
    for (name, member, field) in [("a", &a, "size"), ("b", &b, "color")] {
        let fields = json!({
            field: {"type": "string", "enum": ["Big", "Red"]},
            "values": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
        });
        let schema =
            json!({"type": "object", "properties": {"spec": {"type": "object", "properties": fields}}});
        let crd = json!({"metadata": {"name": "widgets.example.io"}, "spec": {
            "group": "example.io", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        }});
        member.plane().create(&CRDS, None, &crd).await;
        let widgets = machinery::ApiResource::cluster("example.io", "v1", "widgets", "Widget");
        let widget = json!({"metadata": {"name": "w"}, "spec": {"values": {"stored": 1}}});
        member.plane().create(&widgets, None, &widget).await;
        let patch = json!({"spec": {"syncResources": [{"group": "example.io", "resources": ["widgets"]}]}});
        host.plane.patch(&PEDIA_CLUSTERS, None, name, &patch).await;
    }
    let path = "collectionresources/any?groups=*&q=kind:widget";
    host.await_names(path, "a//w b//w").await;
    host.await_warnings(path, &[]).await;
    for (term, code, text) in [
        ("spec.size:Big", 200, ""),
        ("spec.color:Red", 200, ""),
        ("spec.values.stored:2", 200, ""),
        ("metadata.finalizers:a", 200, ""),
        ("spec.colour:Red", 400, "did you mean spec.color?"),
        ("spec.color:red", 400, "did you mean Red?"),
        ("spec.values.stord:1", 400, "did you mean spec.values.stored?"),
    ] {
        let response = host.get(&format!("{path}+{term}")).await;
        let message = response.body["message"].as_str().unwrap_or_default();
        assert!(
            response.code == code && message.contains(text),
            "{term}: {response:?}"
        );
    }
}

#[tokio::test]
async fn ambiguous_queries_are_rejected_or_get_a_warning() {
    const PODS: &str = "resources/clusters/a/api/v1/pods";
    let (mut host, a, _) = two_members().await;
    host.config.gates = search::Gates::parse("AllowRawSQLQuery=true").unwrap();
    host.restart_api(AccessRules(Vec::new()));
    let pods = machinery::ApiResource::namespaced("", "v1", "pods", "Pod");
    for (name, image) in [
        ("bare", "db"),
        ("new", "web:2.0"),
        ("old", "web:1.0"),
        ("word", "web:stable"),
    ] {
        let pod =
            json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": image}]}});
        a.plane().create(&pods, Some("web"), &pod).await;
    }
    let patch = json!({"spec": {"syncResources": [{"group": "", "resources": ["pods"]}]}});
    host.plane.patch(&PEDIA_CLUSTERS, None, "a", &patch).await;
    host.await_warnings(PODS, &[]).await;
    for (parameter, code, names, text) in [
        ("q=image:web:<2", 200, "old", "as in Pod web/word in a"),
        ("q=new OR image:db:>1", 200, "new", "as in Pod web/bare in a"),
        ("q=-image:!web:<2", 200, "old", "web/word"),
        ("q=image:web:<2 -word", 200, "old", ""),
        ("q=image:web:<2,web:stable", 200, "old word", ""),
        ("q=image:web -image:web:>=2", 200, "old word", ""),
        ("q=name:^old", 200, "", "regular expression"),
        ("q=status.podIP:10.0.0.0/8", 200, "", "address range"),
        ("fieldSelector=spec.id>9007199254740992", 400, "", "2^53"),
        ("labelSelector=id>9007199254740992", 400, "", "2^53"),
        ("whereSQL=object->>'id' = 9007199254740993", 400, "", "2^53"),
        ("whereSQL=name::int = '9007199254740993'", 400, "", "2^53"),
        ("whereSQL=name::int < uid::int", 200, "", "2^53"),
        ("whereSQL=name = '9007199254740993'", 200, "", ""),
    ] {
        let parameters = k8s_client::query_string(&[parameter.split_once('=').unwrap()]);
        let response = host.get(&format!("{PODS}{parameters}")).await;
        let messages = response.warnings.concat() + response.body["message"].as_str().unwrap_or_default();
        assert_eq!(
            (response.code, &*response.names().replace("a/web/", "")),
            (code, names),
            "{parameter}: {messages}"
        );
        assert!(
            messages.contains(text) && messages.is_empty() == text.is_empty(),
            "{parameter}: {messages}"
        );
    }
}
