//! The provider against servers on the loopback address, with credentials of the test's own.

use std::{collections::VecDeque, convert::Infallible};

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use object_store::{StaticCredentialProvider, aws::AwsCredential};
use parking_lot::Mutex;
use serde_json::json;
use xebec_controllers_core::cloud_manager::route;

use super::{query::parameters, *};

fn aws(endpoint: &str) -> Aws {
    let credential = AwsCredential { key_id: "test".into(), secret_key: "test".into(), token: None };
    Aws::new("eu-west-1", Some(endpoint), "c", || Ok(Arc::new(StaticCredentialProvider::new(credential)))).unwrap()
}

/// Serves the responses in order, and records the requests.
async fn scripted(responses: Vec<(u16, String)>) -> (Aws, Arc<Mutex<Vec<String>>>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, requests) = (format!("http://{}", listener.local_addr().unwrap()), Arc::new(Mutex::new(Vec::new())));
    let (seen, responses) = (requests.clone(), Mutex::new(VecDeque::from(responses)));
    tokio::spawn(async move {
        let respond = hyper::service::service_fn(|request: http::Request<Incoming>| async {
            assert!(request.headers()["authorization"].to_str().unwrap().contains("/eu-west-1/ec2/aws4_request"));
            let body = request.into_body().collect().await.unwrap().to_bytes();
            seen.lock().push(String::from_utf8_lossy(&body).into_owned());
            let (status, xml) = responses.lock().pop_front().unwrap();
            Ok::<_, Infallible>(http::Response::builder().status(status).body(Full::new(Bytes::from(xml))).unwrap())
        });
        while let Ok((stream, _)) = listener.accept().await {
            let mut server = hyper::server::conn::http1::Builder::new();
            server.keep_alive(false).serve_connection(hyper_util::rt::TokioIo::new(stream), respond).await.unwrap();
        }
    });
    (aws(&url), requests)
}

fn node(spec: serde_json::Value) -> Node {
    serde_json::from_value(json!({"metadata": {"name": "n"}, "spec": spec})).unwrap()
}

fn rejection(code: &str) -> String {
    format!("<Response><Errors><Error><Code>{code}</Code><Message>no</Message></Error></Errors></Response>")
}

#[tokio::test]
async fn throttling_is_retried_and_pages_are_followed() {
    let page = |inner: &str| (200, format!("<DescribeInstancesResponse>{inner}</DescribeInstancesResponse>"));
    let found = "<reservationSet><item><instancesSet><item><instanceId>i-1</instanceId></item></instancesSet></item></reservationSet>";
    let responses = vec![
        (400, rejection("RequestLimitExceeded")),
        page("<reservationSet/><nextToken>a&amp;b</nextToken>"),
        page(found),
    ];
    let (aws, requests) = scripted(responses).await;
    assert!(aws.instance(&node(json!({"providerID": "aws:///eu-west-1a/i-1"}))).await.unwrap().is_some());
    assert!(requests.lock()[2].ends_with("&NextToken=a%26b"), "{requests:?}");
}

