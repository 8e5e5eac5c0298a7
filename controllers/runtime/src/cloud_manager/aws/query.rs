//! AWS's Query protocol: signed form requests, XML responses, retries and paging.

use std::time::Duration;

use http::StatusCode;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use serde::{Deserialize, de::DeserializeOwned};

use crate::cloud_manager::error::{Cause, ProviderError, Result};

/// Attempts of one request, and the cap of the pause between them: the SDKs' standard retry mode.
const ATTEMPTS_MAX: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_secs(20);
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const PAGES_MAX: usize = 1000;
/// Codes that are retried whatever their status.
const TRANSIENT: [&str; 6] = [
    "Throttling",
    "ThrottlingException",
    "RequestLimitExceeded",
    "RequestThrottled",
    "PriorRequestNotComplete",
    "RequestTimeout",
];

pub(super) type Parameters = Vec<(String, String)>;

/// `parameters!["Name" => value, ..]`
macro_rules! parameters {
    ($($name:expr => $value:expr),* $(,)?) => { vec![$(($name.to_string(), $value.to_string())),*] };
}
pub(super) use parameters;

/// A list in a response.
#[derive(Debug, Deserialize)]
#[serde(bound = "T: Deserialize<'de>")]
pub(super) struct List<T> {
    #[serde(default, alias = "member")]
    pub(super) item: Vec<T>,
}

impl<T> Default for List<T> {
    fn default() -> Self {
        Self { item: Vec::new() }
    }
}

/// The `Error` element of a response to a request that AWS rejected.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Rejection {
    code: String,
    message: String,
}

#[derive(Debug, thiserror::Error)]
#[error("failed to get AWS credentials")]
struct CredentialsError(#[source] object_store::Error);

/// One service of AWS.
pub(super) struct Api {
    pub(super) http: reqwest::Client,
    pub(super) credentials: AwsCredentialProvider,
    pub(super) region: String,
    pub(super) url: String,
    pub(super) service: &'static str,
    pub(super) version: &'static str,
    /// The request's parameter and the response's element that lead to the next page.
    pub(super) paging: [&'static str; 2],
}

/// The first element with this name, wherever the service has put it.
fn element<T: DeserializeOwned>(xml: &str, name: &str) -> Result<Option<T>, Cause> {
    let mut reader = quick_xml::Reader::from_str(xml);
    loop {
        let start = usize::try_from(reader.buffer_position())?;
        match reader.read_event()? {
            quick_xml::events::Event::Start(tag) if tag.name().as_ref() == name => {
                reader.read_to_end(tag.name())?;
                return Ok(Some(quick_xml::de::from_str(&xml[start..usize::try_from(reader.buffer_position())?])?));
            }
            quick_xml::events::Event::Eof => return Ok(None),
            _ => {}
        }
    }
}

impl Api {
    /// The items of the list `name`, from all pages.
    pub(super) async fn list<T: DeserializeOwned>(
        &self,
        action: &str,
        parameters: Parameters,
        name: &str,
    ) -> Result<Vec<T>> {
        let mut items = Vec::new();
        let mut page = parameters.clone();
        for _ in 0..PAGES_MAX {
            let xml = self.call(action, page).await?;
            // Anything else, such as a proxy's page, must not be read as an empty list: nodes would be deleted.
            if !xml.contains(&format!("</{action}Response>")) {
                return Err(ProviderError::request(action, "the response is not from AWS, or is cut short"));
            }

            let list = element::<List<T>>(&xml, name)
                .map_err(|source| ProviderError::InvalidResponse { action: action.to_owned(), source })?;
            items.extend(list.unwrap_or_default().item);

            let next = element::<String>(&xml, self.paging[1]).map_err(ProviderError::InvalidPageToken)?;
            let Some(next) = next.filter(|next| !next.is_empty()) else {
                return Ok(items);
            };
            page = [parameters.clone(), parameters![self.paging[0] => next]].concat();
        }

        Err(ProviderError::request(action, format!("more than {PAGES_MAX} pages")))
    }

    /// The response's XML. An error response is [`ProviderError::Rejected`].
    pub(super) async fn call(&self, action: &str, parameters: Parameters) -> Result<String> {
        let own = [("Action", action), ("Version", self.version)];
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(own).extend_pairs(parameters).finish();

        let mut attempt = 1;
        loop {
            let (error, is_transient) = match tokio::time::timeout(REQUEST_TIMEOUT, self.send(&body)).await {
                Ok(Ok((status, xml))) if status.is_success() => return Ok(xml),
                Ok(Ok((status, xml))) => {
                    let rejection = element(&xml, "Error").ok().flatten();
                    let Rejection { code, message } = rejection
                        .unwrap_or(Rejection { code: status.to_string(), message: "no error in the response".into() });
                    let is_transient = status.is_server_error()
                        || status == StatusCode::TOO_MANY_REQUESTS
                        || TRANSIENT.contains(&code.as_str());
                    (ProviderError::Rejected { action: action.to_owned(), code, message }, is_transient)
                }
                Ok(Err(error)) => (ProviderError::request(action, error), true),
                Err(_) => (ProviderError::request(action, format!("no response within {REQUEST_TIMEOUT:?}")), true),
            };

            if !is_transient || attempt == ATTEMPTS_MAX {
                return Err(error);
            }

            // Full jitter.
            tokio::time::sleep((PAUSE_FIRST * 2_u32.pow(attempt - 1)).min(PAUSE_MAX).mul_f64(fastrand::f64())).await;
            attempt += 1;
        }
    }

    async fn send(&self, body: &str) -> Result<(StatusCode, String), Cause> {
        let credential = self.credentials.get_credential().await.map_err(CredentialsError)?;
        let request =
            http::Request::post(&self.url).header("content-type", "application/x-www-form-urlencoded; charset=utf-8");
        let mut request = request.body(body.to_owned().into())?;
        AwsAuthorizer::new(&credential, self.service, &self.region).try_authorize(&mut request, None)?;
        let response =
            self.http.post(&self.url).headers(request.headers().clone()).body(body.to_owned()).send().await?;
        Ok((response.status(), response.text().await?))
    }
}
