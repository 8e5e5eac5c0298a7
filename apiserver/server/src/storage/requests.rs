//! Requests that no client has sent: the server's own, and those that carry out a client's.

use super::Pipeline;
use crate::http::random_uuid;
use crate::registry::ServedResource;
use crate::request::{AdmissionScope, Conversions, RequestMemory, ResourceRequest};
use crate::store::OWN_USER;
use http::HeaderMap;
use std::sync::Arc;
use xebec_api::Status;
use xebec_apiserver_core::request::{MediaType, Query, RequestInfo, Transform, Verb, Wanted};
use xebec_apiserver_core::{RequestContext, User};

impl Pipeline {
    /// A request that the server makes itself, as system:apiserver.
    pub fn own_request(
        &self,
        served: &Arc<ServedResource>,
        verb: Verb,
        namespace: &str,
        name: &str,
    ) -> ResourceRequest {
        let resource = &served.descriptor.resource;
        let root = if resource.group.is_empty() { "/api".to_owned() } else { format!("/apis/{}", resource.group) };
        let path = match (served.descriptor.namespaced, name) {
            (true, "") => {
                format!("{root}/{}/namespaces/{namespace}/{}", served.descriptor.gvk.version, resource.resource)
            }
            (true, name) => {
                format!("{root}/{}/namespaces/{namespace}/{}/{name}", served.descriptor.gvk.version, resource.resource)
            }
            (false, "") => format!("{root}/{}/{}", served.descriptor.gvk.version, resource.resource),
            (false, name) => format!("{root}/{}/{}/{name}", served.descriptor.gvk.version, resource.resource),
        };
        let mut info = RequestInfo::new("GET", &path, &Query::default());
        info.verb = verb;

        let ctx = RequestContext {
            now: jiff::Timestamp::now(),
            uid: random_uuid(),
            entropy: rand::random(),
            user: User::new(OWN_USER, &["system:masters", "system:authenticated"]),
            field_manager: "kube-apiserver".into(),
        };
        let memory = RequestMemory::new(self.bodies.reserve(&ctx.user.name));

        ResourceRequest {
            objects: Arc::clone(&self.objects),
            info,
            query: Query::default(),
            ctx,
            served: Arc::clone(served),
            fence: None,
            wanted: Wanted { media: MediaType::Json, transform: Transform::None, stream_watch: false, pretty: false },
            accepts_json: true,
            headers: HeaderMap::new(),
            recorder: Arc::default(),
            admission: AdmissionScope::BuiltIn,
            is_impersonated: false,
            client: None,
            freshness: Arc::default(),
            conversions: Conversions::default(),
            memory,
        }
    }

    /// A write to another resource in the same namespace that carries out `request`, which is admitted already.
    pub fn dependent_request(
        &self,
        request: &ResourceRequest,
        group: &str,
        resource: &str,
        verb: Verb,
        name: &str,
    ) -> Result<ResourceRequest, Status> {
        let served = self.objects.registry.preferred(group, resource).ok_or_else(Status::path_not_found)?;
        Ok(ResourceRequest {
            admission: AdmissionScope::Admitted,
            ..self.derived_request(request, served, verb, &request.info.namespace, name)
        })
    }

    /// A request for one object, with the caller and the leadership of `request`.
    pub fn derived_request(
        &self,
        request: &ResourceRequest,
        served: &Arc<ServedResource>,
        verb: Verb,
        namespace: &str,
        name: &str,
    ) -> ResourceRequest {
        ResourceRequest {
            ctx: request.ctx.clone(),
            fence: request.fence.clone(),
            recorder: Arc::clone(&request.recorder),
            admission: request.admission,
            is_impersonated: request.is_impersonated,
            client: request.client.clone(),
            freshness: Arc::clone(&request.freshness),
            ..self.own_request(served, verb, namespace, name)
        }
    }
}
