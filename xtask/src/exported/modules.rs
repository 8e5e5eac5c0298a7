//! The module trees of the workspace's libraries, and name resolution in them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use quote::ToTokens as _;
use syn::{Attribute, Ident, Item, ItemImpl, ItemMod, Type, UseTree, Visibility};

/// Imports that are followed for one name. `pub use run::run` and globs can form cycles.
const IMPORTS_MAX: usize = 8;

/// A path's segments.
pub type Segments = Vec<String>;

#[derive(Default)]
struct Module {
    /// Those of its declaration, and those at the top of its file.
    attributes: Vec<Attribute>,
    bindings: Vec<Binding>,
    /// The modules of `use path::*`.
    globs: Vec<(Segments, Reach)>,
    impls: Vec<ItemImpl>,
}

struct Binding {
    name: String,
    reach: Reach,
    source: Source,
}

/// Who may use a name, from the narrowest to the widest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Private,
    /// Public and `#[doc(hidden)]`: for the other crates of the workspace.
    Internal,
    Exported,
}

impl Reach {
    fn of(visibility: &Visibility, attributes: &[Attribute]) -> Self {
        match visibility {
            Visibility::Public(_) if is_hidden(attributes) => Self::Internal,
            Visibility::Public(_) => Self::Exported,
            _ => Self::Private,
        }
    }
}

enum Source {
    Module,
    Item(Box<Item>),
    Import(Segments),
}

/// What a name stands for.
pub enum Definition<'a> {
    Module(Segments),
    /// An item, and the path at which it is defined.
    Item(Segments, &'a Item),
}

/// All modules, by their paths, which begin with the crate's name.
pub struct Modules {
    modules: BTreeMap<Segments, Module>,
    /// Where `include!` finds its files.
    generated: PathBuf,
}

impl Modules {
    pub fn new(generated: PathBuf) -> Self {
        Self { modules: BTreeMap::new(), generated }
    }

    pub fn add_crate(&mut self, name: &str, root: &Path) -> Result<()> {
        let path = [name.to_owned()];
        let file = parse(root)?;
        self.module(&path).attributes = file.attrs;
        self.add_items(&path, root.parent().unwrap_or(root), file.items)
    }

    fn module(&mut self, path: &[String]) -> &mut Module {
        self.modules.entry(path.to_vec()).or_default()
    }

    /// `dir` has the files of the module's submodules.
    fn add_items(&mut self, path: &[String], dir: &Path, items: Vec<Item>) -> Result<()> {
        self.module(path);
        for item in items {
            match item {
                Item::Mod(module) if !is_for_tests(&module.attrs) => self.add_module(path, dir, module)?,
                Item::Use(import) if !is_for_tests(&import.attrs) => {
                    self.module(path).add_imports(Vec::new(), import.tree, Reach::of(&import.vis, &import.attrs));
                }
                Item::Impl(block) if !is_for_tests(&block.attrs) => self.module(path).impls.push(block),
                Item::Macro(call) if call.mac.path.is_ident("include") => {
                    let arguments = call.mac.tokens.to_string();
                    let file = arguments.rsplit('"').nth(1).context("an include! names no file")?;
                    self.add_items(path, dir, parse(&self.generated.join(file.trim_start_matches('/')))?.items)?;
                }
                item => self.module(path).add_definition(item),
            }
        }
        Ok(())
    }

    fn add_module(&mut self, parent: &[String], dir: &Path, module: ItemMod) -> Result<()> {
        let name = module.ident.to_string();
        let dir = dir.join(name.trim_start_matches("r#"));
        let mut attributes = module.attrs;
        let items = match module.content {
            Some((_, items)) => items,
            // Only test support and the clock's preloaded library share files in this way.
            None if has_attribute(&attributes, "path") && !is_public(&module.vis) => return Ok(()),
            None => {
                let beside = dir.with_extension("rs");
                let file = parse(&if beside.exists() { beside } else { dir.join("mod.rs") })?;
                attributes.extend(file.attrs);
                file.items
            }
        };

        let path = child(parent, &name);
        let reach = Reach::of(&module.vis, &attributes);
        self.module(&path).attributes = attributes;
        self.module(parent).bindings.push(Binding { name, reach, source: Source::Module });
        self.add_items(&path, &dir, items)
    }

    /// The attributes of a module or a crate, with its docs.
    pub fn attributes(&self, path: &[String]) -> &[Attribute] {
        &self.modules[path].attributes
    }

