//! The modules of one crate, and which names each file imports from which other.
//!
//! Resolves paths by the rules of the language as far as this repository uses them. Methods are
//! not resolved: they need types.

use std::collections::{BTreeMap, BTreeSet};

use syn::buffer::{Cursor, TokenBuffer};
use syn::ext::IdentExt;
use syn::visit::{self, Visit};
use syn::{Attribute, Ident, Item, ItemUse, Macro, UseTree, Visibility};

/// Source text by path, relative to the folder of the crate's sources.
pub(super) type Sources = BTreeMap<String, String>;

/// The names that one file takes from another, by (importing file, defining file).
pub(super) type Imports = BTreeMap<(String, String), BTreeSet<String>>;

/// The imports between the files that belong to the crate with this root file.
///
/// # Panics
/// When a file is missing or is not valid Rust.
pub(super) fn imports(sources: &Sources, root: &str) -> Imports {
    let mut tree = ModuleTree { modules: Vec::new() };
    tree.add_file(sources, root, None);
    tree.imports()
}

type ModuleId = usize;

const ROOT: ModuleId = 0;

/// The search for a name follows at most this many re-exports, since they can refer to each other.
const REEXPORTS_MAX: usize = 16;

struct ModuleTree {
    modules: Vec<Module>,
}

#[derive(Default)]
struct Module {
    file: String,
    parent: Option<ModuleId>,
    children: BTreeMap<String, ModuleId>,
    definitions: BTreeSet<String>,
    /// The words in calls of macros that stand among the items. Such a call can define any of them.
    macro_words: BTreeSet<String>,
    uses: Vec<Use>,
    /// The paths in the code, without those of `use` declarations.
    paths: Vec<Vec<String>>,
}

/// One name of a `use` declaration, or one glob.
struct Use {
    path: Vec<String>,
    /// The name that it introduces; none for a glob.
    name: Option<String>,
    is_reexport: bool,
}

/// What a path leads to.
enum Target {
    Module(ModuleId),
    Item { module: ModuleId, name: String },
}

impl ModuleTree {
    /// Adds the module in `file` and all below it.
    fn add_file(&mut self, sources: &Sources, file: &str, parent: Option<ModuleId>) -> ModuleId {
        let source = sources.get(file).unwrap_or_else(|| panic!("{file} is missing"));
        let parsed = syn::parse_file(source).unwrap_or_else(|error| panic!("{file}: {error}"));
        let stem = file.strip_suffix(".rs").unwrap();
        let folder = match stem.rsplit_once('/').unwrap_or(("", stem)) {
            (folder, "mod" | "lib" | "main") => folder,
            _ if parent.is_none() => stem.rsplit_once('/').map_or("", |(folder, _)| folder),
            _ => stem,
        };
        self.add_module(sources, file, folder, parent, &parsed.items)
    }

    /// Adds a module whose children have their files in `folder`.
    fn add_module(
        &mut self,
        sources: &Sources,
        file: &str,
        folder: &str,
        parent: Option<ModuleId>,
        items: &[Item],
    ) -> ModuleId {
        let id = self.modules.len();
        self.modules.push(Module { file: file.to_owned(), parent, ..Module::default() });
        for item in items {
            let Item::Mod(module) = item else {
                self.modules[id].add_item(item);
                continue;
            };
            if is_test_only(&module.attrs) {
                continue;
            }
            let name = module.ident.unraw().to_string();
            let path = if folder.is_empty() { name.clone() } else { format!("{folder}/{name}") };
            let child = if let Some((_, items)) = &module.content {
                self.add_module(sources, file, &path, Some(id), items)
            } else {
                let files = [format!("{path}.rs"), format!("{path}/mod.rs")];
                let found = files.iter().find(|file| sources.contains_key(*file));
                let found = found.unwrap_or_else(|| panic!("{file}: no file for `mod {name};`"));
                self.add_file(sources, found, Some(id))
            };
            self.modules[id].children.insert(name, child);
        }
        id
    }

    fn imports(&self) -> Imports {
        let mut imports = Imports::new();
        for (id, module) in self.modules.iter().enumerate() {
            let used = module.uses.iter().filter(|used| !used.is_reexport).map(|used| &used.path);
            for path in module.paths.iter().chain(used) {
                let Some(Target::Item { module: definer, name }) = self.resolve(id, path, 0) else {
                    continue;
                };
                let definer = &self.modules[definer].file;
                if *definer != module.file {
                    let files = (module.file.clone(), definer.clone());
                    imports.entry(files).or_default().insert(name);
                }
            }
        }
        imports
    }

    /// What `path` leads to where it stands in `module`; none outside of this crate.
    fn resolve(&self, module: ModuleId, path: &[String], depth: usize) -> Option<Target> {
        let mut target = Target::Module(module);
        for (index, name) in path.iter().enumerate() {
            let Target::Module(at) = target else { return Some(target) };
            target = match name.as_str() {
                "crate" => Target::Module(ROOT),
                "self" => Target::Module(at),
                "super" => Target::Module(self.modules[at].parent?),
                name => {
                    let is_last = index + 1 == path.len();
                    match self.look_up(at, name, is_last, depth) {
                        Some(target) => target,
                        // Macros define what cannot be found.
                        None if index > 0 => Target::Item { module: at, name: name.to_owned() },
                        None => return None,
                    }
                }
            };
        }
        Some(target)
    }

