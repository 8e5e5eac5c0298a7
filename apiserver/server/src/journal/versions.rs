//! Decrypting and decoding a recorded value. No webhook is called, so it works while one is down or its CRD is gone.

use super::{Journal, Resources};
use crate::objects::decode_stored;
use bytes::Bytes;
use serde_json::Value;
use xebec_api::{Status, codec};
use xebec_journal_core::documents::Unreadable;

/// One version of an object. It may be a Secret, with its values.
pub struct Version {
    /// Without a `resourceVersion`. A built-in object is in today's storage version, and a custom one as it was stored.
    pub object: Value,
}

impl Journal {
    /// The object that `stored` was at the full key `key`, or why it can never be read again.
    ///
    /// # Errors
    /// 503 if a KMS plugin fails, which may pass.
    pub async fn decode(
        &self,
        resources: &Resources,
        key: &str,
        stored: &Bytes,
    ) -> Result<Result<Version, Unreadable>, Status> {
        let plaintext = match self.objects.store.encryption.decrypt(key.as_bytes(), stored).await {
            Ok(plaintext) => plaintext.value,
            Err(error) if error.is_permanent() => return Ok(Err(Unreadable::KeyGone)),
            Err(error) => return Err(Status::service_unavailable(error.to_string())),
        };

        let object = match resources.served(key).filter(|served| served.descriptor.custom.is_none()) {
            Some(served) => decode_stored(served, &plaintext).ok().map(|(object, _)| served.typed(object)),
            None => codec::decode_any(&plaintext).ok(),
        };
        Ok(object.filter(Value::is_object).map(|object| Version { object }).ok_or(Unreadable::Undecodable))
    }
}
