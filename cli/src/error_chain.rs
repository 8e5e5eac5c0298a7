//! The text of the error that ends a command.

/// The error and its causes. Many errors end with their cause's text, which is then not repeated.
pub(crate) fn describe(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_printed_once() {
        let error = anyhow::anyhow!("unknown field").context("failed to load: unknown field").context("args.scheduler");
        assert_eq!(describe(&error), "args.scheduler: failed to load: unknown field");
    }
}
