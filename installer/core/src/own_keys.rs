//! The operator's files that stand in for the installer's keys. A rotation rewrites only the installer's, so it would lock out
//! each client that gets a new certificate or token, or leave the old key in use.

use std::path::Path;

use crate::{args, plan::Refusal};

/// `files` are those in the configuration that hold one of the cluster's CAs, or a certificate that one has issued.
///
/// # Errors
/// There is one.
pub fn require_none_of_cas(files: &[String]) -> Result<(), Refusal> {
    if files.is_empty() {
        return Ok(());
    }
    Err(Refusal::new(
        format!("the configuration names {}, which would still be of the old CA", files.join(", ")),
        "take that out with `xebec config apply`, rotate, and then make it again from the new CA",
    ))
}

/// # Errors
/// The API server's entries keep it from using the installer's ServiceAccount key in `cert_dir`.
pub fn require_installers_token_key(apiserver: &[String], cert_dir: &Path) -> Result<(), Refusal> {
    let replaces = |flag: &str, file: &str| {
        let mut entries = apiserver.iter().filter(|entry| args::split(entry).0 == flag).peekable();
        entries.peek().is_some() && !entries.any(|entry| args::files(entry).contains(&cert_dir.join(file)))
    };

    if replaces("service-account-key-file", "sa.pub")
        || replaces("service-account-signing-key-file", "sa.key")
        || args::value(apiserver, "service-account-signing-endpoint").is_some()
    {
        return Err(Refusal::new(
            "your own keys sign or verify ServiceAccount tokens in place of sa.key and sa.pub",
            "replace those keys, or name sa.pub in service-account-key-file and leave the signing to sa.key",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::assert_refused;

    #[test]
    fn no_key_is_rotated_beside_a_file_that_stands_in_for_it() {
        assert_refused(require_none_of_cas(&["/a/clients.crt".into()]), "/a/clients.crt");
        require_none_of_cas(&[]).unwrap();

        let require = |entries: &str| {
            require_installers_token_key(&entries.split(' ').map(str::to_owned).collect::<Vec<_>>(), Path::new("/pki"))
        };
        assert_refused(require("service-account-key-file=/a.pub"), "sa.pub");
        assert_refused(require("service-account-signing-key-file=/a.key"), "sa.key");
        require("service-account-key-file=/a.pub service-account-key-file=/pki/sa.pub").and(require("v=2")).unwrap();
    }
}
