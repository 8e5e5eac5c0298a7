//! Which namespace fills the store, and what one API server does about it (ADR 196).
//!
//! Two things can run short: the store's space, which history fills too, and the masters' memory, which holds the objects that are
//! watched. History is compacted early. If that is not enough, the largest namespace may not grow. Before that, nothing is refused.

use std::cmp::Reverse;
use std::collections::HashMap;

use serde::Serialize;
use xebec_api::Status;

/// The percentages of the store's space from which history is compacted early, and from which growth is refused.
const COMPACT_PERCENT: u64 = 60;
const REFUSE_PERCENT: u64 = 80;
/// History that is worth an early compaction, and writes after which the store is measured at once, as parts of its space.
const HISTORY_PART: u64 = 20;
const UNMEASURED_PART: u64 = 50;
/// Objects may take this part of a master's memory. The API server and the control loops each keep copies, some of them decoded.
const MEMORY_PART: u64 = 6;
/// A namespace with less than this part of what has run short is not its cause.
const CAUSE_PART: u64 = 8;
/// Growth after which the objects are counted again: a part of their bytes, but at least a minimum.
const RECOUNT_PART: u64 = 12;
const RECOUNT_BYTES_MIN: u64 = 32 << 20;
/// A refused namespace may still update objects up to this size, and let them grow by so much: statuses, Leases, finalizers.
const SMALL_OBJECT_BYTES: u64 = 32 << 10;
const SMALL_GROWTH_BYTES: u64 = 1 << 10;
/// What the cluster itself needs is never refused. Objects without a namespace count under the empty name.
const EXEMPT_NAMESPACES: [&str; 3] = ["", "kube-system", "kube-node-lease"];
const RETRY_SECONDS: u32 = 5;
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

/// The stored sizes of an object before and after a write; 0 where there is none.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    /// What becomes history.
    pub old_bytes: u64,
    /// What is stored.
    pub new_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Account {
    stored_bytes: u64,
    /// Of the versions that were replaced or deleted through this server: since the last compaction, and since the one before.
    rewritten_bytes: [u64; 2],
}

/// What has run short.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Shortage {
    /// The store's quota or disk.
    Space,
    /// This master's.
    Memory,
}

/// The bytes of each namespace: as last counted in the store, with this server's writes since.
#[derive(Debug, Default)]
pub struct Ledger {
    namespaces: HashMap<String, Account>,
    total: Account,
    /// 0 if the memory is unknown.
    stored_bytes_max: u64,
    store: StoreUsage,
    unmeasured_bytes: u64,
    /// The objects' bytes and the store's when they were last counted.
    counted: Option<(u64, u64)>,
    has_refused: bool,
}

/// What `/xebec.io/v1/selfcheck` and the metrics show.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// Why namespaces are refused, if they are.
    pub shortage: Option<Shortage>,
    /// The largest first.
    pub namespaces: Vec<NamespaceUsage>,
}

/// One of the largest namespaces.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceUsage {
    /// Its name.
    pub name: String,
    /// Of its objects.
    pub stored_bytes: u64,
    /// Of their recent history.
    pub rewritten_bytes: u64,
    /// Whether it may not grow.
    pub is_refused: bool,
}

impl Write {
    fn is_small_update(self) -> bool {
        let Self { old_bytes, new_bytes } = self;
        old_bytes > 0 && new_bytes <= SMALL_OBJECT_BYTES && new_bytes <= old_bytes + SMALL_GROWTH_BYTES
    }

    /// One that frees space always passes. One that only adds history passes if only memory is short.
    fn passes(self, shortage: Shortage) -> bool {
        let Self { old_bytes, new_bytes } = self;
        let keeps_size = old_bytes > 0 && new_bytes <= old_bytes + SMALL_GROWTH_BYTES;
        new_bytes <= old_bytes / 2 || self.is_small_update() || (shortage == Shortage::Memory && keeps_size)
    }
}

impl Account {
    fn record(&mut self, write: Write) {
        self.stored_bytes = (self.stored_bytes + write.new_bytes).saturating_sub(write.old_bytes);
        self.rewritten_bytes[0] += write.old_bytes;
    }

    fn rewritten_bytes(&self) -> u64 {
        self.rewritten_bytes.iter().sum()
    }

    fn weight(&self, shortage: Shortage) -> u64 {
        match shortage {
            Shortage::Space => self.stored_bytes + self.rewritten_bytes(),
            Shortage::Memory => self.stored_bytes,
        }
    }
}

impl Ledger {
    /// For a master with so much memory.
    pub fn new(memory_bytes: Option<u64>) -> Self {
        Self { stored_bytes_max: memory_bytes.unwrap_or(0) / MEMORY_PART, ..Self::default() }
    }

    /// Decides on a write that is about to be committed.
    ///
    /// # Errors
    /// 429 if a compaction will end the refusal, otherwise 403.
    pub fn admit(&mut self, namespace: &str, write: Write) -> Result<(), Status> {
        let Some(shortage) = self.shortage().filter(|shortage| !write.passes(*shortage)) else { return Ok(()) };
        if !self.is_cause(namespace, shortage) {
            return Ok(());
        }

        self.has_refused = true;
        Err(self.refusal(namespace, shortage))
    }

