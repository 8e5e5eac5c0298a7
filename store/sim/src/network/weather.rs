//! Network conditions.

/// The network's latency and fault rates.
#[derive(Debug, Clone, Copy)]
pub struct Weather {
    /// The minimum latency.
    pub latency_micros_min: u64,
    /// The usual maximum latency.
    pub latency_micros_max: u64,
    /// Messages per million that are lost and retransmitted.
    pub lost_per_million: u64,
    /// Messages per million that break their connection.
    pub broken_per_million: u64,
    /// Eligible messages per million that are duplicated.
    pub doubled_per_million: u64,
}

impl Weather {
    /// A quiet local network.
    pub const FAIR: Self = Self {
        latency_micros_min: 200,
        latency_micros_max: 1_500,
        lost_per_million: 0,
        broken_per_million: 0,
        doubled_per_million: 0,
    };
}
