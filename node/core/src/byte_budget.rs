//! A limit on what references expand to. A small pod can name a large value many times, or double it with each variable.

/// The bytes that may still be built.
#[derive(Debug)]
pub struct ByteBudget {
    bytes_max: usize,
    bytes: usize,
}

/// A [`ByteBudget`] is used up.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("references expand to more than the limit of {0} bytes")]
pub struct TooLarge(usize);

/// Why something could not be built within a [`ByteBudget`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError<E> {
    /// A reference cannot be resolved.
    #[error("{0}")]
    Invalid(E),
    /// The result is too large.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
}

impl ByteBudget {
    /// For a container's variables, or its command: the most that Linux passes to a process.
    pub const PROCESS_BYTES_MAX: usize = 6 << 20;
    /// For the files of a pod's ConfigMap, Secret, downward API and projected volumes.
    pub const VOLUMES_BYTES_MAX: usize = 128 << 20;
    /// What a variable or a file takes besides its text.
    const ENTRY_BYTES: usize = 64;

    /// A budget of which nothing is spent.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, bytes: 0 }
    }

    /// Builds the replacement of a part that took `part_bytes`, and updates that number. A failure changes nothing.
    pub fn replace_part<E>(
        &mut self,
        part_bytes: &mut usize,
        build: impl FnOnce(&mut Self) -> Result<(), E>,
    ) -> Result<(), E> {
        let others = self.bytes.saturating_sub(*part_bytes);
        let mut trial = Self { bytes: others, ..*self };
        build(&mut trial)?;

        *part_bytes = trial.bytes - others;
        *self = trial;
        Ok(())
    }

    /// Spends `bytes`.
    pub fn charge(&mut self, bytes: usize) -> Result<(), TooLarge> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > self.bytes_max { Err(TooLarge(self.bytes_max)) } else { Ok(()) }
    }

    pub(crate) fn charge_entry(&mut self, name: &str, content: &[u8]) -> Result<(), TooLarge> {
        self.charge(Self::ENTRY_BYTES + name.len() + content.len())
    }
}
