//! The provider against moto, which `cargo xtask aws` starts.

use serde_json::json;
use xebec_controllers_core::cloud_manager::route;

use super::{
    query::parameters,
    tests::{aws, node},
    *,
};

/// The text of the first element with this name.
fn text(xml: &str, name: &str) -> String {
    xml.split(&format!("<{name}>"))
        .nth(1)
        .and_then(|rest| rest.split('<').next())
        .unwrap_or_else(|| panic!("no {name} in {xml}"))
        .into()
}

#[tokio::test]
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
    assert!(aws.ensure_balancer(&first, &nodes).await.unwrap_err().to_string().contains("no public subnet"));
    let gateway = text(&ec2("CreateInternetGateway", vec![]).await, "internetGatewayId");
    ec2(
        "CreateRoute",
        parameters!["RouteTableId" => table, "DestinationCidrBlock" => "0.0.0.0/0", "GatewayId" => gateway],
    )
    .await;
    for instance in aws.instances("vpc-id", &[&vpc]).await.unwrap() {
        ec2("AssociateRouteTable", parameters!["RouteTableId" => table, "SubnetId" => instance.subnet_id]).await;
    }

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
