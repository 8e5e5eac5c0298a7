//! The bytes of each namespace, and the decisions that follow from them.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use xebec_api::Status;
use xebec_api::typed::network_policy;

use super::{NamespaceUsage, Report, Shortage, Size, Write};

/// The percentage of the store's space from which history is compacted early.
const COMPACT_PERCENT: u64 = 60;
/// History that is worth an early compaction, as a part of the free space.
const HISTORY_PART: u64 = 8;
/// Writes after which the store is measured at once, as a part of its space.
const UNMEASURED_PART: u64 = 50;

/// The interval of [`Ledger::end_period`].
pub const RECENT_PERIOD: Duration = Duration::from_secs(5);
/// A write is recent for so many periods, after which an early compaction has removed what it replaced.
const RECENT_PERIODS: usize = 4;
/// The limits shrink with the free space, so that no number of namespaces and servers uses it up.
const WRITE_RATE: RateLimit = RateLimit { from_percent: 70, free_part: 4 };
/// It is higher, so that a namespace's loop leaves room for its deletion.
const DELETION_RATE: RateLimit = RateLimit { from_percent: 85, free_part: 2 };

/// The percentage of the store's space that objects may take.
const OBJECTS_PERCENT: u64 = 80;
/// From this percentage on, objects count as the cause whatever they take: the store's overhead, or other programs' keys, fill it.
const CRITICAL_PERCENT: u64 = 95;
/// Objects may take this part of a master's memory. The API server and the control loops each keep copies.
const MEMORY_PART: u64 = 6;
/// What small updates may add beyond these two limits, as a part of them.
const OVERRUN_PART: u64 = 10;
/// A resolved NetworkPolicy may always grow by so much.
const POLICY_GROWTH_BYTES: u64 = 64 << 10;
/// A namespace with less than this part of what has run short is not its cause.
const CAUSE_PART: u64 = 8;

/// Growth after which the objects are counted again: a part of their bytes, but at least a minimum.
const RECOUNT_PART: u64 = 12;
const RECOUNT_BYTES_MIN: u64 = 32 << 20;
/// The minimum is higher under high limits: a count reads every object, and far below the limits it decides nothing.
const RECOUNT_PART_OF_LIMIT: u64 = 48;
/// What the cluster itself needs is never refused. Objects without a namespace count under the empty name.
const EXEMPT_NAMESPACES: [&str; 4] = ["", "kube-system", "kube-node-lease", network_policy::NAMESPACE];
/// Namespaces in a [`Report`].
const REPORTED_MAX: usize = 10;

/// What the store says of itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreUsage {
    /// Of all versions that are not compacted away.
    pub used_bytes: u64,
    /// 0 if the store does not say.
    pub limit_bytes: u64,
    /// Whether NOSPACE is raised. The store then refuses writes by itself.
    pub is_full: bool,
}

/// From a percentage of the store's space on, a namespace's recent writes may take only a part of what is free.
#[derive(Clone, Copy)]
struct RateLimit {
    from_percent: u64,
    free_part: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Account {
    objects: Size,
    /// Of the versions that were replaced or deleted through this server: since the last compaction, and since the one before.
    rewritten_bytes: [u64; 2],
}

/// The bytes of each namespace: as last counted in the store, with this server's writes since.
#[derive(Debug, Default)]
pub struct Ledger {
    namespaces: HashMap<String, Account>,
    total: Account,
    /// The bytes that were admitted in each period, the current one first.
    recent: HashMap<String, [u64; RECENT_PERIODS]>,
    /// 0 if the memory is unknown.
    memory_bytes_max: u64,
    store: StoreUsage,
    unmeasured_bytes: u64,
    /// The objects' memory and the store's size when they were last counted.
    counted: Option<(u64, u64)>,
    has_refused: bool,
}

impl Account {
    fn record(&mut self, write: Write) {
        self.objects += write.new;
        self.objects -= write.old;
        self.rewritten_bytes[0] += write.old.stored_bytes;
    }

    fn rewritten_bytes(&self) -> u64 {
        self.rewritten_bytes.iter().sum()
    }

    fn weight(&self, shortage: Shortage) -> u64 {
        match shortage {
            Shortage::Space => self.objects.stored_bytes,
            Shortage::Memory => self.objects.memory_bytes,
        }
    }
}

impl Ledger {
    /// For a master with so much memory.
    pub fn new(memory_bytes: Option<u64>) -> Self {
        Self { memory_bytes_max: memory_bytes.unwrap_or(0) / MEMORY_PART, ..Self::default() }
    }

    /// Decides on a write that is about to be committed. One that passes is charged at once, so that concurrent ones share a limit.
    ///
    /// # Errors
    /// 403 if the namespace may not grow, and 429 if it has just written too much.
    pub fn admit(&mut self, namespace: &str, write: Write) -> Result<(), Status> {
        if let Some(refusal) = self.refusal(namespace, write) {
            self.has_refused = true;
            return Err(refusal);
        }

        self.charge(namespace, write);
        Ok(())
    }

