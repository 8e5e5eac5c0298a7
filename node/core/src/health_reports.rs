//! What one DRA driver has reported about its devices' health.
//!
//! A report holds until a later one replaces it or its timeout passes; a response need not name every device. Times are those of a
//! monotonic clock, from any origin. The driver's own timestamps are not used.

use std::{collections::BTreeMap, time::Duration};

use super::device_health::{DeviceHealth, Health};
use crate::resource_claims::Device;

/// The timeout of a report that names none, as upstream.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// Reports of further devices are skipped, as upstream.
const DEVICES_MAX: usize = 16_384;
/// The API allows no longer name of a pool or a device.
const NAME_BYTES_MAX: usize = 253;
/// The API server refuses a status with a longer message.
const MESSAGE_BYTES_MAX: usize = 1024;
const ELLIPSIS: &str = "...";

/// One device of a driver's response.
#[derive(Debug, Default)]
pub struct Report {
    pub pool: String,
    pub device: String,
    pub health: Health,
    pub message: String,
    /// The default applies unless it is positive.
    pub timeout_seconds: i64,
}

#[derive(Debug)]
struct Entry {
    reported: DeviceHealth,
    expires_at: Duration,
}

/// The reports that hold, by pool and device.
#[derive(Debug, Default)]
pub struct Reports(BTreeMap<(String, String), Entry>);

impl Reports {
    /// Takes a response, and forgets the reports that have timed out. Returns whether any device's health or message has changed.
    pub fn update(&mut self, reports: Vec<Report>, now: Duration) -> bool {
        let mut has_changed = false;
        for Report { pool, device, health, message, timeout_seconds } in reports {
            let is_valid = pool.len().max(device.len()) <= NAME_BYTES_MAX;
            let key = (pool, device);
            if !is_valid || (self.0.len() >= DEVICES_MAX && !self.0.contains_key(&key)) {
                continue;
            }

            let reported = DeviceHealth { health, message: truncated(message) };
            has_changed |= self.0.get(&key).is_none_or(|old| old.reported != reported);
            let timeout =
                if timeout_seconds > 0 { Duration::from_secs(timeout_seconds.unsigned_abs()) } else { TIMEOUT_DEFAULT };
            self.0.insert(key, Entry { reported, expires_at: now.saturating_add(timeout) });
        }

        let before = self.0.len();
        self.0.retain(|_, entry| now < entry.expires_at);
        has_changed || self.0.len() < before
    }

    /// When the first report times out.
    pub fn next_expiry(&self) -> Option<Duration> {
        self.0.values().map(|entry| entry.expires_at).min()
    }

    /// The report of a device.
    pub fn get(&self, device: &Device) -> Option<DeviceHealth> {
        self.0.get(&(device.pool.clone(), device.name.clone())).map(|entry| entry.reported.clone())
    }
}

fn truncated(message: String) -> String {
    if message.len() <= MESSAGE_BYTES_MAX {
        return message;
    }
    let end = message.floor_char_boundary(MESSAGE_BYTES_MAX - ELLIPSIS.len());
    format!("{}{ELLIPSIS}", &message[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy(device: &str, timeout_seconds: i64) -> Report {
        Report { device: device.into(), health: Health::Healthy, timeout_seconds, ..Report::default() }
    }

    fn of(reports: &Reports, name: &str) -> Option<DeviceHealth> {
        reports.get(&Device { name: name.into(), ..Device::default() })
    }

    #[test]
    fn a_report_holds_until_its_timeout_and_a_repetition_is_no_change() {
        let at = Duration::from_secs;
        let mut reports = Reports::default();
        assert!(reports.update(vec![healthy("a", 5), healthy("b", -1), healthy("c", i64::MAX)], at(0)));

        assert!(!reports.update(vec![healthy("a", 5)], at(4)));
        assert_eq!(reports.next_expiry(), Some(at(9)));

        assert!(reports.update(Vec::new(), at(9)));
        assert_eq!(["a", "b", "c"].map(|name| of(&reports, name).is_some()), [false, true, true]);
        assert_eq!(reports.next_expiry(), Some(TIMEOUT_DEFAULT));
    }

    #[test]
    fn a_long_message_is_cut_between_characters() {
        let mut reports = Reports::default();
        reports.update(vec![Report { message: "é".repeat(600), ..healthy("a", 0) }], Duration::ZERO);

        assert_eq!(of(&reports, "a").unwrap().message, "é".repeat(510) + ELLIPSIS);
    }
}
