//! `xebec restore --at`: brings an unpacked archive forward along the journal's copy. It changes only the staging directory.
//!
//! The state at a time is that before the first change that is later. It is known only if files have every revision from the
//! archive's up to that change. A file that cannot be opened is replaced by another master's, if there is one.

use std::{collections::HashSet, path::Path, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use xebec_installer_core::{
    journal_files::{self, Name},
    plan::Refusal,
    restore_losses,
};

use super::{
    batch::Batch,
    fold::Fold,
    place::Place,
    shared_state::{self, SharedState},
};
use crate::{
    backup::{archive::Contents, snapshot},
    error_text::one_line,
    machine::Machine,
    wait::within,
};

/// Masters that still run replace small files by merged ones, also during a restore. It then lists them again.
const LISTINGS_MAX: usize = 5;
/// Time for which a restore without `--at` looks for later changes.
const HINT_TIMEOUT: Duration = Duration::from_secs(10);
/// By this much a change may be earlier than one before it, while the masters' clocks agree: it is stamped before its commit.
const DISORDER_MAX: SignedDuration = SignedDuration::from_secs(2);

/// The value of `--at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Time(Timestamp),
    Latest,
}

impl Target {
    pub fn parse(text: &str) -> Result<Self, String> {
        if text == "latest" {
            return Ok(Self::Latest);
        }
        let parsed = xebec_journal_core::parse_time(text, Timestamp::now(), &TimeZone::system());
        parsed.map(Self::Time).map_err(|error| format!("{error}, or `latest`"))
    }

    fn includes(self, time: Timestamp) -> bool {
        match self {
            Self::Time(target) => time <= target,
            Self::Latest => true,
        }
    }
}

/// An unpacked archive, and the place from which it came.
pub struct Replay<'a> {
    pub place: &'a Place,
    /// The file of an age private key.
    pub identity: Option<&'a Path>,
    pub snapshot: &'a Path,
}

/// What the snapshot has become.
#[derive(Debug)]
pub struct Replayed {
    pub time: Timestamp,
    /// What was taken from the journal.
    pub summary: String,
    pub warnings: Vec<String>,
}

/// The progress along the chain of files.
struct Walk {
    target: Target,
    fold: Fold,
    /// All changes up to this revision are folded. They are those up to `until`.
    revision: i64,
    until: Timestamp,
    /// Whether a change that is later than the target was found. A file's own time may be late, and counts only at the chain's end.
    is_done: bool,
    /// The earliest time that a change may have which is left out, as far as the last file shows.
    left_out: Timestamp,
    /// The revision of the last change that was folded, or else the archive's.
    last_change: i64,
    /// The shared state in force, if it is later than the archive's, and those that may still come into force.
    shared: Option<SharedState>,
    later_shared: Vec<SharedState>,
    /// The last revision and the [`Batch::shared_changed`] of each file that has one.
    shared_changes: Vec<(i64, i64)>,
    /// The files beside the chain that were read for their shared state.
    consulted: HashSet<String>,
    archive_revision: i64,
}

