//! Keeps audit events out of a support bundle. With `audit-log-path=-` they are in the master's log, with whole objects.

/// A log without its audit events, and with their number.
pub fn without_audit_events(log: &str) -> String {
    let is_event =
        |line: &&str| line.contains("audit.k8s.io/") || line.contains("\"auditID\"") || line.contains(" AUDIT: ");
    let (events, others): (Vec<_>, Vec<_>) = log.split_inclusive('\n').partition(is_event);

    match events.len() {
        0 => others.concat(),
        count => format!("({count} audit events were left out)\n{}", others.concat()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_counted_and_other_lines_stay() {
        let log = "first\nxebec[1]: {\"apiVersion\":\"audit.k8s.io/v1\",\"requestObject\":\"s3cr3t\"}\nlast\n";
        assert_eq!(without_audit_events(log), "(1 audit events were left out)\nfirst\nlast\n");
    }
}