    pub fn crates(&self) -> impl Iterator<Item = &Segments> {
        self.modules.keys().filter(|path| path.len() == 1)
    }

    /// The exported names of a module. One that is defined in another crate, or by a macro, has no definition.
    pub fn exported_names(&self, path: &[String]) -> Vec<(&str, Vec<Definition<'_>>)> {
        let mut names = Vec::new();
        let mut visited = BTreeSet::new();
        let mut pending = vec![path.to_vec()];
        while let Some(path) = pending.pop() {
            if !visited.insert(path.clone()) {
                continue;
            }

            let module = &self.modules[&path];
            for binding in module.bindings.iter().filter(|binding| binding.reach == Reach::Exported) {
                names.push((binding.name.as_str(), self.follow(&path, binding, 0)));
            }
            let globs = module.globs.iter().filter(|(_, of_glob)| *of_glob == Reach::Exported);
            pending.extend(globs.filter_map(|(glob, _)| self.find_module(&path, glob, 0)));
        }
        names
    }

    /// The `impl` blocks of each type with their modules, by the path at which the type is defined.
    pub fn impls(&self) -> BTreeMap<Segments, Vec<(Segments, &ItemImpl)>> {
        let mut impls: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (path, module) in &self.modules {
            for block in &module.impls {
                let Type::Path(subject) = &*block.self_ty else { continue };
                for definition in self.resolve(path, &segments(&subject.path), 0) {
                    if let Definition::Item(at, _) = definition {
                        impls.entry(at).or_default().push((path.clone(), block));
                    }
                }
            }
        }
        impls
    }

    /// The absolute form of a path to an item of another crate, by following imports. A name of the prelude or a type parameter
    /// stays as it is. So does an item that a macro defines, below its module's path.
    pub fn foreign_path(&self, from: &[String], path: &[String]) -> Option<Segments> {
        let mut from = from.to_vec();
        let mut path = path.to_vec();
        for _ in 0..IMPORTS_MAX {
            let known =
                (0..path.len()).rev().find_map(|length| Some((length, self.find_module(&from, &path[..length], 0)?)));
            let (length, module) = known?;
            let binding = self.modules[&module].bindings.iter().find(|binding| binding.name == path[length]);

            match binding.map(|binding| &binding.source) {
                Some(Source::Import(import)) if *import != path[..1] => {
                    let import = import.strip_suffix(&["self".to_owned()]).unwrap_or(import);
                    path = [import, &path[length + 1..]].concat();
                    from = module;
                }
                _ if length == 0 => return Some(path),
                _ => return Some([&module, &path[length..]].concat()),
            }
        }
        None
    }

    fn follow<'a>(&'a self, module: &[String], binding: &'a Binding, depth: usize) -> Vec<Definition<'a>> {
        match &binding.source {
            Source::Module => vec![Definition::Module(child(module, &binding.name))],
            Source::Import(path) => self.resolve(module, path, depth + 1),
            Source::Item(item) => match renamed_to(item) {
                Some(path) => self.resolve(module, &path, depth + 1),
                None => vec![Definition::Item(child(module, &binding.name), item)],
            },
        }
    }

    fn find_module(&self, from: &[String], path: &[String], depth: usize) -> Option<Segments> {
        self.resolve(from, path, depth).into_iter().find_map(|definition| match definition {
            Definition::Module(path) => Some(path),
            Definition::Item(..) => None,
        })
    }

    /// What `path` means in the module `from`. A module and a function may have one name.
    pub fn resolve(&self, from: &[String], path: &[String], depth: usize) -> Vec<Definition<'_>> {
        let Some((name, parent)) = path.split_last() else { return vec![Definition::Module(from.to_vec())] };
        if depth > IMPORTS_MAX {
            return Vec::new();
        }
        let Some(at) = self.find_module(from, parent, depth) else { return Vec::new() };

        match name.as_str() {
            "self" => return vec![Definition::Module(at)],
            "crate" => return vec![Definition::Module(at[..1].to_vec())],
            "super" => return vec![Definition::Module(at[..at.len() - 1].to_vec())],
            _ if parent.is_empty() && self.modules.contains_key(path) => {
                return vec![Definition::Module(path.to_vec())];
            }
            _ => {}
        }

