//! `cargo xtask ingress`: what `xebec init --ingress` gives, before and after the leading master is killed.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};

use super::{
    poll::Polls,
    testbed::{Testbed, join_commands},
};
use crate::{build, lifecycle::hosts::Host};

const VIRTUAL_IP: &str = "10.78.0.100";
const API_NAME: &str = "api.example.com";
pub const NODE_ADDRESSES: [&str; 2] = ["10.78.0.21", "10.78.0.22"];

/// What another scenario adds to the installation.
#[derive(Default)]
pub struct Setup {
    /// The first master's `args`, in YAML.
    pub args: Option<&'static str>,
    /// Commands for each node, before `xebec join`.
    pub before_join: &'static str,
    pub join_flags: &'static str,
}

pub fn run(testbed: &mut Testbed) -> Result<()> {
    let client = testbed.boot("client", 2)?;
    let mut masters = install(testbed, &client, &Setup::default())?;
    deploy(testbed, &client)?;
    let leader = take_leader(testbed, &client, &mut masters)?;

    let polls = Polls::during(&client, &visit(&["ingress", "gateway"]), || {
        testbed.kill(leader)?;
        change_routes(testbed, &client)?;
        check_manifests(testbed, &client, &masters)
    })?;

    let count = polls.require_no_failure()?;
    testbed.report(&format!("all {count} polls succeeded, each of both host names on both nodes over verified HTTPS"));
    Ok(())
}

/// Takes the master that leads the controllers from the list, and makes it lead the store too.
pub fn take_leader(testbed: &Testbed, client: &Host, masters: &mut Vec<Arc<Host>>) -> Result<Arc<Host>> {
    let holder = "kubectl -n kube-system get lease kube-controller-manager -o jsonpath={.spec.holderIdentity}";
    let name = client.script(holder)?;
    let leader = masters.remove(masters.iter().position(|master| master.name == name).context("no master leads")?);

    leader.script(&format!("xebec member list | grep '{name} .*leader' || xebec member transfer-leader {name}"))?;
    testbed.report(&format!("killing {name}:\n{}", leader.eventually("xebec status")?));
    Ok(leader)
}

/// Commands that fetch the guestbook with its entry, by each host name from each node.
pub fn visit(hosts: &[&str]) -> String {
    let mut commands = String::new();
    for host in hosts {
        for address in NODE_ADDRESSES {
            let curl = format!("curl -sSf -m 10 --cacert tls.crt --connect-to ::{address}:");
            commands += &format!("{curl} https://{host}.example.com/cgi-bin/guestbook | grep -q '<li>signed'\n");
        }
    }
    commands
}

pub fn install(testbed: &mut Testbed, client: &Arc<Host>, setup: &Setup) -> Result<Vec<Arc<Host>>> {
    let masters = vec![testbed.boot("m1", 11)?, testbed.boot("m2", 12)?, testbed.boot("m3", 13)?];
    let nodes = [testbed.boot_with_containerd("n1", 21)?, testbed.boot_with_containerd("n2", 22)?];
    for host in masters.iter().chain(&nodes).chain([client]) {
        host.script(&format!("echo {VIRTUAL_IP} {API_NAME} >>/etc/hosts"))?;
    }

    if let Some(args) = setup.args {
        let config = format!("{{cluster: {{virtualIP: {VIRTUAL_IP}, tlsSANs: [{API_NAME}]}}, args: {args}}}");
        masters[0].script(&format!("mkdir /etc/xebec; echo '{config}' >/etc/xebec/config.yaml"))?;
    }
    let printed = masters[0].script(&format!("xebec init --ingress --virtual-ip {VIRTUAL_IP} --server {API_NAME}"))?;
    let joins = join_commands(&printed)?;
    ensure!(joins.iter().all(|join| join.contains(&format!("@{API_NAME}/"))), "a token has more than the name");
    for node in &nodes {
        node.configure_node()?;
        node.script(setup.before_join)?;
        node.script(&format!("{} {}", joins[2], setup.join_flags))?;
    }
    masters[1].script(joins[0])?;
    masters[2].script(joins[1])?;
    testbed.report(&format!("two masters and two nodes have joined by the name {API_NAME}"));

    let kubeconfig = testbed.dir.join("alice.kubeconfig");
    masters[1].script(&format!(
        "xebec kubeconfig create alice --group staff --group admins --ttl 1h --server {API_NAME} -o {kubeconfig:?}"
    ))?;
    client
        .script(&format!("ln -sf {kubeconfig:?} .kube/config; kubectl get pods 2>&1 | grep 'User \"alice\" cannot'"))?;
    masters[1].script("kubectl create clusterrolebinding admins --clusterrole=cluster-admin --group=admins")?;
    testbed.report(&format!("the client has a kubeconfig of its own:\n{}", client.script("kubectl auth whoami")?));
    Ok(masters)
}

