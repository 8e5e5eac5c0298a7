//! Where the clocks stop. A certificate's end stays a deadline after it was renewed: a connection may still use it.

use std::collections::BTreeMap;

pub(super) const DAY_SECONDS: i64 = 86_400;
/// How far before and after a deadline the clocks stop. Certificates that were issued at one stop are due within it.
const MARGIN_SECONDS: i64 = DAY_SECONDS / 2;
const ROTATION_NOTICE_SECONDS: i64 = 365 * DAY_SECONDS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Credential {
    Master,
    Node,
    Authority,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// By itself, or for a CA by the operator.
    Renewal,
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stop {
    /// In seconds since the epoch.
    pub time: i64,
    pub credential: Credential,
    pub event: Event,
    pub is_after: bool,
}

#[derive(Default)]
pub(in crate::installed) struct Deadlines {
    stops: BTreeMap<i64, Stop>,
    is_only_after: bool,
}

impl Credential {
    /// As the manual promises it.
    pub(super) fn renewal(self, not_before: i64, not_after: i64) -> i64 {
        let life = not_after - not_before;
        match self {
            Self::Master => not_after - life / 3,
            Self::Node => not_after - life / 4,
            Self::Authority => not_after - ROTATION_NOTICE_SECONDS,
        }
    }
}

impl Deadlines {
    pub(in crate::installed) fn new(is_only_after: bool) -> Self {
        Self { stops: BTreeMap::new(), is_only_after }
    }

    /// Can be repeated.
    pub(super) fn add(&mut self, credential: Credential, not_before: i64, not_after: i64) {
        for (event, deadline) in [(Event::Renewal, credential.renewal(not_before, not_after)), (Event::End, not_after)]
        {
            for (is_after, time) in [(false, deadline - MARGIN_SECONDS), (true, deadline + MARGIN_SECONDS)] {
                if is_after || !self.is_only_after {
                    self.stops.insert(time, Stop { time, credential, event, is_after });
                }
            }
        }
    }

    /// The first stop that is clearly later than `now`. One within an hour would show nothing new.
    pub(super) fn next(&self, now: i64) -> Option<Stop> {
        self.stops.range(now + 3_600..).next().map(|(_, stop)| *stop)
    }
}

impl std::fmt::Display for Stop {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let when = if self.is_after { "after" } else { "before" };
        let event = match self.event {
            Event::Renewal => "renewal",
            Event::End => "end",
        };
        let credential = match self.credential {
            Credential::Master => "a master's certificates",
            Credential::Node => "a node's certificates",
            Credential::Authority => "a CA",
        };
        write!(out, "{when} the {event} of {credential}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_renewed_certificate_is_still_a_stop() {
        let mut deadlines = Deadlines::default();
        deadlines.add(Credential::Node, 0, 400 * DAY_SECONDS);
        deadlines.add(Credential::Node, 301 * DAY_SECONDS, 701 * DAY_SECONDS);

        let stops = std::iter::successors(deadlines.next(0), |stop| deadlines.next(stop.time));
        let days: Vec<_> = stops.map(|stop| stop.time / DAY_SECONDS).collect();
        assert_eq!(days, [299, 300, 399, 400, 600, 601, 700, 701]);
    }
}