    /// As [`Self::admit`], for a resolved NetworkPolicy of the namespace. A refusal leaves pods open, so it is the last resort:
    /// the namespace's own writes are refused long before.
    ///
    /// # Errors
    /// 403 for a large growth, when the objects are far beyond their limit.
    pub fn admit_resolved_policy(&mut self, namespace: &str, write: Write) -> Result<(), Status> {
        if write.new.stored_bytes > write.old.stored_bytes + POLICY_GROWTH_BYTES
            && let Some(shortage) = self.shortage_caused_by(namespace)
            && self.is_overrun(shortage)
        {
            self.has_refused = true;
            return Err(self.too_large(namespace, shortage));
        }

        self.charge(namespace, write);
        Ok(())
    }

    fn charge(&mut self, namespace: &str, write: Write) {
        match self.recent.get_mut(namespace) {
            Some(periods) => periods[0] += write.new.stored_bytes,
            None => self.recent.entry(namespace.to_owned()).or_default()[0] += write.new.stored_bytes,
        }
    }

    /// Notes a committed write.
    pub fn record(&mut self, namespace: &str, write: Write) {
        self.total.record(write);
        self.unmeasured_bytes += write.new.stored_bytes;
        match self.namespaces.get_mut(namespace) {
            Some(account) => account.record(write),
            None => self.namespaces.entry(namespace.to_owned()).or_default().record(write),
        }
    }

    /// Adopts what the store has just said.
    pub fn set_store_usage(&mut self, store: StoreUsage) {
        self.store = store;
        self.unmeasured_bytes = 0;
    }

    /// Adopts a count of all objects in the store, by namespace.
    pub fn set_objects(&mut self, objects: HashMap<String, Size>) {
        for account in self.namespaces.values_mut().chain([&mut self.total]) {
            account.objects = Size::default();
        }
        for (namespace, size) in objects {
            self.total.objects += size;
            self.namespaces.entry(namespace).or_default().objects = size;
        }

        self.counted = Some((self.total.objects.memory_bytes, self.store.used_bytes));
        self.has_refused = false;
    }

    /// Forgets the writes that are not recent any more.
    pub fn end_period(&mut self) {
        self.recent.retain(|_, periods| {
            periods.rotate_right(1);
            periods[0] = 0;
            *periods != [0; RECENT_PERIODS]
        });
    }

    /// Forgets the history from before the previous call, which the store has compacted by now.
    pub fn note_compaction(&mut self) {
        for account in self.namespaces.values_mut().chain([&mut self.total]) {
            account.rewritten_bytes = [0, account.rewritten_bytes[0]];
        }
        self.namespaces.retain(|_, account| account.objects.stored_bytes + account.rewritten_bytes() > 0);
    }

    /// Whether so much was written that the next measurement of the store should not wait.
    pub fn needs_measurement(&self) -> bool {
        self.store.limit_bytes > 0 && self.unmeasured_bytes > self.store.limit_bytes / UNMEASURED_PART
    }

    /// Whether the store fills, and history is a real part of that.
    pub fn needs_compaction(&self) -> bool {
        self.is_above(self.used_bytes(), COMPACT_PERCENT)
            && self.total.rewritten_bytes() > self.free_bytes() / HISTORY_PART
    }

    /// Whether the count may be far off. Only the store's size shows what other servers have written.
    pub fn needs_count(&self) -> bool {
        let Some((memory_bytes, used_bytes)) = self.counted else { return true };
        let lower_limit = self.memory_bytes_max.min(self.store.limit_bytes);
        let margin_min = RECOUNT_BYTES_MIN.max(lower_limit / RECOUNT_PART_OF_LIMIT);
        let margin = |bytes: u64| (bytes / RECOUNT_PART).max(margin_min);

        // Each of three servers sees a third of the writes.
        self.has_refused
            || self.total.objects.memory_bytes > memory_bytes + margin(memory_bytes)
            || self.store.used_bytes > used_bytes + 3 * margin(used_bytes)
    }

    /// The namespaces that are refused, and the largest.
    pub fn report(&self) -> Report {
        let is_throttled = |name: &str| self.exceeds(name, WRITE_RATE);
        let shortage = self.shortages().next();
        let shortage =
            shortage.or_else(|| self.recent.keys().any(|name| is_throttled(name)).then_some(Shortage::Space));

        let usage = |(name, account): (&String, &Account)| NamespaceUsage {
            name: name.clone(),
            stored_bytes: account.objects.stored_bytes,
            memory_bytes: account.objects.memory_bytes,
            rewritten_bytes: account.rewritten_bytes(),
            is_refused: is_throttled(name) || self.shortage_caused_by(name).is_some(),
        };
        let mut namespaces: Vec<_> = self.namespaces.iter().filter(|(name, _)| !name.is_empty()).map(usage).collect();

        let rank = |usage: &NamespaceUsage| Reverse((usage.is_refused, usage.memory_bytes + usage.rewritten_bytes));
        namespaces.sort_by(|one, other| rank(one).cmp(&rank(other)).then_with(|| one.name.cmp(&other.name)));
        namespaces.truncate(REPORTED_MAX);
        Report { shortage, namespaces }
    }

