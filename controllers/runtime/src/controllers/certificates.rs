//! Approval and signing of CertificateSigningRequests.

use std::{net::IpAddr, sync::Arc};

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::{
    authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec},
    certificates::v1::{CertificateSigningRequest, CertificateSigningRequestSpec},
};
use kube::{Api, api::PostParams};
use x509_parser::{
    certification_request::X509CertificationRequest,
    extensions::{GeneralName, ParsedExtension},
    prelude::FromDer,
    x509::AttributeTypeAndValue,
};
use xebec_api::typed::pod_cidr;
use xebec_client::ObjectKey;
use xebec_controllers_core::{Action, csr, meta, node_load_balancer::foreign_ingress, trust_bundle};

use super::synced;
use crate::{
    context::Context,
    engine::{Controller, Decide},
    execute::Executor,
    indexes::{SIGNER, USER},
};

/// The ClusterTrustBundle with the CA of the API servers, while that kind is stable. Its one key is the signer.
pub(crate) static TRUST_BUNDLE: Controller = Controller {
    name: "kube-apiserver-serving-clustertrustbundle-publisher-controller",
    synced: synced!(trust_bundles),
    wake: |context, queue| {
        let bundles = &context.informers.trust_bundles;
        bundles.objects.feed_with(queue, |bundle| {
            let is_own = bundle.spec.signer_name.as_deref() == Some(trust_bundle::SIGNER);
            if is_own { vec![ObjectKey::cluster(trust_bundle::SIGNER)] } else { Vec::new() }
        });

        let queue = queue.clone();
        bundles.on_served(move || queue.add(ObjectKey::cluster(trust_bundle::SIGNER)));
    },
    keys: |_| vec![ObjectKey::cluster(trust_bundle::SIGNER)],
    decide: Decide::Cached(|context, _, _| {
        let bundles = &context.informers.trust_bundles;
        match &context.settings.root_ca {
            Some(root_ca) if bundles.is_served() => {
                trust_bundle::reconcile(root_ca, &bundles.objects.indexed(SIGNER, trust_bundle::SIGNER))
            }
            _ => Vec::new(),
        }
    }),
    concurrent: false,
};

/// Approves, signs and cleans up CertificateSigningRequests.
pub(crate) static CERTIFICATES: Controller = Controller {
    name: "certificatesigningrequest-controller",
    synced: synced!(requests, nodes, endpoints, services, service_cidrs),
    wake: |context, queue| {
        context.informers.requests.feed(queue);
        // A node's serving certificate waits for the node's addresses.
        let informers = Arc::downgrade(&context.informers);
        context.informers.nodes.feed_with(queue, move |node| {
            let user = format!("system:node:{}", meta::name(node));
            let Some(informers) = informers.upgrade() else { return Vec::new() };
            informers.requests.indexed(USER, &user).iter().map(|request| ObjectKey::of(&**request)).collect()
        });
    },
    keys: |context| context.informers.requests.keys(),
    decide: Decide::Live(|context, executor, key| sync(context, executor, key).boxed()),
    concurrent: true,
};

async fn sync(context: &Context, executor: &Executor, key: &ObjectKey) -> Result<Vec<Action>, kube::Error> {
    let Some(request) = context.informers.requests.get(key) else { return Ok(Vec::new()) };
    let node_name = request.spec.username.as_deref().and_then(|user| user.strip_prefix("system:node:"));
    let mut observed = csr::Observed {
        parsed: parse(&request),
        node: node_name.and_then(|name| context.informers.nodes.get(&ObjectKey::cluster(name))),
        request,
        signs: context.settings.signs,
        validity_max: context.settings.signing_validity_max,
        allowed: None,
        reserved: csr::Reserved::default(),
        now: Timestamp::now(),
    };

    let reviews = csr::access_reviews(&observed);
    for subresource in reviews {
        if may_create(executor, &observed.request.spec, subresource).await? {
            observed.allowed = Some(subresource);
            break;
        }
    }

    // A client certificate has no SANs, and its review alone decides: its renewal need not read all nodes and Services.
    if reviews.is_empty() && observed.node.is_some() && csr::is_pending(&observed.request) {
        observed.reserved = reserved(context);
    }

    Ok(csr::reconcile(&observed))
}