impl Replay<'_> {
    /// For a restore without `--at`: says how far the journal would take it, if at all.
    pub async fn hint(&self, contents: &Contents) -> Option<String> {
        let store_id = contents.manifest.store?.id;
        let look = async {
            let revision = snapshot::revision(self.snapshot)?;
            let names = within(HINT_TIMEOUT, self.list(store_id, revision + 1)).await?;
            anyhow::Ok(journal_files::end_of_chain(&names, revision).map(|last| last.until))
        };

        match look.await {
            Ok(until) => until.map(|until| {
                format!("the journal beside the backup goes on until {until:.0}; pass --at latest to restore that too")
            }),
            Err(error) => Some(format!("failed to look for later changes, which --at restores: {}", one_line(&error))),
        }
    }

    /// Folds the journal into the snapshot, and brings the keys and files of `contents` to the same moment.
    pub async fn run(&self, target: Target, machine: &Machine, contents: &mut Contents) -> Result<Replayed> {
        let Some(store) = contents.manifest.store else {
            let reason = "no journal continues a backup of an earlier release, or a store that was moved aside";
            bail!(Refusal::new(reason, "restore it without --at"));
        };
        if !target.includes(store.saved) {
            let earliest = store.saved.checked_add(SignedDuration::from_secs(1))?;
            bail!(Refusal::new(format!("this backup restores no time before {earliest:.0}"), "choose an earlier one"));
        }

        let revision = snapshot::revision(self.snapshot)?;
        let mut walk = Walk {
            target,
            fold: Fold::new(self.snapshot)?,
            revision,
            until: store.saved,
            is_done: false,
            left_out: Timestamp::MAX,
            last_change: revision,
            shared: None,
            later_shared: Vec::new(),
            shared_changes: Vec::new(),
            consulted: HashSet::new(),
            archive_revision: revision,
        };
        let obstacle = self.follow(&mut walk, store.id, &contents.keys.sealing_key).await?;
        let (time, mut warnings) = walk.conclude(obstacle)?;
        warnings.extend(restore_losses::of_purged(&walk.fold.purged));
        warnings.extend(walk.doubt_of_shared());
        if target == Target::Latest {
            warnings.extend(self.later_store(store.id, time).await);
        }

        let mut taken = vec![format!("{} changes", walk.fold.changes)];
        if let Some(shared) = &walk.shared {
            let archived = snapshot::select(self.snapshot, shared_state::is_shared)?;
            let later = shared.decoded()?;
            let updated = shared_state::update(machine, contents, &archived, &later)?;
            taken.extend(updated.into_iter().map(|what| format!("the {what}")));

            walk.fold.write(walk.revision, shared_state::is_shared)?;
            snapshot::put_all(self.snapshot, later)?;
        } else {
            walk.fold.write(walk.revision, |_| false)?;
        }

        let summary = format!("the journal takes it to {time:.3}, with {}", taken.join(", "));
        Ok(Replayed { time, summary, warnings })
    }

    /// A warning if the cluster has gone on after `time` with another store, as it does after a restore.
    async fn later_store(&self, store_id: u64, time: Timestamp) -> Option<String> {
        let names = match self.place.list(None).await {
            Ok(names) => names,
            Err(error) => return Some(format!("failed to look for a later store's journal: {}", one_line(&error))),
        };

        let until = names.iter().filter(|name| name.store_id != store_id).map(|name| name.until).max()?;
        (until > time).then(|| {
            format!(
                "the cluster was restored after this backup, and its new store's journal goes on until {until:.0}; \
                 for that, restore an archive that was taken since"
            )
        })
    }

    /// The store's files that reach `revision`.
    async fn list(&self, store_id: u64, revision: i64) -> Result<Vec<Name>> {
        let mut names = self.place.list(Some(&Name::before(store_id, revision))).await?;
        names.retain(|name| name.store_id == store_id);
        Ok(names)
    }

    /// Goes as far as it can. Returns what keeps it from later files, if there are any.
    async fn follow(&self, walk: &mut Walk, store_id: u64, sealing_key: &str) -> Result<Option<String>> {
        let mut names = self.list(store_id, walk.revision + 1).await?;
        if names.is_empty() && self.list(store_id, 0).await?.is_empty() {
            let reason = format!("{} has no journal of the backup's store", self.place.location());
            bail!(Refusal::new(reason, "copy that folder along with the archive, or restore without --at"));
        }

        let mut previous = "the archive".to_owned();
        let mut faults = Vec::new();
        let mut listings = 1;
        while !walk.is_done {
            let next = walk.revision + 1;
            let Some(name) = journal_files::having(&names, next).first().copied().cloned() else {
                return Ok(obstacle(&names, next, &previous, &faults));
            };

            // What may pass, as a network's failure does, must not shorten a restore.
            let read = self.place.get(&name).await;
            let content = read.with_context(|| format!("failed to read {name}; try again, or move it away"))?;
            let Some(content) = content else {
                ensure!(listings < LISTINGS_MAX, "{name} was deleted meanwhile; try again");
                listings += 1;
                names = self.list(store_id, next).await?;
                continue;
            };
            ensure!(
                !name.is_encrypted || self.identity.is_some(),
                "{name} is encrypted; pass its age private key with --identity"
            );

            match Batch::unpack(&name, content, sealing_key, self.identity).await {
                Ok(batch) => {
                    let may_lack_shared = batch.shared_changed.is_none_or(|changed| changed >= next);
                    walk.take(batch)?;
                    if may_lack_shared {
                        let is_beside = |other: &&Name| **other != name && other.last_revision >= next;
                        self.consult(walk, names.iter().filter(is_beside).collect(), sealing_key).await?;
                    }
                    previous = name.to_string();
                    faults.retain(|(faulty, _): &(Name, String)| faulty.last_revision > walk.revision);
                }
                Err(error) => {
                    names.retain(|other| *other != name);
                    faults.push((name, one_line(&error)));
                }
            }
        }
        Ok(None)
    }

    /// Takes the shared states of those of `names` that begin within the walk or right behind it. A master misses one while it is
    /// down, and copies one late if its store does not respond.
    async fn consult(&self, walk: &mut Walk, names: Vec<&Name>, sealing_key: &str) -> Result<()> {
        for name in names {
            if name.first_revision > walk.revision + 1 || !walk.consulted.insert(name.to_string()) {
                continue;
            }

            let read = self.place.get(name).await;
            let content = read.with_context(|| format!("failed to read {name}; try again, or move it away"))?;
            // The chain does not need the file, and the walk warns of a state that it lacks.
            if let Some(content) = content
                && let Ok(batch) = Batch::unpack(name, content, sealing_key, self.identity).await
            {
                walk.take_shared(batch);
            }
        }
        Ok(())
    }
}