#[tokio::test]
async fn no_failure_is_taken_for_a_missing_instance() {
    let unavailable = (503, rejection("Unavailable"));
    let (aws, requests) =
        scripted([vec![(401, rejection("AuthFailure")), (200, "<html>".into())], vec![unavailable; 3]].concat()).await;
    for (zone, expected, total) in [
        ("eu-west-1a", "AuthFailure", 1),
        ("eu-west-1a", "not from AWS", 2),
        ("eu-west-1a", "Unavailable", 5),
        ("us-east-1a", "not in region", 5),
    ] {
        let error = aws.instance(&node(json!({"providerID": format!("aws:///{zone}/i-1")}))).await.unwrap_err();
        assert!(format!("{error:#}").contains(expected) && requests.lock().len() == total, "{error:#}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cloud_that_hangs_is_given_up() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let error = aws(&format!("http://{}", silent.local_addr().unwrap())).tables().await.unwrap_err();
    assert!(format!("{error:#}").contains("no response within"), "{error:#}");
}

#[test]
fn what_a_network_load_balancer_cannot_do_is_rejected() {
    for (service, expected) in [
        (json!({"spec": {"loadBalancerSourceRanges": ["10.0.0.0/8"]}}), "loadBalancerSourceRanges"),
        (json!({"spec": {"ports": [{"port": 80}]}}), "no node port"),
        (
            json!({"metadata": {"annotations": {"service.beta.kubernetes.io/aws-load-balancer-ssl-cert": "x"}}}),
            "ssl-cert",
        ),
    ] {
        let error = load_balancers::Wanted::of(&serde_json::from_value(service).unwrap()).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

/// The text of the first element with this name.
fn text(xml: &str, name: &str) -> String {
    xml.split(&format!("<{name}>"))
        .nth(1)
        .and_then(|rest| rest.split('<').next())
        .unwrap_or_else(|| panic!("no {name} in {xml}"))
        .into()
}

#[tokio::test]
#[ignore = "needs the emulator that `cargo xtask aws` starts"]
async fn instances_routes_and_load_balancers_work_against_moto() {
    let aws = aws(&std::env::var("MOTO_URL").unwrap());
    let ec2 = async |action, request| aws.ec2.call(action, request).await.unwrap();
    let elb = async |action, request| aws.elb.call(action, request).await.unwrap();
    let vpc = text(&ec2("CreateVpc", parameters!["CidrBlock" => "10.0.0.0/16"]).await, "vpcId");
    let (mut nodes, mut ids) = (Vec::new(), Vec::new());
    for (n, zone) in [(1, "eu-west-1a"), (2, "eu-west-1b")] {
        let subnet = ec2(
            "CreateSubnet",
            parameters!["VpcId" => vpc, "CidrBlock" => format!("10.0.{n}.0/24"), "AvailabilityZone" => zone],
        )
        .await;
        let ip = format!("10.0.{n}.9");
        let run = parameters!["ImageId" => "ami-1", "MinCount" => 1, "MaxCount" => 1, "InstanceType" => "m5.large", "SubnetId" => text(&subnet, "subnetId"), "PrivateIpAddress" => ip];
        let id = text(&ec2("RunInstances", run).await, "instanceId");
        let new = json!({"metadata": {"annotations": {"alpha.kubernetes.io/provided-node-ip": ip}}});
        let instance = aws.instance(&serde_json::from_value(new).unwrap()).await.unwrap().unwrap();
        assert_eq!((&instance.provider_id, &instance.addresses[0].address), (&format!("aws:///{zone}/{id}"), &ip));
        assert_eq!(instance.labels["node.kubernetes.io/instance-type"], "m5.large");
        nodes.push(Arc::new(node(
            json!({"providerID": instance.provider_id, "podCIDRs": [format!("10.244.{n}.0/24")]}),
        )));
        ids.push(id);
    }

    assert!(aws.tables().await.unwrap_err().to_string().contains("no route table has the tag"));
    let table = text(&ec2("CreateRouteTable", parameters!["VpcId" => vpc]).await, "routeTableId");
    ec2("CreateTags", parameters!["ResourceId.1" => table, "Tag.1.Key" => aws.cluster_tag, "Tag.1.Value" => "owned"])
        .await;
    let cluster = ["10.244.0.0/16".parse().unwrap()];
    let needed = route::needed_by(&nodes[0], &aws.tables().await.unwrap(), &cluster);
    Routes::create(&aws, &needed[0]).await.unwrap();
    assert_eq!(route::stale(&nodes[1..], &aws.tables().await.unwrap(), &cluster), needed);
    aws.delete(&needed[0]).await.unwrap();
    assert!(aws.tables().await.unwrap().routes.is_empty());

    let service = |ports| {
        serde_json::from_value(
            json!({"metadata": {"name": "web", "uid": "0123456789abcdef0123456789abcdef"}, "spec": {"ports": ports}}),
        )
        .unwrap()
    };
    let first = service(json!([{"port": 80, "nodePort": 30080}, {"port": 53, "protocol": "UDP", "nodePort": 30053}]));
    let host = aws.ensure_balancer(&first, &nodes[..1]).await.unwrap();
    let second = service(json!([{"port": 80, "nodePort": 30081}]));
    for nodes in [&nodes[..], &nodes[1..]] {
        assert_eq!(aws.ensure_balancer(&second, nodes).await.unwrap(), host);
    }
    let (balancers, groups) = (elb("DescribeLoadBalancers", vec![]).await, elb("DescribeTargetGroups", vec![]).await);
    assert!(
        balancers.contains("eu-west-1b") && groups.matches("<TargetGroupName>").count() == 1,
        "{balancers} {groups}"
    );
    let listeners =
        elb("DescribeListeners", parameters!["LoadBalancerArn" => text(&balancers, "LoadBalancerArn")]).await;
    assert_eq!(
        (listeners.matches("<ListenerArn>").count(), text(&listeners, "TargetGroupArn")),
        (1, text(&groups, "TargetGroupArn"))
    );
    let targets = elb("DescribeTargetHealth", parameters!["TargetGroupArn" => text(&groups, "TargetGroupArn")]).await;
    assert!(targets.contains(&ids[1]) && !targets.contains(&ids[0]), "{targets}");
    for _ in 0..2 {
        aws.delete_balancer(&second).await.unwrap();
    }
    assert!(
        !(elb("DescribeLoadBalancers", vec![]).await + &elb("DescribeTargetGroups", vec![]).await).contains("Arn>")
    );

    ec2("StopInstances", parameters!["InstanceId.1" => ids[0]]).await;
    assert!(aws.instance(&nodes[0]).await.unwrap().unwrap().is_stopped);
    ec2("TerminateInstances", parameters!["InstanceId.1" => ids[0]]).await;
    assert_eq!(aws.instance(&nodes[0]).await.unwrap(), None);
}
