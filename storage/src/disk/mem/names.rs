//! The names of simulated files, and their changes since the last sync of their directory.

use std::collections::BTreeMap;

use crate::disk::parent;

/// Identifies a file independently of its name.
pub(super) type InodeId = u64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Node {
    Dir,
    File(InodeId),
}

#[derive(Debug, Clone)]
pub(super) enum NameChange {
    Create {
        path: String,
        node: Node,
    },
    /// Renames this node, even if another one has the name `from` when the change is applied. A
    /// file system that keeps a rename after a power failure keeps it for the original file.
    Rename {
        from: String,
        to: String,
        node: Node,
    },
    Remove {
        path: String,
    },
}

impl NameChange {
    /// The name that is created or removed.
    pub(super) fn path(&self) -> &str {
        match self {
            Self::Create { path, .. } | Self::Remove { path } => path,
            Self::Rename { to, .. } => to,
        }
    }

    pub(super) fn dir(&self) -> &str {
        parent(self.path())
    }

    pub(super) fn is_below(&self, prefix: &str) -> bool {
        self.path().starts_with(prefix)
    }

    /// The directory `prefix` (with its slash) was renamed to `moved_to`.
    pub(super) fn move_below(&mut self, prefix: &str, moved_to: &str) {
        let paths = match self {
            Self::Create { path, .. } | Self::Remove { path } => vec![path],
            Self::Rename { from, to, .. } => vec![from, to],
        };
        for path in paths {
            if let Some(rest) = path.strip_prefix(prefix) {
                *path = format!("{moved_to}/{rest}");
            }
        }
    }
}

pub(super) fn apply_name_change(names: &mut BTreeMap<String, Node>, change: &NameChange) {
    match change {
        NameChange::Create { path, node } => {
            names.insert(path.clone(), *node);
        }
        NameChange::Remove { path } => {
            names.remove(path);
            let prefix = format!("{path}/");
            let below = names.range(prefix.clone()..).map(|(name, _)| name.clone());
            let below: Vec<String> = below.take_while(|name| name.starts_with(&prefix)).collect();
            for name in below {
                names.remove(&name);
            }
        }
        NameChange::Rename { from, to, node: node @ Node::File(_) } => {
            if names.get(from) == Some(node) {
                names.remove(from);
            }
            names.insert(to.clone(), *node);
        }
        NameChange::Rename { from, to, node: Node::Dir } => {
            let prefix = format!("{from}/");
            let moved: Vec<(String, Node)> = names
                .iter()
                .filter(|(name, _)| *name == from || name.starts_with(&prefix))
                .map(|(name, node)| (name.clone(), *node))
                .collect();
            for (name, node) in moved {
                names.remove(&name);
                names.insert(format!("{to}{}", &name[from.len()..]), node);
            }
        }
    }
}