/// Why no file gives `revision`; `None` if the journal just ends. `faults` are the files that have it, and cannot be opened.
fn obstacle(names: &[Name], revision: i64, previous: &str, faults: &[(Name, String)]) -> Option<String> {
    if let Some((name, error)) = faults.last() {
        return Some(format!("{name} cannot be used ({error})"));
    }

    let next = journal_files::first_behind(names, revision)?;
    Some(format!(
        "the revisions {revision} to {} were not recorded, or a file is missing between {previous} and {next}",
        next.first_revision - 1
    ))
}

impl Walk {
    fn take(&mut self, batch: Batch) -> Result<()> {
        let mut last_revision = batch.last_revision;
        for block in &batch.blocks {
            let mut entries = block.entries()?;
            entries.retain(|entry| entry.revision > self.revision);
            if let Some(later) = entries.iter().find(|entry| !self.target.includes(entry.time)) {
                last_revision = last_revision.min(later.revision - 1);
                self.is_done = true;
            }

            let left_out = entries.iter().filter(|entry| entry.revision > last_revision).map(|entry| entry.time);
            self.left_out = left_out.fold(self.left_out, Timestamp::min);
            entries.retain(|entry| entry.revision <= last_revision);

            self.last_change = entries.last().map_or(self.last_change, |entry| entry.revision);
            self.fold.add(block, entries)?;
        }

        if self.is_done {
            self.left_out = self.left_out.min(batch.until);
        }
        self.revision = last_revision;
        self.until = self.until.max(batch.until);
        self.take_shared(batch);
        Ok(())
    }

    /// A shared state is in force if a later change is, or if it was seen by the target's time.
    fn take_shared(&mut self, batch: Batch) {
        self.shared_changes.extend(batch.shared_changed.map(|changed| (batch.last_revision, changed)));
        let mut waiting = std::mem::take(&mut self.later_shared);
        waiting.extend(batch.shared);

        for shared in waiting {
            let current = self.shared.as_ref().map_or(self.archive_revision, |current| current.revision);
            let is_in_force = shared.revision <= self.last_change
                || (shared.revision <= self.revision && self.target.includes(shared.seen));
            if !is_in_force {
                self.later_shared.push(shared);
            } else if shared.revision > current {
                self.shared = Some(shared);
            }
        }
    }

    /// A warning if the shared state has changed after the one in force, and no file shows that this was behind the walk's end.
    fn doubt_of_shared(&self) -> Option<String> {
        let current = self.shared.as_ref().map_or(self.archive_revision, |current| current.revision);
        let has_changed = self.shared_changes.iter().any(|&(_, changed)| changed > current);
        let is_proven = current >= self.revision
            || self.shared_changes.iter().any(|&(last, changed)| last >= self.revision && changed <= current);

        (has_changed && !is_proven).then(|| {
            "the keys, the shared configuration or the manifests changed at about that time, and may be restored as they \
             were earlier; check them"
                .to_owned()
        })
    }

    /// The time that was reached, with a warning if that is not the target, or `latest` is not the journal's end.
    fn conclude(&self, obstacle: Option<String>) -> Result<(Timestamp, Vec<String>), Refusal> {
        let Self { until, left_out, .. } = *self;
        match (self.target, obstacle) {
            (Target::Time(time), _) if time.duration_since(left_out) > DISORDER_MAX => {
                let warning = format!(
                    "a change that is stamped later than {time:.3} was made by {left_out:.3}, so the journal stops there: \
                     the masters' clocks differed, or a write was slow; a later time goes further"
                );
                Ok((left_out, vec![warning]))
            }
            (Target::Time(time), _) if self.is_done || time <= until => Ok((time, Vec::new())),
            (Target::Time(_), Some(obstacle)) => Err(Refusal::new(
                format!("the journal stops at {until:.3}: {obstacle}"),
                "choose an earlier time, or a later backup",
            )),
            (Target::Time(_), None) => Err(Refusal::new(
                format!("the journal ends at {until:.3}, and nothing shows whether the cluster changed after that"),
                "pass --at latest",
            )),
            (Target::Latest, Some(obstacle)) => {
                Ok((until, vec![format!("the journal stops at {until:.3}: {obstacle}; a later backup may go further")]))
            }
            (Target::Latest, None) => Ok((until, Vec::new())),
        }
    }
}
