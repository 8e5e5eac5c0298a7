//! ServiceAccount tokens that are bound to a pod.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec},
    core::v1::{Pod, ServiceAccount},
};
use kube::api::{Api, PostParams};
use xebec_node_core::{files::ProjectedToken, pod};

use super::{
    ObjectError,
    api::{REQUEST_TIMEOUT, bounded},
};

/// A token is renewed after this part of its life, or at this age.
const RENEW_AFTER_PERCENT: i32 = 80;
const AGE_MAX: SignedDuration = SignedDuration::from_hours(24);

#[derive(Clone)]
pub(super) struct Token {
    pub(super) text: String,
    issued: Timestamp,
    expires: Timestamp,
}

impl Token {
    pub(super) async fn request(
        client: &kube::Client,
        pod: &Pod,
        projection: &ProjectedToken,
    ) -> Result<Self, ObjectError> {
        let spec = TokenRequestSpec {
            audiences: Some(projection.audience.clone()).filter(|audience| !audience.is_empty()).into_iter().collect(),
            expiration_seconds: Some(projection.expiration_seconds),
            bound_object_ref: Some(BoundObjectReference {
                api_version: Some("v1".into()),
                kind: Some("Pod".into()),
                name: pod.metadata.name.clone(),
                uid: pod.metadata.uid.clone(),
            }),
        };
        let request = TokenRequest { spec, ..Default::default() };

        let account = pod::service_account_name(pod).unwrap_or("default");
        let what = format!("a token of serviceaccount {}/{account}", pod::namespace(pod));
        let api = Api::<ServiceAccount>::namespaced(client.clone(), pod::namespace(pod));
        let response =
            bounded(&what, REQUEST_TIMEOUT, api.create_token_request(account, &PostParams::default(), &request))
                .await?;
        let status = response.status.ok_or_else(|| ObjectError::new(&what, "the response has no token"))?;
        Ok(Self { text: status.token, issued: Timestamp::now(), expires: status.expiration_timestamp.0 })
    }

    pub(super) fn is_fresh(&self, now: Timestamp) -> bool {
        let lifetime = self.expires.duration_since(self.issued);
        now.duration_since(self.issued) < (lifetime * RENEW_AFTER_PERCENT / 100).min(AGE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_renewed_late_in_its_life_or_after_a_day() {
        let at = |hours: i64| Timestamp::from_second(hours * 3600).unwrap();
        for (lifetime, renewal) in [(10, 8), (1000, 24)] {
            let token = Token { text: String::new(), issued: at(0), expires: at(lifetime) };
            assert!(token.is_fresh(at(renewal - 1)) && !token.is_fresh(at(renewal)));
        }
    }
}