    /// Notes a committed write.
    pub fn record(&mut self, namespace: &str, write: Write) {
        self.total.record(write);
        self.unmeasured_bytes += write.new_bytes;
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
    pub fn set_stored(&mut self, stored_bytes: HashMap<String, u64>) {
        self.total.stored_bytes = stored_bytes.values().sum();
        self.counted = Some((self.total.stored_bytes, self.store.used_bytes));
        self.has_refused = false;

        self.namespaces.values_mut().for_each(|account| account.stored_bytes = 0);
        for (namespace, bytes) in stored_bytes {
            self.namespaces.entry(namespace).or_default().stored_bytes = bytes;
        }
    }

    /// Forgets the history from before the last compaction but one.
    pub fn note_compaction(&mut self) {
        for account in self.namespaces.values_mut().chain([&mut self.total]) {
            account.rewritten_bytes = [0, account.rewritten_bytes[0]];
        }
        self.namespaces.retain(|_, account| account.weight(Shortage::Space) > 0);
    }

    /// Whether so much was written that the next measurement of the store should not wait.
    pub fn needs_measurement(&self) -> bool {
        self.store.limit_bytes > 0 && self.unmeasured_bytes > self.store.limit_bytes / UNMEASURED_PART
    }

    /// Whether the store fills, and history is a real part of that.
    pub fn needs_compaction(&self) -> bool {
        self.is_store_above(COMPACT_PERCENT) && self.total.rewritten_bytes() >= self.store.limit_bytes / HISTORY_PART
    }

    /// Whether the count may be far off. Only the store's size shows what other servers have written.
    pub fn needs_count(&self) -> bool {
        let Some((stored_bytes, used_bytes)) = self.counted else { return true };
        let margin = |bytes: u64| (bytes / RECOUNT_PART).max(RECOUNT_BYTES_MIN);

        // Each of three servers sees a third of the writes.
        self.has_refused
            || self.total.stored_bytes > stored_bytes + margin(stored_bytes)
            || self.store.used_bytes > used_bytes + 3 * margin(used_bytes)
    }

    /// The largest namespaces.
    pub fn report(&self) -> Report {
        let shortage = self.shortage();
        let mut accounts: Vec<_> = self.namespaces.iter().filter(|(name, _)| !name.is_empty()).collect();
        accounts.sort_by_key(|(name, account)| (Reverse(account.weight(shortage.unwrap_or(Shortage::Space))), *name));

        let usage = |(name, account): (&String, &Account)| NamespaceUsage {
            name: name.clone(),
            stored_bytes: account.stored_bytes,
            rewritten_bytes: account.rewritten_bytes(),
            is_refused: shortage.is_some_and(|shortage| self.is_cause(name, shortage)),
        };
        Report { shortage, namespaces: accounts.into_iter().take(REPORTED_MAX).map(usage).collect() }
    }

    fn used_bytes(&self) -> u64 {
        self.store.used_bytes + self.unmeasured_bytes
    }

    fn is_store_above(&self, percent: u64) -> bool {
        self.store.limit_bytes > 0 && self.used_bytes() >= self.store.limit_bytes / 100 * percent
    }

    fn shortage(&self) -> Option<Shortage> {
        if self.is_store_above(REFUSE_PERCENT) && !self.store.is_full {
            return Some(Shortage::Space);
        }
        (self.stored_bytes_max > 0 && self.total.stored_bytes >= self.stored_bytes_max).then_some(Shortage::Memory)
    }

    /// The largest namespace, and any that has half as much.
    fn is_cause(&self, namespace: &str, shortage: Shortage) -> bool {
        let own = self.namespaces.get(namespace).map_or(0, |account| account.weight(shortage));
        let whole = if shortage == Shortage::Space { self.used_bytes() } else { self.total.stored_bytes };

        own >= whole / CAUSE_PART
            && !EXEMPT_NAMESPACES.contains(&namespace)
            && self.namespaces.values().all(|other| other.weight(shortage) <= 2 * own)
    }

    fn refusal(&self, namespace: &str, shortage: Shortage) -> Status {
        let account = self.namespaces.get(namespace).copied().unwrap_or_default();
        let mib = |bytes: u64| bytes.div_ceil(1 << 20);
        let short = match shortage {
            Shortage::Space => {
                format!("the store has used {} of its {} MiB", mib(self.used_bytes()), mib(self.store.limit_bytes))
            }
            Shortage::Memory => format!("the masters have memory for {} MiB of objects", mib(self.stored_bytes_max)),
        };

        if shortage == Shortage::Space && account.rewritten_bytes() > account.stored_bytes {
            let rewritten = mib(account.rewritten_bytes());
            let message =
                format!("{short}, and the namespace {namespace} has just rewritten {rewritten} MiB: write less often");
            return Status::too_many_requests(message, RETRY_SECONDS);
        }
        let stored = mib(account.stored_bytes);
        let message = format!(
            "{short}, and the namespace {namespace} holds {stored} MiB: it may not grow until objects are deleted"
        );
        Status::failure(403, "Forbidden", message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const CREATE: Write = Write { old_bytes: 0, new_bytes: MIB };
    const REWRITE: Write = Write { old_bytes: MIB, new_bytes: MIB };

    /// A store of 1,000 MiB, on a master with memory for 2,000.
    fn ledger(used_mib: u64, stored_mib: &[(&str, u64)]) -> Ledger {
        let mut ledger = Ledger::new(Some(2_000 * MIB * MEMORY_PART));
        ledger.set_store_usage(StoreUsage { used_bytes: used_mib * MIB, limit_bytes: 1_000 * MIB, is_full: false });
        ledger.set_stored(stored_mib.iter().map(|(name, mib)| ((*name).to_owned(), mib * MIB)).collect());
        ledger
    }

    fn code(ledger: &mut Ledger, namespace: &str, write: Write) -> u16 {
        ledger.admit(namespace, write).map_or_else(|status| status.code, |()| 200)
    }

    #[test]
    fn only_near_the_limit_and_only_the_largest_namespaces_are_refused() {
        assert_eq!(code(&mut ledger(790, &[("a", 790)]), "a", CREATE), 200);

        let mut full = ledger(810, &[("a", 400), ("b", 250), ("c", 150), ("d", 10)]);
        assert_eq!(["a", "b", "c", "d", "new"].map(|name| code(&mut full, name, CREATE)), [403, 403, 200, 200, 200]);
        assert_eq!(
            full.admit("a", CREATE).unwrap_err().message,
            "the store has used 810 of its 1000 MiB, and the namespace a holds 400 MiB: it may not grow until objects are deleted"
        );
    }

    #[test]
    fn nobody_is_refused_for_what_the_system_or_many_small_namespaces_hold() {
        let mut system = ledger(900, &[("kube-system", 700), ("a", 200)]);
        assert_eq!(["kube-system", "a"].map(|name| code(&mut system, name, CREATE)), [200, 200]);

        let names: Vec<_> = (0..10).map(|number| number.to_string()).collect();
        let even: Vec<_> = names.iter().map(|name| (name.as_str(), 90)).collect();
        assert_eq!(code(&mut ledger(900, &even), "0", CREATE), 200);
    }

    #[test]
    fn a_refused_namespace_may_delete_shrink_and_update_small_objects() {
        let mut full = ledger(900, &[("a", 900)]);
        let mut update = |old_bytes, new_bytes| code(&mut full, "a", Write { old_bytes, new_bytes });

        assert_eq!([update(MIB, 0), update(MIB, 1_000), update(5_000, 5_100)], [200; 3]);
        assert_eq!([update(0, 100), update(5_000, 20_000), update(MIB, MIB)], [403; 3]);
    }

    #[test]
    fn a_rewrite_loop_is_compacted_early_then_throttled_and_forgotten_when_it_has_ended() {
        let mut ledger = ledger(10, &[("hot", 1), ("quiet", 9)]);
        let mut rewrites = 0;
        while ledger.admit("hot", REWRITE).is_ok() {
            ledger.record("hot", REWRITE);
            rewrites += 1;
            assert_eq!((ledger.needs_measurement(), ledger.needs_compaction()), (rewrites > 20, rewrites >= 590));
        }
        assert_eq!((rewrites, code(&mut ledger, "hot", REWRITE), code(&mut ledger, "quiet", CREATE)), (790, 429, 200));

        ledger.note_compaction();
        ledger.note_compaction();
        assert!(!ledger.needs_compaction());
        assert_eq!(ledger.report().namespaces[0].name, "quiet");
    }

    #[test]
    fn a_store_that_is_filled_with_objects_keeps_its_history() {
        assert!(!ledger(700, &[("a", 700)]).needs_compaction());
    }

    #[test]
    fn memory_bounds_the_objects_but_not_their_rewrites() {
        let mut ledger = ledger(100, &[("a", 1_999)]);
        assert_eq!(code(&mut ledger, "a", CREATE), 200);

        ledger.record("a", CREATE);
        assert_eq!([CREATE, REWRITE].map(|write| code(&mut ledger, "a", write)), [403, 200]);
        assert!(ledger.report().namespaces[0].is_refused && ledger.needs_count());

        ledger.record("a", Write { old_bytes: MIB, new_bytes: 0 });
        assert_eq!(code(&mut ledger, "a", CREATE), 200);
    }

    #[test]
    fn objects_are_counted_again_after_growth_here_or_elsewhere() {
        assert!(Ledger::new(None).needs_count());

        let mut here = ledger(100, &[("a", 100)]);
        (0..32).for_each(|_| here.record("a", CREATE));
        assert!(!here.needs_count());
        here.record("a", CREATE);
        assert!(here.needs_count());

        let mut elsewhere = ledger(100, &[("a", 100)]);
        elsewhere.set_store_usage(StoreUsage { used_bytes: 200 * MIB, ..elsewhere.store });
        assert!(elsewhere.needs_count());
    }
}