        let module = &self.modules[&at];
        let mut named: Vec<_> = module.bindings.iter().filter(|binding| binding.name == *name).collect();
        // From outside, a private module does not come along with the public function of the same name.
        if !from.starts_with(&at) && named.iter().any(|binding| binding.reach > Reach::Private) {
            named.retain(|binding| binding.reach > Reach::Private);
        }
        if named.is_empty() {
            let globs = module.globs.iter().map(|(glob, _)| glob).filter(|glob| glob.first() != Some(name));
            return globs.flat_map(|glob| self.resolve(&at, &child(glob, name), depth + 1)).collect();
        }
        named.into_iter().flat_map(|binding| self.follow(&at, binding, depth)).collect()
    }
}

impl Module {
    fn add_definition(&mut self, item: Item) {
        if let Some((name, visibility, attributes)) = header(&item)
            && !is_for_tests(attributes)
        {
            let name = name.to_string();
            let reach = Reach::of(visibility, attributes);
            self.bindings.push(Binding { name, reach, source: Source::Item(Box::new(item)) });
        }
    }

    fn add_imports(&mut self, prefix: Segments, tree: UseTree, reach: Reach) {
        let mut bind = |name: String, original: &Ident| {
            let source = Source::Import(child(&prefix, &original.to_string()));
            self.bindings.push(Binding { name, reach, source });
        };

        match tree {
            UseTree::Name(leaf) if leaf.ident == "self" => {
                bind(prefix.last().cloned().unwrap_or_default(), &leaf.ident)
            }
            UseTree::Name(leaf) => bind(leaf.ident.to_string(), &leaf.ident),
            UseTree::Rename(leaf) => bind(leaf.rename.to_string(), &leaf.ident),
            UseTree::Glob(_) => self.globs.push((prefix, reach)),
            UseTree::Path(step) => self.add_imports(child(&prefix, &step.ident.to_string()), *step.tree, reach),
            UseTree::Group(group) => {
                for tree in group.items {
                    self.add_imports(prefix.clone(), tree, reach);
                }
            }
        }
    }
}

pub fn header(item: &Item) -> Option<(&Ident, &Visibility, &[Attribute])> {
    Some(match item {
        Item::Const(item) => (&item.ident, &item.vis, &item.attrs),
        Item::Enum(item) => (&item.ident, &item.vis, &item.attrs),
        Item::Fn(item) => (&item.sig.ident, &item.vis, &item.attrs),
        Item::Static(item) => (&item.ident, &item.vis, &item.attrs),
        Item::Struct(item) => (&item.ident, &item.vis, &item.attrs),
        Item::Trait(item) => (&item.ident, &item.vis, &item.attrs),
        Item::Type(item) => (&item.ident, &item.vis, &item.attrs),
        _ => return None,
    })
}

/// The target of a deprecated type alias.
fn renamed_to(item: &Item) -> Option<Segments> {
    let Item::Type(alias) = item else { return None };
    let Type::Path(target) = &*alias.ty else { return None };
    has_attribute(&alias.attrs, "deprecated").then(|| segments(&target.path))
}

fn parse(file: &Path) -> Result<syn::File> {
    let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    syn::parse_file(&text).with_context(|| format!("cannot parse {}", file.display()))
}

pub fn child(parent: &[String], name: &str) -> Segments {
    [parent, &[name.to_owned()]].concat()
}

pub fn segments(path: &syn::Path) -> Segments {
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}

pub fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

pub fn has_attribute(attributes: &[Attribute], name: &str) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident(name))
}

pub fn is_hidden(attributes: &[Attribute]) -> bool {
    let lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    lists.filter(|list| list.path.is_ident("doc")).any(|list| list.tokens.to_string() == "hidden")
}

pub fn is_exported(visibility: &Visibility, attributes: &[Attribute]) -> bool {
    Reach::of(visibility, attributes) == Reach::Exported
}

/// Whether the item exists only with a feature, or in tests.
pub fn is_conditional(attributes: &[Attribute]) -> bool {
    let mut conditions = attributes.iter().filter(|attribute| attribute.path().is_ident("cfg"));
    conditions.any(|condition| !condition.meta.to_token_stream().to_string().replace(' ', "").starts_with("cfg(not("))
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().filter(|attribute| attribute.path().is_ident("cfg")).any(|attribute| {
        let condition = attribute.meta.to_token_stream().to_string().replace(' ', "");
        condition == "cfg(test)" || condition.starts_with("cfg(all(test,")
    })
}
