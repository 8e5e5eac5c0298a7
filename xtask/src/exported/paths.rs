//! The paths that another crate can name, and what each stands for.

use syn::Item;

use super::modules::{Definition, Modules, Segments, child, header, is_conditional, is_hidden};

/// A module may re-export one of its ancestors.
const MODULE_DEPTH_MAX: usize = 8;

/// One meaning of an exported path.
pub struct Export<'a> {
    pub path: Segments,
    /// The item, and the path at which it is defined. `None` for a module, and for what is defined in another crate or by a macro.
    pub definition: Option<(Segments, &'a Item)>,
}

/// Every exported path below the crates' roots.
pub fn exports(modules: &Modules) -> Vec<Export<'_>> {
    let mut exports = Vec::new();
    let roots = modules.crates().filter(|root| !is_hidden(modules.attributes(root)));
    let mut pending: Vec<_> = roots.map(|root| (root.clone(), root.clone())).collect();

    while let Some((named_as, module)) = pending.pop() {
        for (name, definitions) in modules.exported_names(&module) {
            let path = child(&named_as, name);
            if definitions.is_empty() {
                exports.push(Export { path: path.clone(), definition: None });
            }

            for definition in definitions {
                match definition {
                    Definition::Module(inner) if is_hidden(modules.attributes(&inner)) => {}
                    Definition::Module(inner) => {
                        exports.push(Export { path: path.clone(), definition: None });
                        if path.len() < MODULE_DEPTH_MAX {
                            pending.push((path.clone(), inner));
                        }
                    }
                    // A re-export does not show what its definition hides, and the programs enable no feature.
                    Definition::Item(_, item)
                        if header(item)
                            .is_some_and(|(.., attributes)| is_hidden(attributes) || is_conditional(attributes)) => {}
                    Definition::Item(origin, item) => {
                        exports.push(Export { path: path.clone(), definition: Some((origin, item)) });
                    }
                }
            }
        }
    }

    exports.sort_by(|a, b| a.path.cmp(&b.path));
    exports
}
