//! Reads what a Service asks to have published.

use k8s_openapi::api::core::v1::{Service, ServicePort};
use kube::ResourceExt as _;
use selvedge_proto::join;

const PUBLISH: &str = "selvedge/publish";
const PORTS: &str = "selvedge/ports";

/// What to publish for a Service, or why that is refused; none if it does not ask for it.
pub(crate) fn wanted(service: &Service) -> Option<Result<join::Service, String>> {
    match service.annotations().get(PUBLISH)?.trim().to_ascii_lowercase().as_str() {
        _ if service.metadata.deletion_timestamp.is_some() => None,
        "true" => Some(published(service)),
        "false" => None,
        _ => Some(Err(format!("the annotation `{PUBLISH}` must be \"true\" or \"false\""))),
    }
}

fn published(service: &Service) -> Result<join::Service, String> {
    let spec = service.spec.as_ref().ok_or("the Service has no `spec`")?;
    if spec.type_.as_deref() == Some("ExternalName") {
        return Err(
            "an ExternalName Service can point to any host: ask an administrator to create an application for it"
                .to_owned(),
        );
    }
    if spec.selector.as_ref().is_none_or(|selector| selector.is_empty()) {
        return Err("a Service without a selector can point to any address: ask an administrator to create an \
             application for it"
            .to_owned());
    }
    let all = spec.ports.as_deref().unwrap_or_default();
    let is_named = |port: &ServicePort, name: &str| port.name.as_deref() == Some(name) || name.parse() == Ok(port.port);
    let chosen: Option<Vec<&str>> =
        service.annotations().get(PORTS).map(|list| list.split(',').map(str::trim).collect());
    if let Some(name) = chosen.iter().flatten().find(|name| !all.iter().any(|port| is_named(port, name))) {
        return Err(format!("the annotation `{PORTS}` names `{name:.64}`, which is not a port of the Service"));
    }
    let ports = |protocol: &str| {
        let is_chosen =
            |port: &ServicePort| chosen.as_ref().is_none_or(|names| names.iter().any(|it| is_named(port, it)));
        let own = all.iter().filter(|port| port.protocol.as_deref().unwrap_or("TCP") == protocol && is_chosen(port));
        own.filter_map(|port| u16::try_from(port.port).ok()).collect()
    };
    let name = format!("{}.{}", service.name_any(), service.namespace().unwrap_or_default());
    Ok(join::Service { name, tcp: ports("TCP"), udp: ports("UDP") })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn wanted_by(annotations: Value, mut spec: Value) -> Option<Result<join::Service, String>> {
        spec["ports"] = json!([
            { "name": "http", "port": 80 },
            { "name": "metrics", "port": 9090, "protocol": "TCP" },
            { "name": "dns", "port": 53, "protocol": "UDP" },
            { "name": "sctp", "port": 7, "protocol": "SCTP" },
        ]);
        let metadata = json!({ "name": "web", "namespace": "shop", "annotations": annotations });
        wanted(&serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap())
    }

    fn selecting() -> Value {
        json!({ "selector": { "app": "web" } })
    }

    #[test]
    fn a_service_is_published_with_all_its_ports_or_the_named_ones() {
        let service =
            |tcp: &[u16], udp: &[u16]| join::Service { name: "web.shop".into(), tcp: tcp.into(), udp: udp.into() };
        assert_eq!(wanted_by(json!({ PUBLISH: "true" }), selecting()), Some(Ok(service(&[80, 9090], &[53]))));
        let some = json!({ PUBLISH: "True", PORTS: "http, 53" });
        assert_eq!(wanted_by(some, selecting()), Some(Ok(service(&[80], &[53]))));
        assert_eq!(wanted_by(json!({ PUBLISH: "false" }), selecting()), None);
        assert_eq!(wanted_by(json!({ PORTS: "http" }), selecting()), None);
    }

    #[test]
    fn a_service_that_could_lead_anywhere_or_is_unclear_is_refused() {
        let external = json!({ "type": "ExternalName", "externalName": "db.example.com", "selector": { "a": "b" } });
        for (annotations, spec, why) in [
            (json!({ PUBLISH: "true" }), external, "ExternalName"),
            (json!({ PUBLISH: "true" }), json!({}), "selector"),
            (json!({ PUBLISH: "yes" }), selecting(), "must be"),
            (json!({ PUBLISH: "true", PORTS: "https" }), selecting(), "`https`"),
            (json!({ PUBLISH: "true", PORTS: "" }), selecting(), "not a port"),
        ] {
            assert!(wanted_by(annotations, spec).unwrap().unwrap_err().contains(why), "{why}");
        }
    }
}
