//! The provider against servers on the loopback address, with credentials of the test's own.

use std::{collections::VecDeque, convert::Infallible};

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use object_store::{StaticCredentialProvider, aws::AwsCredential};
use parking_lot::Mutex;
use serde_json::json;

use super::*;

pub(super) fn aws(endpoint: &str) -> Aws {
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
            assert!(request.headers()["authorization"].to_str().unwrap().contains("/eu-west-1/"));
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

pub(super) fn node(spec: serde_json::Value) -> Node {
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
        let error = anyhow::Error::new(error);
        assert!(format!("{error:#}").contains(expected) && requests.lock().len() == total, "{error:#}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cloud_that_hangs_is_given_up() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let error = aws(&format!("http://{}", silent.local_addr().unwrap())).tables().await.unwrap_err();
    let error = anyhow::Error::new(error);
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

#[tokio::test]
async fn a_draining_target_is_registered_again() {
    let member = "<member><Target><Id>i-1</Id></Target><TargetHealth><State>draining</State></TargetHealth></member>";
    let listed = format!(
        "<DescribeTargetHealthResponse><TargetHealthDescriptions>{member}</TargetHealthDescriptions></DescribeTargetHealthResponse>"
    );
    let (aws, requests) = scripted(vec![(200, listed), (200, "<RegisterTargetsResponse/>".into())]).await;

    aws.set_targets("group", &["i-1".to_owned()].into()).await.unwrap();
    assert!(requests.lock()[1].contains("Action=RegisterTargets"), "{requests:?}");
}

#[tokio::test]
async fn the_clusters_tag_decides_between_instances_of_one_address() {
    let tagged = "<instanceId>i-1</instanceId><tagSet><item><key>kubernetes.io/cluster/c</key></item></tagSet>";
    let both = format!("<instancesSet><item>{tagged}</item><item><instanceId>i-2</instanceId></item></instancesSet>");
    let page = format!(
        "<DescribeInstancesResponse><reservationSet><item>{both}</item></reservationSet></DescribeInstancesResponse>"
    );
    let (aws, _) = scripted(vec![(200, page)]).await;

    assert_eq!(aws.find_instance(&node(json!({}))).await.unwrap().unwrap().instance_id, "i-1");
}

#[tokio::test]
async fn an_internet_facing_balancer_gets_a_public_subnet_and_prefers_a_tagged_one() {
    let subnet = |id: &str, tag: &str| {
        format!("<item><subnetId>{id}</subnetId><tagSet><item><key>{tag}</key></item></tagSet></item>")
    };
    let table = |with: &str, gateway: &str| {
        format!(
            "<item><associationSet><item>{with}</item></associationSet><routeSet><item><gatewayId>{gateway}</gatewayId></item></routeSet></item>"
        )
    };
    let subnets =
        [subnet("a", "kubernetes.io/role/elb"), subnet("b", "x"), subnet("c", "kubernetes.io/role/elb")].concat();
    let tables = table("<main>true</main>", "igw-1") + &table("<subnetId>c</subnetId>", "local");
    let (aws, _) = scripted(vec![
        (200, format!("<DescribeSubnetsResponse><subnetSet>{subnets}</subnetSet></DescribeSubnetsResponse>")),
        (
            200,
            format!(
                "<DescribeRouteTablesResponse><routeTableSet>{tables}</routeTableSet></DescribeRouteTablesResponse>"
            ),
        ),
        (403, rejection("UnauthorizedOperation")),
    ])
    .await;
    let mut instances = [instances::Ec2Instance::default()];
    instances[0].subnet_id = "c".into();

    assert_eq!(aws.public_subnets(&instances).await.unwrap()[""], "a");
    assert_eq!(aws.public_subnets(&instances).await.unwrap()[""], "c", "an older role keeps working");
}