async fn may_create(
    executor: &Executor,
    requester: &CertificateSigningRequestSpec,
    subresource: &str,
) -> Result<bool, kube::Error> {
    let spec = SubjectAccessReviewSpec {
        user: requester.username.clone(),
        uid: requester.uid.clone(),
        groups: requester.groups.clone(),
        extra: requester.extra.clone(),
        resource_attributes: Some(ResourceAttributes {
            verb: Some("create".to_owned()),
            group: Some("certificates.k8s.io".to_owned()),
            resource: Some("certificatesigningrequests".to_owned()),
            subresource: Some(subresource.to_owned()),
            ..ResourceAttributes::default()
        }),
        non_resource_attributes: None,
    };

    let review = SubjectAccessReview { spec, ..SubjectAccessReview::default() };
    let review = Api::all(executor.client.clone()).create(&PostParams::default(), &review).await?;
    Ok(review.status.is_some_and(|status| status.allowed))
}

fn reserved(context: &Context) -> csr::Reserved {
    let informers = &context.informers;
    let mut reserved = context.settings.reserved.clone();
    reserved.nodes = informers.nodes.list();
    reserved.api_server_addresses.extend(informers.api_server_addresses());
    for cidr in informers.service_cidrs.list() {
        reserved.ranges.extend(xebec_controllers_core::service_cidr::ranges(&cidr));
    }

    if context.settings.cluster_cidr.is_none() {
        // Another allocator gives nodes their ranges, which the flags may not name.
        let anywhere = [ipnet::IpNet::V4(Default::default()), ipnet::IpNet::V6(Default::default())];
        let routable = pod_cidr::routable(reserved.nodes.iter().map(AsRef::as_ref), &anywhere, &[]);
        reserved.ranges.extend(routable.into_iter().map(|(_, range)| range));
    }

    // Not `externalIPs`: with those, any editor could keep a node from its certificate. Nor the nodes' own addresses.
    for service in informers.services.list() {
        reserved
            .api_server_names
            .extend(foreign_ingress(&service).iter().filter_map(|ingress| ingress.hostname.clone()));
        let cluster_ips = service.spec.iter().flat_map(|spec| spec.cluster_ips.iter().flatten());
        let addresses = cluster_ips.chain(foreign_ingress(&service).iter().filter_map(|ingress| ingress.ip.as_ref()));
        reserved.ranges.extend(addresses.filter_map(|ip| Some(ipnet::IpNet::from(ip.parse::<IpAddr>().ok()?))));
    }
    reserved
}

/// The DNS names and addresses of the first certificate in a PEM file.
pub(crate) fn certificate_names(pem: &str) -> Result<(Vec<String>, Vec<IpAddr>), String> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(|error| error.to_string())?;
    let certificate = pem.parse_x509().map_err(|error| error.to_string())?;

    let mut names = csr::Parsed::default();
    for extension in certificate.extensions() {
        add_names(&mut names, extension.parsed_extension());
    }
    Ok((names.dns_names, names.addresses))
}

/// Parses the request's PEM, and verifies its signature.
fn parse(request: &CertificateSigningRequest) -> Result<csr::Parsed, String> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(&request.spec.request.0)
        .map_err(|error| format!("spec.request is not PEM: {error}"))?;
    let (_, parsed) = X509CertificationRequest::from_der(&pem.contents)
        .map_err(|error| format!("spec.request is not a PKCS#10 request: {error}"))?;

    let subject = &parsed.certification_request_info.subject;
    // The subject is signed as it is, so every value that the approval rests on must be readable here.
    let texts = |attributes: Vec<&AttributeTypeAndValue<'_>>| {
        let texts = attributes.into_iter().map(|value| value.as_str().map(str::to_owned));
        texts.collect::<Result<Vec<_>, _>>().map_err(|error| format!("spec.request has an unreadable subject: {error}"))
    };

    let mut names = csr::Parsed {
        common_name: texts(subject.iter_common_name().collect())?.pop().unwrap_or_default(),
        organizations: texts(subject.iter_organization().collect())?,
        proven: xebec_pki::is_self_signed(&parsed),
        ..csr::Parsed::default()
    };
    for extension in parsed.requested_extensions().into_iter().flatten() {
        add_names(&mut names, extension);
    }
    Ok(names)
}

fn add_names(names: &mut csr::Parsed, extension: &ParsedExtension<'_>) {
    let ParsedExtension::SubjectAlternativeName(list) = extension else { return };
    for name in &list.general_names {
        match name {
            GeneralName::DNSName(name) => names.dns_names.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) => match address(bytes) {
                Some(address) => names.addresses.push(address),
                None => names.other_names += 1,
            },
            _ => names.other_names += 1,
        }
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
