//! Which release has added a field.

use super::{Field, Type};
use crate::release::Release;

/// The first release in which `ty`, or a struct that is inlined into it, has this field.
pub fn field_since(ty: &Type, field: &Field) -> Release {
    let own = ty.later_fields.iter().find(|(name, _)| *name == field.name).map(|(_, release)| *release);
    let inlined = ty.fields.iter().filter(|field| field.inline).filter_map(Field::element_type);
    own.or_else(|| inlined.map(|inlined| field_since(inlined, field)).max()).unwrap_or(Release::OLDEST)
}
