//! What the generated programs share.

pub(crate) use tonic::codegen::*;

/// Holds only between a type and itself. An annotation would also accept what coerces to the type.
pub(crate) trait Same<T: ?Sized> {}

impl<T: ?Sized> Same<T> for T {}

pub(crate) fn has_type<T: Same<U> + ?Sized, U: ?Sized>(_: &T) {}

/// A value of a type that no program can name.
pub(crate) const fn any<T>() -> T {
    panic!("the programs are compiled, and never run")
}