pub fn deploy(testbed: &Testbed, client: &Host) -> Result<()> {
    client.eventually("kubectl -n traefik rollout status deployment/traefik --timeout=30s")?;
    let examples = build::root().join("examples");
    client.script(&format!(
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=guestbook -addext 'subjectAltName=DNS:*.example.com'
         kubectl create secret tls guestbook-tls --cert=tls.crt --key=tls.key
         kubectl apply -f {examples:?}/guestbook -f {examples:?}/guestbook-routes.yaml
         kubectl wait deployment --all --for=condition=Available --timeout=3m
         kubectl wait gateway/guestbook --for=condition=Programmed --timeout=1m"
    ))?;

    let [first, second] = NODE_ADDRESSES;
    client.eventually(&format!(
        "kubectl get ingress guestbook | grep 'traefik .* {first},{second}'
         curl -sSf -m 10 -H 'Host: ingress.example.com' http://{first}/cgi-bin/guestbook?message=signed | grep '<li>signed'"
    ))?;
    client.eventually(&visit(&["ingress", "gateway"]))?;
    ensure!(client.script(&visit(&["unknown"])).is_err(), "a host name without a route is served");

    // A load balancer on a node's address must not keep that node from its serving certificate.
    client.script("test -z \"$(kubectl get csr | grep Pending)\"")?;
    // Traefik has port 80 of the nodes.
    client.script("kubectl get service frontend -o yaml | grep PortInUse")?;
    client.script("kubectl -n traefik logs deployment/traefik | grep 'Stats collection is disabled'")?;
    client.script("kubectl -n traefik logs deployment/traefik | grep 'Version check is disabled'")?;
    testbed.report(&format!(
        "the guestbook answers:\n{}",
        client.script("kubectl get -A service,ingress,gateway,httproute")?
    ));
    Ok(())
}

/// Traefik's watches, the scheduler and the controllers must all have moved to the other masters.
pub fn change_routes(testbed: &Testbed, client: &Host) -> Result<()> {
    client.eventually("kubectl scale deployment/frontend --replicas=4 --request-timeout=5s")?;
    client.script(
        r#"kubectl create ingress second --rule='ingress-2.example.com/*=frontend:80'
           kubectl patch httproute guestbook --type=json -p '[{"op": "add", "path": "/spec/hostnames/-", "value": "gateway-2.example.com"}]'
           kubectl rollout status deployment/frontend --timeout=2m"#,
    )?;
    client.eventually(&visit(&["ingress-2", "gateway-2"]))?;
    testbed.report("after the kill, a new replica runs, and a new host name of each kind is served");
    Ok(())
}

fn check_manifests(testbed: &Testbed, client: &Host, masters: &[Arc<Host>]) -> Result<()> {
    client.script("kubectl -n traefik delete poddisruptionbudget traefik")?;
    for master in masters {
        master.script(
            r#"echo "{apiVersion: v1, kind: ConfigMap, metadata: {name: $(hostname)}}" >/etc/xebec/manifests/$(hostname).yaml
               echo "{apiVersion: v1, kind: ConfigMap, metadata: {name: typo}, date: {}}" >/etc/xebec/manifests/typo.yaml"#,
        )?;
    }

    client.eventually("kubectl -n traefik get poddisruptionbudget traefik")?;
    for master in masters {
        client.eventually(&format!("kubectl get configmap {}", master.name))?;
    }
    let line = masters[0].eventually("xebec status 2>&1 | grep 'failed to apply manifests/typo.yaml.*date'")?;
    testbed.report(&format!("a deleted object is back, each master's new file is applied, and status says:\n{line}"));
    Ok(())
}
