//! Endpoints and EndpointSlices, of selectors and mirrored.

use serde_json::{Value, json};

use super::{
    Builder, PodEvent, Step, Target,
    objects::{self, object},
};

fn service(builder: &mut Builder, name: &str) -> Value {
    let spec = json!({
        "selector": builder.one_of(json!([{"app": "web"}, {"app": "web"}, {"app": "other"}])),
        "publishNotReadyAddresses": builder.rng.one_in(4),
        "trafficDistribution": builder.one_of(json!([null, null, "PreferClose", "PreferSameNode"])),
        "ports": builder.one_of(json!([
            [{"port": 80}],
            [{"name": "http", "port": 80, "targetPort": "http", "appProtocol": "http"}],
            [{"name": "http", "port": 80, "targetPort": "http"}, {"name": "dns", "port": 53, "protocol": "UDP"}],
        ])),
    });
    objects::service(name, if name == "headless" { "None" } else { "10.96.0.9" }, &spec)
}

fn pod(builder: &mut Builder) -> Value {
    let name = format!("pod{}", builder.rng.below(8));
    let ports = builder
        .one_of(json!([[], [{"name": "http", "containerPort": 8080}], [{"name": "http", "containerPort": 9090}]]));
    let fields = json!({
        "containers": [{"name": "main", "image": "v1", "ports": ports}],
        "hostname": builder.one_of(json!([null, name])),
        "subdomain": builder.one_of(json!([null, "headless"])),
    });
    builder.pod(&name, "web", &fields)
}

fn manual_endpoints(builder: &mut Builder) -> Value {
    let ports = json!([{"name": "http", "port": 80}]);
    let subsets = builder.one_of(json!([
        null,
        [{"addresses": [{"ip": "192.0.2.1", "hostname": "one"}], "notReadyAddresses": [{"ip": "192.0.2.2"}], "ports": ports}],
        [{"addresses": [{"ip": "192.0.2.1"}, {"ip": "2001:db8::1"}], "ports": ports}, {"addresses": [{"ip": "192.0.2.3"}], "ports": [{"port": 81}]}],
    ]));
    let metadata = builder.one_of(json!([
        {}, {"labels": {"team": "a"}, "annotations": {"note": "b"}}, {"labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}},
    ]));
    object("Endpoints", "manual", json!({"metadata": metadata, "subsets": subsets}))
}

pub fn generate(builder: &mut Builder) {
    builder.create(objects::service("manual", "10.96.0.8", &json!({})));
    let initial =
        [manual_endpoints(builder), service(builder, "web"), service(builder, "headless"), pod(builder), pod(builder)];
    for object in initial {
        builder.create(object);
    }

    builder.operations(|builder| {
        let name = *builder.rng.pick(&["web", "headless"]);
        let service = service(builder, name);
        let any_service = builder.any("Service");
        match builder.rng.below(20) {
            0..=3 => {
                let pod = pod(builder);
                builder.create(pod);
            }
            4..=6 => builder.push(Step::Replace(service)),
            7 => builder.recreate(&Target::named("Service", name), &service),
            8 => builder.edit(&any_service, "selector", json!([null, {"app": "web"}])),
            9 => builder.patch(&any_service, json!({"metadata": {"labels": {"team": name}}})),
            10 | 11 => {
                let endpoints = manual_endpoints(builder);
                builder.push(Step::Replace(endpoints));
            }
            12 => builder.delete_any("Endpoints"),
            13 => builder.relabel_pod(),
            14 => builder.pod_event(PodEvent::Exits(0)),
            15 => builder.disturb_node(),
            _ => builder.disturb_pod(),
        }
    });
}
