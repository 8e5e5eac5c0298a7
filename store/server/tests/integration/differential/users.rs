//! The identities of a sequence's clients while authentication is enabled.

use xebec_proto::etcdserverpb::{AuthDisableRequest, AuthEnableRequest, WatchCreateRequest};

use crate::differential::caller::Caller;
use crate::differential::services::authentication::{authenticate, watch_briefly};

/// The client that is root whenever authentication is enabled, so that it can always inspect and disable it.
pub const ROOT: usize = 0;
/// The password of root, which no sequence changes.
pub const PASSWORD: &str = "pw";

#[derive(Clone, Debug)]
pub enum UserStep {
    Enable,
    Disable,
    /// Authenticates the client as this user if the password is right; otherwise it is anonymous.
    SignIn {
        name: &'static str,
        password: &'static str,
    },
    /// Watches as the client's current user, up to the first response. Existing streams are anonymous.
    Watch(WatchCreateRequest),
}

pub async fn play(callers: &mut [Caller], client: usize, step: UserStep) -> String {
    let caller = &mut callers[client];
    match step {
        UserStep::Enable => {
            let is_on = caller.call(AuthEnableRequest {}).await.is_some();
            let outcome = caller.last();
            if is_on {
                let root = &mut callers[ROOT];
                root.token = None;
                root.token = authenticate(root, "root", PASSWORD).await;
            }
            return outcome;
        }
        UserStep::Disable => {
            let is_off = caller.call(AuthDisableRequest {}).await.is_some();
            let outcome = caller.last();
            if is_off {
                // 3.4 rejects a token even when authentication is disabled.
                callers.iter_mut().for_each(|caller| caller.token = None);
            }
            return outcome;
        }
        UserStep::SignIn { name, password } => {
            caller.token = None;
            caller.token = authenticate(caller, name, password).await;
        }
        UserStep::Watch(create) => watch_briefly(caller, create).await,
    }

    caller.last()
}