    /// A name in the scope of `module`. Where a module and an item share it, the last name of a path
    /// is the item.
    fn look_up(&self, at: ModuleId, name: &str, is_last: bool, depth: usize) -> Option<Target> {
        if depth > REEXPORTS_MAX {
            return None;
        }
        let module = &self.modules[at];
        let item = || Target::Item { module: at, name: name.to_owned() };
        let follow = |used: &Use| self.resolve(at, &used.path, depth + 1);
        let child = module.children.get(name).map(|child| Target::Module(*child));
        if child.is_some() && !is_last {
            return child;
        }
        if module.definitions.contains(name) {
            return Some(item());
        }
        let mut named = module.uses.iter().filter(|used| used.name.as_deref() == Some(name));
        let mut globs = module.uses.iter().filter(|used| used.name.is_none());
        named
            .find_map(follow)
            .or(child)
            .or_else(|| {
                globs.find_map(|glob| match follow(glob)? {
                    Target::Module(inner) => self.look_up(inner, name, is_last, depth + 1),
                    Target::Item { .. } => None,
                })
            })
            .or_else(|| module.macro_words.contains(name).then(item))
    }
}

impl Module {
    fn add_item(&mut self, item: &Item) {
        let (attributes, name) = match item {
            Item::Const(item) => (&item.attrs, Some(&item.ident)),
            Item::Enum(item) => (&item.attrs, Some(&item.ident)),
            Item::Fn(item) => (&item.attrs, Some(&item.sig.ident)),
            Item::Impl(item) => (&item.attrs, None),
            Item::Macro(item) => (&item.attrs, item.ident.as_ref()),
            Item::Static(item) => (&item.attrs, Some(&item.ident)),
            Item::Struct(item) => (&item.attrs, Some(&item.ident)),
            Item::Trait(item) => (&item.attrs, Some(&item.ident)),
            Item::Type(item) => (&item.attrs, Some(&item.ident)),
            Item::Union(item) => (&item.attrs, Some(&item.ident)),
            Item::Use(item) => (&item.attrs, None),
            _ => return,
        };
        if is_test_only(attributes) {
            return;
        }
        self.definitions.extend(name.map(|name| name.unraw().to_string()));
        if let Item::Macro(call) = item
            && call.ident.is_none()
        {
            let tokens = TokenBuffer::new2(call.mac.tokens.clone());
            for_each_path(tokens.begin(), &mut |path| self.macro_words.extend(path));
        }
        self.visit_item(item);
    }

    fn add_use(&mut self, tree: &UseTree, before: &[String], is_reexport: bool) {
        let join = |name: &Ident| [before, &[name.unraw().to_string()]].concat();
        let (path, name) = match tree {
            UseTree::Path(tree) => {
                return self.add_use(&tree.tree, &join(&tree.ident), is_reexport);
            }
            UseTree::Group(group) => {
                for tree in &group.items {
                    self.add_use(tree, before, is_reexport);
                }
                return;
            }
            UseTree::Name(tree) if tree.ident == "self" => {
                (before.to_vec(), before.last().cloned())
            }
            UseTree::Name(tree) => (join(&tree.ident), Some(tree.ident.unraw().to_string())),
            UseTree::Rename(tree) => (join(&tree.ident), Some(tree.rename.unraw().to_string())),
            UseTree::Glob(_) => (before.to_vec(), None),
        };
        self.uses.push(Use { path, name, is_reexport });
    }
}

impl Visit<'_> for Module {
    fn visit_attribute(&mut self, _: &Attribute) {}

    fn visit_impl_item_fn(&mut self, function: &syn::ImplItemFn) {
        if !is_test_only(&function.attrs) {
            visit::visit_impl_item_fn(self, function);
        }
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        self.add_use(&item.tree, &[], !matches!(item.vis, Visibility::Inherited));
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.paths.push(path.segments.iter().map(|part| part.ident.unraw().to_string()).collect());
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &Macro) {
        self.visit_path(&call.path);
        let tokens = TokenBuffer::new2(call.tokens.clone());
        for_each_path(tokens.begin(), &mut |path| self.paths.push(path));
    }
}

/// Every path in the tokens of a macro, and every single word.
fn for_each_path(mut cursor: Cursor<'_>, found: &mut impl FnMut(Vec<String>)) {
    while !cursor.eof() {
        if let Some((inner, _, _, after)) = cursor.any_group() {
            for_each_path(inner, found);
            cursor = after;
        } else if let Some((first, mut after)) = cursor.ident() {
            let mut path = vec![first.unraw().to_string()];
            while let Some((name, next)) = after_colons(after).and_then(|cursor| cursor.ident()) {
                path.push(name.unraw().to_string());
                after = next;
            }
            found(path);
            cursor = after;
        } else if let Some((_, after)) = cursor.token_tree() {
            cursor = after;
        }
    }
}

fn after_colons(cursor: Cursor<'_>) -> Option<Cursor<'_>> {
    let (first, after) = cursor.punct()?;
    let (second, after) = after.punct()?;
    (first.as_char() == ':' && second.as_char() == ':').then_some(after)
}

fn is_test_only(attributes: &[Attribute]) -> bool {
    attributes.iter().filter(|attribute| attribute.path().is_ident("cfg")).any(|attribute| {
        let condition = attribute.meta.require_list().unwrap().tokens.to_string();
        condition == "test" || condition.starts_with("all (test")
    })
}
