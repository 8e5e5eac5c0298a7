//! The paths that another crate can name, and what each stands for.

use std::collections::BTreeMap;

use syn::{Attribute, ImplItem, ImplItemConst, ImplItemFn, Item, ItemImpl};

use super::modules::{Definition, Modules, Reach, Segments, child, header, is_for_tests, is_hidden};

/// A module may re-export one of its ancestors.
const MODULE_DEPTH_MAX: usize = 8;

/// One meaning of a path. A type's path is found once for its definition, and once for each trait that it implements.
pub struct Found<'a> {
    pub path: String,
    /// Where the subject is defined. All re-exports of it have the same origin.
    pub origin: Segments,
    pub subject: Subject<'a>,
}

#[derive(Clone, Copy)]
pub enum Subject<'a> {
    Crate(&'a [Attribute]),
    Module(&'a [Attribute]),
    Item(&'a Item),
    Implements(&'a syn::Path),
    Method(&'a ImplItemFn),
    Constant(&'a ImplItemConst),
    /// Defined outside the workspace, or by a macro.
    Foreign,
}

/// Every path that has at least this reach.
pub fn walk(modules: &Modules, reach: Reach) -> Vec<Found<'_>> {
    let mut walk = Walk { modules, reach, impls: modules.impls(), found: Vec::new() };
    for root in modules.crates() {
        let attributes = modules.attributes(root);
        if !walk.skips(attributes) {
            walk.add(&root[0], root, Subject::Crate(attributes));
            walk.module(&root[0], root, 0);
        }
    }
    walk.found
}

struct Walk<'a> {
    modules: &'a Modules,
    reach: Reach,
    impls: BTreeMap<Segments, Vec<&'a ItemImpl>>,
    found: Vec<Found<'a>>,
}

impl<'a> Walk<'a> {
    fn add(&mut self, path: &str, origin: &[String], subject: Subject<'a>) {
        self.found.push(Found { path: path.to_owned(), origin: origin.to_vec(), subject });
    }

    fn skips(&self, attributes: &[Attribute]) -> bool {
        self.reach == Reach::Exported && is_hidden(attributes)
    }

    fn module(&mut self, named_as: &str, module: &[String], depth: usize) {
        let modules = self.modules;
        for (name, definitions) in modules.names(module, self.reach) {
            let path = format!("{named_as}::{name}");
            if definitions.is_empty() {
                self.add(&path, &child(module, name), Subject::Foreign);
            }

            for definition in definitions {
                match definition {
                    Definition::Module(inner) if self.skips(modules.attributes(&inner)) => {}
                    Definition::Module(inner) => {
                        self.add(&path, &inner, Subject::Module(modules.attributes(&inner)));
                        if depth < MODULE_DEPTH_MAX {
                            self.module(&path, &inner, depth + 1);
                        }
                    }
                    Definition::Item(origin, item) => self.item(&path, &origin, item),
                }
            }
        }
    }

    fn item(&mut self, path: &str, origin: &[String], item: &'a Item) {
        // A re-export does not show what its definition hides.
        if header(item).is_some_and(|(.., attributes)| self.skips(attributes)) {
            return;
        }

        self.add(path, origin, Subject::Item(item));
        for block in self.impls.get(origin).cloned().unwrap_or_default() {
            if !self.skips(&block.attrs) {
                self.impl_block(path, origin, block);
            }
        }
    }

    fn impl_block(&mut self, path: &str, origin: &[String], block: &'a ItemImpl) {
        if let Some((_, implemented, _)) = &block.trait_ {
            return self.add(path, origin, Subject::Implements(implemented));
        }

        for member in &block.items {
            let (name, reach, subject) = match member {
                ImplItem::Fn(method) if !is_for_tests(&method.attrs) => {
                    (&method.sig.ident, Reach::of(&method.vis, &method.attrs), Subject::Method(method))
                }
                ImplItem::Const(constant) => {
                    (&constant.ident, Reach::of(&constant.vis, &constant.attrs), Subject::Constant(constant))
                }
                _ => continue,
            };
            if reach >= self.reach {
                self.add(&format!("{path}::{name}"), &child(origin, &name.to_string()), subject);
            }
        }
    }
}