    fn used_bytes(&self) -> u64 {
        self.store.used_bytes + self.unmeasured_bytes
    }

    fn free_bytes(&self) -> u64 {
        self.store.limit_bytes.saturating_sub(self.used_bytes())
    }

    fn is_above(&self, bytes: u64, percent: u64) -> bool {
        self.store.limit_bytes > 0 && bytes >= self.store.limit_bytes / 100 * percent
    }

    fn refusal(&self, namespace: &str, write: Write) -> Option<Status> {
        if write.is_growth()
            && !write.is_deletion_step
            && let Some(shortage) = self.shortage_caused_by(namespace)
            && (!write.is_small_update() || self.is_overrun(shortage))
        {
            return Some(self.too_large(namespace, shortage));
        }

        let limit = if write.is_deletion_step { DELETION_RATE } else { WRITE_RATE };
        (write.new.stored_bytes > 0 && self.exceeds(namespace, limit)).then(|| self.too_often(namespace))
    }

    fn recent_bytes(&self, namespace: &str) -> u64 {
        self.recent.get(namespace).map_or(0, |periods| periods.iter().sum())
    }

    fn exceeds(&self, namespace: &str, limit: RateLimit) -> bool {
        self.is_above(self.used_bytes(), limit.from_percent)
            && !self.store.is_full
            && !EXEMPT_NAMESPACES.contains(&namespace)
            && self.recent_bytes(namespace) > self.free_bytes() / limit.free_part
    }

    /// What the objects, without their history, take too much of.
    fn shortages(&self) -> impl Iterator<Item = Shortage> {
        // Compressed files are smaller than the objects in them.
        let objects_bytes = self.total.objects.stored_bytes.min(self.used_bytes());
        let lacks_space =
            self.is_above(objects_bytes, OBJECTS_PERCENT) || self.is_above(self.used_bytes(), CRITICAL_PERCENT);
        let lacks_memory = self.memory_bytes_max > 0 && self.total.objects.memory_bytes >= self.memory_bytes_max;

        let space = (lacks_space && !self.store.is_full).then_some(Shortage::Space);
        space.into_iter().chain(lacks_memory.then_some(Shortage::Memory))
    }

    /// Whether small updates have added all that they may.
    fn is_overrun(&self, shortage: Shortage) -> bool {
        let limit = match shortage {
            Shortage::Space => self.store.limit_bytes / 100 * OBJECTS_PERCENT,
            Shortage::Memory => self.memory_bytes_max,
        };
        self.total.weight(shortage) > limit + limit / OVERRUN_PART
    }

    /// A cause is the largest namespace, and any that has half as much.
    fn shortage_caused_by(&self, namespace: &str) -> Option<Shortage> {
        self.shortages().find(|shortage| {
            let own = self.namespaces.get(namespace).map_or(0, |account| account.weight(*shortage));
            let whole = match shortage {
                Shortage::Space => self.used_bytes(),
                Shortage::Memory => self.total.objects.memory_bytes,
            };

            own >= whole / CAUSE_PART
                && !EXEMPT_NAMESPACES.contains(&namespace)
                && self.namespaces.values().all(|other| other.weight(*shortage) <= 2 * own)
        })
    }

    fn too_large(&self, namespace: &str, shortage: Shortage) -> Status {
        let short = match shortage {
            Shortage::Space => self.describe_store(),
            Shortage::Memory => format!("the masters have memory for {} MiB of objects", mib(self.memory_bytes_max)),
        };
        let held = mib(self.namespaces.get(namespace).map_or(0, |account| account.weight(shortage)));

        let message = format!(
            "{short}, and the namespace {namespace} holds {held} MiB: it may not grow until objects are deleted"
        );
        Status::failure(403, "Forbidden", message)
    }

    fn too_often(&self, namespace: &str) -> Status {
        let store = self.describe_store();
        let written = mib(self.recent_bytes(namespace));

        let message =
            format!("{store}, and the namespace {namespace} has just written {written} MiB: write less often");
        Status::too_many_requests(message, RECENT_PERIOD.as_secs() as u32)
    }

    fn describe_store(&self) -> String {
        format!("the store has used {} of its {} MiB", mib(self.used_bytes()), mib(self.store.limit_bytes))
    }
}

fn mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

#[cfg(test)]
mod tests;
