//! The cache of parsed scripts, indexed by the SHA-1 of their source.
//!
//! A client usually sends only the hash of a script, with `EVALSHA`, and falls back to sending the
//! source if the reply is `NOSCRIPT`. Each node has its own cache, which is neither
//! replicated nor written to disk.
//!
//! A syntax tree can be many times as large as its source, so the trees have a budget in bytes. A
//! script that loses its tree keeps its source, because its client may have only the hash. It is
//! parsed again when it is next used.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use super::ast::AstNode;
use super::parser;
use crate::base::error::{Error, Result};
use crate::base::locks::lock;
use crate::base::sha1::sha1;

/// The maximum length of a script's source, in bytes.
const SCRIPT_BYTES_MAX: usize = 64 * 1024;

/// The maximum number of cached scripts.
const SCRIPTS_MAX: usize = 500;

/// The budget for the syntax trees of all cached scripts. The manual's sizing rule allows more,
/// because this leaves out the allocator's overhead.
const TREE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The cached scripts, by their SHA-1 in lowercase hexadecimal.
type Scripts = BTreeMap<Vec<u8>, CachedScript>;

#[derive(Default)]
pub(super) struct ScriptCache {
    scripts: Mutex<Scripts>,
}

/// How much a script is worth keeping. The variants are in the order of eviction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Retention {
    /// Sent with `EVAL`, so the client has the source at hand and can send it again.
    Transient,
    /// Sent with `SCRIPT LOAD`. Evicted only if all cached scripts are pinned.
    Pinned,
}

struct CachedScript {
    source: Arc<[u8]>,
    /// `None` if the tree was dropped to save memory.
    parsed: Option<Arc<ParsedScript>>,
    retention: Retention,
    cached_at: Instant,
}

/// A parsed script, and the hash under which it is cached.
pub(super) struct ParsedScript {
    pub sha1: Vec<u8>,
    /// A follower forwards this instead of the hash, which the leader may not know.
    pub source: Arc<[u8]>,
    pub tree: AstNode,
    tree_bytes: usize,
}

impl ParsedScript {
    /// Call this without holding the lock, so that other clients' scripts can start meanwhile.
    fn parse(sha1: Vec<u8>, source: Arc<[u8]>) -> Result<Arc<Self>> {
        let tree = parser::parse(&source)?;
        let tree_bytes = tree.size_bytes();
        Ok(Arc::new(ParsedScript { sha1, source, tree, tree_bytes }))
    }
}

impl ScriptCache {
    /// Looks up a script by its SHA-1, in hexadecimal digits of either case.
    pub(super) fn find(&self, sha1: &[u8]) -> Option<Arc<ParsedScript>> {
        let sha1 = sha1.to_ascii_lowercase();
        let scripts = lock(&self.scripts);
        let cached = scripts.get(&sha1)?;
        if let Some(script) = &cached.parsed {
            return Some(Arc::clone(script));
        }
        let source = Arc::clone(&cached.source);
        drop(scripts);

        // This source has been parsed before, so it has no error.
        let script = ParsedScript::parse(sha1, source).ok()?;
        keep_tree(&mut lock(&self.scripts), &script);
        Some(script)
    }

    /// Whether [`Self::find`] would find the script. This parses nothing.
    pub(super) fn contains(&self, sha1: &[u8]) -> bool {
        lock(&self.scripts).contains_key(&sha1.to_ascii_lowercase())
    }

    /// Returns the script with this source, and caches it unless it is already cached.
    pub(super) fn load(&self, source: &[u8], retention: Retention) -> Result<Arc<ParsedScript>> {
        let sha1 = sha1(source).into_bytes();
        if let Some(cached) = lock(&self.scripts).get_mut(&sha1)
            && let Some(script) = &cached.parsed
        {
            cached.retention = cached.retention.max(retention);
            return Ok(Arc::clone(script));
        }

        if source.len() > SCRIPT_BYTES_MAX {
            let message =
                format!("the script is longer than the limit of {SCRIPT_BYTES_MAX} bytes");
            return Err(Error::refused(message));
        }
        let script = ParsedScript::parse(sha1, source.into())?;

        let mut scripts = lock(&self.scripts);
        keep_source(&mut scripts, &script, retention);
        keep_tree(&mut scripts, &script);
        Ok(script)
    }

    /// Removes all scripts, including the pinned ones.
    pub(super) fn clear(&self) {
        lock(&self.scripts).clear();
    }
}

fn keep_source(scripts: &mut Scripts, script: &ParsedScript, retention: Retention) {
    if let Some(cached) = scripts.get_mut(&script.sha1) {
        cached.retention = cached.retention.max(retention);
        return;
    }

    if scripts.len() >= SCRIPTS_MAX {
        evict_one(scripts);
    }
    let source = Arc::clone(&script.source);
    let cached = CachedScript { source, parsed: None, retention, cached_at: Instant::now() };
    scripts.insert(script.sha1.clone(), cached);
}

/// Caches the tree of `script`. If that would exceed the budget, drops all other trees first. The
/// scripts that are in use soon get theirs back, so the cache need not track which those are.
fn keep_tree(scripts: &mut Scripts, script: &Arc<ParsedScript>) {
    let parsed_scripts = scripts.values().filter_map(|cached| cached.parsed.as_ref());
    let used_bytes: usize = parsed_scripts.map(|parsed| parsed.tree_bytes).sum();
    if used_bytes + script.tree_bytes > TREE_BYTES_MAX {
        for cached in scripts.values_mut() {
            cached.parsed = None;
        }
    }

    // The script may have been evicted or flushed while it was parsed.
    if let Some(cached) = scripts.get_mut(&script.sha1) {
        cached.parsed = Some(Arc::clone(script));

        // If a client has sent the source again, there are two copies of it now. Keep one.
        cached.source = Arc::clone(&script.source);
    }
}

/// Evicts the oldest transient script, or the oldest pinned one if none is transient.
fn evict_one(scripts: &mut Scripts) {
    let victim = scripts.iter().min_by_key(|(_, script)| (script.retention, script.cached_at));
    if let Some((sha1, _)) = victim {
        let sha1 = sha1.clone();
        scripts.remove(&sha1);
    }
}
